//! The result of recovering a partition folder: whether the folder is usable, the state in it, and
//! the disk ops (*fixups*) that must run first. The plane opens the replica from this value.

use biplane_journal::{DiskOp, DiskPath, LoadedSuperblock, SuperblockRecord};
use biplane_vsr as vsr;
use biplane_wire::{Message, Op, View};

use super::conversion::FoundConversion;
use super::file_state::{Faults, SegmentManifest};
use super::orphan_folders::Disposal;
use super::prepare_log::RecoveredLog;
use super::scan::BatchId;
use super::tail_log;
use super::torn_folders::TornFolder;
use crate::config::spec::GroupSpec;
use crate::format::checkpoint::Checkpoint;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::gap_runs::GapRuns;
use crate::format::owner::OwnerRecord;
use crate::format::purge_record::Floor;
use crate::format::segments::Segment;
use crate::format::staged::{ProgressLog, StagedSegment};
use crate::format::sums::Sums;
use crate::format::tail_log::Record;

/// The view state that the consensus core of one group has asked to persist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Views {
    /// The revision that created the partition.
    pub(crate) revision: u64,
    pub(crate) view: View,
    pub(crate) log_view: View,
    pub(crate) commit_max: Op,
}

impl Views {
    pub(crate) fn of(revision: u64, record: &SuperblockRecord) -> Self {
        Self {
            revision,
            view: record.view,
            log_view: record.log_view,
            commit_max: record.commit_max,
        }
    }

    /// Returns the input that tells the replica that these views are durable.
    pub(crate) fn persisted_input(self) -> vsr::Input {
        vsr::Input::ViewPersisted {
            view: self.view,
            log_view: self.log_view,
            commit_max: self.commit_max,
        }
    }

    /// Returns `record` with these views in it.
    pub(crate) fn applied_to(self, record: SuperblockRecord) -> SuperblockRecord {
        SuperblockRecord {
            view: self.view,
            log_view: self.log_view,
            commit_max: self.commit_max,
            ..record
        }
    }
}

/// What the plane may do with a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RecoveryOutcome {
    /// There is no folder: the partition is new on this node.
    Absent,
    /// The files are good, or will be after the fixups.
    Usable,
    /// The folder belongs to another incarnation of the partition, or to one of another history. It
    /// is removed or quarantined, and then counts as absent.
    Stale,
    /// The data is damaged. The plane quarantines it under this number, and the replica joins
    /// empty.
    Quarantine { number: u64, reason: String },
    /// The folder cannot be used and must not be touched. Requests are rejected.
    Refused { reason: String },
    /// The folder cannot be read now, which says nothing about its content. It counts as `Refused`
    /// until it can be read.
    Unavailable { reason: String },
}

