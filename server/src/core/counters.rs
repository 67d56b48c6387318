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
    }

    /// Whether `node` has been further than a folder with this counter.
    pub(super) fn has_passed(&self, node: ReplicaId, counter: Option<u64>) -> bool {
        let both = counter.zip(self.reached.get(&node.0));
        both.is_some_and(|(counter, reached)| counter < *reached)
    }

    /// Counting by the clock lets a copy that has worked since outrank the life that it replaced.
    pub(super) fn advance(&mut self, own: ReplicaId, wall_micros: u64) {
        let last = self.own.max(self.reached.get(&own.0).copied());
        self.own = Some(last.unwrap_or(0).saturating_add(1).max(wall_micros));
    }
}
