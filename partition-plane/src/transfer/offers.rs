//! The sending side of a partition's state transfer: builds the offer, which lists the segments and
//! consumer offsets, and reads the segments for the peer (spec chapter 04 sections 3.5, 3.6 and
//! 4.4).
//!
//! An offer needs all applied messages to be in segments. Under a steady load there is always one
//! that is not, so no offer would ever be made. New client requests are therefore queued for a
//! short, bounded time, until the flush has caught up.
//!
//! The provider, `cx.transfer_provider`, speaks the protocol for all partitions of the plane.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use biplane_journal::{DiskCompletion, DiskError, DiskErrorKind, DiskOp, DiskReply};
use biplane_state_transfer::{
    ArtifactSource, ArtifactSpec, Checkpoint, ConsumerOffsets, DedupEntry, Gate, Lane, OfferSpec,
    PartitionGate, ProvideOutput, ProviderView, ReadError, SegmentWalk, StoredOffset,
    artifact_kind,
};
use biplane_wire::{
    ClientId, FrameBuffer, Op, ReplicaId, RequestStateChunkHeader, RequestStateTransferHeader,
};

use super::checksum_scheme::ChecksumScheme;
use crate::format::gap::GapSegment;
use crate::format::marker::Marker;
use crate::format::restore_jump::is_too_long_to_fill;
use crate::format::segments::Segment;
use crate::format::walk::Hole;
use crate::log::partition::Partition;
use crate::node::context::{Context, while_busy};
use crate::node::requests::preconditions::Terms;
use crate::recovery::scan;

/// The sending side of a partition's state transfers.
#[derive(Debug, Default)]
pub(crate) struct Offers {
    /// Whether the log has said that a gap of a restore prevents offers.
    has_warned_of_gap: bool,
    stage: Stage,
    /// The tick before which client requests are not queued again.
    cooldown_until: u64,
    /// The tick until which a lagging peer may need prepares that would otherwise leave memory.
    behind_until: u64,
    /// The segment reads for peers. The provider receives their results in this order.
    reads: VecDeque<Read>,
    /// The walks that verify what is read.
    walks: VecDeque<SegmentCheck>,
    /// The start, size and sum of the last segment of the last offer, which may have grown since.
    offered_end: Option<(u64, u64, u64)>,
}

/// The verification of a segment that is being read from its first byte.
#[derive(Debug)]
struct SegmentCheck {
    segment: u64,
    position: u64,
    sum: u64,
    walk: SegmentWalk,
}

/// The maximum number of walks that are kept: one for the digests, one for each segment that a peer
/// pulls or will pull next, and some abandoned ones.
const WALKS_MAX: usize = 32;

#[derive(Debug)]
struct Read {
    /// The token of the disk request.
    disk_token: u64,
    /// The token by which the provider knows the read.
    provider_token: u64,
    segment: u64,
    bytes: Range<u64>,
    result: Option<Result<DiskReply, DiskError>>,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Open,
    /// Peers wait for a flush, at most until this tick. Client requests are queued meanwhile.
    Queueing(u64, Box<Queued>),
}

/// The peers that wait for an offer, and the client requests that are queued because of them.
#[derive(Debug, Default)]
pub(crate) struct Queued {
    pub(crate) peers: BTreeMap<ReplicaId, RequestStateTransferHeader>,
    /// Each request with its token and its preconditions.
    pub(crate) requests: Vec<(u64, FrameBuffer, Terms)>,
}

impl Offers {
    pub(crate) fn wake(&self) -> u64 {
        while_busy(self.is_queueing_writes())
    }

    pub(crate) fn is_queueing_writes(&self) -> bool {
        matches!(self.stage, Stage::Queueing(..))
    }

    /// Returns the queue for client requests, if they have to wait now.
    pub(crate) fn waiting_for_flush(&mut self) -> Option<&mut Queued> {
        match &mut self.stage {
            Stage::Queueing(_, queued) => Some(queued),
            Stage::Open => None,
        }
    }

    /// Makes a peer wait for the flush. Returns `false` during the cooldown that follows a wait
    /// that has timed out.
    pub(crate) fn queue_peer(
        &mut self,
        from: ReplicaId,
        request: &RequestStateTransferHeader,
        cx: &Context,
    ) -> bool {
        if !self.is_queueing_writes() && self.cooldown_until <= cx.now {
            self.stage = Stage::Queueing(cx.now + cx.limits.offer_wait_ticks, Box::default());
        }
        self.waiting_for_flush()
            .map(|it| it.peers.insert(from, *request))
            .is_some()
    }

