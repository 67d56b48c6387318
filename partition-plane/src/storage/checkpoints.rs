//! Keeps the checkpoint of a partition without a prepare log consistent with its segments.
//!
//! The checkpoint is the last op whose messages are written, so it lags the applied op. A restart
//! resumes from it. Each change appends an entry to the `checkpoints` file. A *full* entry has the
//! whole state, and any other only its changes. The entry for a flush is queued ahead of its
//! messages, so a killed process loses no complete flush.
//!
//! Appends are not synced, and no reply waits for them. A sync round makes them durable before it
//! records the end of the segments. It also replaces a file that is too long, or *broken* because a
//! write has failed. The new file begins with a full entry, its *base*.

mod file;

use std::collections::BTreeSet;

use biplane_journal::{Chunk, DiskCompletion, DiskOp};
use biplane_wire::{Op, PrepareHeader, View, prefetch};

use self::file::{File, FileState};
use crate::format::checkpoint::{Checkpoint, OpViews};
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::marker::Marker;
use crate::format::paths::INSTALL_BEGUN_FILE;
use crate::format::removal;
use crate::log::partition::Partition;
use crate::log::resident::Resident;
use crate::log::state::OffsetChange;
use crate::node::context::{Context, while_busy};

/// A sync round replaces the file once it is this much longer than a full entry. A restart reads
/// the whole file of every partition, and reading one block costs no more than reading one entry.
const SURPLUS_BYTES: u64 = 4 << 10;
/// While this many groups of a plane have unsynced messages, a busy group lets its file grow by
/// another one to two times `BUSY_GROWTH_BYTES`. A new file costs more than the rest of a small
/// round.
const BUSY_GROUPS: u64 = 16;
const BUSY_GROWTH_BYTES: u64 = 64 << 10;
/// The size of one consumer offset in an entry.
const OFFSET_BYTES: u64 = 16;

/// The checkpoint of one group, and its file.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// `None` if the replica has no position, has a prepare log, or has no peers.
    state: Option<Box<Checkpoint>>,
    /// `Some` while the file lacks the state, with the consumer offsets that have changed since its
    /// last entry.
    unwritten: Option<BTreeSet<ConsumerKey>>,
    /// The entry that was written ahead of a flush, until the state reaches its op.
    written_ahead: Option<(Op, Chunk)>,
    /// The view and log view of the tail log records above the checkpoint, each pair with the first
    /// op that has it.
    record_views: Vec<(Op, OpViews)>,
    file: File,
    /// Whether `restart_at_applied_op` has given the state a new position. Once that is durable,
    /// the file that marks an interrupted install is removed.
    ends_install: bool,
    /// Whether the node is stopping and has yet to save the log above the checkpoint.
    needs_stop_entry: bool,
    /// Whether the next state that replaces this one must invalidate the group's tail log records.
    must_invalidate_records: bool,
}

impl Checkpoints {
    /// Continues a file whose last entry is `state`. `len` is `None` if there is no file.
    pub(crate) fn new(state: Option<Checkpoint>, len: Option<u64>, is_unsynced: bool) -> Self {
        let condition = match (&state, len) {
            (None, None) => FileState::Absent,
            _ => FileState::Intact,
        };
        Self {
            state: state.map(Box::new),
            file: File::new(condition, len.unwrap_or(0), is_unsynced),
            ..Self::default()
        }
    }

    /// Whether the replica lacks a position because an older release wrote its folder.
    pub(crate) fn is_absent(&self) -> bool {
        self.file.is(FileState::Absent)
    }

    /// Returns the next tick that the checkpoint needs. It needs none while it waits for an
    /// unwritten batch, because the completion of that flush advances it.
    pub(super) fn wake(&self, part: &Partition, expects_flush: bool) -> u64 {
        let is_behind = |state: &Checkpoint| {
            state.op < part.replica.commit_min()
                && !(expects_flush && part.is_unwritten(state.op.next()))
        };
        while_busy(self.unwritten.is_some() || self.state.as_deref().is_some_and(is_behind))
    }

