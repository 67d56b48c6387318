//! The steps that install a transferred partition, in the order in which they must become durable
//! (chapter 04 section 3.11).
//!
//! The order makes a crash after any step safe:
//!
//! - The superblock records the next offset (the *offset frontier*) before any message is deleted,
//!   so no offset is assigned twice.
//! - Old segments are deleted before new ones are renamed into place, so the two sets never mix.
//! - Index files are renamed before log files, because recovery finds a segment by its log file.
//! - Log files are renamed in ascending order, so a crash leaves a prefix without a gap.

use biplane_wire::{Checksum, Op};

use super::partition::{FrontierWrite, PartitionInstall};

/// One step of an install. Each must be durable before the next begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstallStep {
    /// Write the replacing offset files under staging names.
    StageOffsets,
    /// Drain the partition's prepare log and move it to a backup.
    BackUpPrepareLog,
    /// Write the superblock with the new offset frontier.
    WriteFrontier(FrontierWrite),
    /// Delete the old segments, oldest first; sync the directory.
    RemoveSegments,
    /// Delete staging files that do not belong to this install.
    SweepStaging,
    /// Rename all staged indexes; sync the directory.
    RenameIndexes,
    /// Rename one staged log; sync the directory.
    RenameLog {
        /// Offset of its first message.
        base_offset: u64,
    },
    /// Open the segments; where there is none, create an empty one at this offset.
    OpenSegments {
        /// Offset of the next message.
        next_offset: u64,
    },
    /// Drop the log in memory, the prepares kept for repair, and the consumer offsets.
    ClearMemory,
    /// Delete offset files that are not listed and write those that are, each clamped by
    /// [`PartitionInstall::clamp`]; sync the directory.
    ReplaceOffsets,
    /// Publish the next offset and the statistics.
    PublishCounters {
        /// Offset of the next message.
        next_offset: u64,
    },
    /// Install the deduplication window.
    InstallDedup,
    /// Record the purge generation.
    WritePurgeGeneration(u64),
    /// Let the prepare log start with the checkpoint prepare.
    ResetPrepareLog,
    /// Set the replica's applied op, commit point and head. The head may move down, because the ops
    /// above it belong to the replaced log.
    SetPoints {
        /// The applied point becomes at least this, and the head exactly this.
        commit_op: Op,
        /// The known commit point becomes at least this.
        commit_max: Op,
        /// Identity of the prepare at `commit_op`; `None` when it is not known, and the parent
        /// of the next prepare is not compared.
        prepare_checksum: Option<Checksum>,
    },
    /// Write the superblock once more.
    WriteSuperblock,
    /// Remove the backup of the prepare log.
    RemoveBackup,
}

/// What the host must do when a step fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterFailure {
    /// Nothing has been deleted yet, so abandon this install.
    GiveUp,
    /// The old segments may be partly deleted. Empty the partition at the offered offset frontier,
    /// and transfer it again.
    ConvergeEmpty,
    /// Data that was acknowledged as persisted may be deleted, so take the partition out of
    /// service.
    Fence,
}

impl PartitionInstall {
    /// Returns the partition's applied op after the install.
    #[must_use]
    pub fn commit_op(&self) -> Op {
        self.commit_op
    }

    /// Returns the offset of the next message after the install.
    #[must_use]
    pub fn next_offset(&self) -> u64 {
        self.next_offset
    }

    /// Limits a consumer offset to that of the last message. Returns `None` if the partition has
    /// never had a message.
    #[must_use]
    pub fn clamp(&self, offset: u64) -> Option<u64> {
        self.next_offset.checked_sub(1).map(|last| offset.min(last))
    }

    /// The steps, in order. After them the stage becomes Idle, the committed ops are applied, and
    /// the tail is repaired from the serving peer.
    #[must_use]
    pub fn steps(&self) -> Vec<InstallStep> {
        let next_offset = self.next_offset;
        let mut steps = vec![InstallStep::StageOffsets];
        if self.persisted {
            steps.push(InstallStep::BackUpPrepareLog);
        }
        steps.push(InstallStep::WriteFrontier(self.frontier));
        steps.push(InstallStep::RemoveSegments);
        steps.push(InstallStep::SweepStaging);
        steps.push(InstallStep::RenameIndexes);
        let logs = self.bases.iter();
        steps.extend(logs.map(|base| InstallStep::RenameLog { base_offset: *base }));
        steps.push(InstallStep::OpenSegments { next_offset });
        steps.push(InstallStep::ClearMemory);
        steps.push(InstallStep::ReplaceOffsets);
        steps.push(InstallStep::PublishCounters { next_offset });
        steps.push(InstallStep::InstallDedup);
        steps.extend(self.purge_generation.map(InstallStep::WritePurgeGeneration));
        if self.persisted {
            steps.push(InstallStep::ResetPrepareLog);
        }
        steps.push(InstallStep::SetPoints {
            commit_op: self.commit_op,
            commit_max: self.commit_max,
            prepare_checksum: self.prepare_checksum,
        });
        steps.push(InstallStep::WriteSuperblock);
        if self.persisted {
            steps.push(InstallStep::RemoveBackup);
        }
        steps
    }

    /// What to do when `step` fails.
    #[must_use]
    pub fn after_failure(&self, step: &InstallStep) -> AfterFailure {
        match step {
            InstallStep::StageOffsets
            | InstallStep::BackUpPrepareLog
            | InstallStep::WriteFrontier(_) => AfterFailure::GiveUp,
            _ if self.persisted => AfterFailure::Fence,
            _ => AfterFailure::ConvergeEmpty,
        }
    }
}
