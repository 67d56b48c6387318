//! Read barriers keep a backup from answering with stale data. Like Raft's read index, the backup
//! asks the primary for its commit point, and the read waits until that op is applied (chapter 06
//! section 10.7).
//!
//! An answer is valid only for the reads that arrived before its query was first sent. Later reads
//! share the next query. A barrier reserves no memory for a reply, because the host submits the
//! read only after the barrier has ended.
//!
//! The query is a peer query, whose answer arrives in a `StateTransferTarget` frame.

use std::collections::BTreeMap;

use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_vsr::{Membership, PeerQuery};
use biplane_wire::{GroupId, Op, StateTransferTargetHeader, View};

use super::PartitionPlane;
use super::slots::Slot;
use crate::group::Group;
use crate::group::recency::{LagStatus, Recency};
use crate::node::context::Context;
use crate::node::io::Outputs;

/// How long a read waits for its group to open, and then again for the primary's answer.
const ANSWER_TICKS: u64 = ticks_from_secs(1);
/// How long a read waits in total if the primary has answered.
const CATCH_UP_TICKS: u64 = ticks_from_secs(3);
/// The interval at which an unanswered query is sent again.
const RESEND_TICKS: u64 = ticks_from_millis(100);

/// Reports that a barrier has ended: the replica is up to date, or the time limit has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BarrierEnd {
    /// The number that the host gave to [`PartitionPlane::begin_read_barrier`], to match this
    /// report to its read.
    pub token: u64,
    /// The partition.
    pub group: GroupId,
    /// Whether the group runs here. If not, the host refuses the read.
    pub is_open: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The group does not run yet.
    Opening,
    /// The read waits for the next query.
    Unasked,
    /// The read waits for the answer to the current query.
    Asked,
    /// The primary of this view has answered with this op, which the replica must apply.
    Applying(View, Op),
}

struct Barrier {
    token: u64,
    /// Which writes the read must see: those from before the replica opened, or before the read.
    recency: Recency,
    /// The tick at which the read arrived, or at which the group opened if that was later.
    since: u64,
    stage: Stage,
}

impl Barrier {
    /// Updates the stage, and returns whether the barrier has ended.
    fn advance(&mut self, group: &mut Group, cx: &Context) -> bool {
        let view = group.part().replica.view();
        match self.stage {
            Stage::Opening => {
                self.since = cx.now;
                self.stage = Stage::Unasked;
            }
            // The new view may have replaced the op.
            Stage::Applying(asked, _) if asked != view => self.stage = Stage::Unasked,
            _ => {}
        }
        let limit = match self.stage {
            Stage::Applying(_, op) if group.can_read_through(op) => {
                group.set_lag_status(LagStatus::CaughtUp);
                return true;
            }
            Stage::Applying(..) => CATCH_UP_TICKS,
            _ => ANSWER_TICKS,
        };
        let is_late = cx.now >= self.since + limit;
        if is_late {
            group.set_lag_status(LagStatus::TimedOut);
        }
        is_late || !group.needs_barrier(self.recency, cx)
    }
}

/// The barriers of one group.
#[derive(Default)]
struct Waiting {
    barriers: Vec<Barrier>,
    /// The number of the last query, and the tick at which it is sent again.
    query: u64,
    resend_at: u64,
}

impl Waiting {
    fn has(&self, stage: Stage) -> bool {
        self.barriers.iter().any(|barrier| barrier.stage == stage)
    }

    fn move_stage(&mut self, from: Stage, to: Stage) {
        for barrier in &mut self.barriers {
            if barrier.stage == from {
                barrier.stage = to;
            }
        }
    }
}

#[derive(Default)]
pub(super) struct ReadBarriers {
    waiting: BTreeMap<GroupId, Waiting>,
    queries: u64,
    ended: Vec<BarrierEnd>,
}

type Slots = BTreeMap<GroupId, Slot>;

