//! An idempotent producer that builds a batch anew before it repeats it, so with new message ids
//! (chapter 12 section 12.4).

use biplane_wire::response::SendConfirmations;
use biplane_wire::v12::status::{PRODUCER_OUT_OF_ORDER, PRODUCER_UNKNOWN};
use biplane_wire::v12::{self, Context, GetRoute, Producer, Route};
use biplane_wire::{
    BatchBuilder, Codec as _, Identifier, Message, Operation, Partitioning, ReplyHeader,
    SendMessages, SendMetadata,
};
use serde_json::{Value, json};

use super::cancels::{header, log_in, post};
use super::pipeline::{NOT_ACCEPTED, NOT_COMMITTED};
use super::retries::{ENCRYPTS, KEY};
use super::{create_topic, done, ready};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::raw_client::RawClient;
use crate::support::wait_until;

const OUT_OF_ORDER: Result<u64, u32> = Err(PRODUCER_OUT_OF_ORDER);

/// A session of protocol 0.12 that sends to partition 0 of `s/t`.
pub(super) struct Connector {
    link: RawClient,
    session: u64,
    context: Context,
    /// The number of the last request.
    number: u64,
    epoch: u16,
}

fn names() -> [Identifier<'static>; 2] {
    ["s", "t"].map(|name| Identifier::named(name).unwrap())
}

impl Connector {
    /// It has been told that it is unknown, and has raised its epoch.
    pub(super) fn start(cluster: &Deployment, node: usize) -> Self {
        let mut connector = Self {
            link: RawClient::connect(cluster.address(node)).unwrap(),
            session: 0,
            context: Context::default(),
            number: 0,
            epoch: 0,
        };
        connector.log_in();
        assert_eq!(connector.send(0, b"first", b""), Err(PRODUCER_UNKNOWN));
        connector.epoch += 1;
        connector
    }

    fn move_to(&mut self, cluster: &Deployment, node: usize) {
        self.link = RawClient::connect(cluster.address(node)).unwrap();
        self.log_in();
    }

    fn log_in(&mut self) {
        self.link.set_patience(LIMIT);
        self.session = log_in(&mut self.link);
        let [stream, topic] = names();
        let body = GetRoute::new(stream, topic, 0).encode();
        let reply = self.ask(
            Operation::NonReplicated,
            v12::code::GET_PARTITION_ROUTE,
            &body,
        );
        let route = Route::decode_exact(reply.body()).unwrap();
        self.context = Context::new(route.incarnation, 0, route.metadata_op);
    }

    /// The first answer that is not "try again".
    pub(super) fn ask(&mut self, operation: Operation, code: u32, body: &[u8]) -> Message {
        self.number += 1;
        let mut request = header(operation, self.session, self.number);
        request.set_code(code);
        self.context.put(&mut request);
        wait_until("an answer", LIMIT, || {
            post(&mut self.link, request, body);
            let reply = self.link.answer().unwrap();
            match reply.header::<ReplyHeader>().status() {
                status @ (NOT_ACCEPTED | NOT_COMMITTED) => Err(status.to_string()),
                _ => Ok(reply),
            }
        })
    }

    /// Sends two messages with new ids and times, of which the second has this payload and these
    /// headers. Returns the base offset, or the status.
    pub(super) fn send(
        &mut self,
        sequence: u32,
        payload: &[u8],
        headers: &[u8],
    ) -> Result<u64, u32> {
        let id = u128::from(self.number) << 8;
        let mut batch = BatchBuilder::new();
        batch.push(id, self.number, b"same", &[]).unwrap();
        batch.push(id + 1, self.number, payload, headers).unwrap();
        let mut batch = batch.finish().unwrap();
        Producer::new(7, self.epoch, sequence)
            .put(&mut batch)
            .unwrap();
        let [stream, topic] = names();
        let metadata = SendMetadata {
            stream,
            topic,
            partitioning: Partitioning::PartitionId(0),
            messages_count: 2,
        };
        let reply = self.ask(
            Operation::SendMessages,
            0,
            &SendMessages::encode(&metadata, &batch),
        );
        let status = reply.header::<ReplyHeader>().status();
        assert_eq!(v12::is_committed(reply.header()), status == 0);
        match status {
            0 => Ok(SendConfirmations::decode(reply.body()).unwrap().0[0].base_offset),
            refusal => Err(refusal),
        }
    }

