//! Decides whether a client's write is admitted now, queued, or refused.
//!
//! A write is queued only if load is the sole obstacle, such as a full pipeline or a flush that is
//! behind. If waiting cannot help, it is refused at once, so that its client can try another node.

use biplane_wire::FrameBuffer;

use super::Group;
use crate::clients::offset_stores::{self, WriteDecision};
use crate::clients::requests::{AdmissionInputs, Submitted, reject};
use crate::clients::write_queues::{QueuedWrite, WriteKind};
use crate::format::status::NOT_ACCEPTED;
use crate::node::context::Context;
use crate::node::disk::write_backlog::DiskPace;
use crate::node::requests::preconditions::{StoreMode, Terms};
use crate::storage::retention::rule;

/// Counts of the client writes that one group has yet to answer. Tests check their limits with it.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct QueueUse {
    /// Admitted sends.
    pub sends: usize,
    /// Admitted stores and deletes of offsets.
    pub offset_writes: usize,
    /// Queued writes that may wait beyond this tick.
    pub waiting: usize,
    /// The longest time that a queued write has waited, in ticks.
    pub waited_ticks: u64,
    /// Queued writes that have passed their deadline.
    pub overdue: usize,
}

impl Group {
    /// Admits, queues or refuses a client's write.
    pub(crate) fn submit(
        &mut self,
        token: u64,
        request: FrameBuffer,
        terms: Terms,
        cx: &mut Context,
    ) {
        // While a peer waits for an offer, no new ops are made. Queue the request unchanged,
        // because it is submitted again later.
        if let Some(queued) = self.offers.waiting_for_flush() {
            return queued.requests.push((token, request, terms));
        }
        let kind = self.write_queues.choose(request.header());
        let write = QueuedWrite {
            token,
            request,
            terms,
            deadline: cx.now.saturating_add(terms.wait_ticks),
        };
        // A write must not overtake those that are already queued.
        if self.write_queues.first(kind).is_some() || self.must_wait(&write, cx) {
            self.write_queues.push(kind, write);
        } else if self.decide(write, cx) {
            self.settle(cx);
        }
    }

    /// Admits or refuses the queued writes that need not wait any more.
    pub(super) fn advance_write_queues(&mut self, cx: &mut Context) {
        for kind in [WriteKind::Offsets, WriteKind::Sends] {
            while self
                .write_queues
                .first(kind)
                .is_some_and(|first| !self.must_wait(first, cx))
                && let Some(write) = self.write_queues.pop(kind)
            {
                if cx.is_closed_to_writes || self.offers.is_queueing_writes() {
                    self.refuse_write(&write, cx);
                    continue;
                }
                // The host may have measured the group's memory since the write arrived, without
                // the queued bytes. `record_loaded` reports them to it again.
                cx.record_loaded(self.part.id(), write.request.size());
                self.decide(write, cx);
                self.advance_log(cx);
            }
        }
    }

    /// Refuses the queued writes whose tokens match.
    pub(crate) fn refuse_queued_writes(
        &mut self,
        is_selected: impl Fn(u64) -> bool,
        cx: &mut Context,
    ) {
        // A write that is queued for an offer is submitted again later. With no time left to wait,
        // it cannot move to the write queue then.
        if let Some(queued) = self.offers.waiting_for_flush() {
            for (.., terms) in queued
                .requests
                .iter_mut()
                .filter(|(token, ..)| is_selected(*token))
            {
                terms.wait_ticks = 0;
            }
        }
        for write in self.write_queues.extract(|write| is_selected(write.token)) {
            self.refuse_write(&write, cx);
        }
    }

    /// Refuses the queued writes that have timed out. They can be anywhere in a queue, because
    /// timeouts differ.
    pub(super) fn expire_queued_writes(&mut self, cx: &mut Context) {
        for write in self
            .write_queues
            .take_expired(cx.now, &mut cx.refused_writes)
        {
            self.refuse_write(&write, cx);
        }
    }

    fn refuse_write(&self, write: &QueuedWrite, cx: &mut Context) {
        reject(
            write.token,
            write.request.header(),
            NOT_ACCEPTED,
            &self.part,
            cx,
        );
    }

    /// Decides on a write by the partition's end and its consumer offsets.
    #[inline]
    fn decision(&self, write: &QueuedWrite, cx: &Context) -> WriteDecision {
        if let Some(end) = write.terms.expected_end
            && let Err(decision) = self.check_end(end, cx)
        {
            return decision;
        }
        let offsets = &self.part.state.offsets;
        if let StoreMode::Acknowledge(origin) = write.terms.store
            && let now = (self.part.replica.view(), self.clients.is_deleting_offset())
            && let Err(decision) = offset_stores::check_origin(&write.request, origin, now, offsets)
        {
            return decision;
        }
        offset_stores::decide(&write.request, write.terms.store, offsets)
    }