    /// Ends the wait once everything is in segments, or after the timeout. Returns what was queued.
    pub(crate) fn release(&mut self, part: &Partition, cx: &Context) -> Option<Queued> {
        let Stage::Queueing(until, queued) = &mut self.stage else {
            return None;
        };
        let is_flushed = part.is_flushed() && part.replica.op_head() == part.replica.commit_min();
        if cx.now >= *until {
            self.cooldown_until = cx.now + cx.limits.offer_rest_ticks;
        } else if !is_flushed && part.replica.is_primary() {
            return None;
        }
        let queued = std::mem::take(&mut **queued);
        self.stage = Stage::Open;
        Some(queued)
    }

    /// Records that a peer is behind, so that the prepares it will request next stay in memory
    /// longer.
    pub(crate) fn on_peer_behind(&mut self, cx: &Context) {
        self.behind_until = cx.now + cx.limits.peer_behind_ticks;
    }

    /// Whether a peer was behind within the last `peer_behind_ticks`. It adds the time that a
    /// request and its answer may take, because the peer asks again only once the last answer has
    /// arrived.
    pub(crate) fn is_peer_behind(&self, cx: &Context) -> bool {
        self.behind_until > 0 && cx.now < self.behind_until + u64::from(cx.peers.delays.catch_up)
    }

    /// Sends a peer an offer, or a refusal.
    pub(crate) fn answer(
        &mut self,
        (from, request): (ReplicaId, &RequestStateTransferHeader),
        gate: PartitionGate,
        part: &Partition,
        cx: &mut Context,
    ) {
        let purged = gate.purge_generation;
        let mut out = Vec::new();
        let gate = Gate::Partition(gate);
        if let Some(ticket) = cx
            .transfer_provider
            .on_request(from, request, &gate, &mut out)
        {
            let last = part.stored_segments().next_back();
            self.offered_end =
                last.and_then(|last| Some((last.start, last.size, part.segments.sums.of(last)?)));
            match offer(
                ChecksumScheme::for_peer(request, part, cx),
                part,
                purged,
                cx,
            ) {
                Some(spec) => cx.transfer_provider.offer(ticket, spec, &mut out),
                // `false`: the refusal is not transient.
                None => cx.transfer_provider.refuse(&ticket, false, &mut out),
            }
            if lacks_jumps(part, cx) && !std::mem::replace(&mut self.has_warned_of_gap, true) {
                tracing::warn!(
                    group = %part.id(),
                    "a restored partition cannot refill a peer while a node runs Apache Iggy: \
                     upgrade that node"
                );
            }
        }
        self.carry_out(out, part, cx);
    }

    /// Handles a peer's request for a chunk of an offered artifact.
    pub(crate) fn serve_chunk(
        &mut self,
        from: ReplicaId,
        request: &RequestStateChunkHeader,
        part: &Partition,
        cx: &mut Context,
    ) {
        self.on_peer_behind(cx);
        let view = part.replica.view();
        let commit_max = part.replica.commit_max();
        let view = ProviderView { view, commit_max };
        let memory = cx.budgets.transfer_memory(&cx.options);
        cx.transfer_provider
            .limit_read_ahead(memory.read_ahead_max());
        let mut out = Vec::new();
        cx.transfer_provider
            .on_chunk_request(from, request, view, &mut out);
        self.carry_out(out, part, cx);
    }

    /// Computes the missing digests of the segments before a peer asks for them.
    pub(crate) fn hash_ahead(&mut self, part: &Partition, cx: &mut Context) {
        let mut out = Vec::new();
        let artifacts = stored_artifacts(ChecksumScheme::Digests, part);
        cx.transfer_provider
            .hash_ahead(part.id(), &artifacts, &mut out);
        self.carry_out(out, part, cx);
    }

    /// Executes the provider's outputs for this partition.
    pub(crate) fn carry_out(
        &mut self,
        outputs: Vec<ProvideOutput>,
        part: &Partition,
        cx: &mut Context,
    ) {
        for output in outputs {
            match output {
                ProvideOutput::Send { to, message } => cx.send(&part.spec, to, message),
                ProvideOutput::Read {
                    token,
                    frontier,
                    offset,
                    len,
                    lane,
                    ..
                } => {
                    // A segment's `frontier` is its first offset, which names its file of batches.
                    let path = part.paths.log(frontier);
                    // The lane says what the read is for. Reads for digests must stay in order.
                    let queue = match lane {
                        Lane::Digests => part.queues.reads(0),
                        Lane::Chunks => part.queues.reads(token),
                    };
                    let disk_token = cx.submit(queue, DiskOp::Read { path, offset, len });
                    self.reads.push_back(Read {
                        disk_token,
                        provider_token: token,
                        segment: frontier,
                        bytes: offset..offset + u64::from(len),
                        result: None,
                    });
                }
            }
        }
    }

