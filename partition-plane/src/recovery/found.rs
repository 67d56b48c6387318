//! What recovery found in a folder, and what may be done with it.

use biplane_journal::{DiskOp, LoadedSuperblock, SuperblockRecord};
use biplane_vsr as vsr;
use biplane_wire::{Op, View};

use super::prepare_log::RecoveredLog;
use super::scan::BatchMark;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::purge_record::Floor;
use crate::format::segments::Segment;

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
    /// It belongs to an earlier partition of the same ids: remove it, then as absent.
    Stale,
    /// Its data is damaged: quarantine it under this number and join without any.
    Quarantine { number: u64, reason: String },
    /// It cannot be used and must not be touched: requests are refused.
    Refused { reason: String },
}

/// The result of [`recover`](super::recover).
#[derive(Debug)]
pub struct Recovered {
    pub(crate) verdict: Verdict,
    pub(crate) superblock: LoadedSuperblock,
    /// Later views than the superblock has.
    pub(crate) views: Option<Views>,
    pub(crate) segments: Vec<Segment>,
    /// The last batches on disk, ascending.
    pub(crate) marks: Vec<BatchMark>,
    pub(crate) offsets: Vec<(ConsumerKey, u64)>,
    pub(crate) applied_generation: u64,
    /// Where the last purge was.
    pub(crate) purged: Option<Floor>,
    pub(crate) log: RecoveredLog,
    /// Transferred state was taking the place of what was: some of both may be missing.
    pub(crate) is_partial: bool,
    /// The replica restarts in place, within this process.
    pub(crate) is_restart: bool,
    /// The messages are known to differ from the group's.
    pub(crate) is_diverged: bool,
    /// Offsets below this one may have been given out, although no file says so.
    pub(crate) offset_floor: u64,
    /// The refilled revision when the open began, if that was earlier than now.
    pub(crate) refilled_revision: Option<u64>,
    pub(crate) repairs: Vec<DiskOp>,
    /// Why data behind a damaged place was given up.
    pub(crate) cut: Option<String>,
}

impl Recovered {
    pub(crate) fn empty(verdict: Verdict) -> Self {
        Self {
            verdict,
            superblock: LoadedSuperblock {
                record: None,
                sequence: 0,
            },
            views: None,
            segments: Vec::new(),
            marks: Vec::new(),
            offsets: Vec::new(),
            applied_generation: 0,
            purged: None,
            log: RecoveredLog::default(),
            is_partial: false,
            is_restart: false,
            is_diverged: false,
            offset_floor: 0,
            refilled_revision: None,
            repairs: Vec::new(),
            cut: None,
        }
    }

    /// The op through which nothing of the prepare log has to be applied again: its effects are in
    /// files, or a purge took them back.
    pub(crate) fn applied(&self) -> Op {
        let recorded = self.superblock.record.map(|record| record.checkpoint_op);
        let purged = self.purged.map(|floor| floor.op);
        recorded.max(purged).unwrap_or_default()
    }

    /// Why the folder cannot be used, if it cannot.
    pub fn refusal(&self) -> Option<&str> {
        match &self.verdict {
            Verdict::Quarantine { reason, .. } | Verdict::Refused { reason } => Some(reason),
            Verdict::Absent | Verdict::Usable | Verdict::Stale => self.cut.as_deref(),
        }
    }
}
