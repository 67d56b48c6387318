//! The node's disk as the groups see it: its room, its pace, and what they owe it.

use std::collections::BTreeSet;

use biplane_wire::GroupId;

use super::arrears::{Debts, DiskPace};
use super::pacing::DiskGrant;

#[derive(Default)]
pub(crate) struct DiskState {
    /// Sends are refused.
    pub(crate) is_full: bool,
    /// Messages can only be written into the host's reserve, which is too small for all of them.
    pub(crate) is_exhausted: bool,
    /// The first offset of a consumer is refused.
    pub(crate) lacks_inodes: bool,
    /// It follows from the debts of all planes of the node.
    pub(crate) pace: DiskPace,
    pub(crate) debts: Debts,
    grant: DiskGrant,
    /// The bytes that had joined the backlog when the grant came.
    taken_before: u64,
    preallocating: BTreeSet<GroupId>,
}

impl DiskState {
    /// Whether the disk is behind for another reason than a lack of space. A full disk holds back
    /// only sends: stored offsets and the markers of retention are what frees it.
    pub(crate) fn is_slow(&self) -> bool {
        self.pace != DiskPace::KeepsUp && !self.is_full
    }

    pub(crate) fn renew_grant(&mut self, grant: DiskGrant) {
        self.grant = grant;
        self.taken_before = self.debts.totals().taken_bytes();
    }

    /// Whether acknowledgements of messages wait: for a disk that is behind, or for the next grant.
    pub(crate) fn holds_sends(&self) -> bool {
        let taken = self.debts.totals().taken_bytes();
        self.pace != DiskPace::KeepsUp
            || taken >= self.taken_before.saturating_add(self.grant.bytes)
    }

    /// Whether the groups sync without a pause, in one of so many planes.
    pub(crate) fn is_loaded(&self, planes: usize) -> bool {
        self.debts.totals().backlog() >= self.grant.sync_from / planes as u64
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
