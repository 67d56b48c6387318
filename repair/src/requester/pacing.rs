//! When a session begins, waits, repeats itself and gives up (chapter 04 section 2.12).
//!
//! Everything here is local pacing without effect on the wire format. There are two rules: an
//! exchange that makes no progress must not repeat at network speed for ever, and an unanswered
//! request must be repeated.

use biplane_wire::Op;

use super::report::{RepairOutput, SessionOutcome};
use super::{Prompt, Requester, is_elect, matches_status, window};
use crate::budget::Budget;
use crate::view::{GroupStatus, GroupView, PlaneKind, RepairNeed, TransferState};

impl Requester {
    /// Events that are visible in the group's state and prompt a session: entering Normal in a
    /// view (a StartView was adopted) and the end of a state transfer. A new group has missed
    /// nothing, and its first heartbeats overtake prepares like any later ones.
    pub(super) fn observe(&mut self, group: &GroupView) {
        let transferring = group.transfer == TransferState::Active;
        if self.was_transferring && !transferring && self.prompt.is_none() {
            self.prompt(None);
        }
        self.was_transferring = transferring;
        let normal_in = (group.status == GroupStatus::Normal).then_some(group.view);
        if normal_in != self.normal_in {
            self.normal_in = normal_in;
            self.failed = None;
            self.refusals = 0;
            let is_new = group.head.max(group.commit_max) == Op::ZERO;
            if normal_in.is_some() && !is_new && self.prompt.is_none() {
                self.prompt(None);
            }
        }
        if self.armed_at.is_some_and(|at| group.commit_min > at) {
            self.armed_at = None;
            self.cooldown = 0;
            self.failed = None;
        }
    }

    /// Closes a session whose reason is gone.
    pub(super) fn settle(
        &mut self,
        group: &GroupView,
        need: Option<&RepairNeed>,
        out: &mut Vec<RepairOutput>,
    ) {
        let Some(session) = &self.session else { return };
        let outcome = if session.view != group.view {
            SessionOutcome::ViewChanged
        } else if group.transfer == TransferState::Active {
            SessionOutcome::TransferStarted
        } else if need.is_none_or(|need| is_elect(need) != session.is_elect())
            || need.and_then(|need| window(group, need)).is_none()
        {
            SessionOutcome::Complete
        } else if !matches_status(session.kind, group.status) {
            SessionOutcome::StatusChanged
        } else {
            return;
        };
        if outcome == SessionOutcome::Complete {
            self.failed = None;
            self.refusals = 0;
        }
        self.close(outcome, out);
    }

    pub(super) fn close(&mut self, outcome: SessionOutcome, out: &mut Vec<RepairOutput>) {
        if let Some(session) = self.session.take() {
            out.push(RepairOutput::Closed {
                peer: session.peer,
                outcome,
            });
        }
    }

    /// Under load heartbeats keep overtaking the prepares in the ring, so some op is always
    /// missing. The count begins anew when those that were missing at its start have come.
    pub(super) fn count_gap(&mut self, group: &GroupView, need: Option<&RepairNeed>) {
        let is_eligible = group.status == GroupStatus::Normal && self.session.is_none();
        match need.filter(|_| is_eligible) {
            None => self.gap_ticks = 0,
            Some(need) if self.gap_ticks == 0 || need.from > self.gap_end => {
                self.gap_ticks = 1;
                self.gap_end = need.to;
            }
            Some(_) => self.gap_ticks = self.gap_ticks.saturating_add(1),
        }
    }

    pub(super) fn age_prompt(&mut self, ticks: u32) {
        self.prompt = self.prompt.and_then(|prompt| {
            let ticks_left = prompt
                .ticks_left
                .checked_sub(ticks)
                .filter(|left| *left > 0)?;
            Some(Prompt {
                ticks_left,
                ..prompt
            })
        });
    }

    pub(super) fn retry(
        &mut self,
        group: &GroupView,
        need: Option<&RepairNeed>,
        budget: &Budget,
        out: &mut Vec<RepairOutput>,
    ) {
        let limits = self.config.limits;
        let Some(session) = &mut self.session else {
            return;
        };
        session.ticks = session.ticks.saturating_add(1);
        session.wait(self.answer_delay);
        if session.peer_lost {
            return self.rotate(SessionOutcome::PeerLost, false, out);
        }
        if session.idle < limits.retry_ticks {
            return;
        }
        session.stalled_rounds = session.stalled_rounds.saturating_add(1);
        if session.stalled_rounds > limits.stalled_rounds_max {
            let step_back = budget.is_contended() && !session.is_elect();
            return self.rotate(SessionOutcome::Stalled, step_back, out);
        }
        self.request(group, need, out);
    }

    /// Handles a peer that retains nothing of use: asks the next one, and pauses after a whole
    /// round of such answers, because they arrive at network speed.
    pub(super) fn refused(&mut self, need: Option<&RepairNeed>, out: &mut Vec<RepairOutput>) {
        self.refusals = self.refusals.saturating_add(1);
        let candidates = match need {
            Some(need) if is_elect(need) => need.sources.len(),
            _ => usize::from(self.config.replica_count).saturating_sub(1),
        };
        let all_refused = usize::try_from(self.refusals).is_ok_and(|count| count >= candidates);
        if all_refused {
            self.refusals = 0;
        }
        self.rotate(SessionOutcome::Refused, all_refused, out);
    }

    pub(super) fn rotate(
        &mut self,
        outcome: SessionOutcome,
        step_back: bool,
        out: &mut Vec<RepairOutput>,
    ) {
        let Some(session) = &self.session else { return };
        self.failed = Some(session.peer);
        self.close(outcome, out);
        let retry_ticks = self.config.limits.retry_ticks;
        if step_back {
            self.cooldown = self.cooldown.max(retry_ticks);
        }
        let ticks_left = retry_ticks.saturating_add(1);
        self.prompt = Some(Prompt {
            peer: None,
            ticks_left,
        });
    }

    /// Pauses repair, so that a refused transfer and a `RangeEvicted` do not trigger each other in
    /// a loop. The pause ends early if the transfer succeeds.
    fn pause_for_transfer(&mut self, group: &GroupView) {
        self.cooldown = self.cooldown.max(self.config.limits.retry_ticks);
        self.armed_at = Some(group.commit_min);
    }

    /// Asks the owner for a state transfer, because repair cannot complete the log.
    pub(super) fn arm_transfer(&mut self, group: &GroupView, out: &mut Vec<RepairOutput>) {
        let outcome = SessionOutcome::Evicted;
        if group.transfer != TransferState::Idle {
            if self.config.plane == PlaneKind::Partition {
                self.close(outcome, out);
                self.cooldown = self.cooldown.max(self.config.limits.retry_ticks);
            }
            return;
        }
        let Some(session) = &self.session else { return };
        let primary = group.primary(self.config.replica_count);
        let from = if primary == self.config.replica {
            session.peer
        } else {
            primary
        };
        // A backup that lacks the same ops reports them as evicted. If the transfer is refused,
        // another peer is asked next, even a primary that has failed before.
        if session.peer != primary && !biplane_vsr::mutated!(LaggingPeerAskedAgain) {
            self.failed = Some(session.peer);
        }
        self.close(outcome, out);
        self.pause_for_transfer(group);
        out.push(RepairOutput::ArmTransfer { from });
    }
}
