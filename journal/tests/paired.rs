//! A prepare log above a group commit: a record and its row in the witness share one sync, a crash
//! leaves no row without its record, and no record is reported without its row.

use biplane_journal::{
    Disk as _, DiskErrorKind, DiskPath, DiskRequest, DiskVerb, Fault, GroupCommit,
    GroupCommitConfig, MemoryDisk, Recovered, Replay, Wal, WalOutput, Witnessing,
    recover_witnessed,
};
use biplane_wire::{Checksum, Message, Op};

use crate::support::{
    PARTITION, chain_with, every_crash, fates_with_holes, file_of, partition_config, summary,
};

/// Bytes of a body that is gathered, and of one that is too large for that.
const SMALL: usize = 300;
const LARGE: usize = 8_200;

struct Node {
    disk: MemoryDisk,
    commit: GroupCommit,
    wal: Wal,
    /// The highest op that was reported durable.
    durable: u64,
}

fn read(disk: &MemoryDisk) -> Recovered {
    let replay = Replay::read(disk).unwrap();
    let (config, view) = (partition_config(), replay.view(disk));
    recover_witnessed(&config, Witnessing::Paired, &view, Op::ZERO).unwrap()
}

fn prepares(sizes: &[usize]) -> Vec<Message> {
    let body = |op| vec![7; sizes[op as usize - 1]];
    chain_with(PARTITION, Checksum::ZERO, 1..=sizes.len() as u64, body)
}

fn fail(disk: &mut MemoryDisk, verb: DiskVerb, path: &DiskPath, kind: DiskErrorKind) {
    let (path, after) = (Some(path.clone()), 0);
    disk.fail(Fault {
        verb,
        path,
        kind,
        after,
    });
}

/// An empty disk on which the redo files can be made, and one on which they cannot.
fn disks() -> [MemoryDisk; 2] {
    let (mut full, redo) = (MemoryDisk::new(), DiskPath::new("commits/redo.1").unwrap());
    fail(&mut full, DiskVerb::Write, &redo, DiskErrorKind::NoSpace);
    [MemoryDisk::new(), full]
}

impl Node {
    fn start(disk: MemoryDisk) -> Self {
        let (mut requests, mut out) = (Vec::new(), Vec::new());
        let replay = Replay::read(&disk).unwrap();
        let mut node = Self {
            commit: GroupCommit::open(GroupCommitConfig::tiny(9), replay, &mut requests),
            wal: Wal::open(partition_config(), &read(&disk), &mut out),
            disk,
            durable: 0,
        };
        node.pass(out, requests);
        node
    }

    fn pass(&mut self, mut out: Vec<WalOutput>, mut requests: Vec<DiskRequest>) {
        loop {
            for output in out.drain(..) {
                match output {
                    WalOutput::Disk(request) => self.commit.submit(request, &mut requests),
                    WalOutput::Durable { op, .. } => self.durable = op.0,
                    _ => {}
                }
            }
            let Some(answer) = self.commit.next_answer() else {
                break;
            };
            let result = self.wal.complete(answer, &mut out);
            assert_eq!(result.is_err(), self.wal.is_halted());
        }
        self.wal.check_invariants();
        self.commit.flush(&mut requests);
        requests.into_iter().for_each(|it| self.disk.submit(it));
    }

    fn append(&mut self, prepare: &Message) {
        let mut out = Vec::new();
        self.wal.append(prepare.clone(), &mut out).unwrap();
        self.pass(out, Vec::new());
    }

    /// One step of the disk, and what comes of it.
    fn step(&mut self) -> bool {
        let (moved, mut requests) = (self.disk.step(), Vec::new());
        self.disk.halt_after(self.disk.steps_done());
        while let Some(done) = self.disk.poll() {
            self.commit.complete(done, &mut requests);
        }
        self.disk.halt_after(u64::MAX);
        self.pass(Vec::new(), requests);
        moved
    }

    fn settle(&mut self) {
        while self.step() {}
    }
}

