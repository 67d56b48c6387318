//! Defers the flush of a partition's small ops while a log on disk has them, to save disk writes.
//!
//! # The problem
//!
//! A flush and its sync round cost a partition six device writes or more, however small the
//! message. Thousands of quiet partitions would pay that for every message. But a restart can apply
//! an op again from a log, so the segment and offset files can wait, and receive many ops in one
//! write. An applied op is *deferred* while a log has it and those files lack it. Polls and repair
//! find it in memory.
//!
//! The log of a `persisted` topic is the partition's prepare log, whose small writes share one sync
//! in the node's redo file. All `replicated` topics of a node share its tail log. A cluster of one
//! node has neither log, and defers nothing.
//!
//! # An example
//!
//! A quiet partition receives one small batch, with the server's default settings. In the tables,
//! "written" survives a killed process, and "synced" also survives a power cut.
//!
//! ```text
//! A `persisted` topic                                redo file   prepare log   segment
//! 0 s        the prepare arrives                     -           -             -
//! one sync   the replica acknowledges it             synced      -             -
//! commit     the op is applied and deferred          synced      -             -
//! by 0.2 s   the commit point is recorded (1)        synced      -             -
//! (2)        the redo file is full, and is retired   obsolete    synced        -
//! 60-120 s   the deferral is released: flush         obsolete    synced        synced
//! later      the prepare log is checkpointed         obsolete    obsolete      synced
//!
//! A `replicated` topic                               tail log    segment and checkpoint
//! 0 s        the replica acknowledges from memory    -           -
//! commit     the op is applied and deferred          -           -
//! next tick  one write for all partitions            written     -
//! 1.25 s     one sync for all partitions             synced      -
//! 60-120 s   the deferral is released: flush         synced      written
//! + 2.5 s    a sync round completes                  covered     synced
//! later      all records of the file are covered     removed     synced
//! ```
//!
//! 1. A segment shows that its messages are committed, which a prepare log does not. So the
//!    partitions that defer record their commit points together, in one write of the shared file
//!    `views.superblocks`.
//! 2. The load of the whole node decides when, so this may also come after the flush. Until then a
//!    restart copies the write from the redo file into the prepare log.
//!
//! A deferral is *released* when its flush may start. That happens early because of the topic's
//! flush thresholds, an op that cannot be deferred, a lack of memory or disk space, and anything
//! that needs the files, such as a stop. `docs/protocol/storage.md` has the full list.
//!
//! All groups of a plane share one *budget* of deferred bytes (`cx.deferrals`), and each deferred
//! op is *charged* to it. That bounds the memory, and the work that a stop has to do.
//!
//! # Invariants
//!
//! Each is followed by the test that guards it, in `partition-plane/tests` unless the path says
//! otherwise. In the names of the tests and in assertions, "held" means deferred, a "holder" is a
//! partition that defers, and "takes nothing" means that no message is lost.
//!
//! - A deferral begins only when the files lack nothing else, and is released as a whole. Later ops
//!   take the usual path until the files have caught up. So the files never have a hole. `held.rs`:
//!   `a_large_batch_takes_the_held_ones_with_it`.
//! - A restart recovers every deferred op that its log has synced, also after a crash during the
//!   flush. `held.rs`: `a_crash_at_any_step_of_the_late_flush_takes_nothing`; `tail.rs`:
//!   `a_crash_at_any_step_of_a_stop_takes_nothing`.
//! - A restarted replica knows which ops of its prepare log are committed without asking a peer.
//!   `held.rs`: `a_node_that_restarts_alone_serves_what_it_held`.
//! - A deferred op counts as write backlog until its log has synced it, so the bounds on what a
//!   crash can lose still hold. `held.rs`:
//!   `a_message_that_the_log_does_not_sync_ages_and_goes_to_the_segment`; `tail.rs`:
//!   `a_record_ages_until_it_is_written_and_synced`.
//! - A record stays in the tail log until a sync round has made the partition's files durable.
//!   `simulator/tests/stage/tail.rs`: `a_power_cut_as_soon_as_the_log_is_gone_takes_nothing`.
//! - When the tail log fails, the partitions flush. `tail.rs`:
//!   `partitions_write_what_they_hold_when_the_log_fails`.
//! - A replay never lowers a replica's position, by which elections choose the primary. `tail.rs`:
//!   `the_checkpoint_of_replayed_ops_keeps_their_view`.
//! - A replay never brings back purged or deleted messages. `held.rs`:
//!   `nothing_held_returns_after_a_purge_and_a_power_cut`; `tail.rs`:
//!   `nothing_old_returns_after_a_purge_or_in_a_recreated_partition`.
//! - Only as many partitions begin to defer as a stop can sync in time. `held.rs`:
//!   `a_host_with_a_slow_disk_lowers_the_number_of_holders`,
//!   `slow_syncs_limit_files_and_not_bytes`.

