//! [`Partition`]: the state that all state machines of a group share. It consists of the consensus
//! core, the state that results from its log, and the list of its segments. The state machines each
//! borrow it in turn, and so need no references to each other.

use biplane_state_transfer::SegmentPrefix;
use biplane_vsr as vsr;
use biplane_wire::{
    Checksum, FrameBuffer, GroupId, Message, Op, PartitionKey, ReplicaId, RoutedRequestHeader,
};

use super::admission;
use super::references::References;
use super::resident::Resident;
use super::state::LogState;
use super::stats::PartitionStats;
use crate::config::options::{Loss, LossCause};
use crate::config::spec::GroupSpec;
use crate::format::marker::Marker;
use crate::format::paths::Paths;
use crate::format::segments::{FlushPlan, Segment, Segments};
use crate::format::tail_log::Incarnation;
use crate::node::context::Context;
use crate::node::disk::queues::Queues;
use crate::recovery::file_state::{Faults, SegmentManifest};

/// Odd multiplier that spreads group ids over seeds and ticks.
const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// One replica of one partition.
pub(crate) struct Partition {
    pub(crate) spec: GroupSpec,
    /// The ids of the partition's stream and topic, and its own.
    pub(crate) key: PartitionKey,
    /// The names of the partition's files.
    pub(crate) paths: Paths,
    /// The partition's disk queues.
    pub(crate) queues: Queues,
    pub(crate) replica: vsr::Replica,
    pub(crate) state: LogState,
    pub(crate) segments: Segments,
    pub(crate) stats: PartitionStats,
    /// The state of the segment manifest.
    pub(crate) manifest: SegmentManifest,
    /// Known and suspected damage in the partition's files.
    pub(crate) faults: Faults,
    pub(crate) references: References,
    /// The digest of the last segment as it was verified. A state transfer can continue from it.
    pub(crate) verified_prefix: Option<Box<SegmentPrefix>>,
}

impl Partition {
    /// Starts the replica on recovered segments. A replica that is not `is_member` is amnesic.
    pub(crate) fn open(
        spec: GroupSpec,
        queues: Queues,
        (boot, is_member): (vsr::Boot, bool),
        (state, segments): (LogState, Vec<Segment>),
        cx: &Context,
    ) -> Result<Self, vsr::OpenError> {
        let depth = cx.limits.prepare_queue_depth.clamp(1, 127) as u16;
        let seed = cx.seed ^ spec.group.0.wrapping_mul(HASH_MULTIPLIER) ^ cx.now;
        let config = vsr::Config {
            cluster: cx.identity.cluster,
            replica: cx.identity.replica,
            replica_count: cx.identity.replica_count,
            group: spec.group,
            // A backup forwards a prepare along the ring while its own append is in progress.
            forward: vsr::Forward::Immediately,
            // A prepare whose parent is not this replica's previous op is only dropped.
            halt_on_fork: false,
            // A client may have several requests in the pipeline.
            single_in_flight: false,
            limits: vsr::Limits {
                prepare_queue: depth,
                // Admission already limits the client writes in this queue, and each consumer has
                // at most one auto-commit in it.
                request_queue: u16::MAX,
                view_probe_attempts_max: cx.view_probe_attempts_max,
                ..vsr::Limits::default()
            },
            timers: cx.timers,
            // The incarnation identifies the answers to this start's probes. An amnesic replica,
            // and one whose log is in memory, picks its own.
            incarnation: if is_member && state.has_prepare_log() {
                u128::from(seed) << 1 | 1
            } else {
                0
            },
            seed,
        };
        // An amnesic replica must never conclude that this is the cluster's first boot.
        let never = vsr::FirstBoot::Never;
        let extent = state.committed_next;
        let mut replica = if is_member {
            vsr::Replica::open(config, boot)?
        } else {
            vsr::Replica::open_amnesic(config, boot, never, extent)?
        };
        replica.limit_pipeline(cx.peers.pipeline_depth_max);
        let key = spec.group.unpack().expect("only partitions are opened");
        let segments = Segments::recovered(segments, spec.options.segment_size);
        Ok(Self {
            spec,
            key,
            paths: Paths::new(key),
            queues,
            replica,
            state,
            stats: PartitionStats::of(&segments),
            segments,
            manifest: SegmentManifest::new(),
            faults: Faults::default(),
            references: References::default(),
            verified_prefix: None,
        })
    }

