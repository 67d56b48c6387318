//! Keeping the checkpoint of a partition whose log is in memory in step with its segments.
//!
//! The checkpoint trails the applied op: it is the last op whose messages are written. The entry of
//! a flush goes ahead of its messages in the same queue, so a kill loses no flush that was
//! complete. Entries are not synced, and no reply waits for them. A sync round makes them durable
//! before it records the end of the segments, and replaces a file that is long or whose write
//! failed.

mod file;

use std::collections::BTreeSet;

use biplane_journal::{Chunk, DiskCompletion, DiskOp};
use biplane_wire::{Op, PrepareHeader, View};

use self::file::{Condition, File};
use crate::format::checkpoint::{Checkpoint, OpViews};
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::marker::Marker;
use crate::format::paths::INSTALL_MARK;
use crate::format::removal;
use crate::log::partition::Partition;
use crate::log::resident::Resident;
use crate::log::state::OffsetChange;
use crate::node::context::{Context, while_busy};

/// Length beyond that of a full entry from which on a sync round replaces the file. A start reads
/// the file of every partition whole, and one block costs it no more than one entry.
const SURPLUS_BYTES: u64 = 4 << 10;
/// While so many groups of a plane have unsynced messages, a busy group lets its file grow further,
/// by one to two times so many bytes. A new file costs more than all the rest of a small round.
const CROWD_GROUPS: u64 = 16;
const CROWD_BYTES: u64 = 64 << 10;
/// Bytes of one consumer offset in an entry.
const OFFSET_BYTES: u64 = 16;

/// The checkpoint of one group, and its file.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// `None` without a position, and where there is a prepare log or no peer.
    state: Option<Box<Checkpoint>>,
    /// If the file lacks the state: the consumer offsets that changed since its last entry.
    unwritten: Option<BTreeSet<ConsumerKey>>,
    /// The entry that went ahead of a flush, until the state has reached its op.
    announced: Option<(Op, Chunk)>,
    /// The views that records of the tail log have above the state, each from an op on.
    recorded: Vec<(Op, OpViews)>,
    file: File,
    /// The state has a new position, which makes an install that was cut short final.
    ends_install: bool,
    /// The node stops, and the log is not saved yet.
    owes_stop: bool,
    /// For the next state that takes the place of this one.
    voids_records: bool,
}

impl Checkpoints {
    /// Of a file that ends with `state`; `len` is `None` if there is no file.
    pub(crate) fn new(state: Option<Checkpoint>, len: Option<u64>, is_unsynced: bool) -> Self {
        let condition = match (&state, len) {
            (None, None) => Condition::Absent,
            _ => Condition::Intact,
        };
        Self {
            state: state.map(Box::new),
            file: File::new(condition, len.unwrap_or(0), is_unsynced),
            ..Self::default()
        }
    }

    /// Whether the replica lacks a position because an older release wrote its folder.
    pub(crate) fn is_absent(&self) -> bool {
        self.file.is(Condition::Absent)
    }

    /// The checkpoint cannot pass an unwritten batch, and follows when its flush completes.
    pub(super) fn wake(&self, part: &Partition, expects_flush: bool) -> u64 {
        let is_behind = |state: &Checkpoint| {
            state.op < part.replica.commit_min()
                && !(expects_flush && part.is_unwritten(state.op.next()))
        };
        while_busy(self.unwritten.is_some() || self.state.as_deref().is_some_and(is_behind))
    }

    /// The op of the checkpoint. Where there is none, the applied op.
    pub(super) fn written_op(&self, part: &Partition) -> Op {
        let state = self.state.as_ref();
        state.map_or(part.replica.commit_min(), |state| state.op)
    }

    /// The op that `segments.end` should record once the entries are synced. A build that knows
    /// neither feature may delete the checkpoints, which would then look lost.
    pub(super) fn op_to_record(&self, part: &Partition, cx: &Context) -> Option<Op> {
        let op = self.state.as_ref()?.op;
        ((cx.has_file_records || cx.has_tail_log) && op != part.ledger.checkpoint_op).then_some(op)
    }

    /// Whether the file has the state that a start needs to apply a record of this op.
    pub(super) fn is_parent_of(&self, header: &PrepareHeader) -> bool {
        let is_parent = |state: &Checkpoint| {
            state.op.next() == header.op() && state.parent_of_records() == Some(header.parent())
        };
        self.state.as_deref().is_some_and(is_parent)
            && self.file.is(Condition::Intact)
            && self.unwritten.is_none()
            && self.writing_since().is_none()
            && !self.ends_install
    }

    /// The views for the record of the op that is applied next.
    pub(super) fn views_for_record(&self, op: Op, part: &Partition) -> OpViews {
        let of_record = self.recorded.last().map(|(_, views)| *views);
        let earlier = of_record.or_else(|| Some(self.state.as_ref()?.views()));
        let earlier = earlier.unwrap_or_default();
        let mut views = views_at(op, earlier.view, part).at_least(earlier);
        views.log_view = views.log_view.max(views.view);
        views
    }

