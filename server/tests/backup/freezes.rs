//! What must not hold up a move under a freeze, and what the commands say of one.

use std::fs;

use biplane_wire::Operation;

use super::finals::{FINAL, freeze};
use super::site::{STREAM, Site, TOPICS, assert_says, flip, listed, messages, program, succeeds};
use crate::agreement::command;
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::{PASSWORD, USER, ensure, server, wait_until};

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_final_generation_keeps_its_name_when_a_member_of_a_group_leaves() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    let (groups, join) = site.create_group();
    let mut member = site.cluster.raw(0);
    member
        .write_next(Operation::JoinConsumerGroup, &join)
        .unwrap();
    freeze(&site, &[]);
    assert_says(&succeeds(&mut site.backup(&backup)), FINAL);
    let names = listed(&mut program("backup", &backup));

    drop(member);
    wait_until("a group without members", LIMIT, || {
        let count = &site.get(0, &groups)[0]["members_count"];
        ensure(*count == 0, count.to_string())
    });
    let told = succeeds(&mut site.backup(&backup));
    assert_says(&told, &format!("--generation {}", names[0]));
    assert_says(&told, "Nothing has changed");
    succeeds(
        Site::new(1)
            .restore(0, &backup)
            .args(["--generation", &names[0]]),
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_with_damaged_batches_that_its_backup_has_is_moved_whole() {
    /// Makes a batch of 1,000 bytes.
    const PAYLOAD: usize = 1_000 - 256 - 48;
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(5, PAYLOAD);
    succeeds(&mut site.backup(&backup));
    for topic in TOPICS {
        site.send((topic, 0), 2, PAYLOAD);
    }
    let content = site.content(0);
    assert_eq!(messages(&content, 1, 0).len(), 7);
    site.cluster.stop_all();
    // A run compares the backup's last batch, which begins at byte 4,000.
    for (topic, partition, byte) in [(0, 0, 2_500), (0, 1, 4_010), (1, 0, 4_500), (1, 1, 4_500)] {
        let segment = format!(
            "streams/0/topics/{topic}/partitions/{partition}/{:020}.log",
            0
        );
        flip(&site.cluster.data(0).join(segment), byte);
    }
    site.cluster.start(0);
    site.renew_token();
    site.cluster.wait("the scrub to find damage", |cluster| {
        let report = cluster.report(0)?.to_string();
        ensure(report.contains("damage_unrepaired"), report)
    });

    freeze(&site, &[]);
    assert_says(&succeeds(&mut site.backup(&backup)), FINAL);
    Site::restored(1, &backup).assert_holds(&content);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn commands_name_the_freeze_that_refuses_them() {
    let mut site = Site::with_topics(1);
    site.send_to_all(1, 10);
    fs::write(site.path("lines"), "late\n").unwrap();
    freeze(&site, &[]);
    let address = site.cluster.ports(0).http.address.to_string();
    for words in [
        "produce shop replicated --file lines",
        "consume shop replicated",
        "consume shop replicated --group g",
        "topic create shop new",
    ] {
        let mut refused = server::program();
        refused.args(words.split(' ')).args(["--address", &address]);
        refused.envs([("BIPLANE_USERNAME", USER), ("BIPLANE_PASSWORD", PASSWORD)]);
        refused
            .env_remove("BIPLANE_TOKEN")
            .current_dir(site.cluster.folder());
        Background::start(&mut refused).wait_for("the cluster is frozen", 1);
    }
    let (is_done, told) = command(&site, 0, &["topic", "list", STREAM]);
    assert!(is_done && !told.contains("frozen"), "{told}");
}

#[test]
fn an_undo_says_that_the_feed_has_to_be_started_again() {
    let mut site = Site::new(1);
    site.start();
    freeze(&site, &[]);
    let (is_done, told) = command(&site, 0, &["freeze", "--undo"]);
    assert!(is_done, "{told}");
    assert_says(&told, "serves applications.\nA feed");
    assert_says(&told, "must be started again");
}
