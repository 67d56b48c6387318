//! Decides on which tick a group is called next, and what that tick does.
//!
//! # The problem
//!
//! A tick is 10 ms, and thousands of groups share one CPU, so a tick cannot visit them all.
//! Instead, each *call* of a group, in which the plane gives it an input or a tick, ends in
//! [`Group::next_wake`]. It takes the earliest deadline of the replica and of the group's other
//! state machines, and the plane puts that into a timer wheel. A state machine that is busy asks
//! for every tick. One that waits for a disk completion or a frame asks for none. The risk is a
//! forgotten deadline: its work would stall until an unrelated input arrives.
//!
//! # Example
//!
//! The primary of a `replicated` topic gets one small send, with the default limits and without
//! deferred flushes:
//!
//! ```text
//! tick  input       what happens                                    next visit
//! 100   send        the replica skips the ticks that it missed,     101
//!                   and prepares; an uncommitted op needs all ticks
//! 100   PrepareOk   the op commits and the client gets its reply    101 (kept)
//! 100   PrepareOk   the other backup's delay is recorded            101
//! 101   tick        nothing is due                                  105
//! 105   tick        the replica sends its commit point              110
//! 110   tick        half of the flush delay is over: a flush starts
//! 110   disk        the flush completes, and the group is idle      heartbeat or sync
//! ```
//!
//! Elections are rate limited. A group that is about to start one may have to wait in the node's
//! election queue. Its replica's timers are paused there, but its files are still written.
//!
//! # Invariants
//!
//! - Every state machine of the group is asked for its deadline, or is listed as having none.
//!   [`Group::next_task_tick`] does not compile otherwise.
//! - A skipped tick would have had no effect. The replica's timers and
//!   [`Group::check_skipped_ticks`] assert that. Test:
//!   `every_replica_writes_a_send_within_half_the_flush_delay` in `plane/tests.rs`.
//! - Every running group is scheduled for a later tick or is in the election queue.
//!   `PartitionPlane::check_invariants` asserts that after every step of the test cluster.
//! - Waiting for the flush delay, for a write or for the primary's commit point costs no ticks.
//!   Tests: `a_replica_is_visited_for_its_deadlines_and_not_on_every_tick` and
//!   `deferred_ops_take_no_ticks` in `plane/tests.rs`.
//! - A group in the election queue gets its turn, and needs only one view change. Test:
//!   `the_groups_of_a_node_that_dies_elect_each_once` in `tests/crowd.rs`.

use biplane_vsr as vsr;

use biplane_wire::{Op, ReplicaFrame};

use super::Group;
use crate::node::context::{Context, while_busy};
use crate::repair::RepairStep;
use crate::transfer::pull::PullCommand;

/// The longest time between two ticks for the files of a group that waits for its election.
const QUEUED_WAKE_TICKS_MAX: u64 = vsr::constants::ticks_from_secs(5);

/// The scheduling state of one group.
#[derive(Debug, Default)]
pub(super) struct WakeState {
    activity: Activity,
    /// The tick up to which the replica's timers have advanced.
    ticked_at: u64,
    /// The result of [`Group::next_task_tick`], as of the last call that may have changed it.
    next_task_tick: u64,
    /// The tick on which the group is called next. A value in the past means that none is
    /// scheduled.
    scheduled_at: u64,
    /// Tells a backup that keeps up with a busy group from one that has fallen behind.
    lag: vsr::Lag,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Activity {
    #[default]
    Active,
    /// The group knows its primary, has applied what is committed, and waits for an input or a
    /// deadline.
    Idle,
    /// The group was idle, and the current call has not changed that, so its deadlines still hold.
    Unchanged,
    /// The next tick would start an election or a probe for the primary, and too many other groups
    /// are doing that. The replica's timers are paused until its turn.
    InElectionQueue,
}

impl WakeState {
    pub(super) fn new(now: u64) -> Self {
        Self {
            ticked_at: now,
            ..Self::default()
        }
    }

