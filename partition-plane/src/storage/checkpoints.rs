//! Keeping the checkpoint of a partition whose log is in memory in step with its segments.
//!
//! The checkpoint trails the applied op: it is the last op whose messages are written. The entry of
//! a flush goes ahead of its messages in the same queue, so a kill loses no flush that was
//! complete. Entries are not synced, and no reply waits for them. A sync round makes them durable
//! before it records the end of the segments, and replaces a file that is long or whose write
//! failed.

use std::collections::{BTreeSet, VecDeque};

use biplane_journal::{Chunk, DiskCompletion, DiskOp};
use biplane_wire::{Op, PrepareHeader};

use crate::format::checkpoint::{CHECKPOINTS_FILE, Checkpoint};
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::marker::Marker;
use crate::format::paths::{self, INSTALL_MARK};
use crate::format::removal;
use crate::log::partition::Partition;
use crate::log::resident::Resident;
use crate::log::state::OffsetChange;
use crate::node::context::{Context, while_busy};
use crate::node::queues;

/// Length beyond that of a full entry from which on a sync round replaces the file. A start reads
/// the file of every partition whole, and one block costs it no more than one entry.
const SURPLUS_BYTES: u64 = 4 << 10;
/// Bytes of one consumer offset in an entry.
const OFFSET_BYTES: u64 = 16;

/// The checkpoint of one group, and its file.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// `None` without a position, and where there is a prepare log or no peer.
    state: Option<Box<Checkpoint>>,
    /// If the file lacks the state: the consumer offsets that changed since its last entry.
    unwritten: Option<BTreeSet<ConsumerKey>>,
    /// The op of the entry that went ahead of a flush, while it is the last of the file.
    announced: Option<Op>,
    file: File,
    len: u64,
    is_unsynced: bool,
    /// The state has a new position, which makes an install that was cut short final.
    ends_install: bool,
    /// The node stops, and the log is not saved yet.
    owes_stop: bool,
    requests: Vec<u64>,
    /// The appends among them, each with the tick at which it began.
    appends: VecDeque<(u64, u64)>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum File {
    #[default]
    Intact,
    /// The folder is of an older release, which wrote none.
    Absent,
    /// No entry can follow the last one.
    Broken,
    Replacing,
}

impl Checkpoints {
    /// Of a file that ends with `state`; `len` is `None` if there is no file.
    pub(crate) fn new(state: Option<Checkpoint>, len: Option<u64>, is_unsynced: bool) -> Self {
        Self {
            file: match (&state, len) {
                (None, None) => File::Absent,
                _ => File::Intact,
            },
            state: state.map(Box::new),
            len: len.unwrap_or(0),
            is_unsynced,
            ..Self::default()
        }
    }

    /// Whether the replica lacks a position because an older release wrote its folder.
    pub(crate) fn is_absent(&self) -> bool {
        self.file == File::Absent
    }

    pub(super) fn wake(&self, part: &Partition) -> u64 {
        let is_behind = |it: &Checkpoint| it.op < part.replica.commit_min();
        while_busy(self.unwritten.is_some() || self.state.as_deref().is_some_and(is_behind))
    }

    /// Whether no request is under way.
    pub(super) fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// Whether only a sync round can bring the file up to date.
    pub(super) fn is_broken(&self) -> bool {
        self.file == File::Broken
    }

    /// Whether a write of the file has failed, and a start would not find the entries since.
    pub(super) fn lacks_entries(&self) -> bool {
        self.is_broken() && !self.ends_install
    }

    /// The tick at which the oldest append began that is under way.
    pub(super) fn writing_since(&self) -> Option<u64> {
        self.appends.front().map(|(_, tick)| *tick)
    }

    /// Whether the state is not durable yet.
    pub(crate) fn needs_sync(&self) -> bool {
        self.is_unsynced || self.unwritten.is_some()
    }

    pub(super) fn owes_stop(&self) -> bool {
        self.owes_stop
    }

    /// The node is about to stop.
    pub(crate) fn begin_stop(&mut self) {
        self.owes_stop = self.state.is_some();
    }

