//! One replica of one partition: a [`Partition`] and the state machines that work on it, such as
//! storage, purge, journal repair and state transfer.
//!
//! # The problem
//!
//! One input often has a chain of consequences. An acknowledgement commits an op, applying the op
//! makes space for a queued send, and the new bytes make a flush due. If the state machines called
//! each other, the result would depend on which of them saw the input first.
//!
//! So every entry point has the same two steps. It gives the input to the one state machine that it
//! is for. Then [`Group::settle`] runs the others in a fixed order, until none can make progress
//! without another input. A state machine changes only its own state, the partition, and
//! lower-layer state machines that are passed to it. It returns any other request, and the group
//! carries that out. What has to wait for time to pass is scheduled in `group/waking.rs`.
//!
//! # Example
//!
//! A primary has as many sends in flight as it admits, and one more in its write queue. A
//! `PrepareOk` completes the quorum for op 7:
//!
//! ```text
//! frame                  the replica commits op 7
//! settle:
//!   advance_replica      applies op 7 and replies; admits the queued send
//!   reshape_segments     deletes an expired segment, because no flush is running
//!   write_files          op 7 has reached the flush threshold, so a flush starts
//!   free_memory_..       evicts old flushed prepares; op 7 stays in memory
//!   report_status        reports op 7 as part of the node's write backlog
//! ...
//! on_disk                the flush has completed
//! settle                 the same phases again; op 7 may now be evicted
//! ```
//!
//! # Invariants
//!
//! The cluster in this crate's `tests` calls `PartitionPlane::check_invariants` after every step.
//!
//! - A committed message is on disk or in memory, so eviction never precedes the flush.
//!   `Partition::check_invariants` asserts that.
//! - Retention runs between two flushes, and does not delay sends. Test:
//!   `no_send_waits_while_segments_fill_and_go`.
//! - Requests that were queued for a state transfer offer are served after it. Test:
//!   `requests_that_wait_for_an_offer_are_served_after_it`.
//! - Work that `settle` leaves unfinished is woken by a disk completion, a frame or a scheduled
//!   tick. `Group::check_skipped_ticks` asserts that for flushes and for applying ops.

mod backpressure;
mod catch_up;
pub(crate) mod conversion;
mod damaged_batches;
mod disk;
pub(crate) mod export;
mod memory;
mod open;
mod placement;
mod position;
pub(crate) mod preconditions;
mod prefetch;
pub(crate) mod recency;
mod roles;
mod segment_repair;
mod status;
mod waking;
mod writes;

use biplane_vsr::{self as vsr, TransferNotice};
use biplane_wire::{
    Op, Operation, PrepareHeader, ReplicaFrame, ReplicaId, StateTransferTargetHeader, Typed,
};

use self::conversion::Conversion;
use self::damaged_batches::DamagedBatches;
pub use self::memory::{Kept, MemoryUse, PollSource};
use self::recency::LagStatus;
use self::waking::WakeState;
pub use self::writes::QueueUse;
use crate::clients::polls::{FinishedPoll, Polls};
use crate::clients::requests::Clients;
use crate::clients::write_queues::WriteQueues;
use crate::config::spec::GroupSpec;
use crate::format::batch::BatchHeader;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::own_request::{self, SERVER_REQUEST_TOKEN};
use crate::format::poll::Strategy;
use crate::format::poll_reply::PollReply;
use crate::log::commit::CommitAction;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::io::{Output, PollQuery};
use crate::node::problems::reasons::Halt;
use crate::node::requests::preconditions::Terms;
use crate::purge::Purge;
use crate::repair::{self, Repair, RepairStep};
use crate::restart::divergence::{self, DivergenceDetector};
use crate::restart::membership::Membership;
use crate::restart::older_primary::OlderPrimaryQuery;
use crate::segment_repair::SegmentRepair;
use crate::storage::torn_folders::TornFolders;
use crate::storage::{Storage, flush};
use crate::transfer::offers::Offers;
use crate::transfer::pull::{PullCommand, Transfer};