    pub(crate) fn id(&self) -> GroupId {
        self.spec.group
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        (self.id(), self.spec.created_revision)
    }

    /// Returns a number below `range` that differs between groups, so that they do not all act at
    /// once.
    pub(crate) fn jitter(&self, range: u64) -> u64 {
        (self.id().0.wrapping_mul(HASH_MULTIPLIER) >> 32) % range
    }

    /// Passes an input to the replica. Its outputs stay in `cx.scratch` until the group handles
    /// them.
    pub(crate) fn step(&mut self, input: vsr::Input, cx: &mut Context) {
        self.replica
            .step(input, &mut self.state, &mut cx.scratch.vsr);
    }

    /// Passes a client's request or an own request to the replica, and records it as in flight. The
    /// error is the status that rejects it.
    pub(crate) fn propose(
        &mut self,
        token: u64,
        request: FrameBuffer,
        cx: &mut Context,
    ) -> Result<(), u32> {
        let header = request.header::<RoutedRequestHeader>();
        let client = header.client().0;
        let number = header.request().0;
        let stored = admission::stored(header.operation(), request.body());
        if let vsr::Admission::Refused { reason, .. } = self.admit(token, request, cx) {
            return Err(reason.code());
        }
        if let Some((key, offset)) = stored {
            // The store is pending until it commits, and counts against the partition's limit on
            // the number of consumer offsets.
            self.state.offsets.record_pending_store(key, offset);
        }
        self.state.dedup.began(client, number);
        Ok(())
    }

    /// Passes a request to the replica without recording it as in flight.
    pub(crate) fn admit(
        &mut self,
        token: u64,
        request: FrameBuffer,
        cx: &mut Context,
    ) -> vsr::Admission {
        if self.ends_at_conversion_marker() && !vsr::mutated!(MemoryPassesSwitch) {
            let reason = vsr::Refusal::Full;
            return vsr::Admission::Refused { request, reason };
        }
        // This time becomes the timestamp of the prepare.
        let stamp = cx.stamp_micros();
        let out = &mut cx.scratch.vsr;
        self.replica
            .admit(request, token, stamp, &mut self.state, out)
    }

    /// Whether a log in memory ends with the pause marker or the switch marker of a conversion.
    #[inline]
    pub(crate) fn ends_at_conversion_marker(&self) -> bool {
        let replica = &self.replica;
        let head = || match replica.op_head() {
            op if op == replica.commit_min() => replica.applied_header(),
            op => replica.log().header(op),
        };
        self.state.has_memory_log()
            && head().is_some_and(|it| Marker::is_pause(it) || Marker::is_switch(it))
    }

    /// Advances `commit_min` to `op`, after a state transfer has installed the state as of that op.
    pub(crate) fn skip_to_op(&mut self, op: Op, checksum: Option<Checksum>, cx: &mut Context) {
        let commit_max = self.replica.commit_max();
        let out = &mut cx.scratch.vsr;
        self.replica
            .install_floor(op, checksum, commit_max, &mut self.state, out);
    }

    /// Passes a prepare from repair or a state transfer to the replica.
    pub(crate) fn ingest_repaired(&mut self, prepare: Message, cx: &mut Context) -> vsr::Ingest {
        self.replica
            .ingest_repaired(prepare, &mut self.state, &mut cx.scratch.vsr)
    }

    /// Whether the segments have every committed message.
    pub(crate) fn is_flushed(&self) -> bool {
        self.segments.next_offset() >= self.state.committed_next
    }

