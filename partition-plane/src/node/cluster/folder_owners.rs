//! Determines what the `owner` file of each partition folder must contain.
//!
//! That file has the revision and time of the partition's creation, and the cluster's history id.
//! It keeps a node from opening a folder of another cluster, or of an earlier partition with the
//! same id. The host supplies these values, and may learn the history id only after folders have
//! opened.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use biplane_wire::GroupId;

use crate::config::log::Log;
use crate::config::spec::GroupSpec;
use crate::format::owner::OwnerRecord;

#[derive(Debug, Default)]
pub(crate) struct FolderOwners {
    pub(crate) history_id: Option<u64>,
    /// The revision and the time at which each partition was created.
    creations: BTreeMap<GroupId, (u64, u64)>,
    /// The partitions whose folders may lack the history id, or the whole `owner` file.
    pub(crate) awaiting_owner_file: VecDeque<GroupId>,
    /// The partitions that existed before the host supplied the history id, with their revisions.
    older_than_id: BTreeSet<(GroupId, u64)>,
}

impl FolderOwners {
    /// Sets the history id. Once it becomes known, the existing partitions must add it to their
    /// `owner` files.
    pub(crate) fn set_history_id(&mut self, id: Option<u64>) {
        if self.history_id.is_none() && id.is_some() {
            self.awaiting_owner_file = self.creations.keys().copied().collect();
            self.older_than_id = self
                .creations
                .iter()
                .map(|(group, (revision, _))| (*group, *revision))
                .collect();
        } else if self.history_id != id {
            self.awaiting_owner_file.clear();
            self.older_than_id.clear();
        }
        self.history_id = id;
    }

    /// Records when a partition was created.
    pub(crate) fn record_creation(&mut self, log: &Log) {
        if let Some(time) = log.created_at {
            self.creations
                .insert(log.group, (log.created_revision, time));
        }
    }

    pub(crate) fn forget(&mut self, group: GroupId) {
        self.creations.remove(&group);
    }

    /// Returns what the partition's `owner` file must say when the folder is opened.
    ///
    /// A node that has lost its history id gets a new one while it is still opening folders. Their
    /// files have the old id, so the id is not compared for the partitions that existed before.
    /// Otherwise the node would refuse the folders that happen to open last.
    pub(crate) fn expected_owner(&self, spec: &GroupSpec) -> Option<OwnerRecord> {
        let mut owner = self.owner(spec)?;
        if self.older_than_id.contains(&(spec.group, owner.revision)) {
            owner.history_id = None;
        }
        Some(owner)
    }

    /// Returns what the partition writes into its `owner` file, or `None` if the host gave no
    /// creation time.
    pub(crate) fn owner(&self, spec: &GroupSpec) -> Option<OwnerRecord> {
        let (revision, created_at) = *self.creations.get(&spec.group)?;
        (revision == spec.created_revision).then_some(OwnerRecord {
            revision,
            created_at,
            history_id: self.history_id,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(owners: &mut FolderOwners, revision: u64) -> GroupSpec {
        let mut log = Log::new(GroupId(7), revision, Default::default());
        log.created_at = Some(1_000 + revision);
        owners.record_creation(&log);
        log.spec(false)
    }

    #[test]
    fn a_new_id_refuses_no_folder_that_has_yet_to_open() {
        let mut before = FolderOwners::default();
        before.set_history_id(Some(1));
        let spec = create(&mut before, 3);
        let stored = before.owner(&spec).unwrap();
        let opens = |owners: &FolderOwners| {
            let expected = owners.expected_owner(&spec).unwrap();
            expected.is_same_partition(stored)
        };

        let mut without_id = FolderOwners::default();
        create(&mut without_id, 3);
        without_id.set_history_id(Some(2));
        assert!(opens(&without_id));
        assert_eq!(without_id.owner(&spec).unwrap().history_id, Some(2));

        let mut foreign = FolderOwners::default();
        foreign.set_history_id(Some(2));
        create(&mut foreign, 3);
        assert!(!opens(&foreign));
    }
}
