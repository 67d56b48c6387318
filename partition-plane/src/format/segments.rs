//! Where an offset lives on disk: the segments of one partition and their sparse indexes
//! (chapter 06 sections 14.2 and 14.3).
//!
//! Pure bookkeeping. A [`FlushPlan`] says which bytes of which batches go where; it changes
//! nothing until every write of it completed, so a failed flush is simply planned again and
//! overwrites in place. The roll rule looks at committed ops alone: however flushes are
//! grouped, every replica cuts its segments at the same batch.

mod cursor;

use std::collections::VecDeque;
use std::ops::Range;

use self::cursor::Cursor;
use super::gap_runs::GapRuns;

/// Size of an index entry.
pub const INDEX_ENTRY_BYTES: usize = 24;
/// Distance in log bytes between two entries of a rebuilt index, and of the index in memory.
pub const INDEX_STRIDE: u64 = 64 << 10;
/// Bytes of an index file that are read at most.
pub(crate) const INDEX_BYTES_MAX: u64 = 256 << 20;

/// One entry of an `.index` file: a batch and where it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexEntry {
    /// Base offset of the batch.
    pub offset: u64,
    /// Base timestamp of the batch, in microseconds.
    pub timestamp: u64,
    /// Byte position of the batch in the `.log`.
    pub position: u64,
}

impl IndexEntry {
    /// The entry's bytes.
    pub fn encode(self) -> [u8; INDEX_ENTRY_BYTES] {
        let mut out = [0; INDEX_ENTRY_BYTES];
        out[..8].copy_from_slice(&self.offset.to_le_bytes());
        out[8..16].copy_from_slice(&self.timestamp.to_le_bytes());
        out[16..].copy_from_slice(&self.position.to_le_bytes());
        out
    }

    /// Reads every whole entry; a trailing partial one is ignored.
    pub fn decode_all(bytes: &[u8]) -> Vec<Self> {
        let field = |entry: &[u8], at: usize| {
            let value = entry[at..at + 8].first_chunk::<8>();
            u64::from_le_bytes(*value.expect("eight bytes of a whole entry"))
        };
        let read = |entry: &[u8]| Self {
            offset: field(entry, 0),
            timestamp: field(entry, 8),
            position: field(entry, 16),
        };
        bytes.chunks_exact(INDEX_ENTRY_BYTES).map(read).collect()
    }
}

/// What the bookkeeping needs to know of a stamped batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchMeta {
    /// Offset of its first message.
    pub base_offset: u64,
    /// Broker time of the batch, in microseconds.
    pub base_timestamp: u64,
    /// Messages in the batch, not zero.
    pub count: u32,
    /// Bytes of the batch, header included.
    pub len: u64,
}

impl BatchMeta {
    /// Offset of the last message.
    pub fn last_offset(&self) -> u64 {
        self.base_offset
            .saturating_add(u64::from(self.count))
            .saturating_sub(1)
    }

    /// Offset after the last message.
    pub fn next_offset(&self) -> u64 {
        self.base_offset.saturating_add(u64::from(self.count))
    }
}

/// Name of a segment's log file.
pub fn log_name(start: u64) -> String {
    format!("{start:020}.log")
}

/// Name of a segment's index file.
pub fn index_name(start: u64) -> String {
    format!("{start:020}.index")
}

/// One segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    /// Offset the file is named after.
    pub start: u64,
    /// Bytes of log that count.
    pub size: u64,
    /// Offset after the last message; `start` while empty.
    pub next: u64,
    /// Messages in it.
    pub messages: u64,
    /// Base timestamp of the newest batch; 0 while empty.
    pub max_timestamp: u64,
    /// Whether nothing is appended to it any more.
    pub sealed: bool,
    /// Length of the index file that counts.
    pub index_size: u64,
    /// Index in memory, thinned to the stride. After a start it has only its last entries, until a
    /// poll needs the others.
    pub index: Vec<IndexEntry>,
    /// XXH3 of its bytes, when it was read whole since the last append.
    pub digest: Option<u64>,
}

impl Segment {
    /// An empty segment.
    pub fn empty(start: u64) -> Self {
        Self {
            start,
            size: 0,
            next: start,
            messages: 0,
            max_timestamp: 0,
            sealed: false,
            index_size: 0,
            index: Vec::new(),
            digest: None,
        }
    }

    /// The bytes of its index file, whose size it takes on.
    pub(crate) fn rebuild_index(&mut self) -> Vec<u8> {
        let bytes: Vec<u8> = self.index.iter().flat_map(|entry| entry.encode()).collect();
        self.index_size = bytes.len() as u64;
        bytes
    }

    /// Offset of the last message, if any.
    pub fn end(&self) -> Option<u64> {
        (self.next > self.start).then(|| self.next - 1)
    }

    /// Adds a batch at the end, without touching the index file's length.
    pub fn append(&mut self, batch: &BatchMeta) {
        let far = |last: &IndexEntry| self.size - last.position >= INDEX_STRIDE;
        if self.index.last().is_none_or(far) {
            self.index.push(IndexEntry {
                offset: batch.base_offset,
                timestamp: batch.base_timestamp,
                position: self.size,
            });
        }
        self.digest = None;
        self.size += batch.len;
        self.next = batch.next_offset();
        self.messages += u64::from(batch.count);
        self.max_timestamp = self.max_timestamp.max(batch.base_timestamp);
    }

    /// Grows over bytes and offsets that cannot be read.
    pub(crate) fn extend_to(&mut self, size: u64, next: u64) {
        if self.size == 0 {
            self.index = vec![self.first_entry()];
        }
        (self.size, self.next, self.digest) = (size, next, None);
        self.messages = next - self.start;
    }

