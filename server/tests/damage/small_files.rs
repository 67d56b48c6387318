//! Real nodes that have lost a small file of a partition's folder.

use std::fs;

use super::{COUNT, LIMIT, Scene, TOPICS, flip};
use crate::support::{ensure, wait_until};

const OFFSET: &str = "offsets/consumers/1";

impl Scene {
    /// Repeats a request until a node takes it.
    fn ask(&self, method: &str, target: &str, body: &str) {
        let root = self.cluster.root();
        wait_until(target, LIMIT, || {
            let answer = self.cluster.json(0, method, target, Some(&root), body);
            ensure(answer.status < 300, answer.text())
        });
    }

    fn expect_offset(&self, node: usize, topic: &str, offset: Option<u64>) {
        let mut client = self.client(node);
        wait_until("the stored offset", LIMIT, || {
            let stored = client.consumer_offset("shop", topic, 0);
            ensure(
                matches!(stored, Ok(it) if it == offset),
                format!("{stored:?}"),
            )
        });
    }

    /// Waits for a sync round that has listed the offset file. Its key is the table's last word.
    fn await_listed_offset(&self, node: usize, topic: usize) {
        wait_until("a table with the offset", LIMIT, || {
            let table = fs::read(self.file(node, topic, "segments.table")).unwrap_or_default();
            let key = table.rchunks(8).nth(1);
            ensure(key == Some(&1_u64.to_le_bytes()), format!("{key:?}"))
        });
    }

    fn await_warning(&self, node: usize, words: &str) {
        wait_until(words, LIMIT, || {
            let log = self.cluster.nodes.log(node);
            let is_warning = |line: &str| line.contains("WARN") && line.contains(words);
            ensure(log.lines().any(is_warning), log)
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_damaged_purge_generation_takes_no_message_and_hides_no_purge() {
    let mut scene = Scene::new(1);
    let purge = |scene: &Scene, topic| {
        scene.ask("DELETE", &format!("/streams/shop/topics/{topic}/purge"), "");
    };
    for topic in TOPICS {
        purge(&scene, topic);
        assert_eq!(scene.send(topic, 0..4), COUNT);
        let target = format!("/streams/shop/topics/{topic}/consumer-offsets");
        let body = format!(r#"{{"consumer_id":1,"partition_id":0,"offset":{COUNT}}}"#);
        scene.ask("PUT", &target, &body);
    }
    scene.cluster.nodes.stop_all();
    fs::remove_file(scene.file(0, 0, "purge.gen")).unwrap();
    flip(&scene.file(0, 1, "purge.gen"), 0);
    let (code, text) = scene.verify(0);
    assert!(code != Some(0) && text.contains("purge.gen"), "{text}");
    scene.start();
    scene.await_warning(0, "purge.gen");
    for topic in TOPICS {
        scene.expect(0, topic, COUNT..COUNT + 4);
        scene.expect_offset(0, topic, Some(COUNT));
        purge(&scene, topic);
        assert_eq!(scene.send(topic, 4..5), COUNT + 4);
        scene.expect(0, topic, COUNT + 4..COUNT + 5);
    }
    assert!(
        scene
            .metrics(0)
            .contains("biplane_possible_losses_total 0\n")
    );
}

#[test]
fn a_single_node_reports_the_offset_files_that_it_lost_after_a_kill() {
    let mut scene = Scene::with(1, "sync_delay = \"1s\"\n");
    (0..2).for_each(|topic| scene.await_listed_offset(0, topic));
    scene.cluster.nodes.kill_all();
    assert_eq!(scene.verify(0).0, Some(0));
    fs::remove_file(scene.file(0, 0, OFFSET)).unwrap();
    fs::remove_dir_all(scene.file(0, 1, "offsets")).unwrap();
    let (code, text) = scene.verify(0);
    assert!(
        code != Some(0) && text.matches(OFFSET).count() == 2,
        "{text}"
    );
    scene.start();
    scene.await_warning(0, OFFSET);
    scene.await_status(0, &[]);
    assert!(
        scene
            .metrics(0)
            .contains("biplane_possible_losses_total 2\n")
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_bad_bit_in_the_checkpoints_of_all_killed_nodes_is_reported_and_takes_nothing() {
    let mut scene = Scene::with(3, "sync_delay = \"1s\"\n");
    for node in scene.nodes() {
        scene.await_listed_offset(node, 0);
        wait_until("a recorded checkpoint", LIMIT, || {
            let end = fs::read(scene.file(node, 0, "segments.end")).unwrap();
            let has_op = end.windows(8).any(|word| word == b"biplchk1");
            ensure(has_op, String::new())
        });
    }
    scene.cluster.nodes.kill_all();
    for node in scene.nodes() {
        flip(&scene.file(node, 0, "checkpoints"), 30);
    }
    let (code, text) = scene.verify(0);
    assert!(code != Some(0) && text.contains("checkpoints"), "{text}");
    scene.start();
    for node in scene.nodes() {
        scene.await_warning(node, "partitions/0/checkpoints");
        scene.expect(node, TOPICS[0], 0..COUNT);
        scene.expect_offset(node, TOPICS[0], Some(7));
    }
    scene.await_status(0, &[]);
}