/// The result of [`recover`](super::recover).
#[derive(Debug)]
pub struct Recovered {
    pub(crate) outcome: RecoveryOutcome,
    pub(crate) superblock: LoadedSuperblock,
    /// The folder's `owner` file, which names its partition's creation and the cluster's history.
    pub(crate) owner: Option<OwnerRecord>,
    /// Whether to remove or to quarantine the folder if its partition is deleted before it opens.
    pub(crate) disposal: Disposal,
    /// The same for a folder whose files name no partition, if the registry shows later that it is
    /// not this partition's. *Foreign* here means only that.
    pub(crate) disposal_if_foreign: Option<Disposal>,
    /// The view state from a shared file, if it is later than the superblock's.
    pub(crate) views: Option<Views>,
    pub(crate) segments: Vec<Segment>,
    pub(crate) sums: Sums,
    /// The segments that an interrupted state transfer has pulled.
    pub(crate) staged: Vec<StagedSegment>,
    /// That transfer's record of how much of each segment is synced.
    pub(crate) progress_log: ProgressLog,
    /// The runs of consecutive gap batches in the segments.
    pub(crate) gap_runs: GapRuns,
    /// Whether `segments.table` should list the gap runs, and does not.
    pub(crate) lacks_gap_runs: bool,
    /// The base offsets and checksums of the last batches on disk, ascending.
    pub(crate) batch_ids: Vec<BatchId>,
    /// The consumer offsets as their files have them.
    pub(crate) offsets: Vec<(ConsumerKey, u64)>,
    /// The purge generation of the files.
    pub(crate) purge_generation: u64,
    /// Whether that generation is above the one in metadata, and no checksum confirms it.
    pub(crate) is_generation_unverified: bool,
    /// The generation and op of the last purge.
    pub(crate) purge_floor: Option<Floor>,
    /// Whether `purge.floor` says that this purge has finished.
    pub(super) is_purge_finished: bool,
    pub(crate) log: RecoveredLog,
    pub(crate) conversion: FoundConversion,
    /// Whether an install was interrupted. Parts of both the old and the new state may be missing.
    pub(crate) is_install_unfinished: bool,
    /// The checkpoint at which a replica without a prepare log restarts, or `None` if it has no
    /// position.
    pub(crate) checkpoint: Option<Checkpoint>,
    /// The length of the `checkpoints` file after the fixups, or `None` in a folder from an older
    /// release.
    pub(crate) checkpoints_len: Option<u64>,
    /// Offsets below this one may have been assigned, although no file in the folder says so.
    pub(crate) offset_floor: u64,
    /// Partitions created up to this topology revision may have run here before the node lost its
    /// data. It is the node's value from when this recovery began.
    pub(crate) data_loss_revision: Option<u64>,
    /// How often the node had replaced a lost folder of the partition when it created this one. It
    /// is stored in the file `refills`.
    pub(crate) folder_replacements: u64,
    /// The content of the file `receipts`, which stores the sessions' receipts.
    pub(crate) receipts: Vec<u8>,
    /// The disk ops that must run, in order, before the replica starts.
    pub(crate) fixups: Vec<DiskOp>,
    /// The disk ops that remove the kept commits, or the checkpoints of a converted folder. They
    /// run after all others, so that a crash cannot hide a loss before it is recorded.
    pub(crate) last_fixups: Vec<DiskOp>,
    /// The writes among the fixups that apply the kept commits.
    pub(crate) kept_commits: Vec<DiskOp>,
    /// The file of the kept commits, if it shows that acknowledged writes may be lost.
    pub(crate) lost_commits: Option<DiskPath>,
    /// Why some files or bytes are quarantined.
    pub(crate) quarantine_reason: Option<String>,
    /// The quarantine folders that contain only what followed a torn write.
    pub(crate) torn_folders: Vec<TornFolder>,
    pub(crate) manifest: SegmentManifest,
    /// The known and the suspected damage.
    pub(crate) faults: Faults,
    /// Whether `segments.table` lists other offset files than the folder has.
    pub(crate) has_outdated_offset_list: bool,
    /// The deleted consumer offsets whose file remains under another name, as a tombstone, until
    /// `segments.table` no longer lists it.
    pub(crate) tombstones: Vec<ConsumerKey>,
    /// Whether the files have all writes of the last process, synced or not, because the operating
    /// system's page cache has survived.
    pub(super) page_cache_survived: bool,
    /// Damaged or missing files that may have cost data.
    pub(crate) lost_files: Vec<&'static str>,
    /// Damaged or missing files whose content other files have too.
    pub(crate) redundant_files: Vec<&'static str>,
    /// Damaged files that the fixups replace.
    pub(crate) damaged_files: Vec<String>,
    /// Whether the fixups drop index entries that are wrong, and not merely unwritten, of the
    /// segment in which the synced data ends (`manifest.synced`).
    pub(super) has_wrong_index_entries: bool,
    /// The page cache through which `segments.end` was last written, or 0 if that is not recorded.
    pub(crate) writer_page_cache_id: u64,
    /// Whether the superblock or the prepare log is discarded, which makes the replica amnesic. The
    /// segments stay.
    pub(crate) is_amnesic: bool,
    /// On a single node: messages were written at least up to this offset, and are gone.
    pub(crate) lost_messages_end: Option<u64>,
    /// On a single node: the first offset from which polls skip messages that were lost in a power
    /// cut.
    pub(crate) skipped_from: Option<u64>,
}

impl Recovered {
    pub(crate) fn empty(outcome: RecoveryOutcome) -> Self {
        Self {
            outcome,
            superblock: LoadedSuperblock {
                record: None,
                sequence: 0,
            },
            owner: None,
            disposal: Disposal::Remove,
            disposal_if_foreign: None,
            views: None,
            segments: Vec::new(),
            sums: Sums::default(),
            staged: Vec::new(),
            progress_log: ProgressLog::default(),
            gap_runs: GapRuns::default(),
            lacks_gap_runs: false,
            batch_ids: Vec::new(),
            offsets: Vec::new(),
            purge_generation: 0,
            is_generation_unverified: false,
            purge_floor: None,
            is_purge_finished: false,
            log: RecoveredLog::default(),
            conversion: FoundConversion::None,
            is_install_unfinished: false,
            // A replica without files has acknowledged nothing, so it has forgotten nothing.
            checkpoint: Some(Checkpoint {
                is_member: true,
                ..Checkpoint::default()
            }),
            checkpoints_len: Some(0),
            offset_floor: 0,
            data_loss_revision: None,
            folder_replacements: 0,
            receipts: Vec::new(),
            fixups: Vec::new(),
            last_fixups: Vec::new(),
            kept_commits: Vec::new(),
            lost_commits: None,
            quarantine_reason: None,
            torn_folders: Vec::new(),
            manifest: SegmentManifest::new(),
            faults: Faults::default(),
            has_outdated_offset_list: false,
            tombstones: Vec::new(),
            page_cache_survived: false,
            lost_files: Vec::new(),
            redundant_files: Vec::new(),
            damaged_files: Vec::new(),
            has_wrong_index_entries: false,
            writer_page_cache_id: 0,
            is_amnesic: false,
            lost_messages_end: None,
            skipped_from: None,
        }
    }

