//! A node with the segments that a refill by an older build leaves.

use std::time::Duration;
use std::{fs, thread};

use biplane_partition_plane::gap;
use biplane_wire::BatchHeader;

use super::{BATCH, COUNT, LIMIT, Scene, TOPICS, flip};
use crate::support::web_cluster::WebCluster;
use crate::support::{ensure, server, wait_until};

/// Bytes of a batch with one tiny message.
const TINY_BATCH: usize = 256 + 48 + 1;

fn tiny(number: u64) -> Vec<u8> {
    vec![number as u8]
}

impl Scene {
    /// The next start of node 2 takes the segments of a topic as they are.
    fn forget_summaries(&self, topic: usize) {
        for name in ["segments.table", "segments.end"] {
            fs::remove_file(self.file(2, topic, name)).unwrap();
        }
    }

    fn await_size(&self, node: usize, start: u64, size: usize) {
        wait_until("the size of a segment", LIMIT, || {
            let found = fs::metadata(self.segment(node, 0, start)).map(|file| file.len());
            ensure(
                found.as_ref().ok() == Some(&(size as u64)),
                format!("{found:?}"),
            )
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn retention_takes_no_messages_for_gap_batches_and_the_node_sheds_them() {
    let cleaner = "[data_maintenance.messages]\ncleaner_enabled = true\ninterval = \"1s\"\n";
    let mut scene = Scene {
        cluster: WebCluster::start(3, cleaner),
    };
    let root = scene.cluster.root();
    let topic = r#"{"name":"limited","partitions_count":16,"compression_algorithm":"none",
        "message_expiry":0,"max_topic_size":1073741824,
        "options":{"accept_loss_on_crash":true}}"#;
    for (target, body) in [
        ("/streams", r#"{"name":"shop"}"#),
        ("/streams/shop/topics", topic),
    ] {
        let answer = scene.cluster.json(0, "POST", target, Some(&root), body);
        assert!(answer.status < 300, "{}", answer.text());
    }
    scene.send_with("limited", 0..100, tiny);
    scene
        .nodes()
        .for_each(|node| scene.await_size(node, 0, 100 * TINY_BATCH));
    scene
        .nodes()
        .for_each(|node| scene.cluster.nodes.kill(&[node]));
    scene.start();
    let resumed = scene.send_with("limited", 100..110, tiny);
    assert!(resumed >= 2_000_100);
    scene.await_size(2, resumed, 10 * TINY_BATCH);
    scene.cluster.nodes.stop_all();

    let messages = fs::read(scene.segment(2, 0, 0)).unwrap();
    let last = BatchHeader::over(&messages[99 * TINY_BATCH..]).unwrap();
    let filler = Vec::from_iter(gap::batches(0, 100..2_000_100, last.base_timestamp()));
    fs::write(scene.segment(2, 0, 100), filler.concat()).unwrap();
    scene.forget_summaries(0);
    scene.start();
    wait_until("node 2 to lead", LIMIT, || {
        let mut lead = server::as_root(server::program(), scene.cluster.address(0), &["lead", "2"]);
        let output = lead.output().unwrap();
        ensure(output.status.success(), format!("{output:?}"))
    });
    // Some passes of the cleaner.
    thread::sleep(Duration::from_secs(3));
    for node in scene.nodes() {
        let mut client = scene.client(node);
        let polled = wait_until("a poll", LIMIT, || {
            client
                .poll("shop", "limited", 0, 0, 1000)
                .map_err(|error| error.to_string())
        });
        assert_eq!(polled.messages.len(), 110, "node {node}");
    }
    scene.await_size(2, 100, 0);
    scene.cluster.nodes.stop_all();
    let (code, text) = scene.verify(2);
    assert_eq!(code, Some(0), "{text}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_segment_that_no_peer_has_under_its_name_is_healed() {
    let mut scene = Scene::new(3);
    scene.cluster.nodes.stop_all();
    for topic in 0..TOPICS.len() {
        let whole = fs::read(scene.segment(2, topic, 16)).unwrap();
        let (front, back) = whole.split_at(4 * BATCH);
        fs::write(scene.segment(2, topic, 16), front).unwrap();
        fs::write(scene.segment(2, topic, 20), back).unwrap();
        scene.forget_summaries(topic);
        flip(&scene.segment(2, topic, 20), 2 * BATCH + 700);
    }
    scene.start();
    for topic in TOPICS {
        scene.expect(2, topic, 0..COUNT);
    }
    scene.await_status(0, &[]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_gap_without_its_empty_segment_and_the_table_is_healed() {
    let mut scene = Scene::new(3);
    for node in scene.nodes() {
        scene.await_size(node, 32, 4 * BATCH);
    }
    scene.cluster.nodes.kill_all();
    scene.start();
    let resumed = scene.send(TOPICS[0], COUNT..COUNT + 1);
    scene.await_size(2, resumed, BATCH);
    scene.cluster.nodes.stop_all();
    fs::remove_file(scene.file(2, 0, "segments.table")).unwrap();
    fs::remove_file(scene.segment(2, 0, COUNT)).unwrap();
    scene.start();
    scene.await_size(2, COUNT, 0);
    scene.await_status(0, &[]);
    scene.cluster.nodes.stop_all();
    let (code, text) = scene.verify(2);
    assert_eq!(code, Some(0), "{text}");
}