    /// Whether every op of the log, and every op known to be committed, is applied.
    pub(crate) fn has_applied_whole_log(&self) -> bool {
        let applied = self.replica.commit_min();
        applied == self.replica.commit_max() && applied == self.replica.op_head()
    }

    /// Whether this is a backup that lacks nothing and only waits for its primary. Under light
    /// load, a backup's last prepare stays unapplied until the next frame says that it is
    /// committed.
    pub(crate) fn only_awaits_commit(&self) -> bool {
        let replica = &self.replica;
        !replica.leads()
            && replica.is_normal()
            && replica.commit_min() == replica.commit_max()
            && replica.repair_need().is_none()
    }

    /// Whether `op` is *unwritten*: it is applied, and the segments still lack its offsets or
    /// earlier ones.
    pub(crate) fn is_unwritten(&self, op: Op) -> bool {
        let later_ops = self.replica.commit_min().0.saturating_sub(op.0);
        let entry = self.state.resident.iter().nth_back(later_ops as usize);
        entry.is_some_and(|entry| entry.op == op && entry.next_offset > self.segments.next_offset())
    }

    /// Returns the applied ops, starting at the first one whose offsets the segments lack.
    pub(crate) fn unwritten_ops(&self) -> impl DoubleEndedIterator<Item = &Resident> + Clone {
        self.state.resident.range(self.flushed_resident_count()..)
    }

    /// Returns the committed batches that are not flushed yet, up to the next offset jump.
    pub(crate) fn unwritten_batches(&self) -> impl Iterator<Item = &Resident> + Clone {
        let rest = self.unwritten_ops();
        let rest = rest.take_while(|entry| entry.skipped_offsets().is_none());
        rest.filter(|entry| entry.count() > 0)
    }

