//! Rebuilds the list of a partition's segments at startup (spec chapter 06 section 16.1).
//!
//! Bytes that the segment manifest records as synced are not read. The rest is verified, and a
//! defect in it is one of two things. A *torn* write never fully reached the disk: a cluster node
//! truncates there and fetches the rest again, and a single node keeps the good batches after it.
//! Anything else is *damage*, which stays in place until the running replica repairs it.
//!
//! Nothing is written here: each change is planned as a fixup. A segment has a *lost end* if synced
//! messages are missing between it and the next segment.

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{Chunk, DiskOp};

use super::error::Unreadable;
use super::scan::{self, BatchId};
use super::{Folder, Recovered};
use crate::format::gap;
use crate::format::paths;
use crate::format::removal::{self, RemovalReason};
use crate::format::segment_manifest::{self, EndRecord, SegmentTable};
use crate::format::segments::{self, INDEX_BYTES_MAX, INDEX_STRIDE, Segment};
use crate::format::sums;
use crate::format::walk::{Hole, IndexCheck, Walk};

/// Largest size that a segment with a lost end is assumed to have.
const ESTIMATE_BYTES_MAX: u64 = 2 << 30;

/// What the segment manifest and the prepare log say about the segments.
pub(super) struct SyncEvidence {
    /// Whether `segments.end` exists. A folder from an older version, or a restored one, has none.
    pub(super) exists: bool,
    pub(super) end: Option<EndRecord>,
    sealed: BTreeMap<u64, Segment>,
    /// Segments that start below this offset were completely synced.
    synced_below: u64,
    /// Whether the files have all writes of the last process, synced or not.
    pub(super) page_cache_survived: bool,
    /// From this offset on the prepare log has every message, so it can be written again.
    logged_from: Option<u64>,
    /// The first offset of each run of gap batches for skipped offsets.
    skipped_run_starts: Vec<u64>,
}

/// The result of verifying a segment file.
struct Scanned {
    segment: Segment,
    /// The sum of the part that was read, unless it has holes.
    sum: Option<u64>,
    holes: Vec<Hole>,
    file_len: u64,
    /// The comparison of the index file with the batches.
    index: IndexCheck,
    batch_ids: Vec<BatchId>,
}

/// Whether recovery continues with the next segment.
enum NextAction {
    Continue,
    /// The later segments are quarantined.
    Stop,
}

