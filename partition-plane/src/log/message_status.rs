//! Tracks whether the messages that a replica has stored match its group's log.
//!
//! They may not after an interrupted state transfer, or after the group has lost ops that this
//! replica had applied. Elections and state transfers must then not rely on them.

use crate::format::batch::BatchHeader;
use crate::recovery::scan::BatchId;

/// What elections and state transfers have shown about the stored messages. The two flags are
/// independent.
#[derive(Debug, Default)]
pub(crate) struct StoredMessageStatus {
    is_incomplete: bool,
    is_diverged: bool,
}

impl StoredMessageStatus {
    /// Returns the status at a start. `is_incomplete` says that an install was interrupted.
    pub(crate) fn recovered(is_incomplete: bool) -> Self {
        Self {
            is_incomplete,
            ..Self::default()
        }
    }

    /// Whether the install of a state transfer was interrupted, so that only some messages are
    /// here.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Whether the messages differ from the group's. A state transfer then quarantines the segments
    /// that it replaces.
    pub(crate) fn is_diverged(&self) -> bool {
        self.is_diverged
    }

    /// Records that the replica is detached: its messages are no longer the result of the log that
    /// it follows.
    pub(crate) fn on_detached(&mut self, is_diverged: bool) {
        self.is_diverged = is_diverged;
    }

    /// Records that the replica is no longer detached, and now treats its messages as the state at
    /// op 0.
    pub(crate) fn on_attached_at_op_zero(&mut self) {
        self.is_diverged = false;
    }

    /// Records that the messages are the group's, after an election or a complete state transfer.
    pub(crate) fn set_matches_log(&mut self) {
        self.is_incomplete = false;
        self.is_diverged = false;
    }
}

/// Whether committed batches may repeat batches that the segments already have. After a restart or
/// a state transfer, the segments may contain the batches of ops that have yet to commit again, and
/// those must not be stored twice.
#[derive(Debug)]
pub(crate) enum SegmentOverlap {
    /// There is no overlap, or no longer: every batch that commits must be new.
    Ended,
    /// Batches may repeat. These are the base offsets and checksums of the last batches on disk,
    /// which a repeated batch must match.
    Possible(Vec<BatchId>),
}

impl SegmentOverlap {
    pub(super) fn has_ended(&self) -> bool {
        matches!(self, Self::Ended)
    }

    /// Whether a committed batch below the end of the segments may equal the stored one.
    pub(super) fn may_repeat_stored(&self, batch: &BatchHeader) -> bool {
        let Self::Possible(batch_ids) = self else {
            return false;
        };
        match batch_ids.binary_search_by_key(&batch.base_offset, |batch_id| batch_id.0) {
            Ok(at) => batch_ids[at].1 == batch.checksum,
            // Batches before the first recorded one cannot be compared, so they pass.
            Err(0) => batch_ids
                .first()
                .is_none_or(|first| first.0 >= batch.meta().next_offset()),
            Err(_) => false,
        }
    }
}