    /// Moves on to the last op whose messages are in the segments; whether an entry was appended.
    pub(super) fn follow(&mut self, part: &mut Partition, cx: &mut Context) -> bool {
        let written = part.resident_on_disk().checked_sub(1);
        let newest = written.map(|at| &part.state.resident[at]);
        if let (Some(state), Some(newest)) = (&mut self.state, newest)
            && newest.op > state.op
        {
            state.set_prepare(newest.message.header());
            state.dropped_below = applied_drop(newest, part);
            state.next_offset = part.segments.next_offset();
            (state.prepares, state.is_member) = (Vec::new(), false);
            note_views(state, part);
            let (changes, keys) = (
                &mut part.state.offset_changes,
                self.unwritten.get_or_insert_default(),
            );
            for change in changes.drain(..changes.partition_point(|it| it.op <= state.op)) {
                fold(&change, state, keys);
            }
        }
        let is_announced = self.state.as_ref().map(|it| it.op) == self.announced;
        self.unwritten
            .take_if(|_| is_announced && self.file == File::Intact);
        self.append(part, cx)
    }

    /// Appends the entry of a flush that will end at offset `end`. A start takes it only if the
    /// segments reach that far.
    pub(super) fn announce(&mut self, end: u64, part: &mut Partition, cx: &mut Context) {
        self.follow(part, cx);
        let Some(state) = self.state.as_ref().filter(|_| self.file == File::Intact) else {
            return;
        };
        let resident = &part.state.resident;
        let last = &resident[resident.partition_point(|it| it.next_offset <= end) - 1];
        let mut next = Checkpoint {
            view: state.view,
            generation: state.generation,
            next_offset: end,
            ..Checkpoint::default()
        };
        next.set_prepare(last.message.header());
        next.dropped_below = applied_drop(last, part);
        note_views(&mut next, part);
        let (changes, mut keys) = (part.state.offset_changes.iter(), BTreeSet::new());
        changes
            .take_while(|it| it.op <= last.op)
            .for_each(|it| fold(it, &mut next, &mut keys));
        self.write(
            next.encode_changes(keys.iter(), part.spec.created_revision),
            part,
            cx,
        );
        self.announced = Some(next.op);
    }

    /// Saves the log above the checkpoint, once all that was applied is written.
    pub(super) fn stop(&mut self, part: &mut Partition, cx: &mut Context) {
        self.owes_stop = false;
        self.follow(part, cx);
        let (Some(state), mut log) = (&mut self.state, part.replica.suspend()) else {
            return;
        };
        if state.op != part.replica.commit_min() {
            (log.prepares, log.is_member) = (Vec::new(), false);
        }
        // Thousands of idle partitions stop where they started, and need no write.
        let is_same = state.is_member && log.is_member && self.len > 0;
        if !is_same || !state.prepares.is_empty() || !log.prepares.is_empty() {
            (state.view, state.log_view) = (log.view, log.log_view);
            (state.prepares, state.is_member) = (log.prepares, log.is_member);
            self.unwritten.get_or_insert_default();
            self.append(part, cx);
        }
    }

    fn append(&mut self, part: &Partition, cx: &mut Context) -> bool {
        let keys = self.unwritten.take_if(|_| self.file == File::Intact);
        let (Some(state), Some(keys)) = (&self.state, keys) else {
            return false;
        };
        let entry = state.encode_changes(keys.iter(), part.spec.created_revision);
        self.write(entry, part, cx);
        true
    }

    fn write(&mut self, entry: Vec<u8>, part: &Partition, cx: &mut Context) {
        self.announced = None;
        let (path, offset) = (part.paths.file(CHECKPOINTS_FILE), self.len);
        (self.len, self.is_unsynced) = (offset + entry.len() as u64, true);
        let write = paths::write(path, offset, vec![Chunk::from(entry)], false);
        let token = cx.submit(part.queues.files(), write);
        self.requests.push(token);
        self.appends.push_back((token, cx.now));
    }

    /// The state in memory, after a purge or an install, is that of `op`. The step that records it
    /// has to be durable before the group writes anything else.
    pub(crate) fn restart_at(
        &mut self,
        op: Op,
        prepare: Option<&PrepareHeader>,
        generation: u64,
        part: &mut Partition,
    ) -> DiskOp {
        let entry = self.take_state(op, prepare, generation, part);
        (self.file, self.len, self.is_unsynced) = (File::Intact, entry.len() as u64, false);
        paths::replace(part.paths.file(CHECKPOINTS_FILE), entry)
    }

    /// The state, which is all written, has become that of the applied op without any change.
    pub(crate) fn rebase(&mut self, generation: u64, part: &mut Partition) {
        self.take_state(part.replica.commit_min(), None, generation, part);
        (self.file, self.ends_install) = (File::Broken, true);
    }

