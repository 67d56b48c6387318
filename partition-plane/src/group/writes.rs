//! Whether a client's write is admitted now, waits its turn, or is refused.

use biplane_wire::FrameBuffer;

use super::Group;
use crate::clients::lines::{Line, Write};
use crate::clients::requests::{Gate, Submitted, reject};
use crate::clients::stores::{self, Ruling};
use crate::format::status::NOT_ACCEPTED;
use crate::node::arrears::DiskPace;
use crate::node::context::Context;
use crate::node::terms::Terms;
use crate::storage::retention::rule;

/// The writes of clients that one group has yet to answer, for checks of their limits.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct QueueUse {
    /// Admitted sends.
    pub sends: usize,
    /// Admitted stores and deletes of offsets.
    pub offset_writes: usize,
    /// Writes in the lines that may wait beyond this tick.
    pub waiting: usize,
    /// The longest wait among those, in ticks.
    pub waited_ticks: u64,
    /// Those that have waited for longer than their terms allow.
    pub overdue: usize,
}

impl Group {
    /// A client operation.
    pub(crate) fn submit(
        &mut self,
        token: u64,
        request: FrameBuffer,
        terms: Terms,
        cx: &mut Context,
    ) {
        // As it came: what is converted cannot be converted again.
        if let Some(held) = self.offers.held() {
            return held.requests.push((token, request, terms));
        }
        let line = self.lines.choose(request.header());
        let write = Write {
            token,
            request,
            terms,
            deadline: cx.now.saturating_add(terms.wait_ticks),
        };
        if self.lines.first(line).is_some() || self.must_wait(&write, cx) {
            self.lines.push(line, write);
        } else if self.decide(write, cx) {
            self.settle(cx);
        }
    }

    /// Admits or refuses the writes that need not wait any more.
    pub(super) fn advance_lines(&mut self, cx: &mut Context) {
        for line in [Line::Offsets, Line::Sends] {
            while (self.lines.first(line)).is_some_and(|first| !self.must_wait(first, cx))
                && let Some(write) = self.lines.pop(line)
            {
                if cx.is_closed || self.offers.is_holding() {
                    self.turn_away(&write, cx);
                    continue;
                }
                // The host may have measured the group's memory since the write arrived.
                cx.note_loaded(self.part.id(), write.request.size());
                self.decide(write, cx);
                self.advance_log(cx);
            }
        }
    }

    /// Refuses the waiting writes whose tokens are meant.
    pub(crate) fn withdraw(&mut self, is_meant: impl Fn(u64) -> bool, cx: &mut Context) {
        // A held write must not begin to wait when the hold ends.
        if let Some(held) = self.offers.held() {
            for (.., terms) in held
                .requests
                .iter_mut()
                .filter(|(token, ..)| is_meant(*token))
            {
                terms.wait_ticks = 0;
            }
        }
        for write in self.lines.extract(|write| is_meant(write.token)) {
            self.turn_away(&write, cx);
        }
    }

    /// The time of a write may end before that of the writes ahead of it.
    pub(super) fn tick_lines(&mut self, cx: &mut Context) {
        for write in self.lines.take_lapsed(cx.now, &mut cx.refused) {
            self.turn_away(&write, cx);
        }
    }

    fn turn_away(&self, write: &Write, cx: &mut Context) {
        reject(
            write.token,
            write.request.header(),
            NOT_ACCEPTED,
            &self.part,
            cx,
        );
    }

    fn judge_store(&self, write: &Write) -> Ruling {
        stores::judge(&write.request, write.terms.store, &self.part.state.offsets)
    }

    /// Whether load is all that keeps a write out.
    fn must_wait(&self, write: &Write, cx: &Context) -> bool {
        let line = Line::of(write.request.header());
        let size = write.request.size();
        let space = self.storage.log.space(cx);
        let flusher = &self.storage.flusher;
        let awaits_flush = flusher.is_overfull(cx)
            || space.is_some_and(|log| size <= log.frame_bytes_max && size as u64 > log.free_bytes);
        let is_busy = !self.clients.has_place(line, &self.part)
            || self.offers.is_holding()
            || self.judge_store(write) == Ruling::Wait
            || awaits_flush && flusher.failures() == 0;
        is_busy
            && cx.now < write.deadline
            && self.expects_room(line, cx)
            && self.refusal(&write.terms, cx).is_none()
    }

    /// Whether the node means to go on with such writes.
    pub(crate) fn expects_room(&self, line: Line, cx: &Context) -> bool {
        !cx.is_closed
            && !self.part.replica.is_handing_over()
            && cx.disk.pace != DiskPace::Stalled
            && (line == Line::Offsets || !cx.disk.is_full)
    }

    /// The status of a write that no wait would help.
    pub(crate) fn refusal(&self, terms: &Terms, cx: &Context) -> Option<u32> {
        // Also the replay of a request that cannot commit here: only a refusal moves its client.
        let is_stalled =
            cx.disk.pace == DiskPace::Stalled && !self.part.spec.options.needs_prepare_log();
        // Nothing commits before a peer is heard, and a slow clock would stamp it as expired.
        let lacks_time = cx.clock.is_unchecked() && rule::expiry(&self.part.spec.options).is_some();
        let accepts = self.accepts_requests()
            && !lacks_time
            && !cx.is_cut_off
            && !is_stalled
            && terms
                .follows
                .is_none_or(|token| !cx.refused.contains(token));
        let unmet = self.meets(terms, cx).err();
        unmet.or((!accepts).then_some(NOT_ACCEPTED))
    }

    /// Admits or answers a write; true if the group has to settle then.
    fn decide(&mut self, write: Write, cx: &mut Context) -> bool {
        let overfull = self.storage.flusher.is_overfull(cx).then_some(NOT_ACCEPTED);
        let gate = Gate {
            refusal: self.refusal(&write.terms, cx).or(overfull),
            space: self.storage.log.space(cx),
            store: self.judge_store(&write),
            created_after: write.terms.created_after,
            is_unadmitted: write.terms.is_unadmitted,
        };
        // A malformed send gets another status, and its followers must still be refused.
        if gate.refusal == Some(NOT_ACCEPTED) {
            cx.refused.note(write.token);
        }
        let request = (write.token, write.request);
        match self.clients.submit(request, gate, &mut self.part, cx) {
            Submitted::Answered => false,
            Submitted::Proposed => true,
            Submitted::Rebuilt(rebuilt) => {
                if let Some(polled) = self.polls.read_original(rebuilt, &self.part, cx) {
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
        for write in self.lines.iter() {
            let began = write.deadline - write.terms.wait_ticks;
            queue.waiting += usize::from(write.terms.wait_ticks > 0);
            queue.waited_ticks = queue.waited_ticks.max(now - began);
            queue.overdue += usize::from(now > write.deadline);
        }
        queue
    }
}
