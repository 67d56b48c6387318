//! A restore gives no offset of a lost message to a new one, and the gap counts as no messages.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures::StreamExt as _;
use iggy::prelude::IggyConsumer;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::bucket::place;
use super::finals::freeze;
use super::mock_s3::{Fault, MockS3};
use super::site::{
    RESTORED, STREAM, Site, TOPICS, assert_says, ends_with, messages, program, succeeds,
    through_shell,
};
use super::standby::{Follower, back_up, finish, limit_size, wait_for_removal};
use crate::support::background::Background;
use crate::support::bodies::topic_json;
use crate::support::deployment::LIMIT;
use crate::support::dev_cluster::text;
use crate::support::files::copy_directory;
use crate::support::ways::{Entry, Transport};
use crate::support::{PASSWORD, USER, server, wait_until};

const PLACE: (&str, u32) = (TOPICS[0], 0);

/// Partition 0 of each topic has three messages, of which consumer 1 has read all.
fn backed_up() -> Site {
    let mut site = Site::with_topics(1);
    for topic in TOPICS {
        site.send((topic, 0), 3, 10);
        site.store_offset(topic, 2);
    }
    succeeds(&mut site.backup(&site.path("backup")));
    site
}

fn offsets(site: &mut Site, topic: usize, partition: u32) -> Vec<u64> {
    let primary = site.cluster.primary();
    let content = site.content(primary);
    let polled = messages(&content, topic, partition).iter();
    Vec::from_iter(polled.filter_map(|message| message["header"]["offset"].as_u64()))
}

/// Waits until consumer 1 has this lag in the first topic at every node, and has missed nothing.
fn assert_lag(site: &mut Site, lag: u64) {
    for node in site.cluster.running() {
        wait_until("the lag", LIMIT, || {
            let page = site.get(node, "/status/consumers?stream=0&topic=0&partitions=9");
            let row = &page["rows"][0]["partitions"][0];
            let is_right = row["lag"] == lag && row["passed_over"] == Value::Null;
            is_right.then_some(()).ok_or(page.to_string())
        });
    }
}