/// A running group. A new state machine must also be listed in [`Group::next_task_tick`].
pub(crate) struct Group {
    part: Partition,
    storage: Storage,
    /// Client writes from their admission to their reply.
    clients: Clients,
    /// Client writes that wait for admission.
    write_queues: WriteQueues,
    polls: Polls,
    purge: Purge,
    /// The receiving side of state transfer.
    transfer: Transfer,
    /// The serving side of state transfer.
    offers: Offers,
    /// The checks for following a primary that runs Apache Iggy.
    older_primary: OlderPrimaryQuery,
    /// The committed ops that the next view must contain, to detect divergence.
    divergence_detector: DivergenceDetector,
    /// Whether this replica is a member or amnesic, as the registry records it.
    membership: Membership,
    /// Journal repair.
    repair: Repair,
    /// Segment repair and the scrub. It exists only while it has work.
    segment_repair: Option<Box<SegmentRepair>>,
    damaged_batches: Option<Box<DamagedBatches>>,
    /// A peer's state transfer offer that waits until the local segments have their digests.
    pending_offer: Option<Box<(ReplicaId, Typed<StateTransferTargetHeader>)>>,
    /// Segments that were quarantined after a torn write, until they can be removed.
    torn_folders: TornFolders,
    /// The conversion to `persisted`, while it runs.
    conversion: Option<Box<Conversion>>,
    /// The peers that have said that they are converted.
    converted_peers: vsr::ReplicaSet,
    wake_state: WakeState,
    /// What this replica knows of its lag, for read barriers.
    lag_status: LagStatus,
}

impl Group {
    /// Whether this is a primary that has all its messages, and no pending purge that leaves the
    /// next offset undecided.
    fn accepts_requests(&self) -> bool {
        self.part.replica.is_primary()
            && self.purge.allows_offsets(&self.part)
            && !self.part.state.lacks_messages()
    }

    /// Whether client writes must be parked, until this dormant partition has created its files or
    /// a conversion has ended.
    pub(crate) fn parks_requests(&self) -> bool {
        !self.storage.superblock.has_files() && self.part.replica.is_primary()
            || self.is_paused_for_conversion()
    }

    /// Starts a poll. It is answered at once unless it needs the disk.
    pub(crate) fn poll(&mut self, token: u64, query: PollQuery, terms: &Terms, cx: &mut Context) {
        self.record_out_of_range_poll(&query, terms, cx);
        let needs_other_node = query.primary_only && !self.part.replica.is_primary();
        let lacks_offset = query.strategy == Strategy::Next && !self.knows_offset(query.key);
        if let Err(status) = self.check_preconditions(terms, cx) {
            let reply = PollReply::refused(status);
            cx.out.push(Output::PollReply { token, reply });
        } else if needs_other_node || lacks_offset || self.has_unreliable_data() {
            cx.refuse_poll(token);
        } else if self.purge.has_unapplied() {
            // A purge is committed in metadata, so the messages that are still here are hidden.
            let reply = PollReply::empty(self.part.key.partition, 0);
            cx.out.push(Output::PollReply { token, reply });
        } else if let Some(polled) = self.polls.start(token, query, terms, &self.part, cx) {
            self.answer_poll(polled, cx);
            self.settle(cx);
        }
    }

    fn answer_poll(&mut self, mut polled: FinishedPoll, cx: &mut Context) {
        // The read was not for a consumer, but to compare a retried send with the stored batch.
        if let Some(possible_duplicate) = polled.take_possible_duplicate() {
            let stored = self.polls.finish(polled, self.part.key, cx);
            return self.clients.answer_possible_duplicate(
                &possible_duplicate,
                &stored,
                &self.part,
                cx,
            );
        }
        let Some(polled) = polled.unless_stale(&self.part, cx) else {
            return;
        };
        let may_propose = self.purge.allows_offsets(&self.part);
        let part = &mut self.part;
        self.polls.answer(polled, part.key, cx, |offset, cx| {
            self.clients.auto_commit(offset, may_propose, part, cx)
        });
    }

    /// On the primary, deletes the offset of a consumer or consumer group that no longer exists.
    pub(crate) fn forget_offset(&mut self, key: ConsumerKey, cx: &mut Context) {
        let part = &mut self.part;
        let is_stored = part.state.offsets.is_stored(key);
        if part.replica.is_primary() && is_stored && self.purge.allows_offsets(part) {
            let request = own_request::frame(part.id(), 1, key, None);
            let _ = part.propose(SERVER_REQUEST_TOKEN, request, cx);
            self.settle(cx);
        }
    }

