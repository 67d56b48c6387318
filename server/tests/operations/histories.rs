//! A cluster that has begun again repeats the ids and numbers of its past, and is not taken for it.

use std::fs;
use std::path::PathBuf;

use serde_json::json;

use super::upgrade::unpack;
use crate::agreement::wait_reason;
use crate::backup::site::{
    STREAM, Site, TOPICS, assert_says, ends_with, flip, messages, program, succeeds,
};
use crate::support::content;
use crate::support::deployment::LIMIT;
use crate::support::files::copy_directory;
use crate::support::wait_until;

fn volume(site: &Site, node: usize) -> PathBuf {
    site.path(&format!("volume-{node}"))
}

/// The stopped nodes start without their volumes, and form a new cluster.
fn begin_again(site: &mut Site) {
    for node in site.cluster.all() {
        fs::rename(site.cluster.data(node), volume(site, node)).unwrap();
    }
    site.start();
}

fn give_back(site: &mut Site, node: usize) {
    site.cluster.stop(&[node]);
    site.cluster.wipe(node);
    copy_directory(&volume(site, node), &site.cluster.data(node));
    site.cluster.start(node);
}

fn give_all_back(site: &mut Site) {
    give_back(site, 0);
    assert_eq!(site.cluster.wait_exit(0).code(), Some(1));
    let log = site.cluster.log(0);
    let last = log.lines().rfind(|line| line.starts_with("biplane:"));
    for words in ["has 1 stream of", "has 0 streams of history", " old"] {
        assert_says(last.unwrap(), words);
    }
    give_back(site, 1);
    for node in [1, 2] {
        let reason = site.cluster.wait("a refusal", |cluster| {
            let log = cluster.log(node);
            log.contains("different histories")
                .then(|| log.clone())
                .ok_or(log)
        });
        assert!(!reason.contains("--fresh"), "{reason}");
    }
    site.cluster.start(0);
    assert_says(
        &wait_reason(site, 2, "settings_differ").to_string(),
        "in any order",
    );
    give_back(site, 2);
    site.cluster.wait_status(0);
    site.renew_token();
}

/// The segments with messages: those in use, and those in quarantine.
fn segments(site: &Site, node: usize) -> (usize, usize) {
    let data = site.cluster.data(node);
    let stored = content::of(&data)
        .values()
        .filter(|file| file.0 > 0)
        .count();
    let in_use = content::in_use(&data).len();
    (in_use, stored - in_use)
}