    /// Returns `wake`, unless a tick at or before it is already scheduled. If that tick finds
    /// nothing due, it schedules the next one. Every heartbeat postpones a backup's deadline, so
    /// this saves most updates of the timer wheel.
    fn schedule(&mut self, wake: u64, now: u64) -> Option<u64> {
        if (now + 1..=wake).contains(&self.scheduled_at) {
            return None;
        }
        self.scheduled_at = wake;
        Some(wake)
    }
}

impl Group {
    /// Returns the next tick that a *task*, a state machine other than the replica, needs. A tick
    /// in the past means that one is busy and needs every tick.
    fn next_task_tick(&self, cx: &Context) -> u64 {
        // This pattern must not have `..`. A new field of `Group` then fails to compile until it
        // is asked for its deadline below, or is listed here as needing none.
        let Self {
            part,
            storage,
            clients,
            write_queues,
            polls,
            purge,
            transfer,
            offers,
            older_primary: older,
            repair,
            // `segment_repair_wake` covers these two.
            segment_repair: _,
            pending_offer: _,
            // These have no timers. They act only on an input, or in the `settle` after it.
            damaged_batches: _,
            divergence_detector: _,
            membership: _,
            torn_folders: _,
            lag_status: _,
            converted_peers: _,
            // The plane ticks a conversion itself.
            conversion: _,
            // This stores the result.
            wake_state: _,
        } = self;
        let now = cx.now;
        // Under load the log or the storage is busy, so checking them first skips the others.
        if self.is_log_busy() {
            return 0;
        }
        let wake = storage.wake(part, cx);
        if wake <= now {
            return wake;
        }
        // Replies that are withheld until the write backlog shrinks, and writes that wait for
        // admission, need every tick.
        wake.min(while_busy(clients.pending_replies.awaits_backlog()))
            .min(while_busy(!write_queues.is_empty()))
            .min(while_busy(self.must_release_deferred(cx)))
            .min(repair.wake(part, self.is_dormant(), now))
            .min(polls.wake())
            .min(purge.wake())
            .min(transfer.wake())
            .min(offers.wake())
            .min(older.wake(part))
            .min(self.segment_repair_wake())
    }

    /// Whether the log needs every tick: a primary watches for overdue acknowledgements, and a
    /// backup measures how long its missing ops and its lag last.
    fn is_log_busy(&self) -> bool {
        !self.part.has_applied_whole_log() && (!self.part.only_awaits_commit() || self.is_behind())
    }

    /// Whether only the replica can have work on this tick, so that `settle` can be skipped.
    pub(super) fn are_tasks_idle(&self, cx: &Context) -> bool {
        self.next_task_tick(cx) > cx.now && !self.awaits_peers()
    }

    /// Whether the replica still needs data or an answer from its peers. Such a group is not idle.
    fn awaits_peers(&self) -> bool {
        self.older_primary.may_lack_base_state() && self.part.replica.is_normal()
            || self.transfer.is_active()
            || self.conversion.is_some()
            || !self.part.replica.is_member()
            || self.part.faults.is_damaged()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.wake_state.activity == Activity::Idle
    }

    /// Whether the group waits in the node's election queue, with its timers paused.
    pub(crate) fn is_in_election_queue(&self) -> bool {
        self.wake_state.activity == Activity::InElectionQueue
    }

    pub(crate) fn scheduled_at(&self) -> u64 {
        self.wake_state.scheduled_at
    }

    pub(super) fn is_behind(&self) -> bool {
        self.wake_state.lag.is_behind()
    }

    /// Advances the replica's timers to the present. Every call except a tick begins with this.
    ///
    /// A primary with unflushed sends runs the last tick in full. That gives it the measured delays
    /// of the links to its peers, by which it routes prepares, and the time from which it judges
    /// whether an acknowledgement is overdue.
    pub(crate) fn advance_missed_ticks(&mut self, cx: &mut Context) {
        let needs_last_tick = self.wake_state.ticked_at < cx.now
            && self.part.replica.leads()
            && self.storage.flusher.bytes() > 0;
        if !needs_last_tick {
            return self.skip_ticks_to(cx.now);
        }
        self.skip_ticks_to(cx.now - 1);
        self.wake_state.ticked_at = cx.now;
        let replica = &mut self.part.replica;
        debug_assert!(replica.ticks_to_wake() > 1, "a skipped tick has no effect");
        replica.heed_delays(&cx.peers.delays, &mut cx.scratch.vsr);
        let wall_micros = cx.tick_micros;
        self.part.step(vsr::Input::Tick { wall_micros }, cx);
    }

