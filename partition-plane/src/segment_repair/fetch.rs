//! Fetches one hole (a damaged range of a segment), or the consumer offsets, from one peer, and
//! verifies the answer.
//!
//! The exchange uses the frames of a state transfer, whose nonce encodes a `RangeRequest`. That
//! names the wanted segment by its start offset, or is `CONSUMER_OFFSETS_REQUEST`. The peer first
//! sends a transfer manifest, which lists the segment or the consumer offsets as an artifact.
//!
//! This replica then requests the hole by its byte positions, which works with every peer that has
//! a segment of the same name. If that fails, it requests the hole by its offsets: from its front,
//! and then from its back. That end is the `HoleEdge`, and is sent in place of the artifact's
//! index.
//!
//! The size of a hole is only an estimate if the end of its segment is lost and was not recorded.
//! The replica then first asks the peer whether an offset jump has skipped those offsets.

use biplane_state_transfer::OFFSETS_BYTES_MAX;
use biplane_state_transfer::{ConsumerOffsets, artifact_kind};
use biplane_wire::{
    Command, Manifest, ManifestEntry, Message, Op, ReplicaFrame, ReplicaId,
    RequestStateChunkHeader, RequestStateTransferHeader,
};

use super::estimate::{self, SegmentBounds};
use crate::format::batch::{self, BatchError};
use crate::format::gap;
use crate::format::range_request::{
    self, CONSUMER_OFFSETS_REQUEST, HoleEdge, RangeRequest, SUPPORTS_OFFSET_REQUESTS,
};
use crate::format::walk::Hole;
use crate::log::partition::Partition;
use crate::node::context::Context;

/// One exchange with a peer about one segment, or about the consumer offsets.
pub(super) struct Fetch {
    pub(super) peer: ReplicaId,
    pub(super) request: RangeRequest,
    /// The tick at which the request times out.
    pub(super) until: u64,
    nonce: u128,
    /// The artifact's index and entry in the peer's manifest, once that has arrived.
    artifact: Option<(u32, ManifestEntry)>,
    /// The size of the peer's segment and the start of the one after it, if that manifest lists it.
    bounds: Option<SegmentBounds>,
    /// Whether that manifest says that the peer supports requests by offset.
    serves_offsets: bool,
    /// The end of the hole that the current request names, if it is a request by offset.
    edge: Option<HoleEdge>,
    /// The received bytes that do not form a batch yet.
    bytes: Vec<u8>,
    /// The position of the first of those bytes in the artifact.
    position: u64,
}

/// The result of handling one frame from the peer.
pub(super) enum Fetched {
    /// The frame is not for this exchange, or more data has been requested.
    Pending,
    /// The peer does not have the data.
    Refused,
    /// The manifest has arrived, with the bounds of the segment if it lists that.
    Listed(Option<SegmentBounds>),
    /// A hole of estimated size begins with skipped offsets, which end at this offset.
    Gap(u64),
    /// No message ever had the offsets of the hole.
    Skipped,
    /// Verified batches, and the part of the hole that they fill.
    Batches(Hole, Vec<u8>),
    /// The consumer offsets as of this op.
    Offsets(Op, Box<ConsumerOffsets>),
}

impl Fetch {
    /// Starts the exchange by requesting the peer's manifest.
    pub(super) fn start(
        peer: ReplicaId,
        request: RangeRequest,
        part: &Partition,
        cx: &mut Context,
    ) -> Self {
        let nonce = request.encode(cx.seed.wrapping_add(cx.token()));
        let mut header = RequestStateTransferHeader::new(Command::RequestStateTransfer);
        header.frame.set_cluster(cx.identity.cluster);
        header.frame.set_replica(cx.identity.replica);
        header.set_nonce(nonce);
        header.set_group(part.id());
        cx.send(&part.spec, peer, Message::sealed(header, &[]));
        Self {
            peer,
            request,
            until: cx.now + u64::from(cx.limits.repair_retry_ticks),
            nonce,
            artifact: None,
            bounds: None,
            serves_offsets: false,
            edge: None,
            bytes: Vec::new(),
            position: 0,
        }
    }

