//! Where an offset lives on disk: the segments of one partition and their sparse indexes
//! (chapter 06 sections 14.2 and 14.3).
//!
//! Pure bookkeeping. A [`FlushPlan`] says which bytes of which batches go where; it changes
//! nothing until every write of it completed, so a failed flush is simply planned again and
//! overwrites in place. The roll rule looks at committed ops alone: however flushes are
//! grouped, every replica cuts its segments at the same batch.

mod cursor;
mod totals;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::OnceLock;

use self::cursor::Cursor;
use self::totals::Totals;
use super::gap_runs::GapRuns;
pub use super::segment::{
    BatchMeta, INDEX_ENTRY_BYTES, INDEX_STRIDE, IndexEntry, Location, Segment,
};
use super::sums::Sums;

/// Bytes of an index file that are read at most.
pub(crate) const INDEX_BYTES_MAX: u64 = 256 << 20;

/// Name of a segment's log file.
pub fn log_name(start: u64) -> String {
    format!("{start:020}.log")
}

/// Name of a segment's index file.
pub fn index_name(start: u64) -> String {
    format!("{start:020}.index")
}

/// The part of a flush that goes into one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlushPart {
    /// Segment the bytes go to.
    pub start: u64,
    /// Whether this flush creates the segment's files.
    pub creates: bool,
    /// Byte position of the first batch in the log.
    pub position: u64,
    /// Batches, as indexes into the slice the plan was made of.
    pub batches: Range<usize>,
    /// Entry for the index file (the chunk's first batch), and where it goes; `None` when the
    /// part adds no entry.
    pub index: Option<(u64, IndexEntry)>,
}

/// Writes that make a run of batches durable.
#[derive(Debug, Clone)]
pub struct FlushPlan {
    /// One part per segment touched, ascending.
    pub parts: Vec<FlushPart>,
    batches: Vec<BatchMeta>,
    /// Of those batches. Without them their segments lose their sums.
    pub(crate) checksums: Vec<u64>,
    /// Index entries behind the first of a part, each with the start of its segment.
    further: Vec<(u64, IndexEntry)>,
}

impl FlushPlan {
    pub(crate) fn bytes(&self) -> u64 {
        self.batches.iter().map(|batch| batch.len).sum()
    }

    /// Adds the index entries that memory will have, one for each stride, to those of the parts.
    pub(crate) fn index_strides(&mut self, active: &Segment) {
        for part in &mut self.parts {
            let mut segment = match part.creates {
                true => Segment::empty(part.start),
                false => active.summary(),
            };
            let known = segment.index.len();
            self.batches[part.batches.clone()]
                .iter()
                .for_each(|batch| segment.append(batch));
            for entry in segment.index.drain(known..) {
                if part.index.get_or_insert((segment.index_size, entry)).1 != entry {
                    self.further.push((part.start, entry));
                }
            }
        }
    }

    /// What a part adds to its index file.
    pub(crate) fn entries<'a>(&'a self, part: &'a FlushPart) -> impl Iterator<Item = IndexEntry> {
        let further = self
            .further
            .iter()
            .filter(|(start, _)| *start == part.start);
        part.index.iter().chain(further).map(|(_, entry)| *entry)
    }

    /// Behind the first 8 KiB of a segment, keeps an index entry only for a part that reaches the
    /// next multiple of that. Readers keep only one entry for each stride.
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
    pub(crate) gap_runs: GapRuns,
    pub(crate) sums: Sums,
    totals: OnceLock<Box<Totals>>,
    /// Starts of segments that may have more than their last index entry in memory.
    untrimmed: Vec<u64>,
    /// Those that keep it all, because their index file cannot be relied on.
    pinned: BTreeSet<u64>,
    /// Rises whenever a sealed segment may have come, gone or changed.
    changes: u64,
    /// No batch on disk is older. It is 0 after a start, which reads no old batch.
    timestamp_floor: u64,
}

impl Segments {
    /// One empty segment at `start`.
    pub fn fresh(start: u64, segment_size: u64) -> Self {
        Self::recovered(vec![Segment::empty(start)], segment_size)
    }

