//! Committed batches to segment files, and out of memory (chapter 06 sections 3.1 and 14.3).
//!
//! One flush of a group is under way at a time; what commits meanwhile goes with the next one,
//! so a busy disk makes flushes larger and not more frequent. A flush writes bodies straight
//! from the prepares in memory. The segments' cursors move when all its writes completed; after
//! a failure the same bytes are planned again at the same places.

use biplane_journal::{Chunk, DiskCompletion, DiskError, DiskOp};
use biplane_wire::Op;

use crate::config::limits::Limits;
use crate::format::paths;
use crate::format::segments::FlushPlan;
use crate::log::partition::Partition;
use crate::log::resident::Resident;
use crate::log::state::LogState;
use crate::node::context::{Context, while_busy};
use crate::node::queues::{self, Backoff};

/// Share of its ring a group keeps while all groups together have too much in memory.
const CROWDED_SHARE: usize = 16;
/// Share of what a group may have unflushed that it may have then.
const CROWDED_UNFLUSHED: u64 = 256;

/// The flush of one group.
#[derive(Debug, Default)]
pub(crate) struct Flusher {
    stage: Stage,
    backoff: Backoff,
    /// Flush everything, whatever the thresholds say.
    is_forced: bool,
    /// Bytes of the committed batches that are not on disk, and since which tick some wait.
    bytes: u64,
    since: Option<u64>,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Writing {
        plan: FlushPlan,
        waiting: Vec<u64>,
        error: Option<DiskError>,
    },
}

impl Flusher {
    pub(super) fn wake(&self) -> u64 {
        while_busy(self.since.is_some())
    }

    /// Whether a flush is under way.
    pub(crate) fn is_busy(&self) -> bool {
        matches!(self.stage, Stage::Writing { .. })
    }

    /// Failures in a row.
    pub(crate) fn failures(&self) -> u32 {
        self.backoff.failures
    }

    pub(crate) fn force(&mut self) {
        self.is_forced = true;
    }

    /// Forgets the flush under way and what waits for one: the segments are gone.
    pub(crate) fn abandon(&mut self) {
        *self = Self {
            is_forced: self.is_forced,
            ..Self::default()
        };
    }

    pub(crate) fn note_committed(&mut self, bytes: u64, now: u64) {
        if bytes > 0 {
            self.bytes += bytes;
            self.since.get_or_insert(now);
        }
    }

    /// Whether the disk is so far behind that nothing more may come into memory: for this group
    /// alone, or for all groups together, of which each may keep a little.
    pub(crate) fn is_overfull(&self, cx: &Context) -> bool {
        let crowded = cx.resident_total > cx.limits.resident_bytes_max;
        let most = cx.limits.unflushed_bytes_max;
        self.bytes > most || crowded && self.bytes > most / CROWDED_UNFLUSHED
    }

    /// Whether a flush can start and a threshold, or a reply that `is_awaited`, asks for one.
    pub(crate) fn is_due(&self, part: &Partition, is_awaited: bool, cx: &Context) -> bool {
        if part.is_flushed() || self.is_busy() || !self.backoff.is_over(cx.now) {
            return false;
        }
        let waiting = part.state.committed_next - part.segments.next_offset();
        let (options, delay) = (&part.spec.options, cx.limits.flush_delay_ticks);
        self.is_forced
            || is_awaited
            || self.since.is_some_and(|since| cx.now - since >= delay)
            || waiting >= u64::from(options.messages_required_to_save)
            || self.bytes >= options.size_of_messages_required_to_save
            || part.segments.active().size >= options.segment_size
    }

    /// Starts the flush of the batches in memory that are not on disk.
    pub(crate) fn start(&mut self, part: &Partition, cx: &mut Context) {
        let batches = unflushed(part, &cx.limits);
        if batches.is_empty() {
            return;
        }
        let plan = part
            .segments
            .plan(batches.iter().map(|it| it.meta()).collect());
        let sync = part.spec.options.needs_prepare_log();
        let mut waiting = Vec::new();
        let mut submit = |op| waiting.push(cx.submit(part.queues.files(), op));
        for (at, piece) in plan.parts.iter().enumerate() {
            // A full segment is durable before the next one has anything: power that fails leaves
            // no hole between two of them, which a lone replica could not fill.
            let is_full = at + 1 < plan.parts.len();
            let [log, index] = part.paths.segment(piece.start);
            let bodies = batches[piece.batches.clone()].iter();
            let data = bodies.map(|it| Chunk::Body(it.message.clone())).collect();
            submit(paths::write(log, piece.position, data, sync || is_full));
            let (offset, data) = match piece.index {
                Some((at, entry)) => (at, vec![Chunk::Bytes(entry.encode().into())]),
                None => (0, Vec::new()),
            };
            submit(paths::write(index, offset, data, sync));
        }
        if sync && plan.parts.iter().any(|piece| piece.creates) {
            submit(part.paths.sync_dir());
        }
        self.stage = Stage::Writing {
            plan,
            waiting,
            error: None,
        };
    }