    /// Whether a frame has to be parked, for the same reasons. Frames that bring no ops, such as
    /// those of an election with empty logs, pass.
    pub(crate) fn parks_frame(&self, frame: &ReplicaFrame) -> bool {
        match frame {
            _ if self.storage.superblock.has_files() => self.parks_for_conversion(frame),
            ReplicaFrame::Commit(it) => it.header().commit() > Op::ZERO,
            ReplicaFrame::DoViewChange(it) => it.header().op() > Op::ZERO,
            ReplicaFrame::StartView(it) => it.header().op() > Op::ZERO,
            ReplicaFrame::StateTransferTarget(_)
            | ReplicaFrame::StartViewChange(_)
            | ReplicaFrame::RequestStartView(_)
            | ReplicaFrame::PrepareOk(_)
            | ReplicaFrame::RequestPrepares(_)
            | ReplicaFrame::RequestStateTransfer(_)
            | ReplicaFrame::RequestStateChunk(_) => false,
            _ => true,
        }
    }

    /// Handles a frame from the peer `from`.
    pub(crate) fn on_frame(&mut self, from: ReplicaId, frame: ReplicaFrame, cx: &mut Context) {
        if self.drops_prepare(&frame, cx) || self.ignores_older_peer(from, &frame, cx) {
            return self.settle(cx);
        }
        let part = &mut self.part;
        let storage = &self.storage;
        match frame {
            _ if SegmentRepair::owns(&frame) => self.on_segment_repair_frame(from, &frame, cx),
            ReplicaFrame::Commit(ref heartbeat) => {
                self.lag_status.on_heartbeat(heartbeat.header().commit());
                let stays_idle = self.stays_idle(vsr::Input::Frame(frame), cx);
                // Most heartbeats change nothing, and an idle group must not pay for `settle`.
                if stays_idle || cx.scratch.vsr.is_empty() && self.are_tasks_idle(cx) {
                    return;
                }
            }
            // A prepare is dropped if the prepare log has no capacity for it.
            ReplicaFrame::Prepare(ref it) if !storage.log.fits(it.header(), part, cx) => {}
            ReplicaFrame::Prepare(ref it) => {
                self.on_divergence(divergence::in_prepare(it.header(), &self.part), cx);
                self.part.step(vsr::Input::Frame(frame), cx);
            }
            ReplicaFrame::PrepareOk(_) => return self.on_acknowledgement(frame, cx),
            ReplicaFrame::RequestStartView(_) => part.step(vsr::Input::Frame(frame), cx),
            ReplicaFrame::StartViewChange(_) | ReplicaFrame::DoViewChange(_) => {
                part.replica.set_current_peers(cx.peers.current_release());
                part.step(vsr::Input::Frame(frame), cx);
            }
            ReplicaFrame::StartView(_) => self.on_start_view(frame, cx),
            ReplicaFrame::RequestPrepares(it) => {
                self.offers.on_peer_behind(cx);
                repair::serve(from, it.header(), part, &self.purge, cx);
            }
            ReplicaFrame::RepairPrepare(it) => {
                if let Some(damaged) = &mut self.damaged_batches {
                    damaged.on_repair(it.message(), it.header());
                }
                let fits = storage.log.fits(it.header(), part, cx);
                let prepare = (from, it.into_message(), fits);
                let other_tasks = (&self.purge, &self.transfer);
                let found = self.repair.on_prepare(prepare, part, other_tasks, cx);
                self.escalate(found, cx);
            }
            ReplicaFrame::RepairDone(it) => {
                self.apply_committed(cx);
                self.step_repair(RepairStep::Done(it.header()), cx);
            }
            // The peer no longer has the first prepares that repair has asked for.
            ReplicaFrame::RangeEvicted(it) => {
                self.step_repair(RepairStep::Evicted(it.header()), cx)
            }
            ReplicaFrame::RequestStateTransfer(query)
                if vsr::PeerQuery::is_for_read(query.header()) =>
            {
                self.answer_read_query(from, query.header(), cx)
            }
            ReplicaFrame::RequestStateTransfer(it) => self.serve_transfer(from, it.header(), cx),
            ReplicaFrame::RequestStateChunk(it) => {
                self.offers.serve_chunk(from, it.header(), part, cx)
            }
            ReplicaFrame::StateTransferTarget(it) => self.on_transfer_target(from, &it, cx),
            ReplicaFrame::StateChunk(it) => self.step_transfer(PullCommand::Chunk(from, &it), cx),
            ReplicaFrame::RoutedRequest(_)
            | ReplicaFrame::ForwardRegister(_)
            | ReplicaFrame::ForwardRegisterResult(_)
            | ReplicaFrame::ForwardLogout(_)
            | ReplicaFrame::ForwardLogoutResult(_) => {}
        }
        self.settle(cx);
    }

