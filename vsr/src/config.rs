//! The arguments for opening a replica: its identity, limits and timeouts ([`Config`]), and the
//! state recovered from disk ([`Boot`]).
//!
//! Durations are in ticks; the caller converts them. The values are validated once, here. For
//! example, a timeout must span at least four of the messages that it waits for (chapter 03 section
//! 5).

use biplane_wire::{Checksum, ClusterId, GroupId, Message, Op, ReplicaId, View};
use thiserror::Error;

use crate::constants::{PIPELINE_MAX, REPLICA_COUNT_MAX, ticks_from_millis, ticks_from_secs};
use crate::timeout::TimerName;

/// When a replica forwards a prepare to the next replica of the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forward {
    /// After its own append is durable.
    AfterDurable,
    /// At once, while its own append is still in progress.
    Immediately,
}

/// The settings that stay the same for the life of a replica.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster id. Every frame carries it, and frames of another cluster are ignored.
    pub cluster: ClusterId,
    /// The id of this replica, below `replica_count`.
    pub replica: ReplicaId,
    /// The number of replicas, 1..=32.
    pub replica_count: u8,
    /// The group.
    pub group: GroupId,
    /// When prepares are forwarded.
    pub forward: Forward,
    /// Whether this replica halts (metadata), or only drops the prepare (partition), at a *fork*:
    /// the primary sends a prepare that does not chain to the previous prepare of the same view.
    pub halt_on_fork: bool,
    /// Whether a client may have at most one request in the pipeline and the request queue together
    /// (metadata).
    pub single_in_flight: bool,
    /// The sizes of queues and windows.
    pub limits: Limits,
    /// The timeouts and intervals, in ticks.
    pub timers: Timers,
    /// Identifies this boot: a random number with the lowest bit set (metadata), or zero for none.
    pub incarnation: u128,
    /// The seed for retransmission jitter and for the ids of queries.
    pub seed: u64,
}

impl Config {
    /// Checks the values and their relations.
    ///
    /// # Errors
    ///
    /// The first rule that a value breaks.
    pub fn validate(&self) -> Result<(), OpenError> {
        if self.replica_count == 0 || self.replica_count > REPLICA_COUNT_MAX {
            return Err(OpenError::ReplicaCount {
                count: self.replica_count,
            });
        }
        if self.replica.0 >= self.replica_count {
            return Err(OpenError::Replica {
                replica: self.replica,
                count: self.replica_count,
            });
        }
        self.limits.validate()?;
        self.timers.validate()
    }
}

/// The limits that each node chooses for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of prepares in flight, 1..=127. Keep it equal on all nodes: a node cannot
    /// become primary if the merged log has more uncommitted ops than its own limit.
    pub prepare_queue: u16,
    /// The maximum number of admitted requests that wait for a free slot in the pipeline.
    pub request_queue: u16,
    /// The number of probe intervals without an answer after which an election starts, 1..=100.
    pub view_probe_attempts_max: u8,
    /// How far above the applied op a repaired prepare may lie. It bounds the memory that a peer
    /// can make this replica allocate.
    pub repair_window: u32,
    /// The maximum number of prepares that a backup buffers above a hole in its log. The metadata
    /// plane buffers none: each client has one request in flight there, so few prepares arrive
    /// during a repair, and a backup catches up without a buffer.
    pub early_prepares: u16,
    /// The maximum size of those buffered prepares, in bytes.
    pub early_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            prepare_queue: 32,
            request_queue: 64,
            view_probe_attempts_max: 5,
            repair_window: 16_384,
            early_prepares: 128,
            early_bytes: 16 << 20,
        }
    }
}

impl Limits {
    /// Returns small limits, so that tests reach every one of them.
    #[must_use]
    pub const fn tiny() -> Self {
        Self {
            prepare_queue: 4,
            request_queue: 4,
            view_probe_attempts_max: 3,
            repair_window: 256,
            early_prepares: 6,
            early_bytes: 4 << 10,
        }
    }

    /// Checks the bounds.
    ///
    /// # Errors
    ///
    /// [`OpenError::Limit`] names the value.
    pub fn validate(&self) -> Result<(), OpenError> {
        if self.prepare_queue == 0 || u64::from(self.prepare_queue) > PIPELINE_MAX {
            return Err(OpenError::Limit {
                name: "prepare_queue",
                bounds: "1..=127",
            });
        }
        if !(1..=100).contains(&self.view_probe_attempts_max) {
            return Err(OpenError::Limit {
                name: "view_probe_attempts_max",
                bounds: "1..=100",
            });
        }
        if u64::from(self.repair_window) < 2 * PIPELINE_MAX {
            return Err(OpenError::Limit {
                name: "repair_window",
                bounds: "254..",
            });
        }
        Ok(())
    }
}

