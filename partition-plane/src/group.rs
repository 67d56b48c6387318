//! One partition group: a [`Partition`] and the machines that work on it.
//!
//! Every entry point works the same way: the input goes to the machine it is for, then
//! [`Group::settle`] follows the consequences to their end. A machine changes its own state, the
//! partition, and the machines of lower parts that it is lent. What it needs of any other machine
//! it returns, and the group carries that out.

mod catch_up;
mod disk;
pub(crate) mod export;
mod heal;
mod memory;
mod open;
mod position;
pub(crate) mod recency;
mod status;
pub(crate) mod terms;
mod waking;
mod writes;

use biplane_vsr::{self as vsr, TransferNotice};
use biplane_wire::{Op, PrepareHeader, ReplicaFrame, ReplicaId, StateTransferTargetHeader, Typed};

pub use self::memory::{Kept, MemoryUse, PollSource};
use self::recency::Contact;
use self::waking::Clock;
pub use self::writes::QueueUse;
use crate::clients::lines::Lines;
use crate::clients::polls::{Polled, Polls};
use crate::clients::requests::Clients;
use crate::config::spec::GroupSpec;
use crate::format::batch::BatchHeader;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::own_request::{self, AUTO_COMMIT_CLIENT, OWN_TOKEN};
use crate::format::poll::Strategy;
use crate::format::poll_reply::PollReply;
use crate::healing::Healing;
use crate::log::commit::Next;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::io::{Output, PollQuery, RoleChange};
use crate::node::reasons::Halt;
use crate::node::terms::Terms;
use crate::purge::Purge;
use crate::repair::{self, Repair, RepairStep};
use crate::restart::divergence::{self, Inheritance};
use crate::restart::membership::Membership;
use crate::restart::older::Older;
use crate::storage::torn::TornFolders;
use crate::storage::{Storage, flush};
use crate::transfer::offers::Offers;
use crate::transfer::pull::{Pull, Transfer};

/// A running group.
pub(crate) struct Group {
    part: Partition,
    storage: Storage,
    clients: Clients,
    lines: Lines,
    polls: Polls,
    purge: Purge,
    transfer: Transfer,
    offers: Offers,
    older: Older,
    inheritance: Inheritance,
    membership: Membership,
    repair: Repair,
    healing: Option<Box<Healing>>,
    /// An offer that waits for the digests of the segments here.
    held_target: Option<Box<(ReplicaId, Typed<StateTransferTargetHeader>)>>,
    torn_folders: TornFolders,
    clock: Clock,
    contact: Contact,
}

impl Group {
    fn accepts_requests(&self) -> bool {
        self.part.replica.is_primary()
            && self.purge.allows_offsets(&self.part)
            && !self.part.state.lacks_messages()
    }

    /// Whether a client operation has to be parked until the files are made.
    pub(crate) fn parks_requests(&self) -> bool {
        !self.storage.superblock.has_files() && self.part.replica.is_primary()
    }

    /// A poll. Answered at once when memory or nothing is enough.
    pub(crate) fn poll(&mut self, token: u64, query: PollQuery, terms: &Terms, cx: &mut Context) {
        self.note_overreach(&query, terms, cx);
        let is_elsewhere = query.primary_only && !self.part.replica.is_primary();
        let lacks_offset = query.strategy == Strategy::Next && !self.knows_offset(query.key);
        if let Err(status) = self.meets(terms, cx) {
            let reply = PollReply::refused(status);
            cx.out.push(Output::PollReply { token, reply });
        } else if is_elsewhere || lacks_offset || self.is_unreliable() {
            cx.refuse_poll(token);
        } else if self.purge.is_wanted() {
            let reply = PollReply::empty(self.part.key.partition, 0);
            cx.out.push(Output::PollReply { token, reply });
        } else if let Some(polled) = self.polls.start(token, query, terms, &self.part, cx) {
            self.answer_poll(polled, cx);
            self.settle(cx);
        }
    }

    fn answer_poll(&mut self, mut polled: Polled, cx: &mut Context) {
        if let Some(rebuilt) = polled.take_rebuilt() {
            let stored = self.polls.finish(polled, self.part.key, cx);
            return self
                .clients
                .answer_rebuilt(&rebuilt, &stored, &self.part, cx);
        }
        let Some(polled) = polled.unless_overtaken(&self.part, cx) else {
            return;
        };
        let (may_propose, part) = (self.purge.allows_offsets(&self.part), &mut self.part);
        self.polls.answer(polled, part.key, cx, |offset, cx| {
            self.clients.auto_commit(offset, may_propose, part, cx)
        });
    }

