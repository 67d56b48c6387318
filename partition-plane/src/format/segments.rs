//! The list of a partition's segments: it maps offsets and timestamps to file positions, and plans
//! how a flush appends batches (spec chapter 06 sections 14.2 and 14.3).
//!
//! It performs no I/O. A [`FlushPlan`] says which batches go where. The list changes only once
//! every write of the plan has completed, so a failed flush is simply planned again and overwrites
//! in place. When a new segment begins (a *roll*) depends only on committed ops. So every replica
//! ends its segments at the same batch, however it groups its flushes.

mod cursor;
mod totals;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::OnceLock;

use self::cursor::WritePosition;
use self::totals::Totals;
use super::gap_runs::GapRuns;
pub use super::segment::{
    BatchMeta, INDEX_ENTRY_BYTES, INDEX_STRIDE, IndexEntry, Location, Segment,
};
use super::sums::Sums;

/// The maximum number of bytes that are read from an index file.
pub(crate) const INDEX_BYTES_MAX: u64 = 256 << 20;

/// Returns the name of a segment's log file.
pub fn log_name(start: u64) -> String {
    format!("{start:020}.log")
}

/// Returns the start offset of the segment whose log file has this name.
pub(crate) fn start_of_log(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".log").filter(|it| it.len() == 20)?;
    digits.parse().ok()
}

/// Returns the name of a segment's index file.
pub fn index_name(start: u64) -> String {
    format!("{start:020}.index")
}

/// The part of a flush that goes into one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlushPart {
    /// The start offset of the segment.
    pub start: u64,
    /// Whether this flush creates the segment's files.
    pub creates: bool,
    /// Byte position of the first batch in the log file.
    pub position: u64,
    /// The batches, as indexes into the list from which the plan was made.
    pub batches: Range<usize>,
    /// The byte position in the index file and the entry to write there, normally for the part's
    /// first batch. `None` if the part adds no entry.
    pub index: Option<(u64, IndexEntry)>,
}

/// The writes that append consecutive batches to the segments.
#[derive(Debug, Clone)]
pub struct FlushPlan {
    /// One part per segment touched, ascending.
    pub parts: Vec<FlushPart>,
    batches: Vec<BatchMeta>,
    /// The checksums of those batches. If they are missing, the segments' sums become unknown.
    pub(crate) checksums: Vec<u64>,
    /// The index entries after the first one of each part, each with the start of its segment.
    extra_entries: Vec<(u64, IndexEntry)>,
}

impl FlushPlan {
    pub(crate) fn bytes(&self) -> u64 {
        self.batches.iter().map(|batch| batch.len).sum()
    }

    /// Adds an index entry for each stride of a large part, so that the file has every entry that
    /// memory will have.
    pub(crate) fn add_index_entry_per_stride(&mut self, active: &Segment) {
        for part in &mut self.parts {
            let mut segment = if part.creates {
                Segment::empty(part.start)
            } else {
                active.summary()
            };
            let known = segment.index.len();
            self.batches[part.batches.clone()]
                .iter()
                .for_each(|batch| segment.append(batch));
            for entry in segment.index.drain(known..) {
                if part.index.get_or_insert((segment.index_size, entry)).1 != entry {
                    self.extra_entries.push((part.start, entry));
                }
            }
        }
    }

    /// Returns the entries that a part adds to its index file.
    pub(crate) fn entries<'a>(&'a self, part: &'a FlushPart) -> impl Iterator<Item = IndexEntry> {
        let extra_entries = self
            .extra_entries
            .iter()
            .filter(|(start, _)| *start == part.start);
        part.index
            .iter()
            .chain(extra_entries)
            .map(|(_, entry)| *entry)
    }

    /// Drops the index entries of most small flushes. After the first 8 KiB of a segment, a part
    /// keeps its entry only if it reaches the next multiple of 8 KiB. Readers keep only one entry
    /// for each stride anyway.
    pub(crate) fn thin_index(&mut self) {
        for part in &mut self.parts {
            let batches = self.batches[part.batches.clone()].iter();
            let end = part.position + batches.map(|batch| batch.len).sum::<u64>();
            let step = INDEX_STRIDE / 8;
            if part.position >= step && part.position / step == end / step {
                part.index = None;
            }
        }
    }
}