impl Folder<'_> {
    /// Recovers all segments. Returns the table, for its lists of consumer offsets and gap runs.
    pub(super) fn read_segments(&self, found: &mut Recovered) -> Result<SegmentTable, Unreadable> {
        let (evidence, table) = self.read_manifest(found)?;
        let starts = self.starts(&evidence, found)?;
        for (at, start) in starts.iter().copied().enumerate() {
            let following = starts.get(at + 1).copied();
            let planned = found.fixups.len();
            if let NextAction::Stop = self.read_segment(start, following, &evidence, found)? {
                // An empty segment before another one marks skipped offsets. So a torn one is
                // emptied only after the later ones are gone.
                let is_emptied = found.segments.last().is_some_and(|it| it.size == 0);
                let files = self.paths.segment(start);
                let must_wait = |op: &mut DiskOp| is_emptied && files.contains(op.path());
                let emptying = Vec::from_iter(found.fixups.extract_if(planned.., must_wait));
                self.remove_torn_segments(&starts[at + 1..], &evidence, found)?;
                found.fixups.extend(emptying);
                break;
            }
        }
        if !evidence.exists && !starts.is_empty() {
            found.manifest.lacks_end_file = true;
        }
        let listed: BTreeSet<u64> = found.segments.iter().map(|it| it.start).collect();
        let damaged = table.damaged.iter().filter(|it| listed.contains(it));
        found.faults.suspects.extend(damaged);
        let mut later_time = 0;
        for (at, segment) in found.segments.iter_mut().rev().enumerate() {
            segment.sealed = at > 0;
            // The timestamp of a lost end is unknown, so use that of the next segment as a bound.
            if found.faults.estimated_sizes.contains(&segment.start) {
                segment.max_timestamp = segment.max_timestamp.max(later_time);
            }
            later_time = segment.max_timestamp;
            // Bytes that are not recorded as synced are uncertain: they may be only in the cache.
            found.manifest.has_uncertain_bytes |= !found.manifest.unsynced(segment).is_empty();
        }
        let next = found.segments.last().map_or(0, |segment| segment.next);
        let written = evidence.end.map_or(0, |end| end.written);
        if self.node.replica_count > 1 && self.spec.options.needs_prepare_log() {
            self.read_batch_ids(found)?;
        } else if self.node.replica_count == 1 && written > next {
            found.lost_messages_end = Some(written);
        }
        Ok(table)
    }

    /// Reads `segments.end` and `segments.table`.
    fn read_manifest(
        &self,
        found: &mut Recovered,
    ) -> Result<(SyncEvidence, SegmentTable), Unreadable> {
        let revision = self.spec.created_revision;
        let read = |name, most| scan::read(self.disk, &self.paths.file(name), 0, most);
        let end_file = read(segment_manifest::END_NAME, segment_manifest::END_BYTES_MAX)?;
        let end = EndRecord::decode(&end_file, revision);
        let bytes = read(
            segment_manifest::TABLE_NAME,
            segment_manifest::TABLE_BYTES_MAX,
        )?;
        let table = SegmentTable::decode(&bytes, revision);
        if table.is_none() && !bytes.is_empty() {
            found
                .damaged_files
                .push(segment_manifest::TABLE_NAME.to_owned());
        }
        let mut table = table.unwrap_or_default();
        found.manifest.table_checksum = table.content_checksum(&bytes);
        if let Some(end) = &end {
            found.sums.set(&end.synced, end.sum);
            found.manifest.scrub_position = end.scrubbed;
            found.manifest.checkpoint_op = end.checkpoint_op;
            found.writer_page_cache_id = end.page_cache_id;
            // A crash has left the mark open, and the next write of the file clears it.
            found.manifest.needs_end_sync_at_stop = end.commit_mark.is_some_and(|it| it.is_open);
        }
        for (at, segment) in table.sealed.iter().enumerate() {
            found
                .sums
                .set(segment, table.sums.get(at).copied().flatten());
        }
        let sealed = std::mem::take(&mut table.sealed).into_iter();
        let sealed: BTreeMap<_, _> = sealed.map(|it| (it.start, it)).collect();
        let ends = [
            sealed.values().next_back(),
            end.as_ref().map(|it| &it.synced),
        ];
        if let Some(last) = ends
            .into_iter()
            .flatten()
            .max_by_key(|it| (it.start, it.size))
        {
            found.manifest.synced = last.clone();
        }
        found.manifest.indexed_below = sealed.values().next_back().map_or(0, |last| last.next);
        found.manifest.synced_sum = found.sums.of(&found.manifest.synced);
        found.manifest.sequence = end.as_ref().map_or(0, |end| end.sequence);
        let id = self.options.page_cache_id;
        let skipped_runs = table
            .gap_runs
            .iter()
            .flatten()
            .filter(|run| run.covers_skipped_offsets());
        let evidence = SyncEvidence {
            skipped_run_starts: skipped_runs.map(|run| run.offsets.start).collect(),
            exists: self
                .disk
                .len(&self.paths.file(segment_manifest::END_NAME))?
                .is_some(),
            page_cache_survived: id != 0 && end.as_ref().is_some_and(|end| end.page_cache_id == id),
            synced_below: found.manifest.synced.start,
            logged_from: self.written_again_from(segment_manifest::is_undamaged(&end_file), found),
            end,
            sealed,
        };
        found.page_cache_survived = evidence.page_cache_survived;
        Ok((evidence, table))
    }

    /// Returns the starts of the segments that exist or should exist. Also plans to finish a
    /// removal that retention had begun.
    fn starts(
        &self,
        evidence: &SyncEvidence,
        found: &mut Recovered,
    ) -> Result<Vec<u64>, Unreadable> {
        let entries = self.disk.list(self.paths.dir())?;
        let mut starts: BTreeSet<u64> = entries
            .iter()
            .filter_map(|it| segments::start_of_log(&it.name))
            .collect();
        let names: BTreeSet<&String> = entries.iter().map(|entry| &entry.name).collect();
        let lacks_index = |start: &&u64| {
            evidence
                .sealed
                .get(start)
                .is_some_and(|sealed| sealed.size > 0)
                && !names.contains(&segments::index_name(**start))
        };
        // Move the scrub back to a segment without an index file, so that it rebuilds the file.
        if let Some(start) = starts.iter().find(lacks_index) {
            found.manifest.scrub_position.below = found.manifest.scrub_position.below.min(*start);
        }
        let first = evidence.end.as_ref().map(|end| end.first);
        let Some(first) = first.or(starts.first().copied()) else {
            return Ok(Vec::new());
        };
        let expired = starts
            .range(..first)
            .flat_map(|start| RemovalReason::RemovalResumed.remove_segment(&self.paths, *start));
        found.fixups.extend(expired);
        starts.extend(evidence.sealed.keys());
        starts.extend([first, found.manifest.synced.start]);
        Ok(starts.split_off(&first).into_iter().collect())
    }

    /// Verifies the unsynced part of one segment, and plans its fixups. `following` is the start of
    /// the next segment.
    fn read_segment(
        &self,
        start: u64,
        following: Option<u64>,
        evidence: &SyncEvidence,
        found: &mut Recovered,
    ) -> Result<NextAction, Unreadable> {
        let file_len = self.disk.len(&self.paths.log(start))?;
        let is_sealed = evidence.sealed.contains_key(&start);
        let known = match evidence.sealed.get(&start) {
            Some(sealed) => sealed.clone(),
            None if found.manifest.synced.start == start => {
                self.shorten_torn_index(evidence.page_cache_survived, found)?;
                found.manifest.synced.clone()
            }
            None => Segment::empty(start),
        };
        if following.is_some_and(|following| following < known.next) {
            return Err(Unreadable::OutOfPlace { start: known.next });
        }
        if file_len.unwrap_or(0) < known.size {
            found.faults.suspects.insert(start);
        }
        if file_len.is_none() && following.is_none() {
            found.fixups.extend(self.paths.create_segment(start));
        }
        if is_sealed && (known.size == 0 || following.is_none_or(|it| it == known.next)) {
            found.segments.push(known);
            return Ok(NextAction::Continue);
        }
        let limit = (file_len.filter(|_| !is_sealed).unwrap_or(0), following);
        let mut scanned = self.scan(known.clone(), limit)?;
        let is_unsynced = start >= evidence.synced_below;
        let mut action = NextAction::Continue;
        // Holes have good batches after them. Each is damage, or a torn write that a single node
        // fills with gap batches, or a torn write at which the segment ends.
        for hole in std::mem::take(&mut scanned.holes) {
            let defect = (start, hole.bytes.clone(), hole.offsets.start);
            if !is_unsynced || !self.is_torn(&defect, following, evidence, found)? {
                found.faults.suspects.insert(start);
            } else if self.node.replica_count == 1 && !self.is_unacknowledged(defect.2, evidence) {
                self.fill_with_gap(&hole, found)?;
            } else {
                let file_len = scanned.file_len;
                scanned = self.scan(known.clone(), (hole.bytes.start, following))?;
                scanned.file_len = file_len;
                action = NextAction::Stop;
                break;
            }
        }
        // What remains is the part of the file after the last good batch.
        let Segment { size, next, .. } = scanned.segment;
        let rest = (start, size..scanned.file_len.max(size), next);
        let is_single_node = self.node.replica_count == 1;
        // An empty segment without an index marks skipped offsets, so nothing is missing after it.
        let marks_gap = file_len == Some(0) && self.has_no_index(start)? && size == 0;
        let mut missing_until = following.filter(|following| *following > next && !marks_gap);
        let is_skipped = match missing_until {
            Some(following) if is_single_node => self.is_anchored(&scanned.segment, following)?,
            _ => false,
        };
        let is_torn = match action {
            NextAction::Stop => true,
            _ if following.is_none() => !rest.1.is_empty(),
            _ if is_skipped => false,
            _ => {
                missing_until.is_some()
                    && is_unsynced
                    && self.is_torn(&rest, following, evidence, found)?
            }
        };
        if is_torn {
            // In a cluster, a `replicated` topic begins its next segment before this one is synced.
            let may_have_rolled_unsynced = !is_single_node
                && !self.spec.options.needs_prepare_log()
                && !evidence.page_cache_survived;
            let is_last = matches!(action, NextAction::Continue)
                && (following.is_none() || may_have_rolled_unsynced);
            self.truncate_at_defect(&rest, is_last, evidence, found)?;
            if !is_single_node || self.is_unacknowledged(next, evidence) {
                action = NextAction::Stop;
            }
        }
        // A split had created the following segments, but not yet truncated this one.
        if following == Some(next)
            && !rest.1.is_empty()
            && evidence.skipped_run_starts.contains(&next)
        {
            found
                .fixups
                .push(RemovalReason::Shed.truncate(self.paths.log(start), size));
        }
        if following.is_none() {
            self.check_index_for_loss(&scanned, evidence, found);
        }
        if !is_sealed {
            self.fix_index(&known, &mut scanned, found)?;
        }
        // Keep the ids only from a long, undamaged read. Otherwise they are left to
        // `read_batch_ids`.
        if scanned.segment.size - known.size < INDEX_STRIDE || found.faults.affects(start) {
            found.batch_ids.clear();
        } else {
            found.batch_ids = scanned.batch_ids;
        }
        let sum = sums::join(found.sums.of(&known), scanned.sum);
        found.sums.set(&scanned.segment, sum);
        found.segments.push(scanned.segment);
        match missing_until
            .take()
            .filter(|_| matches!(action, NextAction::Continue))
        {
            // A single node skips the torn offsets, and those that Apache Iggy has skipped. An
            // empty segment marks where that gap begins.
            Some(_) if is_torn || is_skipped => {
                found.fixups.extend(self.paths.create_segment(next));
                found
                    .segments
                    .extend((size > 0).then(|| Segment::empty(next)));
                let lost = is_torn.then_some(next);
                found.skipped_from = found.skipped_from.into_iter().chain(lost).min();
            }
            Some(following) => self.estimate_missing(following, rest.1.end, found)?,
            None => {}
        }
        Ok(action)
    }

    /// Verifies a segment file after its `known` part, up to a file length and an offset.
    fn scan(
        &self,
        known: Segment,
        (file_len, following): (u64, Option<u64>),
    ) -> Result<Scanned, Unreadable> {
        let [log, index] = self.paths.segment(known.start);
        let entries = scan::read(self.disk, &index, known.index_size, INDEX_BYTES_MAX)?;
        let mut index = IndexCheck::new(&entries);
        let mut batch_ids = Vec::new();
        let next = following.unwrap_or(u64::MAX);
        let mut walk = Walk::new(self.key.partition, known, file_len, next);
        scan::run_walk(self.disk, &log, &mut walk, |position, header| {
            index.on_batch(position, header);
            scan::push_batch_id(&mut batch_ids, (header.base_offset, header.checksum));
        })?;
        let sum = walk.holes.is_empty().then_some(walk.sum);
        let (segment, holes) = walk.finish();
        Ok(Scanned {
            segment,
            sum,
            holes,
            file_len,
            index,
            batch_ids,
        })
    }

    /// Returns the segment that continues `known` up to `size` bytes and the offset `next`, and the
    /// sum of the added batches.
    pub(super) fn scan_to(
        &self,
        known: Segment,
        size: u64,
        next: u64,
    ) -> Result<(Segment, Option<u64>), Unreadable> {
        let scanned = self.scan(known, (size, Some(next)))?;
        Ok((scanned.segment, scanned.sum))
    }

    pub(super) fn has_no_index(&self, start: u64) -> Result<bool, Unreadable> {
        Ok(self.disk.len(&self.paths.index(start))?.unwrap_or(0) == 0)
    }

    /// Detects lost messages from index entries beyond the end of the last segment. One such entry
    /// proves nothing in a cluster, because it may come from a flush that failed.
    fn check_index_for_loss(
        &self,
        scanned: &Scanned,
        evidence: &SyncEvidence,
        found: &mut Recovered,
    ) {
        let Segment { start, next, .. } = scanned.segment;
        let beyond = scanned.index.entries_beyond(&scanned.segment);
        if self.node.replica_count == 1 {
            let lost = beyond.last().filter(|_| evidence.end.is_none());
            found.lost_messages_end = found
                .lost_messages_end
                .max(lost.map(|entry| entry.offset + 1));
        } else if beyond.len() > 1
            && self.spec.options.needs_prepare_log()
            && !evidence.is_logged(next)
        {
            found.add_quarantine_reason(format!("segment {start} lost synced data"));
            found.is_amnesic = true;
        }
    }

    /// Overwrites a torn write with gap batches. A single node has no peer that could supply the
    /// data.
    fn fill_with_gap(&self, hole: &Hole, found: &mut Recovered) -> Result<(), Unreadable> {
        let path = self.paths.log(hole.segment);
        self.quarantine_copy(path.name(), hole.bytes.clone(), found)?;
        let data = hole.gap_batches(self.key.partition).map(Chunk::from);
        let write = RemovalReason::Torn.overwrite(path, hole.bytes.start, data.collect());
        found.fixups.push(write);
        found.skipped_from = found
            .skipped_from
            .into_iter()
            .chain([hole.offsets.start])
            .min();
        Ok(())
    }

    /// Handles synced messages that are missing between the last segment and `following`. Their
    /// size is unknown, so it assumes one, and marks the segment as damaged.
    fn estimate_missing(
        &self,
        following: u64,
        file_len: u64,
        found: &mut Recovered,
    ) -> Result<(), Unreadable> {
        let last = found.segments.last().expect("a segment was just read");
        let next = last.next;
        let bytes = gap::bytes_for(following - last.next);
        if bytes > ESTIMATE_BYTES_MAX {
            return Err(Unreadable::OutOfPlace { start: following });
        }
        let is_full = last.size >= self.spec.options.segment_size;
        found.segments.extend(is_full.then(|| Segment::empty(next)));
        let last = found.segments.last_mut().expect("a segment was just read");
        last.extend_to(
            if is_full {
                bytes
            } else {
                file_len.max(last.size + bytes)
            },
            following,
        );
        found.faults.suspects.insert(last.start);
        found.faults.estimated_sizes.insert(last.start);
        Ok(())
    }

    /// Brings the index file in line with the part of the segment after `known`.
    fn fix_index(
        &self,
        known: &Segment,
        scanned: &mut Scanned,
        found: &mut Recovered,
    ) -> Result<(), Unreadable> {
        let segment = &mut scanned.segment;
        let path = self.paths.index(known.start);
        let mut file_len = self.disk.len(&path)?;
        let from = known.index_size;
        let good = scanned.index.good_bytes();
        let bytes = match good.filter(|bytes| *bytes > 0 || segment.size == known.size) {
            Some(bytes) => bytes,
            None => {
                let new = segment.index.iter().filter(|it| it.position >= known.size);
                let bytes: Vec<u8> = new.flat_map(|entry| entry.encode()).collect();
                let len = bytes.len() as u64;
                let write = paths::write(path.clone(), from, vec![Chunk::from(bytes)], false);
                found.fixups.push(write);
                file_len = file_len.max(Some(from + len));
                len
            }
        };
        segment.index_size = from + bytes;
        if file_len > Some(segment.index_size) {
            let len = segment.index_size;
            found.fixups.push(removal::trim(path, len));
        }
        Ok(())
    }
}

impl SyncEvidence {
    pub(super) fn is_logged(&self, offset: u64) -> bool {
        self.logged_from.is_some_and(|from| from <= offset)
    }
}
