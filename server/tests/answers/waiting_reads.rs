//! A read that may wait does so while its partition is still opening.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{done, ready};
use crate::support::deployment::Setup;

#[test]
fn a_read_of_a_new_topic_waits() {
    let (cluster, token) = ready(Setup::new(1), &[]);
    let ask = |line: &str, body| done(&cluster, 0, &token, line, body);
    ask("POST /streams", json!({"name": "s"}));
    for kind in ["offset", "next"] {
        let topic = json!({"name": kind, "partitions_count": 20});
        ask("POST /streams/s/topics", topic);
        let query = format!("partition_id=19&kind={kind}&wait_us=1000000");
        let read = format!("GET /streams/s/topics/{kind}/messages/deferred?{query}");
        let began = Instant::now();
        assert_eq!(ask(&read, Value::Null)["count"], 0);
        let waited = began.elapsed();
        // The node counts in ticks, some of which it may be catching up on.
        assert!(waited >= Duration::from_millis(600), "{read}: {waited:?}");
    }
}
