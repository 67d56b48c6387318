//! One node leads all groups, and passes them on as a whole.

use std::thread;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{command, http, log_in, one_leader_among, wait_reason, with_shim};
use crate::backup::site::{STREAM, Site, assert_says};
use crate::support::bodies::topic_json;

/// No backup misses its primary before a test's deadline, so only handovers move groups.
const NO_TIMEOUT: (&str, &str) = ("IGGY_CLUSTER_HEARTBEAT_TIMEOUT", "2h");

fn without_timeout(nodes: usize) -> Site {
    let mut site = Site::new(nodes);
    site.cluster.set_all(NO_TIMEOUT.0, NO_TIMEOUT.1);
    site.cluster
        .set_all("IGGY_CLUSTER_VIEW_CHANGE_STATUS_TIMEOUT", "2h");
    site.start();
    site.create_topics();
    site.send_to_all(1, 10);
    site
}

fn views(site: &mut Site, node: usize) -> [Value; 2] {
    let report = site
        .cluster
        .wait("a report", |cluster| cluster.report(node));
    [
        report["metadata"]["view"].clone(),
        report["partitions"]["view_max"].clone(),
    ]
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_that_start_one_by_one_end_with_one_leader_and_keep_it() {
    let mut site = Site::with_topics(3);
    site.send_to_all(1, 10);
    for order in [[2, 1, 0], [1, 0, 2], [0, 2, 1]] {
        // A topic of each round starts in another view than the earlier ones.
        let topic = topic_json(&format!("round-{}", order[0]), 4, json!(null));
        site.call("POST", &format!("/streams/{STREAM}/topics"), topic);
        site.cluster.kill(&[0, 1, 2]);
        for node in order {
            site.cluster.start(node);
            thread::sleep(Duration::from_millis(1_200));
        }
        site.cluster.wait_all_ready();
        one_leader_among(&mut site, &[0, 1, 2]);
    }
    // On a busy machine an election may still come between two looks; a restless cluster never
    // passes.
    for attempt in 0.. {
        let leader = one_leader_among(&mut site, &[0, 1, 2]);
        let before = views(&mut site, leader);
        thread::sleep(Duration::from_secs(3));
        if views(&mut site, leader) == before {
            break;
        }
        assert!(attempt < 2, "views keep changing");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_primary_whose_syncs_hang_is_replaced_and_says_why() {
    let (mut site, shim) = with_shim(3, 0, &[]);
    site.send_to_all(1, 10);
    site.cluster.wait_status(0);
    if site.cluster.primary() != 0 {
        assert!(command(&site, 0, &["lead", "0"]).0);
    }
    shim.hang_syncs(true);
    site.cluster.raw(1);
    one_leader_among(&mut site, &[1, 2]);
    wait_reason(&mut site, 0, "disk_stalled");
    assert_says(&site.cluster.log(0), "the disk hangs or fails");
    site.send_to_all(1, 10);
    shim.hang_syncs(false);
    site.cluster.wait_status(0);
    let content = site.content(1);
    site.assert_holds(&content);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_stopping_primary_passes_over_a_frozen_node() {
    let mut site = without_timeout(5);
    let primary = one_leader_among(&mut site, &[0, 1, 2, 3, 4]);
    let ring = site.cluster.all_from(primary);
    site.cluster.signal(ring[1], Signal::STOP);
    site.cluster.stop(&[primary]);
    one_leader_among(&mut site, &ring[2..]);
    site.cluster.signal(ring[1], Signal::CONT);
    site.send_to_all(1, 10);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_operator_drains_a_node_and_chooses_the_leader() {
    let mut site = without_timeout(3);
    let first = one_leader_among(&mut site, &[0, 1, 2]);
    let (ring, name) = (site.cluster.all_from(first), format!("node-{first}"));
    let (is_done, told) = command(&site, first, &["drain"]);
    assert!(is_done, "{told}");
    assert_eq!(site.cluster.report(first).unwrap()["partitions"]["led"], 0);
    one_leader_among(&mut site, &ring[1..]);
    assert_says(&command(&site, first, &["status"]).1, "drained");
    let (is_done, told) = command(&site, ring[1], &["lead", &name]);
    assert!(!is_done);
    assert_says(&told, "drained");
    assert_says(
        &command(&site, first, &["lead", "nobody"]).1,
        "biplane status",
    );

    site.create_user("reader", |flag| flag.starts_with("read_"));
    let reader = log_in(&mut site, first, "reader", "secret").unwrap();
    for line in ["DELETE /drain", "PUT /drain", "PUT /cluster/primary/0"] {
        assert_eq!(
            http(&mut site, first, &reader, line, &Value::Null).status,
            403,
            "{line}"
        );
    }

    assert!(command(&site, first, &["drain", "--undo"]).0);
    // Two of three are enough.
    let leader = one_leader_among(&mut site, &ring[1..]);
    site.cluster.stop(&[3 - first - leader]);
    let (is_done, told) = command(&site, first, &["lead", &name]);
    assert!(is_done, "{told}");
    assert_eq!(one_leader_among(&mut site, &[first, leader]), first);
    site.send_to_all(1, 10);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_whose_disk_is_full_passes_on_all_groups() {
    let mut site = without_timeout(3);
    let full = one_leader_among(&mut site, &[0, 1, 2]);
    let others = site.cluster.all_from(full).split_off(1);
    site.cluster.limit_file_size(full, Some(512 << 10));
    site.send((crate::backup::site::TOPICS[1], 0), 1, 600 << 10);
    one_leader_among(&mut site, &others);
    site.cluster.limit_file_size(full, None);
    site.cluster.wait_status(full);
    site.send_to_all(1, 10);
}
