//! Another program deletes, replaces or moves the files of a running node.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use biplane_server::core::file_kinds::{FileKind, Role};
use biplane_wire::{ErrorCode, Operation};
use rustix::process::Signal;
use serde_json::json;

use crate::agreement::wait_reason;
use crate::backup::site::{STREAM, Site, TOPICS, assert_says, program, succeeds};
use crate::backup::tail::create_topic;
use crate::support::deployment::{Deployment, LOG_FILES, Setup};
use crate::support::files::files_below;
use crate::support::raw_client::{RawClient, RawError, send_body};

const PERSISTED: (&str, u32) = (TOPICS[0], 0);
const FOLDER: &str = "streams/0/topics/0/partitions/0";
const SEGMENT: &str = "streams/0/topics/0/partitions/0/00000000000000000000.log";
/// Three messages of this size fill a segment.
const LARGE: usize = 400 << 10;
/// Longer than two of the node's checks.
const TWO_CHECKS: Duration = Duration::from_millis(2_500);

fn filled(setup: Setup) -> Site {
    let mut site = Site::new(setup.nodes);
    site.cluster = Deployment::new(setup);
    site.start();
    site.create_topics();
    for topic in TOPICS {
        site.send((topic, 0), 2, 10);
        site.store_offset(topic, 1);
    }
    site
}

/// The sorted paths of the files below `folder`, relative to it. A node may be running there.
fn list(folder: &Path) -> BTreeSet<String> {
    let relative = |path: &PathBuf| path.strip_prefix(folder).unwrap().display().to_string();
    files_below(folder).iter().map(relative).collect()
}

fn try_send(client: &mut RawClient, topic: &str) -> Result<Vec<u8>, RawError> {
    client.write_next(
        Operation::SendMessages,
        &send_body(STREAM, topic, 0, 0, b"x"),
    )
}

/// Returns the node's sentence about the file, once the node refuses sends to all topics.
fn wait_refusal(site: &mut Site, client: &mut RawClient) -> String {
    let reason = wait_reason(site, 0, "file_lost");
    assert_eq!(reason["needs_operator"], true);
    for topic in TOPICS {
        let sent = try_send(client, topic);
        let refusal = ErrorCode::TransientNotAccepted.as_u32();
        let is_refused = matches!(sent, Err(RawError::Status(code)) if code == refusal);
        assert!(is_refused, "{sent:?}");
    }
    reason["message"].as_str().unwrap().to_owned()
}

/// Waits for the exit, whose last line must name `file`.
fn assert_fails(site: &mut Site, node: usize, file: &str) {
    assert_eq!(site.cluster.wait_exit(node).code(), Some(1));
    let log = site.cluster.log(node);
    let last = log.lines().rfind(|line| line.starts_with("biplane: "));
    assert_says(last.expect("a last line"), file);
    assert!(!site.cluster.data(node).join("stopped.cleanly").exists());
}

fn assert_stop_fails(site: &mut Site, file: &str) {
    site.cluster.signal(0, Signal::TERM);
    assert_fails(site, 0, file);
}

