//! Group commit across files: many small synced writes of many logs share one sync.
//!
//! A node has a prepare log per partition, and a sync of one file makes nothing else durable. So
//! small synced writes do not go to their files first: they are appended to a redo file as one
//! batch, with one write and one sync, and complete with that batch. Their own files follow later,
//! in few large writes.
//!
//! ```text
//!   Write{sync} of log A ─┐                       ┌─ redo.0 ─┐   later: A, B, C written
//!   Write{sync} of log B ─┼─► gather ─► one batch ┤          ├─► and synced, the epoch is
//!   Write{sync} of log C ─┘    one write+sync     └─ redo.1 ─┘   retired, its file reused
//! ```
//!
//! This state machine sits between the planes and the disk and keeps the contract of [`DiskOp`]: a
//! plane cannot tell it from a disk that is quick at syncing. Two redo files alternate, and each
//! use of one is an *epoch*. When its file is full, the next epoch begins in the other one, and the
//! writes of the old epoch are written to their own files. Once those are synced and a batch of the
//! new epoch records that, the old epoch is *retired*: nothing of it will be written again.
//!
//! After a crash, [`Replay::read`] finds the batches of every epoch that was not retired, and
//! [`Replay::view`] shows the files as they would be with those writes in place. Recovery reads
//! through that view, and [`GroupCommit::open`] puts the writes in place before anything else
//! touches these files.
//!
//! A replay must never put an old write over newer data. So an operation that renames, removes,
//! replaces, cuts or reads a file, or overwrites part of it, waits until the epochs that hold
//! writes of it are retired. Such operations are rare.
//!
//! A log may submit the rows of its witness right after their records. A batch counts whole or not
//! at all, so both can share one. If they cannot, the rows wait for the records, and fail with
//! them.
//!
//! On a full disk, a batch or a log's write is retried until there is free space, and does not
//! complete before then. Any other failure is passed on.
//!
//! A batch carries a checksum seeded with a number drawn for the life of the process. The number
//! never leaves the node, so no payload can pass for a batch.
//!
//! A last batch that is damaged on the medium looks like one that a crash interrupted, and only a
//! second sync could tell them apart. So each batch is written twice in its one write, and either
//! copy is enough.

mod format;
mod machine;
mod marker;
mod mirror;
mod replay;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use self::format::{BLOCK_BYTES, file_len_min};
use self::marker::Marker;
use crate::disk::{Chunk, DiskCompletion, DiskOp, DiskRequest, QueueId};
use crate::path::DiskPath;

pub use self::mirror::{MirrorContent, Mirrors};
pub use self::replay::{Overlay, Replay, ReplayError, ReplayedView};

/// Bytes of one redo file by default.
pub(crate) const REDO_FILE_BYTES_DEFAULT: u64 = 8 << 20;

/// Largest write that is gathered, in bytes: a cloud volume takes longer for the two more copies
/// of a larger one than for a sync of its own.
pub(crate) const GATHERED_BYTES_MAX: u64 = 256 << 10;
/// A write of up to this many bytes is always gathered.
const SMALL_BYTES: u64 = 16 << 10;
/// With at most this many bytes in flight, the logs wait for the disk's latency and not for its
/// rate. A write that stays within that is gathered without an allowance.
const LIGHT_LOAD_BYTES: u64 = 48 << 10;

/// The allowance for larger writes grows by 1 MB a second, up to the size of a redo file.
const ALLOWANCE_BYTES_PER_TICK: u64 = 10_000;

/// The disk queues of the redo files and of the write-back. No plane uses these ids.
const QUEUE_REDO: QueueId = QueueId(0b11 << 62);
const QUEUE_FILES: QueueId = QueueId((0b11 << 62) | 1);
/// The queues of a node without peers: two for each of its mirrors, and those of its write-back.
const MIRROR_QUEUES: Range<u64> = QUEUE_REDO.0 + 2..QUEUE_REDO.0 + 6;
const WRITE_BACK_QUEUES: Range<u64> = MIRROR_QUEUES.end..QUEUE_REDO.0 + (1 << 16);