impl ReadBarriers {
    /// Ends the barriers of a group that have nothing left to wait for.
    #[inline]
    pub(super) fn end_finished(&mut self, id: GroupId, slots: &mut Slots, cx: &Context) {
        let Some(waiting) = self.waiting.get_mut(&id) else {
            return;
        };
        waiting.barriers.retain_mut(|barrier| {
            let (has_ended, is_open) = match slots.get_mut(&id) {
                Some(Slot::Running(group)) => (barrier.advance(group, cx), true),
                // The group stays closed, because its files cannot be used.
                Some(Slot::Refused(_)) => (true, false),
                _ => (cx.now >= barrier.since + ANSWER_TICKS, false),
            };
            self.ended.extend(has_ended.then_some(BarrierEnd {
                token: barrier.token,
                group: id,
                is_open,
            }));
            !has_ended
        });
        if waiting.barriers.is_empty() {
            self.waiting.remove(&id);
        }
    }

    /// Ends the finished barriers of a group, and sends a query if one is due.
    fn advance(&mut self, id: GroupId, slots: &mut Slots, cx: &mut Context) {
        self.end_finished(id, slots, cx);
        if let Some(waiting) = self.waiting.get_mut(&id)
            && let Some(group) = slots.get(&id).and_then(Slot::running)
            // These are the primary, or all peers while the replica probes for the view.
            && let peers = group.peers_to_ask(cx)
            && !peers.is_empty()
        {
            if !waiting.has(Stage::Asked) && waiting.has(Stage::Unasked) {
                self.queries += 1;
                // The seed differs at every boot, so that a late answer to an earlier process is
                // unlikely to match.
                waiting.query = cx.seed.wrapping_add(self.queries);
                waiting.resend_at = cx.now;
                waiting.move_stage(Stage::Unasked, Stage::Asked);
            }
            if waiting.has(Stage::Asked) && cx.now >= waiting.resend_at {
                waiting.resend_at = cx.now + RESEND_TICKS;
                let part = group.part();
                let query = PeerQuery::for_read(waiting.query);
                for peer in peers.iter() {
                    cx.send(&part.spec, peer, query.request(part.replica.config()));
                }
            }
        }
    }

    pub(super) fn tick(&mut self, slots: &mut Slots, cx: &mut Context) {
        for id in self.waiting.keys().copied().collect::<Vec<_>>() {
            self.advance(id, slots, cx);
        }
    }

    pub(super) fn on_answer(
        &mut self,
        answer: &StateTransferTargetHeader,
        slots: &mut Slots,
        cx: &mut Context,
    ) {
        let id = answer.group();
        let Some(group) = slots.get(&id).and_then(Slot::running) else {
            return;
        };
        let replica = &group.part().replica;
        if let Some(waiting) = self.waiting.get_mut(&id)
            && let Some(peer) = PeerQuery::for_read(waiting.query).read(replica.config(), answer)
            && replica.is_normal()
            && answer.frame.replica() == replica.primary()
            && peer.view == replica.view()
            && peer.is_normal
            && peer.membership == Membership::Member
        {
            waiting.move_stage(Stage::Asked, Stage::Applying(peer.view, peer.commit_max));
            self.advance(id, slots, cx);
        }
    }
}

impl PartitionPlane {
    /// Whether a read should wait for [`PartitionPlane::begin_read_barrier`]. `recency` says which
    /// writes it must see. A primary that has applied the ops of earlier views needs no barrier.
    pub fn needs_read_barrier(&self, group: GroupId, recency: Recency) -> bool {
        self.running(group)
            .is_none_or(|running| running.needs_barrier(recency, &self.cx))
    }

    /// Brings a replica up to date for a read. [`PartitionPlane::take_barrier_ends`] reports when
    /// that is done or has timed out: after 1 s without an answer from the primary, or after 3 s in
    /// total.
    pub fn begin_read_barrier(
        &mut self,
        token: u64,
        group: GroupId,
        recency: Recency,
        out: &mut Outputs,
    ) {
        self.with_outputs(out, |plane| {
            let barriers = &mut plane.read_barriers;
            let waiting = barriers.waiting.entry(group).or_default();
            waiting.barriers.push(Barrier {
                token,
                recency,
                since: plane.cx.now,
                stage: Stage::Opening,
            });
            barriers.advance(group, &mut plane.slots, &mut plane.cx);
        });
    }

    /// Returns the read barriers that have ended since the last call.
    #[inline]
    pub fn take_barrier_ends(&mut self) -> Vec<BarrierEnd> {
        std::mem::take(&mut self.read_barriers.ended)
    }
}