use biplane_wire::{Message, Op, Operation, PrepareHeader, prefetch};

use crate::format::marker::Marker;
use crate::log::admission;
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};
use crate::node::disk::write_backlog::earlier;
use crate::node::limits::deferral_budget::{Charge, MEAN_DEFERRED_BYTES_MAX};

/// The most bytes of prepares that one group defers. A larger flush would save almost nothing more.
const BYTES_MAX: u64 = 1 << 20;
/// The largest prepare that is deferred. A larger one is worth a flush of its own, and would use
/// the memory of many small ones.
const PREPARE_BYTES_MAX: usize = 16 << 10;

/// The deferred ops of one group, if it has any.
#[derive(Debug, Default)]
pub(crate) struct DeferredOps(Option<Box<Deferral>>);

/// One deferral, from its first op until the files have all of its ops.
#[derive(Debug)]
struct Deferral {
    /// The tick at which the group flushes, together with others that share its syncs. `None` for
    /// ops that a restart has replayed.
    due: Option<u64>,
    /// An earlier tick at which the deferral is released.
    release_at: u64,
    newest: Applied,
    /// The op whose sync in the prepare log is awaited. An op can be applied before that sync,
    /// because a quorum may commit without this replica.
    unsynced: Option<Applied>,
    /// The tick at which the commit point is next recorded in `views.superblocks`.
    record_at: u64,
    /// Bytes of the deferred prepares from the first batch on, which cannot be evicted (dropped
    /// from memory).
    bytes: usize,
    /// Bytes of the deferred prepares before the first batch. The partition could evict them, but
    /// the tail log keeps them in memory.
    tail_log_bytes: usize,
    /// What this deferral uses of the budget that all groups of the plane share.
    charged: Charge,
    /// Whether the flush may start. A released deferral accepts no more ops.
    is_released: bool,
}

/// An op, and the tick at which it was applied.
#[derive(Debug, Clone, Copy)]
struct Applied {
    op: Op,
    tick: u64,
}

impl Deferral {
    fn new(due: Option<u64>, newest: Applied) -> Box<Self> {
        Box::new(Self {
            due,
            release_at: NEVER,
            newest,
            unsynced: None,
            record_at: NEVER,
            bytes: 0,
            tail_log_bytes: 0,
            charged: Charge::default(),
            is_released: due.is_none(),
        })
    }

    /// Returns the tick at which the deferral is released. A slow prepare log gets a quarter of the
    /// sync delay to sync an op, which leaves the rest for a flush in its place.
    fn deadline(&self, cx: &Context) -> u64 {
        let timeout = cx.options.sync_delay_ticks.div_ceil(4);
        let timeout_at = self.unsynced.map(|oldest| oldest.tick + timeout);
        earlier(self.due, timeout_at).map_or(self.release_at, |tick| tick.min(self.release_at))
    }
}

/// Returns the next tick for recording commit points. It is the same for all groups, so that they
/// share one write.
fn next_record(cx: &Context) -> u64 {
    (cx.now + 1).next_multiple_of(cx.limits.flush_delay_ticks.max(1))
}

/// Returns how many additional files an op changes, or `None` if it cannot be deferred. Only a
/// change to a file's content can wait, not its creation or removal.
fn additional_files(prepare: &Message, part: &Partition) -> Option<usize> {
    match prepare.header::<PrepareHeader>().operation() {
        // A batch that follows a roll marker creates a segment.
        Operation::SendMessages => (!part.is_after_roll_marker()).then_some(0),
        store @ Operation::StoreConsumerOffset => {
            let key = admission::stored_key(store, prepare.body())?;
            let offsets = &part.state.offsets;
            // A consumer's first offset creates a file.
            offsets.committed(key)?;
            Some(usize::from(offsets.is_dirty() && !offsets.is_behind(key)))
        }
        // A marker, or the deletion of a consumer offset.
        _ => None,
    }
}