    /// The consumer or consumer group behind `key` is gone: the primary deletes its offset.
    pub(crate) fn forget_offset(&mut self, key: ConsumerKey, cx: &mut Context) {
        let part = &mut self.part;
        let is_stored = part.state.offsets.has(key);
        if part.replica.is_primary() && is_stored && self.purge.allows_offsets(part) {
            let request = own_request::frame(part.id(), 1, key, None);
            let _ = part.propose(OWN_TOKEN, request, cx);
            self.settle(cx);
        }
    }

    /// No member works on what a consumer group was served here any more.
    pub(crate) fn forget_served(&mut self, consumer_group: u32) {
        self.polls.forget_served(Some(consumer_group));
    }

    /// Whether a frame has to be parked until a dormant group has its files.
    pub(crate) fn parks_frame(&self, frame: &ReplicaFrame) -> bool {
        match frame {
            _ if self.storage.superblock.has_files() => false,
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

    /// A frame of `from` for this group. One arm per kind of frame.
    pub(crate) fn frame(&mut self, from: ReplicaId, frame: ReplicaFrame, cx: &mut Context) {
        let (part, storage) = (&mut self.part, &self.storage);
        match frame {
            _ if Healing::owns(&frame) => self.heal_frame(from, &frame, cx),
            ReplicaFrame::Commit(ref heartbeat) => {
                self.contact.hear(heartbeat.header().commit());
                let stays_idle = self.stays_idle(vsr::Input::Frame(frame), cx);
                if stays_idle || cx.scratch.vsr.is_empty() && self.is_quiet(cx) {
                    return;
                }
            }
            // As if it had been lost on the way: repair brings it when the disk has caught up. The
            // primary of a cluster with a slow backup has no other way to tell.
            ReplicaFrame::Prepare(_) | ReplicaFrame::RepairPrepare(_)
                if !part.replica.is_primary() && storage.flusher.is_overfull(cx) => {}
            ReplicaFrame::Prepare(ref it) if !storage.log.fits(it.header(), part, cx) => {}
            ReplicaFrame::Prepare(ref it) => {
                self.give_up(divergence::in_prepare(it.header(), &self.part), cx);
                self.part.step(vsr::Input::Frame(frame), cx);
            }
            ReplicaFrame::PrepareOk(_) | ReplicaFrame::RequestStartView(_) => {
                part.step(vsr::Input::Frame(frame), cx)
            }
            ReplicaFrame::StartViewChange(_) | ReplicaFrame::DoViewChange(_) => {
                part.replica.set_current_peers(cx.peers.current());
                part.step(vsr::Input::Frame(frame), cx);
            }
            ReplicaFrame::StartView(_) => self.on_start_view(frame, cx),
            ReplicaFrame::RequestPrepares(it) => {
                self.offers.note_peer_behind(cx);
                repair::serve(from, it.header(), part, &self.purge, cx);
            }
            ReplicaFrame::RepairPrepare(it) => {
                let fits = storage.log.fits(it.header(), part, cx);
                let (prepare, beside) = (
                    (from, it.into_message(), fits),
                    (&self.purge, &self.transfer),
                );
                let found = self.repair.on_prepare(prepare, part, beside, cx);
                self.give_up(found, cx);
            }
            ReplicaFrame::RepairDone(it) => {
                self.apply_committed(cx);
                self.step_repair(RepairStep::Done(it.header()), cx);
            }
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
            ReplicaFrame::StateTransferTarget(it) => self.on_target(from, &it, cx),
            ReplicaFrame::StateChunk(it) => self.pull(Pull::Chunk(from, &it), cx),
            ReplicaFrame::RoutedRequest(_)
            | ReplicaFrame::ForwardRegister(_)
            | ReplicaFrame::ForwardRegisterResult(_)
            | ReplicaFrame::ForwardLogout(_)
            | ReplicaFrame::ForwardLogoutResult(_) => {}
        }
        self.settle(cx);
    }

    /// Follows the consequences of an input until nothing more happens. Each phase works on what
    /// the earlier ones leave.
    fn settle(&mut self, cx: &mut Context) {
        self.advance_replica(cx);
        self.reshape_segments(cx);
        self.write_files(cx);
        self.free_memory_and_space(cx);
        self.report_standing(cx);
    }

    /// First, because all other phases act on applied ops. Applying also makes room in the pipeline
    /// for the writes that wait.
    fn advance_replica(&mut self, cx: &mut Context) {
        self.advance_log(cx);
        if !self.lines.is_empty() {
            self.advance_lines(cx);
        }
        if self.repair.requester().has_session() {
            self.step_repair(RepairStep::Advance, cx);
        }
        self.heal(cx);
    }

    /// Before the next flush starts: under load, retention and shedding get no other moment at
    /// which no segment is being written.
    fn reshape_segments(&mut self, cx: &mut Context) {
        // Before retention, whose pass then waits for the flush.
        self.advance_held(cx);
        let head = self.part.replica.op_head();
        self.remove_segments(cx);
        // Without peers a marker commits at once.
        if self.part.replica.op_head() > head {
            self.advance_log(cx);
            self.remove_segments(cx);
        }
        self.shed_gap_batches(cx);
    }

    /// Writes start before syncs, which cover only what is written.
    fn write_files(&mut self, cx: &mut Context) {
        let is_awaited = self.clients.confirmations.awaits_flush();
        if self.storage.flusher.is_due(&self.part, is_awaited, cx) && !self.is_moving_files() {
            self.storage.start_flush(&mut self.part, cx);
        }
        if self.clients.confirmations.awaits_store() {
            self.write_offsets(cx);
        }
        self.release_offers(cx);
        let is_locked = self.is_moving_files() || self.purge.is_reached();
        self.storage.make_durable(&mut self.part, is_locked, cx);
    }

    /// After the writes, because a checkpoint is made from the ops in memory.
    fn free_memory_and_space(&mut self, cx: &mut Context) {
        flush::evict(&mut self.part, self.offers.is_peer_behind(cx), cx);
        self.part.segments.trim_indexes();
        self.remove_torn_folders(cx);
    }

    /// Last, so that the registry, peers, clients and the disk rule learn of the final state.
    fn report_standing(&mut self, cx: &mut Context) {
        let is_refilled = self.membership.is_amnesic() && self.is_refilled();
        self.membership
            .maintain((is_refilled, self.purge.is_due()), &self.part, cx);
        // A superblock that need not be written any more made the replica speak again.
        self.translate(cx);
        self.clients.follow_disk(&self.part, cx);
        if cx.disk.is_full && self.storage.flusher.failures() > 0 {
            self.clients.on_flush_without_space(&self.part, cx);
        }
        self.report_debt(cx);
    }

    fn advance_log(&mut self, cx: &mut Context) {
        loop {
            self.apply_committed(cx);
            let Partition { replica, state, .. } = &mut self.part;
            if !replica.promote(state, &mut cx.scratch.vsr) && cx.scratch.vsr.is_empty() {
                break;
            }
        }
    }

    /// Turns the replica's outputs into effects of the plane.
    fn translate(&mut self, cx: &mut Context) {
        while !cx.scratch.vsr.is_empty() {
            let mut outputs = std::mem::take(&mut cx.scratch.vsr);
            outputs.drain(..).for_each(|it| self.translate_one(it, cx));
            // Handing an append to the log may have made the replica speak again.
            if cx.scratch.vsr.is_empty() {
                cx.scratch.vsr = outputs;
            }
        }
    }

    fn translate_one(&mut self, output: vsr::Output, cx: &mut Context) {
        let (part, storage) = (&mut self.part, &mut self.storage);
        match output {
            vsr::Output::Send { to, message } => cx.send(&part.spec, to, message),
            vsr::Output::Append { prepare } => storage.log.append(prepare, part, cx),
            vsr::Output::Truncate { from } => storage.log.truncate(from, part, cx),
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
                self.pull(Pull::Start(from), cx)
            }
            vsr::Output::Transfer(TransferNotice::Abandoned) => self.pull(Pull::Cancel, cx),
            vsr::Output::Role(role) => self.on_role(role, cx),
            vsr::Output::Halt(reason) => cx.halt(part.id(), Halt::Replica(reason)),
        }
    }

    /// Carries out the replica's outputs, then applies what is known committed and held.
    fn apply_committed(&mut self, cx: &mut Context) {
        self.translate(cx);
        // Files and memory are neither the old state nor the new one.
        if self.transfer.is_installing() {
            return;
        }
        // A dormant primary has an op if its view began with a jump.
        if !self.storage.superblock.has_files() && self.part.replica.log().last().is_some() {
            return self.create_files(cx);
        }
        while let Some(prepare) = self.part.replica.next_committed().cloned() {
            let (header, part) = (*prepare.header::<PrepareHeader>(), &mut self.part);
            let is_unreserved =
                |it: BatchHeader| it.meta().next_offset() > self.membership.reserved();
            if !cx.is_replicated() && BatchHeader::of_prepare(&prepare).is_some_and(is_unreserved) {
                return;
            }
            match part.check_committed(&prepare, cx) {
                Next::Apply => {}
                Next::Wait => return,
                Next::Purge(generation) => return self.purge.reach_marker(header.op(), generation),
                Next::OffsetsRestart => return self.purge.reach_batch(header.op()),
                Next::Diverged(reason) => return self.give_up(Some(reason), cx),
            }
            let is_held = self.hold(&prepare, cx);
            let part = &mut self.part;
            let applied = part.apply(&header, prepare, cx);
            if is_held {
                self.storage.flusher.note_held(applied.new_bytes);
            } else {
                self.storage.note_unheld(applied.new_bytes, part, cx.now);
            }
            self.clients.on_applied(&header, &applied, part, cx);
            if header.client().0 == AUTO_COMMIT_CLIENT
                && let Some(next) = self.clients.next_auto_commit(&header, part)
            {
                // Rejected only when this node no longer leads: the offset is then lost, as any
                // that did not commit.
                let may_propose = self.purge.allows_offsets(part);
                let _ = self.clients.auto_commit(next, may_propose, part, cx);
            }
        }
    }

    fn on_role(&mut self, role: vsr::RoleChange, cx: &mut Context) {
        use vsr::RoleChange::{Backup, Primary};
        let (part, is_normal) = (&self.part, matches!(role, Primary { .. } | Backup { .. }));
        if is_normal {
            cx.budgets.elections.ended(part.id(), cx.now);
        }
        self.repair.set_normal_since(is_normal.then_some(cx.now));
        self.purge.forget_reached();
        self.older.on_role();
        self.inheritance.on_role(&self.part);
        self.on_elected(cx);
        self.publish_role(cx);
    }

    fn publish_role(&mut self, cx: &mut Context) {
        let (part, out) = (&mut self.part, &mut cx.scratch.vsr);
        let (group, is_primary) = (part.id(), part.replica.is_primary());
        part.replica
            .set_cut_off(cx.is_cut_off, &mut part.state, out);
        self.clients.on_role_change(is_primary, part);
        if !is_primary {
            cx.provider.withdraw(group);
        }
        self.repair.forget_refusal(part);
        let (view, primary) = (part.replica.view(), part.replica.primary());
        cx.out.push(Output::Role(RoleChange {
            group,
            view,
            primary,
            is_primary,
        }));
    }

    /// The connection to a peer came or went.
    pub(crate) fn peer(&mut self, replica: ReplicaId, connected: bool, cx: &mut Context) {
        if connected {
            self.storage.retention.note_peer_connected();
        } else {
            self.repair.on_peer_lost(replica);
        }
        self.step(vsr::Input::Peer { replica, connected }, cx);
    }

    pub(crate) fn note_gone(&mut self, peer: ReplicaId) {
        self.part.replica.note_gone(peer);
    }

    pub(crate) fn limit_pipeline(&mut self, depth: u16) {
        self.part.replica.limit_pipeline(depth);
    }

    pub(crate) fn on_linked_elsewhere(&mut self, cx: &mut Context) {
        self.part
            .replica
            .set_linked_elsewhere(cx.peers.linked_elsewhere);
    }

    /// Hands the replica an input.
    pub(crate) fn step(&mut self, input: vsr::Input, cx: &mut Context) {
        self.part.step(input, cx);
        self.settle(cx);
    }

    /// Forwards whether the node is cut off.
    pub(crate) fn on_cut_off(&mut self, cx: &mut Context) {
        let Partition { replica, state, .. } = &mut self.part;
        replica.set_cut_off(cx.is_cut_off, state, &mut cx.scratch.vsr);
        self.settle(cx);
    }

    /// Passes the lead on; with `is_final` the replica takes it no more.
    pub(crate) fn hand_over(&mut self, is_final: bool, to: Option<ReplicaId>, cx: &mut Context) {
        let Partition { replica, state, .. } = &mut self.part;
        match to {
            _ if is_final => replica.retire_to(to, state, &mut cx.scratch.vsr),
            Some(to) => replica.hand_over_to(to, state, &mut cx.scratch.vsr),
            None => replica.hand_over(state, &mut cx.scratch.vsr),
        }
        self.settle(cx);
    }

    /// Metadata changed options, purge generation or deletion watermark.
    pub(crate) fn update(&mut self, spec: GroupSpec, cx: &mut Context) {
        self.purge
            .want(spec.purge_generation, &mut self.part, cx.now);
        self.part
            .segments
            .set_segment_size(spec.options.segment_size);
        self.part.spec = spec;
        self.settle(cx);
    }

    /// The group ends here: its memory is given back, and every client that waits is answered.
    pub(crate) fn close(&mut self, cx: &mut Context) {
        cx.provider.forget(self.part.id());
        self.part.evict_all(cx);
        self.storage.cancel_debt(cx);
        self.storage.held.end(&self.part, cx);
        self.storage.recorder.close(&self.part, cx);
        cx.loaded.remove(&self.part.id());
        self.withdraw(|_| true, cx);
        let held = self.offers.held().map(std::mem::take).unwrap_or_default();
        self.clients.close(held.requests, &self.part, cx);
        self.polls.abandon(&self.part, cx);
    }
}