    /// Segments as recovery found them: ascending, at least one, and contiguous except behind an
    /// empty one.
    pub fn recovered(list: Vec<Segment>, segment_size: u64) -> Self {
        assert!(!list.is_empty(), "a partition has a segment");
        let indexed = list.iter().filter(|segment| segment.index.len() > 1);
        Self {
            untrimmed: indexed.map(|segment| segment.start).collect(),
            pinned: BTreeSet::new(),
            totals: OnceLock::new(),
            list: list.into(),
            sums: Sums::default(),
            changes: 0,
            timestamp_floor: 0,
            gap_runs: GapRuns::default(),
            segment_size: segment_size.max(1),
        }
    }

    /// Changes the size at which segments are sealed from here on.
    pub fn set_segment_size(&mut self, segment_size: u64) {
        self.segment_size = segment_size.max(1);
    }

    /// Every segment, ascending.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Segment> + ExactSizeIterator {
        self.list.iter()
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Number of segments.
    pub fn count(&self) -> usize {
        self.list.len()
    }

    /// The segment appended to.
    pub fn active(&self) -> &Segment {
        self.list.back().expect("a partition has a segment")
    }

    /// Offset after the last message on disk.
    pub fn next_offset(&self) -> u64 {
        self.active().next
    }

    /// Oldest message on disk, if there is any.
    pub fn first_offset(&self) -> Option<u64> {
        self.list
            .iter()
            .find(|segment| segment.size > 0)
            .map(|segment| segment.start)
    }

    /// At most the oldest base timestamp on disk; `None` without a batch.
    pub(crate) fn min_timestamp(&self) -> Option<u64> {
        let oldest = self.list.iter().find(|segment| segment.size > 0)?;
        let first = oldest.index.first().filter(|entry| entry.position == 0);
        Some(first.map_or(self.timestamp_floor, |entry| entry.timestamp))
    }

    /// Newest base timestamp on disk, or 0.
    pub fn max_timestamp(&self) -> u64 {
        self.totals().max_timestamp.max(self.active().max_timestamp)
    }

    fn totals(&self) -> &Totals {
        self.totals.get_or_init(|| Totals::of(&self.list).into())
    }

    /// Bytes of all logs.
    pub fn bytes(&self) -> u64 {
        self.totals().bytes(self.count()) + self.active().size
    }

    /// The [weight](GapRuns::weight) of the first `count` segments.
    pub(crate) fn weight(&self, count: usize) -> u64 {
        let bytes = match count < self.count() {
            true => self.totals().bytes(count),
            false => self.bytes(),
        };
        let lighter: BTreeSet<_> = self
            .gap_runs
            .lighter()
            .map(|offset| self.count_below(offset))
            .collect();
        let lighter = lighter.range(..count).filter_map(|at| self.list.get(*at));
        lighter.fold(bytes, |bytes, segment| {
            bytes - segment.size + self.gap_runs.weight(segment)
        })
    }

    /// How many segments have no offset from `offset` on.
    pub(crate) fn count_below(&self, offset: u64) -> usize {
        self.list.partition_point(|segment| segment.next <= offset)
    }

    /// Messages of all logs.
    pub fn messages(&self) -> u64 {
        self.list.iter().map(|segment| segment.messages).sum()
    }

    /// Plans the append of `batches`, which continue the active segment without a hole.
    pub fn plan(&self, batches: Vec<BatchMeta>) -> FlushPlan {
        self.plan_with_rolls(batches, &[])
    }

