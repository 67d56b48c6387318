//! The state machine of a graceful stop. The node hands over the groups that it leads, answers its
//! clients, disconnects, and then writes and syncs everything. So the peers need not wait for a
//! heartbeat timeout, and the next start can trust the files.
//!
//! Two words have a meaning of their own here. To *drain* is to answer the requests that were read
//! and to refuse new ones. The *final flush* writes and syncs all data of all partitions. A stop is
//! *clean* if the next start may trust all files, and a *halt* is a fatal error.

use biplane_journal::{DiskCompletion, DiskReply};
use biplane_partition_plane::PartitionPlane;
use biplane_vsr::Unready;
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_wire::Op;
use tracing::{info, warn};

use super::clients::Sessions;
use super::io::{Halt, Output};
use super::monitor::Planes;
use super::setup::Policy;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// The node finds out which peer should lead next.
    Choosing,
    /// The node serves as usual, while the planes refuse new work and give up their groups.
    HandingOver,
    /// New requests are refused, and those that were read get their answers, until this tick.
    /// Beside Apache Iggy, the node also logs out its members of consumer groups.
    Draining(u64),
    /// Peers and clients are disconnected before the flush, or they would wait for a node that only
    /// writes to its disk.
    Disconnecting,
    Flushing,
    Stopped,
}

/// What the core does next.
pub(super) enum Progress {
    /// Do nothing yet.
    Wait,
    /// Refuse new requests, and answer those that were read.
    Drain,
    /// Have the driver close all connections.
    Disconnect,
    /// The stop has ended. If it `is_clean`, the next start may trust all files.
    Stopped { is_clean: bool },
}

/// The interval at which the progress of the final flush is checked.
const COUNT_TICKS: u64 = ticks_from_millis(100);
/// The time limit for the last replies. Without it, a client that does not read or a lost quorum
/// would block the stop for ever.
const DRAIN_TICKS: u64 = ticks_from_secs(1);

/// The progress of the final flush, as of the last tick at which it advanced.
#[derive(Clone, Copy)]
struct FlushProgress {
    tick: u64,
    unflushed_groups: usize,
    synced_bytes: u64,
}

/// How far a stop has come.
pub(super) struct Stop {
    phase: Phase,
    /// The tick at which the stop began.
    began: u64,
    /// The time limit for the whole stop in ticks, of which the handover gets at most half. The
    /// flush continues beyond them, until it has made no progress for half of the budget.
    budget: u64,
    flush_progress: Option<FlushProgress>,
    /// The tick at which the progress of the flush is next checked.
    next_count: u64,
    /// A disk request has failed during the flush, so those that succeed may only be retries.
    is_retrying: bool,
    is_halted: bool,
    /// The stop ended before everything was written and synced.
    has_unsaved: bool,
    has_peers: bool,
    /// Whether the previous process stopped cleanly.
    started_clean: bool,
    /// The head of the metadata log at the start.
    first_head: Op,
}

impl Stop {
    pub(super) fn new(policy: &Policy, started_clean: bool, first_head: Op) -> Self {
        Self {
            phase: Phase::Running,
            began: 0,
            budget: policy.stop_ticks,
            flush_progress: None,
            next_count: 0,
            is_retrying: false,
            is_halted: false,
            has_unsaved: false,
            has_peers: policy.identity.replica_count() > 1,
            started_clean,
            first_head,
        }
    }

    /// Begins the stop. Returns false if the node is already stopping.
    pub(super) fn begin(&mut self, tick: u64) -> bool {
        let is_first = self.phase == Phase::Running;
        if is_first {
            info!("stopping");
            self.phase = Phase::Choosing;
            self.began = tick;
        }
        is_first
    }

    /// Begins the handover, once a successor is chosen. Returns true only the first time.
    pub(super) fn begin_handover(&mut self) -> bool {
        let is_first = self.phase == Phase::Choosing;
        if is_first {
            self.phase = Phase::HandingOver;
        }
        is_first
    }

    /// Begins the flush once the driver has disconnected. Returns false if the core has not asked
    /// for that.
    pub(super) fn disconnected(&mut self) -> bool {
        let is_awaited = self.phase == Phase::Disconnecting;
        if is_awaited {
            self.phase = Phase::Flushing;
        }
        is_awaited
    }

    /// Reports the reason for a halt, unless one was reported before. A stop in progress then waits
    /// for nothing more.
    pub(super) fn halt(&mut self, reason: Halt, out: &mut Vec<Output>) {
        if !std::mem::replace(&mut self.is_halted, true) {
            out.push(Output::Halt(reason));
        }
    }

    pub(super) fn has_unsaved(&self) -> bool {
        self.has_unsaved
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.phase != Phase::Running
    }

    /// Whether the node has stopped talking to peers and clients.
    pub(super) fn is_offline(&self) -> bool {
        !matches!(
            self.phase,
            Phase::Running | Phase::Choosing | Phase::HandingOver | Phase::Draining(_)
        )
    }