    /// Decides into which segments these unflushed batches go.
    pub(crate) fn plan_flush<'a>(
        &self,
        batches: impl Iterator<Item = &'a Resident> + Clone,
    ) -> FlushPlan {
        let rolls = batches
            .clone()
            .enumerate()
            .filter(|(_, batch)| batch.begins_segment);
        let rolls: Vec<usize> = rolls.map(|(index, _)| index).collect();
        self.segments
            .plan_with_rolls(batches.map(Resident::meta).collect(), &rolls)
    }

    /// Makes the unwritten batch at `offset` begin a segment, if there is such a batch.
    pub(crate) fn roll_before(&mut self, offset: u64) {
        let mut ops = self.state.resident.iter_mut();
        if let Some(batch) = ops.find(|it| it.base_offset == offset && it.count() > 0) {
            batch.begins_segment = true;
        }
    }

    /// Returns the last offset of each sealed segment, as it will be after all pending flushes.
    pub(crate) fn sealed_segment_ends(&self) -> Vec<u64> {
        let planned = self.plan_flush(self.unwritten_batches()).parts;
        let created = planned
            .iter()
            .filter(|part| part.creates)
            .map(|part| part.start);
        let starts = self.segments.iter().skip(1).map(|segment| segment.start);
        starts
            .chain(created)
            .map(|start| start.saturating_sub(1))
            .collect()
    }

    /// Returns the number of segments that there will be after all pending flushes.
    pub(crate) fn segments_count(&self) -> usize {
        let planned = self.plan_flush(self.unwritten_batches()).parts;
        self.segments.count() + planned.iter().filter(|part| part.creates).count()
    }

    /// Returns a hash that identifies the current content of the segments. It does not repeat after
    /// a purge, because timestamps only increase.
    pub(crate) fn messages_hash(&self) -> u64 {
        let fields = [
            self.spec.created_revision,
            self.segments.next_offset(),
            self.segments.max_timestamp(),
        ];
        biplane_wire::xxh3(fields.map(u64::to_le_bytes).as_flattened())
    }

    /// Returns the segments that are not empty.
    pub(crate) fn stored_segments(&self) -> impl DoubleEndedIterator<Item = &Segment> {
        self.segments.iter().filter(|segment| segment.size > 0)
    }

    /// Returns `verified_prefix` if the last segment has not changed since it was verified.
    pub(crate) fn current_verified_prefix(&self) -> Option<&SegmentPrefix> {
        let digest = self.stored_segments().next_back()?.digest;
        self.verified_prefix
            .as_deref()
            .filter(|it| Some(it.digest()) == digest)
    }

    /// Returns the first op after the applied ones that the log lacks, or `limit` if that is lower.
    pub(crate) fn first_missing_op(&self, limit: Op) -> Op {
        let mut next = self.replica.commit_min().next();
        while next < limit && self.replica.log().checksum(next).is_some() {
            next = next.next();
        }
        next.min(limit)
    }

    /// Returns how many of the ops in memory have their messages in the segments.
    pub(crate) fn flushed_resident_count(&self) -> usize {
        let resident = &self.state.resident;
        let on_disk = self.segments.next_offset();
        // Try the last two ops first. A flush usually leaves none unwritten, and a binary search
        // would miss the CPU cache.
        match resident
            .iter()
            .rev()
            .take(2)
            .position(|it| it.next_offset <= on_disk)
        {
            Some(unflushed) => resident.len() - unflushed,
            None => resident.partition_point(|entry| entry.next_offset <= on_disk),
        }
    }

    /// Drops the oldest op from memory, if the segments have its messages.
    pub(crate) fn evict_oldest(&mut self, cx: &mut Context) -> Option<Op> {
        if self.state.resident.front()?.next_offset > self.segments.next_offset() {
            return None;
        }
        let entry = self.state.resident.pop_front()?;
        Resident::prefetch_evictions(&self.state.resident);
        self.state.resident_bytes -= entry.message.size();
        cx.resident_total -= entry.message.size();
        Some(entry.op)
    }

    pub(crate) fn evict_all(&mut self, cx: &mut Context) {
        self.state.resident.clear();
        cx.resident_total -= std::mem::take(&mut self.state.resident_bytes);
    }

    /// Returns the peer to pull a state transfer from. That is the primary, and on the primary
    /// itself the next connected peer.
    pub(crate) fn transfer_source(&self, cx: &Context) -> ReplicaId {
        let primary = self.replica.primary();
        let count = cx.identity.replica_count;
        if primary != cx.identity.replica {
            return primary;
        }
        let mut others = (1..count).map(|step| ReplicaId((primary.0 + step) % count));
        others
            .find(|peer| !cx.peers.disconnected().contains(*peer))
            .unwrap_or(primary)
    }

    /// Whether the state must be replaced by the primary's before any op can be applied: an install
    /// was interrupted, or the replica is detached.
    pub(crate) fn needs_state_transfer(&self) -> bool {
        self.replica.is_partial() || self.replica.is_detached()
    }

    /// Tells the host that acknowledged messages may be lost.
    pub(crate) fn report_loss(&self, cause: LossCause, cx: &mut Context) {
        cx.findings.record_loss(Loss {
            group: self.id(),
            cause,
            next_offset: self.state.committed_next,
            file: None,
        });
    }

    /// Asserts the invariants between two steps. `is_installing` says that a state transfer is
    /// replacing the segments.
    pub(crate) fn check_invariants(&self, is_installing: bool) {
        self.replica.check_invariants();
        let state = &self.state;
        assert!(
            state.has_unapplied_purge() || state.committed_next <= state.next_offset,
            "visible messages have assigned offsets"
        );
        let mut last: Option<&Resident> = None;
        for entry in &state.resident {
            if let Some(last) = last.replace(entry) {
                assert!(last.op < entry.op, "resident operations ascend");
                assert!(
                    last.next_offset == entry.base_offset,
                    "resident offsets are contiguous"
                );
            }
        }
        let flushed = self.segments.next_offset();
        let memory = state.resident_offsets();
        let is_in_memory = memory.contains(&flushed) && memory.end == state.committed_next;
        assert!(
            is_installing || self.is_flushed() || is_in_memory,
            "what is not on disk is in memory: {flushed} of {} in {memory:?}",
            state.committed_next
        );
    }
}