    /// Requests `hole` from its start. Returns `false` if the peer cannot have it.
    pub(super) fn request_hole(&mut self, hole: &Hole, part: &Partition, cx: &mut Context) -> bool {
        self.position = hole.bytes.start;
        self.bytes = Vec::new();
        self.edge = None;
        self.ask(hole.bytes.end, part, cx) || self.ask_next_edge(hole, part, cx)
    }

    /// Requests the hole by offset, from the next untried end. Returns `false` if none is left.
    fn ask_next_edge(&mut self, hole: &Hole, part: &Partition, cx: &mut Context) -> bool {
        let edge = match self.edge {
            // Batches cannot be placed in a hole whose size is only an estimate.
            _ if !self.serves_offsets || part.faults.estimated_sizes.contains(&hole.segment) => {
                return false;
            }
            None => HoleEdge::Front,
            Some(HoleEdge::Front) => HoleEdge::Back,
            Some(HoleEdge::Back) => return false,
        };
        self.edge = Some(edge);
        let len = hole.bytes.end - hole.bytes.start;
        self.send((edge.artifact(), offset_at(edge, hole)), len, part, cx);
        true
    }

    /// Requests the artifact's next bytes, up to `end`. Returns `false` if it has no more.
    fn ask(&mut self, end: u64, part: &Partition, cx: &mut Context) -> bool {
        let offset = self.position + self.bytes.len() as u64;
        let Some((artifact, entry)) = self.artifact.filter(|it| offset < it.1.length.min(end))
        else {
            return false;
        };
        self.send((artifact, offset), entry.length.min(end) - offset, part, cx);
        true
    }

    fn send(
        &mut self,
        (artifact, offset): (u32, u64),
        len: u64,
        part: &Partition,
        cx: &mut Context,
    ) {
        let mut header = RequestStateChunkHeader::new(Command::RequestStateChunk);
        header.frame.set_cluster(cx.identity.cluster);
        header.frame.set_replica(cx.identity.replica);
        header.set_nonce(self.nonce);
        header.set_group(part.id());
        header.set_artifact(artifact);
        header.set_offset(offset);
        header.set_length(u32::try_from(len).unwrap_or(u32::MAX));
        cx.send(&part.spec, self.peer, Message::sealed(header, &[]));
        self.until = cx.now + 3 * u64::from(cx.limits.repair_retry_ticks);
    }

    /// Handles a frame from the peer. `hole` is the one being fetched, or `None` for the consumer
    /// offsets.
    pub(super) fn on_frame(
        &mut self,
        (from, frame): (ReplicaId, &ReplicaFrame),
        hole: Option<&Hole>,
        part: &Partition,
        cx: &mut Context,
    ) -> Fetched {
        if from != self.peer {
            return Fetched::Pending;
        }
        let is_estimated = hole.is_some_and(|hole| estimate::is_estimated(hole, part));
        match (self.handle_frame(frame, hole, part, cx), hole) {
            (Fetched::Listed(bounds), Some(hole)) if is_estimated && self.serves_offsets => {
                self.bounds = bounds;
                self.edge = Some(HoleEdge::Front);
                // No batch fits into one byte, so the answer is the end of a gap or a refusal.
                self.send(
                    (HoleEdge::Front.artifact(), hole.offsets.start),
                    1,
                    part,
                    cx,
                );
                Fetched::Pending
            }
            (Fetched::Refused, _) if is_estimated && self.bounds.is_some() => {
                Fetched::Listed(self.bounds)
            }
            (Fetched::Refused, Some(hole)) if self.ask_next_edge(hole, part, cx) => {
                Fetched::Pending
            }
            (fetched, _) => fetched,
        }
    }