    /// Returns the view of the checkpoint's position, or 0 without one.
    pub(crate) fn view(&self) -> View {
        self.state.as_ref().map_or(View(0), |state| state.view)
    }

    /// Returns the op of the checkpoint, or the applied op if there is no checkpoint.
    pub(super) fn written_op(&self, part: &Partition) -> Op {
        let state = self.state.as_ref();
        state.map_or(part.replica.commit_min(), |state| state.op)
    }

    /// Returns the op that `segments.end` should record once the entries are synced, if it has
    /// changed. Nothing is recorded until the feature level allows the tail log, or records of
    /// which files must exist. Before that, the migration of an old folder may delete the
    /// checkpoints, which would then appear to be lost.
    pub(super) fn op_to_record(&self, part: &Partition, cx: &Context) -> Option<Op> {
        let op = self.state.as_ref()?.op;
        ((cx.lists_required_files || cx.has_tail_log) && op != part.manifest.checkpoint_op)
            .then_some(op)
    }

    /// Whether the file has the state on which a restart could replay a tail log record of this op.
    pub(super) fn is_parent_of(&self, header: &PrepareHeader) -> bool {
        let is_parent = |state: &Checkpoint| {
            state.op.next() == header.op() && state.tail_log_parent() == Some(header.parent())
        };
        self.state.as_deref().is_some_and(is_parent)
            && self.file.is(FileState::Intact)
            && self.unwritten.is_none()
            && self.writing_since().is_none()
            && !self.ends_install
    }

    /// Returns the views for the tail log record of the op that is applied next. They never
    /// decrease.
    pub(super) fn views_for_record(&self, op: Op, part: &Partition) -> OpViews {
        let of_record = self.record_views.last().map(|(_, views)| *views);
        let earlier = of_record.or_else(|| Some(self.state.as_ref()?.views()));
        let earlier = earlier.unwrap_or_default();
        let mut views = views_at(op, earlier.view, part).at_least(earlier);
        views.log_view = views.log_view.max(views.view);
        views
    }

    pub(super) fn on_tail_record(&mut self, op: Op, views: OpViews) {
        if self
            .record_views
            .last()
            .is_none_or(|(_, last)| *last != views)
        {
            self.record_views.push((op, views));
        }
    }

    /// Sets `uses_tail_log` in the checkpoint once the group's ops may go to the tail log, so that
    /// a copy of the folder shows that it is incomplete. A stopping or frozen node does not. An op
    /// that is not deferred gets an entry anyway, so only a deferred one costs an extra write.
    pub(super) fn on_tail_log_use(
        &mut self,
        is_deferred: bool,
        part: &Partition,
        cx: &mut Context,
    ) {
        if let Some(state) = &mut self.state
            && !state.uses_tail_log
            && cx.lists_required_files
            && !cx.is_closed_to_writes
        {
            state.uses_tail_log = true;
            if is_deferred {
                self.unwritten.get_or_insert_default();
                self.append(part, cx);
            }
        }
    }

    /// Makes the next state invalidate the group's tail log records. The group has lost those ops,
    /// but an install may bring their parent, and a restart would then replay them.
    pub(crate) fn invalidate_tail_records(&mut self) {
        self.must_invalidate_records = true;
    }

