//! When a group is called next, and what a tick does. Thousands of groups share one CPU, so a
//! tick visits only those with a deadline on it, and a heartbeat touches little of a group. Waiting
//! for the flush delay, for a write or for the primary's commit point takes no ticks.

use biplane_vsr as vsr;

use biplane_wire::Op;

use super::Group;
use crate::node::context::{Context, while_busy};
use crate::repair::RepairStep;
use crate::transfer::pull::Pull;

/// The longest time between two ticks for the files of a group that waits for its election.
const QUEUED_WAKE_TICKS_MAX: u64 = 500;

/// The time as one group knows it.
#[derive(Debug, Default)]
pub(super) struct Clock {
    activity: Activity,
    /// Tick up to which the replica was told of the time.
    ticked_at: u64,
    /// The earliest wake-up of the machines, as of the last call that may have changed it.
    machines_wake: u64,
    /// The tick on which the group is called next, unless that is over.
    scheduled_at: u64,
    lag: vsr::Lag,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Activity {
    #[default]
    Active,
    /// It knows who leads, has applied what is committed, and waits for an input or a deadline.
    Idle,
    /// Idle, and the call that is running has changed nothing of that.
    Unchanged,
    /// Its next tick would begin an election, or ask who leads, and many others do: its clock
    /// stands still until its turn.
    Queued,
}

impl Clock {
    pub(super) fn new(now: u64) -> Self {
        Self {
            ticked_at: now,
            ..Self::default()
        }
    }

    /// Returns `wake`, unless an earlier tick is scheduled. That tick then only schedules the next:
    /// every heartbeat postpones a backup's deadline, and most deadlines need not be scheduled.
    fn schedule(&mut self, wake: u64, now: u64) -> Option<u64> {
        if (now + 1..=wake).contains(&self.scheduled_at) {
            return None;
        }
        self.scheduled_at = wake;
        Some(wake)
    }
}

impl Group {
    /// The next tick that a machine needs; any past one if some machine is busy.
    fn machines_wake(&self, cx: &Context) -> u64 {
        let now = cx.now;
        // Under load the log or the storage is busy, and the others need not be asked.
        if self.is_log_busy() {
            return 0;
        }
        let wake = self.storage.wake(&self.part, cx);
        if wake <= now {
            return wake;
        }
        wake.min(while_busy(self.clients.confirmations.awaits_disk()))
            .min(while_busy(!self.lines.is_empty()))
            .min(self.repair.wake(&self.part, self.is_dormant(), now))
            .min(self.polls.wake())
            .min(self.purge.wake())
            .min(self.transfer.wake())
            .min(self.offers.wake())
            .min(self.older.wake(&self.part))
            .min(self.healing_wake())
    }

    /// Whether ticks count for the log: a primary watches for late backups, and a backup times its
    /// gaps and its lag.
    fn is_log_busy(&self) -> bool {
        !self.part.has_applied_log() && (!self.part.only_awaits_commit() || self.is_behind())
    }

    /// Whether a tick can change nothing here beyond what the replica itself did.
    pub(super) fn is_quiet(&self, cx: &Context) -> bool {
        self.machines_wake(cx) > cx.now && !self.awaits_peers()
    }

    fn awaits_peers(&self) -> bool {
        self.older.may_lack_base() && self.part.replica.is_normal()
            || self.transfer.is_busy()
            || !self.part.replica.is_member()
            || self.part.faults.is_damaged()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.clock.activity == Activity::Idle
    }

    /// Whether its clock stands still until it may begin what its next tick begins.
    pub(crate) fn is_queued(&self) -> bool {
        self.clock.activity == Activity::Queued
    }

    pub(crate) fn scheduled_at(&self) -> u64 {
        self.clock.scheduled_at
    }

    pub(super) fn is_behind(&self) -> bool {
        self.clock.lag.is_behind()
    }

    /// Begins every call but a tick. A primary with recent sends learns what the last tick would
    /// have told it: the routes for its prepares, and the time by which it judges late backups.
    pub(crate) fn make_up_ticks(&mut self, cx: &mut Context) {
        let has_missed_news = self.clock.ticked_at < cx.now
            && self.part.replica.leads()
            && self.storage.flusher.bytes() > 0;
        if !has_missed_news {
            return self.skip_to(cx.now);
        }
        self.skip_to(cx.now - 1);
        self.clock.ticked_at = cx.now;
        let replica = &mut self.part.replica;
        debug_assert!(replica.ticks_to_wake() > 1, "a skipped tick has no effect");
        replica.heed_delays(&cx.peers.delays, &mut cx.scratch.vsr);
        let wall_micros = cx.tick_micros;
        self.part.step(vsr::Input::Tick { wall_micros }, cx);
    }

    /// An idle group skips no tick that would flush, apply or repair.
    pub(crate) fn check_skipped_ticks(&self, cx: &Context) {
        if !self.is_idle() || self.scheduled_at() <= cx.now + 1 {
            return;
        }
        let flusher = &self.storage.flusher;
        assert!(
            flusher.since().is_none() || !flusher.is_due(&self.part, false, cx),
            "a flush that is due has a tick"
        );
        assert!(!self.is_log_busy(), "a busy log has a tick");
    }

    /// Lets the replica see the ticks up to `now` that passed without this group being called:
    /// none of them could have had an effect.
    fn skip_to(&mut self, now: u64) {
        let ticks = now.wrapping_sub(std::mem::replace(&mut self.clock.ticked_at, now));
        if !self.is_queued() {
            self.part.replica.skip_ticks(ticks);
        }
    }

