//! A write that was never completed leaves nothing for the operator to delete.

use std::fs;

use super::{BATCH, COUNT, Scene, TOPICS, edit};

fn has_quarantine(scene: &Scene, topic: usize) -> bool {
    scene.file(0, topic, "../0.fenced.1").exists()
}

/// Kills the node, and appends the beginning of a batch to the last segment of each topic.
fn interrupt_writes(scene: &mut Scene) {
    scene.cluster.nodes.kill_all();
    for topic in 0..TOPICS.len() {
        edit(&scene.segment(0, topic, 32), |bytes| {
            bytes.extend_from_within(..BATCH / 2);
        });
    }
}

#[test]
fn only_the_rest_of_an_acknowledged_batch_is_quarantined() {
    let mut scene = Scene::new(1);
    interrupt_writes(&mut scene);
    // The same flush of the `persisted` topic has gone on in another segment.
    let later = scene.segment(0, 1, COUNT + 1);
    fs::write(&later, [1; 100]).unwrap();
    scene
        .cluster
        .nodes
        .set_all("IGGY_PARTITION_SYNC_DELAY", "1h");
    scene.start();
    for (topic, name) in TOPICS.iter().enumerate() {
        assert_eq!(scene.send(name, COUNT..COUNT + 1), COUNT);
        scene.expect(0, name, 0..COUNT + 1);
        assert!(!has_quarantine(&scene, topic), "{name}");
    }
    assert!(!later.exists() && !scene.cluster.nodes.log(0).contains("quarantined"));

    // The node records a flush before it begins the next.
    scene.send(TOPICS[0], COUNT + 1..COUNT + 2);
    scene.cluster.nodes.kill_all();
    edit(&scene.segment(0, 0, 32), |bytes| {
        bytes.truncate(4 * BATCH + 500)
    });
    scene.start();
    scene.expect(0, TOPICS[0], 0..COUNT);
    assert!(has_quarantine(&scene, 0));
}