    /// Asserts that an idle group skips no tick on which it would flush, apply or repair.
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

    /// Advances the replica's timers over the ticks up to `now` on which the group was not called.
    /// None of those ticks could have had an effect.
    fn skip_ticks_to(&mut self, now: u64) {
        let ticks = now.wrapping_sub(std::mem::replace(&mut self.wake_state.ticked_at, now));
        if !self.is_in_election_queue() {
            self.part.replica.skip_ticks(ticks);
        }
    }

    /// Returns the tick for which the plane must schedule the group. Every call ends with this.
    /// `None` means that it is already scheduled early enough, or is in the election queue.
    pub(crate) fn next_wake(&mut self, cx: &mut Context) -> Option<u64> {
        let replica = &self.part.replica;
        let now = cx.now;
        if self.is_in_election_queue() {
            if replica.begins_next_tick().is_some() {
                // Thousands of elections can take a minute, and acknowledged data must not wait.
                let wake = self.storage.wake(&self.part, cx);
                let wake = wake.clamp(now + 1, now + QUEUED_WAKE_TICKS_MAX);
                return self.wake_state.schedule(wake, now);
            }
            // No election is needed now: the primary was heard, or a peer has started one.
            cx.budgets.elections.forget(self.part.id());
        }
        let mut is_idle = self.wake_state.activity == Activity::Unchanged;
        if !is_idle {
            self.wake_state.lag.observe(replica, now);
            self.wake_state.next_task_tick = self.next_task_tick(cx);
            is_idle =
                self.wake_state.next_task_tick > now && replica.is_normal() && !self.awaits_peers();
        }
        let clock = &mut self.wake_state;
        clock.activity = if is_idle {
            Activity::Idle
        } else {
            Activity::Active
        };
        let mut wake = now + 1;
        if clock.next_task_tick > wake {
            wake = clock
                .next_task_tick
                .min(now + replica.ticks_to_wake())
                .max(wake);
        }
        clock.schedule(wake, now)
    }

    /// Passes a heartbeat or a tick to the replica. Returns whether the group was idle and still
    /// is.
    ///
    /// This is the fast path. The state of thousands of idle groups does not fit the CPU cache, so
    /// it touches as few fields as possible.
    pub(super) fn stays_idle(&mut self, input: vsr::Input, cx: &mut Context) -> bool {
        self.part.step(input, cx);
        let stays = self.is_idle()
            && cx.now < self.wake_state.next_task_tick
            && self.part.replica.is_normal()
            && !self.is_log_busy()
            && cx.scratch.vsr.iter().all(vsr::Output::is_send);
        if stays {
            self.wake_state.activity = Activity::Unchanged;
            self.handle_outputs(cx);
        }
        stays
    }

    /// Handles a `PrepareOk`. One that arrives after its op has committed only updates the measured
    /// delay of its backup, so an idle group need not settle.
    pub(super) fn on_acknowledgement(&mut self, frame: ReplicaFrame, cx: &mut Context) {
        // `settle` also reacts to these shortages, for which no tick is scheduled.
        let is_node_short = cx.resident_total > cx.limits.resident_bytes_max
            || cx.disk.is_full
            || cx.disk.has_only_reserve
            || !cx.deferrals.has_space()
            || cx.disk.must_shrink_logs();
        let stays_idle = self.stays_idle(vsr::Input::Frame(frame), cx);
        if !stays_idle {
            self.settle(cx);
        } else if is_node_short || self.storage.retention.depends_on_survey() {
            // The deadlines may change, so `next_wake` must compute them again.
            self.wake_state.activity = Activity::Idle;
            self.settle(cx);
        } else if cfg!(debug_assertions) {
            self.check_settled(cx);
        }
    }

    /// Asserts that a skipped `settle` would have done nothing.
    fn check_settled(&mut self, cx: &mut Context) {
        let outputs = cx.out.len();
        let work = cx.work;
        self.settle(cx);
        cx.work = work;
        assert!(
            cx.out.len() == outputs && self.next_task_tick(cx) >= self.wake_state.next_task_tick,
            "a skipped settle has no effect: {:?}",
            &cx.out[outputs..]
        );
    }

