//! Fills the holes (damaged ranges) in a partition's segments, and replaces lost consumer offsets.
//!
//! It works in rounds, each of which requests every hole from every connected peer. So replicas
//! that are all damaged, in different places, repair each other. If no good copy turns up and an
//! operator accepts the loss, gap batches fill the hole.

use biplane_journal::{Chunk, DiskCompletion, DiskErrorKind, DiskOp, DiskPath, DiskReply};
use biplane_state_transfer::ConsumerOffsets;
use biplane_wire::{Op, ReplicaFrame, ReplicaId};

use super::fetch::{self, Fetch, Fetched};
use super::space::RepairSpace;
use super::{RepairConditions, estimate};
use crate::config::options::{Loss, LossCause};
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::range_request::{CONSUMER_OFFSETS_REQUEST, RangeRequest};
use crate::format::removal::RemovalReason;
use crate::format::segments;
use crate::format::walk::Hole;
use crate::format::{gap, paths};
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::disk::io_sequence::{IoSequence, Progress};

/// The number of unsuccessful rounds after which a request sets its flag `insists`. Peers that are
/// not up to date then answer too, and a peer's gap batches are accepted.
const ROUNDS_BEFORE_ANY_SOURCE: u32 = 3;
/// The number of unsuccessful rounds after which no good copy is assumed to exist.
const ROUNDS_MAX: u32 = 8;
/// The factor by which the pause between two rounds grows from then on.
const SLOWDOWN: u64 = 10;
/// The number of unsuccessful rounds after which a consumer offset is reported as lost. It is
/// higher because a peer that is still catching up cannot supply its copy yet.
const ROUNDS_OFFSETS: u32 = 20;

/// The state machine that repairs one hole at a time.
#[derive(Default)]
pub(super) struct Repairer {
    stage: Stage,
    fetch: Option<Fetch>,
    /// The progress of the round: the current peer, and the first segment and byte that have not
    /// been requested from it yet.
    cursor: (u8, (u64, u64)),
    /// The rounds completed in status Normal since damage was last found or repaired.
    rounds: u32,
    /// The tick at which the next round begins.
    pause_until: u64,
    /// Whether every replica was connected at the end of the last round.
    has_asked_all: bool,
    /// The applied op when consumer offsets were first requested. A peer's copy must not be older.
    applied: Option<Op>,
    /// The lost consumer offsets as a peer had them at an op. They are restored once this replica
    /// has applied that op.
    offered: Option<(Op, Vec<(ConsumerKey, u64)>)>,
    /// The quarantine folder for the bytes that gap batches replace.
    quarantine_folder: Option<DiskPath>,
    space: RepairSpace,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    /// Waiting for a peer to send this hole or, with `None`, the consumer offsets.
    Fetching(Option<Hole>),
    /// Reading the damaged bytes, to quarantine them before this gap batch replaces them. The
    /// number is the token that identifies the read.
    ReadingDamage(u64, Hole, Vec<u8>),
    /// Writing batches over this part of a hole.
    Writing(IoSequence, Hole, Patch),
    /// Waiting for the request with this token to compress the repaired segment.
    Compressing(u64),
}

/// What is written into a hole.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Patch {
    Messages,
    /// Gap batches for offsets that were skipped, or that retention has dropped.
    Placeholder,
    /// Gap batches for messages whose loss was accepted.
    Loss,
}

