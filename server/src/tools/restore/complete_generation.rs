//! The newest generation of a backup that has been copied completely into the folder being
//! restored. It is enough to finish the restore, even if the backup is unreachable.
//!
//! While the next generation is being copied, files are only added, so this one stays readable.

use std::path::Path;

use biplane_partition_plane::segments::log_name;
use biplane_wire::GroupId;
use serde::{Deserialize, Serialize};

use super::record::{Basis, PartitionRecord, PartitionRecords, Record};
use super::segmentation::SegmentRecord;
use super::segments::Folder;
use crate::tools::archive::Manifest;
use crate::tools::archive::generations::Generation;
use crate::tools::files::FileError;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct CompleteGeneration {
    pub(super) manifest: Manifest,
    /// Set if the backup has a newer generation: its name, and the id of the freeze during which it
    /// was taken, if any.
    pub(super) later: Option<(String, Option<String>)>,
    /// A copy of this generation's state, made when the next round begins. Until then it is `None`,
    /// and [`Record::basis`] and [`Record::partitions`] still have that state.
    pub(super) kept: Option<BeforeRound>,
}

/// Partitions and metadata as they were before the round that is under way.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct BeforeRound {
    partitions: PartitionRecords,
    pub(super) snapshot_bytes: usize,
    #[serde(skip)]
    pub(super) snapshot: Vec<u8>,
}

impl CompleteGeneration {
    /// Whether this generation was taken while the cluster was frozen, and no newer one shows that
    /// the freeze was undone.
    pub(super) fn is_final(&self) -> bool {
        let freeze = &self.manifest.freeze;
        self.manifest.is_final() && self.later.iter().all(|(_, later)| later == freeze)
    }

    /// Whether `manifest` is of this generation. Names are not enough, since two clusters may
    /// produce the same one.
    pub(super) fn is(&self, manifest: &Manifest) -> bool {
        let own = &self.manifest;
        (own.number, own.began_at, &own.metadata)
            == (manifest.number, manifest.began_at, &manifest.metadata)
    }

    /// The name and the freeze of the backup's newer generation, if one is known.
    pub(super) fn later(&self) -> Option<(Generation, Option<String>)> {
        let (name, freeze) = self.later.as_ref()?;
        Some((Generation::parse(name).ok()?, freeze.clone()))
    }

    /// Like [`Self::later`], but falls back to this generation.
    pub(super) fn newest_known(&self) -> (Generation, Option<String>) {
        let own = || (self.manifest.generation(), self.manifest.freeze.clone());
        self.later().unwrap_or_else(own)
    }

    pub(super) fn record_latest(&mut self, latest: &Manifest) {
        if latest.cluster == self.manifest.cluster && latest.number > self.manifest.number {
            self.later = Some((latest.generation().to_string(), latest.freeze.clone()));
        }
    }
}

impl Record {
    pub(super) fn generation(&self) -> Option<Generation> {
        Some(self.whole.as_ref()?.manifest.generation())
    }

    /// The partitions of the complete generation, while a round is under way.
    pub(super) fn saved_partitions(&self) -> Option<&PartitionRecords> {
        Some(&self.whole.as_ref()?.kept.as_ref()?.partitions)
    }

    fn saved_partitions_mut(&mut self) -> Option<&mut PartitionRecords> {
        Some(&mut self.whole.as_mut()?.kept.as_mut()?.partitions)
    }

    /// The partitions of the complete generation, or else what the folder has so far.
    pub(super) fn complete_or_current_partitions(&self) -> &PartitionRecords {
        self.saved_partitions().unwrap_or(&self.partitions)
    }

    /// The complete generation, unless some of its messages are known to be damaged or left out.
    pub(super) fn intact(&self) -> Option<&CompleteGeneration> {
        let is_intact = |partition: &PartitionRecord| {
            !partition.lacks_messages && partition.pieces.iter().all(|segment| !segment.is_damaged)
        };
        self.whole.as_ref().filter(|_| {
            self.complete_or_current_partitions()
                .values()
                .all(is_intact)
        })
    }

    /// Saves the state of the complete generation. A round must call this before it changes the
    /// basis or the partitions.
    pub(super) fn save_complete(&mut self) {
        if let (Some(complete), Some(basis)) = (&mut self.whole, &self.basis) {
            complete.kept.get_or_insert_with(|| BeforeRound {
                partitions: self.partitions.clone(),
                snapshot_bytes: basis.snapshot.len(),
                snapshot: basis.snapshot.clone(),
            });
        }
    }

