//! The progress counters by which nodes detect that one of them has started from an old copy of its
//! data folder, such as a restored disk snapshot.
//!
//! A running node raises its counter regularly, and syncs it before it reports it. Every node
//! stores the highest counter that it knows of each node. A crash therefore never takes a folder
//! below what the peers remember, but an old copy is below it. A *lapse* is a time in which a node
//! ran a build that has no counters, such as Apache Iggy.

use std::collections::BTreeMap;

use biplane_journal::{DiskPath, DiskView};
use biplane_wire::ReplicaId;
use serde::{Deserialize, Serialize};

use super::checked_json;

pub(super) const FILE: &str = "roster.progress";

/// The counters that one data folder stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ProgressCounters {
    /// The counter of this folder, or `None` if the folder does not claim to continue its node's
    /// earlier runs.
    pub(super) own: Option<u64>,
    /// The highest counter that each node, including this one, is known to have synced.
    pub(super) reached: BTreeMap<u8, u64>,
    /// The last counter of each node before it was seen with a build without counters.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) lapsed: BTreeMap<u8, u64>,
    /// Whether a build without counters has used this folder since its counter last rose.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_lapsed: bool,
    /// Whether the folder is an old copy, so that the next start must mark it as amnesic.
    pub(super) must_rejoin: bool,
}

impl ProgressCounters {
    pub(super) fn path() -> DiskPath {
        DiskPath::new(FILE).expect("letters and a dot")
    }

    /// Reads the file. A folder without it predates all counters, and so has counter 0. A damaged
    /// file proves nothing, and gives no counter.
    pub(super) fn read(disk: &dyn DiskView) -> Self {
        let is_missing = matches!(disk.len(&Self::path()), Ok(None));
        checked_json::read(disk, &Self::path()).unwrap_or(Self {
            own: is_missing.then_some(0),
            ..Self::default()
        })
    }

    /// Merges the counters that `peer` has reported, in a cluster of `nodes` nodes.
    pub(super) fn merge(&mut self, peer: ReplicaId, theirs: &Self, nodes: u8) {
        let own = theirs.own.as_ref().map(|counter| (&peer.0, counter));
        for (node, counter) in theirs.reached.range(..nodes).chain(own) {
            let known = self.reached.entry(*node).or_default();
            *known = (*known).max(*counter);
        }
        for (node, counter) in theirs.lapsed.range(..nodes) {
            let known = self.lapsed.entry(*node).or_default();
            *known = (*known).max(*counter);
        }
        // A counter from before a lapse no longer says what the node has reached.
        self.reached
            .retain(|node, counter| self.lapsed.get(node) < Some(&*counter));
    }

    /// Records that `node` runs a build without counters.
    pub(super) fn record_build_without_counters(&mut self, node: ReplicaId) {
        self.lapsed.extend(self.reached.remove_entry(&node.0));
    }

    /// Records that a build without counters has used this folder. The other nodes' counters are
    /// dropped, since they may have got new disks meanwhile.
    pub(super) fn record_use_by_older_build(&mut self) {
        self.reached.clear();
        self.has_lapsed = true;
    }

    /// Whether `node` is known to have got further than `folder`, which is then an old copy.
    pub(super) fn proves_old_copy(&self, node: ReplicaId, folder: &Self) -> bool {
        folder.own.is_some_and(|counter| {
            // A folder that the build without counters never used has missed the lapse, so it is
            // old even with the last counter from before the lapse.
            let has_only_counted = counter > 0 && !folder.has_lapsed;
            Some(&counter) < self.reached.get(&node.0)
                || has_only_counted && Some(&counter) <= self.lapsed.get(&node.0)
        })
    }

    /// Raises this folder's counter, at least to the wall clock. A copy that has run since it was
    /// put back thus gets a higher counter than the folder that it replaced.
    pub(super) fn advance(&mut self, own: ReplicaId, wall_micros: u64) {
        let known = self.reached.get(&own.0).max(self.lapsed.get(&own.0));
        let last = self.own.max(known.copied());
        self.has_lapsed = false;
        self.own = Some(last.unwrap_or(0).saturating_add(1).max(wall_micros));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_an_older_build_has_filled_is_no_old_copy_and_the_former_disk_is_one() {
        let node = ReplicaId(2);
        let folder = |own| ProgressCounters {
            own: Some(own),
            ..ProgressCounters::default()
        };
        let former = folder(50);
        let mut kept = folder(50);
        kept.record_use_by_older_build();
        let mut replaced = folder(0);
        let mut observer = ProgressCounters::default();
        observer.merge(node, &former, 3);
        let absent = observer.clone();
        observer.record_build_without_counters(node);
        observer.merge(ReplicaId(1), &absent, 3);
        let results = [&former, &kept, &replaced].map(|disk| observer.proves_old_copy(node, disk));
        assert_eq!(results, [true, false, false]);

        replaced.merge(ReplicaId(0), &observer, 3);
        replaced.advance(node, 1);
        observer.merge(node, &replaced, 3);
        let results = [&former, &kept, &replaced].map(|disk| observer.proves_old_copy(node, disk));
        assert_eq!(results, [true, true, false]);
    }
}
