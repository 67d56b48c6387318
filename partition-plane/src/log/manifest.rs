//! Builds the disk operations that keep a running partition's segment manifest up to date.
//!
//! The manifest is two files. The *end file* (`segments.end`) says how far the segments are written
//! and synced, and the *table* (`segments.table`) summarises the sealed segments. With them, a
//! start need not read the segments, and can distinguish damage from a write that never reached the
//! disk.

use std::collections::BTreeSet;

use biplane_journal::DiskOp;

use super::partition::Partition;
use crate::format::commit_mark::CommitMark;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::paths;
use crate::format::segment_manifest::{self, EndRecord, SegmentTable};
use crate::format::segments::Segment;
use crate::node::context::Context;
use crate::recovery::file_state::Sharing;

impl Partition {
    /// Whether a flush completes only once the end file is synced. A single node has neither peers
    /// nor a prepare log, so nothing else distinguishes an acknowledged `persisted` message from a
    /// torn write.
    pub(crate) fn syncs_end_file_on_flush(&self, cx: &Context) -> bool {
        !cx.has_peers() && self.spec.options.needs_prepare_log()
    }

    /// Returns the next write of the end file. All such writes must use the disk queue that also
    /// has the partition's flushes.
    pub(crate) fn write_end_file(&mut self, sync: bool, cx: &Context) -> DiskOp {
        let end = self.next_end_record(sync, cx);
        end.write(&self.paths, self.spec.created_revision, sync)
    }

    /// Returns the record for the next write of the end file, which the caller must submit.
    #[inline]
    pub(crate) fn next_end_record(&mut self, sync: bool, cx: &Context) -> EndRecord {
        let manifest = &mut self.manifest;
        // The file has two copies of the record, and the sequence number chooses the one to write.
        // While one is unsynced, it is overwritten again, so that a power cut cannot tear both.
        manifest.sequence += if manifest.is_end_unsynced { 2 } else { 1 };
        manifest.written_end = manifest.written_end.max(self.segments.next_offset());
        manifest.is_end_unsynced = cx.has_peers() && !sync;
        manifest.needs_end_sync_at_stop = !cx.has_peers() && !sync;
        let commit_mark = match manifest.sharing {
            Sharing::Off => None,
            Sharing::Starting | Sharing::On => cx.options.commit_run_id.map(|id| (id, true)),
            Sharing::Inherited(id) => Some((id, true)),
            Sharing::Ended(id) => Some((id, false)),
        };
        EndRecord {
            sequence: manifest.sequence,
            page_cache_id: cx.options.page_cache_id,
            first: self.segments.start(),
            written: manifest.written_end,
            synced: manifest.synced.clone(),
            sum: manifest.synced_sum,
            scrubbed: manifest.scrub_position,
            checkpoint_op: manifest.checkpoint_op,
            commit_mark: commit_mark.map(|(run_id, is_open)| CommitMark { run_id, is_open }),
        }
    }

    /// Returns whether a small synced write of this partition may be a shared commit. The first
    /// call only starts the sharing, which needs a sync round.
    pub(crate) fn try_share_commit(&mut self, cx: &Context) -> bool {
        let sharing = &mut self.manifest.sharing;
        let may_start = matches!(sharing, Sharing::Off | Sharing::Inherited(_));
        if cx.shares_commits && may_start && !cx.is_stopping {
            *sharing = Sharing::Starting;
        }
        cx.shares_commits && *sharing == Sharing::On
    }

    /// Closes the commit mark with the next write of the end file. Returns whether it was open.
    pub(crate) fn end_sharing(&mut self, cx: &Context) -> bool {
        let run_id = match self.manifest.sharing {
            Sharing::Off | Sharing::Ended(_) => None,
            Sharing::Starting | Sharing::On => cx.options.commit_run_id,
            Sharing::Inherited(id) => Some(id),
        };
        if let Some(run_id) = run_id {
            self.manifest.sharing = Sharing::Ended(run_id);
        }
        run_id.is_some()
    }