/// The segments of one partition, ascending; the last one is active.
#[derive(Debug, Clone)]
pub struct Segments {
    list: VecDeque<Segment>,
    segment_size: u64,
    /// Where the segments contain gap batches.
    pub(crate) gap_runs: GapRuns,
    /// The sum of each segment, where it is known.
    pub(crate) sums: Sums,
    /// A cache, computed on first use and cleared when a sealed segment changes.
    totals: OnceLock<Box<Totals>>,
    /// The starts of segments that may have more than their last index entry in memory.
    untrimmed: Vec<u64>,
    /// The starts of segments that keep their whole index in memory, because their index file is
    /// unreliable.
    pinned: BTreeSet<u64>,
    /// A counter that rises whenever a sealed segment may have been added, removed or changed.
    change_count: u64,
    /// A lower bound on the timestamps on disk. It is 0 after startup, which reads no old batch.
    timestamp_floor: u64,
}

impl Segments {
    /// Creates a list with one empty segment at `start`.
    pub fn fresh(start: u64, segment_size: u64) -> Self {
        Self::recovered(vec![Segment::empty(start)], segment_size)
    }

    /// Creates the list from the segments that recovery found. There must be at least one, and they
    /// must be ascending and contiguous. Offsets may be skipped only after an empty segment.
    pub fn recovered(list: Vec<Segment>, segment_size: u64) -> Self {
        assert!(!list.is_empty(), "a partition has a segment");
        let indexed = list.iter().filter(|segment| segment.index.len() > 1);
        Self {
            untrimmed: indexed.map(|segment| segment.start).collect(),
            pinned: BTreeSet::new(),
            totals: OnceLock::new(),
            list: list.into(),
            sums: Sums::default(),
            change_count: 0,
            timestamp_floor: 0,
            gap_runs: GapRuns::default(),
            segment_size: segment_size.max(1),
        }
    }

    /// Changes the size at which segments are sealed from here on.
    pub(crate) fn set_segment_size(&mut self, segment_size: u64) {
        self.segment_size = segment_size.max(1);
    }

