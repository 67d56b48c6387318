//! Counts view changes. View numbers do not tell: a new partition starts above the views of
//! deleted ones, and a handover skips views to reach its node.

use std::collections::BTreeMap;

use biplane_wire::{GroupId, View};
use serde::Serialize;

/// View changes that this node has seen since its start.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub(crate) struct ViewChanges {
    pub(crate) metadata: u64,
    pub(crate) partitions: u64,
}

#[derive(Debug, Default)]
pub(super) struct Views {
    pub(super) last: BTreeMap<GroupId, View>,
    pub(super) changes: ViewChanges,
}

impl Views {
    /// `created` is the first view of the group's current incarnation.
    pub(super) fn note(&mut self, group: GroupId, view: View, created: View) {
        let last = self.last.insert(group, view);
        let count = match group.is_metadata() {
            true => &mut self.changes.metadata,
            false => &mut self.changes.partitions,
        };
        *count += u64::from(last.is_some_and(|last| view > last.max(created)));
    }
}
