//! `recover adopt` in a cluster keeps all that the restored nodes have acknowledged, or refuses.

use std::fs;
use std::process::Command;

use super::histories::wait_owner;
use crate::backup::site::{
    Content, Site, TOPICS, assert_says, ends_with, files, messages, program, succeeds,
};
use crate::support::files::copy_directory;

const PLACE: (&str, u32) = (TOPICS[0], 0);
const FOLDER: &str = "streams/0/topics/0/partitions/0";

/// A stopped cluster that has lost the partition's directories, and a running one from its backup,
/// with what that has. Each has written the partition since the backup, and so has redo files.
fn lost_and_restored() -> (Site, Site, Content) {
    let mut site = Site::with_topics(3);
    site.send(PLACE, 5, 10);
    succeeds(&mut site.backup(&site.path("backup")));
    // The lost log is longer than the restored one, and in a later view.
    site.cluster.stop_all();
    site.start();
    site.send(PLACE, 30, 30);
    site.send((PLACE.0, 1), 2, 30);
    site.cluster.stop_all();
    let mut restored = Site::restored(3, &site.path("backup"));
    restored.send(PLACE, 20, 20);
    restored.store_offset(PLACE.0, 3);
    for node in 0..3 {
        fs::remove_dir_all(site.cluster.data(node).join(FOLDER)).unwrap();
        wait_owner(restored.cluster.data(node).join(FOLDER));
    }
    let primary = restored.cluster.primary();
    let content = restored.content(primary);
    (site, restored, content)
}

fn adopt(site: &Site, node: usize) -> Command {
    let mut adopt = program("recover", "adopt".as_ref());
    adopt.args(["0/0/0", "--data"]).arg(site.cluster.data(node));
    adopt
}

fn adopt_from(site: &Site, node: usize, (source, replica): (&Site, usize)) -> Command {
    let mut adopt = adopt(site, node);
    adopt.arg("--from").arg(source.cluster.data(replica));
    adopt
}

#[track_caller]
fn assert_refused(site: &Site, mut adopt: Command, words: &str) {
    let before = files(&site.cluster.data(0));
    assert_says(&ends_with(1, &mut adopt), words);
    assert!(files(&site.cluster.data(0)) == before);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn directories_are_adopted_with_what_only_the_redo_files_of_their_nodes_have() {
    let (mut site, mut restored, expected) = lost_and_restored();
    restored.cluster.kill_all();
    let own = site.cluster.data(0).join(FOLDER);
    copy_directory(&restored.cluster.data(0).join(FOLDER), &own);
    assert_refused(&site, adopt(&site, 0), "--from");
    assert_refused(
        &site,
        adopt_from(&site, 0, (&restored, 0)),
        "move that away",
    );
    fs::remove_dir_all(own).unwrap();
    assert_refused(
        &site,
        adopt_from(&site, 0, (&restored, 0)),
        "stopped cleanly",
    );
    assert_refused(&site, adopt_from(&site, 0, (&restored, 1)), "replica id");

    restored.start();
    restored.send(PLACE, 5, 40);
    restored.cluster.stop_all();
    // This node moves its writes for the missing directory to `kept-writes`.
    site.cluster.start(2);
    site.cluster.wait("the end of the replay", |cluster| {
        let is_over = !cluster.data(2).join("commits/redo.1").exists();
        is_over.then_some(()).ok_or_else(String::new)
    });
    site.cluster.kill(&[2]);
    for node in 0..3 {
        succeeds(&mut adopt_from(&site, node, (&restored, node)));
        succeeds(&mut program("verify", &site.cluster.data(node)));
    }
    site.start();
    site.send(PLACE, 1, 10);
    let primary = site.cluster.primary();
    let content = site.content(primary);
    site.assert_holds(&content);
    assert_eq!(messages(&content, 0, 0).len(), 31);
    assert_eq!(messages(&content, 0, 0)[..25], *messages(&expected, 0, 0));
    assert_eq!(messages(&content, 0, 1).len(), 2);
    let offset = "/streams/0/topics/0/consumer-offsets?consumer_id=1&partition_id=0";
    assert_eq!(content[offset], expected[offset]);
    site.cluster.wait_status(0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_redo_files_of_a_node_never_reach_a_directory_that_was_copied_by_hand() {
    let (mut site, mut restored, expected) = lost_and_restored();
    restored.cluster.stop_all();
    let folder = |site: &Site, node| site.cluster.data(node).join(FOLDER);
    (0..3).for_each(|node| copy_directory(&folder(&restored, node), &folder(&site, node)));
    let before = files(&folder(&site, 0));
    site.cluster.start(0);
    site.cluster.wait("the end of the replay", |cluster| {
        let is_over = !cluster.data(0).join("commits/redo.1").exists();
        is_over.then_some(()).ok_or_else(String::new)
    });
    site.cluster.stop(&[0]);
    assert!(files(&folder(&site, 0)) == before);
    let mut by_hand = adopt(&site, 0);
    by_hand.arg("--accept-loss");
    assert_refused(&site, by_hand, "--from");
    for node in 0..3 {
        fs::remove_dir_all(folder(&site, node)).unwrap();
        succeeds(&mut adopt_from(&site, node, (&restored, node)));
    }
    site.start();
    site.send(PLACE, 1, 10);
    let primary = site.cluster.primary();
    let content = site.content(primary);
    site.assert_holds(&content);
    assert_eq!(messages(&content, 0, 0)[..25], *messages(&expected, 0, 0));
}
