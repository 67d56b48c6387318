//! A producer that shows every refusal, and what it sends.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use biplane_wire::batch::{BATCH_HEADER_SIZE, FRAME_HEADER_SIZE};
use biplane_wire::{
    BatchBuilder, ErrorCode, Identifier, Operation, Partitioning, SendMessages, SendMetadata,
};

use crate::support::deployment::Deployment;
use crate::support::raw_client::{RawClient, RawError};
use crate::support::{Credential, wait_until};

pub(crate) const STREAM: &str = "bench";
pub(crate) const ANSWER_LIMIT: Duration = Duration::from_secs(30);
/// A node that refuses for this long may no longer be the primary.
const REFUSAL_PATIENCE: Duration = Duration::from_secs(1);

/// What one send carries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Batch {
    pub(crate) messages: u32,
    pub(crate) payload_bytes: usize,
}

impl Batch {
    pub(crate) const SMALL: Self = Self {
        messages: 1,
        payload_bytes: 100,
    };

    /// Returns a batch of `count` messages that take 1,000 bytes each on the wire.
    pub(crate) const fn kilobytes(count: u32) -> Self {
        Self {
            messages: count,
            payload_bytes: 1000 - FRAME_HEADER_SIZE,
        }
    }

    /// Its size on the wire.
    pub(crate) fn bytes(self) -> u64 {
        let message = (FRAME_HEADER_SIZE + self.payload_bytes) as u64;
        BATCH_HEADER_SIZE as u64 + u64::from(self.messages) * message
    }
}

/// Why an attempt to send was not acknowledged.
#[derive(Debug)]
pub(crate) enum Setback {
    /// The node did not accept it, and said to try again.
    Refused,
    /// An error, an unknown outcome, a lost connection or no answer.
    Failed(String),
}

/// A client that sends one batch again and again.
pub(crate) trait Producer: Send {
    /// One attempt. After a setback, the next one must be for the same partition.
    fn attempt(&mut self, partition: u32) -> Result<(), Setback>;
}

/// The official client would repeat a refused send without telling.
pub(crate) struct RawProducer {
    /// The first is the node in use.
    addresses: Vec<SocketAddr>,
    credential: Credential,
    topic: String,
    messages: u32,
    /// The metadata of the last send, and the batch.
    body: Vec<u8>,
    client: Option<RawClient>,
    refused_since: Option<Instant>,
}

impl RawProducer {
    pub(crate) fn connect(nodes: &Deployment, node: usize, topic: &str, batch: Batch) -> Self {
        let mut builder = BatchBuilder::new();
        let mut payload = vec![0; batch.payload_bytes];
        for id in 1..=batch.messages {
            getrandom::fill(&mut payload).expect("random bytes");
            let pushed = builder.push(id.into(), 1, &payload, &[]);
            pushed.expect("a message that fits");
        }
        let mut producer = Self {
            addresses: nodes.addresses(),
            credential: nodes.credential.clone(),
            topic: topic.to_owned(),
            messages: batch.messages,
            body: builder.finish().expect("a batch"),
            client: None,
            refused_since: None,
        };
        producer.body.splice(..0, producer.metadata(0));
        producer.addresses.rotate_left(node);
        let login = || producer.login().map_err(|error| error.to_string());
        producer.client = Some(wait_until("a login", ANSWER_LIMIT, login));
        producer
    }

    fn login(&self) -> Result<RawClient, RawError> {
        RawClient::login_within(self.addresses[0], &self.credential, ANSWER_LIMIT)
    }

    /// What precedes the batch. It has one length for all partitions.
    fn metadata(&self, partition: u32) -> Vec<u8> {
        let metadata = SendMetadata {
            stream: Identifier::named(STREAM).expect("a name"),
            topic: Identifier::named(&self.topic).expect("a name"),
            partitioning: Partitioning::PartitionId(partition),
            messages_count: self.messages,
        };
        SendMessages::encode(&metadata, &[])
    }

    fn send(&mut self, partition: u32) -> Result<(), RawError> {
        let metadata = self.metadata(partition);
        self.body[..metadata.len()].copy_from_slice(&metadata);
        let client = match self.client.take() {
            Some(client) => client,
            None => self.login()?,
        };
        let client = self.client.insert(client);
        client.write(Operation::SendMessages, &self.body)?;
        // Only now, so that the node can tell a retry from a new send.
        client.next_request();
        Ok(())
    }

    fn move_on(&mut self) {
        self.client = None;
        self.refused_since = None;
        self.addresses.rotate_left(1);
    }
}

impl Producer for RawProducer {
    fn attempt(&mut self, partition: u32) -> Result<(), Setback> {
        let Err(error) = self.send(partition) else {
            self.refused_since = None;
            return Ok(());
        };
        let RawError::Status(status) = error else {
            self.move_on();
            return Err(Setback::Failed(error.to_string()));
        };
        let since = self.refused_since.get_or_insert_with(Instant::now);
        if since.elapsed() > REFUSAL_PATIENCE {
            self.move_on();
        }
        if status == ErrorCode::TransientNotAccepted.as_u32() {
            return Err(Setback::Refused);
        }
        Err(Setback::Failed(error.to_string()))
    }
}
