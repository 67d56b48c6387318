//! Applies committed ops to a partition's state in memory: its messages, consumer offsets and
//! deduplication table.
//!
//! Every replica applies the same ops in op order, so all reach the same state (chapter 06 section
//! 7.4). [`Partition::check_committed`] first verifies that an op continues what this replica has.
//! That catches a replica whose data differs from the group's before it serves any.

use biplane_vsr::constants::ticks_from_millis;
use biplane_wire::{Message, Op, Operation, PrepareHeader, v12};

use super::message_status::SegmentOverlap;
use super::partition::Partition;
use super::receipts::BatchLocation;
use super::resident::Resident;
use super::state::OffsetChange;
use crate::format::batch::BatchHeader;
use crate::format::fingerprint::{ContentDigest, Fingerprint};
use crate::format::gap;
use crate::format::marker::Marker;
use crate::format::offset_request::OffsetRequest;
use crate::format::own_request::AUTO_COMMIT_CLIENT;
use crate::format::segments::BatchMeta;
use crate::node::context::Context;
use crate::node::problems::reasons::Divergence;

/// The time within which the primary tells its backups of a commit. Until they know of it, they
/// cannot flush the op.
const COMMIT_NOTICE_TICKS: u32 = ticks_from_millis(50) as u32;

/// What the group must do with the next committed op.
pub(crate) enum CommitAction {
    Apply,
    /// The op cannot be applied now. Only a state transfer can supply missing offsets.
    Wait,
    /// The op is a purge marker with these arguments, so the purge must run first.
    Purge {
        generation: u64,
        start: u64,
    },
    /// The op is a batch at offset 0 from a primary that purges without a marker, such as an Apache
    /// Iggy peer, so the purge must run first.
    OffsetsRestart,
    /// The op contradicts this replica's log or messages.
    Diverged(Divergence),
}

/// The result of applying an op.
pub(crate) struct Applied {
    /// The token of the client request, if this node admitted it.
    pub(crate) token: Option<u64>,
    /// The offset of the op's first message, unless it has none or a state transfer included it.
    pub(crate) base_offset: Option<u64>,
    /// Bytes that now have to be flushed to the segments.
    pub(crate) new_bytes: u64,
}

impl Partition {
    /// Decides whether a committed op can be applied. It must continue both this replica's hash
    /// chain and its message offsets.
    pub(crate) fn check_committed(&mut self, prepare: &Message, cx: &Context) -> CommitAction {
        let header = prepare.header::<PrepareHeader>();
        let op = header.op();
        if op <= self.state.no_effect_through {
            return CommitAction::Apply;
        }
        if let Some(reason) = self.check_hash_chain(header) {
            return CommitAction::Diverged(reason);
        }
        if header.operation() != Operation::SendMessages {
            return match Marker::of(header, prepare.body()) {
                Some(Marker::Purge { generation, start }) => {
                    CommitAction::Purge { generation, start }
                }
                Some(Marker::Jump { to }) => self.check_jump(op, to),
                _ => CommitAction::Apply,
            };
        }
        let Some(batch) = BatchHeader::read(prepare.body()) else {
            return CommitAction::Wait;
        };
        let (from, next) = (batch.base_offset, batch.meta().next_offset());
        let state = &mut self.state;
        let expected = state.committed_next;
        // After a restart or a state transfer, the segments may already have the batch. A batch is
        // stored whole or not at all. So one that straddles the end of the segments, or differs
        // from the stored batch, means that this replica has diverged. A gap batch stands for
        // another one, so it always differs.
        if from < expected
            && next <= expected
            && (state.segment_overlap.may_repeat_stored(&batch) || gap::is_gap(prepare.body()))
        {
            return CommitAction::Apply;
        }
        // An unfinished state transfer may have left the messages of a later purge generation. Next
        // to those, the first batch of the replica's own log would look like a purge.
        let may_be_later_generation = expected > 0 && state.stored_messages.is_incomplete();
        if from == 0
            && state.has_pending_purge
            && !may_be_later_generation
            && (expected > 0 || cx.peers.older().contains(self.replica.primary()))
        {
            return CommitAction::OffsetsRestart;
        }
        if from == expected {
            state.segment_overlap = SegmentOverlap::Ended;
            // A batch that was refused because of a hole in the log has now come by repair, and
            // does continue the offsets.
            state.offset_mismatch.take_if(|refused| refused.op <= op);
            return CommitAction::Apply;
        }
        // Offsets are missing before the batch, or it is at offset 0 and may follow a purge that
        // this node's metadata does not have yet.
        if from > expected || from == 0 && state.segment_overlap.has_ended() {
            state.record_offset_mismatch(op, from, expected);
            return CommitAction::Wait;
        }
        if may_be_later_generation {
            CommitAction::Wait
        } else {
            CommitAction::Diverged(Divergence::OtherMessages { from })
        }
    }

