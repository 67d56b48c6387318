//! What recovery found in a folder, and what may be done with it.

use biplane_journal::{DiskOp, LoadedSuperblock};
use biplane_wire::Op;

use crate::consumer_offsets::ConsumerKey;
use crate::prepare_log::RecoveredLog;
use crate::purge_record::Floor;
use crate::scan::BatchMark;
use crate::segments::Segment;
use crate::shared_views::Views;

/// What may be done with a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Nothing is there: the partition is new here.
    Absent,
    /// The files are good, or were brought in order by the repairs.
    Usable,
    /// It belongs to an earlier partition of the same ids: remove it, then as absent.
    Stale,
    /// Its data is damaged: set it aside under this number and join without any.
    SetAside { number: u64, reason: String },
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
    pub(crate) fn bare(verdict: Verdict) -> Self {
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
            Verdict::SetAside { reason, .. } | Verdict::Refused { reason } => Some(reason),
            Verdict::Absent | Verdict::Usable | Verdict::Stale => self.cut.as_deref(),
        }
    }
}
