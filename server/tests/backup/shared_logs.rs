//! Damage to the logs that all partitions share: the tail log, the redo files and kept writes.
//! `verify`, `restore` and a start have all synced data, or name the file.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::site::{STREAM, Site, assert_says, ends_with, files, flip, program, succeeds};
use super::tail::{PAYLOAD, fill_log, log_files, start};
use crate::operations::histories::wait_owner;
use crate::support::bodies::topic_json;
use crate::support::deployment::LIMIT;
use crate::support::wait_until;

const PARTITION: &str = "streams/0/topics/0/partitions/0";

fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

/// Both commands refuse the folder, and say so many words.
#[track_caller]
fn assert_refused(data: &Path, words: &str) {
    assert_says(&ends_with(3, &mut program("verify", data)), words);
    assert_says(&ends_with(1, &mut Site::new(1).restore(0, data)), words);
}

/// Runs `check` with the file deleted, emptied and cut to `len` bytes, and then puts it back.
fn without_end(path: &Path, len: usize, check: impl Fn()) {
    let bytes = fs::read(path).unwrap();
    fs::remove_file(path).unwrap();
    check();
    for len in [0, len] {
        fs::write(path, &bytes[..len]).unwrap();
        check();
    }
    fs::write(path, bytes).unwrap();
}

#[track_caller]
fn assert_reported(site: &mut Site, node: usize, file: &str) {
    wait_until("the report of the loss", LIMIT, || {
        let log = site.cluster.log(node);
        let mut losses = log.lines().filter(|it| it.contains("may have been lost"));
        let is_reported = losses.any(|line| line.contains(file));
        is_reported.then_some(()).ok_or(format!("{file}:\n{log}"))
    });
    let count = site.cluster.metric(node, "biplane_possible_losses_total");
    assert!(count.unwrap() >= 1.0);
}

fn payload_positions(bytes: &[u8]) -> Vec<usize> {
    let starts = 0..bytes.len();
    Vec::from_iter(starts.filter(|start| bytes[*start..].starts_with(PAYLOAD)))
}