    /// Checks that this replica has all messages before the offsets that a jump skips.
    fn check_jump(&mut self, op: Op, to: u64) -> CommitAction {
        // A jump names only its target. It always skips the length of one lease.
        let from = self.state.lease.skipped_by_jump(to).start;
        if from <= self.state.committed_next {
            return CommitAction::Apply;
        }
        self.state
            .record_offset_mismatch(op, from, self.state.committed_next);
        CommitAction::Wait
    }

    /// Returns the divergence if a header from the group's log contradicts the applied op's
    /// identity.
    pub(crate) fn check_hash_chain(&self, header: &PrepareHeader) -> Option<Divergence> {
        let op = header.op();
        let applied = self.replica.commit_min();
        let ours = self.replica.applied_identity()?;
        let theirs = match op.0.checked_sub(applied.0)? {
            0 => header.frame.checksum(),
            1 => header.parent(),
            _ => return None,
        };
        (!theirs.is_zero() && theirs != ours).then_some(Divergence::BrokenChain { op, applied })
    }

    /// Whether a committed prepare has messages that this replica lacks.
    pub(crate) fn is_new_batch(&self, prepare: &Message) -> bool {
        let is_new = |batch: BatchHeader| batch.meta().next_offset() > self.state.committed_next;
        prepare.header::<PrepareHeader>().op() > self.state.no_effect_through
            && BatchHeader::of_prepare(prepare).is_some_and(is_new)
    }

    /// Whether the last applied op is a roll marker, so that a batch after it begins a new segment.
    pub(crate) fn is_after_roll_marker(&self) -> bool {
        // A marker has no offsets. That is cheaper to see than the header, which is seldom cached.
        let has_offsets = self.state.resident.back().is_some_and(|last| {
            last.op == self.replica.commit_min() && last.next_offset > last.base_offset
        });
        !has_offsets && self.replica.applied_header().is_some_and(Marker::is_roll)
    }

    /// Applies the next committed op, and keeps its prepare in memory as the newest resident op.
    pub(crate) fn apply(
        &mut self,
        header: &PrepareHeader,
        prepare: Message,
        cx: &mut Context,
    ) -> Applied {
        let begins_segment = self.is_after_roll_marker();
        let token = self.replica.applied(header.op());
        if self.state.has_memory_log() {
            self.replica.broadcast_commit_within(COMMIT_NOTICE_TICKS);
        }
        self.take_effect(header, prepare, begins_segment, token, cx)
    }

    /// Applies an op from the tail log after a restart. The consensus core has started after this
    /// op, so it is not informed.
    pub(crate) fn apply_from_tail_log(&mut self, prepare: &Message, cx: &mut Context) -> Applied {
        let applied = self.take_effect(prepare.header(), prepare.clone(), false, None, cx);
        self.state.recompute_next_offset();
        applied
    }

    /// Changes the state as the op demands, and appends the op to the resident ones.
    fn take_effect(
        &mut self,
        header: &PrepareHeader,
        prepare: Message,
        begins_segment: bool,
        token: Option<u64>,
        cx: &mut Context,
    ) -> Applied {
        let op = header.op();
        let batch = BatchHeader::of_prepare(&prepare);
        let at = self.state.resident.back().map(|last| last.next_offset);
        let at = at.unwrap_or(self.state.committed_next);
        let mut entry = Resident {
            op,
            base_offset: at,
            next_offset: at,
            timestamp: header.timestamp(),
            begins_segment,
            message: prepare,
        };
        let base_offset = batch.map(|batch| batch.base_offset);
        let has_no_effect = op <= self.state.no_effect_through;
        let mut new_bytes = 0;
        match batch {
            _ if has_no_effect => {}
            Some(batch) => new_bytes = self.apply_batch(&mut entry, batch.meta()),
            None => match Marker::of(header, entry.message.body()) {
                Some(Marker::Jump { to }) => new_bytes = self.apply_jump(&mut entry, to),
                Some(Marker::Drop { below, is_strict }) => self.apply_drop(op, below, is_strict),
                Some(Marker::Roll | Marker::Pause | Marker::Switch) => {}
                Some(Marker::Purge { .. } | Marker::NoOp) | None => {
                    self.apply_offset(header, entry.message.body());
                }
            },
        }
        self.record_request(header, entry.message.body(), token.is_some(), cx);
        let state = &mut self.state;
        if let Some(base_offset) = base_offset.filter(|_| new_bytes > 0) {
            let location = BatchLocation { op, base_offset };
            state
                .receipts
                .record(header, entry.message.body(), location, cx.now);
        }
        state.resident_bytes += entry.message.size();
        cx.resident_total += entry.message.size();
        state.resident.push_back(entry);
        state.forget_through(op);
        Applied {
            token,
            base_offset: base_offset.filter(|_| !has_no_effect),
            new_bytes,
        }
    }

