//! Serves a peer that is repairing a damaged segment, or lost consumer offsets. The exchange uses
//! the frames of a state transfer: this replica sends a transfer manifest of what it has, and the
//! peer requests chunks by byte position, or by the offset at one end of its hole. Each batch is
//! verified after it is read, so that local damage never spreads to the peer.

use std::collections::BTreeMap;

use biplane_journal::{DiskCompletion, DiskOp, DiskReply};
use biplane_state_transfer::{Checkpoint, artifact_kind};
use biplane_wire::{
    Command, Manifest, ManifestEntry, Message, ReplicaId, RequestStateChunkHeader,
    StateChunkHeader, StateTransferTargetHeader,
};

use super::RepairConditions;
use super::lookup::{Lookup, LookupStep};
use crate::format::batch::{self, BATCH_HEADER, BatchError, BatchHeader};
use crate::format::range_request::{
    CONSUMER_OFFSETS_REQUEST, HoleEdge, RangeRequest, SUPPORTS_OFFSET_REQUESTS,
};
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::transfer::offers;

/// A peer, and the nonce of its request.
type Requester = (ReplicaId, u128);

/// The reads in progress: for each peer at most one by byte position, and one by offset.
#[derive(Default)]
pub(super) struct Server {
    reads: BTreeMap<ReplicaId, Read>,
    searches: BTreeMap<ReplicaId, Search>,
}

/// A request by offset that is waiting for the disk.
struct Search {
    token: u64,
    nonce: u128,
    /// The epoch of the segment manifest when the search began.
    epoch: u64,
    lookup: Lookup,
}

/// A request by byte position that is waiting for the disk.
#[derive(Clone, Copy)]
struct Read {
    token: u64,
    requester: Requester,
    /// The epoch of the segment manifest when the read began. A change makes the read obsolete.
    epoch: u64,
    segment: u64,
    position: u64,
    /// The length of the read.
    len: u64,
    /// The maximum size of the answer.
    len_max: u64,
}

/// Decodes a request, if this replica may answer it from its own files.
fn decode_if_allowed(
    nonce: u128,
    conditions: RepairConditions,
    part: &Partition,
) -> Option<RangeRequest> {
    // A segment is not served if its size is only an estimate.
    RangeRequest::decode(nonce).filter(|request| {
        request.lineage == conditions.generation_tag
            && !(conditions.is_locked || conditions.has_obsolete_messages)
            && (conditions.is_up_to_date || request.insists)
            && !part.faults.estimated_sizes.contains(&request.segment)
    })
}

/// Sends a manifest that lists the requested segment and its successor, as far as they exist here,
/// or the consumer offsets. Sends a refusal if the replica may not answer.
pub(super) fn send_manifest(
    requester: Requester,
    conditions: RepairConditions,
    part: &Partition,
    cx: &mut Context,
) {
    let entry = |kind, frontier, length| ManifestEntry {
        kind,
        frontier,
        length,
        checksum: 0,
    };
    let mut entries = Vec::new();
    match decode_if_allowed(requester.1, conditions, part).map(|request| request.segment) {
        Some(CONSUMER_OFFSETS_REQUEST) => {
            let op = part.replica.commit_min().0;
            let len = offsets(part).len() as u64;
            entries.push(entry(artifact_kind::CONSUMER_OFFSETS, op, len));
        }
        Some(start) => {
            let segments = part.segments.iter().skip_while(|it| it.start != start);
            let listed = segments.take(2);
            entries.extend(listed.map(|it| entry(artifact_kind::SEGMENT_LOG, it.start, it.size)));
            // This entry announces that requests by offset are supported.
            entries.push(entry(SUPPORTS_OFFSET_REQUESTS, 0, 0));
        }
        None => {}
    }
    send_target(requester, &entries, part, cx);
}

/// Encodes the consumer offsets as an artifact, without a purge generation or the prepare at their
/// op (which `Checkpoint` means here).
fn offsets(part: &Partition) -> Vec<u8> {
    let offsets = offers::consumer_offsets(part, 0, Checkpoint::Unknown);
    offsets.encode().unwrap_or_default()
}

/// Sends a `StateTransferTarget` frame: a manifest with these entries or, if there are none, a
/// refusal.
fn send_target(
    (to, nonce): Requester,
    entries: &[ManifestEntry],
    part: &Partition,
    cx: &mut Context,
) {
    let mut header = StateTransferTargetHeader::new(Command::StateTransferTarget);
    header.frame.set_cluster(cx.identity.cluster);
    header.frame.set_replica(cx.identity.replica);
    header.frame.set_view(part.replica.view());
    header.set_nonce(nonce);
    header.set_group(part.id());
    header.set_commit_max(part.replica.commit_max());
    if entries.is_empty() {
        // `true` marks the refusal as transient.
        header.set_refusal(true);
        return cx.send(&part.spec, to, Message::sealed(header, &[]));
    }
    header.set_offer();
    header.set_commit_op(part.replica.commit_min());
    cx.send(
        &part.spec,
        to,
        Message::sealed(header, &Manifest::encode(entries)),
    );
}

/// Sends a chunk or, if `bytes` is empty, a refusal.
fn send_chunk(
    (to, nonce): Requester,
    (artifact, position): (u32, u64),
    bytes: &[u8],
    part: &Partition,
    cx: &mut Context,
) {
    if bytes.is_empty() {
        return send_target((to, nonce), &[], part, cx);
    }
    let mut header = StateChunkHeader::new(Command::StateChunk);
    header.frame.set_cluster(cx.identity.cluster);
    header.frame.set_replica(cx.identity.replica);
    header.set_nonce(nonce);
    header.set_group(part.id());
    header.set_artifact(artifact);
    header.set_offset(position);
    cx.send(&part.spec, to, Message::sealed(header, bytes));
}