    /// Returns every segment, ascending.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Segment> + ExactSizeIterator {
        self.list.iter()
    }

    pub(crate) fn change_count(&self) -> u64 {
        self.change_count
    }

    /// Returns the number of segments.
    pub fn count(&self) -> usize {
        self.list.len()
    }

    /// Returns the segment that receives appends.
    pub fn active(&self) -> &Segment {
        self.list.back().expect("a partition has a segment")
    }

    /// Returns the offset after the last message on disk.
    pub fn next_offset(&self) -> u64 {
        self.active().next
    }

    /// Returns the offset of the oldest message on disk, if there is any.
    pub fn first_offset(&self) -> Option<u64> {
        self.list
            .iter()
            .find(|segment| segment.size > 0)
            .map(|segment| segment.start)
    }

    /// Returns a lower bound on the base timestamps on disk, or `None` if there is no batch.
    pub(crate) fn min_timestamp(&self) -> Option<u64> {
        let oldest = self.list.iter().find(|segment| segment.size > 0)?;
        let first = oldest.index.first().filter(|entry| entry.position == 0);
        Some(first.map_or(self.timestamp_floor, |entry| entry.timestamp))
    }

    /// Returns the newest base timestamp on disk, or 0.
    pub fn max_timestamp(&self) -> u64 {
        self.totals().max_timestamp.max(self.active().max_timestamp)
    }

    fn totals(&self) -> &Totals {
        self.totals.get_or_init(|| Totals::of(&self.list).into())
    }

    /// Returns the total size of the log files.
    pub fn bytes(&self) -> u64 {
        self.totals().bytes(self.count()) + self.active().size
    }

    /// Returns the bytes of the first `count` segments that count towards retention's size limit.
    /// Gap batches do not.
    pub(crate) fn bytes_toward_limit(&self, count: usize) -> u64 {
        let bytes = if count < self.count() {
            self.totals().bytes(count)
        } else {
            self.bytes()
        };
        let with_gaps: BTreeSet<_> = self
            .gap_runs
            .offsets_of_segments_with_gaps()
            .map(|offset| self.count_below(offset))
            .collect();
        let with_gaps = with_gaps.range(..count).filter_map(|at| self.list.get(*at));
        with_gaps.fold(bytes, |bytes, segment| {
            bytes - segment.size + self.gap_runs.bytes_toward_limit(segment)
        })
    }

    /// Returns the number of segments that lie wholly below `offset`.
    pub(crate) fn count_below(&self, offset: u64) -> usize {
        self.list.partition_point(|segment| segment.next <= offset)
    }

    /// Returns the total number of messages.
    pub fn messages(&self) -> u64 {
        self.list.iter().map(|segment| segment.messages).sum()
    }

    /// Plans the append of `batches`, whose offsets must continue those of the active segment.
    pub fn plan(&self, batches: Vec<BatchMeta>) -> FlushPlan {
        self.plan_with_rolls(batches, &[])
    }

    /// Works like [`Self::plan`], but each batch whose index is in the ascending list `rolls`
    /// begins a new segment, because it follows a roll marker.
    pub(crate) fn plan_with_rolls(&self, batches: Vec<BatchMeta>, rolls: &[usize]) -> FlushPlan {
        // Before such a batch, any segment that is not empty counts as full.
        let full_at = |index| {
            if rolls.contains(&index) {
                1
            } else {
                self.segment_size
            }
        };
        let mut parts = Vec::with_capacity(1);
        let mut cursor = WritePosition::at(self.active());
        // A recovered active segment may already be full: it is sealed before the append.
        let mut creates = cursor.roll(full_at(0));
        let mut from = 0;
        while from < batches.len() || creates {
            let next_roll = rolls.iter().copied().find(|roll| *roll > from);
            let run = &batches[from..next_roll.unwrap_or(batches.len())];
            let until = cursor.fill(run, self.segment_size) + from;
            parts.push(cursor.part(&batches, from..until, creates));
            from = until;
            creates = cursor.roll(full_at(from));
        }
        FlushPlan {
            parts,
            batches,
            checksums: Vec::new(),
            extra_entries: Vec::new(),
        }
    }

    /// Plans the next step of an offset jump to `to`. A jump creates an empty segment that begins
    /// the gap, and then the segment at `to`.
    pub(crate) fn plan_jump(&self, to: u64) -> FlushPlan {
        let active = self.active();
        let part = FlushPart {
            start: if active.size > 0 { active.next } else { to },
            creates: true,
            position: 0,
            batches: 0..0,
            index: None,
        };
        FlushPlan {
            parts: vec![part],
            batches: Vec::new(),
            checksums: Vec::new(),
            extra_entries: Vec::new(),
        }
    }

    /// Updates the list after every write of `plan` has completed.
    pub fn apply(&mut self, plan: FlushPlan) {
        if let (None, Some(first)) = (self.first_offset(), plan.batches.first()) {
            self.timestamp_floor = first.base_timestamp;
        }
        for part in &plan.parts {
            if part.creates {
                self.begin_at(part.start);
            }
            let checksums = plan.checksums.get(part.batches.clone());
            let sum = checksums.map(|all| all.iter().copied().fold(0, u64::wrapping_add));
            let batches = plan.batches[part.batches.clone()].iter();
            let end = part.position + batches.map(|batch| batch.len).sum::<u64>();
            self.sums.add(part.start, part.position..end, sum);
            let active = self.active_mut();
            plan.batches[part.batches.clone()]
                .iter()
                .for_each(|batch| active.append(batch));
            if let Some((at, _)) = part.index {
                active.index_size = at + (plan.entries(part).count() * INDEX_ENTRY_BYTES) as u64;
            }
        }
    }

    /// Seals the active segment, and begins an empty one at `start`.
    pub(crate) fn begin_at(&mut self, start: u64) {
        self.change_count += 1;
        self.active_mut().sealed = true;
        let sealed = &self.list[self.list.len() - 1];
        if let Some(totals) = self.totals.get_mut() {
            totals.push(sealed, start);
        }
        self.untrimmed.push(sealed.start);
        self.list.push_back(Segment::empty(start));
    }

    /// Returns the summary and the sum of the active segment.
    pub(crate) fn summary_and_sum(&self) -> (Segment, Option<u64>) {
        (self.active().summary(), self.sums.of(self.active()))
    }

    /// Returns what [`Self::summary_and_sum`] will return after `plan` is applied.
    pub(crate) fn summary_and_sum_after(&self, plan: &FlushPlan) -> (Segment, Option<u64>) {
        let mut after = Self::recovered(vec![self.active().summary()], self.segment_size);
        after.sums.set(self.active(), self.sums.of(self.active()));
        after.apply(plan.clone());
        after.summary_and_sum()
    }

    /// Frees memory by dropping all but the last index entry of each sealed segment. Readers then
    /// use the index files.
    pub(crate) fn trim_indexes(&mut self) {
        if self.untrimmed.is_empty() {
            return;
        }
        for start in std::mem::take(&mut self.untrimmed) {
            if start != self.active().start {
                self.trim_index(start);
            }
        }
    }

    /// Drops all but the last index entry of the segment at `start` from memory, unless it is
    /// pinned.
    pub(crate) fn trim_index(&mut self, start: u64) {
        if let Ok(at) = self
            .list
            .binary_search_by_key(&start, |segment| segment.start)
            && !self.pinned.contains(&start)
        {
            let index = &mut self.list[at].index;
            *index = index[index.len().saturating_sub(1)..].to_vec();
        }
    }

    pub(crate) fn pin_index(&mut self, start: u64) {
        self.pinned.insert(start);
    }

    pub(crate) fn unpin_index(&mut self, start: u64) {
        self.untrimmed.extend(self.pinned.take(&start));
    }

    fn active_mut(&mut self) -> &mut Segment {
        self.list.back_mut().expect("a partition has a segment")
    }

    /// Returns where to start reading for `offset`: in its segment, or in the next one that has
    /// messages.
    pub fn locate(&self, offset: u64) -> Option<Location> {
        let after = self.list.partition_point(|segment| segment.next <= offset);
        let segment = self
            .list
            .iter()
            .skip(after)
            .find(|segment| segment.size > 0)?;
        Some(segment.locate(offset))
    }

    /// Returns where to start reading for the first batch at or after `timestamp`.
    pub(crate) fn locate_timestamp(&self, timestamp: u64) -> Option<Location> {
        let fits = |segment: &&Segment| segment.size > 0 && segment.max_timestamp >= timestamp;
        Some(self.list.iter().find(fits)?.locate_timestamp(timestamp))
    }

    /// Returns where to continue reading after the segment that begins at `start`.
    pub fn after(&self, start: u64) -> Option<Location> {
        let after = self.list.partition_point(|segment| segment.start <= start);
        let segment = self.list.range(after..).find(|segment| segment.size > 0)?;
        Some(segment.locate(segment.start))
    }

    /// Returns the segment that begins at `start`.
    pub(crate) fn get(&self, start: u64) -> Option<&Segment> {
        let at = self.list.binary_search_by_key(&start, |it| it.start);
        self.list.get(at.ok()?)
    }

    pub(crate) fn get_mut(&mut self, start: u64) -> Option<&mut Segment> {
        self.change_count += 1;
        let at = self.list.binary_search_by_key(&start, |it| it.start);
        self.totals.take();
        self.untrimmed.push(start);
        self.list.get_mut(at.ok()?)
    }

    /// Stores the sum that a verification has computed for the segment at `start`. Returns whether
    /// that changed it.
    pub(crate) fn correct_sum(&mut self, start: u64, sum: u64) -> bool {
        let outdated = self
            .get(start)
            .filter(|segment| self.sums.of(segment) != Some(sum));
        let Some(segment) = outdated.map(Segment::summary) else {
            return false;
        };
        self.change_count += 1;
        self.sums.set(&segment, Some(sum));
        true
    }

    /// Adds a segment that was missing, or that was part of another.
    pub(crate) fn insert(&mut self, segment: Segment) {
        self.change_count += 1;
        let at = self.list.partition_point(|it| it.start < segment.start);
        self.totals.take();
        self.untrimmed.push(segment.start);
        self.list.insert(at, segment);
    }

    /// Returns the start of the oldest segment.
    pub(crate) fn start(&self) -> u64 {
        self.list[0].start
    }

    /// Returns the offset of the newest message on disk, or else the last one that retention
    /// removed.
    pub(crate) fn last_offset(&self) -> Option<u64> {
        let last = self.list.iter().rev().find_map(Segment::end);
        last.or(self.start().checked_sub(1))
    }

    /// Returns the ranges of skipped offsets between segments, ascending.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = Range<u64>> {
        self.totals().gaps.iter().cloned()
    }

    /// If `offset` lies in such a range, returns the offset at which the next segment begins.
    pub(crate) fn end_of_skipped_offsets(&self, offset: u64) -> Option<u64> {
        let after = self.list.partition_point(|segment| segment.next <= offset);
        let start = self.list.get(after).filter(|_| after > 0)?.start;
        (start > offset).then_some(start)
    }

    /// Removes and returns the oldest segment, unless it is the active one.
    pub(crate) fn remove_oldest(&mut self) -> Option<Segment> {
        if self.list.len() > 1 {
            self.gap_runs.set(&self.list[0], &[]);
            self.change_count += 1;
            self.sums.remove(self.list[0].start);
            let oldest = self.list.pop_front()?;
            self.pinned.remove(&oldest.start);
            self.timestamp_floor = self.timestamp_floor.max(oldest.max_timestamp);
            let totals = self
                .totals
                .take()
                .and_then(|totals| totals.without(&oldest, self.start()));
            self.totals = totals.map_or_else(OnceLock::new, |totals| Box::new(totals).into());
            Some(oldest)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests;
