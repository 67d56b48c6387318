//! Submits the disk requests of each stage of a sync round.

use std::collections::BTreeSet;

use biplane_journal::{Chunk, DiskOp};

use super::{Round, Stage};
use crate::format::paths;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::recovery::file_state::Sharing;
use crate::storage::segment_table;

impl Round {
    /// Whether a failure in this stage makes it uncertain that messages or offsets are on disk.
    pub(super) fn is_syncing_data(&self) -> bool {
        matches!(self.stage, Stage::Rewriting(..) | Stage::Syncing)
    }

    /// Reads the next unsynced bytes from `position` of segment `start` on, or begins to sync if
    /// none are left. After a failed sync the kernel may drop the bytes and report the next sync as
    /// a success, so they must be written again.
    pub(super) fn rewrite(
        &mut self,
        start: u64,
        position: u64,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        let last = self.end.as_ref().map_or(0, |end| end.start);
        let segments = part.segments.iter();
        for segment in segments.filter(|it| (start..=last).contains(&it.start)) {
            let unsynced = part.manifest.unsynced(segment);
            let start_of = segment.start;
            let size = self.end.as_ref().filter(|_| start_of == last);
            let size = size.map_or(segment.size, |end| end.size);
            let offset = unsynced
                .start
                .max(if start_of == start { position } else { 0 });
            let len = size
                .saturating_sub(offset)
                .min(cx.limits.read_chunk_bytes as u64);
            if len > 0 {
                // The read may return the disk's old content, so the segment must be verified
                // later.
                part.faults.to_verify.insert(start_of);
                self.stage = Stage::Rewriting(start_of, offset + len);
                self.position = offset;
                let path = part.paths.log(start_of);
                let len = len as u32;
                let read = DiskOp::Read { path, offset, len };
                return self.waiting.push(cx.submit(part.queues.files(), read));
            }
        }
        self.sync(part, cx);
    }

    pub(super) fn write_back(&mut self, bytes: &[u8], part: &Partition, cx: &mut Context) {
        if let Stage::Rewriting(start, _) = self.stage
            && part.segments.get(start).is_some()
        {
            let data = vec![Chunk::from(bytes.to_vec())];
            let write = paths::write(part.paths.log(start), self.position, data, false);
            self.waiting.push(cx.submit(part.queues.files(), write));
        }
    }

    pub(super) fn sync(&mut self, part: &Partition, cx: &mut Context) {
        self.stage = Stage::Syncing;
        let offsets = self.offsets.iter();
        let mut files: Vec<_> = offsets.map(|key| part.paths.offset(*key)).collect();
        let mut folders: BTreeSet<_> = files.iter().filter_map(|path| path.parent()).collect();
        if let Some(end) = &self.end {
            let manifest = &part.manifest;
            let is_dirty = manifest.has_uncertain_bytes || !part.spec.options.needs_prepare_log();
            let recent = part.segments.iter().rev();
            let first = manifest.synced.start.min(manifest.indexed_below);
            for segment in recent.take_while(|segment| segment.start >= first) {
                let [log, index] = part.paths.segment(segment.start);
                // Use one queue: large syncs in parallel would fill the device's queue.
                if is_dirty && !manifest.unsynced(segment).is_empty() {
                    let sync = DiskOp::Sync { path: log };
                    self.waiting.push(cx.submit(part.queues.background(), sync));
                }
                // The active segment's index needs no sync: a restart rebuilds it if it is lost.
                files.extend((segment.start < end.start).then_some(index));
            }
            folders.extend(
                (manifest.dir_synced_for != Some(end.start)).then(|| part.paths.dir().clone()),
            );
        }
        let files = files.into_iter().map(|path| DiskOp::Sync { path });
        for (number, op) in (0..).zip(files.chain(folders.into_iter().map(paths::sync_dir))) {
            self.waiting.push(cx.submit(part.queues.syncs(number), op));
        }
    }

    pub(super) fn draft(&mut self, part: &Partition, cx: &mut Context) {
        self.stage = Stage::Drafting;
        if let Some((bytes, _)) = &mut self.table {
            for step in segment_table::draft(std::mem::take(bytes), &part.paths) {
                self.waiting.push(cx.submit(part.queues.background(), step));
            }
        }
    }

    /// Begins `Stage::Recording`. The `steps` remove the file that marks an interrupted install.
    pub(super) fn record(&mut self, steps: Vec<DiskOp>, part: &mut Partition, cx: &mut Context) {
        self.stage = Stage::Recording(None);
        for step in steps {
            self.waiting.push(cx.submit(part.queues.files(), step));
        }
        if self.table.is_some() {
            let rename = segment_table::put_in_place(&part.paths);
            self.waiting.push(cx.submit(part.queues.files(), rename));
        }
        if let Some(op) = self.checkpoint_op {
            part.manifest.checkpoint_op = op;
        }
        let Some(end) = self.end.take() else {
            if self.checkpoint_op.is_some() {
                let write = part.write_end_file(false, cx);
                self.waiting.push(cx.submit(part.queues.files(), write));
            }
            return;
        };
        let manifest = &mut part.manifest;
        manifest.has_uncertain_bytes = false;
        manifest.dir_synced_for = manifest.dir_synced_for.max(Some(end.start));
        manifest.indexed_below = end.start;
        if (end.start, end.size) >= (manifest.synced.start, manifest.synced.size) {
            manifest.synced = end;
            manifest.synced_sum = self.end_sum;
        }
        self.starts_sharing = manifest.sharing == Sharing::Starting;
        if self.starts_sharing {
            let write = part.write_end_file(true, cx);
            self.waiting.push(cx.submit(part.queues.files(), write));
        }
        // `segments.end` has two copies of its record. Where flushes sync one, an unsynced write of
        // the other would leave no durable record. A single node otherwise syncs the file only to
        // record a newly sealed segment, or the length with which the node stops.
        let is_due = !cx.has_peers() && (self.table.is_some() || cx.is_stopping);
        let write = part.write_end_file(part.syncs_end_file_on_flush(cx) || is_due, cx);
        self.stage = Stage::Recording(Some(part.manifest.sequence));
        self.waiting.push(cx.submit(part.queues.files(), write));
    }

    /// Syncs what `record` has written. A restarting replica truncates at any defect after the
    /// durable end, and so would lose the good batches that follow the defect.
    pub(super) fn close(&mut self, sequence: Option<u64>, part: &Partition, cx: &mut Context) {
        self.stage = Stage::Closing(sequence);
        if self.table.is_some() || part.manifest.lacks_end_file {
            let sync = part.paths.sync_dir();
            self.waiting.push(cx.submit(part.queues.syncs(0), sync));
        }
        if part.manifest.is_end_unsynced && !self.defers_end_sync {
            let path = part.paths.end_file();
            self.waiting
                .push(cx.submit(part.queues.background(), DiskOp::Sync { path }));
        }
    }
}
