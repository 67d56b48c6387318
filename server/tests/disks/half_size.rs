//! A node that compresses its segments, on a file system half the size of their plain bytes: it is
//! refilled, it repairs itself when that file system is full, and it follows a `persisted` topic.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use biplane_wire::Operation;
use rustix::process::Signal;
use serde_json::json;

use super::images::Image;
use crate::backup::site::{STREAM, Site};
use crate::faults::full_disks::SmallDisk;
use crate::support::bodies::topic_json;
use crate::support::deployment::{Deployment, Setup};
use crate::support::files::entries;
use crate::support::raw_client::send_body;
use crate::support::{Random, ensure};

const TOPIC: &str = "events";
const SMALL: usize = 2;
const DISK_MIB: u32 = 60;
/// About what the journal and the tables of ext4 take of such an image.
const EXT4_OVERHEAD_MIB: u32 = 10;
/// The first segments of all partitions together would leave no room for much else.
const PARTITIONS: u32 = 8;
const SEGMENT_MIB: u64 = 5;
const SEALED: usize = 3;
const PAYLOAD_BYTES: usize = 128 << 10;
/// These fill the sealed segments of a partition, and begin one more.
const MESSAGES: u64 = SEALED as u64 * (SEGMENT_MIB << 20) / PAYLOAD_BYTES as u64 + 1;

#[derive(Clone, Copy)]
enum Kind {
    Tmpfs,
    Ext4,
}

enum Disk {
    Tmpfs(SmallDisk),
    Image { _mount: Image },
}

/// Three nodes with `partition.compress`, of which the last has the small disk.
struct Cluster {
    /// It comes first, to be unmounted before the site removes its folder.
    disk: Disk,
    site: Site,
    noise: Vec<u8>,
}

impl Cluster {
    /// Fills the other two nodes. The small one is down, and its disk is empty.
    fn without_small_node(kind: Kind) -> Self {
        let mut this = Self::empty(kind);
        this.send();
        this
    }

    fn empty(kind: Kind) -> Self {
        let mut site = Site::new(3);
        site.cluster = Deployment::new(Setup {
            sections: "[partition]\ncompress = true\nsync_delay = \"200ms\"\n".into(),
            patience: Duration::from_secs(60),
            ..Setup::new(3)
        });
        site.start();
        site.call("POST", "/streams", json!({ "name": STREAM }));
        let topic = topic_json(
            TOPIC,
            PARTITIONS,
            json!({ "segment_size": format!("{SEGMENT_MIB} MiB") }),
        );
        site.call("POST", &format!("/streams/{STREAM}/topics"), topic);
        site.cluster.wait_all_ready();
        site.cluster.stop(&[SMALL]);
        site.cluster.wipe(SMALL);
        let disk = match kind {
            Kind::Tmpfs => Disk::Tmpfs(SmallDisk::mount_of(DISK_MIB, site.cluster.data(SMALL))),
            Kind::Ext4 => Disk::Image {
                _mount: Image::mount("ext4", (DISK_MIB + EXT4_OVERHEAD_MIB).into(), &site, SMALL),
            },
        };
        let mut random = Random::new(1);
        let noise = Vec::from_iter((0..1 << 20).map(|_| random.between(0, 255) as u8));
        Self { disk, site, noise }
    }

    /// Returns a payload that compresses to a fifth.
    fn payload(&self, partition: u32, offset: u64) -> Vec<u8> {
        let random_bytes = PAYLOAD_BYTES / 5;
        let mut payload = vec![partition as u8; PAYLOAD_BYTES];
        let from = offset as usize * random_bytes % (self.noise.len() - random_bytes);
        payload[..random_bytes].copy_from_slice(&self.noise[from..][..random_bytes]);
        payload
    }

    fn send(&mut self) {
        let plain = u64::from(PARTITIONS) * MESSAGES * PAYLOAD_BYTES as u64;
        assert!(plain >= 2 * (u64::from(DISK_MIB) << 20));
        let primary = self.site.cluster.primary_among(&[0, 1]);
        let mut client = self.site.cluster.raw(primary);
        for (partition, offset) in messages() {
            let payload = self.payload(partition, offset);
            let body = send_body(STREAM, TOPIC, partition, (offset + 1).into(), &payload);
            client.next_request();
            self.site.cluster.wait("an acknowledged send", |_| {
                let reply = client.write(Operation::SendMessages, &body);
                reply.map_err(|error| error.to_string())
            });
        }
    }

    fn start(&mut self) {
        match &self.disk {
            Disk::Tmpfs(disk) => self.site.cluster.start_by(SMALL, disk.server(), &[]),
            Disk::Image { .. } => self.site.cluster.start(SMALL),
        }
    }

    /// Returns the small node's data folder, as this process reaches it.
    fn root(&self) -> PathBuf {
        match &self.disk {
            Disk::Tmpfs(disk) => disk.file(".").into(),
            Disk::Image { .. } => self.site.cluster.data(SMALL),
        }
    }

    fn wait_compressed(&mut self, count: usize) {
        let root = self.root();
        self.site.cluster.wait("compressed segments", |_| {
            let each = (0..PARTITIONS).map(|partition| compressed(&root, partition).len());
            let found: usize = each.sum();
            ensure(found >= count, format!("{found} of {count}"))
        });
    }

    /// Waits until the small node has compressed all sealed segments, and serves every message.
    fn check(&mut self) {
        self.wait_compressed(PARTITIONS as usize * SEALED);
        let mut client = self.site.cluster.raw(SMALL);
        for (partition, offset) in messages() {
            let what = format!("offset {offset} of partition {partition}");
            let message = self.site.cluster.wait(&what, |_| {
                let polled = client.poll(STREAM, TOPIC, partition, offset, 1);
                let mut messages = polled.map_err(|error| error.to_string())?.messages;
                messages.pop().ok_or("an empty poll".to_owned())
            });
            let is_right = message.payload == self.payload(partition, offset);
            assert!(message.offset == offset && is_right, "{what} differs");
        }
    }

