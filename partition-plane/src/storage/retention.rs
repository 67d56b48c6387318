//! Removes a partition's oldest segments: by age, by size, or at a client's request.
//!
//! The primary decides, and logs a drop marker. Every replica removes the segments that the marker
//! names, so that all keep the same messages. A periodic *pass* finds the segments that are due.
//! They are removed only if they are still due after a read index has confirmed the topic's
//! options, and a survey has shown what the topic's other partitions have. A segment that ends
//! above the lowest consumer offset stays, so a stuck consumer blocks retention. A consumer group
//! with an offset only in other partitions keeps all segments. *Strict* retention removes them
//! anyway, and reports the messages that were skipped.
//!
//! A replica acts on its own pass only if the log cannot carry the marker: when Apache Iggy peers
//! do not understand it, or on a full disk, where the marker may wait for the very write that needs
//! the space.

mod remover;
pub(crate) mod rule;
mod skips;
mod topic_check;

use std::collections::BTreeMap;

use biplane_vsr::constants::{TICK_MICROS, ticks_from_millis};
use biplane_vsr::{Admission, mutated};

use self::remover::Remover;
use self::rule::RetentionPass;
use self::topic_check::TopicCheck;
use crate::format::marker::Marker;
use crate::format::own_request::SERVER_REQUEST_TOKEN;
use crate::format::removal::RemovalReason;
use crate::format::segments::Segment;
use crate::log::partition::Partition;
use crate::node::context::Context;

/// The delay before a pass is repeated whose result is not yet confirmed, proposed or carried out.
const RETRY_TICKS: u64 = ticks_from_millis(100);

/// The retention state of one group.
pub(crate) struct Retention {
    /// The tick of the next pass.
    due: u64,
    /// The segments whose timestamp was in the future, by start offset and timestamp, each with the
    /// tick at which a pass first saw it. Their age counts from that tick at the latest.
    seen: BTreeMap<(u64, u64), u64>,
    candidate: Option<Candidate>,
    topic_check: TopicCheck,
    /// The tick since which segments have been due on a full disk.
    stuck_since: Option<u64>,
    /// Whether to log the last drop marker again, because a peer may have restarted between
    /// applying it and removing the segments.
    must_repeat_marker: bool,
    /// Whether the last call stopped at its limit of segments, so that the next removes more.
    has_more_dropped: bool,
    pub(crate) remover: Remover,
}

/// A removal that awaits confirmation: the segments below the offset `below` were due before this
/// `round` of the read index began.
#[derive(Clone, Copy)]
struct Candidate {
    below: u64,
    round: u64,
    /// The epoch of the segment manifest, which changes with a purge or an install.
    epoch: u64,
}

/// Whether the metadata and the partition's log have the same purge generation, so that an offset
/// means the same message to both.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PurgeGeneration {
    Current,
    /// One of the two has a purge that the other lacks.
    Changing,
}

