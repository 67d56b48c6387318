//! What recovery found in a folder, and what may be done with it.

use biplane_journal::{DiskOp, LoadedSuperblock, SuperblockRecord};
use biplane_vsr as vsr;
use biplane_wire::{Message, Op, View};

use super::fenced::TornFolder;
use super::ledger::{Faults, Ledger};
use super::prepare_log::RecoveredLog;
use super::scan::BatchMark;
use super::strays::Fate;
use super::tail;
use crate::format::checkpoint::Checkpoint;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::gap_runs::GapRuns;
use crate::format::owner::Owner;
use crate::format::purge_record::Floor;
use crate::format::segments::Segment;
use crate::format::staged::{Notes, Staged};
use crate::format::sums::Sums;
use crate::format::tail::Record;

/// What the consensus core of one group asked to have persisted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Views {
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

    /// What the replica is told when they are durable.
    pub(crate) fn persisted(self) -> vsr::Input {
        vsr::Input::ViewPersisted {
            view: self.view,
            log_view: self.log_view,
            commit_max: self.commit_max,
        }
    }

    /// `record` with these views in it.
    pub(crate) fn over(self, record: SuperblockRecord) -> SuperblockRecord {
        SuperblockRecord {
            view: self.view,
            log_view: self.log_view,
            commit_max: self.commit_max,
            ..record
        }
    }
}

/// What may be done with a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Nothing is there: the partition is new here.
    Absent,
    /// The files are good, or were brought in order by the repairs.
    Usable,
    /// It belongs to another partition of the same ids: it goes, then as absent.
    Stale,
    /// Its data is damaged: quarantine it under this number and join without any.
    Quarantine { number: u64, reason: String },
    /// It cannot be used and must not be touched: requests are refused.
    Refused { reason: String },
    /// It cannot be read now, which says nothing of its content: as refused, until it can.
    Unavailable { reason: String },
}

/// The result of [`recover`](super::recover).
#[derive(Debug)]
pub struct Recovered {
    pub(crate) verdict: Verdict,
    pub(crate) superblock: LoadedSuperblock,
    pub(crate) owner: Option<Owner>,
    /// Of the folder, should its partition be deleted before it opens.
    pub(crate) fate: Fate,
    /// Of a folder that names no partition, should it turn out to be another one's.
    pub(crate) fate_if_foreign: Option<Fate>,
    /// Later views than the superblock has.
    pub(crate) views: Option<Views>,
    pub(crate) segments: Vec<Segment>,
    pub(crate) sums: Sums,
    /// What an interrupted transfer has pulled.
    pub(crate) staged: Vec<Staged>,
    pub(crate) staged_notes: Notes,
    pub(crate) gap_runs: GapRuns,
    /// The table should list those, and does not.
    pub(crate) lacks_gap_runs: bool,
    /// The last batches on disk, ascending.
    pub(crate) marks: Vec<BatchMark>,
    pub(crate) offsets: Vec<(ConsumerKey, u64)>,
    pub(crate) applied_generation: u64,
    /// No checksum backs that generation, and it is above the one in metadata.
    pub(crate) is_generation_in_doubt: bool,
    /// Where the last purge was.
    pub(crate) purged: Option<Floor>,
    /// `purge.floor` says that this purge has finished.
    pub(super) is_purge_finished: bool,
    pub(crate) log: RecoveredLog,
    /// Transferred state was taking the place of what was: some of both may be missing.
    pub(crate) is_partial: bool,
    /// Where a replica whose log is in memory restarts; `None` without a position.
    pub(crate) checkpoint: Option<Checkpoint>,
    /// The bytes of its file that stay.
    /// `None` in a folder of an older release.
    pub(crate) checkpoints_len: Option<u64>,
    /// Offsets below this one may have been given out, although no file says so.
    pub(crate) offset_floor: u64,
    /// The refilled revision when the open began, if that was earlier than now.
    pub(crate) refilled_revision: Option<u64>,
    /// The number in its file `refills`.
    pub(crate) refills: u64,
    /// The bytes of its file `receipts`.
    pub(crate) receipts: Vec<u8>,
    pub(crate) repairs: Vec<DiskOp>,
    /// Why some files or bytes are quarantined.
    pub(crate) cut: Option<String>,
    pub(crate) torn_folders: Vec<TornFolder>,
    pub(crate) ledger: Ledger,
    pub(crate) faults: Faults,
    /// The table does not list the offset files that the folder has.
    pub(crate) has_outdated_keys: bool,
    /// The deleted consumer offsets that have left a tombstone.
    pub(crate) tombstones: Vec<ConsumerKey>,
    /// The last process was only killed: the files have all that it wrote, synced or not.
    pub(super) has_all_writes: bool,
    /// Damaged or missing files that may have cost data.
    pub(crate) lost_files: Vec<&'static str>,
    /// Damaged or missing files whose content other files have too.
    pub(crate) redundant_files: Vec<&'static str>,
    /// Damaged files that the repairs replace.
    pub(crate) damaged_files: Vec<String>,
    /// The start drops index entries of the synced segment that are wrong, and not merely blank.
    pub(super) drops_wrong_entries: bool,
    /// The superblock or the prepare log is given up. The segments stay.
    pub(crate) has_forgotten: bool,
    /// Without peers: messages were written, at least up to this offset, and are gone.
    pub(crate) lost_through: Option<u64>,
    /// Without peers: from this offset on, polls skip messages that a power cut took.
    pub(crate) skipped: Option<u64>,
}

