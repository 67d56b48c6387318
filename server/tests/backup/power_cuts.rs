//! What a power cut or a repeated copy leaves in a folder, which is no damage of the disk.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::json::{assert_has, result};
use super::power::Power;
use super::site::{STREAM, Site, TOPICS, assert_says, ends_with, messages, program, succeeds};
use super::tail::{fill_log, log_files, start};
use crate::support::deployment::LIMIT;
use crate::support::wait_until;

const BATCH_BYTES: usize = 1_000;
const PAYLOAD_BYTES: usize = BATCH_BYTES - 256 - 48;
const DROP: &str = "--drop-damaged-tails";

fn partition(data: &Path, topic: usize) -> PathBuf {
    data.join(format!("streams/0/topics/{topic}/partitions/0"))
}

fn segment(data: &Path, topic: usize) -> PathBuf {
    partition(data, topic).join(format!("{:020}.log", 0))
}

/// A killed single node with 10 messages in each topic. The `replicated` topic has synced 4.
fn killed_with_unsynced_messages() -> Site {
    let mut site = Site::new(1);
    site.cluster.set_all("IGGY_PARTITION_SYNC_DELAY", "1h");
    site.start();
    site.create_topics();
    site.send((TOPICS[0], 0), 10, PAYLOAD_BYTES);
    site.send((TOPICS[1], 0), 4, PAYLOAD_BYTES);
    site.cluster.stop_all();
    site.start();
    site.send((TOPICS[1], 0), 6, PAYLOAD_BYTES);
    site.cluster.kill_all();
    site
}