fn wait_cleared(site: &mut Site, node: usize) {
    for (topic, partition) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let folder = format!("streams/0/topics/{topic}/partitions/{partition}");
        site.cluster.wait("an unknown folder to go", |cluster| {
            let is_gone = !cluster.data(node).join(&folder).exists();
            is_gone.then_some(()).ok_or(folder.clone())
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_that_ran_without_their_volumes_get_them_back_one_at_a_time() {
    let mut site = Site::with_topics(3);
    site.send_to_all(3, 10);
    let primary = site.cluster.primary();
    let expected = site.content(primary);
    site.cluster.stop_all();
    begin_again(&mut site);
    (0..20).for_each(|_| drop(site.cluster.raw(0)));
    for _ in 0..2 {
        let primary = site.cluster.primary();
        site.cluster.stop(&[primary]);
        site.cluster.start(primary);
        site.cluster.wait_all_ready();
    }
    give_all_back(&mut site);
    site.assert_holds(&expected);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn so_do_nodes_that_were_upgraded_without_their_volumes() {
    let mut site = Site::new(3);
    unpack("cluster-19b5dbe.tar.gz", &site.cluster);
    begin_again(&mut site);
    give_all_back(&mut site);
    assert_eq!(messages(&site.content(0), 0, 0).len(), 20);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_empty_node_between_two_histories_waits_and_a_damaged_id_is_learnt_again() {
    let mut site = Site::with_topics(3);
    site.send_to_all(3, 10);
    let primary = site.cluster.primary();
    let expected = site.content(primary);
    site.cluster.stop_all();
    begin_again(&mut site);
    site.cluster.stop(&[2]);
    site.cluster.wipe(2);
    give_back(&mut site, 0);
    site.cluster.start(2);
    assert_says(
        &wait_reason(&mut site, 2, "settings_differ").to_string(),
        "this one is empty",
    );
    flip(&volume(&site, 1).join("roster.history"), 20);
    give_back(&mut site, 1);
    site.cluster.wait_status(0);
    site.renew_token();
    site.assert_holds(&expected);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_folder_of_a_rehearsal_does_not_join_the_restore_of_the_same_backup() {
    let source = Site::with_topics(1);
    let backup = source.path("backup");
    succeeds(&mut source.backup(&backup));
    let mut site = Site::restored(3, &backup);
    site.send_to_all(1, 10);
    site.cluster.stop_all();
    for node in site.cluster.all() {
        fs::rename(site.cluster.data(node), volume(&site, node)).unwrap();
        succeeds(&mut site.restore(node, &backup));
    }
    site.start();
    give_back(&mut site, 2);
    assert_eq!(site.cluster.wait_exit(2).code(), Some(1));
    assert_says(&site.cluster.log(2), "different histories");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn new_topics_serve_no_messages_of_another_history() {
    // The folders are there before the start, or appear under a running node.
    for restarts in [true, false] {
        let mut site = Site::with_topics(1);
        site.send_to_all(3, 10);
        site.cluster.stop_all();
        begin_again(&mut site);
        if restarts {
            site.cluster.stop_all();
        }
        for name in ["streams", "partitions.known"] {
            fs::rename(volume(&site, 0).join(name), site.cluster.data(0).join(name)).unwrap();
        }
        if restarts {
            site.start();
        }
        site.create_topics();
        site.send_to_all(1, 20);
        let content = site.content(0);
        assert_eq!(
            [0, 1].map(|topic| messages(&content, topic, 0).len()),
            [1, 1]
        );
        site.cluster.stop_all();
        assert_eq!(segments(&site, 0), (4, 4));
        assert_says(&site.cluster.log(0), "that metadata does not know");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_refilled_copy_removes_deleted_topics_and_quarantines_a_folder_without_an_owner() {
    let mut site = Site::with_topics(3);
    site.send_to_all(3, 10);
    let primary = site.cluster.primary();
    let sent = site.content(primary);
    site.assert_holds(&sent);
    site.cluster.stop(&[2]);
    for topic in TOPICS {
        site.call(
            "DELETE",
            &format!("/streams/{STREAM}/topics/{topic}"),
            json!({}),
        );
    }
    let owner = "streams/0/topics/1/partitions/1/owner";
    fs::write(site.cluster.data(2).join(owner), "").unwrap();
    site.cluster.recover(2, &["rejoin"]);
    site.cluster.start(2);
    site.cluster.wait_status(2);
    wait_cleared(&mut site, 2);
    site.cluster.stop_all();
    assert_eq!(segments(&site, 2), (0, 1));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn deleting_a_topic_keeps_the_foreign_folders_in_its_place() {
    let mut site = Site::with_topics(1);
    site.send_to_all(3, 10);
    site.cluster.stop_all();
    begin_again(&mut site);
    site.create_topics();
    site.send_to_all(1, 20);
    site.cluster.stop_all();
    let streams = site.cluster.data(0).join("streams");
    fs::remove_dir_all(&streams).unwrap();
    fs::rename(volume(&site, 0).join("streams"), streams).unwrap();
    let mut adopt = program("recover", "adopt".as_ref());
    adopt.args(["0/0/0", "--data"]).arg(site.cluster.data(0));
    assert_says(&ends_with(1, &mut adopt), "of another partition");
    site.cluster.start(0);
    wait_reason(&mut site, 0, "directory_missing");
    site.renew_token();
    site.call("DELETE", &format!("/streams/{STREAM}"), json!({}));
    wait_cleared(&mut site, 0);
    site.cluster.stop_all();
    assert_eq!(segments(&site, 0), (0, 4));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn upgraded_folders_get_the_id_without_a_second_start() {
    let mut site = Site::new(3);
    unpack("cluster-23503f6.tar.gz", &site.cluster);
    site.start();
    for node in site.cluster.all() {
        wait_owner(
            site.cluster
                .data(node)
                .join("streams/0/topics/0/partitions/0"),
        );
    }
}

/// The id of the history in a partition's folder, once it has one.
pub(crate) fn wait_owner(folder: PathBuf) -> Vec<u8> {
    wait_until("the id in a folder", LIMIT, || {
        let owner = fs::read(folder.join("owner")).unwrap_or_default();
        let id = owner.get(16..24).filter(|id| *id != [0_u8; 8]);
        id.map(<[u8]>::to_vec).ok_or(format!("{owner:?}"))
    })
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn folders_from_a_restored_node_are_named_as_such_and_can_be_adopted() {
    for nodes in [1, 3] {
        let mut site = Site::with_topics(nodes);
        site.send_to_all(3, 10);
        let backup = site.path("backup");
        succeeds(&mut site.backup(&backup));
        site.cluster.stop_all();
        let mut restored = Site::restored(nodes, &backup);
        let expected = restored.content(0);
        let folders = |site: &Site| {
            let of_node = |data: PathBuf| {
                [0, 1].map(|topic| data.join(format!("streams/0/topics/{topic}/partitions/0")))
            };
            Vec::from_iter((0..nodes).flat_map(|node| of_node(site.cluster.data(node))))
        };
        for folder in folders(&restored) {
            wait_owner(folder);
        }
        restored.cluster.stop_all();
        for (copy, own) in folders(&restored).into_iter().zip(folders(&site)) {
            fs::remove_dir_all(&own).unwrap();
            fs::rename(copy, own).unwrap();
        }
        site.cluster.start_all();
        let reason = wait_reason(&mut site, 0, "directory_missing").to_string();
        assert_says(&reason, "of another history");
        assert!(reason.contains("recover adopt") && !reason.contains("force-lead"));
        site.cluster.stop_all();
        for node in 0..nodes {
            let mut verify = program("verify", &site.cluster.data(node));
            let advice = ends_with(3, &mut verify);
            assert_says(&advice, "recover adopt");
            assert!(!advice.contains("accept-damage"), "{advice}");
            let mut adopt = program("recover", "adopt".as_ref());
            adopt.args(["0/0/0", "--data"]).arg(site.cluster.data(node));
            // In a cluster, a prepare log is complete only with the redo files of its node.
            if nodes > 1 {
                assert_says(&ends_with(1, &mut adopt), "move it back");
                fs::rename(&folders(&site)[2 * node], &folders(&restored)[2 * node]).unwrap();
                adopt.arg("--from").arg(restored.cluster.data(node));
            }
            let told = succeeds(&mut adopt);
            assert_eq!(told.contains("EVERY node"), nodes > 1, "{told}");
            site.cluster.recover(node, &["adopt"]);
            succeeds(&mut verify);
        }
        site.start();
        site.assert_holds(&expected);
        site.send_to_all(1, 10);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_that_has_lost_its_id_opens_its_folders_after_a_short_run() {
    let mut site = Site::with_topics(1);
    let target = format!("/streams/{STREAM}/topics/{}/partitions", TOPICS[0]);
    site.call("POST", &target, json!({ "partitions_count": 300 }));
    // Only a written partition has a folder.
    (0..303).for_each(|partition| site.send((TOPICS[0], partition), 1, 10));
    site.cluster.wait_all_ready();
    site.cluster.stop_all();
    let data = site.cluster.data(0);
    let folder = data.join("streams/0/topics/0/partitions/0");
    let id = wait_owner(folder.clone());
    for name in ["roster.history", "roster.level"] {
        fs::remove_file(data.join(name)).unwrap();
    }
    site.cluster.start(0);
    wait_until("an id", LIMIT, || {
        fs::metadata(data.join("roster.history")).map_err(|error| error.to_string())
    });
    site.cluster.stop_all();
    site.start();
    assert_eq!(wait_owner(folder), id);
    let polled = site.cluster.raw(0).poll(STREAM, TOPICS[0], 302, 0, 9);
    assert_eq!(polled.unwrap().messages.len(), 1);
}