    pub(super) fn note_record(&mut self, op: Op, views: OpViews) {
        if self.recorded.last().is_none_or(|(_, last)| *last != views) {
            self.recorded.push((op, views));
        }
    }

    /// Records that the tail log takes the group's ops, so that a copy of the folder shows what it
    /// lacks. An op that is not held gets an entry anyway, so only a held one costs a write.
    pub(super) fn on_tail_log_use(&mut self, is_held: bool, part: &Partition, cx: &mut Context) {
        if let Some(state) = &mut self.state
            && !state.uses_tail_log
            && cx.has_file_records
            && !cx.is_closed
        {
            state.uses_tail_log = true;
            if is_held {
                self.unwritten.get_or_insert_default();
                self.append(part, cx);
            }
        }
    }

    /// The group has lost ops that the tail log may have, and whose parent an install may bring.
    pub(crate) fn void_records(&mut self) {
        self.voids_records = true;
    }

    /// Whether no request is under way.
    pub(super) fn is_idle(&self) -> bool {
        self.file.is_idle()
    }

    /// Whether a flush would have to go without its entry.
    pub(super) fn holds_flush(&self) -> bool {
        self.file.is(Condition::Replacing)
    }

    /// Whether only a sync round can bring the file up to date.
    pub(super) fn is_broken(&self) -> bool {
        self.file.is(Condition::Broken)
    }

    /// Whether a write of the file has failed, and a start would not find the entries since.
    pub(super) fn lacks_entries(&self) -> bool {
        self.is_broken() && !self.ends_install
    }

    /// The tick at which the oldest append began that is under way.
    pub(super) fn writing_since(&self) -> Option<u64> {
        self.file.writing_since()
    }

    /// Whether the state is not durable yet.
    pub(crate) fn needs_sync(&self) -> bool {
        self.file.is_unsynced() || self.unwritten.is_some()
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
            note_views(state, &self.recorded, part);
            self.recorded.retain(|(from, _)| *from > state.op);
            let (changes, keys) = (
                &mut part.state.offset_changes,
                self.unwritten.get_or_insert_default(),
            );
            for change in changes.drain(..changes.partition_point(|it| it.op <= state.op)) {
                fold(&change, state, keys);
            }
        }
        let reached = self.state.as_ref().map(|state| state.op);
        let is_in_file = |(op, _): &mut (Op, Chunk)| Some(*op) == reached;
        if self.file.is(Condition::Intact) && self.announced.take_if(is_in_file).is_some() {
            self.unwritten = None;
        }
        self.append(part, cx)
    }

    /// Appends the entry of a flush that will end at offset `end`. A start takes it only if the
    /// segments reach that far.
    pub(super) fn announce(&mut self, end: u64, part: &mut Partition, cx: &mut Context) {
        self.follow(part, cx);
        let Some(state) = self
            .state
            .as_ref()
            .filter(|_| self.file.is(Condition::Intact))
        else {
            return;
        };
        let resident = &part.state.resident;
        let last = &resident[resident.partition_point(|it| it.next_offset <= end) - 1];
        // A full disk fails every retry of a flush, and their entries would use up its reserve.
        if self
            .announced
            .as_ref()
            .is_some_and(|(op, _)| *op == last.op)
        {
            return;
        }
        let mut next = Checkpoint {
            view: state.view,
            generation: state.generation,
            next_offset: end,
            uses_tail_log: state.uses_tail_log,
            ..Checkpoint::default()
        };
        next.set_prepare(last.message.header());
        next.dropped_below = applied_drop(last, part);
        note_views(&mut next, &self.recorded, part);
        let (changes, mut keys) = (part.state.offset_changes.iter(), BTreeSet::new());
        changes
            .take_while(|it| it.op <= last.op)
            .for_each(|it| fold(it, &mut next, &mut keys));
        let entry = Chunk::from(next.encode_changes(keys.iter(), part.spec.created_revision));
        self.file.append(entry.clone(), part, cx);
        self.announced = Some((next.op, entry));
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
        let used_tail_log = std::mem::take(&mut state.uses_tail_log);
        let is_same = state.is_member && log.is_member && self.file.len() > 0 && !used_tail_log;
        if !is_same || !state.prepares.is_empty() || !log.prepares.is_empty() {
            (state.view, state.log_view) = (log.view, log.log_view);
            (state.prepares, state.is_member) = (log.prepares, log.is_member);
            self.unwritten.get_or_insert_default();
            self.announced = None;
            self.append(part, cx);
        }
    }

    fn append(&mut self, part: &Partition, cx: &mut Context) -> bool {
        let keys = self.unwritten.take_if(|_| self.file.is(Condition::Intact));
        let (Some(state), Some(keys)) = (&self.state, keys) else {
            return false;
        };
        let entry = state.encode_changes(keys.iter(), part.spec.created_revision);
        self.announced = None;
        self.file.append(Chunk::from(entry), part, cx);
        true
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
        self.file.restart_with(entry, part)
    }

    /// Appends an entry in which only the purge generation differs.
    pub(crate) fn set_generation(&mut self, generation: u64, part: &Partition, cx: &mut Context) {
        if let Some(state) = &mut self.state {
            state.generation = generation;
            self.unwritten.get_or_insert_default();
            self.append(part, cx);
        }
    }

    /// The state, which is all written, has become that of the applied op without any change.
    pub(crate) fn rebase(&mut self, generation: u64, part: &mut Partition) {
        self.take_state(part.replica.commit_min(), None, generation, part);
        self.file.give_up();
        part.ledger.checkpoint_op = Op::ZERO;
        self.ends_install = true;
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
        note_views(&mut state, &std::mem::take(&mut self.recorded), part);
        state.voids_records = std::mem::take(&mut self.voids_records);
        part.state.offset_changes.clear();
        (self.unwritten, self.announced) = (None, None);
        let state = self.state.insert(Box::new(state));
        state.encode_full(part.spec.created_revision)
    }

    /// At the start of a sync round that has to replace the file: the entry that the round will
    /// make valid for good.
    pub(super) fn base(&self, part: &Partition) -> Option<Vec<u8>> {
        let state = self.state.as_ref()?;
        let is_long = self.excess() > 0;
        (is_long || self.is_broken()).then(|| state.encode_full(part.spec.created_revision))
    }

    /// The bytes by which the file is too long.
    fn excess(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| {
            let most = SURPLUS_BYTES + 4 * OFFSET_BYTES * state.offsets.len() as u64;
            self.file.len().saturating_sub(most)
        })
    }

    /// Whether the file is long, and a busy group may leave it to a later round.
    pub(super) fn may_grow(&self, part: &Partition, cx: &Context) -> bool {
        cx.disk.debts.groups() >= CROWD_GROUPS
            && !self.is_broken()
            && (1..CROWD_BYTES + part.jitter(CROWD_BYTES)).contains(&self.excess())
    }

    /// Begins to make the entries durable, after the round's messages are. The round waits for the
    /// returned requests, and then for those of [`Self::continue_sync`] until there are none.
    pub(super) fn begin_sync(
        &mut self,
        base: Option<Vec<u8>>,
        part: &Partition,
        cx: &mut Context,
    ) -> Vec<u64> {
        self.append(part, cx);
        match (&self.state, base) {
            (None, _) => Vec::new(),
            (Some(_), None) => self.file.sync(part, cx),
            (Some(state), Some(mut entries)) if self.is_broken() => {
                entries.extend(entry_beyond(&entries, state, part).unwrap_or_default());
                (self.unwritten, self.announced) = (None, None);
                self.file.replace(entries, part, cx)
            }
            (Some(_), Some(base)) => self.file.draft(base, part, cx),
        }
    }

    pub(super) fn continue_sync(&mut self, part: &Partition, cx: &mut Context) -> Vec<u64> {
        let beyond = |base: &[u8]| {
            let state = self.state.as_ref();
            let newest = state.and_then(|state| entry_beyond(base, state, part));
            let ahead = self.announced.iter().map(|(_, entry)| entry.clone());
            newest.map(Chunk::from).into_iter().chain(ahead).collect()
        };
        self.file.continue_sync(beyond, part, cx)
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
        self.ends_install &= !self.file.is(Condition::Intact);
    }

    /// A completion that may be of this file.
    pub(crate) fn complete(&mut self, done: &DiskCompletion, part: &Partition) {
        self.file.complete(done, part);
    }
}