    fn handle_frame(
        &mut self,
        frame: &ReplicaFrame,
        hole: Option<&Hole>,
        part: &Partition,
        cx: &mut Context,
    ) -> Fetched {
        match frame {
            ReplicaFrame::StateTransferTarget(it) if it.header().nonce() == self.nonce => {
                // This frame has the peer's manifest or, if it is not `available`, a refusal.
                match (
                    it.header().available(),
                    self.artifact.is_some() || self.serves_offsets,
                ) {
                    (false, _) => Fetched::Refused,
                    (true, false) => self.on_manifest(it.body(), part, cx),
                    (true, true) => Fetched::Pending,
                }
            }
            ReplicaFrame::StateChunk(it) if it.header().nonce() == self.nonce => {
                let offset = it.header().offset();
                if HoleEdge::of(it.header().artifact()) != self.edge {
                    return Fetched::Pending;
                }
                if let Some((edge, hole)) = self.edge.zip(hole) {
                    return if offset == offset_at(edge, hole) {
                        self.at_edge(edge, hole, it.body(), part)
                    } else {
                        Fetched::Pending
                    };
                }
                // A peer whose own copy is damaged here answers from a later byte.
                let is_within = hole.is_some_and(|hole| hole.bytes.contains(&offset));
                if self.bytes.is_empty() && offset > self.position && is_within {
                    self.position = offset;
                }
                if offset != self.position + self.bytes.len() as u64 || it.body().is_empty() {
                    return Fetched::Pending;
                }
                self.bytes.extend(it.body());
                let (found, end) = match hole {
                    Some(hole) => (self.batches(hole, part), hole.bytes.end),
                    None => (self.offsets(), OFFSETS_BYTES_MAX),
                };
                match found {
                    Fetched::Pending if !self.ask(end, part, cx) => Fetched::Refused,
                    found => found,
                }
            }
            _ => Fetched::Pending,
        }
    }

    /// Handles the answer to a request by offset.
    fn at_edge(&mut self, edge: HoleEdge, hole: &Hole, body: &[u8], part: &Partition) -> Fetched {
        // Instead of batches, the peer may answer with the offset at which skipped offsets end.
        if let Some(end) = range_request::decode_skip(body) {
            if estimate::is_estimated(hole, part) && end > hole.offsets.start {
                return Fetched::Gap(end);
            }
            // A hole that is too small for messages with payloads can only have had gap batches.
            return if edge == HoleEdge::Front
                && end >= hole.offsets.end
                && hole.is_too_small_for_payloads()
            {
                Fetched::Skipped
            } else {
                Fetched::Refused
            };
        }
        self.bytes = body.to_vec();
        self.position = match edge {
            HoleEdge::Front => hole.bytes.start,
            HoleEdge::Back => hole.bytes.end.saturating_sub(body.len() as u64),
        };
        match self.batches(hole, part) {
            Fetched::Pending => Fetched::Refused,
            found => found,
        }
    }

    fn on_manifest(&mut self, body: &[u8], part: &Partition, cx: &mut Context) -> Fetched {
        let Ok(manifest) = Manifest::decode(body) else {
            return Fetched::Refused;
        };
        self.serves_offsets = manifest
            .iter()
            .any(|entry| entry.kind == SUPPORTS_OFFSET_REQUESTS);
        let start = self.request.segment;
        let is_segment = |entry: &ManifestEntry| entry.kind == artifact_kind::SEGMENT_LOG;
        self.artifact = (0..).zip(manifest.iter()).find(|(_, entry)| match start {
            CONSUMER_OFFSETS_REQUEST => entry.kind == artifact_kind::CONSUMER_OFFSETS,
            _ => is_segment(entry) && entry.frontier == start,
        });
        match self.artifact {
            Some(_) if start == CONSUMER_OFFSETS_REQUEST => {
                if self.ask(OFFSETS_BYTES_MAX, part, cx) {
                    Fetched::Pending
                } else {
                    Fetched::Refused
                }
            }
            Some((_, entry)) => {
                let starts = manifest.iter().filter(is_segment).map(|it| it.frontier);
                Fetched::Listed(Some((
                    entry.length,
                    starts.filter(|other| *other > start).min(),
                )))
            }
            None if self.serves_offsets => Fetched::Listed(None),
            None => Fetched::Refused,
        }
    }

