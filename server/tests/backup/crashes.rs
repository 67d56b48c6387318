//! A generation holds only what no crash can take from the cluster, or its run warns.

use std::fs;
use std::path::Path;

use super::site::{Site, TOPICS, assert_says, ends_with, messages, program, succeeds};
use crate::support::background::Background;
use crate::support::relay::forward;
use crate::support::shim::Shim;
use crate::support::{PASSWORD, USER};

const REPLICATED: (&str, u32) = (TOPICS[1], 0);
const WARNING: &str = "may not be synced yet";
/// A run gives up on a sync after half of its timeout.
const PATIENT: [&str; 2] = ["--timeout", "10m"];

/// Its nodes write and sync messages only when they must.
fn lazy_site(nodes: usize) -> Site {
    let mut site = Site::new(nodes);
    site.cluster.set_all("IGGY_PARTITION_FLUSH_DELAY", "10m");
    site.cluster.set_all("IGGY_PARTITION_SYNC_DELAY", "1h");
    site.start();
    site.create_topics();
    site
}

/// How many bytes of its last segment the newer slot of `segments.end` records as synced.
fn synced_bytes(partition: &Path) -> u64 {
    let record = fs::read(partition.join("segments.end")).unwrap_or_default();
    let word = |slot: &[u8], at: usize| u64::from_le_bytes(slot[8 * at..][..8].try_into().unwrap());
    let slots = record
        .chunks(4096)
        .map(|slot| (word(slot, 1), word(slot, 6)));
    slots.max().map_or(0, |(_sequence, size)| size)
}

/// Kills all nodes, and takes the unsynced messages of [`REPLICATED`] from their files.
fn cut_power(site: &mut Site) {
    site.cluster.kill_all();
    for node in site.cluster.all() {
        let data = site.cluster.data(node);
        let partition = data.join("streams/0/topics/1/partitions/0");
        let segment = partition.join(format!("{:020}.log", 0));
        if let Ok(file) = fs::File::options().write(true).open(segment) {
            file.set_len(synced_bytes(&partition)).unwrap();
        }
        // Without its lock file a node takes the next start for one after a power cut.
        fs::rename(
            data.join("biplane.lock"),
            site.path(&format!("lock-{node}")),
        )
        .unwrap();
    }
}

fn assert_backup_outlasts_a_power_cut(nodes: usize) {
    let mut site = lazy_site(nodes);
    let backup = site.path("backup");
    let back_up = |site: &Site| {
        let told = succeeds(site.backup(&backup).args(PATIENT));
        assert!(!told.contains(WARNING), "{told}");
        told
    };
    site.send(REPLICATED, 5, 100);
    assert_says(&back_up(&site), "5 messages");
    site.store_offset(TOPICS[1], 3);
    back_up(&site);

    cut_power(&mut site);
    site.start();
    site.send(REPLICATED, 1, 100);
    assert_says(&back_up(&site), "6 messages");
    let content = Site::restored(1, &backup).content(0);
    let offset = &content["/streams/0/topics/1/consumer-offsets?consumer_id=1&partition_id=0"];
    assert_eq!(offset["stored_offset"], 3);
    assert_eq!(messages(&content, 1, 0)[4]["header"]["offset"], 4);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_continues_its_backup_after_a_power_cut() {
    assert_backup_outlasts_a_power_cut(1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn three_nodes_continue_their_backup_after_a_power_cut() {
    assert_backup_outlasts_a_power_cut(3);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_copies_from_a_node_that_ignores_the_request_to_sync_and_warns() {
    let mut site = lazy_site(1);
    site.send(REPLICATED, 2, 100);
    let node = site.cluster.ports(0).http.address;
    let unknown = (r#""sync":"#.to_owned(), r#""else":"#.to_owned());
    let older = forward(move || node, vec![unknown]);
    let mut backup = program("backup", &site.path("backup"));
    backup.args([
        "--address",
        &older,
        "--username",
        USER,
        "--password",
        PASSWORD,
    ]);
    let told = succeeds(&mut backup);
    assert_says(&told, "runs an earlier release");
    assert_says(&told, "2 messages");
    assert!(!succeeds(&mut backup).contains(WARNING));

    // The partition loses all its messages, which must not pass for retention.
    cut_power(&mut site);
    site.start();
    site.send(REPLICATED, 1, 100);
    assert_says(&ends_with(1, &mut backup), "that the cluster has lost");
}

fn start_feed(site: &Site) -> Background {
    let mut backup = site.backup(&site.path("backup"));
    let mut feed = Background::start(backup.args(["--every", "200ms"]).args(PATIENT));
    feed.wait_for("It is generation", 1);
    feed
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_feed_copies_from_full_disks_and_warns() {
    let mut site = lazy_site(3);
    site.send(REPLICATED, 1, 10);
    let mut feed = start_feed(&site);
    for node in site.cluster.all() {
        site.cluster.limit_file_size(node, Some(800_000));
    }
    site.send(REPLICATED, 1, 900_000);
    feed.wait_for("2 messages", 1);
    assert_says(&feed.told(), "is full, failing or stalled");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_feed_copies_from_a_stalled_disk_and_warns() {
    let shim = Shim::new();
    let mut site = Site::new(1);
    site.cluster.preload(0, &shim.variables());
    site.start();
    site.create_topics();
    site.send(REPLICATED, 1, 10);
    let mut feed = start_feed(&site);
    shim.hang_syncs(true);
    site.send(REPLICATED, 1, 10);
    feed.wait_for("2 messages", 1);
    shim.hang_syncs(false);
    assert_says(&feed.told(), "is full, failing or stalled");
}
