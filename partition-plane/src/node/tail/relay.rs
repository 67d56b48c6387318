//! What the planes of a node and the writer of the tail log tell each other.

use std::collections::BTreeMap;

use crate::format::tail::{Incarnation, Record};

#[derive(Debug, Clone)]
pub(crate) enum Relayed {
    /// From the plane with this index.
    Parcel(usize, Parcel),
    Status(Status),
}

/// What a plane has gathered in one tick.
#[derive(Debug, Clone, Default)]
pub(crate) struct Parcel {
    pub(super) records: Vec<Record>,
    /// The tick at which the first of those was applied.
    pub(super) applied_at: Option<u64>,
    /// Each with the serial of the partition's last covered record.
    pub(super) covers: Vec<(Incarnation, u64)>,
    /// Inherited records that need a copy before they are covered.
    pub(super) stranded: Vec<Record>,
    pub(super) quiet_partitions: usize,
    pub(super) wants_sync: bool,
}

impl Parcel {
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
            && self.covers.is_empty()
            && self.stranded.is_empty()
            && self.quiet_partitions == 0
            && !self.wants_sync
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Status {
    pub(super) intake: Intake,
    /// By plane: the serial up to which its records are synced or covered.
    pub(super) synced: BTreeMap<usize, u64>,
}

/// Whether the log takes records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Intake {
    /// Too few partitions would share its writes, or it is full.
    #[default]
    Closed,
    Open,
    /// A write or a sync has failed, so the partitions write what they hold.
    Failed,
}