    fn first_entry(&self) -> IndexEntry {
        IndexEntry {
            offset: self.start,
            timestamp: 0,
            position: 0,
        }
    }

    /// A copy with only the last entry of the index.
    pub(crate) fn summary(&self) -> Self {
        Self {
            index: Vec::from_iter(self.index.last().copied()),
            sealed: false,
            ..*self
        }
    }

    /// Whether entries of the index file are not in memory.
    pub(crate) fn lacks_index(&self) -> bool {
        self.size > 0 && self.index.first().is_none_or(|first| first.position > 0)
    }

    /// Puts the entries of the index file in front of those in memory. The file has no checksum,
    /// so they remain hints that a reader checks against the batch it finds.
    pub(crate) fn load_index(&mut self, file: &[u8]) {
        if !self.lacks_index() {
            return;
        }
        let known = self.index.first();
        let (size, next) = known.map_or((self.size, self.next), |it| (it.position, it.offset));
        let mut index = vec![self.first_entry()];
        for entry in IndexEntry::decode_all(file) {
            let last = index[index.len() - 1];
            if (last.position + INDEX_STRIDE..size).contains(&entry.position)
                && (last.offset + 1..next).contains(&entry.offset)
            {
                index.push(entry);
            }
        }
        self.index.splice(..0, index);
    }

    /// A batch at or before `offset`.
    fn locate(&self, offset: u64) -> Location {
        self.location(self.index.partition_point(|entry| entry.offset <= offset))
    }

    /// A batch at or before the first of at least `timestamp`.
    fn locate_timestamp(&self, timestamp: u64) -> Location {
        self.location(
            self.index
                .partition_point(|entry| entry.timestamp <= timestamp),
        )
    }

    /// The place of the index entry before `after`, or the start.
    fn location(&self, after: usize) -> Location {
        let entry = after.checked_sub(1).map(|at| self.index[at]);
        let position = entry.map_or(0, |entry| entry.position);
        let next = self
            .index
            .get(after)
            .map_or(self.size, |next| next.position);
        Location {
            start: self.start,
            position,
            size: self.size,
            span: next.saturating_sub(position),
        }
    }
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
}

impl FlushPlan {
    pub(crate) fn bytes(&self) -> u64 {
        self.batches.iter().map(|batch| batch.len).sum()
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

/// A place to read from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    /// Segment, by its start offset.
    pub start: u64,
    /// Byte position of some batch at or before the wanted one.
    pub position: u64,
    /// Bytes of the segment that count.
    pub size: u64,
    /// Bytes from the position to the next one the index knows: a read of so many has a whole
    /// batch.
    pub span: u64,
}

/// The segments of one partition, ascending; the last one is active.
#[derive(Debug, Clone)]
pub struct Segments {
    list: VecDeque<Segment>,
    segment_size: u64,
    pub(crate) gap_runs: GapRuns,
}

impl Segments {
    /// One empty segment at `start`.
    pub fn fresh(start: u64, segment_size: u64) -> Self {
        Self {
            list: VecDeque::from([Segment::empty(start)]),
            gap_runs: GapRuns::default(),
            segment_size: segment_size.max(1),
        }
    }

    /// Segments as recovery found them: ascending, at least one, and contiguous except behind an
    /// empty one.
    pub fn recovered(list: Vec<Segment>, segment_size: u64) -> Self {
        assert!(!list.is_empty(), "a partition has a segment");
        Self {
            list: list.into(),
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

    /// Newest base timestamp on disk, or 0.
    pub fn max_timestamp(&self) -> u64 {
        self.list
            .iter()
            .map(|segment| segment.max_timestamp)
            .max()
            .unwrap_or(0)
    }

    /// Bytes of all logs.
    pub fn bytes(&self) -> u64 {
        self.list.iter().map(|segment| segment.size).sum()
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
        FlushPlan { parts, batches }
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
        }
    }

    /// Every write of `plan` completed.
    pub fn apply(&mut self, plan: FlushPlan) {
        for part in plan.parts {
            if part.creates {
                self.begin_at(part.start);
            }
            let active = self.active_mut();
            plan.batches[part.batches]
                .iter()
                .for_each(|batch| active.append(batch));
            if let Some((at, _)) = part.index {
                active.index_size = at + INDEX_ENTRY_BYTES as u64;
            }
        }
    }

    /// Seals the active segment.
    pub(crate) fn begin_at(&mut self, start: u64) {
        self.active_mut().sealed = true;
        self.list.push_back(Segment::empty(start));
    }

    /// The summary of the active segment as it will be after `plan`.
    pub(crate) fn end_after(&self, plan: &FlushPlan) -> Segment {
        let mut end = Self::recovered(vec![self.active().summary()], self.segment_size);
        end.apply(plan.clone());
        end.active().summary()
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
        let segment = self
            .list
            .iter()
            .find(|segment| segment.start > start && segment.size > 0)?;
        Some(segment.locate(segment.start))
    }

    /// The segment named `start`.
    pub(crate) fn get(&self, start: u64) -> Option<&Segment> {
        let at = self.list.binary_search_by_key(&start, |it| it.start);
        self.list.get(at.ok()?)
    }

    pub(crate) fn get_mut(&mut self, start: u64) -> Option<&mut Segment> {
        let at = self.list.binary_search_by_key(&start, |it| it.start);
        self.list.get_mut(at.ok()?)
    }

    /// Adds a segment that was missing, or that was part of another.
    pub(crate) fn insert(&mut self, segment: Segment) {
        let at = self.list.partition_point(|it| it.start < segment.start);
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
        let pairs = self.list.iter().zip(self.list.iter().skip(1));
        let between = pairs.map(|(before, after)| before.next..after.start);
        between.filter(|gap| !gap.is_empty())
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
            self.list.pop_front()
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests;
