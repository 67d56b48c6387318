//! What writes of medium size cost behind a group commit: one sync each, or one copy.

use biplane_journal::{
    Chunk, DiskCompletion, DiskOp, DiskPath, DiskReply, DiskRequest, GroupCommit,
    GroupCommitConfig, MemoryDisk, QueueId, Replay,
};

const MEDIUM: u64 = 50_000;

/// One log on a disk that answers at once.
struct Log {
    commit: GroupCommit,
    len: u64,
    /// Where the log's own file ends.
    written: u64,
}

impl Log {
    fn new() -> Self {
        let replay = Replay::read(&MemoryDisk::new()).unwrap();
        let commit = GroupCommit::open(GroupCommitConfig::new(1), replay, &mut Vec::new());
        Self {
            commit,
            len: 0,
            written: 0,
        }
    }

    /// Lets `ticks` pass and appends `len` bytes; whether they went to the redo file.
    fn is_gathered(&mut self, ticks: u32, len: u64) -> bool {
        let mut out = Vec::new();
        (0..ticks).for_each(|_| self.commit.tick(&mut out));
        let op = DiskOp::Write {
            path: DiskPath::new("p/prepares.wal").unwrap(),
            offset: self.len,
            data: vec![Chunk::from(vec![7; len as usize])],
            sync: true,
        };
        let (queue, token) = (QueueId(1), self.len);
        self.len += len;
        self.commit
            .submit(DiskRequest { queue, token, op }, &mut out);
        let is_gathered = out.is_empty();
        self.commit.flush(&mut out);
        while !out.is_empty() {
            let DiskRequest { queue, token, op } = out.remove(0);
            if let DiskOp::Write {
                path, offset, data, ..
            } = op
                && path.name() == "prepares.wal"
            {
                self.written = offset + Chunk::total(&data);
            }
            let result = Ok(DiskReply::Done);
            let done = DiskCompletion {
                queue,
                token,
                result,
            };
            self.commit.complete(done, &mut out);
            self.commit.flush(&mut out);
        }
        assert!(self.commit.next_answer().unwrap().result.is_ok());
        is_gathered
    }

    /// How many of so many medium writes, one every `ticks`, are gathered.
    fn gathered_of(&mut self, writes: usize, ticks: u32) -> usize {
        (0..writes)
            .filter(|_| self.is_gathered(ticks, MEDIUM))
            .count()
    }
}

#[test]
fn a_megabyte_a_second_is_always_gathered() {
    assert_eq!(Log::new().gathered_of(1_000, 5), 1_000);
}

#[test]
fn a_pause_of_any_length_allows_a_burst_of_one_redo_file() {
    let mut log = Log::new();
    assert!(log.is_gathered(100_000, MEDIUM));
    assert_eq!(1 + log.gathered_of(1_000, 0) as u64, (8 << 20) / MEDIUM);
}

#[test]
fn a_sustained_load_above_the_allowance_is_written_once_until_it_eases() {
    let mut log = Log::new();
    log.gathered_of(300, 1);
    assert_eq!(log.gathered_of(1_000, 1), 0);
    assert!(
        log.is_gathered(0, 16 << 10),
        "small writes need no allowance"
    );
    assert_eq!(log.gathered_of(100, 5), 100);
}

#[test]
fn the_small_sends_of_many_producers_to_one_log_are_gathered_without_an_allowance() {
    let mut log = Log::new();
    log.gathered_of(300, 0);
    assert!((0..1_000).all(|_| log.is_gathered(0, 64 * 620)));
    assert!(!log.is_gathered(0, MEDIUM));
}

#[test]
fn writes_that_are_too_large_to_gather_leave_the_allowance_to_others() {
    let mut log = Log::new();
    assert!((0..20).all(|_| !log.is_gathered(0, 1 << 20)));
    assert!(log.is_gathered(0, MEDIUM));
}

#[test]
fn no_more_than_the_limit_is_in_the_redo_files_alone() {
    const LIMIT: u64 = 160_000;
    let mut log = Log::new();
    log.commit.limit_deferred_bytes(LIMIT);
    for _ in 0..100 {
        assert!(log.is_gathered(1, 10_000));
        assert!(log.len - log.written <= LIMIT);
    }
    assert!(!log.is_gathered(100, MEDIUM), "an epoch could not hold two");
}
