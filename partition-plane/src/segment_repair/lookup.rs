//! Serves a peer's segment repair request by offset: finds the local batches that begin at the
//! front edge of the peer's hole, or end at its back edge. Byte positions are of no use when the
//! two replicas began their segments at different offsets. The owner of a `Lookup` performs the
//! reads.

use std::ops::Range;

use biplane_journal::DiskOp;

use crate::format::batch::{self, BATCH_HEADER, BatchError, BatchHeader};
use crate::format::index_search::IndexSearch;
use crate::format::poll::Start;
use crate::format::range_request::{self, HoleEdge};
use crate::log::partition::Partition;
use crate::node::context::Context;

/// One request by offset, from its first read to its answer.
pub(super) struct Lookup {
    /// Whether the answer begins at `offset` (`Front`), or ends just before it (`Back`).
    pub(super) edge: HoleEdge,
    pub(super) offset: u64,
    /// The maximum size of the answer.
    len_max: u64,
    /// The start offset of the local segment that has the wanted message.
    segment: u64,
    /// The bytes of that segment that are left to search, or `None` while its index is being read.
    bytes: Option<Range<u64>>,
    /// The search in that segment's index file for the last entry before the wanted message.
    search: Option<IndexSearch>,
    /// The length of the read in progress.
    asked: u64,
}

/// What the owner of the lookup does next.
pub(super) enum LookupStep {
    Read(DiskOp),
    /// Send these bytes to the peer. An empty answer is a refusal.
    Answer(Vec<u8>),
}

const REFUSAL: LookupStep = LookupStep::Answer(Vec::new());

impl Lookup {
    pub(super) fn new(edge: HoleEdge, offset: u64, len_max: u64) -> Self {
        Self {
            edge,
            offset,
            len_max,
            segment: 0,
            bytes: None,
            search: None,
            asked: 0,
        }
    }

    /// Returns the offset of the message just inside the hole's edge.
    fn wanted(&self) -> u64 {
        self.offset
            .saturating_sub((self.edge == HoleEdge::Back).into())
    }

    /// Starts the lookup, or continues it after a read of the index.
    pub(super) fn begin(&mut self, part: &Partition, cx: &Context) -> LookupStep {
        let wanted = self.wanted();
        let end = after_skipped(wanted, part);
        if end > wanted {
            // An offset jump skipped the offset, so answer with the offset at which messages
            // continue.
            return LookupStep::Answer(range_request::encode_skip(end).into());
        }
        let Some(location) = part
            .segments
            .locate(wanted)
            .filter(|found| found.start <= wanted)
        else {
            return REFUSAL;
        };
        self.segment = location.start;
        let search = self
            .search
            .take()
            .filter(|search| search.segment == self.segment);
        // The index file may have a closer entry than memory.
        self.search = search.or_else(|| {
            IndexSearch::new(
                part.segments.get(self.segment)?,
                location,
                Start::Offset(wanted),
            )
        });
        let mut bytes = location.position..location.size;
        if let Some(search) = &self.search {
            match search.read(&part.paths) {
                Some(read) => return LookupStep::Read(read),
                None => bytes.start = search.before.position,
            }
        }
        // Keep the search clear of this replica's own holes.
        for hole in part.faults.holes_in(self.segment) {
            if hole.offsets.contains(&wanted) {
                return REFUSAL;
            } else if hole.offsets.end <= wanted {
                bytes.start = bytes.start.max(hole.bytes.end);
            } else {
                bytes.end = bytes.end.min(hole.bytes.start);
            }
        }
        self.read(bytes, 0, part, cx)
    }

    /// Requests the next chunk of `bytes`, enlarged to `needed` bytes if one batch is that long.
    fn read(
        &mut self,
        bytes: Range<u64>,
        needed: u64,
        part: &Partition,
        cx: &Context,
    ) -> LookupStep {
        let chunk = cx.limits.read_chunk_bytes.max(BATCH_HEADER) as u64;
        let offset = bytes.start;
        self.asked = chunk.max(needed).min(bytes.end.saturating_sub(offset));
        self.bytes = Some(bytes);
        match u32::try_from(self.asked) {
            Ok(len) if len > 0 => LookupStep::Read(DiskOp::Read {
                path: part.paths.log(self.segment),
                offset,
                len,
            }),
            _ => REFUSAL,
        }
    }

    /// Continues the lookup with the bytes of the last read.
    pub(super) fn on_read(
        &mut self,
        read: &[u8],
        part: &mut Partition,
        cx: &Context,
    ) -> LookupStep {
        if part.segments.get(self.segment).is_none() {
            return REFUSAL;
        }
        // Without a range to search, the read was one of the index file.
        let Some(bytes) = self.bytes.take() else {
            self.search.iter_mut().for_each(|search| search.feed(read));
            return self.begin(part, cx);
        };
        // Collect the offset and the byte position of each boundary between good batches.
        let mut boundaries = Vec::new();
        let mut good = 0;
        let error = loop {
            let header = match batch::verify_first(&read[good..]) {
                Ok(header) => header,
                Err(error) => break error,
            };
            boundaries.extend((good == 0).then_some((header.base_offset, 0)));
            good += header.length as usize;
            boundaries.push((header.meta().next_offset(), good));
        };
        if boundaries
            .last()
            .is_some_and(|(next, _)| *next > self.wanted())
        {
            return LookupStep::Answer(read[self.select(&boundaries).unwrap_or_default()].to_vec());
        }
        // The wanted batch lies further on. Continue unless the bytes are bad or nothing is left.
        let rest = bytes.start + good as u64..bytes.end;
        let needed = BatchHeader::read(&read[good..]).map_or(0, |header| header.length);
        let advances = good > 0 || needed > self.asked;
        if error == BatchError::Incomplete && advances && needed <= rest.end - rest.start {
            return self.read(rest, needed, part, cx);
        }
        // The peer's request found no good batch (a *miss*). The local segment may be damaged too,
        // so have it verified.
        part.faults.on_peer_miss(self.segment, rest.start);
        REFUSAL
    }

    /// Returns the bytes of as many batches at the edge as fit into the answer.
    fn select(&self, boundaries: &[(u64, usize)]) -> Option<Range<usize>> {
        let (_, edge) = *boundaries
            .iter()
            .find(|(offset, _)| *offset == self.offset)?;
        let positions = boundaries.iter().map(|(_, position)| *position);
        let near = positions.filter(|position| position.abs_diff(edge) as u64 <= self.len_max);
        Some(match self.edge {
            HoleEdge::Front => edge..near.max()?,
            HoleEdge::Back => near.min()?..edge,
        })
    }
}

/// Returns the offset at which messages continue if `offset` was skipped, and otherwise `offset`.
/// Offsets that a jump has skipped are either a gap between segments or a run of gap batches.
fn after_skipped(offset: u64, part: &Partition) -> u64 {
    let skipped_runs = part
        .segments
        .gap_runs
        .iter()
        .filter(|run| run.covers_skipped_offsets());
    skipped_runs.fold(part.skip_gaps(offset), |offset, run| {
        if run.offsets.contains(&offset) {
            part.skip_gaps(run.offsets.end)
        } else {
            offset
        }
    })
}