impl Retention {
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            due: cx.now + cx.limits.retention_ticks,
            seen: BTreeMap::new(),
            candidate: None,
            topic_check: TopicCheck::default(),
            stuck_since: None,
            must_repeat_marker: false,
            has_more_dropped: false,
            remover: Remover::default(),
        }
    }

    pub(super) fn wake(&self) -> u64 {
        let due = if self.has_more_dropped { 0 } else { self.due };
        due.min(self.remover.wake())
    }

    /// Whether a pass is due that would miss something unless the unwritten messages are flushed
    /// first.
    pub(super) fn awaits_flush(&self, part: &Partition, cx: &Context) -> bool {
        cx.now >= self.due
            && cx.limits.retention_enabled
            && RetentionPass::of(part, cx).depends_on_unwritten(part)
    }

    pub(crate) fn on_peer_connected(&mut self) {
        self.must_repeat_marker = true;
    }

    /// Carries out applied drop markers, and runs a pass if one is due. No flush may be in flight.
    /// Returns whether a removal waits for a sync.
    pub(crate) fn advance(
        &mut self,
        generation: PurgeGeneration,
        part: &mut Partition,
        cx: &mut Context,
    ) -> bool {
        self.remover.retry(part, cx);
        let elapsed = cx.retention.elapsed_micros().unwrap_or(0);
        part.state.stamp_times.measure(elapsed, &part.segments);
        let is_pass = cx.now >= self.due;
        if is_pass {
            self.due = cx.now + cx.limits.retention_ticks;
        }
        let dropped = part.state.drop_markers.applied;
        let mut awaits_sync = false;
        self.has_more_dropped = false;
        if dropped > 0 {
            let count = rule::count_below(&part.segments, dropped);
            awaits_sync =
                remove_below(dropped, RemovalReason::Dropped, &mut self.remover, part, cx);
            self.has_more_dropped = count > cx.limits.retention_segments_max && !awaits_sync;
        }
        let uses_drop_markers = cx.retention.uses_drop_markers && !mutated!(RetentionUnconfirmed);
        let may_propose = uses_drop_markers
            && generation == PurgeGeneration::Current
            && part.replica.is_primary();
        // A backup only follows drop markers, unless its disk is full.
        if uses_drop_markers && !may_propose && !cx.disk.is_full {
            self.candidate = None;
            self.topic_check = TopicCheck::default();
            self.stuck_since = None;
            return awaits_sync;
        }
        // Between two passes, only a client's request or a full disk can create work.
        if !is_pass && part.spec.deleted_up_to == 0 && !cx.disk.is_full {
            if may_propose && part.has_applied_whole_log() {
                part.state.drop_markers.proposed = 0;
            }
            self.stuck_since.take_if(|_| uses_drop_markers);
            return awaits_sync;
        }
        let requested = match generation {
            PurgeGeneration::Current => unretained_below(rule::requested_below(part), part, cx),
            PurgeGeneration::Changing => 0,
        };
        let pass = (is_pass && cx.limits.retention_enabled).then(|| self.begin_pass(part, cx));
        let confirmed = pass.map_or(0, |pass| self.confirm(due_below(&pass, part, cx), part, cx));
        let mut below = requested.max(confirmed);
        if below > 0 {
            below = self.check_topic(below, requested, pass, part, cx);
        } else if is_pass && self.candidate.is_none() {
            self.topic_check = TopicCheck::default();
        }
        if may_propose {
            self.propose(below, is_pass, part, cx);
        }
        let start = part.segments.start();
        if !uses_drop_markers || self.is_stuck(below, is_pass, cx) {
            awaits_sync |= remove_below(
                below,
                RemovalReason::DueUnlogged,
                &mut self.remover,
                part,
                cx,
            );
        }
        let is_left = rule::count_below(&part.segments, below) > 0;
        // One call removes a limited number of segments, so continue on the next tick.
        if is_left && part.segments.start() > start {
            self.due = cx.now + 1;
        } else if is_left && (!uses_drop_markers || cx.disk.is_full) {
            self.retry(cx);
        }
        awaits_sync
    }

    /// Removes the oldest `count` segments early, to free a full disk. They are "covered" by a
    /// committed purge or deletion of the partition, which would remove them later anyway.
    pub(crate) fn remove_covered(
        &mut self,
        count: usize,
        reason: RemovalReason,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        let mut count = count.min(rule::count_below(&part.segments, u64::MAX));
        // No restart opens the log of a deleted partition.
        if count > 0 && reason != RemovalReason::Deleted {
            count = part.references.release_oldest(count, &part.segments);
        }
        if count > 0 {
            remove_oldest(count, reason, &mut self.remover, part, cx);
        }
    }

    /// Removes a limited number of segments below `offset`, which the install of a state transfer
    /// would remove anyway. The last segment with messages stays, because it shows whether the
    /// replica has diverged.
    pub(crate) fn remove_before_install(
        &mut self,
        offset: u64,
        reason: RemovalReason,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        let last = part.stored_segments().next_back().map_or(0, |it| it.start);
        let wanted = rule::count_below(&part.segments, offset.min(last));
        let count = count_removable(wanted.min(cx.limits.retention_segments_max), part);
        self.remove_covered(count, reason, part, cx);
    }

    /// Whether a removal depends on a survey, whose answer arrives and ages without a call to the
    /// partition.
    pub(crate) fn depends_on_survey(&self) -> bool {
        self.topic_check.is_open()
    }

    fn retry(&mut self, cx: &Context) {
        self.due = self.due.min(cx.now + RETRY_TICKS);
    }

    fn begin_pass(&mut self, part: &Partition, cx: &Context) -> RetentionPass {
        let mut pass = RetentionPass::of(part, cx);
        pass.expired_count = self.count_expired(part, pass.now_micros, cx.now);
        pass
    }

    /// Lowers `below`, which this partition alone would remove, to what the rest of its topic
    /// allows. Returns 0 until that is known.
    fn check_topic(
        &mut self,
        below: u64,
        requested: u64,
        pass: Option<RetentionPass>,
        part: &Partition,
        cx: &mut Context,
    ) -> u64 {
        let Some(allowed) = self.topic_check.allowance(below, part, cx) else {
            self.retry(cx);
            return 0;
        };
        let Some(pass) = pass else {
            return allowed.below;
        };
        let due = due_below(&pass.trimming_to(allowed.trim_size), part, cx);
        let allowed = allowed.below.min(requested.max(due));
        // What has to stay now needs a new read index when it becomes due.
        if allowed < below {
            let lowered = |it: Candidate| Candidate {
                below: it.below.min(allowed),
                ..it
            };
            self.candidate = self.candidate.filter(|_| allowed > 0).map(lowered);
        }
        allowed
    }

    /// Returns the offset below which segments were due both before and after a read index has
    /// confirmed the topic's options, or 0 until it has. Those below `below` are due now.
    fn confirm(&mut self, below: u64, part: &Partition, cx: &mut Context) -> u64 {
        let epoch = part.manifest.epoch;
        self.candidate.take_if(|earlier| {
            let is_done = rule::count_below(&part.segments, earlier.below) == 0;
            below == 0 || earlier.epoch != epoch || is_done
        });
        if below == 0 {
            return 0;
        }
        let round = cx.read_index.next_round();
        let candidate = *self.candidate.get_or_insert(Candidate {
            below,
            round,
            epoch,
        });
        if cx.read_index.confirms(candidate.round) || mutated!(RetentionUnconfirmed) {
            return below.min(candidate.below);
        }
        self.retry(cx);
        0
    }

    /// On the primary, logs a drop marker for the segments below `below`, unless one is logged
    /// already.
    fn propose(&mut self, mut below: u64, is_pass: bool, part: &mut Partition, cx: &mut Context) {
        if part.has_applied_whole_log() {
            part.state.drop_markers.proposed = 0;
        }
        let drops = part.state.drop_markers;
        // If there are peers, repeat a client's request: a restart forgets the last marker, and a
        // backup may have crashed before it removed the segments.
        if is_pass && cx.has_peers() && part.spec.deleted_up_to > 0 {
            let requested = part.spec.deleted_up_to.saturating_add(1);
            below = below.max(requested.min(part.segments.start()));
        }
        let repeats = is_pass && self.must_repeat_marker && drops.applied > 0;
        if below <= drops.highest() && !repeats {
            return;
        }
        let below = below.max(drops.applied);
        let is_strict = is_strict_below(below, part, cx);
        let marker = Marker::Drop { below, is_strict }.request_frame(part.id());
        match part.admit(SERVER_REQUEST_TOKEN, marker, cx) {
            // The refusal may be due to a handover, which can end with this replica still the
            // primary.
            Admission::Refused { .. } if !cx.is_cut_off => self.due = cx.now,
            Admission::Refused { .. } => self.retry(cx),
            _ => {
                part.state.drop_markers.proposed = below;
                self.must_repeat_marker = false;
            }
        }
    }

    /// Whether segments have been due on a full disk for a heartbeat timeout, without a drop marker
    /// freeing it.
    fn is_stuck(&mut self, below: u64, is_pass: bool, cx: &Context) -> bool {
        if !cx.disk.is_full || is_pass && below == 0 && self.candidate.is_none() {
            self.stuck_since = None;
        } else if below > 0 {
            self.stuck_since.get_or_insert(cx.now);
        }
        self.stuck_since
            .is_some_and(|since| cx.now - since >= u64::from(cx.timers.heartbeat))
    }

    /// Counts the oldest segments that have expired, either by their timestamps or by the ticks
    /// since a pass first saw them. So a clock that was once ahead cannot keep them for ever.
    fn count_expired(&mut self, part: &Partition, now_micros: u64, now: u64) -> usize {
        let earlier = std::mem::take(&mut self.seen);
        let Some(expiry) = rule::expiry(&part.spec.options) else {
            return 0;
        };
        let is_all_past = earlier.is_empty() && part.segments.max_timestamp() <= now_micros;
        let mut ages = part.segments.iter().map(|segment| {
            let key = (segment.start, segment.max_timestamp);
            let future = (segment.max_timestamp > now_micros).then_some(now);
            let since = earlier.get(&key).copied().or(future);
            self.seen.extend(since.map(|since| (key, since)));
            let observed_age = since.map_or(0, |since| (now - since) * TICK_MICROS);
            let has_timestamp = segment.max_timestamp != 0;
            observed_age
                .max(now_micros.saturating_sub(segment.max_timestamp) * u64::from(has_timestamp))
        });
        let expired = ages.by_ref().take_while(|age| *age >= expiry).count();
        if !is_all_past {
            // Visit the remaining segments too, to start the age of those with a future timestamp.
            ages.for_each(drop);
        }
        expired
    }
}