    /// Whether no disk request is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.file.is_idle()
    }

    /// Whether flushes must wait, because the file is being replaced and cannot get their entries.
    pub(super) fn blocks_flush(&self) -> bool {
        self.file.is(FileState::Replacing)
    }

    /// Whether only a sync round can bring the file up to date.
    pub(super) fn is_broken(&self) -> bool {
        self.file.is(FileState::Broken)
    }

    /// Whether a write of the file has failed, so that a restart would not find the later entries.
    pub(super) fn lacks_entries(&self) -> bool {
        self.is_broken() && !self.ends_install
    }

    /// Returns the tick at which the oldest append in flight began.
    pub(super) fn writing_since(&self) -> Option<u64> {
        self.file.writing_since()
    }

    /// Whether the state is not durable yet.
    pub(crate) fn needs_sync(&self) -> bool {
        self.file.is_unsynced() || self.unwritten.is_some()
    }

    pub(super) fn needs_stop_entry(&self) -> bool {
        self.needs_stop_entry
    }

    /// Schedules the entry that saves the log, because the node is about to stop.
    pub(crate) fn begin_stop(&mut self) {
        self.needs_stop_entry = self.state.is_some();
    }

    /// Advances the checkpoint to the last op whose messages are in the segments. Returns whether
    /// it appended an entry.
    pub(super) fn advance(&mut self, part: &mut Partition, cx: &mut Context) -> bool {
        let written = part.flushed_resident_count().checked_sub(1);
        let newest = written.map(|at| &part.state.resident[at]);
        if let (Some(state), Some(newest)) = (&mut self.state, newest)
            && newest.op > state.op
        {
            state.set_prepare(newest.message.header());
            // A drop marker may remove its segments only after this entry, so the entry has it.
            state.dropped_below = applied_drop_marker(newest, part);
            state.next_offset = part.segments.next_offset();
            state.prepares = Vec::new();
            state.is_member = false;
            update_views(state, &self.record_views, part);
            self.record_views.retain(|(from, _)| *from > state.op);
            let changes = &mut part.state.offset_changes;
            let keys = self.unwritten.get_or_insert_default();
            for change in changes.drain(..changes.partition_point(|it| it.op <= state.op)) {
                apply_offset_change(&change, state, keys);
            }
        }
        // An entry that was written ahead of the flush already has this state.
        let reached = self.state.as_ref().map(|state| state.op);
        let is_in_file = |(op, _): &mut (Op, Chunk)| Some(*op) == reached;
        if self.file.is(FileState::Intact) && self.written_ahead.take_if(is_in_file).is_some() {
            self.unwritten = None;
        }
        self.append(part, cx)
    }

    /// Appends the entry for a flush that will end at offset `end`. A restart uses the entry only
    /// if the segments reach that far.
    pub(super) fn write_ahead(&mut self, end: u64, part: &mut Partition, cx: &mut Context) {
        self.advance(part, cx);
        if self.state.is_none() || !self.file.is(FileState::Intact) {
            return;
        }
        let resident = &part.state.resident;
        let last = &resident[resident.partition_point(|it| it.next_offset <= end) - 1];
        // A failed flush is repeated with fewer batches, so its entry must be superseded first.
        if self.has_entry_after(last.op) {
            self.unwritten.get_or_insert_default();
            self.append(part, cx);
        }
        // Append only once for each flush: a full disk fails every retry, and the entries would use
        // up its reserve.
        let is_written = self
            .written_ahead
            .as_ref()
            .is_some_and(|(op, _)| *op == last.op);
        let Some(state) = self.state.as_ref().filter(|_| !is_written) else {
            return;
        };
        let mut next = Checkpoint {
            view: state.view,
            purge_generation: state.purge_generation,
            next_offset: end,
            uses_tail_log: state.uses_tail_log,
            ..Checkpoint::default()
        };
        next.set_prepare(last.message.header());
        next.dropped_below = applied_drop_marker(last, part);
        update_views(&mut next, &self.record_views, part);
        let changes = part.state.offset_changes.iter();
        let mut keys = BTreeSet::new();
        changes
            .take_while(|it| it.op <= last.op)
            .for_each(|it| apply_offset_change(it, &mut next, &mut keys));
        let entry = Chunk::from(next.encode_changes(keys.iter(), part.spec.created_revision));
        self.file.append(entry.clone(), part, cx);
        self.written_ahead = Some((next.op, entry));
    }

    /// Saves the log above the checkpoint for a stop. All applied ops must be written already. The
    /// entry's `is_member` says that the replica has acknowledged no op that the entry lacks.
    pub(super) fn stop(&mut self, part: &mut Partition, cx: &mut Context) {
        self.needs_stop_entry = false;
        self.advance(part, cx);
        let (Some(state), mut log) = (&mut self.state, part.replica.suspend()) else {
            return;
        };
        if state.op != part.replica.commit_min() {
            log.prepares = Vec::new();
            log.is_member = false;
        }
        // Thousands of idle partitions stop in the state in which they started, and need no write.
        let used_tail_log = std::mem::take(&mut state.uses_tail_log);
        let is_same = state.is_member && log.is_member && self.file.len() > 0 && !used_tail_log;
        if !is_same || !state.prepares.is_empty() || !log.prepares.is_empty() {
            (state.view, state.log_view) = (log.view, log.log_view);
            state.prepares = log.prepares;
            state.is_member = log.is_member;
            self.unwritten.get_or_insert_default();
            self.written_ahead = None;
            self.append(part, cx);
        }
    }

    fn append(&mut self, part: &Partition, cx: &mut Context) -> bool {
        let keys = self.unwritten.take_if(|_| self.file.is(FileState::Intact));
        let (Some(state), Some(keys)) = (&self.state, keys) else {
            return false;
        };
        // A restart adds up the entries. Only a full one cancels a later op's consumer offsets.
        let entry = if self.has_entry_after(state.op) {
            state.encode_full(part.spec.created_revision)
        } else {
            state.encode_changes(keys.iter(), part.spec.created_revision)
        };
        self.written_ahead = None;
        self.file.append(Chunk::from(entry), part, cx);
        true
    }

    /// Whether the file ends with an entry that was written ahead for a later op than `op`.
    fn has_entry_after(&self, op: Op) -> bool {
        self.written_ahead
            .as_ref()
            .is_some_and(|(ahead, _)| *ahead > op)
    }

    /// Resets the checkpoint to `op` and the purge `generation`, after a purge or an install. The
    /// returned disk operation must be durable before the group writes anything else.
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
            state.purge_generation = generation;
            self.unwritten.get_or_insert_default();
            self.append(part, cx);
        }
    }

    /// Appends an entry in which the position is in `view`, unless it is there already.
    pub(super) fn set_view(&mut self, view: View, part: &Partition, cx: &mut Context) {
        if let Some(state) = self.state.as_mut().filter(|state| state.view < view) {
            (state.view, state.log_view) = (view, view.max(state.log_view));
            self.unwritten.get_or_insert_default();
            self.append(part, cx);
        }
    }

    /// Declares the unchanged, fully written state to be that of the applied op. The next sync
    /// round replaces the file.
    pub(crate) fn restart_at_applied_op(&mut self, generation: u64, part: &mut Partition) {
        self.take_state(part.replica.commit_min(), None, generation, part);
        self.file.mark_broken();
        part.manifest.checkpoint_op = Op::ZERO;
        self.ends_install = true;
    }

    /// Builds the checkpoint of `op` from the state in memory, and returns its full entry.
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
            purge_generation: generation,
            next_offset: part.segments.next_offset(),
            consumer_offsets: part.state.offsets.committed_all().into_iter().collect(),
            ..Checkpoint::default()
        };
        if let Some(header) = prepare.or(part.replica.suspend().applied.as_ref()) {
            state.set_prepare(header);
        }
        update_views(&mut state, &std::mem::take(&mut self.record_views), part);
        state.invalidates_tail_log = std::mem::take(&mut self.must_invalidate_records);
        part.state.offset_changes.clear();
        self.unwritten = None;
        self.written_ahead = None;
        let state = self.state.insert(Box::new(state));
        state.encode_full(part.spec.created_revision)
    }

    /// Returns the first entry of a new file, if the sync round that begins now has to replace the
    /// file. That round also makes the entry's messages durable.
    pub(super) fn base(&self, part: &Partition) -> Option<Vec<u8>> {
        let state = self.state.as_ref()?;
        let is_long = self.excess() > 0;
        (is_long || self.is_broken()).then(|| state.encode_full(part.spec.created_revision))
    }

    /// Returns the bytes by which the file is too long.
    fn excess(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| {
            let most = SURPLUS_BYTES + 4 * OFFSET_BYTES * state.consumer_offsets.len() as u64;
            self.file.len().saturating_sub(most)
        })
    }

    /// Whether the file is too long, but a busy group may leave its replacement to a later round.
    pub(super) fn may_grow(&self, part: &Partition, cx: &Context) -> bool {
        cx.disk.backlog.groups() >= BUSY_GROUPS
            && !self.is_broken()
            // The jitter keeps groups from all replacing their files at once.
            && (1..BUSY_GROWTH_BYTES + part.jitter(BUSY_GROWTH_BYTES)).contains(&self.excess())
    }

    /// Begins to make the entries durable, once the round has synced its messages. The round waits
    /// for the returned requests, and then for those of [`Self::continue_sync`] until there are
    /// none.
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
                self.unwritten = None;
                self.written_ahead = None;
                self.file.replace(entries, part, cx)
            }
            (Some(_), Some(base)) => self.file.draft(base, part, cx),
        }
    }

    pub(super) fn continue_sync(&mut self, part: &Partition, cx: &mut Context) -> Vec<u64> {
        let beyond = |base: &[u8]| {
            let state = self.state.as_ref();
            let newest = state.and_then(|state| entry_beyond(base, state, part));
            let ahead = self.written_ahead.iter().map(|(_, entry)| entry.clone());
            newest.map(Chunk::from).into_iter().chain(ahead).collect()
        };
        self.file.continue_sync(beyond, part, cx)
    }

    /// Returns the last disk operations of a sync round whose checkpoint is durable. They remove
    /// the marker file that shows an interrupted install.
    pub(super) fn closing_steps(&self, part: &Partition) -> Vec<DiskOp> {
        let steps = [
            removal::discard(part.paths.file(INSTALL_BEGUN_FILE)),
            part.paths.sync_dir(),
        ];
        steps.into_iter().filter(|_| self.ends_install).collect()
    }

    /// Records that the operations of [`Self::closing_steps`] are done.
    pub(super) fn on_round_completed(&mut self) {
        self.ends_install &= !self.file.is(FileState::Intact);
    }

    /// Handles a disk completion that may belong to the file.
    pub(crate) fn complete(&mut self, done: &DiskCompletion, part: &Partition) {
        self.file.complete(done, part);
    }

    pub(crate) fn prefetch(&self) {
        prefetch::optional(self.record_views.last());
    }
}