    fn offsets(&self) -> Fetched {
        // For the consumer offsets, `frontier` is the op that they are the result of.
        let op = Op(self.artifact.map_or(0, |(_, entry)| entry.frontier));
        let decoded = ConsumerOffsets::decode(&self.bytes);
        decoded.map_or(Fetched::Pending, |it| Fetched::Offsets(op, Box::new(it)))
    }

    fn batches(&mut self, hole: &Hole, part: &Partition) -> Fetched {
        // A request `insists` once repeated attempts have found no peer with the messages. It then
        // accepts a peer's gap batches in their place.
        let accepts_gaps = self.request.insists;
        match verify_for_hole(hole, (self.position, &self.bytes), accepts_gaps, part) {
            Ok(filled) => {
                let mut bytes = std::mem::take(&mut self.bytes);
                bytes.truncate((filled.bytes.end - filled.bytes.start) as usize);
                Fetched::Batches(filled, bytes)
            }
            Err(BatchError::Incomplete) => Fetched::Pending,
            Err(_) => Fetched::Refused,
        }
    }
}

fn offset_at(edge: HoleEdge, hole: &Hole) -> u64 {
    match edge {
        HoleEdge::Front => hole.offsets.start,
        HoleEdge::Back => hole.offsets.end,
    }
}

/// Verifies the batches at the start of `bytes`, and returns the part of `hole` that they fill if
/// they are written at `position`.
///
/// It checks the timestamps too: batches from a diverged replica can have the same sizes and
/// offsets, but not the same timestamps.
pub(super) fn verify_for_hole(
    hole: &Hole,
    (position, bytes): (u64, &[u8]),
    accepts_gaps: bool,
    part: &Partition,
) -> Result<Hole, BatchError> {
    // The timestamps of the good batches before and after the hole. A batch must lie between them,
    // unless they are out of order themselves.
    let (earliest, latest) = hole.neighbour_timestamps;
    let mut filled: Option<Hole> = None;
    loop {
        let at = filled.as_ref().map_or(position, |it| it.bytes.end);
        let rest = &bytes[(at - position) as usize..];
        let meta = match batch::verify_first(rest) {
            Ok(header) if header.partition_id == u64::from(part.key.partition) => header.meta(),
            Ok(_) => return filled.ok_or(BatchError::Layout),
            Err(error) => return filled.ok_or(error),
        };
        // The parts of the hole before and after the batches must each have a size that their
        // number of messages can have.
        let can_contain = |bytes: Option<u64>, count: Option<u64>| {
            bytes
                .zip(count)
                .is_some_and(|it| gap::can_contain_messages(it.0, it.1))
        };
        let begins = match &filled {
            Some(filled) => filled.offsets.end == meta.base_offset,
            None => can_contain(
                at.checked_sub(hole.bytes.start),
                meta.base_offset.checked_sub(hole.offsets.start),
            ),
        };
        let ends = can_contain(
            hole.bytes.end.checked_sub(at + meta.len),
            hole.offsets.end.checked_sub(meta.next_offset()),
        );
        let is_in_time = earliest > latest || (earliest..=latest).contains(&meta.base_timestamp);
        let is_wanted = if gap::is_gap(rest) {
            accepts_gaps
        } else {
            is_in_time
        };
        if !(begins && ends && is_wanted && meta.count > 0) {
            return filled.ok_or(BatchError::Layout);
        }
        let first = filled.map_or(meta.base_offset, |it| it.offsets.start);
        filled = Some(Hole {
            bytes: position..at + meta.len,
            offsets: first..meta.next_offset(),
            ..*hole
        });
    }
}
