//! A caller sees its own sends and stores at every node, also at one that has just restarted.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{done, http, rare_heartbeats, ready};
use crate::support::bodies::topic_json;
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::{ensure, wait_until};

const TOPIC: &str = "/streams/s/topics/t";

/// Three nodes with a topic of one partition, which consumer 1 reads.
struct Site {
    cluster: Deployment,
    token: String,
}

impl Site {
    fn new(setup: Setup) -> Self {
        let (cluster, token) = ready(setup, &[]);
        done(&cluster, 0, &token, "POST /streams", json!({ "name": "s" }));
        let topic = topic_json("t", 1, json!(null));
        done(&cluster, 0, &token, "POST /streams/s/topics", topic);
        let mut site = Self { cluster, token };
        site.send(0, 1);
        for node in 0..3 {
            // Without a shared secret, a token is valid at one node.
            site.cluster.renew_token(node);
            site.cluster.wait("the first message", |cluster| {
                let polled = cluster.get_as_root(node, &format!("{TOPIC}/messages"))?;
                ensure(polled.json()["count"] == 1, polled.text())
            });
        }
        site
    }

    fn call(&self, node: usize, method: &str, path: &str, body: Value) -> Value {
        let line = format!("{method} {TOPIC}/{path}");
        done(&self.cluster, node, &self.token, &line, body)
    }

    fn send(&self, node: usize, count: usize) {
        let body = json!({
            "partitioning": { "kind": "balanced", "value": "" },
            "messages": vec![json!({ "payload": "eA==" }); count],
        });
        self.call(node, "POST", "messages", body);
    }

    fn store(&self, node: usize, offset: u64) {
        let body = json!({ "partition_id": 0, "offset": offset });
        self.call(node, "PUT", "consumer-offsets", body);
    }

    fn stored(&self, node: usize) -> Option<u64> {
        let answer = self.call(node, "GET", "consumer-offsets?partition_id=0", Value::Null);
        answer["stored_offset"].as_u64()
    }

    /// A poll is answered before its auto-commit has committed.
    fn await_stored(&self, node: usize, offset: u64) {
        let line = format!("GET {TOPIC}/consumer-offsets?partition_id=0");
        wait_until("the auto-commit", LIMIT, || {
            let answer = http(&self.cluster, node, &self.token, &line, Value::Null);
            let is_stored = answer.status == 200 && answer.json()["stored_offset"] == offset;
            ensure(is_stored, answer.text())
        });
    }

    fn poll(&self, node: usize, path: &str) -> Vec<u64> {
        let polled = self.call(node, "GET", path, Value::Null);
        let offset = |message: &Value| message["header"]["offset"].as_u64().unwrap();
        polled["messages"]
            .as_array()
            .unwrap()
            .iter()
            .map(offset)
            .collect()
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_node_shows_a_send_and_a_store_at_once() {
    let mut site = Site::new(rare_heartbeats());
    let mut clients = [0, 1, 2].map(|node| site.cluster.raw(node));
    for offset in 1..=18 {
        let node = offset as usize % 3;
        site.send(node, 1);
        let path = match offset % 2 {
            0 => format!("messages?value={offset}"),
            _ => format!("messages/deferred?value={offset}&wait_us=0"),
        };
        assert_eq!(site.poll(node, &path), [offset], "{path} at node {node}");
        site.store(node, offset - 1);
        assert_eq!(site.poll(node, "messages?kind=next"), [offset]);
        site.store(node, offset);
        assert_eq!(site.stored(node), Some(offset));
        site.store(node, 0);
        assert_eq!(clients[node].consumer_offset("s", "t", 0).unwrap(), Some(0));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_poll_with_auto_commit_at_any_node_counts_for_all() {
    let site = Site::new(rare_heartbeats());
    site.send(0, 29);
    for round in 0..6 {
        let node = (round as usize + 1) % 3;
        let polled = site.poll(node, "messages?kind=next&count=5&auto_commit=true");
        assert_eq!(polled, Vec::from_iter(5 * round..5 * round + 5));
        site.await_stored((node + 1) % 3, 5 * round + 4);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_that_cannot_forward_refuses_a_poll_with_auto_commit() {
    let mut site = Site::new(Setup {
        shared_secret: false,
        ..rare_heartbeats()
    });
    site.send(0, 3);
    let next = "messages?kind=next&count=2&auto_commit=true";
    assert_eq!(site.poll(0, next), [0, 1]);
    site.token = site.cluster.renew_token(1);
    site.await_stored(1, 1);
    let line = format!("GET {TOPIC}/{next}");
    let refusal = http(&site.cluster, 1, &site.token, &line, Value::Null);
    assert_eq!((refusal.status, refusal.error_id()), (503, Some(58)));
    assert_eq!(site.poll(1, "messages?kind=next"), [2, 3]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_restarted_backup_catches_up_before_its_first_answer() {
    let mut site = Site::new(rare_heartbeats());
    let primary = site.cluster.primary();
    let backup = (primary + 2) % 3;
    for (signal, last) in [(Signal::TERM, 5), (Signal::KILL, 10)] {
        site.cluster.signal(backup, signal);
        site.cluster.wait_exit(backup);
        (0..5).for_each(|_| site.send(primary, 1));
        site.store(primary, last);
        site.cluster.start(backup);
        let mut client = site.cluster.raw(backup);
        let polled = site.cluster.wait("an answer", |_| {
            client
                .poll("s", "t", 0, 0, 99)
                .map_err(|error| error.to_string())
        });
        assert_eq!(polled.messages.len() as u64, last + 1, "{signal:?}");
        assert_eq!(client.consumer_offset("s", "t", 0).unwrap(), Some(last));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_that_cannot_ask_answers_from_its_own_state() {
    let mut site = Site::new(rare_heartbeats());
    let primary = site.cluster.primary();
    let backup = (primary + 1) % 3;
    let mut client = site.cluster.raw(backup);
    site.store(primary, 0);
    assert_eq!(site.stored(backup), Some(0));
    site.cluster.signal(primary, Signal::STOP);
    assert_eq!(client.consumer_offset("s", "t", 0).unwrap(), Some(0));
    site.cluster.kill(&[primary, (primary + 2) % 3]);
    assert_eq!(site.stored(backup), Some(0));
    assert_eq!(site.poll(backup, "messages"), [0]);
}
