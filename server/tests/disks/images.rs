//! Nodes on images of their own, which freeze, hang, lose power and run out of space or inodes.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use biplane_wire::{ErrorCode, Operation};
use rustix::process::Signal;
use serde_json::json;

use super::{PLACE, impatient, send_until_held};
use crate::agreement::{one_leader_among, wait_reason};
use crate::backup::site::{STREAM, Site};
use crate::support::bodies::topic_json;
use crate::support::deployment::{Deployment, LIMIT};
use crate::support::ensure;
use crate::support::raw_client::{RawError, send_body};
use crate::support::web::{self, WebRequest};

pub(super) const KINDS: [&str; 2] = ["ext4", "xfs"];

#[track_caller]
fn run(program: &str, flags: &[&str], paths: &[&Path]) {
    let output = Command::new(program).args(flags).args(paths).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    assert!(output.status.success(), "{program}: {output:?}");
}

#[derive(Debug, Clone, Copy)]
enum Layer {
    /// Writes wait.
    FileSystem,
    /// The page cache takes writes, and syncs wait.
    Device,
}

const STALLS: [(&str, Layer); 4] = [
    ("ext4", Layer::FileSystem),
    ("ext4", Layer::Device),
    ("xfs", Layer::FileSystem),
    ("xfs", Layer::Device),
];

fn mount_new(kind: &str, flags: &[&str], megabytes: u64, file: &Path, folder: &Path) {
    let created = File::create(file).unwrap();
    created.set_len(megabytes << 20).unwrap();
    run(&format!("mkfs.{kind}"), flags, &[file]);
    fs::create_dir_all(folder).unwrap();
    run("mount", &["-o", "loop"], &[file, folder]);
}

/// A file system in a file, mounted as the data folder of a node.
pub(crate) struct Image {
    /// Another file system, which holds the file. While it is frozen, the device hangs.
    beneath: PathBuf,
    file: PathBuf,
    folder: PathBuf,
}

impl Image {
    pub(crate) fn mount(kind: &str, megabytes: u64, site: &Site, node: usize) -> Self {
        let beneath = site.path(&format!("{node}.device"));
        let image = Self {
            file: beneath.join("image"),
            folder: site.cluster.data(node),
            beneath,
        };
        let outer = site.path(&format!("{node}.image"));
        mount_new("ext4", &["-q"], 3 * megabytes, &outer, &image.beneath);
        let inodes = (10 * megabytes).to_string();
        let flags: &[&str] = match kind {
            "ext4" => &["-q", "-N", &inodes],
            "btrfs" => &["-q"],
            _ => &["-q", "-i", "maxpct=1"],
        };
        mount_new(kind, flags, megabytes, &image.file, &image.folder);
        image
    }

    fn freeze(&self, layer: Layer, is_frozen: bool) {
        let folder = match layer {
            Layer::FileSystem => &self.folder,
            Layer::Device => &self.beneath,
        };
        run(
            "fsfreeze",
            &[if is_frozen { "-f" } else { "-u" }],
            &[folder],
        );
    }

    /// Keeps what has reached the device. Its node has been killed.
    pub(super) fn cut_power(&self) {
        let copy = self.file.with_extension("copy");
        run("cp", &["--sparse=always"], &[&self.file, &copy]);
        run("umount", &[], &[&self.folder]);
        fs::rename(&copy, &self.file).unwrap();
        run("mount", &["-o", "loop"], &[&self.file, &self.folder]);
    }

    /// Cuts the power under a running node, so also in the middle of a sync. The device hangs from
    /// before the kill until its content is copied.
    pub(super) fn cut_power_under(&self, cluster: &mut Deployment, node: usize) {
        cluster.supervise();
        self.freeze(Layer::Device, true);
        let copy = self.beneath.with_extension("copy");
        run("cp", &["--sparse=always"], &[&self.file, &copy]);
        // The process cannot exit while it waits for the device.
        cluster.signal(node, Signal::KILL);
        self.freeze(Layer::Device, false);
        let status = cluster.wait_exit(node);
        assert_eq!(status.signal(), Some(Signal::KILL.as_raw()), "{status}");
        run("umount", &[], &[&self.folder]);
        fs::remove_file(&self.file).unwrap();
        run("cp", &["--sparse=always"], &[&copy, &self.file]);
        fs::remove_file(&copy).unwrap();
        run("mount", &["-o", "loop"], &[&self.file, &self.folder]);
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        for folder in [&self.beneath, &self.folder] {
            let _ = Command::new("fsfreeze").arg("-u").arg(folder).output();
        }
        for folder in [&self.folder, &self.beneath] {
            let _ = Command::new("umount").arg("-l").arg(folder).output();
        }
    }
}

/// The images have to be dropped first.
fn on_images(kind: &str, nodes: usize, sync_delay: &str) -> (Site, Vec<Image>) {
    on_images_of(400, kind, nodes, sync_delay)
}

pub(super) fn on_images_of(
    megabytes: u64,
    kind: &str,
    nodes: usize,
    sync_delay: &str,
) -> (Site, Vec<Image>) {
    let mut site = Site::new(nodes);
    let images = (0..nodes)
        .map(|node| Image::mount(kind, megabytes, &site, node))
        .collect();
    site.cluster
        .set_all("IGGY_PARTITION_SYNC_DELAY", sync_delay);
    site.start();
    site.create_topics();
    site.send_to_all(1, 10);
    (site, images)
}