/// The full entry of `state`, unless that is `base`.
fn entry_beyond(base: &[u8], state: &Checkpoint, part: &Partition) -> Option<Vec<u8>> {
    let entry = state.encode_full(part.spec.created_revision);
    (entry != base).then_some(entry)
}

fn fold(change: &OffsetChange, state: &mut Checkpoint, keys: &mut BTreeSet<ConsumerKey>) {
    keys.insert(change.key);
    match change.offset {
        Some(offset) => state.offsets.insert(change.key, offset),
        None => state.offsets.remove(&change.key),
    };
}

/// A checkpoint has at least the views of its op's record. Otherwise the position would fall when
/// the record goes, and a replica with fewer messages could win an election.
fn note_views(state: &mut Checkpoint, recorded: &[(Op, OpViews)], part: &Partition) {
    let of_record = recorded.iter().rfind(|(from, _)| *from <= state.op);
    let of_record = of_record.map_or(OpViews::default(), |(_, views)| *views);
    let views = views_at(state.op, state.view, part).at_least(of_record);
    state.view = views.view;
    state.log_view = views.log_view;
}

fn views_at(op: Op, earlier_view: View, part: &Partition) -> OpViews {
    OpViews {
        view: part.replica.view_of_checkpoint(op).unwrap_or(earlier_view),
        log_view: part.replica.status().log_view,
    }
}

/// The offset of a drop marker that nothing has voided or held back.
fn applied_drop(entry: &Resident, part: &Partition) -> Option<u64> {
    let Marker::Drop { below } = Marker::of(entry.message.header(), entry.message.body())? else {
        return None;
    };
    (entry.op > part.state.void_through && below <= part.state.drops.applied).then_some(below)
}
