//! The set of deleted partitions whose queued frames a link must drop. Partition ids are reused, so
//! a node sends a barrier frame to tell a peer that no frame of a deleted partition follows. A
//! frame that stayed queued could arrive after that barrier, and be mistaken for one of the new
//! partition.

use std::collections::BTreeSet;

use biplane_wire::GroupId;

/// The partitions that have *ended*: they were deleted, and their ids may be used again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ended {
    /// These partitions were deleted.
    Groups(BTreeSet<GroupId>),
    /// The whole list of partitions was replaced, so any partition may have been deleted.
    Any,
}

impl Ended {
    pub(super) fn contains(&self, group: GroupId) -> bool {
        match self {
            Self::Groups(groups) => groups.contains(&group),
            Self::Any => true,
        }
    }
}