/// Ticks between attempts to write an epoch's files after a failure.
const RETRY_TICKS: u64 = 10;

/// Files whose synced writes are gathered: prepare logs, which are not read while they are open.
const GATHERED_NAME: &str = "prepares.wal";
/// Their witnesses, whose synced writes are gathered too.
const WITNESS_NAME: &str = "prepares.witness";

/// The sizes of the redo files and of gathered writes, and the salt of the checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupCommitConfig {
    /// Bytes of each redo file; more if the largest write and its copy need that.
    pub file_bytes: u64,
    /// Largest write that is gathered, in bytes.
    pub gathered_bytes_max: u64,
    /// A random number that is drawn anew at every start and kept secret.
    pub salt: u64,
}

impl GroupCommitConfig {
    /// The sizes a node uses.
    #[must_use]
    pub fn new(salt: u64) -> Self {
        Self {
            file_bytes: REDO_FILE_BYTES_DEFAULT,
            gathered_bytes_max: GATHERED_BYTES_MAX,
            salt,
        }
    }

    /// Sizes with which files fill up after a few writes.
    #[must_use]
    pub fn tiny(salt: u64) -> Self {
        Self {
            file_bytes: 16 * BLOCK_BYTES,
            gathered_bytes_max: 2 * BLOCK_BYTES,
            salt,
        }
    }
}

/// Whether the redo files exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Files {
    /// Not yet, or no more.
    Absent,
    /// The files of an earlier process are being replayed and removed.
    Removing,
    /// They are being created.
    Creating,
    /// Ready to be written.
    Ready,
    /// They cannot be created, so every write is synced in its own file.
    Off,
    /// A batch could not be written: what the files hold is unknown.
    Failed,
}

/// Bytes to put into a file at a position, in the order of their submission.
type Writes = Vec<(u64, Vec<Chunk>)>;

/// Lets the small synced writes of many prepare logs share one sync, by way of two redo files. It
/// sits between the planes and the disk, and keeps the contract of [`DiskOp`].
#[derive(Debug)]
pub struct GroupCommit {
    config: GroupCommitConfig,
    files: Files,
    marker: Marker,
    has_file_records: bool,
    /// Number of the present epoch; its batches are in file `epoch % 2`.
    epoch: u64,
    /// Number of the next batch of the epoch, and where it goes.
    batch: u64,
    len: u64,
    /// Bytes of the epoch's entries, and how many it may have.
    entry_bytes: u64,
    entry_bytes_max: u64,
    /// Writes that wait for the next batch.
    queued: VecDeque<DiskRequest>,
    /// Bytes of writes above [`SMALL_BYTES`] that may still be gathered.
    allowance: u64,
    /// Writes in the batch that is being written. Their data has moved to `dirty`.
    writing: Option<Vec<DiskRequest>>,
    /// Writes of the present epoch, whose files do not have them yet.
    dirty: BTreeMap<DiskPath, Writes>,
    /// Writes of the epoch before.
    retiring: BTreeMap<DiskPath, Writes>,
    /// The write-back requests in flight, by token.
    flushing: BTreeMap<u64, DiskPath>,
    /// The batch or the writes of logs that failed on a full disk, and wait for their retry.
    out_of_space: Vec<DiskRequest>,
    /// The ops in flight that are submitted again if the disk is full: the batch, and the writes of
    /// logs that were not gathered.
    retryable: BTreeMap<(QueueId, u64), DiskOp>,
    /// Files whose writes failed, and when they are tried again.
    unflushed: Vec<DiskPath>,
    retry_at: u64,
    /// The last epoch whose writes are synced in their own files.
    flushed: u64,
    /// The last epoch that the batch in flight records as retired.
    retired_in_flight: u64,
    /// The last epoch that a durable batch records as retired.
    retired: u64,
    /// Old redo files, still to be removed, after a replay. The older epoch first.
    replayed: Vec<DiskPath>,
    /// The requests that cannot proceed yet, by their queue.
    waiting: BTreeMap<QueueId, VecDeque<DiskRequest>>,
    /// Requests in flight that create or remove redo files, and whether one of them failed.
    changes_left: u64,
    change_failed: bool,
    /// The completions that the caller has not fetched yet.
    answers: VecDeque<DiskCompletion>,
    /// The requests in flight of each queue. An idle queue's entry stays until the next tick, since
    /// it will probably be used again.
    in_flight: BTreeMap<QueueId, InFlight>,
    token: u64,
    now: u64,
}

