//! Restores and standbys with `partition.compress`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use super::compressed::{COMPRESS, ending_with};
use super::json::{assert_has, result};
use super::refusals::assert_private;
use super::site::{STREAM, Site, TOPICS, assert_says, ends_with, flip, program, succeeds};
use super::standby::{Follower, assert_equal, back_up, finish};
use super::standby_alone::{plain_restore, standby_at};
use super::standby_care::under;
use crate::faults::full_disks::SmallDisk;
use crate::operations::histories::wait_owner;
use crate::support::deployment::LIMIT;
use crate::support::wait_until;

pub(super) const SETTING: &str = "IGGY_PARTITION_COMPRESS";
/// A payload of this size ends a restored segment, whatever its checksum.
pub(super) const SEGMENT: usize = 256 << 10;
const PLACE: (&str, u32) = (TOPICS[1], 0);

pub(super) fn compressing(mut restore: Command) -> Command {
    restore.env(SETTING, "true");
    restore
}

pub(super) fn record_format(data: &Path) -> String {
    let record = fs::read(data.join("restore.unfinished"));
    let record = record.or_else(|_| fs::read(data.join("restore.unused")));
    let record = String::from_utf8_lossy(&record.unwrap()).into_owned();
    record.split(' ').nth(1).unwrap_or_default().to_owned()
}

fn compressed_count(site: &Site) -> usize {
    ending_with(&site.cluster.data(0), ".zst").len()
}

/// A node, and its backup with three segments.
pub(super) fn backed_up() -> (Site, PathBuf, String) {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_text(PLACE, 3, SEGMENT);
    let name = back_up(|| site.backup(&backup));
    (site, backup, name)
}

