//! The indexes that power cuts leave.

use std::fs;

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

#[test]
fn a_garbled_active_index_is_damage_only_if_no_power_cut_can_have_followed_the_stop() {
    let mut scene = Scene::new(1);
    scene.cluster.nodes.stop_all();
    let index = scene.segment(0, 0, 32).with_extension("index");
    edit(&index, |bytes| bytes.fill(0xa5));
    let (code, text) = scene.verify(0);
    assert!(code == Some(3) && text.contains("32.index"), "{text}");

    // A new lock file changes the id of the page cache, as a reboot does.
    let lock = scene.cluster.nodes.data(0).join("biplane.lock");
    fs::write(lock.with_extension("new"), "").unwrap();
    fs::rename(lock.with_extension("new"), lock).unwrap();
    let (code, text) = scene.verify(0);
    assert_eq!(code, Some(0), "{text}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_index_that_was_rebuilt_just_before_a_power_cut_verifies() {
    let mut scene = Scene::new(1);
    // Each send gets an entry, but a rebuilt index has only one for every 64 KiB.
    scene.send_with(TOPICS[0], COUNT..COUNT + 60, |_| vec![1; 16 << 10]);
    scene.cluster.nodes.stop_all();
    let index = scene.segment(0, 0, 32).with_extension("index");
    let table = scene.file(0, 0, "segments.table");
    let (first_index, first_table) = (fs::read(&index).unwrap(), fs::read(&table).unwrap());
    fs::remove_file(&index).unwrap();
    scene.start();
    let rebuilt = || fs::read(&index).map_err(|error| error.to_string());
    let rebuilt = scene.cluster.nodes.wait("the index", |_| rebuilt());
    assert!(rebuilt.len() < first_index.len());
    scene.cluster.nodes.stop_all();
    fs::write(&table, first_table).unwrap();
    let (code, text) = scene.verify(0);
    assert_eq!(code, Some(0), "{text}");

    fs::write(&index, &rebuilt[..2 * 24]).unwrap();
    let (code, text) = scene.verify(0);
    assert!(code == Some(3) && text.contains("32.index"), "{text}");
}