/// Sends to each topic for long enough that a false alarm would refuse it.
fn send_during_checks(site: &mut Site) {
    let (began, mut client) = (Instant::now(), site.cluster.raw(0));
    while began.elapsed() < TWO_CHECKS {
        for topic in TOPICS {
            try_send(&mut client, topic).unwrap();
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_whose_segment_is_deleted_refuses_sends_and_its_next_start_names_the_loss() {
    let mut site = filled(Setup::new(1));
    let mut client = site.cluster.raw(0);
    fs::remove_file(site.cluster.data(0).join(SEGMENT)).unwrap();
    assert_says(&wait_refusal(&mut site, &mut client), SEGMENT);
    let status = site.cluster.status(0);
    assert!(!status.status.success());
    assert_says(&String::from_utf8_lossy(&status.stdout), SEGMENT);
    let polled = client.poll(STREAM, TOPICS[1], 0, 0, 10).unwrap();
    assert_eq!(polled.messages.len(), 2);
    assert_stop_fails(&mut site, SEGMENT);

    site.cluster.start(0);
    let reason = wait_reason(&mut site, 0, "damage_unrepaired");
    assert_eq!(reason["groups"], json!(["0/0/0"]));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_whose_folder_is_deleted_refuses_sends() {
    let mut site = filled(Setup::new(1));
    let mut client = site.cluster.raw(0);
    let data = site.cluster.data(0);
    // The node may create a file meanwhile.
    while fs::remove_dir_all(&data).is_err() {}
    assert_says(&wait_refusal(&mut site, &mut client), "deleted");
    assert_stop_fails(&mut site, "deleted");
    assert!(!data.exists());
}

#[test]
fn a_stop_right_after_a_segment_is_deleted_or_emptied_fails() {
    let changes: [fn(&Path); 2] = [
        |path| fs::remove_file(path).unwrap(),
        |path| fs::write(path, "").unwrap(),
    ];
    for change in changes {
        let mut site = filled(Setup::new(1));
        change(&site.cluster.data(0).join(SEGMENT));
        assert_stop_fails(&mut site, SEGMENT);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_notices_that_its_writes_go_to_a_replaced_file() {
    let mut site = filled(Setup::new(1));
    let mut client = site.cluster.raw(0);
    let segment = site.cluster.data(0).join(SEGMENT);
    fs::copy(&segment, site.path("copy")).unwrap();
    fs::rename(site.path("copy"), segment).unwrap();
    // If the node has closed the old file meanwhile, it rightly goes on with the complete copy.
    let mut acknowledged = 2;
    let began = Instant::now();
    while began.elapsed() < TWO_CHECKS && try_send(&mut client, PERSISTED.0).is_ok() {
        acknowledged += 1;
        std::thread::sleep(Duration::from_millis(50));
    }
    site.cluster.signal(0, Signal::TERM);
    if site.cluster.wait_exit(0).success() {
        site.start();
        let polled = site.cluster.raw(0).poll(STREAM, PERSISTED.0, 0, 0, 1_000);
        assert_eq!(polled.unwrap().messages.len(), acknowledged);
    } else {
        assert_says(&site.cluster.log(0), &format!("{SEGMENT} was"));
    }
}

#[test]
fn a_write_does_not_create_a_deleted_segment_again() {
    let mut site = filled(Setup::new(1));
    // The new process has not opened the segment for writing.
    site.cluster.stop_all();
    site.start();
    let mut client = site.cluster.raw(0);
    let segment = site.cluster.data(0).join(SEGMENT);
    fs::remove_file(&segment).unwrap();
    client.set_patience(Duration::from_secs(1));
    assert!(try_send(&mut client, PERSISTED.0).is_err());
    let reason = wait_reason(&mut site, 0, "file_lost");
    assert_says(reason["message"].as_str().unwrap(), SEGMENT);
    assert!(!segment.exists());
    site.cluster.kill_all();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_deletion_of_any_file_with_data_is_noticed() {
    use Role::{Log, Offset, Segment, Snapshot, State};
    let restarted = || {
        let mut site = filled(Setup::new(1));
        site.purge(TOPICS[1]);
        site.send((TOPICS[1], 0), 1, 10);
        site.cluster.stop_all();
        site.start();
        site
    };
    let mut names = BTreeSet::new();
    let mut site = restarted();
    for path in &list(&site.cluster.data(0)) {
        let role = FileKind::of(path).expect(path).role;
        let name = path.rsplit('/').next().unwrap().to_owned();
        if matches!(role, Log | Offset | Segment | Snapshot | State) && names.insert(name) {
            println!("deleting {path}");
            let mut client = site.cluster.raw(0);
            fs::remove_file(site.cluster.data(0).join(path)).unwrap();
            assert_says(&wait_refusal(&mut site, &mut client), path);
            site.cluster.kill_all();
            site = restarted();
        }
    }
    assert!(names.len() >= 8, "{names:?}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn deleted_text_logs_copies_and_derived_files_stop_no_sends() {
    let mut site = filled(Setup {
        sections: LOG_FILES.to_owned(),
        ..Setup::new(1)
    });
    site.cluster.stop_all();
    let data = site.cluster.data(0);
    let notes = data.join(FOLDER).join("notes.log");
    let copy = data.join(format!("{FOLDER}.bak"));
    fs::write(&notes, "text").unwrap();
    fs::create_dir(&copy).unwrap();
    fs::copy(data.join(SEGMENT), copy.join(format!("{:020}.log", 0))).unwrap();
    site.start();
    fs::remove_file(notes).unwrap();
    fs::remove_file(data.join(SEGMENT).with_extension("index")).unwrap();
    for folder in [copy, data.join("logs"), data.join("runtime")] {
        fs::remove_dir_all(folder).unwrap();
    }
    send_during_checks(&mut site);
    site.cluster.stop_all();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_follows_its_moved_folder_and_loses_nothing() {
    let mut site = filled(Setup::new(1));
    let data = site.cluster.data(0);
    let moved = site.path("moved");
    fs::rename(&data, &moved).unwrap();
    send_during_checks(&mut site);
    // These need new segments and new folders.
    site.send_to_all(4, LARGE);
    let warnings = site.cluster.report(0).unwrap()["warnings"].to_string();
    assert_says(&warnings, "folder_moved");
    let content = site.content(0);
    site.cluster.stop_all();
    assert!(!data.exists() && moved.join("stopped.cleanly").exists());
    fs::rename(moved, data).unwrap();
    site.start();
    site.assert_holds(&content);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_of_a_cluster_exits_unless_the_segment_is_sealed_and_its_peers_repair_it() {
    let mut site = filled(Setup::new(3));
    site.send(PERSISTED, 5, LARGE);
    let content = site.content(0);
    site.assert_holds(&content);
    let node = site.cluster.primary();
    let data = site.cluster.data(node);
    let active = site.cluster.wait("a second segment", |_| {
        let names = list(&data.join(FOLDER)).into_iter();
        let mut segments = names.filter(|name| name.ends_with(".log"));
        segments.nth(1).ok_or(String::new())
    });
    fs::remove_file(data.join(SEGMENT)).unwrap();
    site.cluster.wait("a warning", |cluster| {
        let is_logged = cluster
            .log(node)
            .contains(&format!("{SEGMENT} was deleted"));
        is_logged.then_some(()).ok_or(String::new())
    });
    site.assert_holds(&content);

    fs::remove_file(data.join(FOLDER).join(&active)).unwrap();
    assert_fails(&mut site, node, &active);
    site.send(PERSISTED, 1, 10);
    site.cluster.start(node);
    site.cluster.wait_all_ready();
    site.renew_token();
    let leader = site.cluster.primary();
    let content = site.content(leader);
    site.assert_holds(&content);
    site.cluster.stop_all();
    succeeds(&mut program("verify", &data));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn own_removals_raise_no_alarm_on_a_node_with_more_files_than_descriptors() {
    const PARTITIONS: u32 = 100;
    let mut site = filled(Setup {
        ulimit: Some("-n 256".to_owned()),
        ..Setup::new(1)
    });
    let target = format!("/streams/{STREAM}/topics/many");
    for round in 0..2 {
        // Retention takes the messages after a second.
        create_topic(&mut site, "many", PARTITIONS, 1_000_000);
        (0..PARTITIONS).for_each(|id| site.send(("many", id), 1, 10));
        site.send(PERSISTED, 4, LARGE);
        site.store_offset(PERSISTED.0, round);
        site.purge(PERSISTED.0);
        site.purge("many");
        site.call("DELETE", &target, json!({}));
    }
    // This waits for the end of the last purge, during which sends are refused.
    site.send(PERSISTED, 1, 10);
    send_during_checks(&mut site);
    site.cluster.stop_all();
}
