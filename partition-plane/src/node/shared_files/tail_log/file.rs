//! One file of the tail log: appends to it, syncs it, rewrites it without its covered records, and
//! removes it.
//!
//! No byte of a file is overwritten in place, so a torn write cannot damage earlier records. Each
//! write is one *batch* of records, and names the length that was synced before it, by which a
//! restart distinguishes damage from a torn write.

use std::collections::BTreeMap;

use biplane_journal::retry::Backoff;
use biplane_journal::{
    Chunk, DiskCompletion, DiskErrorKind, DiskOp, DiskPath, DiskRequest, QueueId,
};

use crate::config::limits::Limits;
use crate::config::options::RecoveryOptions;
use crate::format::paths;
use crate::format::removal::{self, RemovalReason};
use crate::format::tail_log::{self, Content, Damage, Incarnation, Name, Record};
use crate::node::disk::queues::Queues;
use crate::node::io::{Output, Outputs};
use crate::recovery::tail_log::log_quarantined;

/// The log has three queues, so that no write waits for a sync, and neither waits for a rewrite or
/// a removal. They take the ids that a partition would use for other background work.
const WRITES: QueueId = Queues::SHARED.background();
const SYNCS: QueueId = Queues::SHARED.early_sync();
pub(super) const MAINTENANCE: QueueId = Queues::SHARED.removal();
pub(super) const QUEUES: [QueueId; 3] = [WRITES, SYNCS, MAINTENANCE];

/// The length that the manifest lists while a rewrite may have replaced the file. It says only that
/// the file begins with an intact batch.
const ANY_LEN: u64 = 1;

/// The parts of the plane's context that the tail log borrows for one call.
pub(crate) struct TailContext<'a> {
    pub(crate) now: u64,
    /// The random seed of this boot, from which the names of new files are derived.
    pub(crate) seed: u64,
    pub(crate) limits: &'a Limits,
    pub(crate) options: &'a RecoveryOptions,
    /// Whether the node is stopping or frozen.
    pub(crate) is_closed_to_writes: bool,
    pub(crate) is_disk_full: bool,
    /// Whether the feature level allows the manifest.
    pub(crate) lists_required_files: bool,
    /// The plane's counter of disk tokens.
    pub(crate) tokens: &'a mut u64,
    pub(crate) out: &'a mut Outputs,
}

impl TailContext<'_> {
    pub(super) fn submit(&mut self, queue: QueueId, op: DiskOp) -> u64 {
        *self.tokens += 1;
        let token = *self.tokens;
        let request = DiskRequest { queue, token, op };
        self.out.push(Output::Disk(request));
        token
    }
}

/// The stage of a file's life cycle. Only an open file accepts records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileState {
    Open,
    /// The file accepts no more records.
    Sealed,
    /// A write has failed. The earlier writes can still be synced.
    WriteFailed,
    /// A sync has failed. A second sync would succeed, but would not prove that the data is on
    /// disk.
    SyncFailed,
    Removed,
}

/// A point in a file, in records and in bytes.
#[derive(Debug, Clone, Copy, Default)]
struct FilePosition {
    /// The number of records that this process had appended up to that point.
    records: u64,
    len: u64,
}

/// A disk request other than an append. A file has at most one in flight.
#[derive(Debug, Clone, Copy)]
enum Task {
    Sync(FilePosition),
    /// The sync of the folder. A file's first sync counts only once its name is durable too.
    SyncName(FilePosition),
    /// Replaces the file with one of `len` bytes, of which `record_bytes` are records.
    Rewrite {
        record_bytes: u64,
        len: u64,
    },
    Remove,
    /// The sync of the folder after the removal.
    SyncRemoval,
}

