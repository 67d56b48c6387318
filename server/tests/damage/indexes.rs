//! A node whose active indexes a power cut has emptied.

use super::{COUNT, Scene, TOPICS, edit};

#[test]
fn a_segment_that_fills_behind_lost_index_entries_verifies() {
    let mut scene = Scene::new(1);
    scene.cluster.nodes.stop_all();
    for topic in 0..TOPICS.len() {
        edit(
            &scene.segment(0, topic, 32).with_extension("index"),
            Vec::clear,
        );
    }
    // The scrub verifies a partition this small after each start.
    scene
        .cluster
        .nodes
        .set_all("IGGY_PARTITION_SCRUB_RATE", "1 KiB");
    scene.start();
    for topic in TOPICS {
        scene.send(topic, COUNT..COUNT + 14);
    }
    scene.cluster.nodes.stop_all();
    let (code, text) = scene.verify(0);
    assert_eq!(code, Some(0), "{text}");
}