/// Returns the full entry of `state`, unless it equals `base`.
fn entry_beyond(base: &[u8], state: &Checkpoint, part: &Partition) -> Option<Vec<u8>> {
    let entry = state.encode_full(part.spec.created_revision);
    (entry != base).then_some(entry)
}

/// Applies the change of a consumer offset to `state`, and adds its key to the changed `keys`.
fn apply_offset_change(
    change: &OffsetChange,
    state: &mut Checkpoint,
    keys: &mut BTreeSet<ConsumerKey>,
) {
    keys.insert(change.key);
    match change.offset {
        Some(offset) => state.consumer_offsets.insert(change.key, offset),
        None => state.consumer_offsets.remove(&change.key),
    };
}

/// Sets the views of a checkpoint to at least those of its op's tail log record. Otherwise the
/// replica's position would drop when the record is removed, and a replica with fewer messages
/// could win an election.
fn update_views(state: &mut Checkpoint, record_views: &[(Op, OpViews)], part: &Partition) {
    let of_record = record_views.iter().rfind(|(from, _)| *from <= state.op);
    let of_record = of_record.map_or(OpViews::default(), |(_, views)| *views);
    let views = views_at(state.op, state.view, part).at_least(of_record);
    state.view = views.view;
    state.log_view = views.log_view;
}

/// Returns the views for a checkpoint at `op`. Its view is the log view once `op` has reached the
/// head with which that view started, and `earlier_view` until then.
fn views_at(op: Op, earlier_view: View, part: &Partition) -> OpViews {
    OpViews {
        view: part.replica.view_of_checkpoint(op).unwrap_or(earlier_view),
        log_view: part.replica.status().log_view,
    }
}

/// Returns the offset of the drop marker in `entry`, unless a purge, an install or a consumer
/// offset has kept it from taking effect.
fn applied_drop_marker(entry: &Resident, part: &Partition) -> Option<u64> {
    let Marker::Drop { below, .. } = Marker::of(entry.message.header(), entry.message.body())?
    else {
        return None;
    };
    (entry.op > part.state.no_effect_through && below <= part.state.drop_markers.applied)
        .then_some(below)
}