#[derive(Debug)]
pub(super) struct File {
    name: Name,
    path: DiskPath,
    state: FileState,
    /// Whether an earlier process wrote the file, and its removal has not begun.
    is_from_earlier_run: bool,
    damage: Option<Damage>,
    /// Whether the file must stay unchanged, even if all its records are covered.
    is_pinned: bool,
    /// Whether a rewrite waits until the manifest lists no length that the new content may lack.
    is_rewrite_due: bool,
    /// The tick at which the file was created, rewritten or first seen.
    since: Option<u64>,
    /// The *live* records: those that are not covered. They share their prepares with the groups.
    live: BTreeMap<Incarnation, Vec<Record>>,
    live_bytes: u64,
    /// The size of all records in the file, including the covered ones.
    bytes: u64,
    /// The records of the next write.
    buffer: Vec<Record>,
    appended: u64,
    written: FilePosition,
    synced: FilePosition,
    /// Whether a batch must follow, even an empty one, to name the new synced length. Until then,
    /// damage would be mistaken for a torn write.
    needs_length_batch: bool,
    /// The tick at which the last write began.
    written_at: u64,
    /// The write in flight: its token, and where it ends.
    write: Option<(u64, FilePosition)>,
    task: Option<(u64, Task)>,
    backoff: Backoff,
}

impl File {
    pub(super) fn new(name: Name) -> Self {
        Self {
            name,
            path: name.path(),
            state: FileState::Open,
            is_from_earlier_run: false,
            damage: None,
            is_pinned: false,
            is_rewrite_due: false,
            since: None,
            live: BTreeMap::new(),
            live_bytes: 0,
            bytes: 0,
            buffer: Vec::new(),
            appended: 0,
            written: FilePosition::default(),
            synced: FilePosition::default(),
            needs_length_batch: false,
            written_at: 0,
            write: None,
            task: None,
            backoff: Backoff::default(),
        }
    }

    /// Takes over a file that an earlier process wrote, with its decoded `content`, and closes it
    /// to new records.
    pub(super) fn found(name: Name, content: Content) -> Self {
        let mut file = Self::new(name);
        content.records.into_iter().for_each(|it| file.keep(it));
        file.is_from_earlier_run = true;
        file.damage = content.damage;
        file.synced.len = content.synced_len;
        file.seal();
        file
    }

    pub(super) fn is_from_earlier_run(&self) -> bool {
        self.is_from_earlier_run
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.damage.is_some()
    }

    pub(super) fn has_live_records(&self) -> bool {
        !self.live.is_empty()
    }

    pub(super) fn pin(&mut self, is_pinned: bool) {
        self.is_pinned = is_pinned;
    }

    fn is_needed(&self) -> bool {
        self.has_live_records() || self.is_pinned
    }

    /// Returns the length that the manifest may list, or `None` if the file may not exist after a
    /// crash.
    pub(super) fn guaranteed_len(&self) -> Option<u64> {
        Some(self.synced.len).filter(|len| *len > 0 && self.is_needed())
    }

