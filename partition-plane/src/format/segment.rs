//! The in-memory description of one segment and its sparse index. A segment is a `.log` file of
//! batches. Its `.index` file maps some offsets and timestamps to byte positions, so that a poll
//! need not scan from the start (spec chapter 06 sections 14.2 and 14.3).
//!
//! Here *log* means that `.log` file, and a *position* is a byte position in it.

/// Size of an index entry.
pub const INDEX_ENTRY_BYTES: usize = 24;
/// Distance in log bytes between two entries of a rebuilt index, and of the index in memory.
pub const INDEX_STRIDE: u64 = 64 << 10;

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
    /// Encodes the entry.
    pub fn encode(self) -> [u8; INDEX_ENTRY_BYTES] {
        let mut out = [0; INDEX_ENTRY_BYTES];
        out[..8].copy_from_slice(&self.offset.to_le_bytes());
        out[8..16].copy_from_slice(&self.timestamp.to_le_bytes());
        out[16..].copy_from_slice(&self.position.to_le_bytes());
        out
    }

    /// Whether a field is zero because it did not reach the disk. `number` is the entry's index in
    /// its file: only the first entry can have offset or position 0.
    pub(crate) fn is_unwritten(self, number: usize) -> bool {
        self.timestamp == 0 || number > 0 && (self.offset == 0 || self.position == 0)
    }

    /// Reads every whole entry; a trailing partial one is ignored.
    pub fn decode_all(bytes: &[u8]) -> Vec<Self> {
        let field = |entry: &[u8], at: usize| {
            let value = entry[at..at + 8].first_chunk::<8>();
            u64::from_le_bytes(*value.expect("eight bytes of a whole entry"))
        };
        let read = |entry: &[u8; INDEX_ENTRY_BYTES]| Self {
            offset: field(entry, 0),
            timestamp: field(entry, 8),
            position: field(entry, 16),
        };
        bytes.as_chunks().0.iter().map(read).collect()
    }
}

/// The fields of a stamped batch that the segment bookkeeping needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchMeta {
    /// Offset of its first message.
    pub base_offset: u64,
    /// The time at which the primary appended the batch, in microseconds.
    pub base_timestamp: u64,
    /// Messages in the batch, not zero.
    pub count: u32,
    /// Bytes of the batch, header included.
    pub len: u64,
}

impl BatchMeta {
    /// Returns the offset of the last message.
    pub fn last_offset(&self) -> u64 {
        self.base_offset
            .saturating_add(u64::from(self.count))
            .saturating_sub(1)
    }

    /// Returns the offset after the last message.
    pub fn next_offset(&self) -> u64 {
        self.base_offset.saturating_add(u64::from(self.count))
    }
}

/// One segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    /// The first offset, after which the files are named.
    pub start: u64,
    /// The valid length of the log file. The file itself may be longer.
    pub size: u64,
    /// Offset after the last message; `start` while empty.
    pub next: u64,
    /// The number of messages in it.
    pub messages: u64,
    /// Base timestamp of the newest batch; 0 while empty.
    pub max_timestamp: u64,
    /// Whether nothing is appended to it any more.
    pub sealed: bool,
    /// The valid length of the index file.
    pub index_size: u64,
    /// The index entries in memory, at least [`INDEX_STRIDE`] apart. The earlier entries may be
    /// missing.
    pub index: Vec<IndexEntry>,
    /// The XXH3 hash of the log's bytes, if it was read completely since the last append.
    pub digest: Option<u64>,
}

impl Segment {
    /// Returns an empty segment.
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

    /// Encodes the index in memory as the new index file, and sets `index_size` to its length.
    pub(crate) fn rebuild_index(&mut self) -> Vec<u8> {
        let bytes: Vec<u8> = self.index.iter().flat_map(|entry| entry.encode()).collect();
        self.index_size = bytes.len() as u64;
        bytes
    }

    /// Returns the offset of the last message, if any.
    pub fn end(&self) -> Option<u64> {
        (self.next > self.start).then(|| self.next - 1)
    }

    /// Adds a batch at the end, without changing `index_size`.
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

    /// Extends the segment over bytes and offsets whose batches cannot be read.
    pub(crate) fn extend_to(&mut self, size: u64, next: u64) {
        if self.size == 0 {
            self.index = vec![self.first_entry()];
        }
        self.size = size;
        self.next = next;
        self.digest = None;
        self.messages = next - self.start;
    }

    pub(super) fn first_entry(&self) -> IndexEntry {
        IndexEntry {
            offset: self.start,
            timestamp: 0,
            position: 0,
        }
    }

    /// Returns the form in which the segment manifest records the segment: a copy with only the
    /// last entry of the index.
    pub(crate) fn summary(&self) -> Self {
        Self {
            index: Vec::from_iter(self.index.last().copied()),
            sealed: false,
            ..*self
        }
    }

    /// Whether some entries of the index file are not in memory.
    pub(crate) fn has_index_entries_only_on_disk(&self) -> bool {
        self.size > 0 && self.index.first().is_none_or(|first| first.position > 0)
    }

    /// Returns the position of the first indexed batch that starts at or after `offset`, or else
    /// the segment's size.
    pub(crate) fn position_from(&self, offset: u64) -> u64 {
        let at = self.index.partition_point(|entry| entry.offset < offset);
        self.index.get(at).map_or(self.size, |entry| entry.position)
    }

    /// Returns the offset of the first index entry after `position`, or else the segment's next
    /// offset.
    pub(crate) fn offset_after(&self, position: u64) -> u64 {
        let at = self
            .index
            .partition_point(|entry| entry.position <= position);
        self.index.get(at).map_or(self.next, |entry| entry.offset)
    }

    /// Returns the location of a batch at or before `offset`.
    pub(super) fn locate(&self, offset: u64) -> Location {
        self.location(self.index.partition_point(|entry| entry.offset <= offset))
    }

    /// Returns the location of a batch at or before the first one with at least `timestamp`.
    pub(super) fn locate_timestamp(&self, timestamp: u64) -> Location {
        self.location(
            self.index
                .partition_point(|entry| entry.timestamp <= timestamp),
        )
    }

    /// Returns the location of the index entry before number `after`, or the start of the segment.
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

/// A position in a segment at which a read can begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    /// The start offset of the segment.
    pub start: u64,
    /// Byte position of some batch at or before the wanted one.
    pub position: u64,
    /// The valid length of the segment.
    pub size: u64,
    /// The distance from `position` to the next indexed position. A read of this length contains at
    /// least one whole batch.
    pub span: u64,
}