impl Repairer {
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Idle)
    }

    pub(super) fn wake(&self) -> u64 {
        if self.is_idle() { self.pause_until } else { 0 }
    }

    /// Whether enough rounds have failed to assume that no replica has a good copy.
    pub(super) fn is_exhausted(&self) -> bool {
        self.rounds >= ROUNDS_MAX && self.has_asked_all
    }

    /// Gives up the running repair and its claim on disk space.
    pub(super) fn stop(&mut self) {
        self.abandon();
        self.space.release();
    }

    fn abandon(&mut self) {
        self.stage = Stage::Idle;
        self.fetch = None;
    }

    /// Restarts the rounds, because new damage was found.
    pub(super) fn start_over(&mut self) {
        self.rounds = 0;
        self.pause_until = 0;
    }

    /// Starts the next repair if none is running. It prefers a copy in memory, then gap batches
    /// where no messages are needed, and only then asks a peer.
    pub(super) fn advance(
        &mut self,
        conditions: RepairConditions,
        accepts_loss: bool,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        match &mut self.stage {
            // The peer has not answered by the deadline.
            Stage::Fetching(_) if self.fetch.as_ref().is_none_or(|it| cx.now >= it.until) => {
                // Skip the peer for this round, or each further hole would wait for its timeout.
                self.cursor = (self.cursor.0 + 1, (0, 0));
                self.abandon();
            }
            Stage::ReadingDamage(_, hole, _) | Stage::Writing(_, hole, _)
                if part.segments.get(hole.segment).is_none() =>
            {
                self.abandon();
            }
            Stage::Writing(sequence, ..) => sequence.tick(cx),
            _ => {}
        }
        if let Some((_, rows)) = self
            .offered
            .take_if(|(op, _)| *op <= part.replica.commit_min())
        {
            restore_offsets(rows, part, cx);
        }
        while self.is_idle() && cx.now >= self.pause_until {
            if part.faults.holes.is_empty() && part.faults.lost_consumer_offsets.is_empty() {
                return *self = Self::default();
            }
            if let Some((hole, bytes)) = in_memory(part) {
                return self.write((hole, bytes), Patch::Messages, Vec::new(), part, cx);
            }
            let is_out_of_rounds = self.rounds >= ROUNDS_MAX;
            let hole_without_messages = part.faults.holes.iter().find(|hole| {
                is_in_skipped_run(hole, part) || is_out_of_rounds && is_dropped(hole, part)
            });
            if let Some(batch) = hole_without_messages.and_then(|hole| gap_batch(hole, part)) {
                return self.write(batch, Patch::Placeholder, Vec::new(), part, cx);
            }
            if accepts_loss && is_out_of_rounds && self.accept_loss(part, cx) {
                return;
            }
            // Wait during a state transfer, and while the local messages differ from the group's or
            // are about to be purged.
            if conditions.is_pulling || conditions.has_obsolete_messages {
                self.space.release();
                self.pause_until = cx.now + 1
            } else {
                self.ask_next(conditions, part, cx)
            }
        }
    }

    /// Requests the next hole, or moves on to the next peer or round.
    fn ask_next(&mut self, conditions: RepairConditions, part: &mut Partition, cx: &mut Context) {
        let peer = ReplicaId(self.cursor.0);
        let from = self.cursor.1;
        if peer.0 >= cx.identity.replica_count {
            return self.end_round(part, cx);
        }
        let is_next = |hole: &&Hole| (hole.segment, hole.bytes.start) >= from;
        let hole = part.faults.holes.iter().find(is_next).cloned();
        let wants_offsets = from <= (CONSUMER_OFFSETS_REQUEST, 0)
            && !part.faults.lost_consumer_offsets.is_empty()
            && part.replica.is_normal();
        if peer == cx.identity.replica
            || cx.peers.disconnected().contains(peer)
            || hole.is_none() && !wants_offsets
        {
            return self.cursor = (peer.0 + 1, (0, 0));
        }
        if !self.space.claim(hole.as_ref(), part, cx) {
            return self.pause_until = cx.now + 1;
        }
        let mut request = RangeRequest::default();
        request.segment = hole
            .as_ref()
            .map_or(CONSUMER_OFFSETS_REQUEST, |hole| hole.segment);
        request.lineage = conditions.generation_tag;
        request.insists = self.rounds >= ROUNDS_BEFORE_ANY_SOURCE;
        self.cursor.1 = (request.segment, hole.as_ref().map_or(1, |it| it.bytes.end));
        // The size of a segment whose end is lost is an estimate, which the peer's transfer
        // manifest corrects.
        let needs_manifest = part.faults.estimated_sizes.contains(&request.segment);
        // Reuse the open exchange if it is with the same peer about the same segment.
        self.fetch
            .take_if(|fetch| needs_manifest || (fetch.peer, fetch.request) != (peer, request));
        match (&mut self.fetch, &hole) {
            (Some(fetch), Some(hole)) => {
                if !fetch.request_hole(hole, part, cx) {
                    return;
                }
            }
            _ => self.fetch = Some(Fetch::start(peer, request, part, cx)),
        }
        if hole.is_none() {
            self.applied.get_or_insert(part.replica.commit_min());
        }
        self.stage = Stage::Fetching(hole);
    }

    /// Counts the round and schedules the next. Gives up lost consumer offsets that no peer has.
    fn end_round(&mut self, part: &mut Partition, cx: &mut Context) {
        self.cursor = (0, (0, 0));
        self.space.release();
        self.fetch = None;
        self.has_asked_all = cx.peers.disconnected().is_empty();
        let was_out_of_rounds = self.rounds >= ROUNDS_MAX;
        // Without peers, further rounds are useless.
        self.rounds = if cx.has_peers() {
            self.rounds.saturating_add(part.replica.is_normal().into())
        } else {
            ROUNDS_MAX
        };
        let pause = u64::from(cx.limits.repair_retry_ticks).div_ceil(2).max(1);
        self.pause_until = match cx.has_peers() {
            _ if was_out_of_rounds => cx.now + pause * SLOWDOWN,
            true => cx.now + pause,
            false => cx.now,
        };
        let has_no_copy =
            self.has_asked_all && self.rounds >= ROUNDS_OFFSETS && self.offered.is_none();
        if !cx.has_peers() || has_no_copy {
            for key in std::mem::take(&mut part.faults.lost_consumer_offsets) {
                tracing::warn!(group = %part.id(), file = key.file(), "no intact copy is left");
                part.report_loss(LossCause::ConsumerOffsetLost, cx);
                // The damaged file no longer matches the state in memory, so it must be updated.
                part.state.offsets.mark_dirty(key);
            }
        }
    }

    /// Handles a peer's answer: a manifest, a refusal or a chunk.
    pub(super) fn on_answer(
        &mut self,
        from: ReplicaId,
        frame: &ReplicaFrame,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        let (Stage::Fetching(hole), Some(fetch)) = (&self.stage, &mut self.fetch) else {
            return;
        };
        match (fetch.on_frame((from, frame), hole.as_ref(), part, cx), hole) {
            (Fetched::Pending, _) => {}
            // The manifest gives the size of the peer's segment, and the start of the next one.
            (Fetched::Listed(bounds), Some(hole)) => {
                if let Some(bounds) =
                    bounds.filter(|_| part.faults.estimated_sizes.contains(&hole.segment))
                {
                    estimate::adopt_peer_bounds(hole.segment, bounds, part);
                    self.abandon();
                } else if !fetch.request_hole(hole, part, cx) {
                    self.stage = Stage::Idle;
                }
            }
            // Retention or a verification may have changed the hole meanwhile.
            (Fetched::Batches(filled, bytes), Some(hole)) if part.faults.holes.contains(hole) => {
                // If the hole is being filled from its back, the remainder lies before the new
                // data.
                let is_at_back = filled.bytes.end == hole.bytes.end;
                let rest = if is_at_back {
                    hole.bytes.start
                } else {
                    filled.bytes.end
                };
                self.cursor.1 = (filled.segment, rest);
                let patch = if gap::is_gap(&bytes) {
                    Patch::Loss
                } else {
                    Patch::Messages
                };
                self.write((filled, bytes), patch, Vec::new(), part, cx);
            }
            // No message ever had the offsets of the hole.
            (Fetched::Skipped, Some(hole)) if part.faults.holes.contains(hole) => {
                let Some(batch) = gap_batch(hole, part) else {
                    return self.abandon();
                };
                self.cursor.1 = (hole.segment, hole.bytes.start);
                self.write(batch, Patch::Placeholder, Vec::new(), part, cx);
            }
            // A hole of estimated size begins with skipped offsets, up to `end`. The empty segment
            // that marks this gap is created again.
            (Fetched::Gap(end), Some(hole)) if part.faults.holes.contains(hole) => {
                estimate::restore_gap(hole, end, part, cx);
                self.abandon();
            }
            (Fetched::Offsets(op, offsets), _) => {
                let rows = lost_among(&offsets, part);
                let is_sooner = self.offered.as_ref().is_none_or(|(other, _)| op < *other);
                if Some(op) >= self.applied && !rows.is_empty() && is_sooner {
                    self.offered = Some((op, rows));
                }
                self.abandon();
            }
            _ => self.abandon(),
        }
    }

    /// Begins to replace the start of the first hole with a gap batch. Returns `false` if it
    /// cannot.
    fn accept_loss(&mut self, part: &Partition, cx: &mut Context) -> bool {
        let Some(hole) = part.faults.holes.first() else {
            return false;
        };
        let Some((filled, batch)) = gap_batch(hole, part) else {
            return false;
        };
        let read = DiskOp::Read {
            path: part.paths.log(hole.segment),
            offset: hole.bytes.start,
            len: batch.len() as u32,
        };
        self.stage = Stage::ReadingDamage(cx.submit(part.queues.files(), read), filled, batch);
        true
    }

    /// Overwrites a part of a hole, after the given `steps`.
    fn write(
        &mut self,
        (filled, bytes): (Hole, Vec<u8>),
        patch: Patch,
        mut steps: Vec<DiskOp>,
        part: &Partition,
        cx: &mut Context,
    ) {
        let path = part.paths.log(filled.segment);
        let data = vec![Chunk::from(bytes)];
        let reason = if patch == Patch::Loss {
            RemovalReason::DamageAccepted
        } else {
            RemovalReason::Damaged
        };
        steps.push(reason.overwrite(path, filled.bytes.start, data));
        // The file may have been missing, so that this write creates it.
        steps.extend((filled.bytes.start == 0).then(|| part.paths.sync_dir()));
        self.stage = Stage::Writing(IoSequence::start(part.queues, steps, cx), filled, patch);
    }

    /// Handles a disk completion. Returns `None` if it belongs to another state machine. The inner
    /// value is the start of the segment that has changed, if one has.
    pub(super) fn on_disk(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Option<Option<u64>> {
        match std::mem::take(&mut self.stage) {
            Stage::ReadingDamage(token, filled, batch) if token == done.token => {
                let mut steps = Vec::new();
                if let Ok(DiskReply::Data(old)) = &done.result
                    && old.as_bytes().iter().any(|byte| *byte != 0)
                {
                    let number = cx.wall_micros.max(cx.now);
                    let fenced = self
                        .quarantine_folder
                        .get_or_insert(part.paths.quarantine_dir(number));
                    let name = segments::log_name(filled.segment);
                    let copy = paths::quarantined_bytes_file(fenced, &name, filled.bytes.start);
                    let path = fenced.clone();
                    steps = vec![
                        DiskOp::CreateDirs { path },
                        paths::replace(copy, old.as_bytes()),
                    ];
                }
                if part.segments.get(filled.segment).is_some() {
                    self.write((filled, batch), Patch::Loss, steps, part, cx);
                }
                Some(None)
            }
            Stage::Writing(mut sequence, filled, patch) if sequence.awaits(done) => {
                if done
                    .result
                    .as_ref()
                    .is_err_and(|it| it.kind != DiskErrorKind::NoSpace)
                {
                    // After a failed sync, the file's other unsynced bytes must be written again
                    // too.
                    part.manifest.on_failed_sync();
                }
                // A write that keeps failing must not block the other partitions.
                if done.result.is_err() {
                    self.space.release();
                }
                if part.segments.get(filled.segment).is_none() {
                    return Some(None);
                }
                if sequence.complete(done, "repairing a segment", cx) != Progress::Done {
                    self.stage = Stage::Writing(sequence, filled, patch);
                    return Some(None);
                }
                // Progress lowers the count of rounds, but only so far that the rest of the hole
                // may still come from any peer.
                if patch == Patch::Messages {
                    self.rounds = self.rounds.min(ROUNDS_BEFORE_ANY_SOURCE);
                }
                shrink_hole(&filled, patch, part, cx);
                if let Some(token) = self.space.compress_if_repaired(part, cx) {
                    self.stage = Stage::Compressing(token);
                }
                Some(Some(filled.segment))
            }
            // After a failure the segment is left to the host's own compression.
            Stage::Compressing(token) if token == done.token => {
                self.space.release();
                Some(None)
            }
            other => {
                self.stage = other;
                None
            }
        }
    }
}

