//! A second `biplane backup` into the same directory.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::site::{
    RESTORED, STREAM, Site, TOPICS, assert_says, ends_with, files, flip, interrupt, messages,
    program, succeeds,
};
use crate::support::deployment::LIMIT;
use crate::support::wait_until;

/// The files with messages, and their inodes.
fn chunks(backup: &Path) -> Vec<(PathBuf, u64)> {
    let paths = files(&backup.join("messages")).into_keys();
    let with_inode = |path: PathBuf| (path.clone(), fs::metadata(path).expect("a file").ino());
    paths.map(with_inode).collect()
}

/// Runs a backup and checks that a restore gives what the site holds; what the backup printed.
fn assert_mirrors(site: &mut Site, backup: &Path, flags: &[&str]) -> String {
    let told = succeeds(site.backup(backup).args(flags));
    Site::restored(1, backup).assert_holds(&site.content(0));
    told
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_second_run_copies_only_what_is_new_or_damaged() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(10, 1_000);
    assert_says(&succeeds(&mut site.backup(&backup)), "Backing up: 100%");
    let first = chunks(&backup);
    assert_says(&succeeds(&mut site.backup(&backup)), "this run: 0 B");

    // A batch header, a message header and the payload.
    site.send((TOPICS[0], 1), 1, 1_000 - 256 - 48);
    site.store_offset(TOPICS[0], 4);
    assert_says(&assert_mirrors(&mut site, &backup, &[]), "this run: 1000 B");
    let second = chunks(&backup);
    assert!(first.iter().all(|it| second.contains(it)), "{second:?}");

    flip(&second[2].0, 500);
    assert_says(&succeeds(site.backup(&backup).arg("--quick")), "run: 0 B");
    let told = succeeds(&mut site.backup(&backup));
    assert_says(&told, "copying it again");
    assert_says(&told, "this run: 1000 B");
    flip(&backup.join("backup.manifest"), 100);
    assert_says(&assert_mirrors(&mut site, &backup, &[]), "this run: 0 B");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_second_run_follows_retention_purges_and_new_topics_with_old_ids() {
    let mut site = Site::with_topics(1);
    let (backup, topics) = (site.path("backup"), format!("/streams/{STREAM}/topics"));
    // Three messages fill a segment, and more than a read returns.
    site.send((TOPICS[0], 0), 14, 400_000);
    site.send((TOPICS[0], 1), 3, 400_000);
    site.send((TOPICS[1], 0), 5, 10);
    site.store_offset(TOPICS[1], 4);
    succeeds(&mut site.backup(&backup));

    wait_until("the deletion of segments", LIMIT, || {
        let topic = site.get(0, &format!("{topics}/0"));
        let counts = [0, 1].map(|id| topic["partitions"][id]["segments_count"].clone());
        for id in (0..2).filter(|id| counts[*id] != 1) {
            let target = format!("{topics}/0/partitions/{id}?segments_count=9");
            site.call("DELETE", &target, json!({}));
        }
        (counts == [1, 1]).then_some(()).ok_or(topic.to_string())
    });
    site.call("DELETE", &format!("{topics}/1/purge"), json!({}));
    site.send((TOPICS[1], 0), 7, 10);
    succeeds(&mut site.backup(&backup));
    let mut restored = Site::restored(1, &backup);
    restored.assert_holds(&site.content(0));
    restored.send((TOPICS[0], 1), 1, 10);
    let content = restored.content(0);
    assert_eq!(messages(&content, 0, 0)[0]["header"]["offset"], 12);
    assert_eq!(messages(&content, 0, 1)[0]["header"]["offset"], RESTORED);
    assert_eq!(messages(&content, 1, 0).len(), 7);

    for topic in TOPICS {
        site.call("DELETE", &format!("{topics}/{topic}"), json!({}));
        site.create_topic(topic);
    }
    site.send((TOPICS[1], 0), 9, 10);
    assert_mirrors(&mut site, &backup, &["--keep", "1"]);
    assert_eq!(chunks(&backup).len(), 1, "old files are removed");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn another_history_replaces_a_backup_only_on_request_and_shares_no_message_with_it() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(3, 10);
    succeeds(&mut site.backup(&backup));
    let mut fork = Site::restored_with(1, &backup, |it| _ = it.args(["--jumps", "0"]));
    site.send_to_all(2, 20);
    succeeds(&mut site.backup(&backup));
    // The same partitions, with other messages at offsets 3 and 4.
    fork.send_to_all(4, 30);
    assert_mirrors(&mut fork, &backup, &["--replace"]);

    let before = files(&backup);
    site.cluster.kill(&[0]);
    site.cluster.wipe(0);
    site.start();
    assert_says(&ends_with(1, &mut site.backup(&backup)), "another cluster");
    site.create_topics();
    site.send_to_all(8, 10);
    (0..10).for_each(|_| drop(site.cluster.raw(0)));
    assert_says(&ends_with(1, &mut site.backup(&backup)), "another cluster");
    assert!(files(&backup) == before, "the backup has changed");
    assert_mirrors(&mut site, &backup, &["--replace"]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_interrupted_run_leaves_the_earlier_backup_or_none() {
    let mut site = Site::with_topics(1);
    let (backup, unfinished) = (site.path("backup"), site.path("unfinished"));
    site.send_to_all(3, 10);
    succeeds(&mut site.backup(&backup));
    let earlier = site.content(0);
    let purge = format!("/streams/{STREAM}/topics/{}/purge", TOPICS[0]);
    site.call("DELETE", &purge, json!({}));
    site.send((TOPICS[0], 0), 5, 10);
    site.send((TOPICS[1], 1), 2, 300_000);

    interrupt(&site.backup(&backup));
    succeeds(&mut program("verify", &backup));
    Site::restored(1, &backup).assert_holds(&earlier);
    assert_mirrors(&mut site, &backup, &[]);

    interrupt(&site.backup(&unfinished));
    let target = Site::new(1);
    let told = ends_with(1, &mut target.restore(0, &unfinished));
    assert_says(&told, "is incomplete");
    assert!(!target.cluster.data(0).exists());
    assert_says(
        &ends_with(3, &mut program("verify", &unfinished)),
        "is incomplete",
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn topics_that_come_and_go_during_a_run_do_not_end_it() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send((TOPICS[0], 0), 5, 10);
    let kept = messages(&site.content(0), 0, 0).to_vec();
    let topic = format!("/streams/{STREAM}/topics/{}", TOPICS[1]);
    for _ in 0..3 {
        let mut command = site.backup(&backup);
        let run = std::thread::spawn(move || succeeds(&mut command));
        while !run.is_finished() {
            site.call("DELETE", &topic, json!({}));
            site.create_topic(TOPICS[1]);
            site.call("DELETE", &format!("{topic}/purge"), json!({}));
        }
        run.join().expect("the backup succeeds");
    }
    assert_eq!(messages(&Site::restored(1, &backup).content(0), 0, 0), kept);
}