/// Restores a single node, and returns the offset of its first new message.
fn first_new_offset(source: &Path, flags: &[&str]) -> u64 {
    let mut restored = Site::restored_with(1, source, |restore| _ = restore.args(flags));
    restored.send(PLACE, 1, 10);
    offsets(&mut restored, 0, 0).pop().unwrap()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_official_consumer_with_its_defaults_gets_all_that_is_sent_after_a_takeover() {
    let mut site = Site::with_topics(1);
    let (runtime, backup) = (Runtime::new().unwrap(), site.path("backup"));
    let entry = Entry(Transport::Tcp, site.cluster.address(0));
    let client = runtime.block_on(entry.connect_with_defaults()).unwrap();
    let mut consumer = runtime.block_on(async {
        let builder = client.consumer_group("readers", STREAM, PLACE.0).unwrap();
        let mut consumer = builder.build();
        consumer.init().await.unwrap();
        consumer
    });
    let mut deliver = |site: &mut Site, length: usize| {
        site.send(PLACE, 10, length);
        // The second partition is empty in the backup.
        site.send((PLACE.0, 1), if length > 1 { 10 } else { 0 }, length);
        let count = if length > 1 { 20 } else { 10 };
        runtime.block_on(read(&mut consumer, count, length));
    };
    deliver(&mut site, 1);
    let name = back_up(|| site.backup(&backup));
    deliver(&mut site, 2);
    site.cluster.stop_all();
    site.cluster.wipe(0);
    Follower::start(&site, site.restore(0, &backup)).wait_to_have(&name);
    succeeds(&mut finish(&site, 0, &backup, &name));
    site.start();
    deliver(&mut site, 3);
}

/// Reads until it has `count` messages of this length.
async fn read(consumer: &mut IggyConsumer, mut count: usize, length: usize) {
    while count > 0 {
        let next = tokio::time::timeout(Duration::from_secs(60), consumer.next()).await;
        let next =
            next.unwrap_or_else(|_| panic!("{count} messages of {length} bytes are missing"));
        let is_new = next
            .unwrap()
            .is_ok_and(|it| it.message.payload.len() == length);
        count -= usize::from(is_new);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_jump_survives_a_crash_a_refill_and_another_restore() {
    let site = backed_up();
    for nodes in [1, 3, 5] {
        let mut restored = Site::restored(nodes, &site.path("backup"));
        restored.cluster.kill_all();
        restored.start();
        if nodes > 1 {
            restored.cluster.stop_all();
            restored.cluster.wipe(0);
            restored.cluster.set_all("IGGY_ROOT_USERNAME", USER);
            restored.cluster.set_all("IGGY_ROOT_PASSWORD", PASSWORD);
            restored.start();
        }
        assert_lag(&mut restored, 0);
        restored.send_to_all(1, 10);
        assert_lag(&mut restored, 1);
        let primary = restored.cluster.primary();
        let content = restored.content(primary);
        restored.assert_holds(&content);
        for (topic, partition) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            let mut found = offsets(&mut restored, topic, partition);
            // A crash can make a `replicated` partition skip more.
            let new = found.pop().unwrap();
            assert!(new == RESTORED || topic == 1 && new > RESTORED, "{new}");
            assert_eq!(found.len(), if partition == 0 { 3 } else { 0 });
        }

        let later = restored.path("later");
        succeeds(&mut restored.backup(&later));
        let mut again = Site::restored(1, &later);
        again.assert_holds(&content);
        again.send((TOPICS[0], 2), 1, 10);
        assert_eq!(offsets(&mut again, 0, 2), [2 * RESTORED]);
        restored.cluster.stop_all();
        succeeds(&mut program("verify", &restored.cluster.data(0)));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn only_a_source_that_may_lack_messages_jumps_unless_a_flag_says_otherwise() {
    let mut site = backed_up();
    let (backup, data) = (site.path("backup"), site.cluster.data(0));
    assert_eq!(first_new_offset(&backup, &[]), RESTORED);
    assert_eq!(first_new_offset(&backup, &["--jumps", "2"]), 2 * RESTORED);
    assert_eq!(first_new_offset(&backup, &["--jumps", "0"]), 3);
    site.cluster.stop_all();
    assert_eq!(first_new_offset(&data, &[]), 3);
    site.start();
    site.cluster.kill_all();
    assert_eq!(first_new_offset(&data, &[]), RESTORED);
}

/// Restores each node without `--jumps`, all at the same time. Returns the count of their jumps.
fn restore_all(site: &Site, source: &Path, flags: &[&str]) -> u64 {
    let start =
        |node| Background::start(site.plain_restore(node, source).arg("--json").args(flags));
    let running = Vec::from_iter(site.cluster.all().map(start));
    let counts = BTreeSet::from_iter(running.into_iter().map(|restore| {
        let told = restore.ends_with(0);
        let report = told.lines().find(|line| line.starts_with('{')).unwrap();
        serde_json::from_str::<Value>(report).unwrap()["jumps"].as_u64()
    }));
    assert_eq!(counts.len(), 1, "{counts:?}");
    counts.first().unwrap().unwrap()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn each_restore_from_a_backup_gives_out_new_offsets() {
    let site = backed_up();
    for (round, nodes) in (1..).zip([3, 3, 1]) {
        let mut restored = Site::new(nodes);
        assert_eq!(restore_all(&restored, &site.path("backup"), &[]), round);
        restored.start();
        restored.send(PLACE, 1, 10);
        assert_eq!(offsets(&mut restored, 0, 0), [0, 1, 2, round * RESTORED]);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_record_counts_all_restores_but_rehearsals_and_repeated_finishes() {
    let site = backed_up();
    let backup = site.path("backup");
    let jumps = |flags: &[&str]| restore_all(&Site::new(1), &backup, flags);
    succeeds(site.backup(&backup).args(["--keep", "9"]));
    let older = back_up(|| site.backup(&backup));
    assert_eq!(
        [jumps(&[]), jumps(&["--jumps", "5"]), jumps(&[])],
        [1, 5, 6]
    );
    let told = succeeds(&mut Site::new(1).restore(0, &backup));
    assert_says(&told, "restore all nodes with --jumps 7");

    // The cluster has gone on, so none of those restores has replaced it.
    freeze(&site, &[]);
    let last = back_up(|| site.backup(&backup));
    let standby = Site::new(1);
    Follower::start(&standby, standby.plain_restore(0, &backup)).wait_to_have(&last);
    for _ in 0..2 {
        assert_eq!(restore_all(&standby, &backup, &["--generation", &last]), 0);
    }
    assert_eq!(jumps(&[]), 1);
    assert_eq!(jumps(&["--generation", &older]), 7);
    assert_eq!(jumps(&["--jumps", "64"]), 64);
    let told = ends_with(1, &mut Site::new(1).plain_restore(0, &backup));
    assert_says(&told, "no higher offsets");
    succeeds(&mut program("verify", &backup));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_source_that_cannot_know_its_restores_needs_an_answer() {
    let mut site = backed_up();
    let (backup, copy) = (site.path("backup"), site.path("copy"));
    freeze(&site, &[]);
    let name = back_up(|| site.backup(&backup));
    let s3 = MockS3::start();
    succeeds(&mut s3.serves(site.backup(place())));
    site.cluster.stop_all();
    copy_directory(&backup, &copy);
    let standby = Site::new(1);
    let follower = Follower::start(&standby, standby.plain_restore(0, &backup));
    follower.wait_to_have(&name);

    let jumps = |site: &Site| succeeds(&mut s3.serves(site.plain_restore(0, place())));
    assert_says(&jumps(&Site::new(1)), "Jumps: 0");
    assert_says(&jumps(&Site::new(1)), "Jumps: 1");
    s3.inject(|request| {
        if request.is("PUT", "") {
            Fault::Status(403, "AccessDenied")
        } else {
            Fault::None
        }
    });
    let sources = [
        &copy,
        &site.cluster.data(0),
        &standby.cluster.data(0),
        place(),
    ];
    for source in sources {
        let target = Site::new(1);
        let restore = || s3.serves(target.plain_restore(0, source));
        assert_says(&ends_with(1, &mut restore()), "pass `--jumps first`");
        assert!(!target.cluster.data(0).join("metadata").exists());
        let told = succeeds(restore().args(["--jumps", "first"]));
        // The bucket's record of two restores is still readable.
        let next = if source == place() { 3 } else { 1 };
        assert_says(&told, &format!("from this source --jumps {next}"));
    }
    for (answer, outcome) in [
        ("no", "Jumps: 0"),
        ("2", "Jumps: 3"),
        ("yes", "nothing was"),
    ] {
        let target = Site::new(1);
        let line = format!(r#"echo {answer} | SHELL=/bin/sh script -qec "$0 $*" /dev/null"#);
        let screen = through_shell(&line, &target.plain_restore(0, &copy)).output();
        assert_says(&text(&screen.unwrap()), outcome);
    }
    let mut finish = standby.plain_restore(0, &site.path("lost"));
    assert_says(
        &ends_with(1, finish.args(["--generation", &name])),
        "--jumps first",
    );
    succeeds(finish.args(["--jumps", "first"]));
}

#[test]
fn only_a_jump_stores_level_6() {
    let site = backed_up();
    let backup = site.path("backup");
    let [jumped, continued] = [1, 1].map(Site::new);
    let level = |site: &Site| fs::read_to_string(site.cluster.data(0).join("roster.level"));
    assert_says(&succeeds(&mut jumped.restore(0, &backup)), "1099511627776");
    assert_says(&level(&jumped).unwrap(), r#""level":6"#);

    let told = succeeds(continued.restore(0, &backup).args(["--jumps", "0"]));
    assert_says(&told, "restart every consumer");
    assert!(level(&continued).is_err());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn retention_passes_the_gap_and_the_lag_stays_right() {
    let site = backed_up();
    let mut restored = Site::new(1);
    let interval = "IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL";
    restored.cluster.set_all(interval, "200ms");
    succeeds(&mut restored.restore(0, &site.path("backup")));
    restored.start();
    restored.send(PLACE, 10, 500_000);
    limit_size(&mut restored, PLACE.0, 3 << 20);
    wait_for_removal(&mut restored, PLACE.0, 2);
    assert_eq!(offsets(&mut restored, 0, 0)[0], RESTORED);
    assert_lag(&mut restored, 10);
}

/// `biplane topic copy` with these arguments, at the first node.
fn copy(site: &Site, arguments: &[&str]) -> Command {
    let address = site.cluster.ports(0).http.address;
    let mut command = server::as_root(server::program(), address, &["topic", "copy"]);
    command
        .args(arguments)
        .env("BIPLANE_HOME", site.path("home"));
    command
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_copy_crosses_the_gap_of_its_source_and_takes_a_restored_target_as_empty() {
    let mut site = backed_up();
    let backup = site.path("backup");
    let topic = topic_json("empty", 3, json!(null));
    site.post_topic(&topic);
    succeeds(&mut site.backup(&backup));
    let mut restored = Site::restored(1, &backup);
    let later = restored.path("later");
    succeeds(&mut restored.backup(&later));
    let names = [STREAM, PLACE.0, STREAM, "empty"];
    let told = succeeds(copy(&restored, &names).arg("--from-backup").arg(&later));
    assert!(!told.contains("has no message"), "{told}");
    restored.send_to_all(1, 10);
    assert_says(&succeeds(&mut copy(&restored, &names)), "Copied 2 messages");
    let expected = Vec::from_iter(RESTORED..RESTORED + 4);
    assert_eq!(offsets(&mut restored, 2, 0), expected);
    assert_eq!(offsets(&mut restored, 2, 1), [RESTORED]);
}
