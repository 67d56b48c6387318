//! A poll that needs the disk: chunk by chunk from a segment, then from what is in memory.
//!
//! A job reads only bytes below the flushed end it knew when it asked, and goes on in memory as
//! soon as memory reaches back far enough, so a flush or an eviction in between cannot open a
//! hole. Damage, a failing disk or the deadline end the walk: what was collected before is the
//! answer, and a poll that has nothing is refused.

use biplane_journal::{DiskError, DiskErrorKind, DiskOp, DiskReply, ReadBytes};

use crate::format::batch::{self, BATCH_HEADER, BatchError, BatchHeader};
use crate::format::gap;
use crate::format::poll::{ReadSource, Selection, Start, Taken};
use crate::format::segments::{INDEX_BYTES_MAX, Location, Segment};
use crate::log::partition::Partition;
use crate::log::state::LogState;
use crate::node::context::Context;
use crate::node::io::PollQuery;
use crate::node::terms::Terms;
use crate::recovery::scan;

/// Largest read of a poll, for a batch that does not fit a chunk.
const READ_BYTES_MAX: u64 = 1 << 30;
/// Largest first read: an index that is sparser than this is incomplete.
const SPAN_BYTES_MAX: u64 = 16 << 20;

/// A poll under way.
#[derive(Debug)]
pub(super) struct PollJob {
    pub(super) token: u64,
    pub(super) query: PollQuery,
    pub(super) selection: Selection,
    /// Last committed offset when the poll was planned.
    pub(super) committed: u64,
    /// Tick at which the poll is answered with what it has.
    pub(super) deadline: u64,
    /// The stored offset, for a poll that is refused if that moves meanwhile.
    pub(super) relies_on: Option<Option<u64>>,
    /// The next message exists and cannot be read.
    pub(super) is_blocked: bool,
    read: Option<(u64, Read)>,
    /// What the disk was last asked to find.
    sought: Option<Start>,
    /// Base offset of the next batch on disk; `None` at a place that an index named.
    expected: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
enum Read {
    /// The index file of the segment with this start.
    Index(u64),
    /// So many bytes, of those up to the byte at which the segment ends or a hole begins.
    Log(Location, u32, u64),
}

/// What a job wants after a step.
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
            selection.cut_at(bytes, (!terms.is_addition).into());
        }
        Self {
            token,
            query,
            selection,
            committed,
            deadline: cx.now
                + limits
                    .poll_ticks_max
                    .min(terms.poll_ticks.unwrap_or(u64::MAX)),
            relies_on: None,
            is_blocked: false,
            read: None,
            sought: None,
            expected: None,
        }
    }

    /// Whether the read `token` is this job's.
    pub(super) fn awaits(&self, token: u64) -> bool {
        self.read.is_some_and(|read| read.0 == token)
    }

    /// Takes what memory has, and asks the disk for what it lacks.
    pub(super) fn advance(&mut self, part: &Partition, cx: &mut Context) -> JobStep {
        let (state, segments) = (&part.state, &part.segments);
        while !self.selection.is_full() {
            if let Some(next) = self.selection.next_offset() {
                self.selection.skip_to(part.behind_gaps(next));
            }
            let start = self.selection.looking_for();
            let location = match start {
                Start::Nothing => return JobStep::Finished,
                Start::Offset(offset) if state.resident_offsets().contains(&offset) => None,
                Start::Offset(offset) => segments.locate(offset),
                Start::Timestamp(wanted) if state.is_time_resident(wanted) => None,
                Start::Timestamp(wanted) => segments.locate_timestamp(wanted),
            };
            if let Some(location) = location {
                // Coming back to the same place means that the disk does not have it.
                if self.sought.replace(start) == Some(start) {
                    return JobStep::Finished;
                }
                return self.seek(location, part, cx);
            }
            state.select(&mut self.selection);
            if self.selection.looking_for() == start {
                return JobStep::Finished;
            }
        }
        JobStep::Finished
    }

    /// Reads from a place that the index gave, or reads the rest of that index first.
    fn seek(&mut self, mut location: Location, part: &Partition, cx: &mut Context) -> JobStep {
        let start = location.start;
        let is_at_start = matches!(self.sought, Some(Start::Offset(offset)) if offset <= start);
        let lacks_index = |it: &&Segment| it.lacks_index() && location.position == 0;
        match part.segments.get(start).filter(lacks_index) {
            Some(_) if is_at_start => location.span = 0,
            Some(segment) => {
                let len = segment.index_size.min(INDEX_BYTES_MAX) as u32;
                let (path, offset) = (part.paths.index(start), 0);
                let token = cx.submit(
                    part.queues.reads(self.token),
                    DiskOp::Read { path, offset, len },
                );
                self.read = Some((token, Read::Index(start)));
                return JobStep::Waiting;
            }
            None => location.span = location.span.min(SPAN_BYTES_MAX),
        }
        self.expected = (location.position == 0).then_some(start);
        self.ask(location, part, cx)
    }

    fn ask(&mut self, mut location: Location, part: &Partition, cx: &mut Context) -> JobStep {
        let mut end = location.size;
        for hole in part.faults.holes_in(location.start) {
            let is_before = match self.selection.looking_for() {
                Start::Offset(offset) => hole.offsets.end <= offset,
                Start::Timestamp(wanted) => hole.times.1 < wanted,
                Start::Nothing => false,
            };
            if hole.bytes.end <= location.position {
            } else if is_before {
                (location.position, self.expected) = (hole.bytes.end, Some(hole.offsets.end));
            } else {
                end = end.min(hole.bytes.start);
                break;
            }
        }
        let left = end.saturating_sub(location.position);
        let needed = self.bytes_needed(location, part).unwrap_or(u64::MAX);
        let chunk = needed.min(cx.limits.read_chunk_bytes as u64);
        let len = location.span.max(chunk).min(left).min(READ_BYTES_MAX);
        let len = u32::try_from(len).unwrap_or(u32::MAX);
        if len == 0 {
            self.is_blocked = end < location.size;
            return JobStep::Finished;
        }
        let (path, offset) = (part.paths.log(location.start), location.position);
        let queue = part.queues.reads(self.token);
        let token = cx.submit(queue, DiskOp::Read { path, offset, len });
        self.read = Some((token, Read::Log(location, len, end)));
        JobStep::Waiting
    }

    /// From `location` to the index entry behind the last message that the poll wants.
    fn bytes_needed(&self, location: Location, part: &Partition) -> Option<u64> {
        let segment = part.segments.get(location.start)?;
        let first = match self.selection.looking_for() {
            Start::Offset(offset) => offset.max(segment.start),
            Start::Timestamp(_) | Start::Nothing => segment.offset_behind(location.position),
        };
        let missing = self.query.count - self.selection.count();
        let end = segment.position_from(first.saturating_add(missing.into()));
        // Gap batches and a damaged index put messages further on than their offsets say.
        end.checked_sub(location.position)
            .filter(|bytes| *bytes >= BATCH_HEADER as u64)
    }

    /// The answer to the job's read.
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
            Some((_, Read::Index(start))) => {
                let bytes = bytes.map_or(&[][..], ReadBytes::as_bytes);
                if let Some(segment) = part.segments.get_mut(start) {
                    segment.load_index(bytes);
                    let is_short = (bytes.len() as u64) < segment.index_size.min(INDEX_BYTES_MAX);
                    part.faults.unchecked.extend(is_short.then_some(start));
                }
                self.sought = None;
                return self.advance(part, cx);
            }
            None => return JobStep::Finished,
        };
        let is_whole = bytes.is_some_and(|bytes| bytes.len() == len as usize);
        let left = end - location.position;
        match bytes.map_or(Walk::Broken, |bytes| {
            self.take(bytes, cx.limits.validate_checksum)
        }) {
            Walk::Full => JobStep::Finished,
            // A batch longer than what was read is asked for with the length it announces; one
            // that announces more than the segment has is damage.
            Walk::Through { consumed, wanted }
                if consumed > 0 || is_whole && wanted > u64::from(len) && wanted <= left =>
            {
                let location = Location {
                    position: location.position + consumed as u64,
                    span: wanted,
                    ..location
                };
                self.continue_at(location, part, cx)
            }
            // Retention has taken the segment meanwhile.
            _ if part.segments.get(location.start).is_none() => {
                self.sought = None;
                match self.selection.count() {
                    0 => self.advance(part, cx),
                    _ => JobStep::Finished,
                }
            }
            Walk::Broken | Walk::Through { .. } => {
                part.faults.suspects.insert(location.start);
                self.is_blocked = true;
                JobStep::Finished
            }
        }
    }

    fn continue_at(&mut self, location: Location, part: &Partition, cx: &mut Context) -> JobStep {
        if self.selection.count() > 0 {
            return match location.position < location.size {
                true if !self.is_in_memory(&part.state) => self.ask(location, part, cx),
                _ => self.advance(part, cx),
            };
        }
        if location.position < location.size {
            return self.ask(location, part, cx);
        }
        // The segment may have grown behind a gap that it ended with.
        let grown = part.segments.get(location.start).map(|it| it.size);
        let grown = grown.filter(|size| *size > location.size);
        let grown = grown.map(|size| Location { size, ..location });
        match grown.or_else(|| part.segments.after(location.start)) {
            Some(next) => {
                self.expected = self
                    .expected
                    .filter(|_| grown.is_some())
                    .or(Some(next.start));
                self.ask(Location { span: 0, ..next }, part, cx)
            }
            None => {
                part.state.select(&mut self.selection);
                JobStep::Finished
            }
        }
    }

    fn is_in_memory(&self, state: &LogState) -> bool {
        let next = self.selection.next_offset();
        next.is_some_and(|next| state.resident_offsets().contains(&next))
    }

    /// Whether a batch is the one that should stand here. A damaged index must not make the poll
    /// begin behind its message.
    fn is_in_place(&self, header: &BatchHeader) -> bool {
        match (self.expected, self.selection.looking_for()) {
            (Some(expected), _) => header.base_offset == expected,
            (None, Start::Offset(offset)) => header.base_offset <= offset,
            (None, Start::Timestamp(wanted)) => header.base_timestamp <= wanted,
            (None, Start::Nothing) => true,
        }
    }

    /// Offers every whole batch of a read.
    fn take(&mut self, bytes: &ReadBytes, verify: bool) -> Walk {
        let mut at = 0;
        let mut wanted = 0;
        while let Some(rest) = bytes.as_bytes().get(at..).filter(|rest| !rest.is_empty()) {
            let header = match read_header(rest, verify) {
                Ok(header) if self.is_in_place(&header) => header,
                Err(BatchError::Incomplete) => {
                    wanted = BatchHeader::read(rest).map_or(0, |header| header.length);
                    break;
                }
                _ => return Walk::Broken,
            };
            let length = usize::try_from(header.length).unwrap_or(usize::MAX);
            let (end, meta) = (at.saturating_add(length), header.meta());
            let Some(batch) = bytes.slice(at..end) else {
                break;
            };
            self.expected = Some(meta.next_offset());
            if gap::is_gap(rest) && self.query.key != gap::BACKUP {
                self.selection.skip_to(meta.next_offset());
            } else if self.selection.offer(&meta, &ReadSource(batch)) == Taken::Done {
                return Walk::Full;
            }
            at = end;
        }
        Walk::Through {
            consumed: at,
            wanted,
        }
    }
}

enum Walk {
    /// The selection is complete.
    Full,
    /// A batch is damaged.
    Broken,
    /// Whole batches up to byte `consumed` were offered; the next one announces `wanted` bytes,
    /// 0 when that is not known.
    Through { consumed: usize, wanted: u64 },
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
