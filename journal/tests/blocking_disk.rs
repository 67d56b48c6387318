//! The disk on real files answers as the one in memory does.

use std::io::ErrorKind;

use biplane_journal::{
    BlockingDisk, Chunk, Disk, DiskOp, DiskPath, DiskRequest, DiskView, MemoryDisk, QueueId,
    read_file,
};

const DIRS: [&str; 3] = ["a", "a/b", "c"];
const FILES: [&str; 5] = ["x", "a/x", "a/y", "a/b/x", "c/x"];

fn path(name: &str) -> DiskPath {
    DiskPath::new(name).unwrap()
}

fn random_op(seed: u64) -> DiskOp {
    let dice = biplane_wire::xxh3(&seed.to_le_bytes()).to_le_bytes();
    let pick = |names: &[&str], die: u8| path(names[usize::from(die) % names.len()]);
    let path = pick(&FILES, dice[1]);
    let dir = pick(&DIRS, dice[1]);
    let offset = u64::from(dice[2]);
    let data = vec![Chunk::from(dice.to_vec()); usize::from(dice[3] % 4)];
    match dice[0] % 16 {
        0 => DiskOp::Sync { path },
        1 => DiskOp::Truncate { path, len: offset },
        2 | 3 => DiskOp::Read {
            path,
            offset,
            len: dice[3].into(),
        },
        4 => DiskOp::Replace { path, data },
        5 => DiskOp::Rename {
            from: path,
            to: pick(&FILES, dice[2]),
        },
        6 => DiskOp::Remove { path },
        7 => DiskOp::RemoveTree { path: dir },
        8 | 9 => DiskOp::CreateDirs { path: dir },
        10 => DiskOp::SyncDir { path: dir },
        14 => DiskOp::RemoveTree { path },
        15 => DiskOp::Rename {
            from: pick(&["a/b", "c"], dice[1]),
            to: pick(&["a/b", "c"], dice[1].wrapping_add(1)),
        },
        kind => DiskOp::Write {
            path,
            offset,
            data,
            sync: kind == 11,
        },
    }
}

#[test]
fn random_requests_have_the_same_results_as_in_memory() {
    let folder = tempfile::tempdir().unwrap();
    let mut real = BlockingDisk::open(folder.path().join("new/folder")).unwrap();
    let mut model = MemoryDisk::new();
    for token in 0..500 {
        let op = random_op(token);
        let request = DiskRequest {
            queue: QueueId(1),
            token,
            op: op.clone(),
        };
        real.submit(request.clone());
        model.submit(request);
        let done = real.poll().unwrap();
        assert_eq!((done.queue, done.token), (QueueId(1), token));
        assert_eq!(done.result, model.poll().unwrap().result, "{op:?}");
        for name in DIRS.into_iter().chain(FILES).map(path) {
            assert_eq!(real.list(&name), model.list(&name), "{op:?}");
            let content = |disk: &dyn DiskView| read_file(disk, &name, 1024);
            assert_eq!(content(&real), content(&model), "{op:?}");
        }
    }
    assert!(real.poll().is_none());
}

#[test]
fn a_folder_has_one_disk_at_a_time() {
    let folder = tempfile::tempdir().unwrap();
    let first = BlockingDisk::open(&folder).unwrap();
    let refusal = BlockingDisk::open(&folder).unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::WouldBlock);
    drop(first);
    BlockingDisk::open(&folder).unwrap();
}