    pub(crate) fn segment_table(&self) -> SegmentTable {
        self.segment_table_of(|_| true)
    }

    /// Returns the table with only the sealed segments whose start offset `is_listed` accepts.
    pub(crate) fn segment_table_of(&self, is_listed: impl Fn(u64) -> bool) -> SegmentTable {
        let sealed = self.segments.iter().take(self.segments.count() - 1);
        let sealed = sealed.filter(|segment| {
            // A segment whose end is lost has only an estimated size, which must not be recorded.
            is_listed(segment.start) && !self.faults.estimated_sizes.contains(&segment.start)
        });
        let sealed: Vec<_> = sealed.map(Segment::summary).collect();
        SegmentTable {
            sums: sealed
                .iter()
                .map(|segment| self.segments.sums.of(segment))
                .collect(),
            sealed,
            ..self.table_without_segments()
        }
    }

    /// Returns a table without segment summaries. It lists only the gap runs, the damaged segments
    /// and the `keys` of the offset files.
    pub(crate) fn table_without_segments(&self) -> SegmentTable {
        let keys = Vec::from_iter(self.manifest.offset_files.iter().copied());
        // One segment without gap batches needs no table.
        let gap_runs = self.segments.gap_runs.all_if_known();
        SegmentTable {
            gap_runs: gap_runs.filter(|runs| !runs.is_empty() || self.segments.count() > 1),
            damaged: self.faults.segments().into_iter().collect(),
            // If deleted offset files leave tombstones, a missing file is certainly damage.
            offset_files_must_exist: self.manifest.keeps_tombstones && !keys.is_empty(),
            keys,
            ..SegmentTable::default()
        }
    }

    /// Returns the disk operations that remove one segment from the manifest. A start then reads
    /// that segment in full, until the next sync round lists it again.
    pub(crate) fn unlist_segment(&mut self, start: u64, cx: &Context) -> [DiskOp; 3] {
        let synced = self.manifest.synced.clone();
        let table = self.segment_table_of(|other| other != start && other < synced.start);
        let bytes = table.encode(self.spec.created_revision);
        // The write may or may not succeed, so record a hash that matches no table.
        self.manifest.table_checksum = u64::MAX;
        if synced.start == start {
            self.manifest.synced = Segment::empty(start);
        }
        // The end file is written twice, to replace both copies of its record.
        let steps = [
            paths::replace(self.paths.file(segment_manifest::TABLE_NAME), bytes),
            self.write_end_file(true, cx),
            self.write_end_file(true, cx),
        ];
        self.manifest.synced = synced;
        steps
    }

    /// Resets the manifest and the known damage, except for damage in the segments that `stay`. The
    /// returned operations must run before any that removes a segment.
    pub(crate) fn reset_manifest(&mut self, stay: impl Fn(u64) -> bool) -> [DiskOp; 2] {
        self.manifest.reset();
        self.faults.retain(stay);
        self.faults.lost_consumer_offsets.clear();
        segment_manifest::reset(&self.paths)
    }

    /// Returns the consumer offsets that may have a file, and forgets that they may. All those
    /// files must then be removed or replaced.
    pub(crate) fn take_offset_files(&mut self) -> BTreeSet<ConsumerKey> {
        let mut keys = std::mem::take(&mut self.manifest.offset_files);
        keys.extend(self.state.offsets.keys());
        keys.extend(self.state.offsets.dirty_keys());
        keys
    }

    /// Returns the offset of the last message that a poll may return: the last committed one. On a
    /// single node a message is visible only once it is written, because after a crash its offset
    /// could go to another message.
    pub(crate) fn last_visible(&self, cx: &Context) -> Option<u64> {
        if cx.has_peers() {
            self.last_committed()
        } else {
            self.segments.last_offset()
        }
    }
}
