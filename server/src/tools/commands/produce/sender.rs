//! Sends batches as an idempotent producer (chapter 12 section 12.4): a batch whose outcome is not
//! known is sent again, and the partition knows it by its sequence.

use std::collections::HashMap;

use biplane_wire::v12::{self, Producer, status};
use biplane_wire::{Codec as _, ErrorCode, Operation, Partitioning, SendMetadata};

use super::input::{Batch, Spread};
use crate::tools::connect::{Attempts, Error, Outcome, Session, random};

pub(super) struct Sender<'a> {
    session: Session<'a>,
    spread: Spread,
    ends_retries: &'a dyn Fn() -> bool,
    id: u64,
    /// The epoch and sequence of the next batch, by partition.
    next: HashMap<u32, Producer>,
    /// An attempt at the present batch may have been executed.
    is_uncertain: bool,
    /// Batches of the present chunk that are acknowledged.
    acknowledged: usize,
}

impl<'a> Sender<'a> {
    pub(super) fn new(
        session: Session<'a>,
        spread: Spread,
        ends_retries: &'a dyn Fn() -> bool,
    ) -> Outcome<Self> {
        Ok(Self {
            session,
            spread,
            ends_retries,
            id: u64::from_le_bytes(random()?),
            next: HashMap::new(),
            is_uncertain: false,
            acknowledged: 0,
        })
    }

    /// Returns once all are acknowledged.
    pub(super) fn send(&mut self, batches: &mut [Batch]) -> Outcome<()> {
        self.acknowledged = 0;
        for batch in batches {
            while let Err(error) = self.send_one(batch) {
                self.redirect(batch, error)?;
            }
            self.acknowledged += 1;
        }
        Ok(())
    }

    /// Finds another partition for a batch whose own was deleted, or gives `error` back.
    fn redirect(&mut self, batch: &mut Batch, error: Error) -> Outcome<()> {
        if error.code() != Some(ErrorCode::PartitionNotFound) {
            return Err(error);
        }
        let partitions = self.session.with_retries(Session::partitions)?;
        let successor = self.spread.successor(batch.partition, partitions);
        batch.partition = successor
            .filter(|_| batch.partition >= partitions)
            .ok_or(error)?;
        // Whatever was stored has gone with the partition.
        self.is_uncertain = false;
        Producer::take(&mut batch.bytes).map_err(|error| error.to_string())?;
        Ok(())
    }

    /// How many partitions the topic has now. An error is ignored here; the next batch will meet
    /// it.
    pub(super) fn partitions(&mut self) -> Option<u32> {
        self.session
            .partitions()
            .map_err(|error| self.session.recover(error, &mut Attempts::default()))
            .ok()
    }

    /// After a failure: whether the cluster may have stored part of the current chunk.
    pub(super) fn may_have_stored(&self) -> bool {
        self.is_uncertain || self.acknowledged > 0
    }

    fn send_one(&mut self, batch: &mut Batch) -> Outcome<()> {
        let malformed = |error: biplane_wire::BatchError| Error::Other(error.to_string());
        let first = Producer::new(self.id, 0, 0);
        let mut producer = self.next.get(&batch.partition).copied().unwrap_or(first);
        producer.put(&mut batch.bytes).map_err(malformed)?;
        let mut attempts = Attempts::default();
        loop {
            match self.attempt(batch) {
                Ok(()) => break,
                // A partition executes nothing in the epoch in which it first meets a producer.
                Err(Error::Status(status::PRODUCER_UNKNOWN))
                    if !self.is_uncertain || producer == first =>
                {
                    self.is_uncertain = false;
                    producer = Producer::new(self.id, producer.epoch + 1, 0);
                    Producer::take(&mut batch.bytes).map_err(malformed)?;
                    producer.put(&mut batch.bytes).map_err(malformed)?;
                }
                Err(Error::Status(status::PRODUCER_UNKNOWN)) => {
                    return Err("no node remembers whether it stored the last batch".into());
                }
                // The topic was purged, or created again.
                Err(Error::Status(status::HISTORY_UNAVAILABLE)) if !self.is_uncertain => {
                    let again = Error::Status(ErrorCode::TransientNotAccepted.as_u32());
                    self.session.recover(again, &mut attempts)?;
                }
                Err(error) if (self.ends_retries)() => return Err(error),
                Err(error) => self.session.recover(error, &mut attempts)?,
            }
        }
        self.is_uncertain = false;
        self.next
            .insert(batch.partition, producer.after(batch.count));
        Ok(())
    }

    fn attempt(&mut self, batch: &Batch) -> Outcome<()> {
        let (primary, context) = self.session.route(batch.partition)?;
        let metadata = SendMetadata {
            stream: self.session.stream,
            topic: self.session.topic,
            partitioning: Partitioning::PartitionId(batch.partition),
            messages_count: batch.count,
        }
        .encode();
        let prefix = [&(metadata.len() as u32).to_le_bytes(), &metadata[..]].concat();
        let mut is_sent = false;
        let reply = self.session.at(primary, |link| {
            is_sent = true;
            link.replicate(Operation::SendMessages, context, &prefix, &batch.bytes)
        });
        let not_committed = ErrorCode::TransientNotCommitted.as_u32();
        let error = match reply {
            Ok(reply) if v12::is_committed(reply.header()) => return Ok(()),
            Ok(_) => Error::Status(not_committed),
            Err(error) => error,
        };
        let open = [not_committed, status::REQUEST_TOO_OLD];
        let is_refusal = matches!(error, Error::Status(code) if !open.contains(&code));
        self.is_uncertain |= is_sent && !is_refusal;
        Err(error)
    }
}