/// The timeouts and intervals of a replica, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timers {
    /// The time until the primary retransmits unacknowledged prepares.
    pub prepare: u32,
    /// The interval between the primary's heartbeats.
    pub commit: u32,
    /// The interval between heartbeats once the primary has been idle for a few of them: at least
    /// `commit`, at most a quarter of `heartbeat`.
    pub commit_idle: u32,
    /// The time without a heartbeat after which a backup gives up on the primary.
    pub heartbeat: u32,
    /// The interval at which `StartViewChange` and `DoViewChange` are retransmitted.
    pub view_change_retransmit: u32,
    /// The view change timeout: the time until a view change is abandoned for the next view.
    pub view_change_status: u32,
    /// The interval between probes (`RequestStartView`).
    pub request_start_view: u32,
}

impl Default for Timers {
    fn default() -> Self {
        Self {
            prepare: ticks_from_millis(250) as u32,
            commit: ticks_from_millis(500) as u32,
            commit_idle: ticks_from_millis(500) as u32,
            heartbeat: ticks_from_secs(5) as u32,
            view_change_retransmit: ticks_from_millis(500) as u32,
            view_change_status: ticks_from_secs(5) as u32,
            request_start_view: ticks_from_secs(1) as u32,
        }
    }
}

impl Timers {
    /// Returns short intervals for tests, in about the proportions of the defaults.
    #[must_use]
    pub const fn tiny() -> Self {
        Self {
            prepare: 3,
            commit: 5,
            commit_idle: 5,
            heartbeat: 40,
            view_change_retransmit: 5,
            view_change_status: 50,
            request_start_view: 10,
        }
    }

    /// Returns these timers with the longest idle heartbeat interval that the heartbeat timeout
    /// allows. It is meant for hosts of thousands of groups, where heartbeats are the only cost of
    /// an idle group.
    #[must_use]
    pub const fn sparing(self) -> Self {
        let quarter = self.heartbeat / 4;
        Self {
            commit_idle: if quarter > self.commit {
                quarter
            } else {
                self.commit
            },
            ..self
        }
    }

    /// Returns the report interval in ticks: a fifth of the heartbeat timeout, and at most a
    /// second. Hosts send node reports at this interval, and measure their waits around handovers
    /// in it.
    #[must_use]
    pub fn beat(&self) -> u64 {
        u64::from(self.heartbeat / 5).clamp(1, ticks_from_secs(1))
    }

    /// Checks that no interval is zero, and that each timeout spans at least four of the messages
    /// that it waits for.
    ///
    /// # Errors
    ///
    /// [`OpenError::Timer`] names the relation.
    pub fn validate(&self) -> Result<(), OpenError> {
        let all = [
            self.prepare,
            self.commit,
            self.heartbeat,
            self.view_change_retransmit,
            self.view_change_status,
            self.request_start_view,
        ];
        if all.contains(&0) {
            return Err(OpenError::Timer {
                relation: "every interval is at least one tick",
            });
        }
        if u64::from(self.heartbeat) < 4 * u64::from(self.commit) {
            return Err(OpenError::Timer {
                relation: "heartbeat ≥ 4 × commit broadcast",
            });
        }
        if self.commit_idle < self.commit
            || u64::from(self.heartbeat) < 4 * u64::from(self.commit_idle)
        {
            return Err(OpenError::Timer {
                relation: "heartbeat ≥ 4 × idle commit broadcast ≥ 4 × commit broadcast",
            });
        }
        if u64::from(self.view_change_status) < 4 * u64::from(self.view_change_retransmit) {
            return Err(OpenError::Timer {
                relation: "view change status ≥ 4 × view change retransmit",
            });
        }
        Ok(())
    }

    /// Returns the intervals in the order of [`TimerName::ALL`].
    pub(crate) fn intervals(&self) -> [u32; TimerName::ALL.len()] {
        TimerName::ALL.map(|name| match name {
            TimerName::HeartbeatTimeout => self.heartbeat,
            TimerName::StartViewChange | TimerName::DoViewChange => self.view_change_retransmit,
            TimerName::RetransmitPrepares => self.prepare,
            TimerName::SendHeartbeat => self.commit,
            TimerName::Probe => self.request_start_view,
            TimerName::ViewChangeTimeout => self.view_change_status,
        })
    }
}