    /// Returns `spec` with the durability of the replica that opens this folder.
    pub(crate) fn replica_spec(&self, spec: GroupSpec) -> GroupSpec {
        let is_kept = self.outcome == RecoveryOutcome::Usable;
        spec.of_folder(self.conversion.record().filter(|_| is_kept))
    }

    /// Adds a reason to the report of what is quarantined.
    pub(super) fn add_quarantine_reason(&mut self, reason: String) {
        self.quarantine_reason = Some(match self.quarantine_reason.take() {
            Some(before) => format!("{before}; {reason}"),
            None => reason,
        });
    }

    /// Records that any number of acknowledged messages may have followed the last segment.
    pub(crate) fn lose_commits(&mut self, evidence: DiskPath) {
        let end = self.segments.last().map_or(0, |segment| segment.next);
        self.lost_messages_end = self.lost_messages_end.max(Some(end));
        self.skipped_from.get_or_insert(end);
        self.lost_commits = Some(evidence);
    }

    /// Whether the log of the last view is gone with its files.
    pub(crate) fn has_lost_log(&self) -> bool {
        self.is_amnesic || matches!(self.outcome, RecoveryOutcome::Quarantine { .. })
    }

    /// Returns the op up to which the prepare log need not be applied again: the files have the
    /// effects of those ops, or a purge has discarded them.
    pub(crate) fn applied_op(&self) -> Op {
        let recorded = self.superblock.record.map(|record| record.checkpoint_op);
        let purged = self.purge_floor.map(|floor| floor.op);
        recorded.max(purged).unwrap_or_default()
    }

    /// Whether the prepare log has lost a record whose effect the other files lack.
    pub(crate) fn has_damaged_prepares(&self) -> bool {
        let mut entries = self.log.entries().into_iter();
        entries.any(|entry| matches!(entry, vsr::LogEntry::Damaged(op) if op > self.applied_op()))
    }

    /// Returns the prepares above the applied op: those in the prepare log, and those that the last
    /// graceful stop wrote from memory into the checkpoint.
    pub(crate) fn unapplied(&self, applied: Op) -> impl Iterator<Item = &Message> {
        let saved = self.checkpoint.iter().flat_map(|it| &it.prepares);
        self.log.prepares_above(applied).chain(saved)
    }

    /// Returns those of the partition's tail log `records` that continue the checkpoint. If there
    /// are any, the replica has run since the checkpoint. What a graceful stop wrote into it is
    /// then outdated: the unapplied prepares, and the claim that the replica is still a member.
    pub(crate) fn records_to_replay(&mut self, records: &[Record]) -> Vec<Record> {
        let Some(checkpoint) = &mut self.checkpoint else {
            return Vec::new();
        };
        let chain = tail_log::continuing(checkpoint, records);
        if !chain.is_empty() {
            checkpoint.prepares.clear();
            checkpoint.is_member = false;
        }
        chain
    }

    /// Returns the consumer offsets. It prefers those of the checkpoint, if the `checkpoints` file
    /// has one, because the offset files may be ahead of it or behind it.
    pub(crate) fn committed_offsets(&self) -> Vec<(ConsumerKey, u64)> {
        match self
            .checkpoint
            .as_ref()
            .filter(|_| self.checkpoints_len > Some(0))
        {
            Some(checkpoint) => checkpoint.consumer_offsets.clone().into_iter().collect(),
            None => {
                let has_messages = self.segments.last().is_some_and(|segment| segment.next > 0);
                let mut offsets = self.offsets.clone();
                // A partition that has never had a message cannot have a last-read offset. Other
                // kinds, such as external offsets, stay.
                offsets
                    .retain(|(key, offset)| has_messages || key.clamp_to_end(*offset, 0).is_some());
                offsets
            }
        }
    }

    /// Returns why the folder cannot be used, or why a part of it is quarantined.
    pub fn refusal(&self) -> Option<&str> {
        match &self.outcome {
            RecoveryOutcome::Quarantine { reason, .. }
            | RecoveryOutcome::Refused { reason }
            | RecoveryOutcome::Unavailable { reason } => Some(reason),
            RecoveryOutcome::Absent | RecoveryOutcome::Usable | RecoveryOutcome::Stale => {
                self.quarantine_reason.as_deref()
            }
        }
    }
}
