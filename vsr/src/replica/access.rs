//! What the owner may read of a replica, and how it paces the clocks of many.

use biplane_wire::{Checksum, Op, ReplicaId, View};

use super::Replica;
use crate::config::Config;
use crate::io::HaltReason;
use crate::log::{Log, LogMut};
use crate::role::Role;
use crate::status::{Begins, IgnoredCounts, Status, StatusView, TransferStage};
use crate::timeout::TimerName;

impl Replica {
    /// View.
    #[must_use]
    #[inline]
    pub fn view(&self) -> View {
        self.views.view()
    }

    /// Bytes of the prepares in memory that are not applied: those of the log, and those that
    /// arrived early and wait for a gap to close.
    #[must_use]
    pub fn unapplied_bytes(&self) -> usize {
        let held = self.log.iter_held().rev();
        let open = held
            .take_while(|it| it.header::<biplane_wire::PrepareHeader>().op() > self.commit_min());
        let early = self.role.backup().map_or(0, |it| it.early.bytes());
        open.map(|it| it.size()).sum::<usize>() + early
    }

    /// Highest applied op.
    #[must_use]
    #[inline]
    pub fn commit_min(&self) -> Op {
        self.commit.applied().op
    }

    /// Identity of the prepare of the highest applied op, where it is known.
    #[must_use]
    pub fn applied_identity(&self) -> Option<Checksum> {
        self.commit.applied().identity.filter(|it| !it.is_zero())
    }

    /// Header of that prepare, where it is known.
    #[must_use]
    pub fn applied_header(&self) -> Option<&biplane_wire::PrepareHeader> {
        let applied = self.commit.applied();
        self.log.header(applied.op).or(applied.header.as_ref())
    }

    /// Highest op known to be committed.
    #[must_use]
    #[inline]
    pub fn commit_max(&self) -> Op {
        self.commit.max()
    }

    /// Highest op of the logical log. On a backup the bodies below it may be missing.
    #[must_use]
    #[inline]
    pub fn op_head(&self) -> Op {
        self.op_head
    }

    /// The highest timestamp of the log. No later prepare has a lower one.
    #[must_use]
    pub fn last_timestamp(&self) -> u64 {
        self.last_timestamp
    }

    /// Whether the status is Normal.
    #[must_use]
    #[inline]
    pub fn is_normal(&self) -> bool {
        self.role.status() == Status::Normal
    }

    /// Primary of the current view.
    #[must_use]
    #[inline]
    pub fn primary(&self) -> ReplicaId {
        self.view().primary(self.config.replica_count)
    }

    /// Whether this replica takes requests: primary of its view, normal, not
    /// transferring.
    #[must_use]
    #[inline]
    pub fn is_primary(&self) -> bool {
        self.leads() && !self.is_transferring() && self.halted.is_none()
    }

    /// Whether recovered state may answer clients (chapter 03 section 3).
    #[must_use]
    pub fn is_caught_up_primary(&self) -> bool {
        self.is_primary()
            && self.commit_min() == self.commit_max()
            && self.commit_max() >= self.recovery_barrier
    }

    /// Always `false`: [`Replica::take_election`] tells of a possible loss.
    #[doc(hidden)]
    #[deprecated(note = "use `Replica::take_election`")]
    #[must_use]
    pub fn leads_after_loss(&self) -> bool {
        false
    }

    /// The log.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Access for dropping applied entries.
    pub fn log_mut(&mut self) -> LogMut<'_> {
        LogMut {
            commit_min: self.commit_min(),
            log: &mut self.log,
        }
    }

    /// The freshest heartbeat taken from a primary, or sent as one: its view, then its counter.
    #[must_use]
    pub fn heartbeat(&self) -> (View, u64) {
        (self.heartbeat.view, self.heartbeat.counter)
    }

    /// Where state transfer stands.
    #[must_use]
    pub fn transfer_stage(&self) -> TransferStage {
        self.transfer_stage
    }

    /// Why the replica stopped, if it did.
    #[must_use]
    pub fn halted(&self) -> Option<HaltReason> {
        self.halted
    }

    /// How often inputs had no effect, and why.
    #[must_use]
    pub fn ignored(&self) -> &IgnoredCounts {
        &self.ignored
    }

    /// What the replica was configured with.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// How many ticks from now the first one comes that can have an effect: at least one. An
    /// owner of thousands of idle replicas lets the others pass with
    /// [`Replica::skip_ticks`], before it hands in anything else.
    #[must_use]
    pub fn ticks_to_wake(&self) -> u64 {
        self.timers.ticks_to_wake()
    }

    /// Moves the first heartbeat to some tick of its interval, chosen by `seed`. Primaries of
    /// thousands of groups that begin on one tick would all speak on one tick for ever after. A
    /// backup does not hear less for it: its own first deadline, an election, stays where it is.
    pub fn stagger_heartbeat(&mut self, seed: u64) {
        self.timers.stagger(TimerName::Commit, seed);
    }

    /// What the next tick would begin, if anything that occupies all replicas of the group. For
    /// hosts of thousands of groups, which cannot all elect at once: such a host may hold the
    /// tick back.
    #[must_use]
    pub fn begins_next_tick(&self) -> Option<Begins> {
        let is_due = |timer| self.halted.is_none() && self.timers.is_due_next(timer);
        match &self.role {
            Role::Backup { .. } if is_due(TimerName::Heartbeat) => Some(Begins::Election),
            Role::Recovering { probe, amnesia } if is_due(TimerName::Probe) => {
                probe.begins(&self.config, amnesia.is_some())
            }
            _ => None,
        }
    }

    /// Lets `count` ticks pass that have no effect: fewer than [`Replica::ticks_to_wake`].
    ///
    /// # Panics
    ///
    /// When one of them would have had an effect.
    #[inline]
    pub fn skip_ticks(&mut self, count: u64) {
        self.timers.skip(count);
    }

    /// All numbers at once.
    #[must_use]
    #[inline]
    pub fn status(&self) -> StatusView {
        StatusView {
            status: self.role.status(),
            view: self.view(),
            log_view: self.views.log_view(),
            view_durable: self.superblock.durable().view,
            log_view_durable: self.superblock.durable().log_view,
            op_head: self.op_head,
            commit_min: self.commit_min(),
            commit_max: self.commit_max(),
            primary: self.primary(),
            is_primary: self.is_primary(),
            ceded: self.views.start_head().is_none(),
            recovery_barrier: self.recovery_barrier,
            transfer_stage: self.transfer_stage,
            prepares_in_flight: self.role.primary().map_or(0, |it| it.pipeline.len()),
            requests_queued: self.requests_queued(),
            halted: self.halted,
        }
    }
}