/// Whether the removal of the segments below `offset` ignores consumers. A strict marker stays in
/// force if the topic's mode changes afterwards, or if this node has yet to learn of that mode.
fn is_strict_below(offset: u64, part: &Partition, cx: &Context) -> bool {
    cx.retention.is_strict(part.id()) || offset <= part.state.drop_markers.applied_strictly
}

/// Returns the offset below which a pass may remove segments, by this partition's consumer offsets.
fn due_below(pass: &RetentionPass, part: &Partition, cx: &Context) -> u64 {
    // On a full disk, a group that rolls early removes even the active segment once its unwritten
    // batches have all expired.
    if cx.disk.is_full
        && cx.rolls_early(part.id())
        && let Some(end) = pass.expired_end(part)
        && end <= part.first_pinned_offset(cx)
    {
        return end;
    }
    unretained_below(pass.due_below(&part.segments), part, cx)
}

/// Returns the end offset of the whole segments below `offset` that no consumer pins, or 0 if there
/// are none.
fn unretained_below(offset: u64, part: &Partition, cx: &Context) -> u64 {
    // This runs after every input, so skip the expensive search for the lowest consumer offset
    // where possible.
    match rule::boundary_below(&part.segments, offset) {
        0 => 0,
        end => rule::boundary_below(&part.segments, end.min(part.first_pinned_offset(cx))),
    }
}