    pub(super) fn is_open(&self) -> bool {
        self.state == FileState::Open
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self.state, FileState::WriteFailed | FileState::SyncFailed)
    }

    pub(super) fn is_removed(&self) -> bool {
        self.state == FileState::Removed
    }

    pub(super) fn is_rewriting(&self) -> bool {
        self.is_rewrite_due || matches!(self.task, Some((_, Task::Rewrite { .. })))
    }

    fn is_idle(&self) -> bool {
        self.write.is_none() && self.task.is_none()
    }

    /// Whether a graceful stop need not wait for this file. A file of covered records that cannot
    /// be removed is harmless. `is_stuck` says that the manifest prevents its removal.
    pub(super) fn is_quiescent(&self, is_stuck: bool) -> bool {
        self.is_idle() && (self.is_needed() || is_stuck || self.backoff.failures() > 0)
    }

    pub(super) fn age(&self, now: u64) -> u64 {
        self.since.map_or(0, |since| now - since)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn covered_bytes(&self) -> u64 {
        self.bytes - self.live_bytes
    }

    pub(super) fn appended(&self) -> u64 {
        self.appended
    }

    /// Whether the first `records` records would survive if the process were killed.
    pub(super) fn has_written(&self, records: u64) -> bool {
        self.has_synced(records)
            || self.written.records >= records && self.state != FileState::SyncFailed
    }

    /// Whether the first `records` records would survive a power cut, or are no longer needed.
    pub(super) fn has_synced(&self, records: u64) -> bool {
        self.synced.records >= records || self.live.is_empty()
    }

    /// Closes the file to new records.
    pub(super) fn seal(&mut self) {
        if self.is_open() {
            self.state = FileState::Sealed;
        }
    }

    pub(super) fn append(&mut self, record: Record) {
        self.buffer.push(record.clone());
        self.appended += 1;
        self.keep(record);
    }

    fn keep(&mut self, record: Record) {
        self.bytes += record.size();
        self.live_bytes += record.size();
        let own = self.live.entry(record.incarnation()).or_default();
        own.push(record);
    }

    /// Marks a partition's records up to `serial` as covered.
    pub(super) fn cover(&mut self, incarnation: Incarnation, serial: u64) {
        let Some(own) = self.live.get_mut(&incarnation) else {
            return;
        };
        let covered = own.extract_if(.., |record| record.serial <= serial);
        self.live_bytes -= covered.map(|record| record.size()).sum::<u64>();
        if own.is_empty() {
            self.live.remove(&incarnation);
        }
    }

    /// Writes the appended records, starts a due rewrite, or removes a file whose records are all
    /// covered. `listed` is the file's length in the manifest.
    pub(super) fn tick(&mut self, listed: Option<u64>, cx: &mut TailContext<'_>) {
        self.since.get_or_insert(cx.now);
        self.is_rewrite_due &= self.has_live_records() && !self.is_pinned;
        if !self.is_needed() {
            self.seal();
            // The manifest must drop the file first, or a restart would report it as missing.
            if listed.is_none() {
                self.remove(cx);
            }
        } else if !self.is_rewrite_due {
            self.write(cx);
            self.sync_last_batch(cx);
        } else if listed <= Some(ANY_LEN) && self.is_idle() {
            self.rewrite(cx);
        }
    }

    fn write(&mut self, cx: &mut TailContext<'_>) {
        let has_batch = !self.buffer.is_empty() || self.needs_length_batch && !cx.is_disk_full;
        if !has_batch || self.write.is_some() || self.has_failed() {
            return;
        }
        self.needs_length_batch = false;
        self.written_at = cx.now;
        let position = self.written.len;
        let records = std::mem::take(&mut self.buffer);
        let batch = self
            .name
            .encode_records(position, self.synced.len, &records);
        let end = FilePosition {
            records: self.appended,
            len: position + batch.len() as u64,
        };
        let write = paths::write(self.path.clone(), position, vec![Chunk::from(batch)], false);
        self.write = Some((cx.submit(WRITES, write), end));
    }

    /// Syncs the written records, unless a sync is in flight.
    pub(super) fn sync(&mut self, cx: &mut TailContext<'_>) {
        if !self.has_synced(self.written.records) {
            self.begin_sync(cx);
        }
    }

    /// Syncs the empty batch that follows the last sync, once the file has been idle for a sync
    /// delay. The manifest then covers every byte of an idle file.
    fn sync_last_batch(&mut self, cx: &mut TailContext<'_>) {
        if cx.lists_required_files
            && self.written.len > self.synced.len
            && cx.now >= self.written_at + cx.options.sync_delay_ticks
            && !self.has_failed()
        {
            self.begin_sync(cx);
        }
    }

    fn begin_sync(&mut self, cx: &mut TailContext<'_>) {
        if self.task.is_none() && !self.is_rewrite_due && self.state != FileState::SyncFailed {
            let path = self.path.clone();
            let token = cx.submit(SYNCS, DiskOp::Sync { path });
            self.task = Some((token, Task::Sync(self.written)));
        }
    }

    pub(super) fn may_rewrite(&self, now: u64) -> bool {
        let is_finished = !self.is_open() && self.has_synced(self.appended) || self.has_failed();
        let may_change = self.has_live_records() && !self.is_pinned && !self.is_damaged();
        is_finished && may_change && self.is_idle() && self.backoff.is_over(now)
    }

    /// Lowers the guaranteed length. The rewrite starts once the manifest lists the lower length.
    pub(super) fn begin_rewrite(&mut self) {
        self.is_rewrite_due = true;
        self.needs_length_batch = false;
        self.synced.len = self.synced.len.min(ANY_LEN);
        self.written.len = self.synced.len;
    }

    /// Replaces the file with a synced one that has only the uncovered records.
    fn rewrite(&mut self, cx: &mut TailContext<'_>) {
        self.is_rewrite_due = false;
        self.buffer = Vec::new();
        let content = self.name.encode_file(self.live.values().flatten());
        let task = Task::Rewrite {
            record_bytes: self.live_bytes,
            len: content.len() as u64,
        };
        let token = cx.submit(
            MAINTENANCE,
            RemovalReason::Covered.replace(self.path.clone(), content),
        );
        self.task = Some((token, task));
    }

    /// Whether the file is renamed instead of removed, because damage has hidden some of its
    /// records.
    fn needs_quarantine(&self) -> bool {
        // `Cut(0)` is a file that was truncated to nothing.
        !matches!(self.damage, None | Some(Damage::Missing | Damage::Cut(0)))
    }

    fn remove(&mut self, cx: &mut TailContext<'_>) {
        if self.is_idle() && self.backoff.is_over(cx.now) {
            // From here on nothing may pin the file, because the manifest must not list it again.
            self.is_from_earlier_run = false;
            // An interrupted rewrite may have left this temporary file, so it is removed too.
            let draft = self.path.with_suffix(".tmp").expect("letters and a dot");
            cx.submit(MAINTENANCE, removal::discard(draft));
            let removal = if self.needs_quarantine() {
                RemovalReason::Damaged.move_away(self.path.clone(), self.name.quarantine_path())
            } else {
                RemovalReason::Covered.remove_file(self.path.clone())
            };
            self.task = Some((cx.submit(MAINTENANCE, removal), Task::Remove));
        }
    }

    /// Handles a disk completion, and ignores it unless it belongs to this file.
    pub(super) fn complete(&mut self, done: &DiskCompletion, cx: &mut TailContext<'_>) {
        if let Some((_, end)) = self.write.take_if(|(token, _)| *token == done.token) {
            match done.result {
                Ok(_) => self.written = end,
                Err(_) if self.has_failed() => {}
                Err(_) => self.state = FileState::WriteFailed,
            }
        } else if let Some((_, task)) = self.task.take_if(|(token, _)| *token == done.token) {
            match &done.result {
                Ok(_) => self.finish(task, cx),
                // The file is already gone if the rename is repeated because the sync after it has
                // failed.
                Err(error)
                    if matches!(task, Task::Remove) && error.kind == DiskErrorKind::NotFound =>
                {
                    return self.finish(task, cx);
                }
                Err(_) => self.fail(task, cx),
            }
        } else {
            return;
        }
        if let Err(error) = &done.result
            && self.backoff.failures().max(1).is_power_of_two()
        {
            tracing::warn!(%error, "a request of the tail log failed");
        }
    }

    fn fail(&mut self, task: Task, cx: &TailContext<'_>) {
        let is_sync = matches!(task, Task::Sync(_) | Task::SyncName(_));
        // After a failed rewrite, the path may name either the old or the new file.
        if is_sync || self.has_failed() {
            self.state = FileState::SyncFailed;
        }
        if !is_sync {
            self.backoff.fail(cx.now, cx.limits.disk_backoff());
        }
    }

    fn finish(&mut self, task: Task, cx: &mut TailContext<'_>) {
        let mut sync_folder = |queue| cx.submit(queue, paths::sync_dir(tail_log::folder()));
        match task {
            Task::Sync(end) if self.synced.len == 0 => {
                self.task = Some((sync_folder(SYNCS), Task::SyncName(end)));
            }
            Task::Sync(end) | Task::SyncName(end) => {
                self.needs_length_batch |= end.records > self.synced.records;
                self.synced = end;
            }
            Task::Rewrite { record_bytes, len } => {
                self.state = FileState::Sealed;
                self.since = None;
                self.bytes = record_bytes;
                self.synced.len = len;
                self.synced.records = self.appended;
                self.backoff.succeed();
            }
            Task::Remove => self.task = Some((sync_folder(MAINTENANCE), Task::SyncRemoval)),
            Task::SyncRemoval => {
                self.state = FileState::Removed;
                if self.needs_quarantine() {
                    log_quarantined(&self.name.quarantine_path());
                }
            }
        }
    }
}