impl Recovered {
    pub(crate) fn empty(verdict: Verdict) -> Self {
        Self {
            verdict,
            superblock: LoadedSuperblock {
                record: None,
                sequence: 0,
            },
            owner: None,
            fate: Fate::Remove,
            fate_if_foreign: None,
            views: None,
            segments: Vec::new(),
            sums: Sums::default(),
            staged: Vec::new(),
            staged_notes: Notes::default(),
            gap_runs: GapRuns::default(),
            lacks_gap_runs: false,
            marks: Vec::new(),
            offsets: Vec::new(),
            applied_generation: 0,
            is_generation_in_doubt: false,
            purged: None,
            is_purge_finished: false,
            log: RecoveredLog::default(),
            is_partial: false,
            // Nothing was acknowledged without files.
            checkpoint: Some(Checkpoint {
                is_member: true,
                ..Checkpoint::default()
            }),
            checkpoints_len: Some(0),
            offset_floor: 0,
            refilled_revision: None,
            refills: 0,
            receipts: Vec::new(),
            repairs: Vec::new(),
            cut: None,
            torn_folders: Vec::new(),
            ledger: Ledger::new(),
            faults: Faults::default(),
            has_outdated_keys: false,
            tombstones: Vec::new(),
            has_all_writes: false,
            lost_files: Vec::new(),
            redundant_files: Vec::new(),
            damaged_files: Vec::new(),
            drops_wrong_entries: false,
            has_forgotten: false,
            lost_through: None,
            skipped: None,
        }
    }

    /// Adds to what is reported as quarantined.
    pub(super) fn note(&mut self, reason: String) {
        self.cut = Some(match self.cut.take() {
            Some(before) => format!("{before}; {reason}"),
            None => reason,
        });
    }

    /// Whether the log of the last view is gone with its files.
    pub(crate) fn has_lost_log(&self) -> bool {
        self.has_forgotten || matches!(self.verdict, Verdict::Quarantine { .. })
    }

    /// The op through which nothing of the prepare log has to be applied again: its effects are in
    /// files, or a purge took them back.
    pub(crate) fn applied(&self) -> Op {
        let recorded = self.superblock.record.map(|record| record.checkpoint_op);
        let purged = self.purged.map(|floor| floor.op);
        recorded.max(purged).unwrap_or_default()
    }

    /// Whether the prepare log has lost a record whose effect the other files lack.
    pub(crate) fn has_damaged_prepares(&self) -> bool {
        let mut entries = self.log.entries().into_iter();
        entries.any(|entry| matches!(entry, vsr::LogEntry::Damaged(op) if op > self.applied()))
    }

    /// The prepares above the applied op, from the prepare log or from the last stop.
    pub(crate) fn unapplied(&self, applied: Op) -> impl Iterator<Item = &Message> {
        let saved = self.checkpoint.iter().flat_map(|it| &it.prepares);
        self.log.prepares_above(applied).chain(saved)
    }

    /// Those of the partition's `records` that continue the checkpoint. With any, the replica has
    /// run since the stop that the checkpoint may tell of.
    pub(crate) fn continue_with(&mut self, records: &[Record]) -> Vec<Record> {
        let Some(checkpoint) = &mut self.checkpoint else {
            return Vec::new();
        };
        let chain = tail::continuing(checkpoint, records);
        if !chain.is_empty() {
            checkpoint.prepares.clear();
            checkpoint.is_member = false;
        }
        chain
    }

    /// The consumer offsets: those of a checkpoint, since their files may be ahead of it or behind.
    pub(crate) fn committed_offsets(&self) -> Vec<(ConsumerKey, u64)> {
        match self
            .checkpoint
            .as_ref()
            .filter(|_| self.checkpoints_len > Some(0))
        {
            Some(checkpoint) => checkpoint.offsets.clone().into_iter().collect(),
            None => {
                let has_messages = self.segments.last().is_some_and(|segment| segment.next > 0);
                let mut offsets = self.offsets.clone();
                offsets.retain(|(key, offset)| has_messages || key.within(*offset, 0).is_some());
                offsets
            }
        }
    }

    /// Why the folder cannot be used, if it cannot.
    pub fn refusal(&self) -> Option<&str> {
        match &self.verdict {
            Verdict::Quarantine { reason, .. }
            | Verdict::Refused { reason }
            | Verdict::Unavailable { reason } => Some(reason),
            Verdict::Absent | Verdict::Usable | Verdict::Stale => self.cut.as_deref(),
        }
    }
}
