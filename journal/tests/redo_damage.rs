//! After any damage to a redo file, a replay has every answered write or names the file.

use biplane_journal::{
    Chunk, Disk as _, DiskOp, DiskPath, DiskRequest, DiskView as _, GroupCommit, GroupCommitConfig,
    MemoryDisk, QueueId, Replay,
};

fn path(text: &str) -> DiskPath {
    DiskPath::new(text).unwrap()
}

fn log() -> DiskPath {
    path("p/prepares.wal")
}

fn request(op: DiskOp) -> DiskRequest {
    let (queue, token) = (QueueId(0), 0);
    DiskRequest { queue, token, op }
}

/// The disk after a power cut behind so many answered writes of one byte. A file takes six.
fn after_writes(count: u64, has_file_records: bool) -> MemoryDisk {
    let (mut disk, mut out) = (MemoryDisk::new(), Vec::new());
    disk.put(&log(), &[]);
    let mut commit = GroupCommit::open(GroupCommitConfig::tiny(1), Replay::default(), &mut out);
    commit.set_file_records(has_file_records);
    for offset in 0..count {
        let write = DiskOp::Write {
            path: log(),
            offset,
            data: vec![Chunk::from(vec![7])],
            sync: true,
        };
        commit.submit(request(write), &mut out);
        while commit.next_answer().is_none() {
            commit.flush(&mut out);
            out.drain(..).for_each(|request| disk.submit(request));
            commit.complete(disk.poll().unwrap(), &mut out);
        }
    }
    disk.crash_losing_all();
    disk
}

fn delete(disk: &mut MemoryDisk, path: DiskPath) {
    disk.submit(request(DiskOp::Remove { path }));
    disk.poll().unwrap().result.unwrap();
}

/// Whether `file` is reported. Otherwise the replay must have all writes.
#[track_caller]
fn is_reported(disk: &MemoryDisk, file: &DiskPath, count: u64) -> bool {
    let replay = Replay::read(disk);
    match &replay {
        Ok(replay) => {
            let mut bytes = [0; 32];
            let len = replay.view(disk).read(&log(), 0, &mut bytes).unwrap();
            assert_eq!(bytes[..len], vec![7; count as usize], "{file}");
        }
        Err(error) => assert_eq!(error.path(), file),
    }
    replay.is_err()
}

#[test]
fn a_cut_is_reported_unless_it_lies_behind_the_last_batch() {
    for count in [1, 3, 7, 10, 13, 16] {
        let mut disk = after_writes(count, false);
        for file in ["commits/redo.0", "commits/redo.1"].map(path) {
            let bytes = disk.get(&file).unwrap();
            for len in (0..bytes.len()).step_by(2048).chain([30, 4096 + 20]) {
                disk.put(&file, &bytes[..len]);
                if !is_reported(&disk, &file, count) {
                    let replay = Replay::read(&disk).unwrap();
                    assert_eq!(replay.shortened(), std::slice::from_ref(&file));
                } else if count == 1 {
                    assert!(
                        len < 4 * 4096,
                        "{len} bytes have the batch and a blank block"
                    );
                }
            }
            disk.put(&file, &bytes);
        }
    }
}

#[test]
fn two_files_that_are_cut_alike_are_reported() {
    let mut disk = after_writes(5, false);
    for file in ["commits/redo.0", "commits/redo.1"].map(path) {
        let bytes = disk.get(&file).unwrap();
        disk.put(&file, &bytes[..5 * 4096]);
    }
    assert!(is_reported(&disk, &path("commits/redo.1"), 5));
}

#[test]
fn a_flipped_bit_is_reported_only_in_the_head_because_each_batch_has_a_copy() {
    let mut disk = after_writes(10, true);
    for file in ["commits/redo.0", "commits/redo.1"].map(path) {
        for block in 0..16 {
            for position in [9, 25, 60].map(|byte| block * 4096 + byte) {
                assert!(disk.flip(&file, position, 1));
                assert_eq!(is_reported(&disk, &file, 10), position == 9);
                disk.flip(&file, position, 1);
            }
        }
    }
}

#[test]
fn a_missing_file_is_reported_and_a_missing_marker_costs_nothing() {
    let files = ["commits/redo.0", "commits/redo.1", "redo.in-use"].map(path);
    for count in [1, 7, 13] {
        for missing in [&files[..1], &files[1..2], &files[..2], &files[2..]] {
            let mut disk = after_writes(count, true);
            missing.iter().for_each(|it| delete(&mut disk, it.clone()));
            assert_eq!(
                is_reported(&disk, &missing[0], count),
                missing[0] != files[2]
            );
        }
    }
    assert_eq!(after_writes(1, false).get(&files[2]), None);
}
