//! Messages and offsets of many quiet partitions that only the tail log has.

use std::fs;
use std::path::PathBuf;

use serde_json::json;

use super::site::{STREAM, Site, assert_says, ends_with, files, flip, program, succeeds};
use crate::support::raw_client::send_body;

const TOPIC: &str = "many";
const PARTITIONS: u32 = 20;
pub(super) const PAYLOAD: &[u8] = b"a quiet event";

/// Creates a `replicated` topic, since only those use the tail log.
pub(crate) fn create_topic(site: &mut Site, name: &str, partitions: u32, expiry_micros: u64) {
    let topic = json!({
        "name": name, "partitions_count": partitions, "compression_algorithm": "none",
        "message_expiry": expiry_micros, "max_topic_size": 0,
        "options": { "durability": "replicated" },
    });
    site.post_topic(&topic);
}

pub(crate) fn log_files(site: &Site, node: usize) -> Vec<PathBuf> {
    let entries = fs::read_dir(site.cluster.data(node).join("streams")).unwrap();
    let paths = entries.flatten().map(|entry| entry.path());
    Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|ending| ending == "tail")))
}

pub(super) fn start(variables: &[(&str, &str)]) -> Site {
    let mut site = Site::new(3);
    for (name, value) in variables {
        site.cluster.set_all(name, value);
    }
    site.start();
    site.call("POST", "/streams", json!({ "name": STREAM }));
    create_topic(&mut site, TOPIC, PARTITIONS, 0);
    site
}

/// Sends a message to each partition. The backup then waits until a majority has synced them.
fn send_round(site: &mut Site, round: u64) {
    for partition in 0..PARTITIONS {
        site.send_body(&send_body(STREAM, TOPIC, partition, 1, PAYLOAD));
    }
    site.store_offset(TOPIC, round);
    succeeds(&mut site.backup(&site.path("backup")));
}

pub(super) fn fill_log(site: &mut Site) {
    let rounds = (0..20).find(|round| {
        send_round(site, *round);
        (0..3).all(|node| !log_files(site, node).is_empty())
    });
    send_round(site, rounds.expect("a log on each node") + 1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn backups_restores_and_starts_with_fewer_shards_have_what_only_the_log_has() {
    let mut site = start(&[("IGGY_SHARDING_CPU_ALLOCATION", "4")]);
    fill_log(&mut site);
    let primary = site.cluster.primary();
    let content = site.content(primary);
    site.assert_holds(&content);
    site.cluster.kill_all();
    Site::restored(1, &site.path("backup")).assert_holds(&content);
    Site::restored(1, &site.cluster.data(primary)).assert_holds(&content);

    let damaged = (primary + 1) % 3;
    succeeds(&mut program("verify", &site.cluster.data(damaged)));
    log_files(&site, damaged)
        .iter()
        .for_each(|path| flip(path, 100));
    let told = ends_with(3, &mut program("verify", &site.cluster.data(damaged)));
    assert_says(&told, ".tail is damaged");

    site.cluster.set_all("IGGY_SHARDING_CPU_ALLOCATION", "1");
    site.start();
    assert_says(&site.cluster.log(damaged), "the tail log is damaged");
    for node in 0..3 {
        let found = site.content(node);
        for (path, before) in &content {
            // The ends of the partitions have jumped.
            for field in ["messages", "stored_offset"] {
                assert_eq!(found[path][field], before[field], "node {node}: {path}");
            }
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn records_are_encrypted_and_a_stop_leaves_none() {
    let key = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
    let mut site = start(&[
        ("IGGY_ENCRYPTION_ENABLED", "true"),
        ("IGGY_ENCRYPTION_KEY", key),
    ]);
    fill_log(&mut site);
    site.cluster.kill(&[2]);
    for (path, bytes) in files(&site.cluster.data(2).join("streams")) {
        assert!(
            !bytes.windows(PAYLOAD.len()).any(|text| text == PAYLOAD),
            "{path:?}"
        );
    }
    site.cluster.stop(&[0, 1]);
    assert!((0..2).all(|node| log_files(&site, node).is_empty()));
}