fn wait_until_verified(data: &Path) {
    wait_until("an intact standby", LIMIT, || {
        let status = program("verify", data).output().unwrap().status;
        status.success().then_some(()).ok_or(status.to_string())
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn compressed_folders_serve_and_are_sources_before_and_after_their_start() {
    let (mut site, backup, _) = backed_up();
    let content = site.content(0);
    for nodes in [1, 3] {
        let mut restored = Site::new(nodes);
        for node in 0..nodes {
            let mut restore = compressing(restored.restore(node, &backup));
            let report = result(0, restore.args(["--jumps", "0"]));
            assert_has(&report, json!({ "compressed": true }));
        }
        let data = restored.cluster.data(0);
        assert_eq!(compressed_count(&restored), 2);
        assert_private(&data);
        succeeds(&mut program("verify", &data));
        assert_equal(&plain_restore(&data), &plain_restore(&backup));

        restored.start();
        restored.assert_holds(&content);
        restored.send_text(PLACE, 1, 100);
        let primary = restored.cluster.primary();
        let content = restored.content(primary);
        restored.assert_holds(&content);
        restored.cluster.stop_all();
        assert_eq!(compressed_count(&restored), 2);
        succeeds(&mut program("verify", &data));
        let mut plain = Site::restored(1, &data);
        plain.assert_holds(&content);
        assert_eq!(compressed_count(&plain), 0);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_standby_takes_up_the_setting_and_keeps_its_files_without_it() {
    let (mut site, backup, first) = backed_up();
    let standby = standby_at(&backup, &first);
    let data = standby.cluster.data(0);
    assert_eq!(record_format(&data), "2");
    let follower = Follower::start(&standby, compressing(standby.restore(0, &backup)));
    let folder = data.join("streams/0/topics/1/partitions/0");
    wait_until("the compression", LIMIT, || {
        let plain = [0, 1].map(|start| folder.join(format!("{start:020}.log")).exists());
        (plain == [false; 2]).then_some(()).ok_or(String::new())
    });
    drop(follower);

    site.send_text(PLACE, 2, SEGMENT);
    let second = back_up(|| site.backup(&backup));
    let told = Follower::start(&standby, standby.restore(0, &backup)).wait_to_have(&second);
    assert_says(&told, "Copied: 512.");
    assert_eq!(record_format(&data), "3");
    succeeds(&mut finish(&standby, 0, &backup, &second));
    assert_eq!(compressed_count(&standby), 2);
    assert_equal(&standby, &plain_restore(&backup));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn verify_names_any_damage_to_a_compressed_segment_and_the_follower_repairs_it() {
    let (_site, backup, name) = backed_up();
    let (plain, standby) = (plain_restore(&backup), Site::new(1));
    let data = standby.cluster.data(0);
    let follow = || Follower::start(&standby, compressing(standby.restore(0, &backup)));
    follow().wait_to_have(&name);
    let path = ending_with(&data, ".zst").pop_first().unwrap().0;
    let length = fs::read(&path).unwrap().len();
    let cut = |length| fs::write(&path, &fs::read(&path).unwrap()[..length]).unwrap();
    let damages: [&dyn Fn(); 6] = [
        &|| flip(&path, length / 4),
        &|| flip(&path, length * 3 / 4),
        &|| cut(length / 2),
        &|| cut(0),
        &|| fs::write(&path, vec![0; length]).unwrap(),
        &|| fs::remove_file(&path).unwrap(),
    ];
    for damage in damages {
        damage();
        let told = ends_with(3, &mut program("verify", &data));
        assert_says(&told, &format!("{:020}.log", 0));
        let follower = follow();
        wait_until_verified(&data);
        wait_until("the folded patches", LIMIT, || {
            let found = fs::read(&path).map(|bytes| bytes.len()).ok();
            let is_done = found == Some(length) && !path.with_extension("").exists();
            is_done.then_some(()).ok_or(format!("{found:?} bytes"))
        });
        drop(follower);
    }
    succeeds(&mut finish(&standby, 0, &backup, &name));
    assert_equal(&standby, &plain);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_compressed_partition_is_adopted() {
    const FOLDER: &str = "streams/0/topics/1/partitions/0";
    let (mut site, backup, _) = backed_up();
    let content = site.content(0);
    site.cluster.stop_all();
    let mut restored = Site::restored_with(1, &backup, |it| _ = it.env(SETTING, "true"));
    wait_owner(restored.cluster.data(0).join(FOLDER));
    restored.cluster.stop_all();
    let data = site.cluster.data(0);
    fs::remove_dir_all(data.join(FOLDER)).unwrap();
    fs::rename(restored.cluster.data(0).join(FOLDER), data.join(FOLDER)).unwrap();

    let mut adopt = program("recover", "adopt".as_ref());
    adopt.arg("--data").arg(&data);
    succeeds(&mut adopt);
    site.start();
    site.assert_holds(&content);
}

#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn a_disk_of_half_the_plain_size_takes_a_restore_and_a_standby() {
    const DISK_MEBIBYTES: u32 = 16;
    /// So many segments have the size of the disk.
    const SEGMENTS: u64 = 64;
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    let grow = |site: &mut Site| {
        for partition in 0..2 {
            site.send_text((TOPICS[1], partition), SEGMENTS / 2, SEGMENT);
        }
        succeeds(site.backup(&backup).args([COMPRESS, "--keep", "2"]));
        back_up(|| site.backup(&backup))
    };
    let [mut standby, mut restored] = [(); 2].map(|()| Site::new(1));
    let mount = |site: &Site| SmallDisk::mount_of(DISK_MEBIBYTES, site.cluster.data(0));
    let disks = [mount(&standby), mount(&restored)];
    let follow = under(disks[0].server(), &compressing(standby.restore(0, &backup)));
    let mut name = grow(&mut site);
    let follower = Follower::start(&standby, follow);
    follower.wait_to_have(&name);
    name = grow(&mut site);
    let told = follower.wait_to_have(&name);
    assert!(!told.contains("deletes first"), "{told}");

    let restore = restored.restore(0, &backup);
    let told = ends_with(1, &mut under(disks[1].server(), &restore));
    assert_says(&told, "No space left");
    let commands = [finish(&standby, 0, &backup, &name), restore].map(compressing);
    let targets = [&mut standby, &mut restored].into_iter().zip(&disks);
    for ((target, disk), command) in targets.zip(commands) {
        succeeds(&mut under(disk.server(), &command));
        let verify = program("verify", &target.cluster.data(0));
        succeeds(&mut under(disk.server(), &verify));
        target.cluster.start_by(0, disk.server(), &[]);
        target.cluster.wait_all_ready();
        target.renew_token();
        for offset in [0, SEGMENTS / 2, SEGMENTS - 1] {
            let query = format!("partition_id=1&kind=offset&value={offset}&count=1");
            let poll = format!("/streams/{STREAM}/topics/1/messages?{query}");
            let [found, expected] = [&mut *target, &mut site].map(|it| it.get(0, &poll));
            assert_eq!(found["messages"][0]["header"]["offset"], offset);
            assert!(found["messages"] == expected["messages"], "offset {offset}");
        }
        target.cluster.stop_all();
    }
}
