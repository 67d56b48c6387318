//! How a primary gives up its role: by a planned handover, or because it is cut off from a quorum.
//!
//! A handover is an ordinary view change that the primary starts, so no backup waits for a timeout.
//! The primary refuses new requests, lets its pipeline drain, and broadcasts the commit point,
//! which backups would ignore during the view change. Then it starts a change to the next view
//! whose primary is the chosen successor, or else any connected peer.
//!
//! A primary that is cut off must not do that. It could not receive the outcome, and would force
//! the others into one view change after another. It only stops its heartbeats, and the others
//! elect a primary without it.
//!
//! The pipeline *drains* when its ops commit. A replica has its *turn* when the view number names
//! it as primary.

use biplane_wire::{Op, ReplicaId, View};

use super::{Context, Replica};
use crate::io::Output;
use crate::plane::Plane;
use crate::status::Status;
use crate::timeout::TimerName;

/// The number of heartbeat intervals for which the pipeline may drain.
const WAIT_INTERVALS: u64 = 2;

/// A handover under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handover {
    /// Whether the node is stopping, so that the replica accepts no more requests and no further
    /// turn as primary.
    is_final: bool,
    /// The successor that the caller chose.
    successor: Option<ReplicaId>,
    stage: HandoverStage,
}

impl Handover {
    /// Whether only the chosen successor is acceptable.
    fn is_directed(self) -> bool {
        !self.is_final && self.successor.is_some()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HandoverStage {
    /// The replica waits until it has applied the ops up to `head`, at most until the tick `until`.
    Draining { head: Op, until: u64 },
    /// The replica has nothing to do unless it is, or becomes, the primary or primary-elect.
    Drained,
    /// The replica has started the change to `view`, after trying `tried` other successors.
    Electing { view: View, tried: u8 },
}

impl Replica {
    /// Makes a primary pass its role on. Without a quorum of connected peers it keeps the role.
    pub fn hand_over<P: Plane>(&mut self, plane: &mut P, out: &mut Vec<Output>) {
        if self.leads() && self.peers_are_quorum() && self.controls.handover.is_none() {
            self.begin_handover(false, None, &mut Context { plane, out });
        }
    }

    /// Makes a primary pass its role to `successor`, or keep it if that peer is not connected. This
    /// replica votes too, so the two alone may form the quorum.
    pub fn hand_over_to<P: Plane>(
        &mut self,
        successor: ReplicaId,
        plane: &mut P,
        out: &mut Vec<Output>,
    ) {
        if self.leads() && self.controls.handover.is_none() {
            self.begin_handover(false, Some(successor), &mut Context { plane, out });
        }
    }

    /// Prepares for a stop of the node. A primary hands over. A backup waits briefly to learn that
    /// the ops in its log are committed, so that it can still apply them. Neither takes its next
    /// turn as primary.
    pub fn retire<P: Plane>(&mut self, plane: &mut P, out: &mut Vec<Output>) {
        self.retire_to(None, plane, out);
    }

    /// Like [`Replica::retire`], with a preferred successor.
    pub fn retire_to<P: Plane>(
        &mut self,
        successor: Option<ReplicaId>,
        plane: &mut P,
        out: &mut Vec<Output>,
    ) {
        self.begin_handover(true, successor, &mut Context { plane, out });
    }

    fn begin_handover<P: Plane>(
        &mut self,
        is_final: bool,
        successor: Option<ReplicaId>,
        cx: &mut Context<'_, P>,
    ) {
        self.controls.handover = Some(Handover {
            is_final,
            successor,
            stage: HandoverStage::Draining {
                head: self.op_head,
                until: self.timers.now() + WAIT_INTERVALS * u64::from(self.config.timers.commit),
            },
        });
        self.finish_call(cx);
    }

    /// Whether the group still needs this replica for a handover.
    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        match self.controls.handover.map(|handover| handover.stage) {
            _ if self.halted.is_some() => false,
            None | Some(HandoverStage::Drained) => false,
            Some(HandoverStage::Draining { .. }) => true,
            Some(HandoverStage::Electing { view, .. }) => {
                self.role.status() == Status::ViewChange
                    && self.view() == view
                    && self.peers_are_quorum()
            }
        }
    }

    /// Whether the connected peers are a view-change quorum. This replica counts too if it stays to
    /// vote for a chosen successor.
    fn peers_are_quorum(&self) -> bool {
        let votes_too = self.controls.handover.is_some_and(Handover::is_directed);
        self.peers.reachable().len() + u8::from(votes_too) >= self.quorums.view_change
    }

    /// Moves a handover to its next stage, and tries another successor if the current one
    /// disconnects.
    pub(super) fn advance_handover<P>(&mut self, cx: &mut Context<'_, P>) {
        let Some(mut handover) = self.controls.handover else {
            return;
        };
        if let HandoverStage::Draining { head, until } = handover.stage {
            let is_late = self.timers.now() >= until;
            let head = if self.leads() { self.op_head } else { head };
            if is_late || !self.is_normal() || self.commit_min() >= head {
                handover.stage = HandoverStage::Drained;
                if self.leads() && self.view_is_durable() {
                    self.broadcast_commit(cx.out);
                }
            }
        }
        let has_turn = self.is_primary_by_view_number() && self.role.status() != Status::Recovering;
        let is_successor_gone = !self.peers.connected().contains(self.primary());
        let tried = match handover.stage {
            HandoverStage::Drained if has_turn => Some(0),
            HandoverStage::Electing { tried, .. }
                if self.is_handing_over() && is_successor_gone =>
            {
                Some(tried + 1).filter(|tried| *tried < self.config.replica_count)
            }
            _ => None,
        };
        if let Some((tried, view)) = tried.zip(self.next_view(handover)) {
            handover.stage = HandoverStage::Electing { view, tried };
            self.enter_view_change(view, cx);
        }
        self.controls.handover = Some(handover);
        if !self.is_handing_over() {
            self.controls.handover = self.controls.handover.filter(|handover| handover.is_final);
        } else if let HandoverStage::Draining { .. } = handover.stage {
            self.timers.wake_at(self.timers.now() + 1);
        }
    }

    /// Returns the view to change to, if there is one that can be elected.
    fn next_view(&self, handover: Handover) -> Option<View> {
        let reachable = self.peers.reachable();
        let view = match handover.successor.filter(|it| reachable.contains(*it)) {
            Some(successor) => self.next_view_of(successor, self.view()),
            None if handover.is_directed() && self.leads() => None,
            None => self.peers.next_reachable_view(self.view()),
        };
        view.filter(|_| self.peers_are_quorum())
    }

    /// Sets whether the caller has had no contact with a quorum for a heartbeat timeout. Such a
    /// primary sends no heartbeats and accepts no requests, and its waiting clients are told to
    /// retry. It stays Normal, and answers probes and repair requests.
    pub fn set_cut_off<P: Plane>(
        &mut self,
        is_cut_off: bool,
        _plane: &mut P,
        out: &mut Vec<Output>,
    ) {
        let has_changed =
            std::mem::replace(&mut self.controls.is_cut_off, is_cut_off) != is_cut_off;
        match self.role.primary_mut().filter(|_| has_changed) {
            // Prepares in flight get an unknown outcome, and queued requests are rejected.
            Some(primary) if is_cut_off => primary.release_clients(out),
            Some(_) => self.broadcast_commit_within(1),
            None => {}
        }
    }

    /// Makes a primary broadcast its commit point in `ticks` at the latest. Backups that keep ops
    /// in memory write them only once they know them to be committed.
    pub fn broadcast_commit_within(&mut self, ticks: u32) {
        self.timers.shorten_to(TimerName::SendHeartbeat, ticks);
    }
}
