//! Lets the caller read a replica's state. This file also has the calls with which a host of many
//! groups skips idle ticks, and spreads out heartbeats and elections so that they do not all come
//! at once.

use biplane_wire::{Checksum, Op, ReplicaId, View, prefetch};

use super::Replica;
use crate::config::Config;
use crate::io::HaltReason;
use crate::log::{Log, LogMut};
use crate::role::Role;
use crate::status::{Begins, IgnoredCounts, Status, StatusView, TransferStage};
use crate::timeout::TimerName;

impl Replica {
    /// Returns the current view.
    #[must_use]
    #[inline]
    pub fn view(&self) -> View {
        self.views.view()
    }

    /// Returns the size of the unapplied prepares in memory: those in the log, and those that
    /// arrived early and wait for the missing ops before them.
    #[must_use]
    pub fn unapplied_bytes(&self) -> usize {
        let prepares = self.log.iter_all().rev();
        let open = prepares
            .take_while(|it| it.header::<biplane_wire::PrepareHeader>().op() > self.commit_min());
        let early = self.role.backup().map_or(0, |it| it.early_prepares.bytes());
        open.map(|it| it.size()).sum::<usize>() + early
    }

    /// Returns the highest applied op.
    #[must_use]
    #[inline]
    pub fn commit_min(&self) -> Op {
        self.commit.applied().op
    }

    /// Returns the identity of the prepare of the highest applied op, if it is known.
    #[must_use]
    pub fn applied_identity(&self) -> Option<Checksum> {
        self.commit.applied().identity.filter(|it| !it.is_zero())
    }

    /// Returns the header of the prepare of the highest applied op, if it is known.
    #[must_use]
    pub fn applied_header(&self) -> Option<&biplane_wire::PrepareHeader> {
        let applied = self.commit.applied();
        self.log.header(applied.op).or(applied.header.as_ref())
    }

    /// Returns the highest op known to be committed.
    #[must_use]
    #[inline]
    pub fn commit_max(&self) -> Op {
        self.commit.max()
    }

    /// Returns the highest op of the log. A backup may still lack prepares up to it.
    #[must_use]
    #[inline]
    pub fn op_head(&self) -> Op {
        self.op_head
    }

    /// Returns the highest timestamp of the log. No later prepare has a lower one.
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

    /// Returns the primary of the current view.
    #[must_use]
    #[inline]
    pub fn primary(&self) -> ReplicaId {
        self.view().primary(self.config.replica_count)
    }

    /// Whether this replica accepts requests: it is the primary of its view, and is neither
    /// transferring state nor halted.
    #[must_use]
    #[inline]
    pub fn is_primary(&self) -> bool {
        self.leads() && !self.is_transferring() && self.halted.is_none()
    }

    /// Whether this replica is a primary whose state may answer clients: it has applied every
    /// committed op, and the uncommitted ops that it recovered at its start have committed (chapter
    /// 03 section 3).
    #[must_use]
    pub fn is_caught_up_primary(&self) -> bool {
        self.is_primary()
            && self.commit_min() == self.commit_max()
            && self.commit_max() >= self.recovered_head
    }

    /// Returns the log.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Returns a handle with which the caller drops applied entries from the log in memory.
    pub fn log_mut(&mut self) -> LogMut<'_> {
        LogMut {
            commit_min: self.commit_min(),
            log: &mut self.log,
        }
    }

    /// Returns the view and counter of the newest heartbeat that this replica sent or accepted. The
    /// counter orders the heartbeats within a view.
    #[must_use]
    pub fn heartbeat(&self) -> (View, u64) {
        (self.heartbeat.view, self.heartbeat.counter)
    }

    /// Returns the stage of the state transfer.
    #[must_use]
    pub fn transfer_stage(&self) -> TransferStage {
        self.transfer_stage
    }

    /// Returns why the replica has halted, if it has.
    #[must_use]
    pub fn halted(&self) -> Option<HaltReason> {
        self.halted
    }

    /// Returns the counts of the inputs that had no effect.
    #[must_use]
    pub fn ignored(&self) -> &IgnoredCounts {
        &self.ignored
    }

    /// Returns the replica's configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the number of ticks until the first one that can have an effect; at least one. A
    /// caller with thousands of idle replicas omits the ticks in between, and reports them with
    /// [`Replica::skip_ticks`] before any other input.
    #[must_use]
    pub fn ticks_to_wake(&self) -> u64 {
        self.timers.ticks_to_wake()
    }

    /// Moves the first heartbeat to a tick of its interval that `seed` chooses. Otherwise the
    /// primaries of thousands of groups that start on one tick would always send their heartbeats
    /// on the same tick. The heartbeat never comes later, and a backup's timeout is not changed.
    pub fn stagger_heartbeat(&mut self, seed: u64) {
        self.timers.stagger(TimerName::SendHeartbeat, seed);
    }

    /// Returns what the next tick *begins*, if anything: a first probe or an election. A host of
    /// thousands of groups cannot run all their elections at once, so it may delay that tick.
    #[must_use]
    pub fn begins_next_tick(&self) -> Option<Begins> {
        let is_due = |timer| self.halted.is_none() && self.timers.is_due_next(timer);
        match &self.role {
            Role::Backup { .. } if is_due(TimerName::HeartbeatTimeout) => Some(Begins::Election),
            Role::Recovering { probe, amnesia } if is_due(TimerName::Probe) => {
                probe.next_expiry_begins(&self.config, amnesia.is_some())
            }
            _ => None,
        }
    }

    /// Advances the clock by `count` ticks that have no effect: fewer than
    /// [`Replica::ticks_to_wake`].
    ///
    /// # Panics
    ///
    /// Panics if one of them would have had an effect.
    #[inline]
    pub fn skip_ticks(&mut self, count: u64) {
        self.timers.skip(count);
    }

    /// Returns a copy of the status and all counters.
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
            ceded: self.views.head_at_view_start().is_none(),
            recovery_barrier: self.recovered_head,
            transfer_stage: self.transfer_stage,
            prepares_in_flight: self.role.primary().map_or(0, |it| it.pipeline.len()),
            requests_queued: self.requests_queued(),
            halted: self.halted,
        }
    }

    /// Asks the CPU to load the allocations that the next op will touch.
    pub fn prefetch(&self) {
        self.log.prefetch();
        prefetch::optional(self.in_memory.as_deref());
        if let Some(primary) = self.role.primary() {
            primary.pipeline.prefetch();
        } else if let Some(backup) = self.role.backup() {
            backup.prefetch();
        }
    }
}