/// Counts the requests in flight of one queue. Only one of the counts is above zero at a time, so
/// that the requests keep their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct InFlight {
    gathered: usize,
    direct: usize,
}

impl InFlight {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl GroupCommit {
    /// Starts by writing back what [`Replay::read`] has found. Nothing is created until it is
    /// needed.
    #[must_use]
    pub fn open(mut config: GroupCommitConfig, replay: Replay, out: &mut Vec<DiskRequest>) -> Self {
        assert!(
            config.file_bytes >= 4 * BLOCK_BYTES + config.gathered_bytes_max,
            "a file holds its head, the largest write and a note"
        );
        config.file_bytes = config
            .file_bytes
            .max(file_len_min(config.gathered_bytes_max));
        let marker = replay
            .marker()
            .map_or(Marker::Absent(0), |_| Marker::Present);
        let (writes, replayed) = replay.into_parts();
        let mut this = Self {
            config,
            files: Files::Absent,
            marker,
            has_file_records: false,
            epoch: 1,
            batch: 0,
            len: BLOCK_BYTES,
            entry_bytes: 0,
            entry_bytes_max: u64::MAX,
            queued: VecDeque::new(),
            allowance: config.file_bytes,
            writing: None,
            dirty: BTreeMap::new(),
            retiring: writes,
            flushing: BTreeMap::new(),
            out_of_space: Vec::new(),
            retryable: BTreeMap::new(),
            unflushed: Vec::new(),
            retry_at: 0,
            flushed: 0,
            retired_in_flight: 0,
            retired: 0,
            replayed,
            waiting: BTreeMap::new(),
            changes_left: 0,
            change_failed: false,
            answers: VecDeque::new(),
            in_flight: BTreeMap::new(),
            token: 0,
            now: 0,
        };
        if !this.replayed.is_empty() || marker == Marker::Present {
            this.files = Files::Removing;
            this.flush_files(out);
        }
        this
    }

    /// Keeps the writes that only the redo files have below about `bytes`. No log can be removed,
    /// and after a crash none can be written, until they are in place. So a host limits them to the
    /// space that it has left on a full disk. Call this before the first [`Self::submit`].
    pub fn limit_deferred_bytes(&mut self, bytes: u64) {
        // Two epochs may be unretired, and each must hold any write that is gathered.
        self.entry_bytes_max = (bytes / 2).max(2 * SMALL_BYTES);
        let gathered_max = &mut self.config.gathered_bytes_max;
        *gathered_max = (self.entry_bytes_max / 2).min(*gathered_max);
    }

    /// Takes a request of a plane. Call [`Self::flush`] once all that have arrived together have
    /// been handed over.
    pub fn submit(&mut self, request: DiskRequest, out: &mut Vec<DiskRequest>) {
        if let Some(requests) = self.waiting.get_mut(&request.queue) {
            requests.push_back(request);
        } else if let Some(request) = self.route(request, out) {
            self.waiting
                .entry(request.queue)
                .or_default()
                .push_back(request);
        }
    }

    /// Whether a completion is for a request of this machine's own, or for one of the mirrors.
    #[must_use]
    pub fn owns(queue: QueueId) -> bool {
        (QUEUE_REDO.0..WRITE_BACK_QUEUES.end).contains(&queue.0)
    }

    /// Whether this is a queue of the batches. All logs wait for it, so a driver gives it a
    /// thread of its own.
    #[must_use]
    pub fn is_urgent(queue: QueueId) -> bool {
        queue == QUEUE_REDO || MIRROR_QUEUES.contains(&queue.0)
    }

