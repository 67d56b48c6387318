//! The same slip on every node, such as a wrong owner: nothing is moved, and correcting it is
//! enough.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use super::assert_all_serve;
use crate::agreement::wait_reason;
use crate::backup::site::{Site, TOPICS, assert_says, files, succeeds};
use crate::support::server::{self, program_under_test};

const NOBODY: u32 = 65_534;

/// Stopped nodes with three messages in each partition.
pub(super) fn filled(nodes: usize) -> Site {
    let mut site = Site::with_topics(nodes);
    site.send_to_all(3, 1);
    assert_whole(&mut site);
    site.cluster.stop_all();
    site
}

#[track_caller]
pub(super) fn assert_whole(site: &mut Site) {
    site.cluster.wait_status(0);
    for topic in TOPICS {
        assert_all_serve(site, (topic, 0), 3, 1);
    }
}

pub(super) fn assert_nothing_fenced(site: &mut Site) {
    site.cluster.stop_all();
    for node in site.cluster.all() {
        let mut paths = files(&site.cluster.data(node)).into_keys();
        assert_eq!(
            paths.find(|path| path.to_string_lossy().contains(".fenced")),
            None
        );
    }
}

fn set_mode(site: &Site, file: &str, mode: u32) {
    for node in site.cluster.all() {
        fs::set_permissions(
            site.cluster.data(node).join(file),
            Permissions::from_mode(mode),
        )
        .unwrap();
    }
}

/// Starts all nodes as a user whom the mode of a file can stop.
pub(super) fn start_unprivileged(site: &mut Site, flags: &[&str]) {
    let is_root = rustix::process::geteuid().is_root();
    // That user may not reach the build.
    let program = site.path("biplane");
    succeeds(Command::new("cp").arg(program_under_test()).arg(&program));
    if is_root {
        succeeds(
            Command::new("chown")
                .args(["-R", &NOBODY.to_string()])
                .arg(site.cluster.folder()),
        );
    }
    for node in site.cluster.all() {
        let mut command = Command::new(&program);
        command.current_dir(site.cluster.folder());
        if is_root {
            command.uid(NOBODY).gid(NOBODY);
        }
        site.cluster.start_by(node, command, flags);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_partition_that_no_node_may_read_stays_closed_until_one_may() {
    let mut site = filled(3);
    let closed = [
        "streams/0/topics/0/partitions/0/00000000000000000000.log",
        "streams/0/topics/0/partitions/1/superblock.a",
        "streams/0/topics/1/partitions/0/checkpoints",
        "streams/0/topics/1/partitions/1",
    ];
    closed.iter().for_each(|file| set_mode(&site, file, 0));
    start_unprivileged(&mut site, &[]);
    for node in 0..3 {
        let reason = wait_reason(&mut site, node, "unavailable");
        assert_eq!(reason["count"], closed.len());
        assert_says(&reason["message"].to_string(), closed[0]);
        assert_says(&reason["advice"].to_string(), "chown");
    }
    closed.iter().for_each(|file| set_mode(&site, file, 0o700));
    assert_whole(&mut site);
    assert_nothing_fenced(&mut site);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_partition_that_no_node_may_write_stays_closed_until_one_may() {
    let mut site = filled(3);
    let closed = "streams/0/topics/1/partitions/0/00000000000000000000.log";
    set_mode(&site, closed, 0o400);
    start_unprivileged(&mut site, &[]);
    for node in 0..3 {
        let reason = wait_reason(&mut site, node, "unavailable");
        assert_says(&reason["message"].to_string(), closed);
    }
    set_mode(&site, closed, 0o600);
    assert_whole(&mut site);
    assert_nothing_fenced(&mut site);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_shared_file_that_no_node_may_read_is_not_replaced() {
    let mut site = filled(3);
    set_mode(&site, "partitions.known", 0);
    start_unprivileged(&mut site, &[]);
    for node in 0..3 {
        assert!(!site.cluster.wait_exit(node).success());
        assert_says(&site.cluster.log(node), "partitions.known");
    }
    set_mode(&site, "partitions.known", 0o600);
    site.start();
    assert_whole(&mut site);
}

#[test]
fn a_forced_lead_warns_of_a_folder_without_messages() {
    let site = filled(1);
    let mut order = server::program();
    order
        .args(["recover", "force-lead", "--data"])
        .arg(site.cluster.data(0));
    assert!(!succeeds(&mut order).contains("holds no messages"));
    fs::remove_dir_all(site.cluster.data(0).join("streams")).unwrap();
    assert_says(&succeeds(&mut order), "holds no messages");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_fresh_start_leaves_lost_and_found_alone() {
    let mut site = filled(1);
    let folders = ["lost+found", "streams/lost+found"];
    for folder in folders {
        fs::create_dir(site.cluster.data(0).join(folder)).unwrap();
    }
    start_unprivileged(&mut site, &["--fresh"]);
    site.cluster.wait_all_ready();
    assert!(site.cluster.raw(0).streams().unwrap().is_empty());
    for folder in folders {
        assert!(site.cluster.data(0).join(folder).is_dir(), "{folder}");
    }
}