/// How a replica starts, depending on whether its group has run on this node before (chapter 03
/// section 9.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The group never ran here. The replica is Normal at once in `view`, the view that the group
    /// was created with. The caller must first record durably that the group exists, so that a
    /// restart is not `Fresh` again.
    Fresh {
        /// The initial view and log view.
        view: View,
    },
    /// The group ran here before. The replica probes for the current view, and acknowledges nothing
    /// until it has found it.
    Used {
        /// Whether a state transfer must finish before the replica acknowledges anything
        /// (metadata).
        await_transfer: bool,
        /// The view that the group was created with. It is used if the durable log view is zero.
        view_floor: View,
    },
    /// The cluster has one replica, so every op in the journal is committed.
    Single,
}

/// One journal entry, as recovered from disk.
#[derive(Clone, Debug)]
pub enum LogEntry {
    /// A prepare that passed all checks.
    Intact(Message),
    /// The journal has an unreadable entry for this op. It may have been acknowledged, so it counts
    /// as unknown: the replica neither nacks nor truncates it, and repairs it from peers.
    Damaged(Op),
}

/// The state of a replica, as recovered from disk.
#[derive(Clone, Debug)]
pub struct Boot {
    /// The kind of start.
    pub start: Start,
    /// The durable view; zero if there is no superblock.
    pub view: View,
    /// The durable log view; zero if there is no superblock.
    pub log_view: View,
    /// Whether the log of `log_view` was in memory and is gone. The replica's `DoViewChange` then
    /// claims no log view, so that the primary-elect does not trust it about where that log ends.
    pub log_lost: bool,
    /// The highest op that is applied to the local state.
    pub commit_min: Op,
    /// The identity of the prepare of `commit_min`, if it is known.
    pub commit_min_checksum: Option<Checksum>,
    /// The highest op known to be committed: at least the one that the superblock recorded with the
    /// log view. The commit points in the headers of the recovered prepares may raise it.
    pub commit_max: Op,
    /// The journal, ascending by op. Missing ops are allowed, and become holes.
    pub log: Vec<LogEntry>,
    /// A lower bound for the timestamps of later prepares.
    pub last_timestamp: u64,
}

impl Boot {
    /// Returns the state of a group that starts empty in view 0.
    #[must_use]
    pub const fn fresh() -> Self {
        Self::empty(Start::Fresh { view: View(0) })
    }

    /// Returns a state with an empty log and all counters at zero.
    #[must_use]
    pub const fn empty(start: Start) -> Self {
        Self {
            start,
            view: View(0),
            log_view: View(0),
            log_lost: false,
            commit_min: Op(0),
            commit_min_checksum: None,
            commit_max: Op(0),
            log: Vec::new(),
            last_timestamp: 0,
        }
    }
}

/// The reason why a replica cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OpenError {
    /// The replica count is not in 1..=32.
    #[error("{count} replicas: a cluster has 1 to 32")]
    ReplicaCount {
        /// The configured count.
        count: u8,
    },
    /// The replica's id is not below the replica count.
    #[error("replica {replica} is not one of {count}")]
    Replica {
        /// The configured id.
        replica: ReplicaId,
        /// The configured count.
        count: u8,
    },
    /// A limit is out of bounds.
    #[error("{name} must be in {bounds}")]
    Limit {
        /// The limit.
        name: &'static str,
        /// Its bounds.
        bounds: &'static str,
    },
    /// An interval is zero, or too short relative to another.
    #[error("timers: {relation}")]
    Timer {
        /// The relation that must hold.
        relation: &'static str,
    },
    /// The superblock has a log view above its view.
    #[error("log view {log_view} is above view {view}")]
    LogViewAboveView {
        /// The recorded view.
        view: View,
        /// The recorded log view.
        log_view: View,
    },
    /// The journal is not ascending.
    #[error("journal: op {op} is out of order")]
    LogOrder {
        /// The first op that does not exceed the one before it.
        op: Op,
    },
    /// A journal entry is not a prepare, or belongs to another group or cluster.
    #[error("journal: op {op} is not a prepare of this group")]
    ForeignEntry {
        /// Its op.
        op: Op,
    },
    /// The span of ops in the journal is implausible.
    #[error("journal: ops {first} to {last} are further apart than any log")]
    LogSpan {
        /// The lowest op.
        first: Op,
        /// The highest op.
        last: Op,
    },
    /// The only replica of a cluster lost an entry, and has no peer to repair it from.
    #[error("journal: op {op} is damaged or missing and this is the only replica")]
    SingleDamaged {
        /// Its op.
        op: Op,
    },
    /// [`Start::Single`] was given for a cluster of several replicas.
    #[error("a single start needs a cluster of one, not of {count}")]
    NotSingle {
        /// The configured count.
        count: u8,
    },
}