    /// Ends every call. The tick on which the group is to be called; `None` when it will be called
    /// early enough, or is queued.
    pub(crate) fn next_wake(&mut self, cx: &mut Context) -> Option<u64> {
        let (replica, now) = (&self.part.replica, cx.now);
        if self.is_queued() {
            if replica.begins_next_tick().is_some() {
                // Thousands of elections can take a minute, and acknowledged data must not wait.
                let wake = self.storage.wake(&self.part, cx);
                let wake = wake.clamp(now + 1, now + QUEUED_WAKE_TICKS_MAX);
                return self.clock.schedule(wake, now);
            }
            // The primary was heard meanwhile, or a peer has begun.
            cx.budgets.elections.forget(self.part.id());
        }
        let mut is_idle = self.clock.activity == Activity::Unchanged;
        if !is_idle {
            self.clock.lag.observe(replica, now);
            self.clock.machines_wake = self.machines_wake(cx);
            is_idle = self.clock.machines_wake > now && replica.is_normal() && !self.awaits_peers();
        }
        let clock = &mut self.clock;
        clock.activity = if is_idle {
            Activity::Idle
        } else {
            Activity::Active
        };
        let mut wake = now + 1;
        if clock.machines_wake > wake {
            wake = clock
                .machines_wake
                .min(now + replica.ticks_to_wake())
                .max(wake);
        }
        clock.schedule(wake, now)
    }

    /// Hands the replica a heartbeat or a tick; whether the group was idle and nothing came of it.
    /// Fast path: with thousands of idle groups their state is not in the CPU cache, so it touches
    /// as few fields as possible.
    pub(super) fn stays_idle(&mut self, input: vsr::Input, cx: &mut Context) -> bool {
        self.part.step(input, cx);
        let stays = self.is_idle()
            && cx.now < self.clock.machines_wake
            && self.part.replica.is_normal()
            && !self.is_log_busy()
            && cx.scratch.vsr.iter().all(vsr::Output::is_send);
        if stays {
            self.clock.activity = Activity::Unchanged;
            self.translate(cx);
        }
        stays
    }

    /// Ten milliseconds passed. A replica that is about to elect, or to ask who leads, waits for
    /// its turn. Its clock stands still meanwhile: should the primary be heard, nothing was missed.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        self.skip_to(cx.now - 1);
        self.heed_node(cx);
        (self.clock.scheduled_at, self.clock.ticked_at) = (0, cx.now);
        if cx.peers.vouching.contains(self.part.replica.primary()) && !self.is_queued() {
            self.part.replica.postpone_heartbeat();
        }
        if !self.is_queued() {
            self.part
                .replica
                .heed_delays(&cx.peers.delays, &mut cx.scratch.vsr);
        }
        if let Some(begins) = self.part.replica.begins_next_tick() {
            if !cx.budgets.elections.admit(
                self.part.id(),
                begins,
                cx.peers.absent().is_empty(),
                cx.now,
            ) {
                self.clock.activity = Activity::Queued;
                if self.storage.wake(&self.part, cx) <= cx.now {
                    self.tick_files(cx);
                    self.settle(cx);
                }
                return;
            }
            if self.is_queued() {
                self.clock.activity = Activity::Active;
            }
        }
        let wall_micros = cx.tick_micros;
        if self.stays_idle(vsr::Input::Tick { wall_micros }, cx) {
            return;
        }
        if self.is_quiet(cx) {
            // A heartbeat, and nothing that comes of it.
            self.translate(cx);
            if self.is_quiet(cx) {
                return;
            }
        }
        self.tick_files(cx);
        while let Some(polled) = self.polls.take_late(cx.now) {
            self.answer_poll(polled, cx);
        }
        self.tick_catch_up(cx);
        self.settle(cx);
        self.tick_lines(cx);
    }

    /// The primary's node last vouched for it `age` ticks ago.
    pub(crate) fn resume_heartbeats(&mut self, age: u32) {
        let seed = self.part.jitter(u64::MAX);
        self.part.replica.resume_heartbeats(age, seed);
    }

    fn tick_files(&mut self, cx: &mut Context) {
        self.storage.superblock.tick(cx);
        self.storage.log.tick(&mut self.part, cx);
        self.write_offsets(cx);
        if self.storage.superblock.has_files() {
            if !self.is_moving_files() {
                self.storage.write_checkpoint(&mut self.part, cx);
            }
            let event = self.purge.tick(&mut self.part, &mut self.storage, cx);
            self.on_purge(event, cx);
        } else if self.purge.is_due() {
            self.create_files(cx);
        }
    }

    fn tick_catch_up(&mut self, cx: &mut Context) {
        self.step_repair(RepairStep::Tick, cx);
        self.advance_install(cx);
        if self.transfer.is_busy() {
            self.pull(Pull::Tick, cx);
        }
        self.transfer.expire_staged(&self.part, cx);
        if self.part.replica.transfer_stage() == vsr::TransferStage::Idle {
            self.older.tick(&self.part, cx);
        }
        let remedy = self
            .repair
            .tick_refusals(&mut self.part, &self.transfer, cx);
        self.remedy(remedy, cx);
        // Of a primary without a log, a detached replica first asks whether it is an older one.
        let replica = &self.part.replica;
        let may_pull = replica.is_partial() || replica.commit_max() > Op::ZERO;
        if self.part.needs_state() && replica.is_normal() && may_pull {
            self.pull_state(cx);
        }
    }
}
