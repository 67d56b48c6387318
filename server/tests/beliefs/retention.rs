//! Expiry and size limits hold on every node, also where segments never fill up.

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use serde_json::json;

use super::{served, topic_path, with_links};
use crate::backup::site::{Site, TOPICS};
use crate::support::bodies::retention_json;
use crate::support::deployment::LIMIT;
use crate::support::outages::JUMP;
use crate::support::server::{old_program, program_under_test};
use crate::support::wait_until;

const MIB: u64 = 1 << 20;

/// Three nodes, and a topic of each durability with two partitions and these limits.
fn limited(expiry: Duration, bytes: u64) -> Site {
    let mut site = with_links(&[("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "200ms")]);
    for durability in TOPICS {
        let topic = json!({
            "name": durability, "partitions_count": 2, "compression_algorithm": "none",
            "message_expiry": expiry.as_micros() as u64, "max_topic_size": bytes,
            "options": { "durability": durability, "segment_size": "4 MiB" },
        });
        site.post_topic(&topic);
    }
    site
}

/// The name and the size of each segment of partition 0.
fn segments(site: &Site, node: usize, topic: usize) -> Vec<(String, u64)> {
    let folder = format!("streams/0/topics/{topic}/partitions/0");
    let entries = fs::read_dir(site.cluster.data(node).join(folder))
        .into_iter()
        .flatten();
    let mut found: Vec<_> = entries
        .flatten()
        .filter_map(|entry| {
            Some((
                entry.file_name().into_string().ok()?,
                entry.metadata().ok()?.len(),
            ))
        })
        .filter(|(name, _)| name.ends_with(".log"))
        .collect();
    found.sort();
    found
}

/// Waits until all nodes have the same segments of each topic, and `accepts` takes those.
fn wait_segments(site: &Site, accepts: impl Fn(&[(String, u64)]) -> bool) {
    for topic in 0..TOPICS.len() {
        wait_until("retention", LIMIT / 4, || {
            let found = [0, 1, 2].map(|node| segments(site, node, topic));
            let holds = found.iter().all(|of_node| *of_node == found[0]) && accepts(&found[0]);
            holds.then_some(()).ok_or(format!("{found:?}"))
        });
    }
}

fn wait_emptied_at(site: &Site, offset: u64) {
    let names = [offset, offset + JUMP].map(|start| [(format!("{start:020}.log"), 0)]);
    wait_segments(site, |found| names.iter().any(|name| found == name));
}

fn send(site: &mut Site, count: u64, size: usize) {
    for topic in TOPICS {
        site.send((topic, 0), count, size);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn messages_expire_in_an_idle_partition_and_its_offsets_go_on() {
    let mut site = limited(Duration::from_secs(2), 0);
    send(&mut site, 3, 1);
    wait_emptied_at(&site, 3);
    site.cluster.kill(&[0, 1, 2]);
    site.cluster.wipe(2);
    site.start();
    for topic in TOPICS {
        assert_eq!(served(&mut site, 2, (topic, 0)), []);
    }
    send(&mut site, 1, 1);
    wait_emptied_at(&site, 4);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn messages_expire_while_a_producer_goes_on() {
    let mut site = limited(Duration::from_secs(2), 0);
    for topic in TOPICS {
        wait_until("the first message to expire", LIMIT / 4, || {
            site.send((topic, 0), 1, 1);
            match served(&mut site, 1, (topic, 0)).first() {
                Some((1.., _)) => Ok(()),
                first => Err(format!("{first:?}")),
            }
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_topic_stays_near_its_size_limit_unless_an_offset_holds_it() {
    const SIZE_MAX: u64 = 4 * MIB;
    const BATCH: u64 = MIB / 4;
    let bytes = |found: &[(String, u64)]| found.iter().map(|(_, size)| size).sum::<u64>();
    let mut site = limited(Duration::ZERO, SIZE_MAX);
    send(&mut site, 1, 1);
    TOPICS.iter().for_each(|topic| site.store_offset(topic, 0));
    send(&mut site, 30, BATCH as usize);
    sleep(Duration::from_secs(2));
    wait_segments(&site, |found| bytes(found) > 30 * BATCH);

    TOPICS.iter().for_each(|topic| site.store_offset(topic, 30));
    // The other partition is empty, and leaves its share to this one.
    let kept = SIZE_MAX..SIZE_MAX + 2 * MIB;
    wait_segments(&site, |found| kept.contains(&bytes(found)));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn retention_goes_on_through_a_rolling_restart_and_takes_nothing_unread() {
    roll_under_retention(&program_under_test());
}

#[test]
#[ignore = "needs an older release: scripts/rolling-upgrade"]
fn retention_goes_on_through_a_rolling_upgrade_and_takes_nothing_unread() {
    roll_under_retention(&old_program());
}

fn roll_under_retention(first_program: &Path) {
    /// Two of these fill a segment.
    const LARGE: usize = 600 << 10;
    let mut site = Site::new(3);
    (0..3).for_each(|node| site.cluster.install(node, first_program));
    site.cluster
        .set_all("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "200ms");
    site.start();
    site.create_topics();
    send(&mut site, 2, LARGE);
    for topic in TOPICS {
        site.store_offset(topic, 0);
        let expiring = retention_json(topic, 1_000_000, 0);
        site.call("PUT", &topic_path(topic), expiring);
    }
    let mut sent = 2;
    for upgraded in 0..3 {
        site.cluster.stop(&[upgraded]);
        send(&mut site, 2, LARGE);
        site.cluster.install(upgraded, &program_under_test());
        site.cluster.start(upgraded);
        send(&mut site, 4, LARGE);
        site.cluster.wait_status(upgraded);
        sent += 6;
        let unread = sent - 4;
        for topic in TOPICS {
            site.store_offset(topic, unread - 1);
        }
        sleep(Duration::from_secs(2));
        for (topic, node) in TOPICS
            .into_iter()
            .flat_map(|topic| [0, 1, 2].map(|node| (topic, node)))
        {
            wait_until("only the unread segments to be left", LIMIT / 4, || {
                let found = served(&mut site, node, (topic, 0));
                let offsets = found.iter().map(|(offset, _)| *offset);
                let holds = (unread - 1..=unread).any(|first| offsets.clone().eq(first..sent));
                holds.then_some(()).ok_or(format!("{found:?}"))
            });
        }
    }
}