    /// Forgets the round that is under way.
    pub(super) fn roll_back_to_complete(&mut self) {
        if let Some(complete) = &mut self.whole
            && let Some(kept) = complete.kept.take()
        {
            self.partitions = kept.partitions;
            self.basis = Some(Basis::of(&complete.manifest, kept.snapshot));
        }
    }

    /// Forgets the round that is under way, if `manifest` is that of the complete generation.
    pub(super) fn roll_back_to_complete_if_wanted(&mut self, manifest: Option<&Manifest>) {
        if self
            .whole
            .as_ref()
            .zip(manifest)
            .is_some_and(|(complete, wanted)| complete.is(wanted))
        {
            self.roll_back_to_complete();
        }
    }

    /// Marks the segments whose files are missing or short, as after an operator has freed space.
    pub(super) fn mark_missing(&mut self, root: &Path) {
        let mut partitions = std::mem::take(&mut self.partitions);
        // A recreated or purged partition is copied into a temporary directory. If that is gone,
        // its path resolves to the previous incarnation's directory, so the partition is forgotten.
        partitions.retain(|group, partition| {
            let folder = |partition| Folder::of(root, GroupId(*group), partition);
            let kept = self.saved_partitions().and_then(|kept| kept.get(group));
            kept.is_none_or(|kept| {
                kept.pieces.is_empty()
                    || kept.incarnation() == partition.incarnation()
                    || folder(kept) != folder(partition)
            })
        });
        for (group, partition) in self
            .saved_partitions_mut()
            .into_iter()
            .flatten()
            .chain(&mut partitions)
        {
            let folder = Folder::of(root, GroupId(*group), partition);
            for segment in &mut partition.pieces {
                segment.is_damaged |= !folder.has(segment);
            }
        }
        self.partitions = partitions;
    }

    /// Marks as damaged a segment of [`Self::complete_or_current_partitions`], so that the next
    /// round copies it again.
    pub(super) fn mark_damaged(&mut self, group: u64, start: u64) {
        let incarnation = self
            .complete_or_current_partitions()
            .get(&group)
            .map(PartitionRecord::incarnation);
        let mark = |partitions: &mut PartitionRecords| {
            let partition = partitions.get_mut(&group);
            if let Some(partition) =
                partition.filter(|existing| Some(existing.incarnation()) == incarnation)
                && let Some(index) = partition.position(start)
            {
                partition.pieces[index].is_damaged = true;
            }
        };
        self.saved_partitions_mut().into_iter().for_each(mark);
        mark(&mut self.partitions);
    }
}

/// Returns the group id of each partition for which `old` has segment data that `new` no longer
/// refers to.
pub(super) fn shrunk(old: &PartitionRecords, new: &PartitionRecords) -> Vec<u64> {
    let has_shrunk = |(group, old): &(&u64, &PartitionRecord)| {
        let mut segments = old.pieces.iter();
        segments.any(|segment| still_named(segment, old, new.get(group)) < segment.size)
    };
    let groups = old.iter().filter(has_shrunk).map(|(group, _)| *group);
    groups.collect()
}

/// Returns the space on the disk that the removal of this data frees.
pub(super) fn surplus_bytes(
    root: &Path,
    old: &PartitionRecords,
    new: &PartitionRecords,
) -> Result<u64, FileError> {
    let mut bytes = 0;
    for group in shrunk(old, new) {
        let old = &old[&group];
        let files = Folder::of(root, GroupId(group), old).stored()?;
        for segment in &old.pieces {
            let named = still_named(segment, old, new.get(&group));
            let file = files.get(&log_name(segment.start));
            let file = file.filter(|_| named < segment.size);
            bytes += file.map_or(0, |file| file.stored.saturating_sub(named));
        }
    }
    Ok(bytes)
}

/// How many bytes of the file of a segment of `old` are named by `new`.
fn still_named(
    segment: &SegmentRecord,
    old: &PartitionRecord,
    new: Option<&PartitionRecord>,
) -> u64 {
    let new = new.filter(|new| new.incarnation() == old.incarnation());
    let named = new.and_then(|new| Some(new.pieces[new.position(segment.start)?].size));
    named.unwrap_or(0)
}
