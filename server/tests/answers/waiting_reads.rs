//! A read that may wait does so while its partition is still opening.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{done, ready};
use crate::support::deployment::Setup;

const WAIT: Duration = Duration::from_secs(1);

fn reads_of_new_topics_wait(nodes: usize) {
    let (mut cluster, token) = ready(Setup::new(nodes), &[]);
    let primary = cluster.primary();
    let ask = |node, line: &str, body| done(&cluster, node, &token, line, body);
    ask(primary, "POST /streams", json!({"name": "s"}));
    for (round, kind) in ["offset", "next"].repeat(nodes).iter().enumerate() {
        let topic = json!({"name": format!("t{round}"), "partitions_count": 20});
        ask(primary, "POST /streams/s/topics", topic);
        let read = format!(
            "GET /streams/s/topics/t{round}/messages/deferred?partition_id=19&kind={kind}&wait_us={}",
            WAIT.as_micros()
        );
        let began = Instant::now();
        assert_eq!(ask(round % nodes, &read, Value::Null)["count"], 0);
        let waited = began.elapsed();
        // The node counts in ticks, some of which it may be catching up on.
        assert!(waited >= WAIT * 2 / 3, "{read}: {waited:?}");
    }
}

#[test]
fn a_read_of_a_new_topic_waits_on_a_single_node() {
    reads_of_new_topics_wait(1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_read_of_a_new_topic_waits_on_every_node() {
    reads_of_new_topics_wait(3);
}
