//! Tells torn writes from damage, and plans their removal at startup.
//!
//! The removed bytes are quarantined, unless an operator could get nothing out of them: each
//! quarantine folder costs a warning at every start.

use std::ops::Range;

use super::error::Unreadable;
use super::segment_list::SyncEvidence;
use super::{Folder, Recovered, scan};
use crate::format::batch::{self, BatchError, BatchHeader};
use crate::format::paths;
use crate::format::removal::RemovalReason;
use crate::format::segments;

/// The location of a defect: the start of its segment, its bytes, and its first offset.
type DefectLocation = (u64, Range<u64>, u64);

impl Folder<'_> {
    /// Whether a defect in bytes that are not recorded as synced is a torn write.
    pub(super) fn is_torn(
        &self,
        (start, bytes, offset): &DefectLocation,
        following: Option<u64>,
        evidence: &SyncEvidence,
        found: &Recovered,
    ) -> Result<bool, Unreadable> {
        // A segment with a successor was synced, and cutting it would destroy later prepares.
        if following.is_some() && found.log.referenced_end() > Some((*start, bytes.start)) {
            return Ok(false);
        }
        if found.is_install_unfinished
            || evidence.is_logged(*offset)
            || self.is_unacknowledged(*offset, evidence)
        {
            return Ok(true);
        }
        if !evidence.exists && following.is_some() {
            // Without `segments.end`, a full segment was synced before the next one received
            // anything. So a defect before the last segment is damage.
            return Ok(false);
        }
        let path = self.paths.log(*start);
        Ok(evidence.exists && !evidence.page_cache_survived
            || scan::looks_unwritten(self.disk, &path, bytes, false)?)
    }

    /// Whether no message from `offset` on was acknowledged or polled. A single node with a
    /// `persisted` policy syncs `segments.end` before it does either.
    pub(super) fn is_unacknowledged(&self, offset: u64, evidence: &SyncEvidence) -> bool {
        self.node.replica_count == 1
            && self.spec.options.needs_prepare_log()
            && evidence
                .end
                .as_ref()
                .is_some_and(|end| end.written <= offset)
    }

    /// Plans to truncate a segment at a defect. If `is_last`, the defect may be an ordinary
    /// incomplete last write, which is not reported.
    pub(super) fn truncate_at_defect(
        &self,
        defect @ (start, bytes, offset): &DefectLocation,
        is_last: bool,
        evidence: &SyncEvidence,
        found: &mut Recovered,
    ) -> Result<(), Unreadable> {
        let path = self.paths.log(*start);
        let is_logged = evidence.is_logged(*offset);
        // The renames of an install share one sync, so a power cut may preserve only later ones.
        let [staged, _] = self.paths.staged(*offset);
        let is_rename_lost =
            found.is_install_unfinished && bytes.is_empty() && self.disk.len(&staged)?.is_some();
        let is_expected =
            is_rename_lost || is_last && scan::looks_unwritten(self.disk, &path, bytes, true)?;
        if !is_expected && !is_logged && !self.is_unacknowledged(*offset, evidence) {
            found.add_quarantine_reason(format!("segment {start} is cut at offset {offset}"));
            // The replica may have acknowledged these messages as durable, so it becomes amnesic.
            found.is_amnesic |=
                self.node.replica_count > 1 && self.spec.options.needs_prepare_log();
        }
        if self.node.replica_count == 1 && evidence.end.is_none() && !self.has_no_index(*start)? {
            found.lost_messages_end = Some(*offset);
        }
        if !bytes.is_empty() {
            let has_no_value = is_logged
                || self.needs_no_copy(*offset, evidence)?
                || is_expected && self.is_interrupted_write(defect, evidence)?;
            if !has_no_value {
                self.quarantine_copy(path.name(), bytes.clone(), found)?;
            } else {
                // No other node may have a better copy of a damaged placed batch.
                for it in Vec::from_iter(found.log.damaged_batches(found.applied_op())) {
                    if it.file == path.name() && bytes.contains(&it.bytes.start) {
                        self.quarantine_copy(&it.file, it.bytes, found)?;
                    }
                }
            }
            // The placed batches that the log refers to stay, as the segment's tail.
            let referenced = found.log.referenced_end().filter(|it| it.0 == *start);
            let len = referenced.map_or(bytes.start, |(_, end)| end.max(bytes.start));
            if len < bytes.end {
                let group = self.spec.group;
                tracing::info!(%group, %path, len, "truncating a torn write");
                found.fixups.push(RemovalReason::Torn.truncate(path, len));
            }
        }
        Ok(())
    }

    /// Plans to take away the segments that follow a torn write. The newest goes first, so that a
    /// crash in between leaves contiguous segments.
    pub(super) fn remove_torn_segments(
        &self,
        starts: &[u64],
        evidence: &SyncEvidence,
        found: &mut Recovered,
    ) -> Result<(), Unreadable> {
        let newest_first = starts.iter().rev();
        if let Some(first) = starts.first()
            && self.needs_no_copy(*first, evidence)?
        {
            let remove = |start: &u64| RemovalReason::Torn.remove_segment(&self.paths, *start);
            found.fixups.extend(newest_first.flat_map(remove));
            found.fixups.push(self.paths.sync_dir());
            return Ok(());
        }
        let names = |start: &u64| [segments::log_name(*start), segments::index_name(*start)];
        Ok(self.quarantine(RemovalReason::Torn, newest_first.flat_map(names), found)?)
    }

    /// Whether it is certain that no message from `offset` on was acknowledged. Beside kept commits
    /// it is not, because they may have lost a later record of `segments.end`.
    fn needs_no_copy(&self, offset: u64, evidence: &SyncEvidence) -> Result<bool, Unreadable> {
        let [flag, _] = paths::kept_commits(self.paths.dir());
        Ok(self.is_unacknowledged(offset, evidence) && self.disk.len(&flag)?.is_none())
    }

    /// Whether the bytes are only the beginning of one batch, whose write has never been recorded
    /// as complete. A kill during a large write leaves that.
    fn is_interrupted_write(
        &self,
        (start, bytes, offset): &DefectLocation,
        evidence: &SyncEvidence,
    ) -> Result<bool, Unreadable> {
        let may_have_completed = match &evidence.end {
            Some(end) => end.written > *offset,
            None if !evidence.exists => true,
            // A single node writes the record with each index entry, so it has lost one.
            None => self.node.replica_count == 1 && !self.has_no_index(*start)?,
        };
        let head = scan::read(
            self.disk,
            &self.paths.log(*start),
            bytes.start,
            scan::SECTOR,
        )?;
        let is_cut = batch::verify_first(&head) == Err(BatchError::Incomplete)
            && BatchHeader::read(&head).is_none_or(|it| it.length > bytes.end - bytes.start);
        Ok(is_cut && !may_have_completed)
    }
}
