//! The messages between the partition planes of a node, one for each shard, and the *writer*: the
//! part of the first plane that writes the tail log for all of them.
//!
//! Planes may run on different threads, so they share no state. The host relays these values
//! between them.

use std::collections::BTreeMap;

use crate::format::tail_log::{Incarnation, Record};

/// A message to or from the writer.
#[derive(Debug, Clone)]
pub(crate) enum Relayed {
    /// One tick's requests for the writer, from the plane with this index.
    Batch(usize, TailBatch),
    /// The writer's new status, for all other planes.
    Status(Status),
}

/// What the groups of a plane have asked of the tail log in one tick. It is not a batch of
/// messages.
#[derive(Debug, Clone, Default)]
pub(crate) struct TailBatch {
    /// The deferred ops to append.
    pub(super) records: Vec<Record>,
    /// The tick at which the op of the first record was applied.
    pub(super) applied_at: Option<u64>,
    /// Partitions, each with the serial number of its last covered record. Serial numbers rise with
    /// each record that a plane appends.
    pub(super) covers: Vec<(Incarnation, u64)>,
    /// Records from before the restart that damage keeps from being replayed. They must be
    /// quarantined before they are removed.
    pub(super) stranded: Vec<Record>,
    /// The number of *quiet* partitions that have applied an op: those that write too little to be
    /// worth a flush of their own. Each is counted at most once per sync delay. The log accepts
    /// records only if there are enough of them.
    pub(super) quiet_partitions: usize,
    /// Whether a group needs its records synced now.
    pub(super) wants_sync: bool,
}

impl TailBatch {
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
            && self.covers.is_empty()
            && self.stranded.is_empty()
            && self.quiet_partitions == 0
            && !self.wants_sync
    }
}

/// What the writer reports to the planes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Status {
    pub(super) intake: Intake,
    /// For each plane, the serial number up to which its records are synced or covered.
    pub(super) synced: BTreeMap<usize, u64>,
}

/// Whether the log accepts records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Intake {
    /// Too few partitions would share the log's writes, or the log is full.
    #[default]
    Closed,
    Open,
    /// A write or a sync has failed, so the partitions flush their deferred ops.
    Failed,
}
