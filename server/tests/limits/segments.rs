//! Segments appear when they are needed, and retention keeps up with producers.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use super::link::Door;
use super::nodes::{MIB, Node, Start, WAIT};
use crate::support::bodies::topic_json;
use crate::support::wait_until;

fn create(node: &Node, name: &str, partitions: u32, mut options: Value) {
    options["segment_size"] = "1 MiB".into();
    let topic = topic_json(name, partitions, options);
    node.ask("POST", "/streams/s/topics", &topic.to_string());
}

/// Returns the number of segments in each partition.
fn segments(node: &Node, topic: &str) -> Vec<u64> {
    let topic = node
        .ask("GET", &format!("/streams/s/topics/{topic}"), "")
        .json();
    let partitions = topic["partitions"].as_array().unwrap().iter();
    partitions
        .map(|it| it["segments_count"].as_u64().unwrap())
        .collect()
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn retention_removes_all_that_has_expired_while_producers_keep_the_disk_busy() {
    /// More than three passes remove.
    const FULL: u64 = 50;
    let sections = "[data_maintenance.messages]\ncleaner_enabled = true\ninterval = \"2 s\"";
    let nodes = Start {
        sections,
        ..Start::default()
    }
    .ready();
    let node = &nodes.all[0];
    create(node, "t", 1, json!({ "durability": "persisted" }));
    let mut clients: Vec<_> = (0..8).map(|_| Door::tcp(node).login()).collect();
    (0..FULL).for_each(|_| clients[0].send("t", MIB as usize));
    let is_done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    client.send("t", 10);
                }
            });
        }
        let watcher = scope.spawn(|| {
            let expiry = r#"{"name":"t","message_expiry":1000}"#;
            node.ask("PUT", "/streams/s/topics/t", expiry);
            wait_until("expired segments to go", WAIT, || {
                match segments(node, "t")[0] {
                    ..=2 => Ok(()),
                    count => Err(format!("{count} segments")),
                }
            });
        });
        let outcome = watcher.join();
        is_done.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_new_partition_has_one_segment_and_the_next_one_as_soon_as_that_is_full() {
    let sections = "[partition]\nflush_delay = \"10 m\"";
    let nodes = Start {
        count: 3,
        sections,
        ..Start::default()
    }
    .ready();
    let node = &nodes.all[0];
    for name in ["t", "u", "v", "w"] {
        create(
            node,
            name,
            200,
            json!({ "size_of_messages_required_to_save": "8 MiB" }),
        );
        assert_eq!(segments(node, name), [1; 200]);
    }
    Door::tcp(node).login().send("t", MIB as usize);
    assert_eq!(segments(node, "t")[0], 2);
    let file = "streams/0/topics/0/partitions/0/00000000000000000001.log";
    wait_until("the second segment on every node", WAIT, || {
        let lacking = nodes.all.iter().position(|it| !it.data.join(file).exists());
        lacking.map_or(Ok(()), |node| Err(format!("not on node {node}")))
    });
}
