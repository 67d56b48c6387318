//! The last complete generation of a folder: all that a finish needs without the backup.
//!
//! A round only adds files until it has the next generation, so this one stays readable.

use std::path::Path;

use biplane_wire::GroupId;
use serde::{Deserialize, Serialize};

use super::record::{Basis, PartitionRecord, PartitionRecords, Record};
use super::segmentation::SegmentRecord;
use super::segments::Folder;
use crate::tools::archive::Manifest;
use crate::tools::archive::generations::Generation;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct CompleteGeneration {
    pub(super) manifest: Manifest,
    /// Name and freeze of the latest generation seen in the backup, if that is a later one.
    pub(super) later: Option<(String, Option<String>)>,
    /// `None` until the next round begins: the record's own basis and partitions describe it.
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
    /// Whether it is final, and no later generation shows that its freeze was undone.
    pub(super) fn is_final(&self) -> bool {
        let freeze = &self.manifest.freeze;
        self.manifest.is_final() && (self.later.iter()).all(|(_, later)| later == freeze)
    }

    /// Whether `manifest` is of this generation. Names are not enough, since two clusters may
    /// produce the same one.
    pub(super) fn is(&self, manifest: &Manifest) -> bool {
        let own = &self.manifest;
        (own.number, own.began_at, &own.metadata)
            == (manifest.number, manifest.began_at, &manifest.metadata)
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
    pub(super) fn kept(&self) -> Option<&PartitionRecords> {
        Some(&self.whole.as_ref()?.kept.as_ref()?.partitions)
    }

    fn kept_mut(&mut self) -> Option<&mut PartitionRecords> {
        Some(&mut self.whole.as_mut()?.kept.as_mut()?.partitions)
    }

    /// The partitions of the complete generation, or else what the folder has so far.
    pub(super) fn settled(&self) -> &PartitionRecords {
        self.kept().unwrap_or(&self.partitions)
    }

    /// The complete generation, unless some of its messages are known to be damaged or left out.
    pub(super) fn intact(&self) -> Option<&CompleteGeneration> {
        let is_intact = |holding: &PartitionRecord| {
            !holding.lacks_messages && holding.pieces.iter().all(|piece| !piece.is_damaged)
        };
        (self.whole.as_ref()).filter(|_| self.settled().values().all(is_intact))
    }

    /// Saves the state of the complete generation. A round must call this before it changes the
    /// basis or the partitions.
    pub(super) fn keep_whole(&mut self) {
        if let (Some(whole), Some(basis)) = (&mut self.whole, &self.basis) {
            whole.kept.get_or_insert_with(|| BeforeRound {
                partitions: self.partitions.clone(),
                snapshot_bytes: basis.snapshot.len(),
                snapshot: basis.snapshot.clone(),
            });
        }
    }

    /// Forgets the round that is under way.
    pub(super) fn return_to_whole(&mut self) {
        if let Some(whole) = &mut self.whole
            && let Some(kept) = whole.kept.take()
        {
            self.partitions = kept.partitions;
            self.basis = Some(Basis::of(&whole.manifest, kept.snapshot));
        }
    }

    /// Forgets the round that is under way, if `manifest` is that of the complete generation.
    pub(super) fn return_to_whole_if_wanted(&mut self, manifest: Option<&Manifest>) {
        if (self.whole.as_ref().zip(manifest)).is_some_and(|(whole, wanted)| whole.is(wanted)) {
            self.return_to_whole();
        }
    }

    /// Marks the segments whose files are missing or short, as after an operator has freed space.
    pub(super) fn mark_missing(&mut self, root: &Path) {
        let mut partitions = std::mem::take(&mut self.partitions);
        // A partition whose temporary directory is gone is dropped, or it would claim the files of
        // its predecessor.
        partitions.retain(|group, holding| {
            let folder = |holding| Folder::of(root, GroupId(*group), holding);
            let kept = self.kept().and_then(|kept| kept.get(group));
            kept.is_none_or(|kept| {
                kept.pieces.is_empty()
                    || kept.incarnation() == holding.incarnation()
                    || folder(kept) != folder(holding)
            })
        });
        for (group, holding) in (self.kept_mut().into_iter().flatten()).chain(&mut partitions) {
            let folder = Folder::of(root, GroupId(*group), holding);
            for piece in &mut holding.pieces {
                piece.is_damaged |= !folder.has(piece);
            }
        }
        self.partitions = partitions;
    }

    /// Marks a segment of [`Self::settled`], so that the next round copies it again.
    pub(super) fn mark_damaged(&mut self, group: u64, start: u64) {
        let incarnation = self.settled().get(&group).map(PartitionRecord::incarnation);
        let mark = |holdings: &mut PartitionRecords| {
            let holding = holdings.get_mut(&group);
            if let Some(holding) =
                holding.filter(|existing| Some(existing.incarnation()) == incarnation)
                && let Some(index) = holding.position(start)
            {
                holding.pieces[index].is_damaged = true;
            }
        };
        self.kept_mut().into_iter().for_each(mark);
        mark(&mut self.partitions);
    }
}

/// The partitions in which `old` has bytes that `new` does not name, and how many.
pub(super) fn surplus(old: &PartitionRecords, new: &PartitionRecords) -> Vec<(u64, u64)> {
    let of_partition = |(group, old): (&u64, &PartitionRecord)| {
        let new = (new.get(group)).filter(|new| new.incarnation() == old.incarnation());
        let of_piece = |piece: &SegmentRecord| {
            let named = new.and_then(|new| Some(new.pieces[new.position(piece.start)?].size));
            piece.size.saturating_sub(named.unwrap_or(0))
        };
        let bytes: u64 = old.pieces.iter().map(of_piece).sum();
        (bytes > 0).then_some((*group, bytes))
    };
    old.iter().filter_map(of_partition).collect()
}