    /// Records a client's request for deduplication. A digest of its content is recorded too, so
    /// that a different request with the same number is not confirmed as a retry. The primary's own
    /// requests are skipped.
    fn record_request(
        &mut self,
        header: &PrepareHeader,
        body: &[u8],
        was_admitted_here: bool,
        cx: &mut Context,
    ) {
        let client = header.client();
        if client.0 == AUTO_COMMIT_CLIENT {
            return;
        }
        let dedup = &mut self.state.dedup;
        // The fingerprint is in the header's `request_checksum`, or else known only to the node
        // that admitted the request.
        let fingerprint = Fingerprint::unpack(header.request_checksum()).or_else(|| {
            was_admitted_here.then(|| dedup.admitted_fingerprint(client.0, header.request().0))?
        });
        let content = match fingerprint {
            Some(fingerprint) => Some(fingerprint.content),
            // The digest is of the plaintext, and this replica has only the encrypted batch.
            None if cx.cipher_for(header.operation()).is_some() => None,
            // A session of protocol 0.12 never restarts its request numbers, so hashing is not
            // needed.
            None if v12::is_key(client) => None,
            None => ContentDigest::recomputed(header.operation(), body),
        };
        let login = fingerprint.map(|fingerprint| fingerprint.login);
        dedup.commit_prepare(header, login, content, &mut cx.fingerprints);
    }

    /// Makes a batch visible. Returns its size, or 0 if the replica already has its messages.
    fn apply_batch(&mut self, entry: &mut Resident, meta: BatchMeta) -> u64 {
        let state = &mut self.state;
        let next = meta.next_offset();
        let is_new = next > state.committed_next;
        // Whether the batch begins where the previous resident op ends.
        let follows = state.resident.is_empty() || entry.base_offset == meta.base_offset;
        if follows || is_new {
            (entry.base_offset, entry.next_offset) = (meta.base_offset, next);
        }
        if !is_new {
            return 0;
        }
        assert!(
            meta.base_offset == state.committed_next,
            "offsets have no hole"
        );
        if !follows {
            // The ops in memory are the start of a log that is shorter than the segments. The
            // messages between them and this batch are only on disk, so polls and flushes must
            // ignore those ops.
            state.clear_resident_offsets(meta.base_offset);
        }
        state.committed_next = next;
        self.stats.messages_count += u64::from(meta.count);
        self.stats.size_bytes += meta.len;
        meta.len
    }

    /// Applies an offset jump. Returns the size of its body, which counts as unflushed data until
    /// the jump is written, or 0 if the replica is already past it.
    fn apply_jump(&mut self, entry: &mut Resident, to: u64) -> u64 {
        let state = &mut self.state;
        if to <= state.committed_next {
            return 0;
        }
        if entry.base_offset != state.committed_next {
            state.clear_resident_offsets(state.committed_next);
        }
        entry.base_offset = state.committed_next;
        entry.next_offset = to;
        state.committed_next = to;
        entry.message.body().len() as u64
    }

    /// Returns the first offset that some consumer with a stored offset has not read. While an
    /// offset file is being repaired, its value is unknown, so this returns 0.
    fn first_unread_offset(&self) -> u64 {
        if !self.faults.lost_consumer_offsets.is_empty() {
            return 0;
        }
        self.state.offsets.retained_from().unwrap_or(u64::MAX)
    }

    /// Returns the first offset that retention must keep for the sake of consumers.
    pub(crate) fn first_pinned_offset(&self, cx: &Context) -> u64 {
        if cx.retention.is_strict(self.id()) {
            u64::MAX
        } else {
            self.first_unread_offset()
        }
    }

    /// Applies a drop marker: allows retention to delete below `below`. Only a strict marker
    /// includes unread messages.
    fn apply_drop(&mut self, op: Op, mut below: u64, is_strict: bool) {
        let unread = self.first_unread_offset();
        let drops = &mut self.state.drop_markers;
        if drops.applied <= self.segments.start() {
            drops.unfinished_op = op;
        }
        if is_strict {
            drops.applied_strictly = drops.applied_strictly.max(below);
        } else {
            below = below.min(unread);
        }
        drops.applied = drops.applied.max(below);
        drops.proposed = 0;
    }

