//! Executes one poll. A poll may need several disk reads, so a `PollJob` keeps its state between
//! them. It seeks the first message by a segment's sparse index or by a bookmark, reads the
//! segments piece by piece, and continues with the batches in memory.
//!
//! A job reads only bytes that were flushed when it issued the read, and switches to memory as soon
//! as memory has its next message. So it skips no messages if batches are flushed or dropped from
//! memory between two reads. On damage, a disk error or its deadline, the job ends with the
//! messages that it has. If it has none, the poll is refused.

use biplane_journal::{DiskError, DiskErrorKind, DiskOp, DiskReply, ReadBytes};

use super::bookmarks::{BOOKMARK_TICKS, Bookmark};
use super::decryption::Decryption;
use super::possible_duplicate::PossibleDuplicate;
use crate::format::batch::{self, BATCH_HEADER, BatchError, BatchHeader};
use crate::format::cipher::Cipher;
use crate::format::gap;
use crate::format::index_search::IndexSearch;
use crate::format::poll::{ReadSource, Selection, Start, Taken};
use crate::format::poll_reply::PollOrigin;
use crate::format::segments::{INDEX_STRIDE, IndexEntry, Location, Segment};
use crate::log::partition::Partition;
use crate::log::state::LogState;
use crate::node::context::Context;
use crate::node::io::PollQuery;
use crate::node::requests::preconditions::Terms;
use crate::recovery::scan;

/// Largest read of a poll, for a batch that exceeds the usual read size.
const READ_BYTES_MAX: u64 = 1 << 30;
/// Largest first read, whose `span` is the distance between two index entries. An index with a
/// wider span is incomplete.
const SPAN_BYTES_MAX: u64 = 16 << 20;
/// The file position of a [`Read::Pause`], which is beyond the end of any index file.
const PAUSE_POSITION: u64 = 1 << 40;

/// A poll in progress.
#[derive(Debug)]
pub(super) struct PollJob {
    pub(super) token: u64,
    pub(super) query: PollQuery,
    /// Set if the job serves no consumer, but reads a stored batch to learn whether a send is a
    /// retry.
    pub(super) possible_duplicate: Option<Box<PossibleDuplicate>>,
    pub(super) selection: Selection,
    pub(super) decryption: Decryption,
    /// The offset of the last committed message when the job began.
    pub(super) committed: u64,
    /// Tick at which the poll is answered with what it has.
    pub(super) deadline: u64,
    /// The consumer offset at which the poll started, if the poll must be refused when that
    /// changes.
    pub(super) expected_consumer_offset: Option<Option<u64>>,
    pub(super) origin: PollOrigin,
    /// Whether the next message exists but cannot be read.
    pub(super) is_blocked: bool,
    /// Whether the job may read from disk. Otherwise it is answered from memory or not at all.
    pub(super) may_read: bool,
    /// Where an earlier poll stopped, if that is this poll's first message.
    pub(super) bookmark: Option<Bookmark>,
    /// The bookmark that this poll leaves for the next one.
    pub(super) stopped_at: Option<Bookmark>,
    /// The entries of the index file before and after the position of the next read.
    between: Option<(IndexEntry, IndexEntry)>,
    read: Option<(u64, Read)>,
    /// The target of the last seek. It detects a seek that makes no progress.
    sought: Option<Start>,
    /// The base offset that the next batch on disk must have; `None` at a position from an index.
    expected: Option<u64>,
}

#[derive(Debug)]
enum Read {
    Index(Box<IndexSearch>),
    /// A segment read: its location, its length, and the position at which the segment ends or a
    /// damaged range begins.
    Log(Location, u32, u64),
    /// An empty read that yields the thread. Its completion continues the decryption.
    Pause,
}

/// The state of a job after a step.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum JobStep {
    /// It waits for the disk.
    Waiting,
    /// It is complete.
    Finished,
}

impl PollJob {
    pub(super) fn new(
        token: u64,
        query: PollQuery,
        start: Start,
        committed: u64,
        terms: &Terms,
        cx: &Context,
    ) -> Self {
        let limits = &cx.limits;
        let mut selection = Selection::new(start, query.count, committed, limits.poll_bytes_max);
        if let Some(bytes) = terms.bytes_max {
            // One message may exceed the limit, unless the host adds the result to a reply that
            // already has messages (`is_addition`).
            selection.strict_limit(bytes, (!terms.is_addition).into());
        }
        Self {
            token,
            query,
            possible_duplicate: None,
            selection,
            decryption: Decryption::default(),
            committed,
            deadline: cx.now
                + limits
                    .poll_ticks_max
                    .min(terms.poll_ticks.unwrap_or(u64::MAX)),
            expected_consumer_offset: None,
            origin: PollOrigin::default(),
            is_blocked: false,
            may_read: true,
            bookmark: None,
            stopped_at: None,
            between: None,
            read: None,
            sought: None,
            expected: None,
        }
    }