    /// The bytes of a write that could be gathered.
    fn gatherable_len(&self, op: &DiskOp) -> Option<u64> {
        match op {
            DiskOp::Write {
                path,
                data,
                sync: true,
                ..
            } if self.files != Files::Off
                && [GATHERED_NAME, WITNESS_NAME].contains(&path.name()) =>
            {
                Some(Chunk::total(data)).filter(|len| *len <= self.config.gathered_bytes_max)
            }
            _ => None,
        }
    }

    /// Whether to gather a write of this length. That saves a sync and costs two more copies, which
    /// only a disk with little else to write can afford for more than a few pages.
    fn is_gathered(&self, len: u64) -> bool {
        let in_flight_max = match len <= self.allowance {
            true => self.config.gathered_bytes_max,
            false => LIGHT_LOAD_BYTES,
        };
        len <= SMALL_BYTES || len + self.bytes_in_flight() <= in_flight_max
    }

    /// Charges a write to the allowance. One that is not gathered counts too, so a sustained load
    /// above the allowance makes no copies at all.
    fn spend_allowance(&mut self, len: Option<u64>) {
        let len = len.filter(|len| *len > SMALL_BYTES);
        self.allowance = self.allowance.saturating_sub(len.unwrap_or(0));
    }

    /// Bytes that logs wait for.
    fn bytes_in_flight(&self) -> u64 {
        let queued = self.queued.iter().map(|request| &request.op);
        let len = |op: &DiskOp| match op {
            DiskOp::Write { data, .. } => Chunk::total(data),
            _ => 0,
        };
        queued.chain(self.retryable.values()).map(len).sum()
    }

    /// Whether `op` must wait until no epoch holds writes of the files it touches.
    fn is_blocked(&self, op: &DiskOp) -> bool {
        // Recovery may have read these bytes from the redo file, so a sync of the log would not
        // cover them yet.
        let is_replayed = self.files == Files::Removing
            && matches!(op, DiskOp::Sync { path } if self.retiring.contains_key(path));
        is_replayed
            || self.touched(op, &self.dirty)
            || self.touched(op, &self.retiring)
            || self.queued.iter().any(|queued| conflicts(op, &queued.op))
    }

    fn touched(&self, op: &DiskOp, pending: &BTreeMap<DiskPath, Writes>) -> bool {
        if pending.is_empty() {
            return false;
        }
        match op {
            DiskOp::CreateDirs { .. } | DiskOp::SyncDir { .. } | DiskOp::Sync { .. } => false,
            DiskOp::Write {
                path, offset, data, ..
            } => pending.get(path).is_some_and(|writes| {
                let end = offset + Chunk::total(data);
                let mut ranges = writes.iter();
                ranges.any(|(at, data)| *at < end && *offset < at + Chunk::total(data))
            }),
            DiskOp::Read { path, .. }
            | DiskOp::Truncate { path, .. }
            | DiskOp::Replace { path, .. } => pending.contains_key(path),
            DiskOp::Rename { from, to } => pending
                .keys()
                .any(|path| path.is_within(from) || path.is_within(to)),
            DiskOp::Remove { path } | DiskOp::RemoveTree { path } => {
                pending.keys().any(|pending| pending.is_within(path))
            }
        }
    }
}

/// Whether `op` writes rows of a witness.
fn is_witness_write(op: &DiskOp) -> bool {
    matches!(op, DiskOp::Write { path, .. } if path.name() == WITNESS_NAME)
}

/// Whether `op` must not pass the waiting write `queued`.
fn conflicts(op: &DiskOp, queued: &DiskOp) -> bool {
    let DiskOp::Write {
        path, offset, data, ..
    } = queued
    else {
        return false;
    };
    match op {
        DiskOp::CreateDirs { .. } | DiskOp::SyncDir { .. } | DiskOp::Sync { .. } => false,
        DiskOp::Write {
            path: other,
            offset: start,
            data: bytes,
            ..
        } => {
            other == path
                && *start < offset + Chunk::total(data)
                && *offset < start + Chunk::total(bytes)
        }
        DiskOp::Rename { from, to } => path.is_within(from) || path.is_within(to),
        op => path.is_within(op.path()),
    }
}
