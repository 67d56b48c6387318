//! Stops on disks that `replicated` messages have filled: the messages are saved, or the exit
//! status says that they are not. Starts on disks that are full.

use std::fs;
use std::io::Read as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use serde_json::json;

use super::client::REFUSED;
use super::record::TopicPartition;
use super::site::Site;
use crate::support::deployment::{Deployment, Setup};
use crate::support::raw_client::RawError;
use crate::support::{ensure, server};

const PLACE: TopicPartition = TopicPartition {
    topic: "replicated",
    partition: 0,
};
const MESSAGE: u64 = 1_500_000;

/// A small file system over a folder, in the mount namespace of a process that only waits.
pub(crate) struct SmallDisk {
    holder: Child,
    folder: PathBuf,
}

impl SmallDisk {
    pub(crate) fn mount(folder: PathBuf) -> Self {
        Self::mount_of(60, folder)
    }

    pub(crate) fn mount_of(mebibytes: u32, folder: PathBuf) -> Self {
        fs::create_dir(&folder).expect("a folder");
        let holder = Command::new("unshare")
            .args(["--map-root-user", "--mount", "sh", "-c"])
            .arg("mount -t tmpfs -o size=$1m none \"$0\" && echo && exec cat")
            .arg(&folder)
            .arg(mebibytes.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let holder = holder.expect("unshare runs");
        let mut disk = Self { holder, folder };
        let output = disk.holder.stdout.as_mut().expect("a pipe");
        output
            .read_exact(&mut [0])
            .expect("this user may make namespaces");
        disk
    }

    /// Runs the server on it.
    pub(crate) fn server(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--user", "--mount", "--preserve-credentials", "--target"]);
        command.arg(self.holder.id().to_string());
        command.arg(std::path::absolute(server::program_under_test()).expect("a path"));
        command
    }

    /// A file of it, as this process reaches it.
    pub(crate) fn file(&self, name: &str) -> String {
        format!(
            "/proc/{}/root{}/{name}",
            self.holder.id(),
            self.folder.display()
        )
    }

    /// Takes every free byte, as another program might.
    pub(crate) fn fill(&self) {
        let filler = fs::File::options()
            .create(true)
            .append(true)
            .open(self.file("filler"));
        let filled = std::io::copy(&mut std::io::repeat(1), &mut filler.expect("a file"));
        assert_eq!(filled.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    }

    /// Moves its files to the folder beneath it.
    fn enlarge(self) {
        let files = self.file(".");
        let mut copy = Command::new("cp");
        let copied = copy.arg("-r").arg(files).arg(&self.folder).status();
        assert!(copied.expect("cp runs").success(), "cp -r");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn sends_are_refused_while_all_that_is_acknowledged_still_fits() {
    let mut cluster = Deployment::new(Setup::new(3));
    let disks: Vec<_> = cluster
        .all()
        .map(|node| SmallDisk::mount(cluster.data(node)))
        .collect();
    for (node, disk) in disks.iter().enumerate() {
        cluster.start_by(node, disk.server(), &[]);
    }
    let mut it = Site::adopt(cluster, 1);
    it.create_topics();
    it.write(1);
    // Each node takes what it can: one whose disk is full passes the lead on.
    let mut refusals = 0;
    while refusals < 30 {
        match it.client.send(PLACE, MESSAGE, None) {
            Ok(()) => refusals = 0,
            Err(RawError::Status(REFUSED)) => refusals += 1,
            Err(_) => it.cluster.supervise(),
        }
    }
    let held = it.record.end(PLACE);
    assert!(held > 20, "only {held} messages were taken");
    it.cluster.stop_all();
    disks.into_iter().for_each(SmallDisk::enlarge);
    it.cluster.start_all();
    it.write(1);
    it.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_stop_that_cannot_save_a_message_fails() {
    let drain = [("IGGY_SHARDING_SHUTDOWN_DRAIN_TIMEOUT", "5s")];
    let mut it = Site::start(Setup::new(3), &drain);
    it.write(1);
    it.wait_equal();
    // As with a quota, the free space does not tell.
    (0..3).for_each(|node| it.cluster.limit_file_size(node, Some(MESSAGE / 2)));
    it.until("a write", |client| client.send(PLACE, MESSAGE, None));
    it.wait_held(&[0, 1, 2]);
    (0..3).for_each(|node| it.cluster.signal(node, Signal::TERM));
    for node in 0..3 {
        let exit = it.cluster.wait_exit(node);
        let has_failed = exit.code().is_some_and(|code| code != 0);
        assert!(has_failed, "node {node} stopped with {exit}");
    }
}

#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn a_node_starts_on_a_full_disk_with_and_without_its_reserve() {
    for signal in [Signal::TERM, Signal::KILL] {
        let mut cluster = Deployment::new(Setup::new(1));
        let disk = SmallDisk::mount(cluster.data(0));
        cluster.start_by(0, disk.server(), &[]);
        let mut it = Site::adopt(cluster, 1);
        it.create_topics();
        it.write(3);
        for has_reserve in [true, false] {
            it.cluster.signal(0, signal);
            it.cluster.wait_exit(0);
            assert_eq!(fs::exists(disk.file("reserve.space")).unwrap(), has_reserve);
            // Or the start would reuse its blocks.
            fs::remove_file(disk.file("runtime/current_config.toml")).unwrap();
            disk.fill();
            it.cluster.start_by(0, disk.server(), &[]);
            it.cluster.wait("the reason disk_full", |cluster| {
                let text = cluster.get(0, "/health/ready", None)?.text();
                ensure(text.contains("disk_full"), text)
            });
            if has_reserve {
                it.wait_held(&[0]);
            }
        }
        fs::remove_file(disk.file("filler")).unwrap();
        it.wait_equal();
        it.write(1);
    }
}

#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn an_upgrade_on_a_full_disk_leaves_the_reserve_to_the_operator() {
    const PARTITIONS: u32 = 300;
    let mut site = crate::backup::site::Site::new(1);
    let disk = SmallDisk::mount(site.cluster.data(0));
    let owner = |number| disk.file(&format!("streams/0/topics/0/partitions/{number}/owner"));
    site.cluster.start_by(0, disk.server(), &[]);
    site.cluster.wait_all_ready();
    site.renew_token();
    site.create_topics();
    let more = json!({ "partitions_count": PARTITIONS - 3 });
    site.call("POST", "/streams/0/topics/0/partitions", more);
    // An empty partition has no folder.
    (0..PARTITIONS).for_each(|number| site.send(("persisted", number), 1, 10));
    site.cluster.wait_all_ready();
    site.cluster.stop_all();
    // As 0.3.0 leaves its folders.
    (0..PARTITIONS).for_each(|number| fs::remove_file(owner(number)).unwrap());
    disk.fill();

    site.cluster.start_by(0, disk.server(), &[]);
    site.renew_token();
    site.call("DELETE", "/streams/0/topics/1", json!({}));
    let named = || {
        (0..PARTITIONS)
            .filter(|number| fs::exists(owner(*number)).unwrap())
            .count()
    };
    assert_eq!(named(), 0);
    fs::remove_file(disk.file("filler")).unwrap();
    site.cluster.wait("all owners", |_| {
        ensure(named() == PARTITIONS as usize, named().to_string())
    });
}
