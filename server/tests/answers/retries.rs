//! A 0.11 client with a fixed id logs in again, and repeats a request or counts from 1.

use biplane_wire::request::StreamRequest;
use biplane_wire::{Codec as _, Operation};
use serde_json::json;

use super::{done, ready};
use crate::support::bodies::{named, store_body, stream_body, topic_json};
use crate::support::deployment::{Deployment, Setup};
use crate::support::raw_client::{RawClient, RawError, send_body};

const CLIENT: u128 = 77;
const HELD: (&str, &str) = ("BIPLANE_TEST_LEVEL_MAX", "1");
pub(super) const ENCRYPTS: (&str, &str) = ("IGGY_ENCRYPTION_ENABLED", "true");
pub(super) const KEY: (&str, &str) = (
    "IGGY_ENCRYPTION_KEY",
    "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=",
);
const REFUSED: u32 = 3;

/// Three nodes with a `persisted` partition, and the client.
struct Site {
    cluster: Deployment,
    login: Option<RawClient>,
}

impl Site {
    fn start(variables: &[(&str, &str)]) -> Self {
        let (cluster, token) = ready(Setup::new(3), variables);
        done(&cluster, 0, &token, "POST /streams", json!({"name": "s"}));
        let topic = topic_json("t", 1, json!({"durability": "persisted"}));
        done(&cluster, 0, &token, "POST /streams/s/topics", topic);
        Self {
            cluster,
            login: None,
        }
    }

    /// The final status of a request. The client logs in again unless it is its next one.
    fn write(&mut self, number: u64, operation: Operation, body: &[u8]) -> u32 {
        let login = &mut self.login;
        self.cluster.wait("a final answer", |cluster| {
            let mut raw = match login.take().filter(|raw| raw.request_id().1 == number) {
                Some(raw) => raw,
                None => {
                    let primary = cluster.primary();
                    RawClient::resume(cluster.address(primary), (CLIENT, number))
                        .map_err(|error| error.to_string())?
                }
            };
            let status = match raw.write(operation, body) {
                Ok(_) => 0,
                Err(RawError::Status(REFUSED) | RawError::Rejected(REFUSED)) => REFUSED,
                Err(error) => return Err(error.to_string()),
            };
            raw.next_request();
            *login = Some(raw);
            Ok(status)
        })
    }

    /// Sends one message for each request number, whose id is that number above `base`.
    fn send(&mut self, numbers: impl IntoIterator<Item = u64>, base: u128, expected: u32) {
        for number in numbers {
            let body = send_body("s", "t", 0, base + u128::from(number), b"payload");
            let status = self.write(number, Operation::SendMessages, &body);
            assert_eq!(status, expected, "request {number} above {base}");
        }
    }

    fn store(&mut self, number: u64, offset: u64) {
        let body = store_body("s", "t", 0, offset);
        assert_eq!(self.write(number, Operation::StoreConsumerOffset, &body), 0);
        let stored = self.raw().consumer_offset("s", "t", 0).unwrap();
        assert_eq!(stored, Some(offset));
    }

    fn raw(&mut self) -> &mut RawClient {
        self.login.as_mut().expect("a write came first")
    }

    fn stored(&mut self) -> Vec<u128> {
        let polled = self.raw().poll("s", "t", 0, 0, 1000).unwrap();
        polled.messages.iter().map(|message| message.id).collect()
    }

    fn fail_over(&mut self) {
        self.cluster.wait_all_ready();
        let primary = self.cluster.primary();
        self.cluster.kill(&[primary]);
    }
}

fn new_writes_are_stored_and_retries_are_not(mut site: Site) {
    site.send(1..=5, 100, 0);
    site.store(6, 1);
    site.fail_over();
    site.send(4..=5, 100, 0);
    site.send(1..=5, 200, 0);
    site.send(5..=5, 200, 0);
    assert_eq!(site.stored(), Vec::from_iter((101..=105).chain(201..=205)));
    site.store(6, 2);
    site.store(6, 1);

    site.cluster.kill(&site.cluster.running());
    site.cluster.start_all();
    site.send(1..=5, 300, 0);
    assert_eq!(site.stored()[10..], Vec::from_iter(301..=305));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_new_login_counts_anew_after_a_failover_and_a_restart() {
    new_writes_are_stored_and_retries_are_not(Site::start(&[]));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_new_login_counts_anew_while_the_level_is_held() {
    new_writes_are_stored_and_retries_are_not(Site::start(&[HELD]));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_new_login_counts_anew_where_messages_are_encrypted() {
    new_writes_are_stored_and_retries_are_not(Site::start(&[ENCRYPTS, KEY]));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_replica_that_has_seen_only_ciphertext_confirms_nothing() {
    let mut site = Site::start(&[HELD, ENCRYPTS, KEY]);
    site.send(1..=5, 100, 0);
    site.fail_over();
    site.send(1..=5, 200, REFUSED);
    site.send(6..=6, 200, 0);
    assert_eq!(site.stored(), [101, 102, 103, 104, 105, 206]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_replica_confirms_nothing_that_came_by_state_transfer() {
    let mut site = Site::start(&[("IGGY_PARTITION_EVICTED_RING_CAPACITY", "4")]);
    site.send(1..=20, 100, 0);
    // A log that has seen a purge is not repaired from its start.
    let purge = StreamRequest { stream: named("s") }.encode();
    assert_eq!(site.write(21, Operation::PurgeStream, &purge), 0);
    site.send(22..=22, 100, 0);
    for node in [1, 2, 0] {
        site.cluster.stop(&[node]);
        site.cluster.wipe(node);
        site.cluster.start(node);
        site.cluster.wait_all_ready();
    }
    site.send(1..=5, 200, REFUSED);
    assert_eq!(site.stored(), [122]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_metadata_request_does_not_get_the_reply_of_another() {
    let mut site = Site::start(&[]);

    let stream = StreamRequest {
        stream: named("first"),
    }
    .encode();
    assert_eq!(
        site.write(1, Operation::CreateStream, &stream_body("first")),
        0
    );
    site.fail_over();
    assert_eq!(
        site.write(1, Operation::CreateStream, &stream_body("other")),
        REFUSED
    );
    assert_eq!(
        site.write(1, Operation::CreateStream, &stream_body("first")),
        0
    );
    assert_eq!(site.write(2, Operation::PurgeStream, &stream), 0);
    assert_eq!(site.write(2, Operation::DeleteStream, &stream), REFUSED);
}
