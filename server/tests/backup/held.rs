//! Messages and offsets of a `persisted` topic that only the prepare logs have.

use std::fs;

use super::site::{
    Content, STREAM, Site, TOPICS, assert_says, ends_with, files, messages, program, succeeds,
};
use crate::operations::forks::await_recorded_commit;
use crate::support::raw_client::send_body;

const PERSISTED: &str = TOPICS[0];

/// Whether a segment has all nine batches, each with its headers and 100 bytes.
fn has_written(site: &Site, node: usize, topic: u32) -> bool {
    let name = format!("streams/0/topics/{topic}/partitions/0/{:020}.log", 0);
    fs::metadata(site.cluster.data(node).join(name)).is_ok_and(|file| file.len() == 9 * 404)
}

/// Three nodes with deferred ops, and what they serve.
fn holding() -> (Site, Content) {
    let mut site = Site::new(3);
    // Without the tail log, a partition has only its own files.
    site.cluster.set_all("BIPLANE_TEST_LEVEL_MAX", "2");
    site.start();
    site.create_topics();
    // A consumer's first offset is written at once, and the messages before it too.
    site.send((PERSISTED, 0), 1, 100);
    site.store_offset(PERSISTED, 0);
    site.cluster.wait("the offset files", |cluster| {
        let file = "streams/0/topics/0/partitions/0/offsets/consumers/1";
        let lacking = cluster
            .all()
            .find(|node| !cluster.data(*node).join(file).exists());
        lacking.map_or(Ok(()), |node| Err(format!("not at node {node}")))
    });
    site.send((PERSISTED, 0), 8, 100);
    site.store_offset(PERSISTED, 6);
    site.send((TOPICS[1], 0), 9, 100);
    let content = site.content(0);
    assert_eq!(messages(&content, 0, 0).len(), 9);
    site.assert_holds(&content);
    // It waits until the later, `replicated` messages are synced.
    succeeds(&mut site.backup(&site.path("backup")));
    assert!((0..3).any(|node| has_written(&site, node, 1)));
    assert!((0..3).any(|node| !has_written(&site, node, 0)));
    (site, content)
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_has_them_and_a_stop_writes_them() {
    let (mut site, content) = holding();
    site.cluster.stop_all();
    assert!((0..3).all(|node| has_written(&site, node, 0)));
    Site::restored(1, &site.path("backup")).assert_holds(&content);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_folders_of_killed_nodes_verify_restore_and_start() {
    let (mut site, mut content) = holding();
    // With one node down, the primary's own disk is part of every quorum.
    let primary = site.cluster.primary();
    site.cluster.kill(&[(primary + 1) % 3]);
    site.send((PERSISTED, 0), 1, 100);
    content.extend(site.content(primary));
    site.cluster.kill(&site.cluster.running());
    content.retain(|path, _| path.starts_with("/streams/0/topics/0"));
    let assert_kept = |site: &mut Site| {
        let mut expected = site.content(0);
        expected.extend(content.clone());
        site.assert_holds(&expected);
    };
    for node in 0..3 {
        succeeds(&mut program("verify", &site.cluster.data(node)));
    }
    assert_kept(&mut Site::restored(1, &site.cluster.data(primary)));
    site.start();
    assert_kept(&mut site);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn verify_notices_damage_to_the_newest_held_batch() {
    const NEWEST: &[u8] = b"the newest message";
    let mut site = Site::with_topics(3);
    site.send((PERSISTED, 0), 3, 100);
    site.send_body(&send_body(STREAM, PERSISTED, 0, 99, NEWEST));
    await_recorded_commit(&mut site, 4);
    site.cluster.kill_all();
    let data = site.cluster.data(2);
    succeeds(&mut program("verify", &data));
    for (path, mut bytes) in files(&data) {
        while let Some(at) = bytes.windows(NEWEST.len()).position(|text| text == NEWEST) {
            bytes[at] ^= 1;
            fs::write(data.join(&path), &bytes).unwrap();
        }
    }
    assert_says(&ends_with(3, &mut program("verify", &data)), "prepares-");
}