    fn apply_offset(&mut self, header: &PrepareHeader, body: &[u8]) {
        let Ok(request) = OffsetRequest::decode(header.operation(), body) else {
            unreachable!("a journaled offset request was decoded");
        };
        // Changing one of a consumer group's two mutually exclusive keys deletes the other.
        if let Some(key) = request.key.mutually_exclusive_key()
            && (self.state.offsets.visible(key).is_some()
                || self.faults.lost_consumer_offsets.contains(&key))
        {
            self.change_offset(header, OffsetRequest { key, offset: None });
        }
        self.change_offset(header, request);
    }

    fn change_offset(&mut self, header: &PrepareHeader, request: OffsetRequest) {
        let offsets = &mut self.state.offsets;
        if self.faults.lost_consumer_offsets.remove(&request.key) {
            // The offset's file was lost, so it must be written again even if the value stays.
            offsets.mark_dirty(request.key);
        }
        match request.offset {
            Some(offset) if header.client().0 == AUTO_COMMIT_CLIENT => {
                // An auto-commit never moves the offset backwards.
                offsets.fold(request.key, offset)
            }
            Some(offset) => offsets.store(request.key, offset),
            None => offsets.delete(request.key),
        }
        // A checkpoint needs the consumer offsets as of its op, so keep the changes by op.
        if self.state.has_memory_log() {
            let op = header.op();
            let key = request.key;
            let offset = self.state.offsets.committed(key);
            self.state
                .offset_changes
                .push_back(OffsetChange { op, key, offset });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::options::JUMP_LEASE as LEASE;
    use crate::log::message_status::StoredMessageStatus;
    use crate::log::state::LogStorage;
    use crate::log::testing::{batch_request, partition};

    #[test]
    fn a_new_batch_below_a_repaired_one_is_not_a_divergence() {
        use biplane_vsr::{Plane as _, Source};
        let (mut primary, mut cx) = partition(1);
        let _ = primary.replica.admit(
            batch_request(1),
            1,
            1,
            &mut primary.state,
            &mut cx.scratch.vsr,
        );
        let first = primary.replica.next_committed().unwrap();
        let (mut backup, _) = partition(3);
        backup.state.unapplied.batch(Op(3), 20, 30);
        backup.state.recompute_next_offset();
        assert_eq!(backup.state.accept(first, Source::Live), Ok(()));
        assert_eq!(backup.state.next_offset, 30);
    }

    #[test]
    fn a_replica_acknowledges_no_offset_a_lease_above_what_it_has_synced() {
        use biplane_vsr::Plane as _;
        let state = &mut partition(3).0.state;
        state.log_storage = LogStorage::Memory;
        state.unapplied.batch(Op(1), 10, LEASE);
        state.unapplied.batch(Op(2), LEASE, LEASE + 1);
        state.unapplied.jump(Op(3), LEASE + 1..2 * LEASE + 1);
        state.unapplied.batch(Op(4), 2 * LEASE + 1, 4 * LEASE);
        for (synced, allowed) in [
            (0, [true, false, true, false]),
            (1, [true, true, true, false]),
            (2 * LEASE + 1, [true; 4]),
        ] {
            state.lease.renew(synced);
            assert_eq!(
                [1, 2, 3, 4].map(|op| state.may_acknowledge_op(Op(op))),
                allowed
            );
        }
    }

    #[test]
    fn a_batch_at_offset_0_is_not_a_purge_after_an_unfinished_install() {
        for is_incomplete in [false, true] {
            let (mut part, mut cx) = partition(1);
            let _ = part.admit(1, batch_request(1), &mut cx);
            let prepare = part.replica.next_committed().unwrap().clone();
            part.state.stored_messages = StoredMessageStatus::recovered(is_incomplete);
            part.state.segment_overlap = SegmentOverlap::Possible(vec![(0, 1)]);
            part.state.committed_next = 11;
            part.state.has_pending_purge = true;
            let next = part.check_committed(&prepare, &cx);
            assert_eq!(matches!(next, CommitAction::Wait), is_incomplete);
            assert_eq!(matches!(next, CommitAction::OffsetsRestart), !is_incomplete);
        }
    }

    #[test]
    fn a_batch_that_continues_the_offsets_clears_a_mismatch_up_to_its_op() {
        for (refused, stays) in [(1, false), (2, true)] {
            let (mut part, mut cx) = partition(1);
            let state = &mut part.state;
            let out = &mut cx.scratch.vsr;
            let _ = part.replica.admit(batch_request(1), 1, 1, state, out);
            part.state.record_offset_mismatch(Op(refused), 0, 1);
            let prepare = part.replica.next_committed().unwrap().clone();
            let next = part.check_committed(&prepare, &cx);
            assert!(matches!(next, CommitAction::Apply));
            assert_eq!(part.state.offset_mismatch.is_some(), stays);
        }
    }
}
