//! Removes the files that the committed record does not name, and moves partitions that were copied
//! aside to their own directories. Each step may be cut short and repeated.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use biplane_wire::GroupId;

use super::record::{PartitionRecord, Record};
use super::segments::{ASIDE, Folder};
use super::target::{create_dirs_unsynced, remove};
use crate::tools::files::{self, At as _, FileError};

/// Levels from `streams` down to the directory of a partition.
const PARTITION_DEPTH: usize = 5;

/// The partitions that may have files which the record does not name.
pub(super) enum PendingSweep {
    /// All partitions. This holds after a start, since the last run may have been killed.
    Everywhere,
    Groups(BTreeSet<u64>),
}

impl PendingSweep {
    pub(super) fn add(&mut self, more: impl IntoIterator<Item = u64>) {
        if let Self::Groups(groups) = self {
            groups.extend(more);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::Groups(groups) if groups.is_empty())
    }

    pub(super) fn sweep(&mut self, root: &Path, record: &Record) -> Result<(), FileError> {
        let named = || {
            record
                .partitions
                .keys()
                .chain(record.complete_or_current_partitions().keys())
                .copied()
        };
        let groups = match std::mem::replace(self, Self::Groups(BTreeSet::new())) {
            Self::Groups(groups) => groups,
            Self::Everywhere => {
                let homes =
                    named().map(|group| Folder::home(root, GroupId(group)).path().to_owned());
                let known = homes.chain([root.join(ASIDE)]).collect();
                remove_others(&root.join("streams"), PARTITION_DEPTH, &known)?;
                named().collect()
            }
        };
        for group in groups {
            sweep_partition(root, record, GroupId(group))?;
        }
        if !root.join(ASIDE).exists() {
            return Ok(());
        }
        let aside = named().map(GroupId).flat_map(|group| {
            owners(record, group)
                .map(move |partition| Folder::aside(root, group, partition).path().to_owned())
        });
        remove_others(&root.join(ASIDE), 1, &aside.collect())
    }
}

/// The records of a partition that have files, that of the complete generation first.
fn owners(record: &Record, group: GroupId) -> impl Iterator<Item = &PartitionRecord> {
    let generations = record
        .saved_partitions()
        .into_iter()
        .chain([&record.partitions]);
    let partitions = generations.filter_map(move |partitions| partitions.get(&group.0));
    partitions.filter(|partition| !partition.pieces.is_empty())
}

fn sweep_partition(root: &Path, record: &Record, group: GroupId) -> Result<(), FileError> {
    let home = Folder::home(root, group);
    let placed =
        owners(record, group).map(|partition| (Folder::of(root, group, partition), partition));
    let placed = Vec::from_iter(placed);
    for (folder, _) in &placed {
        let sharing = placed.iter().filter(|(other, _)| other == folder);
        folder.tidy(sharing.flat_map(|(_, partition)| &partition.pieces))?;
    }
    if placed.iter().any(|(folder, _)| *folder == home) {
        return Ok(());
    }
    remove(home.path())?;
    if let Some((aside, _)) = placed.first() {
        create_dirs_unsynced(files::parent(home.path()))?;
        return fs::rename(aside.path(), home.path()).at(home.path());
    }
    for parent in home.path().ancestors().skip(1).take(PARTITION_DEPTH) {
        // Fails unless it is empty.
        let _ = fs::remove_dir(parent);
    }
    Ok(())
}

/// Removes all below `path` but the `known` directories, which lie `depth` levels down.
fn remove_others(path: &Path, depth: usize, known: &BTreeSet<PathBuf>) -> Result<(), FileError> {
    if known.contains(path) {
        return Ok(());
    }
    if depth == 0 || !path.is_dir() {
        return remove(path);
    }
    for name in files::list(path)? {
        remove_others(&path.join(name), depth - 1, known)?;
    }
    // Fails unless it is empty.
    let _ = fs::remove_dir(path);
    Ok(())
}
