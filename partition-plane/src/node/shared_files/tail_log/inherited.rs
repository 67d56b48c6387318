//! Keeps the tail log records that this process has recovered (inherited) from earlier ones.
//!
//! The log is read once at the start, but partitions open one by one. So each partition's records
//! wait here until it opens and replays them, or turns out to be deleted.

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{DiskError, DiskOp, DiskPath};
use biplane_wire::GroupId;

use crate::format::paths::{self, Paths};
use crate::format::tail_log::{Incarnation, Name, Record};
use crate::recovery::tail_log::Found;

#[derive(Debug, Default)]
pub(crate) struct RecoveredRecords {
    /// The records of each partition, in the order in which they were appended (by serial number).
    records: BTreeMap<Incarnation, Vec<Record>>,
    /// The partitions that have records here, and that the host has deleted.
    deleted: BTreeSet<Incarnation>,
    /// The damaged or missing files, each with a description that begins with its path.
    damage: Vec<(DiskPath, String)>,
    quarantined: Vec<DiskPath>,
    /// The error, if the log could not be read.
    unavailable: Option<String>,
}

impl RecoveredRecords {
    pub(super) fn of(found: &Result<Found, DiskError>) -> Self {
        let mut recovered = Self {
            unavailable: found.as_ref().err().map(ToString::to_string),
            ..Self::default()
        };
        let Ok(found) = found else {
            return recovered;
        };
        recovered.quarantined.clone_from(&found.quarantined);
        for (name, content) in &found.files {
            let describe = |damage| (name.path(), format!("{} {damage}", name.path()));
            recovered.damage.extend(content.damage.map(describe));
            for record in &content.records {
                let own = recovered.records.entry(record.incarnation()).or_default();
                own.push(record.clone());
            }
        }
        for own in recovered.records.values_mut() {
            own.sort_by_key(|record| record.serial);
        }
        recovered
    }

    pub(super) fn highest_serial(&self) -> u64 {
        let newest = self.records.values().filter_map(|own| own.last());
        newest.map(|record| record.serial).max().unwrap_or(0)
    }

    /// Moves the records of the groups that `is_own` selects into a new value, for the plane of
    /// another shard.
    pub(super) fn split_off(&mut self, is_own: impl Fn(GroupId) -> bool) -> Self {
        let all = std::mem::take(&mut self.records).into_iter();
        let (records, others) = all.partition(|((group, _), _)| is_own(*group));
        self.records = others;
        Self {
            records,
            damage: self.damage.clone(),
            unavailable: self.unavailable.clone(),
            ..Self::default()
        }
    }

    pub(crate) fn damage(&self) -> &[(DiskPath, String)] {
        &self.damage
    }

    /// Returns the files that earlier processes have quarantined.
    pub(crate) fn quarantined(&self) -> &[DiskPath] {
        &self.quarantined
    }

    /// Returns the error if the log could not be read. Its content is then unknown, not absent.
    pub(crate) fn unavailable(&self) -> Option<&str> {
        self.unavailable.as_deref()
    }

    pub(crate) fn get(&self, incarnation: Incarnation) -> &[Record] {
        self.records.get(&incarnation).map_or(&[], Vec::as_slice)
    }

    /// Removes the records of a partition, and returns their highest serial number. The partition
    /// must report them as covered later.
    pub(crate) fn take(&mut self, incarnation: Incarnation) -> Option<u64> {
        self.deleted.remove(&incarnation);
        Some(self.records.remove(&incarnation)?.last()?.serial)
    }

    pub(crate) fn incarnations(&self) -> Vec<Incarnation> {
        self.records.keys().copied().collect()
    }

    pub(crate) fn mark_deleted(&mut self, incarnation: Incarnation) {
        if self.records.contains_key(&incarnation) {
            self.deleted.insert(incarnation);
        }
    }

    pub(crate) fn deleted(&self) -> Vec<Incarnation> {
        self.deleted.iter().copied().collect()
    }

    /// Returns the disk operation that copies a group's records into its folder, before that folder
    /// is quarantined.
    pub(crate) fn copy_to_folder(&self, group: GroupId, paths: &Paths) -> Option<DiskOp> {
        let own = self.records.range((group, 0)..=(group, u64::MAX));
        let records = own.flat_map(|(_, records)| records);
        let name = Name::for_copy_of(records.clone())?;
        let path = paths.file(name.path().name());
        Some(paths::replace(path, name.encode_file(records)))
    }
}