#[test]
#[ignore = "needs root and xfsprogs: scripts/test-long disks"]
fn a_primary_whose_file_system_or_device_hangs_is_replaced() {
    for (kind, layer) in STALLS {
        let (mut site, images) = on_images(kind, 3, "5s");
        let frozen = one_leader_among(&mut site, &[0, 1, 2]);
        let others = site.cluster.all_from(frozen).split_off(1);
        let mut client = impatient(&mut site);
        images[frozen].freeze(layer, true);
        send_until_held(&mut client);
        wait_reason(&mut site, frozen, "disk_stalled");
        site.cluster.wait("another primary", |cluster| {
            let leads = |node: &usize| {
                cluster
                    .get(*node, "/health/primary", None)
                    .is_ok_and(|answer| answer.status == 200)
            };
            ensure(others.iter().any(leads), kind.to_owned())
        });
        images[frozen].freeze(layer, false);
        site.cluster.wait_all_ready();
        site.send_to_all(1, 10);
    }
}

#[test]
#[ignore = "needs root and xfsprogs: scripts/test-long disks"]
fn when_all_file_systems_or_devices_hang_no_node_yields() {
    for (kind, layer) in STALLS {
        let (mut site, images) = on_images(kind, 3, "5s");
        let mut client = impatient(&mut site);
        images.iter().for_each(|image| image.freeze(layer, true));
        send_until_held(&mut client);
        (0..3).for_each(|node| _ = wait_reason(&mut site, node, "disk_stalled"));
        std::thread::sleep(std::time::Duration::from_secs(1));
        for node in 0..3 {
            assert!(
                !site.cluster.log(node).contains("takes no part until"),
                "{kind}, {layer:?}"
            );
        }
        images.iter().for_each(|image| image.freeze(layer, false));
        site.send_to_all(1, 10);
    }
}

#[test]
#[ignore = "needs root and xfsprogs: scripts/test-long disks"]
fn an_offset_that_a_killed_process_wrote_survives_a_stop_and_a_power_cut() {
    for kind in KINDS {
        let (mut site, images) = on_images(kind, 1, "1h");
        site.send(PLACE, 100, 10);
        site.store_offset(PLACE.0, 10);
        site.cluster.stop_all();
        site.start();
        site.store_offset(PLACE.0, 90);
        let content = site.content(0);
        site.cluster.kill(&[0]);
        site.start();
        site.cluster.stop_all();
        images[0].cut_power();
        site.start();
        site.assert_holds(&content);
    }
}

#[test]
#[ignore = "needs root and xfsprogs: scripts/test-long disks"]
fn what_a_shared_sync_has_saved_survives_a_power_cut() {
    const PARTITIONS: u32 = 300;
    for kind in KINDS {
        let (mut site, images) = on_images(kind, 1, "1h");
        let topic = topic_json("many", PARTITIONS, json!({ "durability": "replicated" }));
        site.post_topic(&topic);
        (0..PARTITIONS).for_each(|partition| site.send(("many", partition), 1, 100));
        let content = site.content(0);
        site.cluster.stop_all();
        images[0].cut_power();
        site.start();
        site.assert_holds(&content);
    }
}

#[test]
#[ignore = "needs root and xfsprogs: scripts/test-long disks"]
fn a_node_without_inodes_answers_every_store_and_stops_cleanly() {
    let (mut site, images) = on_images("ext4", 1, "5s");
    let filler = |number: u32| images[0].folder.join(format!("filler-{number}"));
    let count = (0..)
        .take_while(|number| File::create(filler(*number)).is_ok())
        .count();
    assert!(count > 1_000);
    let token = site.cluster.renew_token(0);
    let target = format!("/streams/{STREAM}/topics/{}/consumer-offsets", PLACE.0);
    for consumer in 0..40 {
        let offset = json!({ "consumer_id": consumer, "partition_id": 0, "offset": 0 }).to_string();
        let request = WebRequest::new("PUT", &target, Some(&token)).with_json(&offset);
        let answer = web::send(site.cluster.ports(0).http.address, &request);
        let status = answer.expect("an answer").status;
        assert!([204, 503].contains(&status), "{status}");
        if status == 503 {
            break;
        }
    }
    wait_reason(&mut site, 0, "disk_full");
    site.cluster.stop_all();
}

#[test]
#[ignore = "needs root and btrfs-progs: scripts/test-long disks"]
fn a_single_node_refuses_the_send_that_its_btrfs_volume_cannot_hold() {
    let (mut site, _images) = on_images("btrfs", 1, "5s");
    // Its segments are large, so none is synced for being full.
    let topic = topic_json("large", 1, json!({ "durability": "replicated" }));
    site.post_topic(&topic);
    site.send(("large", 0), 1, 10);
    let mut client = site.cluster.raw(0);
    client.set_patience(LIMIT / 4);
    let body = send_body(STREAM, "large", 0, 1, &vec![7; 1 << 20]);
    let refused = ErrorCode::TransientNotAccepted.as_u32();
    let mut megabytes = 0;
    while !site.cluster.log(0).contains("disk_full") {
        match client.write_next(Operation::SendMessages, &body) {
            Ok(_) => megabytes += 1,
            Err(RawError::Status(code)) if code == refused => {}
            Err(error) => panic!("after {megabytes} MiB: {error}"),
        }
        assert!(
            client.request_id().1 < 2_000,
            "the disk does not count as full"
        );
        // The node looks at the free space several times between two syncs.
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    assert!(megabytes > 250, "{megabytes}");
    site.cluster.stop_all();
}