    /// Handles a completed read.
    pub(crate) fn on_read(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        if let Some(read) = self
            .reads
            .iter_mut()
            .find(|read| read.disk_token == done.token)
        {
            read.result = Some(done.result.clone());
        }
        while self.reads.front().is_some_and(|read| read.result.is_some())
            && let Some(read) = self.reads.pop_front()
        {
            let bytes = match &read.result {
                Some(Ok(DiskReply::Data(bytes))) => Ok(bytes.as_bytes()),
                // A missing file or a damaged medium counts as a short read, which `verify`
                // rejects.
                Some(Err(error)) if error.kind == DiskErrorKind::NotFound => Ok(&[][..]),
                Some(Err(error)) if scan::is_medium_error(error) => Ok(&[][..]),
                _ => Err(ReadError::Failed),
            };
            let gap_segment = match part.segments.get(read.segment) {
                Some(segment) if segment.size > 0 => None,
                _ => {
                    gap_segments(part).find(|gap_segment| gap_segment.offsets.start == read.segment)
                }
            };
            let filled = gap_segment.map(|gap_segment| gap_segment.read(read.bytes.clone()));
            let bytes = match &filled {
                Some(filled) => Ok(filled.as_slice()),
                None => bytes.and_then(|bytes| self.verify(&read, bytes, part)),
            };
            let mut out = Vec::new();
            cx.transfer_provider
                .on_read(read.provider_token, bytes, &mut out);
            self.carry_out(out, part, cx);
        }
    }

    /// Verifies the bytes of a read, to keep damage out of digests and chunks. One walk sees all of
    /// a segment that is pulled whole, and the read that contains the end of a bad batch is not
    /// served. A pull of only the end of a segment is not verified here: a peer that finds a bad
    /// batch in it pulls the whole segment.
    ///
    /// `ReadError::Changed` says that the segment is no longer as it was offered.
    fn verify<'a>(
        &mut self,
        read: &Read,
        bytes: &'a [u8],
        part: &mut Partition,
    ) -> Result<&'a [u8], ReadError> {
        let Range { start, end } = read.bytes;
        let overlaps = |hole: &Hole| hole.bytes.start < end && start < hole.bytes.end;
        let size = part.segments.get(read.segment).map_or(0, |it| it.size);
        if size < end || part.faults.holes_in(read.segment).any(overlaps) {
            return Err(ReadError::Changed);
        }
        let continues =
            |check: &SegmentCheck| (check.segment, check.position) == (read.segment, start);
        let mut check = match self.walks.iter().rposition(continues) {
            _ if start == 0 => Some(SegmentCheck {
                segment: read.segment,
                position: 0,
                sum: 0,
                walk: SegmentWalk::new(read.segment, size),
            }),
            at => at.and_then(|at| self.walks.remove(at)),
        };
        // Check the stored sum too. A wrong one would fail every pull, so a mismatch has it
        // recomputed.
        let sum = match self.offered_end {
            _ if end == size => part
                .segments
                .get(read.segment)
                .and_then(|own| part.segments.sums.of(own)),
            Some((segment, offered, sum)) if (segment, offered) == (read.segment, end) => Some(sum),
            _ => None,
        };
        let is_intact = check.as_mut().is_none_or(|check| {
            check.position = end;
            let fed = check.walk.feed(bytes, |batch| {
                check.sum = check.sum.wrapping_add(batch.checksum)
            });
            fed.is_ok() && sum.is_none_or(|sum| sum == check.sum)
        });
        // A segment must end at a batch boundary.
        let is_whole = |check: SegmentCheck| check.walk.finish().is_ok();
        let is_intact = is_intact && check.take_if(|_| end == size).is_none_or(is_whole);
        if !is_intact || bytes.len() as u64 != end - start {
            // Have the whole segment verified.
            part.faults.to_verify.insert(read.segment);
            return Err(ReadError::Changed);
        }
        self.walks
            .drain(..(self.walks.len() + 1).saturating_sub(WALKS_MAX));
        self.walks.extend(check);
        Ok(bytes)
    }
}

fn stored_artifacts(scheme: ChecksumScheme, part: &Partition) -> Vec<ArtifactSpec> {
    part.stored_segments()
        .map(|segment| artifact(scheme, part, segment))
        .collect()
}

fn artifact(scheme: ChecksumScheme, part: &Partition, segment: &Segment) -> ArtifactSpec {
    ArtifactSpec {
        kind: scheme.kind(),
        frontier: segment.start,
        source: ArtifactSource::Stored {
            len: segment.size,
            checksum: scheme.checksum(segment, part),
        },
    }
}

