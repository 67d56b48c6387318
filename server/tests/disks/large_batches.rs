//! All nodes crash while they write large batches only to their segments.

use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, thread};

use biplane_wire::Operation;
use serde_json::json;

use super::images::on_images_of;
use crate::backup::site::{STREAM, Site};
use crate::support::deployment::LIMIT;
use crate::support::raw_client::{RawClient, send_body};
use crate::support::{Random, wait_until};

const TOPIC: &str = "large";
const SENDERS: u64 = 3;
const LARGE_BYTES: usize = 300_000;

/// The payload of the message with this id. Some are too small to be placed.
fn payload(id: u128) -> Vec<u8> {
    let is_small = id % 4 == 3;
    vec![id as u8; if is_small { 10 } else { LARGE_BYTES }]
}

/// Sends consecutive ids until one fails, and returns those that were acknowledged.
fn send_from(first: u128, mut client: RawClient, count: &AtomicU64) -> Vec<u128> {
    let is_acknowledged = |id: &u128| {
        client.next_request();
        let body = send_body(STREAM, TOPIC, 0, *id, &payload(*id));
        let is_acknowledged = client.write(Operation::SendMessages, &body).is_ok();
        count.fetch_add(is_acknowledged.into(), Ordering::Relaxed);
        is_acknowledged
    };
    (first..first + 40).take_while(is_acknowledged).collect()
}

/// Reads up to the id `last`, which a backup may not have applied yet.
fn read_ids(site: &mut Site, node: usize, last: u128) -> Vec<u128> {
    let (mut client, mut ids) = (site.cluster.raw(node), Vec::new());
    while !ids.contains(&last) {
        let next = ids.len() as u64;
        let polled = site.cluster.wait("a poll", |_| {
            let polled = client.poll(STREAM, TOPIC, 0, next, 10);
            let polled = polled.map_err(|error| error.to_string())?;
            let has_messages = !polled.messages.is_empty();
            has_messages.then_some(polled).ok_or(format!("{ids:?}"))
        });
        for message in polled.messages {
            assert!(message.offset == ids.len() as u64 && message.payload == payload(message.id));
            ids.push(message.id);
        }
    }
    ids
}

/// Whether the prepare logs of all nodes are much shorter than so many batches.
fn has_placed(site: &Site, batches: u64) -> bool {
    let is_short = |node| {
        let topics = fs::read_dir(site.cluster.data(node).join("streams/0/topics")).unwrap();
        let partitions =
            topics.flat_map(|it| fs::read_dir(it.unwrap().path().join("partitions/0")));
        let logs = partitions
            .flatten()
            .map(|it| it.unwrap().path().join("prepares.wal"));
        let bytes: u64 = logs.flat_map(fs::metadata).map(|it| it.len()).sum();
        bytes < batches * LARGE_BYTES as u64 / 2
    };
    (0..3).all(is_short)
}

fn crash_under_load(site: &mut Site, rounds: u64, cut_power: impl Fn()) {
    let creation = json!({ "name": TOPIC, "partitions_count": 1 });
    site.call("POST", &format!("/streams/{STREAM}/topics"), creation);
    site.send_body(&send_body(STREAM, TOPIC, 0, 1, &payload(1)));
    let (mut random, mut acknowledged) = (Random::new(1), vec![1]);
    for round in 1..=rounds {
        let primary = site.cluster.primary();
        let count = AtomicU64::new(0);
        thread::scope(|scope| {
            let senders = Vec::from_iter((0..SENDERS).map(|sender| {
                let (client, count) = (site.cluster.raw(primary), &count);
                let first = u128::from((round * SENDERS + sender) * 1000);
                scope.spawn(move || send_from(first, client, count))
            }));
            let wanted = random.between(40, 60);
            wait_until("acknowledgements", LIMIT, || {
                let count = count.load(Ordering::Relaxed);
                (count >= wanted).then_some(()).ok_or(count.to_string())
            });
            site.cluster.kill_all();
            acknowledged.extend(senders.into_iter().flat_map(|it| it.join().unwrap()));
        });
        cut_power();
        assert!(round > 1 || has_placed(site, acknowledged.len() as u64));
        site.start();
        // A send behind the crash shows that the unacknowledged ones are decided.
        let last = u128::from(round) + 1;
        site.send_body(&send_body(STREAM, TOPIC, 0, last, &payload(last)));
        acknowledged.push(last);
        let ids = read_ids(site, primary, last);
        assert!(acknowledged.iter().all(|id| ids.contains(id)), "{round}");
        for node in 0..3 {
            assert_eq!(read_ids(site, node, last), ids, "{round}");
            let log = site.cluster.log(node);
            assert!(!log.contains("damaged"), "{log}");
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn kills_of_all_nodes_lose_no_large_batch() {
    crash_under_load(&mut Site::with_topics(3), 2, || {});
}

#[test]
#[ignore = "needs root, xfsprogs and btrfs-progs: scripts/test-long disks"]
fn power_cuts_of_all_nodes_lose_no_large_batch() {
    for kind in ["ext4", "xfs", "btrfs"] {
        let (mut site, images) = on_images_of(1_200, kind, 3, "5s");
        crash_under_load(&mut site, 6, || images.iter().for_each(|it| it.cut_power()));
    }
}