/// Returns the part at the start of a hole that one gap batch fills, and that batch.
fn gap_batch(hole: &Hole, part: &Partition) -> Option<(Hole, Vec<u8>)> {
    let batch = hole.gap_batches(part.key.partition).next()?;
    // `true` accepts gap batches.
    let filled = fetch::verify_for_hole(hole, (hole.bytes.start, &batch), true, part).ok()?;
    Some((filled, batch))
}

/// Whether the hole is known to have contained only gap batches for skipped offsets.
fn is_in_skipped_run(hole: &Hole, part: &Partition) -> bool {
    let mut skipped_runs = part
        .segments
        .gap_runs
        .iter()
        .filter(|run| run.covers_skipped_offsets());
    skipped_runs
        .any(|run| run.offsets.start <= hole.offsets.start && hole.offsets.end <= run.offsets.end)
}

/// Whether retention has dropped the hole's messages. They remain on this replica if their segment
/// ends later than the primary's did.
fn is_dropped(hole: &Hole, part: &Partition) -> bool {
    let below = part.state.drop_markers.applied;
    let segment = part.segments.get(hole.segment);
    hole.offsets.end <= below && segment.is_some_and(|segment| segment.next > below)
}

/// Returns the first batch of any hole whose prepare is still in memory, with the part that it
/// fills.
fn in_memory(part: &Partition) -> Option<(Hole, Vec<u8>)> {
    let resident = &part.state.resident;
    part.faults.holes.iter().find_map(|hole| {
        let at = resident.partition_point(|it| it.next_offset <= hole.offsets.start);
        let body = resident.get(at).filter(|it| it.count() > 0)?.message.body();
        let filled = fetch::verify_for_hole(hole, (hole.bytes.start, body), false, part).ok()?;
        Some((filled, body.to_vec()))
    })
}