    /// Takes the state in memory for that of `op`; its full entry.
    fn take_state(
        &mut self,
        op: Op,
        prepare: Option<&PrepareHeader>,
        generation: u64,
        part: &mut Partition,
    ) -> Vec<u8> {
        let mut state = Checkpoint {
            view: self.state.as_ref().map(|it| it.view).unwrap_or_default(),
            op,
            identity: part.replica.applied_identity().unwrap_or_default(),
            generation,
            next_offset: part.segments.next_offset(),
            offsets: part.state.offsets.committed_all().into_iter().collect(),
            ..Checkpoint::default()
        };
        if let Some(header) = prepare.or(part.replica.suspend().applied.as_ref()) {
            state.set_prepare(header);
        }
        note_views(&mut state, part);
        part.state.offset_changes.clear();
        (self.unwritten, self.announced) = (None, None);
        let state = self.state.insert(Box::new(state));
        state.encode_full(part.spec.created_revision)
    }

    /// At the start of a sync round that has to replace the file: the entry that the round will
    /// make valid for good.
    pub(super) fn base(&self, part: &Partition) -> Option<Vec<u8>> {
        let state = self.state.as_ref()?;
        let is_long = self.len > SURPLUS_BYTES + 4 * OFFSET_BYTES * state.offsets.len() as u64;
        (is_long || self.is_broken()).then(|| state.encode_full(part.spec.created_revision))
    }

    /// Makes the entries durable, after the round's messages are; the request to wait for.
    pub(super) fn sync(
        &mut self,
        base: Option<Vec<u8>>,
        part: &Partition,
        cx: &mut Context,
    ) -> Option<u64> {
        self.append(part, cx);
        let path = part.paths.file(CHECKPOINTS_FILE);
        let step = match (&self.state, base) {
            (Some(state), Some(mut bytes)) => {
                let newest = state.encode_full(part.spec.created_revision);
                if newest != bytes {
                    bytes.extend(newest);
                }
                if self.is_unsynced {
                    // A full disk refuses the new file, and the old entries must last all the same.
                    cx.submit(part.queues.files(), DiskOp::Sync { path: path.clone() });
                }
                (self.file, self.len, self.unwritten) = (File::Replacing, bytes.len() as u64, None);
                self.announced = None;
                paths::replace(path, bytes)
            }
            (Some(_), None) if self.is_unsynced => DiskOp::Sync { path },
            _ => return None,
        };
        self.is_unsynced = false;
        self.requests.push(cx.submit(part.queues.files(), step));
        self.requests.last().copied()
    }

    /// The last steps of a sync round whose checkpoint is durable.
    pub(super) fn closing_steps(&self, part: &Partition) -> Vec<DiskOp> {
        let steps = [
            removal::discard(part.paths.file(INSTALL_MARK)),
            part.paths.sync_dir(),
        ];
        steps.into_iter().filter(|_| self.ends_install).collect()
    }

    /// Those steps are done.
    pub(super) fn on_round_closed(&mut self) {
        self.ends_install &= self.file != File::Intact;
    }

    /// A completion that may be of this file.
    pub(crate) fn complete(&mut self, done: &DiskCompletion, part: &Partition) {
        if !queues::take_token(&mut self.requests, done.token) {
            return;
        }
        self.appends.retain(|(token, _)| *token != done.token);
        if let Err(error) = &done.result {
            tracing::debug!(group = %part.id(), %error, "a checkpoint was not written");
            self.file = File::Broken;
        } else if self.file == File::Replacing && self.requests.is_empty() {
            self.file = File::Intact;
        }
    }
}

fn fold(change: &OffsetChange, state: &mut Checkpoint, keys: &mut BTreeSet<ConsumerKey>) {
    keys.insert(change.key);
    match change.offset {
        Some(offset) => state.offsets.insert(change.key, offset),
        None => state.offsets.remove(&change.key),
    };
}

fn note_views(state: &mut Checkpoint, part: &Partition) {
    state.view = (part.replica.view_of_checkpoint(state.op)).unwrap_or(state.view);
    state.log_view = part.replica.status().log_view;
}

/// The offset of a drop marker that nothing has voided or held back.
fn applied_drop(entry: &Resident, part: &Partition) -> Option<u64> {
    let Marker::Drop { below } = Marker::of(entry.message.header(), entry.message.body())? else {
        return None;
    };
    (entry.op > part.state.void_through && below <= part.state.drops.applied).then_some(below)
}