    /// Runs the state machines until none can make progress without another input. Each phase works
    /// on the results of the earlier ones; the module comment has an example.
    fn settle(&mut self, cx: &mut Context) {
        cx.work.settles += 1;
        self.advance_replica(cx);
        self.reshape_segments(cx);
        self.write_files(cx);
        self.free_memory_and_space(cx);
        self.report_status(cx);
    }

    /// Applies committed ops and advances repair. This comes first because all other phases act on
    /// applied ops, and because applying makes space in the pipeline for queued writes.
    fn advance_replica(&mut self, cx: &mut Context) {
        self.advance_log(cx);
        if !self.write_queues.is_empty() {
            self.advance_write_queues(cx);
        }
        if cx.disk.is_full {
            self.free_last_logged_batch(cx);
        }
        if self.repair.requester().has_session() {
            self.step_repair(RepairStep::Advance, cx);
        }
        self.advance_segment_repair(cx);
    }

    /// Deletes and splits segments. This comes before the next flush starts: under load there is no
    /// other moment at which no segment is being written.
    fn reshape_segments(&mut self, cx: &mut Context) {
        // Deferred flushes start first, so that the retention pass waits for them.
        self.advance_deferred(cx);
        let head = self.part.replica.op_head();
        self.remove_segments(cx);
        // Retention has proposed a drop marker. Without peers it commits at once, so apply it now.
        if self.part.replica.op_head() > head {
            self.advance_log(cx);
            self.remove_segments(cx);
        }
        self.advance_placement(cx);
        self.split_at_gap_batches(cx);
    }

    /// Starts the writes that are due, and then the syncs, which cover only what is written.
    fn write_files(&mut self, cx: &mut Context) {
        let is_awaited = self.clients.pending_replies.awaits_flush();
        if self.storage.flusher.is_due(&self.part, is_awaited, cx) && !self.are_files_locked() {
            self.storage.start_flush(&mut self.part, cx);
        }
        if self.clients.pending_replies.awaits_offset_file() {
            self.write_offsets(cx);
        }
        self.answer_waiting_peers(cx);
        let is_locked = self.are_files_locked() || self.purge.has_reached_marker();
        self.storage.make_durable(&mut self.part, is_locked, cx);
    }

    /// Evicts prepares and indexes. This comes after the writes, because a checkpoint is made from
    /// the ops in memory.
    fn free_memory_and_space(&mut self, cx: &mut Context) {
        flush::evict(&mut self.part, self.offers.is_peer_behind(cx), cx);
        self.part.segments.trim_indexes();
        self.remove_torn_folders(cx);
    }

    /// Reports to the registry, peers, clients and the node's write backlog. This comes last, so
    /// that they all see the final state.
    fn report_status(&mut self, cx: &mut Context) {
        let is_refilled = self.membership.is_amnesic() && self.is_refilled();
        self.membership
            .update_row((is_refilled, self.purge.is_due()), &self.part, cx);
        // If a superblock write has become unnecessary, the replica has produced more outputs.
        self.handle_outputs(cx);
        self.clients.release_withheld_replies(&self.part, cx);
        if cx.disk.is_full && self.storage.flusher.failures() > 0 {
            self.clients.on_flush_without_space(&self.part, cx);
        }
        self.report_backlog(cx);
        self.notice_conversion(cx);
    }

    /// Applies committed ops and prepares queued requests, until neither enables more of the other.
    fn advance_log(&mut self, cx: &mut Context) {
        loop {
            self.apply_committed(cx);
            let Partition { replica, state, .. } = &mut self.part;
            if !replica.promote(state, &mut cx.scratch.vsr) && cx.scratch.vsr.is_empty() {
                break;
            }
        }
    }

    /// Carries out the replica's outputs: frames, disk writes, replies and role changes.
    fn handle_outputs(&mut self, cx: &mut Context) {
        while !cx.scratch.vsr.is_empty() {
            let mut outputs = std::mem::take(&mut cx.scratch.vsr);
            outputs.drain(..).for_each(|it| self.handle_output(it, cx));
            // The vector is reused, unless an append to the prepare log has produced more outputs.
            if cx.scratch.vsr.is_empty() {
                cx.scratch.vsr = outputs;
            }
        }
    }

