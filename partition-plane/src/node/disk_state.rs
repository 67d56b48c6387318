//! The node's disk as the groups see it: its room, its pace, and what they owe it.

use std::collections::BTreeSet;

use biplane_wire::GroupId;

use super::arrears::{Debts, DiskPace};

#[derive(Default)]
pub(crate) struct DiskState {
    /// Sends are refused.
    pub(crate) is_full: bool,
    /// The first offset of a consumer is refused.
    pub(crate) lacks_inodes: bool,
    /// It follows from the debts of all planes of the node.
    pub(crate) pace: DiskPace,
    pub(crate) debts: Debts,
    preallocating: BTreeSet<GroupId>,
}

impl DiskState {
    /// Whether the disk is behind for another reason than a lack of space. A full disk holds back
    /// only sends: stored offsets and the markers of retention are what frees it.
    pub(crate) fn is_slow(&self) -> bool {
        self.pace != DiskPace::KeepsUp && !self.is_full
    }

    /// Whether a group reserves the space of a whole segment when that begins.
    pub(crate) fn preallocates(&self, group: GroupId) -> bool {
        self.preallocating.contains(&group)
    }

    pub(crate) fn set_preallocating(&mut self, group: GroupId, is_preallocating: bool) {
        match is_preallocating {
            true => self.preallocating.insert(group),
            false => self.preallocating.remove(&group),
        };
    }
}