impl DeferredOps {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the flush is still deferred. In that case, every op that the files lack is deferred.
    pub(crate) fn is_waiting(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|deferral| !deferral.is_released)
    }

    /// Whether the segments lack deferred messages.
    pub(crate) fn has_messages(&self, part: &Partition) -> bool {
        self.0.as_ref().is_some_and(|deferral| {
            let oldest = part.unwritten_ops().next();
            oldest.is_some_and(|entry| entry.op <= deferral.newest.op)
        })
    }

    /// Whether the deferral is released and its messages are not in the segments yet.
    pub(crate) fn awaits_flush(&self, part: &Partition) -> bool {
        !self.is_waiting() && self.has_messages(part)
    }

    /// Returns the memory used by the deferred prepares that cannot be evicted. After a partial
    /// flush this is an upper bound.
    pub(crate) fn bytes(&self, part: &Partition) -> usize {
        let deferral = self
            .0
            .as_ref()
            .filter(|_| self.is_waiting() || self.has_messages(part));
        deferral.map_or(0, |deferral| deferral.bytes)
    }

    /// Returns the additional memory that the tail log uses for these ops. Dropping the partition's
    /// cached prepares does not free it.
    pub(crate) fn tail_log_bytes(&self) -> usize {
        self.0
            .as_ref()
            .map_or(0, |deferral| deferral.tail_log_bytes)
    }

    /// Whether a log has every op that the files lack, so that a crash during the flush loses
    /// nothing.
    pub(super) fn has_all(&self, part: &Partition) -> bool {
        self.newest_op()
            .is_some_and(|op| op == part.replica.commit_min())
    }

    /// Returns the tick since which a deferred message has been in no synced file of this replica.
    pub(super) fn unsynced_since(&self, part: &Partition) -> Option<u64> {
        let oldest = self.0.as_ref()?.unsynced?;
        self.has_messages(part).then_some(oldest.tick)
    }

    pub(super) fn wake(&self, cx: &Context) -> u64 {
        match &self.0 {
            None => NEVER,
            Some(deferral) if deferral.is_released => 0,
            Some(deferral) => deferral.deadline(cx).min(deferral.record_at),
        }
    }

    /// Tries to defer the op that is applied next, and returns whether it did. Begins a deferral if
    /// the group has none.
    pub(crate) fn try_add(
        &mut self,
        prepare: &Message,
        part: &Partition,
        cx: &mut Context,
    ) -> bool {
        let header = prepare.header::<PrepareHeader>();
        let Some(additional_files) = additional_files(prepare, part) else {
            return false;
        };
        // Prepares are evicted in order, so every op from the first unflushed batch on stays in
        // memory.
        let is_kept = part.is_new_batch(prepare) || !part.is_flushed();
        let bytes = if is_kept { prepare.size() } else { 0 };
        // A partition without a prepare log uses the tail log.
        let tail_log_bytes = if part.state.has_memory_log() {
            prepare.size() - bytes
        } else {
            0
        };
        // Each additional offset file delays a stop about as much as an additional partition, so it
        // also costs a partition's average part of the bytes.
        let charge = Charge {
            bytes: bytes + tail_log_bytes + additional_files * MEAN_DEFERRED_BYTES_MAX,
            additional_files,
        };
        let total = self.0.as_ref().map_or(0, |deferral| deferral.bytes) + bytes;
        // Stay well below the limit on unflushed bytes: deferred ops must never cause a send to be
        // refused.
        let is_small = bytes <= PREPARE_BYTES_MAX
            && (total + self.tail_log_bytes()) as u64
                <= BYTES_MAX.min(cx.limits.unflushed_bytes_max / 4);
        // A stop or a freeze releases all deferrals only once, so no new one may begin afterwards.
        if !is_small || !cx.deferrals.fits(charge) || cx.is_closed_to_writes {
            return false;
        }
        let newest = Applied {
            op: header.op(),
            tick: cx.now,
        };
        if self.is_empty()
            && part.is_flushed()
            && !part.state.offsets.is_dirty()
            && let Some(due) = cx.deferrals.join(part.id(), cx.now)
        {
            self.0 = Some(Deferral::new(Some(due), newest));
        }
        let Some(deferral) = self.0.as_mut().filter(|deferral| !deferral.is_released) else {
            return false;
        };
        deferral.newest = newest;
        if part.state.has_prepare_log() {
            deferral.unsynced.get_or_insert(newest);
            if header.operation() == Operation::SendMessages {
                deferral.record_at = deferral.record_at.min(next_record(cx));
            }
        }
        deferral.tail_log_bytes += tail_log_bytes;
        deferral.bytes = total;
        deferral.charged += charge;
        cx.deferrals.charge(charge);
        true
    }

    /// Returns the deferral of the ops that a restart has replayed. It is already released.
    pub(super) fn replayed(part: &Partition, now: u64) -> Self {
        let op = part.replica.commit_min();
        let mut deferral = Deferral::new(None, Applied { op, tick: now });
        deferral.bytes = part.unwritten_ops().map(|entry| entry.message.size()).sum();
        Self(Some(deferral))
    }

    /// Lets the deferred ops be flushed without further delay.
    pub(crate) fn release(&mut self) {
        if let Some(deferral) = &mut self.0 {
            deferral.is_released = true;
        }
    }

    /// Releases the deferral on the next tick, when the host has reported whether the disk has
    /// space for the flush.
    pub(crate) fn release_soon(&mut self, now: u64) {
        if let Some(deferral) = &mut self.0 {
            deferral.release_at = deferral.release_at.min(now + 1);
        }
    }

    /// Whether a restart has read the deferred ops from the tail log.
    pub(super) fn is_replayed(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|deferral| deferral.due.is_none())
    }

    /// Whether a send or a consumer offset was applied after the deferred ops.
    pub(super) fn precedes_client_op(&self, part: &Partition) -> bool {
        let applied = part.state.resident.iter().rev();
        let mut later = applied.take_while(|entry| Some(entry.op) > self.newest_op());
        later.any(|entry| Marker::of(entry.message.header(), entry.message.body()).is_none())
    }

    /// Tracks the syncs of the prepare log, and releases the deferral at its deadline. `is_synced`
    /// says whether the log has synced an op. Returns a commit point if one has to be recorded now.
    pub(super) fn poll_deadlines(
        &mut self,
        is_synced: impl Fn(Op) -> bool,
        cx: &Context,
    ) -> Option<Op> {
        let deferral = self.0.as_mut()?;
        if deferral.unsynced.is_some_and(|oldest| is_synced(oldest.op)) {
            deferral.unsynced = Some(deferral.newest).filter(|newest| !is_synced(newest.op));
        }
        deferral.is_released |= cx.now >= deferral.deadline(cx);
        if deferral.is_released || cx.now < deferral.record_at {
            return None;
        }
        // Only a synced op may be recorded, or a restart would find the log too short. The rest
        // needs another write.
        deferral.record_at = deferral.unsynced.map_or(NEVER, |_| next_record(cx));
        (1..=deferral.newest.op.0)
            .rev()
            .map(Op)
            .find(|op| is_synced(*op))
    }

    pub(super) fn newest_op(&self) -> Option<Op> {
        self.0.as_ref().map(|deferral| deferral.newest.op)
    }

    /// Ends the deferral and returns its budget, because the files have the ops or no longer need
    /// them.
    pub(crate) fn end(&mut self, part: &Partition, cx: &mut Context) {
        if let Some(deferral) = self.0.take()
            && let Some(due) = deferral.due
        {
            cx.deferrals.leave(part.id(), due, deferral.charged);
        }
    }

    pub(crate) fn check_invariants(&self, part: &Partition) {
        if self.is_waiting() {
            let sizes = part.unwritten_ops().map(|entry| entry.message.size());
            assert_eq!(
                self.bytes(part),
                sizes.sum::<usize>(),
                "all that the segments lack is held"
            );
        }
    }

    pub(crate) fn prefetch(&self) {
        prefetch::optional(self.0.as_deref());
    }
}