impl Server {
    pub(super) fn is_idle(&self) -> bool {
        self.reads.is_empty() && self.searches.is_empty()
    }

    /// Handles a chunk request.
    pub(super) fn serve(
        &mut self,
        from: ReplicaId,
        request: &RequestStateChunkHeader,
        conditions: RepairConditions,
        part: &Partition,
        cx: &mut Context,
    ) {
        let requester = (from, request.nonce());
        let mut position = request.offset();
        let frame_max = cx.limits.message_bytes_max.saturating_sub(BATCH_HEADER) as u64;
        let start = decode_if_allowed(requester.1, conditions, part).map(|request| request.segment);
        if start == Some(CONSUMER_OFFSETS_REQUEST) {
            let bytes = offsets(part);
            let rest = bytes.get(position as usize..).unwrap_or_default();
            let len = frame_max
                .min(request.length().into())
                .min(rest.len() as u64);
            return send_chunk(requester, (0, position), &rest[..len as usize], part, cx);
        }
        if let Some(edge) = start.and(HoleEdge::of(request.artifact())) {
            let mut lookup = Lookup::new(edge, position, frame_max.min(request.length().into()));
            let step = lookup.begin(part, cx);
            return self.search(requester, lookup, step, part, cx);
        }
        let Some(segment) = start.and_then(|start| part.segments.get(start)) else {
            return send_target(requester, &[], part, cx);
        };
        let mut end = position.saturating_add(request.length().into());
        // Start after a local hole, and stop before the next one.
        for hole in part.faults.holes_in(segment.start) {
            if hole.bytes.contains(&position) {
                position = hole.bytes.end;
            } else if hole.bytes.start > position {
                end = end.min(hole.bytes.start);
            }
        }
        let len_max = end
            .min(segment.size)
            .saturating_sub(position)
            .min(frame_max);
        let read = Read {
            token: 0,
            requester,
            epoch: part.manifest.epoch,
            segment: segment.start,
            position,
            len: len_max.min(cx.limits.read_chunk_bytes as u64),
            len_max,
        };
        self.read(read, part, cx);
    }

    fn search(
        &mut self,
        requester: Requester,
        lookup: Lookup,
        step: LookupStep,
        part: &Partition,
        cx: &mut Context,
    ) {
        match step {
            LookupStep::Answer(bytes) => send_chunk(
                requester,
                (lookup.edge.artifact(), lookup.offset),
                &bytes,
                part,
                cx,
            ),
            LookupStep::Read(read) => {
                let search = Search {
                    token: cx.submit(part.queues.reads(1), read),
                    nonce: requester.1,
                    epoch: part.manifest.epoch,
                    lookup,
                };
                self.searches.insert(requester.0, search);
            }
        }
    }

    fn read(&mut self, mut read: Read, part: &Partition, cx: &mut Context) {
        if read.len == 0 {
            return send_target(read.requester, &[], part, cx);
        }
        let op = DiskOp::Read {
            path: part.paths.log(read.segment),
            offset: read.position,
            len: read.len as u32,
        };
        read.token = cx.submit(part.queues.reads(1), op);
        self.reads.insert(read.requester.0, read);
    }

    /// Handles a disk completion. Returns `false` if it is not a read for a peer.
    pub(super) fn on_read(
        &mut self,
        done: &DiskCompletion,
        conditions: RepairConditions,
        part: &mut Partition,
        cx: &mut Context,
    ) -> bool {
        let bytes = match &done.result {
            Ok(DiskReply::Data(bytes)) => bytes.as_bytes(),
            _ => &[],
        };
        if let Some((&peer, _)) = self
            .searches
            .iter()
            .find(|(_, search)| search.token == done.token)
            && let Some(mut search) = self.searches.remove(&peer)
        {
            let step = if conditions.is_locked || search.epoch != part.manifest.epoch {
                LookupStep::Answer(Vec::new())
            } else {
                search.lookup.on_read(bytes, part, cx)
            };
            self.search((peer, search.nonce), search.lookup, step, part, cx);
            return true;
        }
        let Some(read) = self.reads.values().find(|it| it.token == done.token) else {
            return false;
        };
        let read = *read;
        self.reads.remove(&read.requester.0);
        if conditions.is_locked || read.epoch != part.manifest.epoch {
            send_target(read.requester, &[], part, cx);
            return true;
        }
        let mut good = 0;
        let error = loop {
            match batch::verify_first(&bytes[good..]) {
                Ok(header) => good += header.length as usize,
                Err(error) => break error,
            }
        };
        let len = BatchHeader::read(bytes).map_or(0, |header| header.length);
        // The first batch is longer than the read, so read it again in full.
        if good == 0 && error == BatchError::Incomplete && len > read.len && len <= read.len_max {
            self.read(Read { len, ..read }, part, cx);
            return true;
        }
        // The peer's position is not the start of a valid batch here. A gap batch need not begin
        // where the peer's batches do, so this does not prove damage. `on_peer_miss` therefore only
        // schedules a verification of the segment.
        if good == 0
            && part
                .segments
                .get(read.segment)
                .is_some_and(|it| it.size > 0)
        {
            part.faults.on_peer_miss(read.segment, read.position);
        }
        send_chunk(read.requester, (0, read.position), &bytes[..good], part, cx);
        true
    }
}