    /// Takes the free space, as another program might, except for so many bytes.
    fn fill_up_to(&self, left: u64) {
        let path = self.root().join("filler");
        let mut filler = fs::File::create(path).unwrap();
        let error = std::io::copy(&mut std::io::repeat(1), &mut filler).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
        // Root can also take the blocks that ext4 does not count as available.
        let available = || rustix::fs::fstatvfs(&filler).map(|it| it.f_bavail * it.f_frsize);
        while available().unwrap() < left {
            let len = filler.metadata().unwrap().len();
            filler.set_len(len - (64 << 10)).unwrap();
            filler.sync_all().unwrap();
        }
    }
}

fn messages() -> impl Iterator<Item = (u32, u64)> {
    (0..PARTITIONS).flat_map(|partition| (0..MESSAGES).map(move |offset| (partition, offset)))
}

/// Returns the compressed segments of a partition, staged or not.
fn compressed(root: &Path, partition: u32) -> Vec<PathBuf> {
    let folder = root.join(format!("streams/0/topics/0/partitions/{partition}"));
    let mut files = entries(&folder);
    files.retain(|path| path.extension().is_some_and(|it| it == "zst"));
    files
}

fn refill_with_kills(it: &mut Cluster) {
    it.start();
    for count in [1, 5, 11, 18] {
        it.wait_compressed(count);
        it.site.cluster.kill(&[SMALL]);
        it.start();
    }
    it.site.cluster.wait_ready(SMALL);
    it.check();
}

/// Nothing is free but the node's reserve.
fn repair_flipped_bits(it: &mut Cluster) {
    it.site.cluster.stop(&[SMALL]);
    let path = compressed(&it.root(), 0).remove(1);
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes).unwrap();
    it.fill_up_to(0);
    it.start();
    it.check();
}

/// Sends have stopped, so only the room for compression is free. The plain bytes of the deleted
/// segments are several times that.
fn repair_deleted_segments(it: &mut Cluster) {
    it.site.cluster.stop(&[SMALL]);
    it.fill_up_to((u64::from(DISK_MIB) << 20) / 8);
    for path in (1..4).flat_map(|partition| compressed(&it.root(), partition)) {
        fs::remove_file(path).unwrap();
    }
    it.start();
    it.wait_compressed(PARTITIONS as usize * SEALED - 6);
    it.site.cluster.kill(&[SMALL]);
    it.start();
    it.check();
}

fn refill_and_repair(kind: Kind) {
    let mut it = Cluster::without_small_node(kind);
    refill_with_kills(&mut it);
    repair_flipped_bits(&mut it);
    repair_deleted_segments(&mut it);
    fs::remove_file(it.root().join("filler")).unwrap();
    it.site.cluster.wait_all_ready();
    it.site.cluster.stop_all();
}

#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn a_node_is_refilled_and_repaired_on_a_tmpfs() {
    refill_and_repair(Kind::Tmpfs);
}

/// The prepare logs hold every message plain, and would fill the disk before their usual rewrite.
#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn a_follower_shrinks_its_prepare_logs_when_they_fill_its_disk() {
    follow_persisted_topic(|_, _| {});
}

/// After each freeze the prepares arrive at once, and much faster than they are compressed.
#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn bursts_leave_a_follower_the_space_to_compress_them() {
    follow_persisted_topic(|cluster, offset| match offset % 8 {
        1 => cluster.signal(SMALL, Signal::STOP),
        7 => cluster.signal(SMALL, Signal::CONT),
        _ => {}
    });
}

/// Sends more to a `persisted` topic than the small disk holds. `before` runs before each offset.
fn follow_persisted_topic(before: impl Fn(&Deployment, u64)) {
    const PERSISTED: &str = "persisted";
    const PARTITIONS: u32 = 6;
    const MESSAGES: u64 = 96;
    let mut it = Cluster::empty(Kind::Tmpfs);
    it.start();
    let topic = topic_json(
        PERSISTED,
        PARTITIONS,
        json!({ "segment_size": "1 MiB", "durability": "persisted" }),
    );
    let topics = format!("/streams/{STREAM}/topics");
    it.site.call("POST", &topics, topic);
    it.site.cluster.wait_all_ready();
    let primary = it.site.cluster.primary_among(&[0, 1]);
    let mut client = it.site.cluster.raw(primary);
    for offset in 0..MESSAGES {
        before(&it.site.cluster, offset);
        for partition in 0..PARTITIONS {
            let payload = it.payload(partition, offset);
            let body = send_body(STREAM, PERSISTED, partition, (offset + 1).into(), &payload);
            client.next_request();
            it.site.cluster.wait("an acknowledged send", |_| {
                let reply = client.write(Operation::SendMessages, &body);
                reply.map_err(|error| error.to_string())
            });
        }
    }
    let mut client = it.site.cluster.raw(SMALL);
    for partition in 0..PARTITIONS {
        let last = it.site.cluster.wait("the last message", |_| {
            let polled = client.poll(STREAM, PERSISTED, partition, MESSAGES - 1, 1);
            let mut messages = polled.map_err(|error| error.to_string())?.messages;
            messages.pop().ok_or("none".to_owned())
        });
        assert!(last.payload == it.payload(partition, MESSAGES - 1));
    }
    it.site.cluster.wait_all_ready();
    it.site.cluster.stop_all();
}

#[test]
#[ignore = "needs root: scripts/test-long disks"]
fn a_node_is_refilled_and_repaired_on_ext4() {
    refill_and_repair(Kind::Ext4);
}