    /// Returns the token of the disk read that the job waits for.
    pub(super) fn awaited(&self) -> Option<u64> {
        self.read.as_ref().map(|(token, _)| *token)
    }

    fn submit(&mut self, op: DiskOp, read: Read, part: &Partition, cx: &mut Context) -> JobStep {
        if !self.may_read {
            self.is_blocked = true;
            return JobStep::Finished;
        }
        self.read = Some((cx.submit(part.queues.reads(self.token), op), read));
        JobStep::Waiting
    }

    /// Returns the cipher that decrypts the reply. `biplane backup`, which polls under the consumer
    /// id `BACKUP_COMMAND_KEY`, gets the batches as they are stored.
    pub(super) fn cipher<'a>(&self, cx: &'a Context) -> Option<&'a dyn Cipher> {
        let cipher = cx.options.cipher.as_ref()?;
        (self.query.key != gap::BACKUP_COMMAND_KEY).then(|| cipher.get())
    }

    /// Decrypts the next few batches of a job that has all its messages.
    pub(super) fn decrypt(&mut self, part: &Partition, cx: &mut Context) -> JobStep {
        if let Some(cipher) = self.cipher(cx) {
            self.decryption.add(self.selection.take_parts());
            self.decryption.advance(cipher);
        }
        if self.decryption.is_done() {
            return JobStep::Finished;
        }
        let pause = DiskOp::Read {
            path: part.paths.index(part.segments.active().start),
            offset: PAUSE_POSITION,
            len: 0,
        };
        self.submit(pause, Read::Pause, part, cx)
    }

    /// Collects messages from memory, or starts a disk read if memory lacks the next one.
    pub(super) fn advance(&mut self, part: &Partition, cx: &mut Context) -> JobStep {
        let state = &part.state;
        let segments = &part.segments;
        while !self.selection.is_full() {
            if let Some(next) = self.selection.next_offset() {
                self.selection.skip_to(part.skip_gaps(next));
            }
            let start = self.selection.looking_for();
            let location = match start {
                Start::Nothing => return JobStep::Finished,
                Start::Offset(offset) if state.resident_offsets().contains(&offset) => None,
                Start::Offset(offset) => segments.locate(offset),
                Start::Timestamp(wanted) if state.has_timestamp_in_memory(wanted) => None,
                Start::Timestamp(wanted) => segments.locate_timestamp(wanted),
            };
            if let Some(location) = location {
                // A second seek for the same target means that the disk does not have it.
                if self.sought.replace(start) == Some(start) {
                    return JobStep::Finished;
                }
                return self.seek(location, part, cx);
            }
            state.select(&mut self.selection, self.query.key);
            if self.selection.looking_for() == start {
                return JobStep::Finished;
            }
        }
        JobStep::Finished
    }

    /// Starts to read a segment: at the bookmark, after a search of the index file, or at the
    /// position from the index in memory.
    fn seek(&mut self, mut location: Location, part: &Partition, cx: &mut Context) -> JobStep {
        let start = location.start;
        if let Some(bookmark) = self.bookmark.take()
            && bookmark.segment == (part.manifest.epoch, start)
        {
            return self.resume(bookmark, location, part, cx);
        }
        let wanted = self.selection.looking_for();
        let segment = part.segments.get(start);
        if let Some(search) =
            segment.and_then(|segment| IndexSearch::new(segment, location, wanted))
        {
            return self.search(search.into(), part, cx);
        }
        location.span = location.span.min(SPAN_BYTES_MAX);
        self.expected = (location.position == 0).then_some(start);
        self.read_segment(location, part, cx)
    }

    /// Issues the next read of an index search, or reads the segment once the search has ended.
    fn search(&mut self, search: Box<IndexSearch>, part: &Partition, cx: &mut Context) -> JobStep {
        let Some(segment) = part.segments.get(search.segment) else {
            return self.on_segment_gone(part, cx);
        };
        if let Some(read) = search.read(&part.paths) {
            return self.submit(read, Read::Index(search), part, cx);
        }
        let location = Location {
            start: segment.start,
            position: search.before.position,
            size: segment.size,
            span: 0,
        };
        self.between = Some((search.before, search.after));
        self.expected = (location.position == 0).then_some(segment.start);
        self.read_segment(location, part, cx)
    }

    /// Continues at a bookmark, using its cached bytes first.
    fn resume(
        &mut self,
        bookmark: Bookmark,
        mut location: Location,
        part: &Partition,
        cx: &mut Context,
    ) -> JobStep {
        location.position = bookmark.position;
        location.span = bookmark.length.min(SPAN_BYTES_MAX);
        self.expected = Some(bookmark.base_offset);
        let Some(rest) = bookmark.rest else {
            return self.read_segment(location, part, cx);
        };
        // If the previous poll returned a part of this batch, it has already verified the checksum.
        let verified = if bookmark.base_offset < bookmark.offset {
            bookmark.length
        } else {
            0
        };
        match self.select_from(&rest, verified, cx) {
            BatchScan::Full { consumed } => {
                self.stop(location, (&rest, bookmark.memory), consumed, part, cx)
            }
            BatchScan::NeedsMore { consumed, wanted } => {
                location.position += consumed as u64;
                location.span = wanted;
                self.continue_at(location, part, cx)
            }
            // The file may have been repaired since these bytes were cached, so read it again.
            BatchScan::Damaged => {
                self.sought = None;
                self.advance(part, cx)
            }
        }
    }

    /// Ends the job and leaves a bookmark. `bytes` were read at `location`, and their buffer has
    /// the size `memory`.
    fn stop(
        &mut self,
        location: Location,
        (bytes, memory): (&ReadBytes, usize),
        consumed: usize,
        part: &Partition,
        cx: &Context,
    ) -> JobStep {
        let length =
            BatchHeader::read(&bytes.as_bytes()[consumed..]).map_or(0, |header| header.length);
        // `rest` has the bytes that this poll has read and not used, if they include a whole batch.
        let rest = bytes
            .slice(consumed..bytes.len())
            .filter(|rest| (1..=rest.len() as u64).contains(&length));
        let offsets = self.selection.next_offset().zip(self.expected);
        self.stopped_at = offsets.map(|(offset, base_offset)| Bookmark {
            offset,
            segment: (part.manifest.epoch, location.start),
            position: location.position + consumed as u64,
            base_offset,
            length,
            memory: if rest.is_some() { memory } else { 0 },
            rest,
            expires: cx.now + BOOKMARK_TICKS,
        });
        JobStep::Finished
    }

    /// Handles a segment that retention deleted during the poll. A poll without messages starts
    /// over.
    fn on_segment_gone(&mut self, part: &Partition, cx: &mut Context) -> JobStep {
        self.sought = None;
        match self.selection.count() {
            0 => self.advance(part, cx),
            _ => JobStep::Finished,
        }
    }

    /// Issues a segment read. It skips the holes before the wanted message, and stops at the first
    /// one after it.
    fn read_segment(
        &mut self,
        mut location: Location,
        part: &Partition,
        cx: &mut Context,
    ) -> JobStep {
        let mut end = location.size;
        for hole in part.faults.holes_in(location.start) {
            let is_before = match self.selection.looking_for() {
                Start::Offset(offset) => hole.offsets.end <= offset,
                Start::Timestamp(wanted) => hole.neighbour_timestamps.1 < wanted,
                Start::Nothing => false,
            };
            if hole.bytes.end <= location.position {
            } else if is_before {
                location.position = hole.bytes.end;
                self.expected = Some(hole.offsets.end);
            } else {
                end = end.min(hole.bytes.start);
                break;
            }
        }
        let left = end.saturating_sub(location.position);
        let needed = self.bytes_needed(location, part).unwrap_or(u64::MAX);
        self.between = None;
        let read_len = needed.min(cx.limits.read_chunk_bytes as u64);
        let len = location.span.max(read_len).min(left).min(READ_BYTES_MAX);
        let len = u32::try_from(len).unwrap_or(u32::MAX);
        if len == 0 {
            self.is_blocked = end < location.size;
            return JobStep::Finished;
        }
        let path = part.paths.log(location.start);
        let offset = location.position;
        let read = DiskOp::Read { path, offset, len };
        self.submit(read, Read::Log(location, len, end), part, cx)
    }

    /// Returns the distance from `location` to the index entry after the last wanted message.
    fn bytes_needed(&self, location: Location, part: &Partition) -> Option<u64> {
        let segment = part.segments.get(location.start)?;
        if segment
            .index
            .first()
            .is_none_or(|first| location.position < first.position)
        {
            return self.bytes_estimated(location, segment);
        }
        let first = match self.selection.looking_for() {
            Start::Offset(offset) => offset.max(segment.start),
            Start::Timestamp(_) | Start::Nothing => segment.offset_after(location.position),
        };
        let missing = self.query.count - self.selection.count();
        let end = segment.position_from(first.saturating_add(missing.into()));
        // With gap batches or a damaged index, messages lie further on than their offsets suggest.
        end.checked_sub(location.position)
            .filter(|bytes| *bytes >= BATCH_HEADER as u64)
    }

    /// Estimates [`Self::bytes_needed`] from the mean message size, for a range whose index is not
    /// in memory. It includes one more batch header, which gives the next read its length.
    fn bytes_estimated(&self, location: Location, segment: &Segment) -> Option<u64> {
        let from = self
            .expected
            .or(self.between.map(|(before, _)| before.offset))?;
        let first = match (self.selection.looking_for(), self.between) {
            (Start::Offset(offset), _) => offset.max(from),
            (_, Some((_, after))) => after.offset,
            (_, None) => from,
        };
        let end = first.saturating_add((self.query.count - self.selection.count()).into());
        let (bytes, messages) = match self.between {
            Some((before, after)) => (
                after.position - before.position,
                after.offset - before.offset,
            ),
            None => (segment.size, segment.messages),
        };
        let estimate = bytes
            .div_ceil(messages.max(1))
            .saturating_mul(end.saturating_sub(from));
        // A read that ends inside a large batch is repeated, so only small ones are read ahead.
        let is_large = location.span > INDEX_STRIDE / 4;
        let least = if is_large {
            location.span
        } else {
            INDEX_STRIDE
        };
        let needed = match self.between {
            // The poll wants only the first message of the batch at this position.
            _ if end.saturating_sub(from) == 1 => least,
            Some((_, after)) if end <= after.offset && first > from => bytes,
            _ => estimate.max(least),
        };
        Some(needed.saturating_add(BATCH_HEADER as u64))
    }

    /// Handles the completion of the job's read.
    pub(super) fn on_read(
        &mut self,
        result: &Result<DiskReply, DiskError>,
        part: &mut Partition,
        cx: &mut Context,
    ) -> JobStep {
        let bytes = match result {
            Ok(DiskReply::Data(bytes)) => Some(bytes),
            Err(error)
                if error.kind != DiskErrorKind::NotFound && !scan::is_medium_error(error) =>
            {
                self.is_blocked = true;
                return JobStep::Finished;
            }
            _ => None,
        };
        let (location, len, end) = match self.read.take() {
            Some((_, Read::Log(location, len, end))) => (location, len, end),
            Some((_, Read::Index(mut search))) => {
                search.feed(bytes.map_or(&[], ReadBytes::as_bytes));
                // Have the segment verified if its index is damaged, or has lost entries
                // (`sparse_indexes`).
                if search.is_file_invalid || part.faults.sparse_indexes.contains(&search.segment) {
                    part.faults.to_verify.insert(search.segment);
                }
                return self.search(search, part, cx);
            }
            Some((_, Read::Pause)) | None => return JobStep::Finished,
        };
        let is_whole = bytes.is_some_and(|bytes| bytes.len() == len as usize);
        let left = end - location.position;
        let walk = bytes.map_or(BatchScan::Damaged, |bytes| self.select_from(bytes, 0, cx));
        if let (BatchScan::Full { consumed }, Some(bytes)) = (&walk, bytes) {
            // The bookmark keeps these bytes, so they count against the host's memory budget.
            cx.record_loaded(part.id(), bytes.len());
            return self.stop(location, (bytes, bytes.len()), *consumed, part, cx);
        }
        match walk {
            // If a batch is longer than the read, read again with the length from its header. A
            // length beyond the end of the segment means damage.
            BatchScan::NeedsMore { consumed, wanted }
                if consumed > 0 || is_whole && wanted > u64::from(len) && wanted <= left =>
            {
                let location = Location {
                    position: location.position + consumed as u64,
                    span: wanted,
                    ..location
                };
                self.continue_at(location, part, cx)
            }
            _ if part.segments.get(location.start).is_none() => self.on_segment_gone(part, cx),
            _ => {
                let read = location.position..location.position + u64::from(len);
                // The bytes are unreadable or invalid, so mark the segment as suspect.
                part.faults.suspect_at(location.start, read);
                self.is_blocked = true;
                JobStep::Finished
            }
        }
    }

    /// Continues after a read that did not complete the poll: in this segment, the next, or memory.
    fn continue_at(&mut self, location: Location, part: &Partition, cx: &mut Context) -> JobStep {
        if self.selection.count() > 0 {
            return if location.position < location.size {
                if !self.is_in_memory(&part.state) {
                    self.read_segment(location, part, cx)
                } else {
                    self.advance(part, cx)
                }
            } else {
                self.advance(part, cx)
            };
        }
        if location.position < location.size {
            return self.read_segment(location, part, cx);
        }
        // The segment may have ended with gap batches, and have grown since the read.
        let grown = part.segments.get(location.start).map(|it| it.size);
        let grown = grown.filter(|size| *size > location.size);
        let grown = grown.map(|size| Location { size, ..location });
        match grown.or_else(|| part.segments.after(location.start)) {
            Some(next) => {
                self.expected = self
                    .expected
                    .filter(|_| grown.is_some())
                    .or(Some(next.start));
                self.read_segment(Location { span: 0, ..next }, part, cx)
            }
            None => {
                part.state.select(&mut self.selection, self.query.key);
                JobStep::Finished
            }
        }
    }

    fn is_in_memory(&self, state: &LogState) -> bool {
        let next = self.selection.next_offset();
        next.is_some_and(|next| state.resident_offsets().contains(&next))
    }

    /// Whether a batch is the one expected at this position. A damaged index must not make the poll
    /// start after its first message.
    fn is_expected(&self, header: &BatchHeader) -> bool {
        match (self.expected, self.selection.looking_for()) {
            (Some(expected), _) => header.base_offset == expected,
            (None, Start::Offset(offset)) => header.base_offset <= offset,
            (None, Start::Timestamp(wanted)) => header.base_timestamp <= wanted,
            (None, Start::Nothing) => true,
        }
    }

    /// Adds the whole batches of a read to the selection. The first `verified` bytes need no
    /// checksum verification.
    fn select_from(&mut self, bytes: &ReadBytes, verified: u64, cx: &Context) -> BatchScan {
        let mut at = 0;
        let mut wanted = 0;
        while let Some(rest) = bytes.as_bytes().get(at..).filter(|rest| !rest.is_empty()) {
            let verify = cx.limits.validate_checksum && at as u64 >= verified;
            let header = match read_header(rest, verify) {
                Ok(header) if self.is_expected(&header) => header,
                Err(BatchError::Incomplete) => {
                    wanted = BatchHeader::read(rest).map_or(0, |header| header.length);
                    break;
                }
                _ => return BatchScan::Damaged,
            };
            let length = usize::try_from(header.length).unwrap_or(usize::MAX);
            let end = at.saturating_add(length);
            let meta = header.meta();
            let Some(batch) = bytes.slice(at..end) else {
                break;
            };
            self.expected = Some(meta.next_offset());
            if gap::is_skipped(rest, self.query.key) {
                self.selection.skip_to(meta.next_offset());
            } else if self.selection.offer(&meta, &ReadSource(batch)) == Taken::Done {
                if self.selection.next_offset() == self.expected {
                    return BatchScan::Full { consumed: end };
                }
                self.expected = Some(meta.base_offset);
                return BatchScan::Full { consumed: at };
            }
            at = end;
        }
        BatchScan::NeedsMore {
            consumed: at,
            wanted,
        }
    }
}

/// The result of scanning the batches of one read.
enum BatchScan {
    /// The selection is complete. The first message that it did not take is in the batch at byte
    /// `consumed`.
    Full { consumed: usize },
    /// A batch is damaged.
    Damaged,
    /// The poll needs more than the whole batches up to byte `consumed`. The next batch has
    /// `wanted` bytes, or 0 if that is unknown.
    NeedsMore { consumed: usize, wanted: u64 },
}

fn read_header(bytes: &[u8], verify: bool) -> Result<BatchHeader, BatchError> {
    if verify {
        return batch::verify_first(bytes);
    }
    let header = BatchHeader::read(bytes).ok_or(BatchError::Incomplete)?;
    if header.length < BATCH_HEADER as u64 || header.count == 0 {
        return Err(BatchError::Layout);
    }
    if header.length > bytes.len() as u64 {
        return Err(BatchError::Incomplete);
    }
    Ok(header)
}
