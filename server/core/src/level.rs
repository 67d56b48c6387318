//! The cluster's feature level, and the record of it that each node stores and sends in its node
//! reports. The level rises only when every node's build supports it, so the record also tracks
//! each node's build and which nodes have ever *joined*, which means that they have had data.
//!
//! Records merge to the same result in any order, so they need no log and no quorum.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{DiskPath, DiskView};
use biplane_wire::ReplicaId;
use serde::{Deserialize, Serialize};

use super::checked_json;
use super::cluster_identity::ClusterIdentity;
use crate::config::PREVIOUS_RELEASE_LEVEL;

pub(super) const FILE: &str = "roster.level";

/// A feature level. Level 0 stands for Apache Iggy, which knows no levels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Level(pub u8);

impl Level {
    /// The level of every build that keeps a [`LevelRecord`].
    pub(super) const FIRST: Self = Self(1);
    /// The level of the oldest release that is supported as a peer.
    pub(super) const PREVIOUS_RELEASE: Self = Self(PREVIOUS_RELEASE_LEVEL);
    /// The level from which a restore may skip offsets. A build below it would try to fill that
    /// gap for a node without offset jumps.
    pub(super) const RESTORE_JUMPS: Self = Self(6);
    /// The highest level that this build knows.
    pub(super) const HIGHEST_KNOWN: Self = Self(6);
}

impl std::fmt::Display for Level {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// The level as `biplane status` shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LevelReport {
    pub cluster: Level,
    pub(crate) build: Level,
    /// Why the cluster's level is below the build's.
    pub(crate) obstacles: Vec<String>,
}

/// The build that a node was last seen with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ObservedBuild {
    /// A node that sees a different build increments this, so the later observation wins a merge.
    serial: u32,
    level: Level,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LevelRecord {
    /// The cluster's level, which never falls.
    pub(super) level: Level,
    /// The nodes that have never had data. `None` once a build has taken part that does not keep
    /// this list.
    never_joined: Option<BTreeSet<u8>>,
    builds: BTreeMap<u8, ObservedBuild>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) identity: Option<ClusterIdentity>,
    /// This folder may be taking part in a first boot: it was created by a build that has a
    /// majority confirm the cluster's identity, and has not stored a confirmed one, so its identity
    /// may still be replaced. The flag is not merged.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_founding: bool,
}

impl LevelRecord {
    /// Returns the record of a new folder. If its cluster has run before, merging the peers'
    /// records corrects it.
    pub(super) fn of_new_folder(nodes: u8) -> Self {
        Self {
            never_joined: Some((0..nodes).collect()),
            is_founding: true,
            ..Self::default()
        }
    }

    /// Stands in for the record of a build that keeps none, such as Apache Iggy.
    pub(super) fn of_older_build(level: Level) -> Self {
        Self {
            level,
            ..Self::default()
        }
    }

    pub(super) fn path() -> DiskPath {
        DiskPath::new(FILE).expect("letters and a dot")
    }

    /// Returns `None` if the file is missing or damaged. The peers then report the record again.
    pub(super) fn read(disk: &dyn DiskView) -> Option<Self> {
        checked_json::read(disk, &Self::path())
    }

    pub(super) fn encode(&self) -> String {
        checked_json::encode(self)
    }

    /// Merges the record of a peer, in a cluster of `nodes` nodes.
    pub(super) fn merge(&mut self, other: &Self, nodes: u8) {
        // The level is capped at this build's. While this build runs, later builds do not use the
        // features that it lacks, so its folder contains nothing above its level.
        self.level = self.level.max(other.level.min(Level::HIGHEST_KNOWN));
        self.identity = self.identity.max(other.identity);
        match (&mut self.never_joined, &other.never_joined) {
            (Some(own), Some(theirs)) => own.retain(|node| theirs.contains(node)),
            (own, _) => *own = None,
        }
        // The later observation wins. In a tie the lower level does, so that the cluster's level
        // cannot rise too early.
        let rank = |observed: &ObservedBuild| (observed.serial, Reverse(observed.level));
        for (node, theirs) in other.builds.range(..nodes) {
            let own = self.builds.entry(*node).or_insert(*theirs);
            *own = std::cmp::max_by_key(*own, *theirs, rank);
        }
    }

    pub(super) fn record_build(&mut self, node: ReplicaId, level: Level) {
        let first = ObservedBuild { serial: 0, level };
        let known = self.builds.entry(node.0).or_insert(first);
        if known.level != level {
            known.serial = known.serial.saturating_add(1);
            known.level = level;
        }
    }

    pub(super) fn record_joined(&mut self, node: ReplicaId) {
        if let Some(nodes) = &mut self.never_joined {
            nodes.remove(&node.0);
        }
    }

    /// Whether only builds that keep this record have taken part.
    pub(super) fn is_complete(&self) -> bool {
        self.never_joined.is_some()
    }

    pub(super) fn may_have_joined(&self, node: ReplicaId) -> bool {
        let never_joined = self.never_joined.as_ref();
        never_joined.is_none_or(|nodes| !nodes.contains(&node.0))
    }

    /// Returns the level of each node's build, as far as it is known.
    pub(super) fn builds(&self) -> impl Iterator<Item = (ReplicaId, Level)> {
        let builds = self.builds.iter();
        builds.map(|(node, observed)| (ReplicaId(*node), observed.level))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_observation_wins_in_either_order_and_an_older_build_voids_the_list() {
        let node = ReplicaId(2);
        let mut early = LevelRecord::of_new_folder(3);
        early.record_build(node, Level(0));
        let mut late = early.clone();
        late.record_build(node, Level::HIGHEST_KNOWN);
        late.record_joined(node);
        for (mut own, theirs) in [(early.clone(), &late), (late.clone(), &early)] {
            own.merge(theirs, 3);
            assert_eq!(own, late);
        }
        assert!(!late.may_have_joined(ReplicaId(1)));
        late.merge(&LevelRecord::of_older_build(Level::FIRST), 3);
        assert!(late.may_have_joined(ReplicaId(1)));
        assert_eq!(late.level, Level::FIRST);
    }
}
