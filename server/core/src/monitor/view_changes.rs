//! Counts view changes for the status report and the metrics. View numbers do not give the count: a
//! new partition starts above the views of deleted ones, and a handover skips views to reach the
//! chosen node.

use std::collections::BTreeMap;

use biplane_wire::{GroupId, View};
use serde::Serialize;

/// The numbers of view changes that this node has seen since its start.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub struct ViewChanges {
    pub metadata: u64,
    pub partitions: u64,
}

/// Counts view changes by comparing each group's view with the last one seen.
#[derive(Debug, Default)]
pub(super) struct ViewChangeCounter {
    pub(super) last: BTreeMap<GroupId, View>,
    pub(super) changes: ViewChanges,
}

impl ViewChangeCounter {
    /// Records a group's view, and counts a view change if it has risen. `created` is the first
    /// view of the group's current incarnation, and reaching it is no view change.
    pub(super) fn record(&mut self, group: GroupId, view: View, created: View) {
        let last = self.last.insert(group, view);
        let count = if group.is_metadata() {
            &mut self.changes.metadata
        } else {
            &mut self.changes.partitions
        };
        *count += u64::from(last.is_some_and(|last| view > last.max(created)));
    }
}
