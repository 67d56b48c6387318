//! How far each node has come, as one node stores and reports it.

use std::collections::BTreeMap;

use biplane_journal::{DiskPath, DiskView};
use biplane_wire::ReplicaId;
use serde::{Deserialize, Serialize};

use super::checked_json;

pub(super) const FILE: &str = "roster.progress";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Counters {
    /// That of this folder. `None` for a folder that does not claim to continue its node's past.
    pub(super) own: Option<u64>,
    /// The highest that each node is known to have synced, this node too.
    pub(super) reached: BTreeMap<u8, u64>,
    /// The last counter of each node before it was seen with a build without counters.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) lapsed: BTreeMap<u8, u64>,
    /// Such a build has used this folder since its counter last rose.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_lapsed: bool,
    /// The folder is an old copy, and the next start marks it so.
    pub(super) must_rejoin: bool,
}

impl Counters {
    pub(super) fn path() -> DiskPath {
        DiskPath::new(FILE).expect("letters and a dot")
    }

    /// A folder without the file predates all counters. A damaged file proves nothing.
    pub(super) fn read(disk: &dyn DiskView) -> Self {
        let is_missing = matches!(disk.len(&Self::path()), Ok(None));
        checked_json::read(disk, &Self::path()).unwrap_or(Self {
            own: is_missing.then_some(0),
            ..Self::default()
        })
    }

    /// Takes what `peer` has reported of a roster of so many `nodes`.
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
        (self.reached).retain(|node, counter| self.lapsed.get(node) < Some(&*counter));
    }

    /// `node` runs a build without counters.
    pub(super) fn note_lapse(&mut self, node: ReplicaId) {
        self.lapsed.extend(self.reached.remove_entry(&node.0));
    }

    /// Such a build has used this folder, and other nodes may have got new disks meanwhile.
    pub(super) fn note_own_lapse(&mut self) {
        self.reached.clear();
        self.has_lapsed = true;
    }

    /// Whether `node` has been further than the folder with these counters.
    pub(super) fn has_passed(&self, node: ReplicaId, folder: &Self) -> bool {
        folder.own.is_some_and(|counter| {
            let has_only_counted = counter > 0 && !folder.has_lapsed;
            Some(&counter) < self.reached.get(&node.0)
                || has_only_counted && Some(&counter) <= self.lapsed.get(&node.0)
        })
    }

    /// Counting by the clock lets a copy that has worked since outrank the life that it replaced.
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
        let folder = |own| Counters {
            own: Some(own),
            ..Counters::default()
        };
        let former = folder(50);
        let mut kept = folder(50);
        kept.note_own_lapse();
        let mut replaced = folder(0);
        let mut witness = Counters::default();
        witness.merge(node, &former, 3);
        let absent = witness.clone();
        witness.note_lapse(node);
        witness.merge(ReplicaId(1), &absent, 3);
        let verdicts = [&former, &kept, &replaced].map(|disk| witness.has_passed(node, disk));
        assert_eq!(verdicts, [true, false, false]);

        replaced.merge(ReplicaId(0), &witness, 3);
        replaced.advance(node, 1);
        witness.merge(node, &replaced, 3);
        let verdicts = [&former, &kept, &replaced].map(|disk| witness.has_passed(node, disk));
        assert_eq!(verdicts, [true, true, false]);
    }
}
