//! Nodes start without a disk that holds a part of their folder, and later with it.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use super::assert_all_serve;
use super::folders::{assert_nothing_fenced, assert_whole, filled};
use crate::agreement::wait_reason;
use crate::backup::site::{Site, TOPICS, assert_says};

/// Longer than a first boot or an election takes.
const PATIENCE: Duration = Duration::from_secs(6);

/// Leaves an empty mount point.
fn unmount(site: &Site, nodes: &[usize], folder: &str) {
    for &node in nodes {
        let point = site.cluster.data(node).join(folder);
        fs::rename(&point, site.path(&format!("disk-{node}"))).unwrap();
        fs::create_dir(point).unwrap();
    }
}

/// Hides what was written to the mount point meanwhile.
fn mount(site: &Site, nodes: &[usize], folder: &str) {
    for &node in nodes {
        let point = site.cluster.data(node).join(folder);
        fs::remove_dir_all(&point).unwrap();
        fs::rename(site.path(&format!("disk-{node}")), point).unwrap();
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn partitions_that_are_missing_on_all_nodes_wait_for_their_disks() {
    let mut site = filled(3);
    unmount(&site, &[0, 1, 2], "streams");
    site.cluster.start_all();
    sleep(PATIENCE);
    for node in 0..3 {
        let reason = wait_reason(&mut site, node, "directory_missing");
        assert_says(&reason["advice"].to_string(), "mounted");
    }
    site.cluster.stop_all();
    mount(&site, &[0, 1, 2], "streams");
    site.start();
    assert_whole(&mut site);
    assert_nothing_fenced(&mut site);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_stop_without_the_disk_does_not_hide_the_crash_before_it() {
    let mut site = filled(3);
    site.start();
    site.cluster.kill(&[0, 1, 2]);
    unmount(&site, &[0, 1, 2], "streams");
    site.cluster.start_all();
    for node in 0..3 {
        wait_reason(&mut site, node, "directory_missing");
    }
    site.cluster.stop_all();
    for node in 0..3 {
        assert!(!site.cluster.data(node).join("stopped.cleanly").exists());
    }
    mount(&site, &[0, 1, 2], "streams");
    site.start();
    assert_whole(&mut site);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_operator_can_give_up_partitions_that_are_missing_on_all_nodes() {
    let mut site = filled(3);
    unmount(&site, &[0, 1, 2], "streams");
    site.cluster.recover(0, &["force-lead"]);
    site.start();
    site.send_to_all(1, 2);
    for topic in TOPICS {
        assert_all_serve(&mut site, (topic, 0), 1, 2);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn one_node_refills_its_partitions_and_does_not_trust_the_disk_that_returns() {
    let mut site = filled(3);
    let partition = (TOPICS[0], 0);
    unmount(&site, &[1], "streams");
    site.start();
    assert_whole(&mut site);

    // Only node 0 and the folder that the disk will hide have this message.
    site.cluster.stop(&[2]);
    site.send(partition, 1, 1);
    site.cluster.stop(&[0, 1]);
    mount(&site, &[1], "streams");
    site.cluster.start_each(&[1, 2]);
    sleep(PATIENCE);
    site.cluster.start(0);
    site.cluster.wait_status(0);
    assert_all_serve(&mut site, partition, 4, 1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn metadata_that_is_missing_on_all_nodes_is_no_first_boot() {
    let mut site = filled(3);
    unmount(&site, &[0, 1, 2], "metadata");
    site.cluster.start_all();
    sleep(PATIENCE);
    for node in 0..3 {
        wait_reason(&mut site, node, "quorum_lost");
    }
    site.cluster.stop_all();
    mount(&site, &[0, 1, 2], "metadata");
    site.start();
    assert_whole(&mut site);
    assert_nothing_fenced(&mut site);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_does_not_start_without_its_metadata() {
    let mut site = filled(1);
    unmount(&site, &[0], "metadata");
    site.cluster.start(0);
    assert!(!site.cluster.wait_exit(0).success());
    assert_says(&site.cluster.log(0), "its metadata is missing");
    mount(&site, &[0], "metadata");
    site.start();
    assert_whole(&mut site);
}