/// What a start finds after the redo files were put in place and the log was zeroed.
fn zeroed(disk: &MemoryDisk) -> Vec<i64> {
    let (mut disk, mut requests) = (disk.clone(), Vec::new());
    let replay = Replay::read(&disk).unwrap();
    let mut commit = GroupCommit::open(GroupCommitConfig::tiny(1), replay, &mut requests);
    loop {
        requests.drain(..).for_each(|it| disk.submit(it));
        let Some(done) = disk.poll() else { break };
        commit.complete(done, &mut requests);
    }
    let path = partition_config().path;
    let len = disk.get(&path).map_or(0, |bytes| bytes.len());
    disk.put(&path, &vec![0; len]);
    summary(&read(&disk))
}

#[test]
fn a_small_record_and_its_row_take_one_sync() {
    let (mut node, prepares) = (Node::start(MemoryDisk::new()), prepares(&[SMALL; 2]));
    node.append(&prepares[0]);
    node.settle();
    let before = node.disk.steps_done();
    node.append(&prepares[1]);
    node.settle();
    assert_eq!((node.durable, node.disk.steps_done() - before), (2, 2));
    node.disk.crash_losing_all();
    assert_eq!(zeroed(&node.disk), [-1, -2]);
}

#[test]
fn a_crash_leaves_no_damage_and_what_was_reported_is_never_denied() {
    for disk in disks() {
        let mut node = Node::start(disk);
        node.settle();
        for prepare in prepares(&[SMALL, LARGE, SMALL, SMALL]) {
            node.append(&prepare);
            while node.step() {
                // The redo files are made in one write with hundreds of fates, and hold nothing.
                if node.disk.unsynced().iter().any(|it| it.sectors > 64) {
                    continue;
                }
                every_crash(&node.disk, fates_with_holes, &mut |mut disk, fates| {
                    disk.clear_faults();
                    let found = summary(&read(&disk));
                    assert!(found.iter().all(|op| *op > 0), "{found:?} {fates:?}");
                    assert!(found.len() as u64 >= node.durable, "{found:?} {fates:?}");
                    let named = zeroed(&disk);
                    assert!(named.len() as u64 >= node.durable, "{named:?} {fates:?}");
                });
            }
        }
        assert_eq!(node.durable, 4);
    }
}

#[test]
fn a_record_that_fails_gets_no_row() {
    for (disk, size) in disks().into_iter().zip([LARGE, SMALL]) {
        let (mut node, prepares) = (Node::start(disk), prepares(&[SMALL, size]));
        node.append(&prepares[0]);
        node.settle();
        let (log, kind) = (partition_config().path, DiskErrorKind::Io(Some(5)));
        fail(&mut node.disk, DiskVerb::Sync, &log, kind);
        node.append(&prepares[1]);
        node.settle();
        assert!(node.wal.is_halted() && node.durable == 1 && node.commit.is_idle());
        node.disk.crash_losing_all();
        assert_eq!(summary(&read(&node.disk)), [1]);
    }
}

#[test]
fn what_a_killed_process_left_is_durable_and_witnessed_once_the_log_is_open() {
    let prepares = prepares(&[SMALL, SMALL]);
    let mut in_redo = Node::start(MemoryDisk::new());
    in_redo.append(&prepares[0]);
    in_redo.settle();
    in_redo.append(&prepares[1]);
    assert!(in_redo.step() && in_redo.durable == 1, "it is not synced");
    let mut unwitnessed = MemoryDisk::new();
    let config = partition_config();
    unwitnessed.put(&config.path, &file_of(&config, &prepares));
    // The sync that the dead process had asked for does not happen.
    let (redo, kind) = (
        DiskPath::new("commits/redo.1").unwrap(),
        DiskErrorKind::NoSpace,
    );
    fail(&mut in_redo.disk, DiskVerb::Sync, &redo, kind);
    in_redo.disk.poll().unwrap().result.unwrap_err();
    for disk in [in_redo.disk, unwitnessed] {
        assert_eq!(summary(&read(&disk)), [1, 2]);
        let mut node = Node::start(disk);
        while !node.wal.is_open() {
            assert!(node.step());
        }
        node.disk.crash_losing_all();
        assert_eq!(summary(&read(&node.disk)), [1, 2]);
        assert_eq!(zeroed(&node.disk), [-1, -2]);
    }
}
