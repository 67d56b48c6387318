//! A restore gives no offset of a lost message to a new one, and the gap counts as no messages.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures::StreamExt as _;
use iggy::prelude::IggyConsumer;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::site::{RESTORED, STREAM, Site, TOPICS, assert_says, messages, program, succeeds};
use super::standby::{Follower, back_up, finish, limit_size, wait_for_removal};
use crate::support::bodies::topic_json;
use crate::support::deployment::LIMIT;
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