    /// Whether load is the only reason that a write cannot be admitted, and it may still wait.
    fn must_wait(&self, write: &QueuedWrite, cx: &Context) -> bool {
        let kind = WriteKind::of(write.request.header());
        let size = write.request.size();
        let space = self.storage.log.space(cx);
        let flusher = &self.storage.flusher;
        let awaits_flush = flusher.is_overfull(cx)
            || space.is_some_and(|log| size <= log.frame_bytes_max && size as u64 > log.free_bytes);
        let is_busy = !self.clients.has_capacity(kind, &self.part)
            || self.offers.is_queueing_writes()
            || self.decision(write, cx) == WriteDecision::Wait
            || awaits_flush && flusher.failures() == 0;
        is_busy
            && cx.now < write.deadline
            && self.expects_capacity(kind, cx)
            && self.refusal(&write.terms, cx).is_none()
    }

    /// Whether the node expects to accept this kind of write again, so that waiting makes sense.
    pub(crate) fn expects_capacity(&self, kind: WriteKind, cx: &Context) -> bool {
        !cx.is_closed_to_writes
            && !self.part.replica.is_handing_over()
            && !self.is_stalled(cx)
            && (kind == WriteKind::Offsets || !cx.disk.is_full)
    }

    fn is_stalled(&self, cx: &Context) -> bool {
        cx.disk.pace == DiskPace::Stalled || self.storage.is_stalled_alone()
    }

    /// Returns the status that refuses a write which no wait would help.
    pub(crate) fn refusal(&self, terms: &Terms, cx: &Context) -> Option<u32> {
        // This also refuses the retry of a request that cannot commit here, because only a refusal
        // makes its client try another node.
        let is_stalled = self.is_stalled(cx) && !self.part.spec.options.needs_prepare_log();
        // Until the node has compared its clock with a peer's, a slow clock could give messages a
        // timestamp by which they have already expired. Nothing can commit before a peer is heard
        // anyway.
        let lacks_time =
            cx.clock.awaits_peer_clock() && rule::expiry(&self.part.spec.options).is_some();
        let accepts = self.accepts_requests()
            && !lacks_time
            && !cx.is_cut_off
            && !is_stalled
            && terms
                .follows
                .is_none_or(|token| !cx.refused_writes.contains(token));
        let unmet = self.check_preconditions(terms, cx).err();
        unmet.or((!accepts).then_some(NOT_ACCEPTED))
    }

    /// Admits or answers a write. Returns whether the group has to settle afterwards.
    fn decide(&mut self, write: QueuedWrite, cx: &mut Context) -> bool {
        let overfull = self.storage.flusher.is_overfull(cx).then_some(NOT_ACCEPTED);
        let inputs = AdmissionInputs {
            refusal: self.refusal(&write.terms, cx).or(overfull),
            space: self.storage.log.space(cx),
            decision: self.decision(&write, cx),
            created_after: write.terms.created_after,
            was_never_admitted: write.terms.is_unadmitted,
        };
        // Record the refusal here: a malformed send gets another status, but the writes that follow
        // it must still be refused.
        if inputs.refusal == Some(NOT_ACCEPTED) {
            cx.refused_writes.record(write.token);
        }
        let request = (write.token, write.request);
        match self.clients.submit(request, inputs, &mut self.part, cx) {
            Submitted::Answered => false,
            // The replica has seen the request, or the answer waits for a file to be written.
            Submitted::Proposed => true,
            // The send may repeat a stored batch, which is read like a poll to compare the two.
            Submitted::PossibleDuplicate(possible_duplicate) => {
                if let Some(polled) = self.polls.read_original(possible_duplicate, &self.part, cx) {
                    self.answer_poll(polled, cx);
                }
                true
            }
        }
    }

    pub(crate) fn queue_use(&self, now: u64) -> QueueUse {
        let [sends, offset_writes] = self.clients.count_admitted();
        let mut queue = QueueUse {
            sends,
            offset_writes,
            waiting: 0,
            waited_ticks: 0,
            overdue: 0,
        };
        for write in self.write_queues.iter() {
            let began = write.deadline - write.terms.wait_ticks;
            queue.waiting += usize::from(write.terms.wait_ticks > 0);
            queue.waited_ticks = queue.waited_ticks.max(now - began);
            queue.overdue += usize::from(now > write.deadline);
        }
        queue
    }
}