    fn handle_output(&mut self, output: vsr::Output, cx: &mut Context) {
        let part = &mut self.part;
        let storage = &mut self.storage;
        match output {
            vsr::Output::Send { to, message } => cx.send(&part.spec, to, message),
            vsr::Output::Append { prepare } => self.append(prepare, cx),
            vsr::Output::Truncate { from } => storage.truncate_log(from, part, cx),
            vsr::Output::PersistView {
                view,
                log_view,
                commit_max,
            } => {
                let views = (view, log_view, commit_max);
                if storage.superblock.persist_view(views, part, cx) {
                    storage.syncer.schedule(part, cx);
                }
            }
            vsr::Output::Promoted { .. } => {}
            vsr::Output::Denied {
                token,
                request,
                code,
                ..
            } => self.clients.on_denied((token, &request), code, part, cx),
            vsr::Output::Canceled { token, .. } => self.clients.on_canceled(token, part, cx),
            vsr::Output::Transfer(TransferNotice::Begin { from }) => {
                self.step_transfer(PullCommand::Start(from), cx)
            }
            vsr::Output::Transfer(TransferNotice::Abandoned) => {
                self.step_transfer(PullCommand::Cancel, cx)
            }
            vsr::Output::Role(role) => self.on_role(role, cx),
            vsr::Output::Halt(reason) => cx.halt(part.id(), Halt::Replica(reason)),
        }
    }

    /// Carries out the replica's outputs, then applies the committed ops that it has in its log.
    fn apply_committed(&mut self, cx: &mut Context) {
        self.handle_outputs(cx);
        // During an install, files and memory are a mix of the old state and the new one.
        if self.transfer.is_installing() {
            return;
        }
        // A dormant primary has an op if its view began with an offset jump. It needs files first.
        if !self.storage.superblock.has_files() && self.part.replica.log().last().is_some() {
            return self.create_files(cx);
        }
        while let Some(prepare) = self.part.replica.next_committed().cloned() {
            let header = *prepare.header::<PrepareHeader>();
            if self.must_not_apply(&header) {
                return;
            }
            let part = &mut self.part;
            let is_unreserved =
                |it: BatchHeader| it.meta().next_offset() > self.membership.reserved_until();
            // A single node must first *reserve* these offsets, by recording an upper bound in the
            // registry. Otherwise a crash could make it assign them again.
            if !cx.has_peers() && BatchHeader::of_prepare(&prepare).is_some_and(is_unreserved) {
                return;
            }
            match part.check_committed(&prepare, cx) {
                CommitAction::Apply => {}
                CommitAction::Wait => return,
                CommitAction::Purge { generation, start } => {
                    return self.purge.reach_marker(header.op(), generation, start);
                }
                // A batch at offset 0 shows that an Apache Iggy primary has purged without a
                // marker.
                CommitAction::OffsetsRestart => return self.purge.reach_batch(header.op()),
                CommitAction::Diverged(reason) => return self.on_divergence(Some(reason), cx),
            }
            let is_deferred = self.defer_flush(&prepare, cx);
            let part = &mut self.part;
            let applied = part.apply(&header, prepare, cx);
            if is_deferred {
                self.storage.flusher.on_deferred(applied.new_bytes);
            } else {
                self.storage
                    .on_undeferred_op(applied.new_bytes, part, cx.now);
            }
            self.clients.on_applied(&header, &applied, part, cx);
            if self.clients.has_auto_commits() && header.operation() != Operation::SendMessages {
                let may_propose = self.purge.allows_offsets(part);
                self.clients
                    .continue_auto_commits(&header, may_propose, part, cx);
            }
        }
    }

    /// Applies a new spec: its options, purge generation, and the offset to delete segments up to.
    pub(crate) fn update(&mut self, spec: GroupSpec, cx: &mut Context) {
        self.purge
            .on_committed(spec.purge_generation, &mut self.part, cx.now);
        self.part
            .segments
            .set_segment_size(spec.options.segment_size);
        self.part.spec.update(spec);
        self.settle(cx);
    }

    /// Closes the group: releases its memory, and answers every client that waits.
    pub(crate) fn close(&mut self, cx: &mut Context) {
        cx.transfer_provider.forget(self.part.id());
        cx.converting.remove(&self.part.id());
        self.part.evict_all(cx);
        self.storage.clear_backlog(cx);
        self.storage.deferred.end(&self.part, cx);
        self.storage.tail_records.close(&self.part, cx);
        cx.loaded_bytes.remove(&self.part.id());
        self.refuse_queued_writes(|_| true, cx);
        let queued = self
            .offers
            .waiting_for_flush()
            .map(std::mem::take)
            .unwrap_or_default();
        self.clients.close(queued.requests, &self.part, cx);
        self.polls.abandon(&self.part, cx);
    }
}
