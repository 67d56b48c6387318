//! Sends, and stores of external offsets, that expect the end of a partition (chapter 12 section
//! 12.5).

use biplane_wire::v12::Context;
use biplane_wire::v12::status::END_MISMATCH;
use serde_json::{Value, json};

use super::{create_topic, done, http, ready};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::wait_until;
use crate::support::web::WebAnswer;

const TOPIC: &str = "/streams/s/topics/t";

/// A client of the only partition of `s/t`, at one node.
struct Writer<'a> {
    cluster: &'a Deployment,
    node: usize,
    token: &'a str,
    context: Context,
}

impl<'a> Writer<'a> {
    fn new(cluster: &'a Deployment, node: usize, token: &'a str) -> Self {
        let mut writer = Self {
            cluster,
            node,
            token,
            context: Context::default(),
        };
        let topic = writer.call("GET", "", &Value::Null).json();
        writer.context.incarnation = topic["partitions"][0]["context"]["incarnation"]
            .as_u64()
            .unwrap();
        writer
    }

    /// Repeats the request while the cluster cannot serve it.
    fn call(&self, method: &str, path: &str, body: &Value) -> WebAnswer {
        let line = format!("{method} {TOPIC}{path}");
        wait_until(&line, LIMIT, || {
            match http(self.cluster, self.node, self.token, &line, body.clone()) {
                answer if answer.status >= 500 => Err(answer.text()),
                answer => Ok(answer),
            }
        })
    }

    fn expecting(&self, end: u64) -> Value {
        let context = self.context.expecting_end(end);
        json!({
            "incarnation": context.incarnation,
            "owner_generation": context.owner_generation,
            "metadata_op": context.metadata_op,
        })
    }

    /// Sends two messages. Returns the offset of the first, or the error's id.
    fn send(&self, end: u64) -> Result<u64, u64> {
        let body = json!({
            "partitioning": { "kind": "partition_id", "value": "AAAAAA==" },
            "messages": [{ "payload": "eA==" }, { "payload": "eQ==" }],
            "context": self.expecting(end),
        });
        let answer = self.call("POST", "/messages", &body);
        let json = answer.json();
        let offset = json["confirmations"][0]["base_offset"].as_u64();
        assert!(offset.is_some() || answer.status == 409, "{json}");
        offset.ok_or_else(|| json["id"].as_u64().unwrap())
    }

    fn store(&self, kind: &str, end: u64, offset: u64) -> WebAnswer {
        let body = json!({
            "consumer_kind": kind, "consumer_id": "g", "partition_id": 0, "offset": offset,
            "context": self.expecting(end),
        });
        self.call("PUT", "/consumer-offsets", &body)
    }

    fn external_offset(&self) -> Value {
        let path = "/consumer-offsets?consumer_kind=external_group&consumer_id=g&partition_id=0";
        self.call("GET", path, &Value::Null).json()["stored_offset"].clone()
    }

    fn count(&self) -> Value {
        self.call("GET", "/messages?kind=first&count=100", &Value::Null)
            .json()["count"]
            .clone()
    }
}

const MISMATCH: Result<u64, u64> = Err(END_MISMATCH as u64);

#[test]
fn a_write_is_executed_only_at_the_expected_end() {
    let interval = [("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "200ms")];
    let (cluster, token) = ready(Setup::new(1), &interval);
    let nodes = done(&cluster, 0, &token, "GET /cluster/nodes", Value::Null);
    assert_eq!(nodes["conditional_sends"], true);
    create_topic(&cluster, 0, &token, json!({}));
    let writer = Writer::new(&cluster, 0, &token);
    writer.call("POST", "/consumer-groups", &json!({ "name": "g" }));

    // This purge finds a partition without files.
    writer.call("DELETE", "/purge", &Value::Null);
    assert_eq!(writer.send(0), Err(87));
    let writer = Writer::new(&cluster, 0, &token);
    assert_eq!(writer.store("external_group", 0, 7).status, 204);
    assert_eq!([1, u64::MAX].map(|end| writer.send(end)), [MISMATCH; 2]);
    assert_eq!(writer.send(0), Ok(0));
    assert_eq!([0, 1, 3].map(|end| writer.send(end)), [MISMATCH; 3]);
    let refusal = writer.store("external_group", 0, 8).json();
    assert_eq!(refusal["code"], "end_mismatch");
    assert_eq!(
        (writer.count(), writer.external_offset()),
        (json!(2), json!(7))
    );
    assert_eq!(writer.store("external_group", 2, 9).status, 204);
    assert_eq!(writer.external_offset(), 9);
    // The condition of any other offset must not be ignored.
    for kind in ["consumer", "consumer_group"] {
        assert!(writer.store(kind, 2, 1).status >= 400, "{kind}");
    }

    // Retention leaves the end where it is, and so does a purge, since an offset is stored.
    writer.call("PUT", "", &json!({ "message_expiry": 1_000_000 }));
    wait_until("retention", LIMIT, || {
        (writer.count() == 0).then_some(()).ok_or_else(String::new)
    });
    assert_eq!([0, 2].map(|end| writer.send(end)), [MISMATCH, Ok(2)]);
    writer.call("DELETE", "/purge", &Value::Null);
    let writer = Writer::new(&cluster, 0, &token);
    assert_eq!([0, 4].map(|end| writer.send(end)), [MISMATCH, Ok(4)]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn one_of_many_writers_wins_at_any_node_also_after_a_failover() {
    let (mut cluster, token) = ready(Setup::new(3), &[]);
    create_topic(&cluster, 0, &token, json!({ "durability": "persisted" }));
    for round in 0..20 {
        if round == 10 {
            let primary = cluster.primary();
            cluster.kill(&[primary]);
            cluster.wait_serving();
        }
        let nodes = cluster.running().repeat(3).into_iter();
        let writers = Vec::from_iter(nodes.map(|node| Writer::new(&cluster, node, &token)));
        let end = 2 * round;
        let outcomes: Vec<_> = std::thread::scope(|scope| {
            let sends = writers.iter().map(|it| scope.spawn(move || it.send(end)));
            let sends = Vec::from_iter(sends);
            sends.into_iter().map(|it| it.join().unwrap()).collect()
        });
        // A winner whose answer was lost sends again, and is refused too.
        let winners = Vec::from_iter(outcomes.into_iter().filter(|it| *it != MISMATCH));
        assert!(winners.is_empty() || winners == [Ok(end)], "{winners:?}");
        assert_eq!(writers[0].count(), end + 2);
    }
}
