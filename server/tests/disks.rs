//! Disks that are slow, hang or fail, under real processes.

mod default_topics;
mod failing_ops;
mod half_size;
pub(crate) mod images;
mod large_batches;
mod power_cuts;
mod reserve;
mod single_node;
mod slow_stops;

use std::fs;
use std::time::{Duration, Instant};

use biplane_wire::{ErrorCode, Operation};
use serde_json::json;

use crate::agreement::{one_leader_among, wait_reason};
use crate::backup::site::{STREAM, Site, TOPICS, assert_says, messages};
use crate::support::bodies::topic_json;
use crate::support::ensure;
use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::shim::Shim;

/// The first partition of the topic that acknowledges from memory.
const PLACE: (&str, u32) = (TOPICS[1], 0);
const FOLDER: &str = "streams/0/topics/1/partitions/0";

/// A client of the primary that waits a second for each answer.
fn impatient(site: &mut Site) -> RawClient {
    let nodes = site.cluster.running();
    let primary = one_leader_among(site, &nodes);
    let client = site.cluster.raw(primary);
    client.set_patience(Duration::from_secs(1));
    client
}

/// Sends until one is not confirmed. Only a node that never stops makes it fail.
fn send_until_held(client: &mut RawClient) -> RawError {
    let began = Instant::now();
    loop {
        client.next_request();
        let body = send_body(STREAM, PLACE.0, PLACE.1, 0, b"from memory");
        if let Err(error) = client.write(Operation::SendMessages, &body) {
            return error;
        }
        assert!(
            began.elapsed().as_secs() < 30,
            "sends are still acknowledged"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_whose_flushes_fail_stop_acknowledging_and_name_the_file() {
    let mut site = Site::with_topics(3);
    site.send(PLACE, 1, 10);
    site.cluster.stop_all();
    site.start();
    let mut client = impatient(&mut site);
    // No user may write to a folder.
    let index = |site: &Site, node| {
        site.cluster
            .data(node)
            .join(FOLDER)
            .join(format!("{:020}.index", 0))
    };
    for node in 0..3 {
        fs::rename(index(&site, node), site.path(&format!("index-{node}"))).unwrap();
        fs::create_dir(index(&site, node)).unwrap();
    }
    site.send(PLACE, 1, 10);
    send_until_held(&mut client);
    for node in 0..3 {
        let reason = wait_reason(&mut site, node, "disk_stalled");
        assert_says(reason["message"].as_str().unwrap(), FOLDER);
        assert_eq!(reason["needs_operator"], true);
    }
    for node in 0..3 {
        fs::remove_dir(index(&site, node)).unwrap();
        fs::rename(site.path(&format!("index-{node}")), index(&site, node)).unwrap();
    }
    site.cluster.wait_all_ready();
    site.send(PLACE, 1, 10);
    let primary = site.cluster.primary();
    let content = site.content(primary);
    site.cluster.stop_all();
    site.start();
    site.assert_holds(&content);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_answers_the_send_that_finds_its_disk_full_and_confirms_it_once_written() {
    for (id, topic) in TOPICS.into_iter().enumerate() {
        let mut site = Site::with_topics(1);
        site.send((topic, 0), 1, 10);
        let mut client = site.cluster.raw(0);
        client.set_patience(crate::support::deployment::LIMIT / 4);
        // As a quota, this does not show in the free space.
        site.cluster.limit_file_size(0, Some(256 << 10));
        let body = send_body(STREAM, topic, 0, 2, &vec![7; 512 << 10]);
        let answer = client.write_next(Operation::SendMessages, &body);
        let uncertain = ErrorCode::TransientNotCommitted.as_u32();
        assert!(
            matches!(answer, Err(RawError::Status(code)) if code == uncertain),
            "{answer:?}"
        );
        let retried = client.write(Operation::SendMessages, &body);
        assert!(matches!(retried, Err(RawError::Status(_))), "{retried:?}");
        site.cluster.limit_file_size(0, None);
        site.cluster.wait("the confirmation", |_| {
            client
                .write(Operation::SendMessages, &body)
                .map_err(|error| error.to_string())
        });
        site.cluster.kill(&[0]);
        site.start();
        assert_eq!(messages(&site.content(0), id, 0).len(), 2);
    }
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn a_node_whose_syncs_hang_stops_acknowledging_and_exports_the_age() {
    let mut site = Site::new(1);
    let shim = Shim::new();
    site.cluster.preload_all(&shim.variables());
    site.cluster.set_all("IGGY_PARTITION_SYNC_DELAY", "500ms");
    site.start();
    site.create_topics();
    site.send(PLACE, 1, 10);
    let mut client = impatient(&mut site);
    shim.hang_syncs(true);
    assert!(matches!(send_until_held(&mut client), RawError::Io(_)));
    site.cluster
        .wait("the age of unsynced messages", |cluster| {
            let age = cluster.metric(0, "biplane_disk_unsynced_age_seconds")?;
            let behind = cluster.metric(0, "biplane_disk_behind_seconds_total")?;
            ensure(age > 0.7 && behind > 0.0, format!("{age} s"))
        });
    shim.hang_syncs(false);
    client.set_patience(crate::support::deployment::LIMIT);
    client.answer().expect("the answer that waited");
    site.send(PLACE, 1, 10);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_stop_that_makes_progress_outlasts_its_timeout_and_saves_everything() {
    let mut site = Site::new(1);
    let shim = Shim::new();
    site.cluster.preload_all(&shim.variables());
    site.cluster.set_all("IGGY_PARTITION_SYNC_DELAY", "1h");
    site.cluster
        .set_all("IGGY_SHARDING_SHUTDOWN_DRAIN_TIMEOUT", "8s");
    site.cluster
        .set_all("IGGY_SHARDING_SHUTDOWN_JOIN_TIMEOUT", "100s");
    site.start();
    site.call("POST", "/streams", json!({ "name": STREAM }));
    let topic = topic_json("many", 1, json!({ "durability": "replicated" }));
    site.post_topic(&topic);
    // Its files are too few for a sync of the file system, so they take their turns.
    let offsets = format!("/streams/{STREAM}/topics/many/consumer-offsets");
    site.send(("many", 0), 1, 10);
    for consumer in 0..10 {
        let offset = json!({ "consumer_id": consumer, "partition_id": 0, "offset": 0 });
        site.call("PUT", &offsets, offset);
    }
    let content = site.content(0);
    shim.delay_syncs(Duration::from_millis(900));
    site.cluster.stop_all();
    shim.delay_syncs(Duration::ZERO);
    site.start();
    site.assert_holds(&content);
}