    /// A completion of the files' queue; `true` when the segments have grown by it.
    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) -> bool {
        let Stage::Writing { waiting, error, .. } = &mut self.stage else {
            return false;
        };
        if queues::take_token(waiting, done.token) && error.is_none() {
            *error = done.result.as_ref().err().cloned();
        }
        if !waiting.is_empty() {
            return false;
        }
        match std::mem::take(&mut self.stage) {
            Stage::Writing {
                error: Some(error), ..
            } => {
                self.backoff.fail(cx.now, &cx.limits);
                // A full disk fails every retry.
                let (group, failures) = (part.id(), self.failures());
                if failures.is_power_of_two() {
                    tracing::warn!(%group, %error, failures, "flush failed, will retry");
                }
                return false;
            }
            Stage::Writing { plan, .. } => extend_segments(plan, part, cx),
            Stage::Idle => {}
        }
        self.backoff.failures = 0;
        let rest = part.state.resident.range(part.resident_on_disk()..);
        self.bytes = rest.map(|entry| entry.message.body().len() as u64).sum();
        self.since = (self.bytes > 0).then_some(cx.now);
        self.is_forced &= !part.is_flushed();
        true
    }
}

/// The batches in memory that the segments lack, up to what one flush takes.
fn unflushed<'a>(part: &'a Partition, limits: &Limits) -> Vec<&'a Resident> {
    let (mut bytes, mut batches) = (0, Vec::new());
    let rest = part.state.resident.range(part.resident_on_disk()..);
    for entry in rest.filter(|entry| entry.count() > 0) {
        if batches.len() >= limits.flush_batches_max || bytes >= limits.flush_bytes_max {
            break;
        }
        bytes += entry.message.body().len();
        batches.push(entry);
    }
    let continues = |first: &&Resident| first.base_offset == part.segments.next_offset();
    assert!(
        batches.first().is_none_or(continues),
        "a flush continues the segments without a hole"
    );
    batches
}

/// Segments that became full are synced on the side, so that a loss of power leaves a torn tail in
/// the last one and no hole in the chain. Nothing waits for it.
fn extend_segments(plan: FlushPlan, part: &mut Partition, cx: &mut Context) {
    let active = part.segments.count() - 1;
    part.segments.apply(plan);
    if !part.spec.options.needs_prepare_log() {
        let sealed = part
            .segments
            .iter()
            .take(part.segments.count() - 1)
            .skip(active);
        for path in sealed.flat_map(|segment| part.paths.segment(segment.start)) {
            cx.submit(part.queues.spool(), DiskOp::Sync { path });
        }
    }
}

/// Frees prepares that are on disk, beyond what repair and readers of the tail may want. More are
/// kept while a peer is behind.
pub(crate) fn evict(part: &mut Partition, is_peer_behind: bool, cx: &mut Context) {
    let is_too_much = |state: &LogState, cx: &Context| {
        let (limits, bytes) = (&cx.limits, state.resident_bytes);
        let stretch = if is_peer_behind {
            limits.ring_stretch
        } else {
            1
        };
        let crowded = cx.resident_total > limits.resident_bytes_max;
        state.resident.len() > limits.ring_entries * stretch
            || bytes > limits.ring_bytes * stretch
            || crowded && bytes > limits.ring_bytes / CROWDED_SHARE
    };
    let mut through = Op::ZERO;
    while part.state.resident.len() > 1
        && is_too_much(&part.state, cx)
        && let Some(op) = part.evict_oldest(cx)
    {
        through = op;
    }
    if through > Op::ZERO {
        part.replica.log_mut().evict_through(through);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::{commit_batch, complete, partition};

    #[test]
    fn a_failed_flush_moves_nothing_and_is_repeated_after_a_pause() {
        let ((mut part, mut cx), mut flusher) = (partition(1), Flusher::default());
        flusher.note_committed(commit_batch(&mut part, &mut cx), 0);
        for error in [Some(biplane_journal::DiskErrorKind::NoSpace), None] {
            assert!(flusher.wake() == 0 && flusher.is_due(&part, true, &cx));
            flusher.start(&part, &mut cx);
            for done in complete(&mut cx, error) {
                flusher.complete(&done, &mut part, &mut cx);
            }
            assert_eq!(part.is_flushed(), error.is_none());
            assert!(!flusher.is_due(&part, true, &cx));
            cx.now += 2;
        }
        assert_eq!(flusher.wake(), u64::MAX);
    }
}
