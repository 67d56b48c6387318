//! Where a replica stands in the cold-start probe, which [`super::cold_start`] carries out.

use biplane_state_transfer::Ended;
use biplane_vsr as vsr;
use biplane_wire::{Op, View};

use super::extents::Extents;

/// Ticks until a peer is asked again whose state there was no place to take.
const PAUSE: u64 = 10;

/// The look at the peers.
#[derive(Debug, Default)]
pub(crate) struct ColdStart {
    /// Whether this replica was opened on files of an earlier run, without a log, or follows one
    /// that was, and no log has said yet where the messages end.
    pub(super) possible: bool,
    /// Head of the log when the primary looked at this backup: it may have messages that no
    /// operation up to here tells of.
    pub(super) silent_through: Op,
    pub(super) stage: Look,
    /// Who was asked in this round said that it cannot answer now.
    pub(super) is_put_off: bool,
    /// Peers that have said in this round that they have nothing.
    pub(super) nothing: u8,
    /// The look was left for later and has begun since: requests wait for its end.
    pub(super) is_late: bool,
    /// The process was killed, and the replica has worked in no view since. `true` once it has had
    /// to take part in an election: then no quorum with a log was there to do without it.
    has_voted: Option<bool>,
    /// The view in which the replica was opened.
    pub(super) opened_in: View,
    pub(super) extents: Extents,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Look {
    #[default]
    NotNeeded,
    /// The log has ops that are not here yet. They may turn out to say nothing of messages.
    Waiting,
    /// Peers are asked when there is a reason, or at this tick.
    Later { at: u64 },
    /// Peers are asked one after the other.
    Asking {
        next: u8,
        round: u32,
        /// The peer that was asked last has until then; the next round begins then.
        until: u64,
        asked: bool,
    },
    /// A peer has more: its state is being taken. If that fails, this one is asked next.
    Taking { next: u8, round: u32 },
    /// A primary took a peer's log, or a peer came late. From here on peers are asked only so
    /// that they look now, and not some time later or never.
    Telling { next: u8 },
}

impl Look {
    /// Peers are asked from the first on.
    pub(super) fn begin(now: u64) -> Self {
        Self::Asking {
            next: 0,
            round: 0,
            until: now,
            asked: false,
        }
    }

    /// A peer is asked again after a pause.
    pub(super) fn again(next: u8, round: u32, now: u64) -> Self {
        Self::Asking {
            next,
            round,
            until: now + PAUSE,
            asked: false,
        }
    }
}

impl ColdStart {
    /// A transfer ended. One that did not bring what a peer has is tried again; a peer that had
    /// no time for it does not use up the rounds.
    pub(super) fn on_transfer_ended(&mut self, outcome: Ended, leads: bool, now: u64) {
        if let Look::Taking { next, round } = self.stage {
            self.stage = match outcome {
                // Another peer may have more still.
                Ended::Installed if leads && self.possible => {
                    self.extents = Extents::default();
                    Look::begin(now)
                }
                Ended::Installed if leads => Look::Telling { next: next + 1 },
                Ended::Installed => Look::NotNeeded,
                Ended::Refused => Look::again(next, round, now),
                Ended::Abandoned | Ended::Failed | Ended::Cancelled => {
                    Look::again(next, round + 1, now)
                }
            };
        }
    }

    /// A peer has turned out to have more after the look ended.
    pub(super) fn look_again(&mut self, now: u64) {
        (self.stage, self.is_late) = (Look::begin(now), true);
    }

    /// Of a replica that was opened without its log; `was_killed` with what it had not written.
    pub(super) fn after_restart(opened_in: View, was_killed: bool) -> Self {
        Self {
            possible: true,
            opened_in,
            has_voted: was_killed.then_some(false),
            ..Self::default()
        }
    }

    /// Whether this change of role shows that messages may have been lost with a quorum's memory.
    pub(super) fn note_role(&mut self, role: vsr::RoleChange) -> bool {
        match role {
            vsr::RoleChange::Recovering { .. } => false,
            vsr::RoleChange::ViewChange { .. } => {
                self.has_voted = self.has_voted.map(|_| true);
                false
            }
            vsr::RoleChange::Primary { .. } | vsr::RoleChange::Backup { .. } => {
                self.has_voted.take() == Some(true)
            }
        }
    }

    /// The tick by which the look goes on, unless an answer comes first.
    pub(super) fn wakes_at(&self) -> Option<u64> {
        match self.stage {
            Look::NotNeeded => None,
            Look::Later { at } => Some(at),
            Look::Asking { until, .. } => Some(until),
            Look::Waiting | Look::Taking { .. } | Look::Telling { .. } => Some(0),
        }
    }

    /// Whether peers are being asked.
    fn is_under_way(&self) -> bool {
        matches!(self.stage, Look::Asking { .. } | Look::Taking { .. })
    }

    /// Whether a tick has something to do for the look.
    pub(super) fn wants_tick(&self, now: u64) -> bool {
        match self.stage {
            Look::Later { at } => at <= now,
            Look::Waiting | Look::Telling { .. } => true,
            _ => self.is_under_way(),
        }
    }

    /// Whether requests wait for a look that nobody had a reason for before.
    pub(crate) fn makes_wait(&self) -> bool {
        match self.stage {
            Look::Later { .. } => true,
            _ => self.is_late && self.is_under_way(),
        }
    }

    /// Says once that a look is over for which requests may wait.
    pub(super) fn take_end(&mut self) -> bool {
        let is_over = self.is_late && !self.is_under_way();
        self.is_late &= !is_over;
        is_over
    }

    /// The log had messages, or a state of it was installed, or all were purged: from here on
    /// repair and refused stamps tell when something is missing.
    pub(super) fn decide(&mut self) {
        self.possible = false;
    }

    /// A batch of the log ends where the messages do, or continues them.
    pub(super) fn decide_by(&mut self, op: Op) {
        if op > self.silent_through {
            self.decide();
        }
    }

    /// Whether requests have to wait.
    pub(super) fn is_looking(&self) -> bool {
        matches!(self.stage, Look::Later { .. }) || self.is_under_way()
    }
}