/// Kills all nodes once each has synced its log and recorded that. Returns their newest files.
fn kill_with_synced_logs(site: &mut Site) -> Vec<PathBuf> {
    fill_log(site);
    let logs = Vec::from_iter((0..3).flat_map(|node| log_files(site, node).into_iter().max()));
    for log in &logs {
        wait_until("a manifest with the whole file", LIMIT, || {
            let len = fs::metadata(log).unwrap().len().to_le_bytes();
            let manifest = fs::read(log.with_file_name("tail.manifest")).unwrap_or_default();
            let is_listed = manifest.chunks(32).any(|entry| entry[16..24] == len);
            is_listed.then_some(()).ok_or_else(String::new)
        });
    }
    site.cluster.kill_all();
    logs
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_missing_or_cut_tail_log_is_named_and_the_peers_send_its_ops() {
    let mut site = start(&[]);
    let logs = kill_with_synced_logs(&mut site);
    let (data, log) = (site.cluster.data(0), &logs[0]);
    succeeds(&mut program("verify", &data));
    let last = payload_positions(&fs::read(log).unwrap()).pop().unwrap();
    without_end(log, last, || assert_refused(&data, name(log)));
    flip(log, last);
    assert_refused(&data, name(log));

    fs::remove_file(log).unwrap();
    fs::remove_file(logs[1].with_file_name("tail.manifest")).unwrap();
    succeeds(&mut program("verify", &site.cluster.data(1)));
    site.start();
    assert_reported(&mut site, 0, name(log));
    site.cluster.wait_status(0);
    let content = site.content(2);
    site.assert_holds(&content);
    assert!(!site.cluster.log(1).contains(".tail"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn tail_logs_that_are_damaged_on_all_nodes_are_reported_and_quarantined() {
    let mut site = start(&[]);
    let logs = kill_with_synced_logs(&mut site);
    let mut damaged = Vec::new();
    for (node, log) in logs.iter().enumerate() {
        let positions = payload_positions(&fs::read(log).unwrap());
        flip(log, positions[positions.len() * node / 3]);
        damaged.push(fs::read(log).unwrap());
    }
    site.start();
    for (node, log) in logs.iter().enumerate() {
        assert_reported(&mut site, node, name(log));
    }
    site.cluster.wait_status(0);
    site.cluster.stop_all();
    for (node, log) in logs.iter().enumerate() {
        let fenced = fs::read(log.with_extension("tail.fenced"));
        assert!(fenced.unwrap() == damaged[node]);
        succeeds(&mut program("verify", &site.cluster.data(node)));
    }
    let reminders = |site: &Site| site.cluster.log(0).matches("until an operator").count();
    let before = reminders(&site);
    site.start();
    wait_until("a reminder in the log", LIMIT, || {
        let is_reminded = reminders(&site) > before;
        is_reminded.then_some(()).ok_or_else(String::new)
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_directory_from_a_killed_node_is_adopted_only_with_its_loss_accepted() {
    let mut site = start(&[]);
    fill_log(&mut site);
    site.cluster.stop_all();
    let mut restored = Site::restored(3, &site.path("backup"));
    fill_log(&mut restored);
    wait_owner(restored.cluster.data(0).join(PARTITION));
    wait_owner(restored.cluster.data(1).join(PARTITION));
    restored.cluster.kill(&[0]);
    restored.cluster.stop(&[1]);
    let adopt = |node: usize| {
        let data = site.cluster.data(node);
        fs::remove_dir_all(data.join(PARTITION)).unwrap();
        let copy = restored.cluster.data(node).join(PARTITION);
        fs::rename(copy, data.join(PARTITION)).unwrap();
        let mut adopt = program("recover", "adopt".as_ref());
        adopt.arg("--data").arg(data);
        adopt
    };
    succeeds(&mut adopt(1));
    succeeds(&mut program("verify", &site.cluster.data(1)));
    let mut of_killed = adopt(0);
    assert_says(&ends_with(1, &mut of_killed), "had not stopped cleanly");
    succeeds(of_killed.arg("--accept-loss"));
    assert_refused(&site.cluster.data(0), "had not stopped cleanly");
    site.cluster.start_all();
    site.cluster.wait("the report", |cluster| {
        let is_reported = cluster.log(0).contains("streams/*.tail");
        is_reported.then_some(()).ok_or_else(String::new)
    });
}

/// A stopped cluster whose redo files have all writes of a topic, and last a consumer offset.
fn with_redo_writes() -> (Site, super::site::Content) {
    let mut site = Site::new(3);
    site.start();
    site.call("POST", "/streams", json!({ "name": STREAM }));
    let topic = topic_json(
        "persisted",
        1,
        json!({ "durability": "persisted", "consumer_offset_durability": "persisted" }),
    );
    site.call("POST", &format!("/streams/{STREAM}/topics"), topic);
    site.send(("persisted", 0), 6, 100);
    site.store_offset("persisted", 2);
    site.store_offset("persisted", 5);
    let primary = site.cluster.primary();
    let content = site.content(primary);
    site.assert_holds(&content);
    site.cluster.stop_all();
    (site, content)
}

/// Where the last batch of a redo file begins.
fn last_batch(redo: &Path) -> usize {
    let bytes = fs::read(redo).unwrap();
    let mut blocks = bytes.chunks(4096);
    4096 * blocks.rposition(|it| it.starts_with(b"biplbat1")).unwrap()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_missing_or_cut_redo_file_is_named_and_the_node_recovers_from_its_peers() {
    let (mut site, content) = with_redo_writes();
    let [data, other] = [0, 1].map(|node| site.cluster.data(node));
    let redo = data.join("commits/redo.1");
    succeeds(&mut program("verify", &data));
    without_end(&redo, last_batch(&redo), || assert_refused(&data, "redo.1"));

    // The unused end of a file has no write.
    let shortened = other.join("commits/redo.1");
    fs::write(&shortened, &fs::read(&shortened).unwrap()[..4 << 20]).unwrap();
    assert_says(&ends_with(3, &mut program("verify", &other)), "redo.1");
    Site::restored(1, &other).assert_holds(&content);

    for path in files(&data.join("commits")).keys() {
        fs::remove_file(path).unwrap();
    }
    assert_refused(&data, "commits/redo.0");
    site.start();
    assert_reported(&mut site, 0, "commits/redo.0");
    site.cluster.wait_status(0);
    site.assert_holds(&content);
    assert!(!site.cluster.log(1).contains("may have been lost"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn kept_writes_are_restored_and_their_damage_is_named() {
    let (mut site, content) = with_redo_writes();
    let (data, unmounted) = (site.cluster.data(0), site.path("disk"));
    fs::rename(data.join(PARTITION), &unmounted).unwrap();
    site.cluster.start(0);
    site.cluster.wait("the end of the replay", |_| {
        let is_over = !data.join("commits/redo.1").exists();
        is_over.then_some(()).ok_or_else(String::new)
    });
    site.cluster.kill(&[0]);
    fs::rename(unmounted, data.join(PARTITION)).unwrap();
    Site::restored(1, &data).assert_holds(&content);

    let kept = data.join("kept-writes/streams-0-topics-0-partitions-0");
    without_end(&kept, 100, || assert_refused(&data, name(&kept)));
    fs::remove_file(&kept).unwrap();
    site.start();
    assert_reported(&mut site, 0, name(&kept));
    site.cluster.wait_status(0);
    site.assert_holds(&content);
}
