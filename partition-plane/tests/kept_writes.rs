//! Tests kept writes, which wait for a missing partition folder: a start either has them, or
//! reports their file as lost.

use biplane_journal::{Chunk, Disk as _, DiskOp, DiskPath, DiskRequest, DiskView as _};
use biplane_journal::{GroupCommit, GroupCommitConfig, MemoryDisk, QueueId, Replay};
use biplane_partition_plane::recovery::kept_writes;

use crate::support::steps::{delete, execute, file};

const WRITE: &[u8] = b"an acknowledged prepare";

fn log() -> DiskPath {
    file("prepares-1/prepares.wal")
}

fn kept_file() -> DiskPath {
    DiskPath::new("kept-writes/streams-1-topics-2-partitions-3").unwrap()
}

/// Executes the plan of a start; the files that it reports.
fn start(disk: &mut MemoryDisk, replay: &Replay) -> Vec<DiskPath> {
    let plan = kept_writes(replay, disk).unwrap();
    assert_eq!(plan.is_damaged, !plan.damaged.is_empty());
    let steps = plan.steps.into_iter().chain(plan.records);
    steps.for_each(|step| execute(disk, step));
    plan.damaged
}

/// A disk that has kept a write of the missing log.
fn keeping() -> MemoryDisk {
    let (mut old, mut out) = (MemoryDisk::new(), Vec::new());
    let mut commit = GroupCommit::open(GroupCommitConfig::tiny(1), Replay::default(), &mut out);
    let op = DiskOp::Write {
        path: log(),
        offset: 0,
        data: vec![Chunk::from(WRITE.to_vec())],
        sync: true,
    };
    let (queue, token) = (QueueId(0), 0);
    commit.submit(DiskRequest { queue, token, op }, &mut out);
    while commit.next_answer().is_none() {
        commit.flush(&mut out);
        out.drain(..).for_each(|request| old.submit(request));
        commit.complete(old.poll().unwrap(), &mut out);
    }
    let mut disk = MemoryDisk::new();
    assert_eq!(start(&mut disk, &Replay::read(&old).unwrap()), []);
    disk
}

fn top_files(disk: &MemoryDisk) -> Vec<String> {
    let entries = disk.list(&DiskPath::root()).unwrap().into_iter();
    entries.filter(|it| !it.is_dir).map(|it| it.name).collect()
}

#[test]
fn the_writes_return_with_or_without_their_marker() {
    for has_marker in [true, false] {
        let mut disk = keeping();
        if !has_marker {
            let marker = DiskPath::new(&top_files(&disk)[0]).unwrap();
            delete(&mut disk, &marker);
        }
        disk.put(&log(), &[]);
        assert_eq!(start(&mut disk, &Replay::default()), []);
        assert_eq!(disk.get(&log()).unwrap(), WRITE);
        assert_eq!(top_files(&disk), [""; 0]);
    }
}

#[test]
fn a_missing_or_damaged_file_is_reported_once_and_its_bytes_are_kept() {
    let bytes = keeping().get(&kept_file()).unwrap();
    let mut flipped = bytes.clone();
    flipped[70] ^= 1;
    for content in [None, Some(&[][..]), Some(&bytes[..70]), Some(&flipped)] {
        let mut disk = keeping();
        match content {
            Some(content) => disk.put(&kept_file(), content),
            None => delete(&mut disk, &kept_file()),
        }
        disk.put(&log(), &[]);
        assert_eq!(start(&mut disk, &Replay::default()), [kept_file()]);
        assert_eq!(start(&mut disk, &Replay::default()), []);
        let left = top_files(&disk).into_iter();
        let left = left.flat_map(|name| disk.get(&DiskPath::new(&name).unwrap()));
        assert_eq!(Vec::from_iter(left), Vec::from_iter(content));
    }
}

#[test]
fn the_successor_of_a_deleted_partition_misses_no_writes() {
    let mut disk = keeping();
    delete(&mut disk, &kept_file());
    assert_eq!(start(&mut disk, &Replay::default()), []);
    disk.put(&file("prepares-2/prepares.wal"), &[]);
    assert_eq!(start(&mut disk, &Replay::default()), []);
    assert_eq!(top_files(&disk), [""; 0]);
}
