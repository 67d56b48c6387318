//! A topic that was created without options loses nothing when all nodes crash right behind an
//! acknowledgement.

use serde_json::json;

use super::images::{KINDS, on_images_of};
use crate::backup::site::{STREAM, Site};
use crate::support::raw_client::send_body;

const SENDS: u64 = 20;

/// Each round creates a topic, so that it also crashes behind the first sends to a partition.
fn crash_behind_writes(site: &mut Site, cut_power: impl Fn()) {
    let topics = ["first", "second", "third"];
    for (round, topic) in topics.into_iter().enumerate() {
        let creation = json!({ "name": topic, "partitions_count": 1 });
        site.call("POST", &format!("/streams/{STREAM}/topics"), creation);
        let primary = site.cluster.primary();
        let mut client = site.cluster.raw(primary);
        let used = &topics[..=round];
        let count_of = |at: usize| (round - at + 1) as u64 * SENDS;
        for (at, topic) in used.iter().enumerate() {
            for number in count_of(at) - SENDS..count_of(at) {
                site.send_body(&send_body(
                    STREAM,
                    topic,
                    0,
                    u128::from(number) + 1,
                    b"kept",
                ));
            }
            site.cluster.wait("a stored offset", |_| {
                let stored = client.store_offset(STREAM, topic, 0, count_of(at) - 1);
                stored.map_err(|error| error.to_string())
            });
        }
        site.cluster.kill_all();
        cut_power();
        site.start();
        let primary = site.cluster.primary();
        let mut client = site.cluster.raw(primary);
        for (at, topic) in used.iter().enumerate() {
            let offset = site.cluster.wait("the consumer's offset", |_| {
                let offset = client.consumer_offset(STREAM, topic, 0);
                offset.map_err(|error| error.to_string())
            });
            assert_eq!(offset, Some(count_of(at) - 1), "{topic}");
            let polled = client.poll(STREAM, topic, 0, 0, 1_000).unwrap();
            let offsets = polled.messages.iter().map(|message| message.offset);
            assert!(offsets.eq(0..count_of(at)), "{topic}");
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_kill_of_all_nodes_loses_no_message_and_no_offset() {
    for nodes in [1, 3] {
        crash_behind_writes(&mut Site::with_topics(nodes), || {});
    }
}

#[test]
#[ignore = "needs root and xfsprogs: scripts/test-long disks"]
fn a_power_cut_of_all_nodes_loses_no_message_and_no_offset() {
    for (kind, nodes) in KINDS.into_iter().flat_map(|kind| [(kind, 1), (kind, 3)]) {
        let (mut site, images) = on_images_of(1_000, kind, nodes, "5s");
        crash_behind_writes(&mut site, || images.iter().for_each(|it| it.cut_power()));
    }
}