    /// Moves to the next phase if the current one has ended or timed out, and returns what the core
    /// must do. `has_members` says whether logouts of group members have yet to commit.
    pub(super) fn advance(
        &mut self,
        planes: Planes<'_>,
        sessions: &Sessions,
        has_members: bool,
        tick: u64,
    ) -> Progress {
        if self.phase == Phase::Flushing && tick >= self.next_count {
            self.update_progress(planes, tick);
        }
        let gives_up = |budget| self.is_halted || tick >= self.began + budget;
        let all =
            |predicate: fn(&PartitionPlane) -> bool| planes.partitions.planes().all(predicate);
        match self.phase {
            Phase::HandingOver => {
                if !(planes.metadata.is_handed_over() && all(PartitionPlane::is_handed_over)) {
                    if !gives_up(self.budget / 2) {
                        return Progress::Wait;
                    }
                    warn!(
                        "the handover is incomplete; the peers start a view change after their \
                         heartbeat timeout"
                    );
                }
                self.phase = Phase::Draining(tick + DRAIN_TICKS.min(self.budget / 8));
                Progress::Drain
            }
            Phase::Draining(until)
                if tick < until && !self.is_halted && !sessions.has_answered_all() =>
            {
                Progress::Wait
            }
            Phase::Draining(_) if has_members && !gives_up(self.budget / 4 * 3) => Progress::Wait,
            Phase::Draining(_) => {
                if has_members {
                    warn!(
                        "not all members of consumer groups were logged out; while Apache Iggy \
                         leads, they keep their partitions until they are evicted"
                    );
                }
                self.phase = Phase::Disconnecting;
                Progress::Disconnect
            }
            Phase::Flushing => {
                let is_flushed = planes.partitions.is_flushed() && !self.is_halted;
                if !is_flushed {
                    let moved_at = self
                        .flush_progress
                        .map_or(tick, |flush_progress| flush_progress.tick);
                    if !gives_up(self.budget.max(moved_at - self.began + self.budget / 2)) {
                        return Progress::Wait;
                    }
                    warn!("not all messages were written and synced within the shutdown timeout");
                }
                self.phase = Phase::Stopped;
                self.has_unsaved = !is_flushed;
                let is_clean = is_flushed && (self.started_clean || self.has_opened_all(planes));
                Progress::Stopped { is_clean }
            }
            Phase::Running | Phase::Choosing | Phase::Disconnecting | Phase::Stopped => {
                Progress::Wait
            }
        }
    }

    /// Counts each write and sync of a partition as progress, because one group may have thousands
    /// of files.
    pub(super) fn on_disk_completion(&mut self, done: &DiskCompletion, tick: u64) {
        let Some(flush_progress) = &mut self.flush_progress else {
            return;
        };
        self.is_retrying |= done.result.is_err();
        if matches!(done.result, Ok(DiskReply::Done)) && !self.is_retrying {
            flush_progress.tick = tick;
        }
    }

    fn update_progress(&mut self, planes: Planes<'_>, tick: u64) {
        self.next_count = tick + COUNT_TICKS;
        let planes = || planes.partitions.planes();
        let now = FlushProgress {
            tick,
            unflushed_groups: planes().map(PartitionPlane::unflushed_groups).sum(),
            synced_bytes: planes().map(|plane| plane.arrears().synced_bytes).sum(),
        };
        let is_further = |before: FlushProgress| {
            now.unflushed_groups < before.unflushed_groups || now.synced_bytes > before.synced_bytes
        };
        if self.flush_progress.is_none_or(is_further) {
            self.flush_progress = Some(now);
        }
    }

    /// Whether this run has opened every partition. If it began after a crash, the next start must
    /// still treat unopened partitions as crashed. In a cluster that includes partitions that
    /// refused to open, whose last checkpoint may be that of an earlier stop.
    fn has_opened_all(&self, planes: Planes<'_>) -> bool {
        let is_unopened = |why| match why {
            Unready::Opening | Unready::Unavailable => true,
            Unready::Unusable | Unready::DirectoryMissing => self.has_peers,
            _ => false,
        };
        let mut unready = planes.partitions.unready();
        // An op that has not been replayed yet may create a partition that has run here. And no
        // partition opens before the topology is settled.
        let replica = planes.metadata.replica();
        replica.commit_min() >= self.first_head.min(replica.op_head())
            && planes.metadata.is_topology_settled()
            && !unready.any(|(_, why)| is_unopened(why))
    }

    pub(super) fn check_invariants(&self, sessions: &Sessions, now: u64) {
        assert!(self.began <= now, "a stop began in the past");
        assert_eq!(
            sessions.is_draining(),
            self.is_offline() || matches!(self.phase, Phase::Draining(_)),
            "requests are refused from the drain on"
        );
        assert!(
            self.flush_progress.is_none() || matches!(self.phase, Phase::Flushing | Phase::Stopped),
            "saving follows the disconnect"
        );
        assert!(
            !self.has_unsaved || self.phase == Phase::Stopped,
            "only the end of a stop gives data up"
        );
    }
}