    /// Each of these batches must be confirmed at the offset that equals its sequence.
    fn send_batches(&mut self, batches: std::ops::Range<u8>) {
        for batch in batches {
            let sequence = 2 * batch;
            assert_eq!(
                self.send(sequence.into(), &[batch], b"h"),
                Ok(sequence.into())
            );
        }
    }

    fn assert_last_five_of_six_are_known(&mut self) {
        self.send_batches(1..6);
        assert_eq!(self.send(0, &[0], b"h"), OUT_OF_ORDER, "too old");
        assert_eq!(self.send(8, &[9], b"h"), OUT_OF_ORDER, "another payload");
        assert_eq!(self.send(8, &[4], b"x"), OUT_OF_ORDER, "other headers");
        assert_eq!(self.send(8, &[4, 4], b"h"), OUT_OF_ORDER, "another size");
        assert_eq!(self.send(9, &[4], b"h"), OUT_OF_ORDER, "inside a batch");
    }
}

fn repeat_across_a_restart(variables: &[(&str, &str)]) {
    let (mut cluster, token) = ready(Setup::new(1), variables);
    create_topic(&cluster, 0, &token, json!({}));
    let mut connector = Connector::start(&cluster, 0);
    connector.send_batches(0..6);
    connector.assert_last_five_of_six_are_known();
    cluster.stop_all();
    cluster.start_all();
    cluster.wait_all_ready();
    connector.move_to(&cluster, 0);
    connector.assert_last_five_of_six_are_known();
    connector.send_batches(6..7);

    connector.epoch += 1;
    assert_eq!(connector.send(12, &[6], b"h"), OUT_OF_ORDER);
    assert_eq!(connector.send(0, &[0], b"h"), Ok(14));
    assert_eq!(
        connector.send(12, &[6], b"h"),
        OUT_OF_ORDER,
        "of the last epoch"
    );
}

#[test]
fn five_batches_are_recognised_in_memory_and_on_disk() {
    repeat_across_a_restart(&[]);
}

#[test]
fn encrypted_batches_are_compared_in_plain() {
    repeat_across_a_restart(&[ENCRYPTS, KEY]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_next_primary_recognises_them() {
    let (mut cluster, token) = ready(Setup::new(3), &[]);
    let primary = cluster.primary();
    create_topic(&cluster, primary, &token, json!({}));
    let mut connector = Connector::start(&cluster, primary);
    connector.send_batches(0..6);
    cluster.kill(&[primary]);
    let next = cluster.primary();
    cluster.wait_ready(next);
    connector.move_to(&cluster, next);
    connector.assert_last_five_of_six_are_known();
    connector.send_batches(6..7);
}

#[test]
fn a_batch_that_is_gone_is_not_taken_for_an_equal_one_behind_it() {
    let (mut cluster, token) = ready(Setup::new(1), &[]);
    create_topic(&cluster, 0, &token, json!({"segment_size": "1MiB"}));
    let mut connector = Connector::start(&cluster, 0);
    let large = vec![1; 1 << 20];
    for sequence in [0, 2, 4, 0] {
        assert_eq!(connector.send(sequence, &large, b""), Ok(sequence.into()));
    }
    let deletion = "DELETE /streams/s/topics/t/partitions/0?segments_count=1";
    done(&cluster, 0, &token, deletion, Value::Null);
    cluster.wait("the refusal", |_| match connector.send(0, &large, b"") {
        OUT_OF_ORDER => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(connector.send(2, &large, b""), Ok(2));
}