/// Removes a limited number of segments below `offset`. The oldest go first, so that a crash leaves
/// contiguous segments. Returns whether further segments wait for a sync.
fn remove_below(
    offset: u64,
    reason: RemovalReason,
    remover: &mut Remover,
    part: &mut Partition,
    cx: &mut Context,
) -> bool {
    let mut wanted =
        rule::count_below(&part.segments, offset).min(cx.limits.retention_segments_max);
    if wanted == 0 {
        return false;
    }
    let is_rest_due = cx.disk.is_full && rule::unwritten_end(part).is_some_and(|end| end <= offset);
    // Keep the active segment if unwritten batches continue it, unless they are due too.
    if wanted == part.segments.count() && !rule::ends_active_segment(part) && !is_rest_due {
        wanted -= 1;
    }
    if !mutated!(RemovedUnreleased) {
        wanted = part.references.release_oldest(wanted, &part.segments);
    }
    let count = count_removable(wanted, part);
    if count > 0 {
        if is_strict_below(part.segments.start() + 1, part, cx)
            && let Some(skip) = skips::in_oldest(count, part)
        {
            cx.findings.record_skip(skip);
        }
        remove_oldest(count, reason, remover, part, cx);
    }
    count < wanted
}

/// Returns how many of the oldest `wanted` segments may go now. A partition whose log is in memory
/// restarts from a checkpoint, and could not go back to one whose messages are gone. So it removes
/// only synced segments.
fn count_removable(wanted: usize, part: &Partition) -> usize {
    let is_synced = |segment: &&Segment| {
        !part.state.has_memory_log() || segment.next <= part.manifest.synced.next
    };
    let oldest = part.segments.iter().take(wanted);
    oldest.take_while(is_synced).count()
}

fn remove_oldest(
    count: usize,
    reason: RemovalReason,
    remover: &mut Remover,
    part: &mut Partition,
    cx: &mut Context,
) {
    // Tell the provider of state transfers that its offers list segments which are gone.
    cx.transfer_provider.trim(part.id());
    let successor = (count == part.segments.count()).then(|| part.segments.next_offset());
    if let Some(start) = successor {
        // The successor lacks the removed bytes, so its size would end it later than on the peers.
        if let Some(end) = rule::unwritten_end(part) {
            part.roll_before(end);
        }
        part.segments.begin_at(start);
    }
    let removed: Vec<_> = (0..count)
        .map_while(|_| part.segments.remove_oldest())
        .collect();
    let first = part.segments.start();
    part.faults.retain(|start| start >= first);
    let mut steps = Vec::new();
    for segment in removed {
        // Retention has now deleted all messages below this offset.
        part.state.retained_from = segment.next;
        part.stats.messages_count = part.stats.messages_count.saturating_sub(segment.messages);
        part.stats.size_bytes = part.stats.size_bytes.saturating_sub(segment.size);
        steps.extend(reason.remove_segment(&part.paths, segment.start));
    }
    remover.remove(steps, successor, part, cx);
}