    /// Handles a tick. A replica that is about to start an election or a probe may have to wait in
    /// the election queue. Its timers are paused there, so it loses nothing if the primary is heard
    /// again.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        self.skip_ticks_to(cx.now - 1);
        self.apply_node_conditions(cx);
        self.wake_state.scheduled_at = 0;
        self.wake_state.ticked_at = cx.now;
        // The reports of the primary's node count as its heartbeats.
        if cx
            .peers
            .coalescing_heartbeats
            .contains(self.part.replica.primary())
            && !self.is_in_election_queue()
        {
            self.part.replica.postpone_heartbeat();
        }
        if !self.is_in_election_queue() {
            self.part
                .replica
                .heed_delays(&cx.peers.delays, &mut cx.scratch.vsr);
        }
        if let Some(begins) = self.part.replica.begins_next_tick() {
            if !cx.budgets.elections.admit(
                self.part.id(),
                begins,
                cx.peers.disconnected().is_empty(),
                cx.now,
            ) {
                self.wake_state.activity = Activity::InElectionQueue;
                if self.storage.wake(&self.part, cx) <= cx.now {
                    self.tick_files(cx);
                    self.settle(cx);
                }
                return;
            }
            if self.is_in_election_queue() {
                self.wake_state.activity = Activity::Active;
            }
        }
        let wall_micros = cx.tick_micros;
        if self.stays_idle(vsr::Input::Tick { wall_micros }, cx) {
            return;
        }
        if self.are_tasks_idle(cx) {
            // The replica may have a heartbeat to send. If nothing else follows, skip `settle`.
            self.handle_outputs(cx);
            if self.are_tasks_idle(cx) {
                return;
            }
        }
        self.tick_files(cx);
        while let Some(polled) = self.polls.take_timed_out(cx.now) {
            self.answer_poll(polled, cx);
        }
        self.tick_catch_up(cx);
        self.settle(cx);
        self.expire_queued_writes(cx);
    }

    /// Returns to heartbeats per partition. The primary's node last sent a coalesced heartbeat
    /// `age` ticks ago.
    pub(crate) fn resume_heartbeats(&mut self, age: u32) {
        let seed = self.part.jitter(u64::MAX);
        self.part.replica.resume_heartbeats(age, seed);
    }

    /// Gives a tick to the state machines that write files: the superblock, the prepare log, the
    /// consumer offsets, the checkpoint and the purge.
    fn tick_files(&mut self, cx: &mut Context) {
        self.storage.superblock.tick(cx);
        self.storage.log.tick(&mut self.part, cx);
        self.write_offsets(cx);
        if self.storage.superblock.has_files() {
            if !self.are_files_locked() {
                self.storage.write_checkpoint(&mut self.part, cx);
            }
            let event = self.purge.tick(&mut self.part, &mut self.storage, cx);
            self.on_purge(event, cx);
        } else if self.purge.is_due() {
            self.create_files(cx);
        }
    }

    /// Runs the timers of journal repair and state transfer.
    fn tick_catch_up(&mut self, cx: &mut Context) {
        self.step_repair(RepairStep::Tick, cx);
        self.advance_install(cx);
        if self.transfer.is_active() {
            self.step_transfer(PullCommand::Tick, cx);
        }
        // Remove staged files if the replica has caught up without them.
        self.transfer.expire_staged(&self.part, cx);
        if self.part.replica.transfer_stage() == vsr::TransferStage::Idle {
            self.older_primary.tick(&self.part, cx);
        }
        // A backup may keep refusing batches because their offsets do not continue its own.
        // `escalate` then starts a state transfer if it lacks messages, or treats it as diverged if
        // it has too many.
        let escalation = self
            .repair
            .check_refused_batches(&mut self.part, &self.transfer, cx);
        self.escalate(escalation, cx);
        // If the primary has committed nothing, it may be an Apache Iggy peer, and a detached
        // replica first asks it what state it had at op 0. One whose install was interrupted need
        // not ask.
        let replica = &self.part.replica;
        let may_pull = replica.is_partial() || replica.commit_max() > Op::ZERO;
        if self.part.needs_state_transfer() && replica.is_normal() && may_pull {
            self.request_state_transfer(cx);
        }
    }
}
