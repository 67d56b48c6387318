//! When a group is called next, and what a tick does. Thousands of idle groups share one CPU, so a
//! group that has nothing to do is not visited, and a heartbeat touches little of it.

use biplane_vsr as vsr;

use super::Group;
use crate::context::Context;

/// Ticks for which the repair side looks at a replica that has just become Normal, idle or not.
const OBSERVED_TICKS: u64 = 2;

/// What comes next for a group.
pub(crate) struct Prospect {
    /// The tick on which it is to be called; `None` when it will be called early enough, or
    /// stands in line.
    pub(crate) wake: Option<u64>,
    /// It knows who leads, has applied what is committed, and has nothing under way.
    pub(crate) is_at_rest: bool,
}

impl Group {
    /// Lets the replica see the ticks up to `now` that passed without this group being called:
    /// none of them could have had an effect.
    pub(crate) fn catch_up(&mut self, now: u64) {
        if !self.waits_in_line {
            self.replica.skip_ticks(now - self.ticked_at);
            if !self.is_at_rest {
                self.puller.skip_ticks(now - self.ticked_at);
            }
        }
        self.ticked_at = now;
    }

    /// Ends every call: what the plane has to know of the group until the next.
    pub(crate) fn prospect(&mut self, context: &mut Context<'_>) -> Prospect {
        if self.waits_in_line {
            if self.replica.begins_next_tick().is_some() {
                self.is_at_rest = false;
                return Prospect {
                    wake: None,
                    is_at_rest: false,
                };
            }
            // The primary was heard meanwhile, or a peer has begun.
            self.waits_in_line = false;
            context.pace.forget(self.spec.group);
        }
        let now = context.now;
        let was_disturbed = !std::mem::take(&mut self.is_undisturbed);
        if was_disturbed {
            self.lag.observe(&self.replica, now);
        }
        if was_disturbed && self.cold.take_end() {
            context.looked.push(self.spec.group);
        }
        if was_disturbed && !self.is_still(now) {
            self.is_at_rest = false;
            return self.prospect_at(now, now + 1);
        }
        if was_disturbed {
            self.is_at_rest = self.replica.is_normal() && self.is_quiet(now);
        }
        let mut wake = (now + self.replica.ticks_to_wake())
            .min(self.retention_at)
            .min(self.syncer.due().unwrap_or(u64::MAX))
            .min(self.cold.wakes_at().unwrap_or(u64::MAX));
        if !self.is_at_rest {
            wake = wake.min(now.saturating_add(self.puller.ticks_to_wake()));
        }
        self.prospect_at(now, wake.max(now + 1))
    }

    /// A call that comes earlier than it must has no effect but that the next is filed: every
    /// heartbeat puts off the deadline of a backup, and most of these need not be filed.
    fn prospect_at(&mut self, now: u64, wake: u64) -> Prospect {
        let is_filed = (now + 1..=wake).contains(&self.filed_at);
        if !is_filed {
            self.filed_at = wake;
        }
        Prospect {
            wake: (!is_filed).then_some(wake),
            is_at_rest: self.is_at_rest,
        }
    }

    /// Hands the replica of a group at rest what may be no more than a sign of life: a heartbeat,
    /// or a tick. Whether it was no more: then nothing else here has changed, and nothing else
    /// need be looked at. Of thousands of idle groups hardly any memory is at hand.
    pub(super) fn stays_at_rest(&mut self, input: vsr::Input, context: &mut Context<'_>) -> bool {
        let was_at_rest = self.is_at_rest
            && context.now < self.retention_at
            && !self.syncer.is_due(context.now)
            && !self.cold.wants_tick(context.now);
        self.step_replica(input, context);
        let commit = self.replica.commit_max();
        self.is_undisturbed = was_at_rest
            && self.replica.is_normal()
            && self.replica.commit_min() == commit
            && self.replica.op_head() == commit
            && context.scratch.vsr.iter().all(vsr::Output::is_send);
        if self.is_undisturbed {
            self.translate(context);
        }
        self.is_undisturbed
    }

    /// As [`Group::tick`], but a replica that is about to elect, or to ask who leads, waits for
    /// its turn. Its clock stands still meanwhile: should the primary be heard, nothing was
    /// missed.
    pub(crate) fn tick_in_turn(&mut self, context: &mut Context<'_>) {
        self.filed_at = 0;
        self.catch_up(context.now - 1);
        if let Some(begins) = self.replica.begins_next_tick() {
            let (group, is_complete) = (self.spec.group, context.absent.is_empty());
            self.waits_in_line = !context.pace.admit(group, begins, is_complete, context.now);
            if self.waits_in_line {
                self.ticked_at = context.now;
                return;
            }
        }
        self.tick(context);
    }

    /// Ten milliseconds passed.
    pub(crate) fn tick(&mut self, context: &mut Context<'_>) {
        let wall_micros = context.wall_micros;
        self.catch_up(context.now - 1);
        self.ticked_at = context.now;
        if self.stays_at_rest(vsr::Input::Tick { wall_micros }, context) {
            return;
        }
        if self.is_quiet(context.now) {
            // A heartbeat, and nothing that comes of it.
            self.translate(context);
            if self.is_quiet(context.now) {
                return;
            }
        }
        self.tick_home(context);
        self.tick_files(context);
        self.tick_purge(context);
        self.tick_polls(context);
        self.tick_repair(context);
        self.tick_raise(context);
        self.tick_transfer(context);
        self.tick_cold_start(context);
        self.tick_refusals(context);
        self.tick_partial(context);
        self.tick_retention(context);
        self.tick_standstill(context);
        self.tick_restart(context);
        self.settle(context);
    }

    /// Whether a tick can change nothing here beyond what the replica itself did: thousands of
    /// idle groups share one processor.
    pub(crate) fn is_quiet(&self, now: u64) -> bool {
        self.is_still(now)
            && !self.cold.wants_tick(now)
            && !self.transfer.is_busy(&self.puller)
            && self.entry.is_member()
    }

    /// The same but for a look at the peers, which knows when it goes on.
    fn is_still(&self, now: u64) -> bool {
        let applied = self.replica.commit_min();
        self.rests(now)
            && applied == self.replica.commit_max()
            && applied == self.replica.op_head()
            && self.unflushed_since.is_none()
            && self.state.refused_stamp.is_none()
            && now < self.retention_at
            && !self.syncer.is_due(now)
            && self.restart.is_none()
            && !self.purge.is_due()
            && !self.wants_correction()
            && !self.replica.is_partial()
            && !(self.state.is_ahead && self.replica.is_primary())
            && !self.requester.has_session()
            && (!self.transfer.is_busy(&self.puller) || self.puller.is_looking())
            && !self.transfer.offers_wanted.hold_requests()
            && self.polls.is_idle()
            && !self.state.offsets.is_dirty()
            && self.superblock.failures() == 0
            && !self.log.is_syncing()
            && self.log.no_room().is_none()
            && !self.home.is_failing()
    }

    /// Whether the repair side has had its look. Where there is no log there is nothing to
    /// repair, whatever the status: thousands of empty groups may elect at once.
    fn rests(&self, now: u64) -> bool {
        match self.settled_since {
            Some(since) => now > since + OBSERVED_TICKS,
            None => self.home.is_line() || self.replica.is_amnesic(),
        }
    }

    /// Whether its clock stands still until it may begin what its next tick begins.
    pub(crate) fn waits_in_line(&self) -> bool {
        self.waits_in_line
    }

    /// The tick on which it is called next, if that lies ahead.
    pub(crate) fn filed_at(&self) -> u64 {
        self.filed_at
    }
}