/// Restores a single node, sends it one message, and returns all offsets of the `replicated` topic.
fn offsets_after_restore(data: &Path) -> Vec<u64> {
    let mut restored = Site::restored_with(1, data, |restore| {
        restore.arg(DROP);
    });
    restored.send((TOPICS[1], 0), 1, 10);
    let content = restored.content(0);
    let offset = |message: &Value| message["header"]["offset"].as_u64().unwrap();
    messages(&content, 1, 0).iter().map(offset).collect()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn unsynced_messages_are_dropped_on_request_and_their_offsets_are_skipped() {
    let site = killed_with_unsynced_messages();
    let data = site.cluster.data(0);
    let whole = fs::read(segment(&data, 1)).unwrap();
    let mut with_hole = whole.clone();
    with_hole[5 * BATCH_BYTES..7 * BATCH_BYTES].fill(0);
    let cases = [
        (&whole[..4 * BATCH_BYTES], 4..10),
        (&whole[..6 * BATCH_BYTES + 300], 6..10),
        (&with_hole[..], 5..7),
    ];
    for (left, lost) in cases {
        fs::write(segment(&data, 1), left).unwrap();
        let mut offsets = offsets_after_restore(&data);
        let next = offsets.pop().unwrap();
        assert!(next >= 10, "offset {next} is given out again");
        assert_eq!(
            offsets,
            Vec::from_iter((0..10).filter(|it| !lost.contains(it)))
        );

        let target = Site::new(1);
        assert_says(&ends_with(1, &mut target.restore(0, &data)), DROP);
        let gap = json!({
            "kind": "unsynced", "group": "0/1/0",
            "first_offset": lost.start, "last_offset": lost.end - 1,
        });
        let verified = result(3, &mut program("verify", &data));
        assert_has(&verified["problems"][0], gap.clone());
        assert_says(verified["checked"][0]["advice"].as_str().unwrap(), DROP);
        let restored = result(0, target.restore(0, &data).arg(DROP));
        assert_has(&restored["left_out"][0], gap);
        assert_eq!(restored["left_out"][0]["next_offset"], next);
        let told = succeeds(Site::new(1).restore(0, &data).arg(DROP));
        assert_says(&told, &format!("(0/1/0) continues at offset {next}"));
        assert_says(&told, "running consumers skip none");
    }
}

#[test]
fn the_loss_of_synced_messages_is_refused_with_every_flag() {
    let site = killed_with_unsynced_messages();
    let data = site.cluster.data(0);
    for (topic, left) in [(0, 9), (1, 3)] {
        let path = segment(&data, topic);
        let whole = fs::read(&path).unwrap();
        fs::write(&path, &whole[..left * BATCH_BYTES]).unwrap();
        let place = format!("(0/{topic}/0), offset {left}:");
        let told = ends_with(3, &mut program("verify", &data));
        assert_says(&told, &place);
        assert!(!told.contains("unsynced"), "{told}");
        let told = ends_with(1, Site::new(1).restore(0, &data).arg(DROP));
        assert_says(&told, "is damaged");
        assert_says(&told, &place);
        fs::write(path, whole).unwrap();
    }
}

fn wait_for_offset_files(site: &Site, should_exist: bool) {
    for node in site.cluster.all() {
        for topic in 0..TOPICS.len() {
            let file = partition(&site.cluster.data(node), topic).join("offsets/consumers/1");
            wait_until("the offset file", LIMIT, || {
                let is_done = file.exists() == should_exist;
                is_done.then_some(()).ok_or(file.display().to_string())
            });
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_offset_that_was_deleted_and_stored_again_before_a_power_cut_is_no_damage() {
    for nodes in [3, 1] {
        let power = Power::new();
        let mut site = Site::new(nodes);
        site.cluster.set_all("IGGY_PARTITION_SYNC_DELAY", "1h");
        for node in 0..nodes {
            site.cluster
                .preload(node, &power.variables(&site.cluster.data(node)));
        }
        site.start();
        site.create_topics();
        for topic in TOPICS {
            site.send((topic, 0), 5, 10);
            site.store_offset(topic, 1);
        }
        wait_for_offset_files(&site, true);
        site.cluster.stop_all();
        site.start();
        for topic in TOPICS {
            let offset = format!("/streams/{STREAM}/topics/{topic}/consumer-offsets/1");
            site.call("DELETE", &format!("{offset}?partition_id=0"), json!({}));
        }
        wait_for_offset_files(&site, false);
        TOPICS.iter().for_each(|topic| site.store_offset(topic, 3));
        wait_for_offset_files(&site, true);
        site.cluster.kill_all();
        for node in 0..nodes {
            let data = site.cluster.data(node);
            power.cut(&data);
            succeeds(&mut program("verify", &data));
        }
        let data = site.cluster.data(0);
        let file = partition(&data, 1).join("offsets/consumers/1");
        assert!(fs::read(&file).unwrap().is_empty());
        // Some file systems keep the length of a file, and lose only its content.
        fs::write(&file, [0; 16]).unwrap();
        succeeds(&mut program("verify", &data));
        succeeds(&mut Site::new(1).restore(0, &data));
        fs::write(&file, [1; 16]).unwrap();
        let told = ends_with(3, &mut program("verify", &data));
        assert_says(&told, "offsets/consumers/1");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_tail_manifest_of_an_earlier_copy_is_named_as_such() {
    let mut site = start(&[]);
    let data = site.cluster.data(0);
    let manifest = data.join("streams/tail.manifest");
    let earlier = wait_until("the manifest", LIMIT, || {
        fill_log(&mut site);
        fs::read(&manifest).map_err(|error| error.to_string())
    });
    site.cluster.stop_all();
    assert!(log_files(&site, 0).is_empty() && !manifest.exists());
    fs::write(&manifest, earlier).unwrap();

    let told = ends_with(3, &mut program("verify", &data));
    assert_says(&told, "tail.manifest lies beside stopped.cleanly");
    assert_says(&told, "rsync -a --delete");
    assert!(!told.contains("metadata"), "{told}");
    let told = ends_with(1, &mut Site::new(1).restore(0, &data));
    assert_says(&told, "rsync -a --delete");
    site.start();
    let log = site.cluster.log(0);
    assert_says(&log, "rsync without --delete");
    let loss = log.lines().find(|line| line.contains("may have been lost"));
    assert!(!loss.unwrap().contains("metadata"), "{log}");
}
