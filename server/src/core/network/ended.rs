//! The partitions whose frames must not follow the next barrier.

use std::collections::BTreeSet;

use biplane_wire::GroupId;

/// Partitions that were deleted, and whose ids may be used again.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ended {
    /// These.
    Groups(BTreeSet<GroupId>),
    /// The whole topology was replaced, so it may be any.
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