/// Shrinks or removes a hole after a part of it was written.
fn shrink_hole(filled: &Hole, patch: Patch, part: &mut Partition, cx: &mut Context) {
    let group = part.id();
    let faults = &mut part.faults;
    let contains = |hole: &Hole| {
        hole.segment == filled.segment
            && hole.bytes.start <= filled.bytes.start
            && filled.bytes.end <= hole.bytes.end
    };
    let Some(at) = faults.holes.iter().position(contains) else {
        return;
    };
    let hole = faults.holes[at].clone();
    let before = Hole {
        bytes: hole.bytes.start..filled.bytes.start,
        offsets: hole.offsets.start..filled.offsets.start,
        ..hole
    };
    let after = Hole {
        bytes: filled.bytes.end..hole.bytes.end,
        offsets: filled.offsets.end..hole.offsets.end,
        ..hole
    };
    let is_closed = before.bytes.is_empty() && after.bytes.is_empty();
    let rest = [before, after]
        .into_iter()
        .filter(|it| !it.bytes.is_empty());
    faults.holes.splice(at..=at, rest);
    // The bytes have changed, so the state transfer offers to peers are obsolete.
    cx.transfer_provider.forget(group);
    // Gap batches differ from the original bytes, so the digest and the sum no longer apply.
    if let Some(segment) = part
        .segments
        .get_mut(hole.segment)
        .filter(|_| patch != Patch::Messages)
    {
        segment.digest = None;
        part.segments.sums.remove(hole.segment);
        if part.manifest.synced.start == hole.segment {
            part.manifest.synced_sum = None;
        }
    }
    if faults.holes_in(hole.segment).next().is_none() {
        // The segment counts as damaged until it has been read back.
        faults.suspects.insert(hole.segment);
    }
    let segment = hole.segment;
    let next_offset = hole.offsets.end;
    if is_closed && patch == Patch::Loss {
        cx.findings.record_loss(Loss {
            group,
            cause: LossCause::DamageAccepted,
            next_offset,
            file: None,
        });
    } else if is_closed {
        cx.findings.scrub.repaired += 1;
        tracing::info!(%group, segment, last = next_offset - 1, "damaged messages are repaired");
    }
}

/// Returns those of a peer's consumer offsets that this replica has lost. A *row* is one consumer
/// or consumer group with its offset.
fn lost_among(theirs: &ConsumerOffsets, part: &Partition) -> Vec<(ConsumerKey, u64)> {
    let (consumers, groups) = (theirs.consumers.iter(), theirs.groups.iter());
    let consumers = consumers.map(|row| (ConsumerKey::Consumer(row.id), row.offset));
    let groups = groups.map(|row| (ConsumerKey::Group(row.id), row.offset));
    consumers
        .chain(groups)
        .filter(|(key, _)| part.faults.lost_consumer_offsets.contains(key))
        .collect()
}

fn restore_offsets(rows: Vec<(ConsumerKey, u64)>, part: &mut Partition, cx: &mut Context) {
    for (key, offset) in rows {
        if part.faults.lost_consumer_offsets.remove(&key) {
            tracing::info!(group = %part.id(), file = key.file(), "a consumer offset is repaired");
            cx.findings.scrub.repaired += 1;
            part.state.offsets.restore(key, offset);
            part.state.offsets.mark_dirty(key);
        }
    }
}