    /// The same, where the batches with the ascending indexes `rolls` each begin a segment.
    pub(crate) fn plan_with_rolls(&self, batches: Vec<BatchMeta>, rolls: &[usize]) -> FlushPlan {
        let full_at = |index| {
            if rolls.contains(&index) {
                1
            } else {
                self.segment_size
            }
        };
        let mut parts = Vec::new();
        let mut cursor = Cursor::at(self.active());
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
            further: Vec::new(),
        }
    }

    /// Plans the next segment on the way to the offset `to`: the empty one that begins the gap, or
    /// the one behind it.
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
            further: Vec::new(),
        }
    }

    /// Every write of `plan` completed.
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

    /// Seals the active segment.
    pub(crate) fn begin_at(&mut self, start: u64) {
        self.changes += 1;
        self.active_mut().sealed = true;
        let sealed = &self.list[self.list.len() - 1];
        if let Some(totals) = self.totals.get_mut() {
            totals.push(sealed, start);
        }
        self.untrimmed.push(sealed.start);
        self.list.push_back(Segment::empty(start));
    }

    /// The summary and the sum of the active segment.
    pub(crate) fn end(&self) -> (Segment, Option<u64>) {
        (self.active().summary(), self.sums.of(self.active()))
    }

    /// The same as they will be after `plan`.
    pub(crate) fn end_after(&self, plan: &FlushPlan) -> (Segment, Option<u64>) {
        let mut after = Self::recovered(vec![self.active().summary()], self.segment_size);
        after.sums.set(self.active(), self.sums.of(self.active()));
        after.apply(plan.clone());
        after.end()
    }

    /// Leaves the indexes of sealed segments to their files.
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

    /// Where to start reading for `offset`: its segment, or the oldest when it is gone.
    pub fn locate(&self, offset: u64) -> Option<Location> {
        let after = self.list.partition_point(|segment| segment.next <= offset);
        let segment = self
            .list
            .iter()
            .skip(after)
            .find(|segment| segment.size > 0)?;
        Some(segment.locate(offset))
    }

    /// Where to start reading for the first batch at or after `timestamp`.
    pub fn locate_timestamp(&self, timestamp: u64) -> Option<Location> {
        let fits = |segment: &&Segment| segment.size > 0 && segment.max_timestamp >= timestamp;
        Some(self.list.iter().find(fits)?.locate_timestamp(timestamp))
    }

    /// Where reading goes on after the segment named `start`.
    pub fn after(&self, start: u64) -> Option<Location> {
        let after = self.list.partition_point(|segment| segment.start <= start);
        let segment = self.list.range(after..).find(|segment| segment.size > 0)?;
        Some(segment.locate(segment.start))
    }

    /// The segment named `start`.
    pub(crate) fn get(&self, start: u64) -> Option<&Segment> {
        let at = self.list.binary_search_by_key(&start, |it| it.start);
        self.list.get(at.ok()?)
    }

    pub(crate) fn get_mut(&mut self, start: u64) -> Option<&mut Segment> {
        self.changes += 1;
        let at = self.list.binary_search_by_key(&start, |it| it.start);
        self.totals.take();
        self.untrimmed.push(start);
        self.list.get_mut(at.ok()?)
    }

    /// The segment named `start` was found to have this sum; whether that is news.
    pub(crate) fn correct_sum(&mut self, start: u64, sum: u64) -> bool {
        let outdated = self
            .get(start)
            .filter(|segment| self.sums.of(segment) != Some(sum));
        let Some(segment) = outdated.map(Segment::summary) else {
            return false;
        };
        self.changes += 1;
        self.sums.set(&segment, Some(sum));
        true
    }

    /// Adds a segment that was missing, or that was part of another.
    pub(crate) fn insert(&mut self, segment: Segment) {
        self.changes += 1;
        let at = self.list.partition_point(|it| it.start < segment.start);
        self.totals.take();
        self.untrimmed.push(segment.start);
        self.list.insert(at, segment);
    }

    /// Start of the oldest segment.
    pub(crate) fn start(&self) -> u64 {
        self.list[0].start
    }

    /// Offset of the newest message on disk, or the last one that retention took.
    pub(crate) fn last_offset(&self) -> Option<u64> {
        let last = self.list.iter().rev().find_map(Segment::end);
        last.or(self.start().checked_sub(1))
    }

    /// The offsets between segments, ascending.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = Range<u64>> {
        self.totals().gaps.iter().cloned()
    }

    /// Where offsets continue, if `offset` is one of those.
    pub(crate) fn after_skip(&self, offset: u64) -> Option<u64> {
        let after = self.list.partition_point(|segment| segment.next <= offset);
        let start = self.list.get(after).filter(|_| after > 0)?.start;
        (start > offset).then_some(start)
    }

    /// Takes the oldest segment off, never the active one.
    pub fn remove_oldest(&mut self) -> Option<Segment> {
        if self.list.len() > 1 {
            self.gap_runs.set(&self.list[0], &[]);
            self.changes += 1;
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