/// Returns the virtual segments of gap batches that can stand for the skipped offsets after the
/// oldest message. Each has the name of an empty or absent segment, and the disk reads of that file
/// limit how fast it is generated.
fn gap_segments(part: &Partition) -> impl Iterator<Item = GapSegment> {
    let short = part.segments.gaps().filter(|gap| !is_too_long_to_fill(gap));
    let pieces = short.flat_map(|gap| {
        let starts = gap.clone().step_by(GapSegment::OFFSETS_MAX as usize);
        starts.map(move |start| start..gap.end.min(start.saturating_add(GapSegment::OFFSETS_MAX)))
    });
    pieces.filter_map(|offsets| {
        let mut stored = part.stored_segments().rev();
        let before = stored.find(|segment| segment.start < offsets.start)?;
        Some(GapSegment {
            partition: part.key.partition,
            offsets,
            timestamp: before.max_timestamp,
        })
    })
}

/// Returns the segments to offer. A peer that does not know offset jumps accepts only contiguous
/// ones, so the gaps are then filled.
fn artifacts(scheme: ChecksumScheme, part: &Partition, cx: &Context) -> Vec<ArtifactSpec> {
    let mut artifacts = stored_artifacts(scheme, part);
    if !cx.peers.all_support_jumps {
        artifacts.extend(gap_segments(part).map(|gap_segment| {
            artifact(
                scheme,
                part,
                &Segment {
                    size: gap_segment.len(),
                    ..Segment::empty(gap_segment.offsets.start)
                },
            )
        }));
        artifacts.sort_by_key(|artifact| artifact.frontier);
    }
    artifacts
}

/// Returns the consumer offsets artifact of an offer, without the deduplication table.
pub(crate) fn consumer_offsets(
    part: &Partition,
    purge_generation: u64,
    checkpoint: Checkpoint,
) -> ConsumerOffsets {
    let stored = |rows: Vec<(u32, u64)>| {
        let row = |(id, offset)| StoredOffset { id, offset };
        rows.into_iter().map(row).collect()
    };
    ConsumerOffsets {
        purge_generation,
        next_offset: part.state.committed_next.max(part.segments.next_offset()),
        consumers: stored(part.state.offsets.consumers()),
        groups: stored(part.state.offsets.groups()),
        dedup: Vec::new(),
        checkpoint,
    }
}

/// Whether only a cluster with offset jumps can transfer the partition, and this is none.
fn lacks_jumps(part: &Partition, cx: &Context) -> bool {
    !cx.peers.all_support_jumps && part.segments.gaps().any(|gap| is_too_long_to_fill(&gap))
}

/// Builds the offer: the segments, and the consumer offsets with the deduplication table.
fn offer(
    scheme: ChecksumScheme,
    part: &Partition,
    purge_generation: u64,
    cx: &Context,
) -> Option<OfferSpec> {
    if lacks_jumps(part, cx) {
        return None;
    }
    let commit_op = part.replica.commit_min();
    // For each client, `window` has a bit for each of its latest request numbers, set if that
    // request has committed.
    let dedup = part.state.dedup.entries().map(|(client, it)| DedupEntry {
        client: ClientId(client),
        watermark: it.watermark,
        latest_commit: Op(it.latest_commit),
        user_id: it.user_id,
        committed_window: it.window,
    });
    // After a restart, the prepare of a marker has to be rebuilt from its header.
    let prepare = part
        .replica
        .log()
        .get(commit_op)
        .cloned()
        .or_else(|| Marker::restore(part.replica.applied_header()?));
    if prepare.as_ref().map_or(0, |it| it.size()) > cx.peers.prepare_bytes_max() {
        return None;
    }
    let checkpoint = match part.replica.applied_identity() {
        None if commit_op > Op::ZERO => Checkpoint::Unknown,
        identity => Checkpoint::Known {
            checksum: identity.unwrap_or_default(),
            prepare,
        },
    };
    let offsets = ConsumerOffsets {
        dedup: dedup.collect(),
        ..consumer_offsets(part, purge_generation, checkpoint)
    };
    let bytes = offsets.encode().ok()?.into();
    let checksum = None;
    let mut artifacts = artifacts(scheme, part, cx);
    artifacts.push(ArtifactSpec {
        kind: artifact_kind::CONSUMER_OFFSETS,
        frontier: commit_op.0,
        source: ArtifactSource::Memory { bytes, checksum },
    });
    Some(OfferSpec {
        view: part.replica.view(),
        commit_op,
        commit_max: part.replica.commit_max(),
        artifacts,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::{commit_batch, partition};

    #[test]
    fn requests_are_queued_for_a_bounded_time_and_not_again_at_once() {
        let ((mut part, mut cx), mut offers) = (partition(1), Offers::default());
        let request = RequestStateTransferHeader::new(biplane_wire::Command::RequestStateTransfer);
        commit_batch(&mut part, &mut cx);
        assert!(
            offers.queue_peer(ReplicaId(1), &request, &cx) && offers.release(&part, &cx).is_none()
        );
        cx.now += cx.limits.offer_wait_ticks;
        assert_eq!(offers.release(&part, &cx).unwrap().peers.len(), 1);
        assert!(!offers.queue_peer(ReplicaId(1), &request, &cx));
    }
}
