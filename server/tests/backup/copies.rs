//! The data folders of stopped nodes: `verify`, and `restore` from a copy of one.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::site::{
    RESTORED, STREAM, Site, TOPICS, assert_says, ends_with, files, flip, messages, program,
    succeeds,
};
use crate::support::deployment::LIMIT;
use crate::support::raw_client::RawClient;
use crate::support::{TestFolder, wait_until};

/// Three nodes of commit 4cede9d; `scripts/make-upgrade-fixture` defines what they hold.
const ARCHIVE: &str = "tests/operations/cluster-4cede9d.tar.gz";

fn unpacked() -> TestFolder {
    let old = TestFolder::new();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(ARCHIVE);
    succeeds(
        Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .current_dir(old.path()),
    );
    old
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_damaged_end_in_a_copy_of_4cede9d_is_listed_and_dropped_only_on_request() {
    let old = unpacked();
    let copy = old.path().join("data-1");
    let partition = copy.join("streams/0/topics/1/partitions/0");
    let log = partition.join(format!("{:020}.log", 0));
    let whole = fs::read(&log).expect("a segment");
    let assert_refused = |words: &str| {
        assert_says(&ends_with(3, &mut program("verify", &copy)), words);
        assert_says(&ends_with(1, &mut Site::new(1).restore(0, &copy)), words);
    };
    fs::rename(&partition, old.path().join("away")).expect("a directory");
    assert_refused("(0/1/0): its directory is missing");
    fs::rename(old.path().join("away"), &partition).expect("a directory");
    fs::remove_file(&log).expect("a segment");
    assert_refused("(0/1/0), offsets from 0 on");
    // The first ten batches have 318 bytes each.
    fs::write(&log, &whole[..3 * 318]).expect("a segment");
    assert_refused("(0/1/0), offsets from 3 on");
    fs::write(&log, &whole[..whole.len() - 1]).expect("a segment");
    assert_refused("(0/1/0), offsets from 19 on");
    fs::write(&log, &whole).expect("a segment");
    flip(&log, whole.len() - 1);
    assert_refused("(0/1/0), offsets from 19 on");
    let told = succeeds(Site::new(1).restore(0, &copy).arg("--drop-damaged-tails"));
    assert_says(&told, "79 messages");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_copy_of_any_node_of_4cede9d_restores_a_cluster() {
    let old = unpacked();
    let before = files(old.path());
    for (copy, nodes) in [("data-0", 1), ("data-1", 3), ("data-2", 1)] {
        let copy = old.path().join(copy);
        assert_says(&succeeds(&mut program("verify", &copy)), "6 partitions");
        let site = Site::restored(nodes, &copy);
        for address in site.cluster.addresses() {
            let raw = RawClient::login_as(address, "reader", "reader-password");
            let mut raw = raw.expect("the user of the archive");
            for topic in TOPICS {
                for (partition, count) in (0..).zip([20, 20, 0]) {
                    let polled = raw.poll("old", topic, partition, 0, 100).expect("a poll");
                    let held = polled
                        .messages
                        .into_iter()
                        .map(|it| (it.offset, it.payload));
                    let message = |at| (at, format!("{topic}/{partition}/{at}").into_bytes());
                    assert!(held.eq((0..count).map(message)), "{topic}/{partition}");
                    let stored = raw.consumer_offset("old", topic, partition);
                    assert_eq!(stored.expect("a read"), (partition == 0).then_some(7));
                }
            }
        }
    }
    assert!(files(old.path()) == before, "the copies have changed");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_copy_of_a_killed_node_gives_what_only_its_prepare_log_has() {
    let mut site = Site::new(3);
    site.cluster.set_all("IGGY_PARTITION_FLUSH_DELAY", "10m");
    site.start();
    site.create_topics();
    site.send((TOPICS[0], 0), 9, 10);
    let purge = format!("/streams/{STREAM}/topics/{}/purge", TOPICS[0]);
    site.call("DELETE", &purge, json!({}));
    // With one node down, the primary's own disk is part of every quorum.
    let primary = site.cluster.primary();
    site.cluster.kill(&[(primary + 1) % 3]);
    site.send((TOPICS[0], 0), 5, 10);
    site.store_offset(TOPICS[0], 2);
    site.create_user("last", |_| true);
    let content = site.content(primary);
    assert_eq!(messages(&content, 0, 0).len(), 5);
    site.cluster.kill(&site.cluster.running());

    let copy = site.cluster.data(primary);
    succeeds(&mut program("verify", &copy));
    Site::restored(3, &copy).assert_holds(&content);
}

#[test]
fn verify_lists_the_damage_of_a_stopped_node_and_changes_nothing() {
    let mut site = Site::with_topics(1);
    // Batches of 1,000 bytes.
    site.send_to_all(10, 1_000 - 256 - 48);
    site.store_offset(TOPICS[0], 4);
    let name = json!({ "name": "shop\u{1b}[2J\nok" });
    site.call("PUT", &format!("/streams/{STREAM}"), name);
    let data = site.cluster.data(0);
    assert_says(
        &ends_with(1, &mut program("verify", &data)),
        "a node is running",
    );
    let told = ends_with(1, &mut Site::new(1).restore(0, &data));
    assert_says(&told, "a node is running");
    site.cluster.stop_all();
    let told = succeeds(&mut program("verify", &data));
    assert_says(&told, "Verifying: 100%");
    assert_says(&told, "is intact: 6 partitions");
    assert_says(
        &ends_with(1, &mut program("verify", &site.path("typo"))),
        "typo",
    );

    let partition = |topic, id| data.join(format!("streams/0/topics/{topic}/partitions/{id}"));
    let first = "00000000000000000000";
    let log = |topic, id| partition(topic, id).join(format!("{first}.log"));
    let index = partition(1, 0).join(format!("{first}.index"));
    let cases = [
        (
            log(1, 1),
            3_500,
            r#"topic "replicated", partition 1 (0/1/1), offset 3:"#,
        ),
        (
            log(0, 0),
            5_033,
            r#"topic "persisted", partition 0 (0/0/0), offset 5:"#,
        ),
        (log(0, 1), 9_999, "(0/0/1), offset 9:"),
        (index, 17, ".index"),
        (
            partition(0, 0).join("offsets/consumers/1"),
            2,
            "offsets/consumers/1",
        ),
        (partition(0, 1).join("superblock.a"), 40, "(0/0/1)"),
        (data.join("partitions.known"), 20, "partitions.known"),
        (
            data.join("metadata/journal.wal"),
            700,
            "metadata/journal.wal",
        ),
        (data.join("metadata/root.user"), 6, "root.user"),
    ];
    for (path, position, words) in &cases {
        flip(path, *position);
        assert_says(&ends_with(3, &mut program("verify", &data)), words);
        flip(path, *position);
    }

    let offset = partition(0, 0).join("offsets/consumers/1");
    for (path, words) in [
        (offset, "offsets/consumers/1"),
        (log(1, 1), "offsets 0 to 9"),
    ] {
        fs::rename(&path, site.path("file")).expect("a file");
        assert_says(&ends_with(3, &mut program("verify", &data)), words);
        fs::rename(site.path("file"), &path).expect("a file");
    }

    fs::rename(partition(1, 0), site.path("away")).expect("a directory");
    cases[..3].iter().for_each(|(path, at, _)| flip(path, *at));
    let before = files(&data);
    let told = ends_with(3, &mut program("verify", &data));
    cases[..3].iter().for_each(|it| assert_says(&told, it.2));
    assert_says(&told, "(0/1/0): its directory is missing");
    assert_says(&told, r#"stream "shop\u{1b}[2J\nok""#);
    assert!(!told.contains('\u{1b}'), "{told:?}");
    assert_says(
        &ends_with(1, &mut Site::new(1).restore(0, &data)),
        "is damaged",
    );
    assert!(files(&data) == before, "the data folder has changed");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn accepted_damage_and_skipped_offsets_survive_a_restore() {
    let mut site = Site::with_topics(1);
    // Batches of 1,000 bytes.
    site.send_to_all(10, 1_000 - 256 - 48);
    site.cluster.stop_all();
    let data = site.cluster.data(0);
    let log = |topic: u32, id: u32| {
        data.join(format!(
            "streams/0/topics/{topic}/partitions/{id}/{:020}.log",
            0
        ))
    };
    flip(&log(0, 0), 3_500);
    site.cluster.start(0);
    let backup = site.path("backup");
    site.cluster
        .wait("a login", |it| it.login(0).map_err(|it| it.to_string()));
    let told = ends_with(1, site.backup(&backup).args(["--timeout", "1s"]));
    assert_says(&told, "(0/0/0): at offset 3");
    site.cluster.stop_all();

    site.cluster.recover(0, &["accept-damage", "0/0/0"]);
    site.start();
    site.cluster.kill(&[0]);
    // With a lock file of its own, the node takes the next start for one after a power cut.
    fs::rename(data.join("biplane.lock"), site.path("old.lock")).expect("the lock file");
    site.start();
    site.send((TOPICS[1], 0), 2, 10);
    let content = site.content(0);
    let offsets = |topic, id| {
        let polled = messages(&content, topic, id).iter();
        Vec::from_iter(polled.filter_map(|it| it["header"]["offset"].as_u64()))
    };
    assert_eq!(offsets(0, 0), [0, 1, 2, 4, 5, 6, 7, 8, 9]);
    let skipped_to = offsets(1, 0)[10];
    assert!(skipped_to > 10, "no offset was skipped");
    assert_says(&succeeds(&mut site.backup(&backup)), "of 41 messages");
    assert_says(&succeeds(&mut site.backup(&backup)), "this run: 0 B");
    site.cluster.stop_all();
    succeeds(&mut program("verify", &data));

    for (nodes, source, next) in [(3, &backup, RESTORED), (1, &data, skipped_to)] {
        let mut restored = Site::restored(nodes, source);
        restored.assert_holds(&content);
        // This partition ends with the skip.
        restored.send((TOPICS[1], 1), 1, 10);
        let target = "/streams/0/topics/1/messages?partition_id=1&kind=offset&value=10&count=1";
        let offset = wait_until("the new message", LIMIT, || {
            let polled = restored.get(0, target);
            polled["messages"][0]["header"]["offset"]
                .as_u64()
                .ok_or(polled.to_string())
        });
        assert_eq!(offset, next);
    }
}
