//! Putting off the segment and offset files of ops that a log has.
//!
//! An applied op is *held* while a log has it and the partition's own files lack it. A start
//! applies it again, so those files can wait, and take many ops in one write. A hold begins only
//! where the files lack nothing else, and is released as a whole. Until its files are written,
//! later ops take the usual path.
//!
//! The log is the partition's prepare log, or else the node's tail log. A segment also tells a
//! start that its messages were committed, which a prepare log does not. So within the flush delay
//! such a holder records its commit point, in one write with all other holders.

use biplane_wire::{Message, Op, Operation, PrepareHeader};

use crate::format::marker::Marker;
use crate::log::admission;
use crate::log::partition::Partition;
use crate::node::arrears::earlier;
use crate::node::context::{Context, NEVER};
use crate::node::holders::MEAN_BYTES_MAX;

/// Bytes of prepares that one group holds at most. A larger flush would save next to nothing.
const BYTES_MAX: u64 = 1 << 20;
/// A larger prepare is worth a flush of its own, and would take the memory of many small ones.
const PREPARE_BYTES_MAX: usize = 16 << 10;

/// The held ops of one group.
#[derive(Debug, Default)]
pub(crate) struct Held(Option<Box<Hold>>);

#[derive(Debug)]
struct Hold {
    /// The tick of its cohort. Ops that a start has replayed have none.
    due: Option<u64>,
    /// An earlier tick at which it is released.
    release_at: u64,
    newest: Applied,
    /// The op whose sync in the prepare log is awaited. A quorum may commit without this replica.
    unsynced: Option<Applied>,
    /// The tick at which the commit point is recorded next.
    record_at: u64,
    /// Of the prepares that cannot leave memory: those from the first batch on.
    bytes: usize,
    /// Of the earlier ones, if the tail log keeps them in memory.
    recorded_bytes: usize,
    /// Its part of the bytes that all holders may have.
    charged: usize,
    is_released: bool,
}

#[derive(Debug, Clone, Copy)]
struct Applied {
    op: Op,
    tick: u64,
}

impl Hold {
    fn new(due: Option<u64>, newest: Applied) -> Box<Self> {
        Box::new(Self {
            due,
            release_at: NEVER,
            newest,
            unsynced: None,
            record_at: NEVER,
            bytes: 0,
            recorded_bytes: 0,
            charged: 0,
            is_released: due.is_none(),
        })
    }

    /// A log that is slow gets a quarter of the sync delay, which leaves the files the rest.
    fn deadline(&self, cx: &Context) -> u64 {
        let patience = cx.options.sync_delay_ticks.div_ceil(4);
        let given_up = self.unsynced.map(|oldest| oldest.tick + patience);
        earlier(self.due, given_up).map_or(self.release_at, |tick| tick.min(self.release_at))
    }
}

/// The same tick for all groups, so that they share the write.
fn next_record(cx: &Context) -> u64 {
    (cx.now + 1).next_multiple_of(cx.limits.flush_delay_ticks.max(1))
}

/// The bytes that an op is charged for the files that it changes. `None` if it is never held:
/// only the content of files waits, not their creation or removal.
fn files_charge(prepare: &Message, part: &Partition) -> Option<usize> {
    match prepare.header::<PrepareHeader>().operation() {
        Operation::SendMessages => (!part.is_at_roll()).then_some(0),
        store @ Operation::StoreConsumerOffset => {
            let key = admission::stored_key(store, prepare.body())?;
            let offsets = &part.state.offsets;
            offsets.committed(key)?;
            // Each further offset file takes a stop about as long as a further holder.
            let is_further = offsets.is_dirty() && !offsets.is_behind(key);
            Some(if is_further { MEAN_BYTES_MAX } else { 0 })
        }
        // A marker, or the deletion of a consumer offset.
        _ => None,
    }
}

impl Held {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the files wait. Then all that they lack is held.
    pub(crate) fn is_waiting(&self) -> bool {
        self.0.as_ref().is_some_and(|hold| !hold.is_released)
    }

    /// Whether the segments lack held messages.
    pub(crate) fn has_messages(&self, part: &Partition) -> bool {
        self.0.as_ref().is_some_and(|hold| {
            let oldest = part.unwritten_ops().next();
            oldest.is_some_and(|entry| entry.op <= hold.newest.op)
        })
    }

    pub(crate) fn awaits_flush(&self, part: &Partition) -> bool {
        !self.is_waiting() && self.has_messages(part)
    }

    /// Bytes of memory. Once a flush has taken a part of the ops, this is an upper bound.
    pub(crate) fn bytes(&self, part: &Partition) -> usize {
        let hold = self
            .0
            .as_ref()
            .filter(|_| self.is_waiting() || self.has_messages(part));
        hold.map_or(0, |hold| hold.bytes)
    }

    /// Further bytes of memory, which no eviction frees.
    pub(crate) fn recorded_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |hold| hold.recorded_bytes)
    }

    /// Whether a log has all that the files lack, so that no crash depends on their writes.
    pub(super) fn has_all(&self, part: &Partition) -> bool {
        self.newest_op()
            .is_some_and(|op| op == part.replica.commit_min())
    }

    /// The tick since which no synced file of this replica has some held message.
    pub(super) fn unsynced_since(&self, part: &Partition) -> Option<u64> {
        let oldest = self.0.as_ref()?.unsynced?;
        self.has_messages(part).then_some(oldest.tick)
    }

    pub(super) fn wake(&self, cx: &Context) -> u64 {
        match &self.0 {
            None => NEVER,
            Some(hold) if hold.is_released => 0,
            Some(hold) => hold.deadline(cx).min(hold.record_at),
        }
    }

    /// Holds the op that is applied next, if it can.
    pub(crate) fn admit(&mut self, prepare: &Message, part: &Partition, cx: &mut Context) -> bool {
        let header = prepare.header::<PrepareHeader>();
        let Some(files_bytes) = files_charge(prepare, part) else {
            return false;
        };
        let is_kept = part.is_new_batch(prepare) || !part.is_flushed();
        let bytes = if is_kept { prepare.size() } else { 0 };
        let recorded_bytes = match part.state.is_in_memory() {
            true => prepare.size() - bytes,
            false => 0,
        };
        let charge = bytes + recorded_bytes + files_bytes;
        let total = self.0.as_ref().map_or(0, |hold| hold.bytes) + bytes;
        // Held ops must never be the reason to refuse a send.
        let is_small = bytes <= PREPARE_BYTES_MAX
            && (total + self.recorded_bytes()) as u64
                <= BYTES_MAX.min(cx.limits.unflushed_bytes_max / 4);
        // A stop or a freeze releases all holds only once.
        if !is_small || !cx.holders.fits(charge) || cx.is_closed {
            return false;
        }
        let newest = Applied {
            op: header.op(),
            tick: cx.now,
        };
        if self.is_empty()
            && part.is_flushed()
            && !part.state.offsets.is_dirty()
            && let Some(due) = cx.holders.join(part.id(), cx.now)
        {
            self.0 = Some(Hold::new(Some(due), newest));
        }
        let Some(hold) = self.0.as_mut().filter(|hold| !hold.is_released) else {
            return false;
        };
        hold.newest = newest;
        if part.state.is_persisted() {
            hold.unsynced.get_or_insert(newest);
            if header.operation() == Operation::SendMessages {
                hold.record_at = hold.record_at.min(next_record(cx));
            }
        }
        hold.recorded_bytes += recorded_bytes;
        hold.bytes = total;
        hold.charged += charge;
        cx.holders.add_bytes(charge);
        true
    }

    /// The ops that a start has replayed, which the files get without delay.
    pub(super) fn replayed(part: &Partition, now: u64) -> Self {
        let op = part.replica.commit_min();
        let mut hold = Hold::new(None, Applied { op, tick: now });
        hold.bytes = part.unwritten_ops().map(|entry| entry.message.size()).sum();
        Self(Some(hold))
    }

    /// The files get the held ops without further delay.
    pub(crate) fn release(&mut self) {
        if let Some(hold) = &mut self.0 {
            hold.is_released = true;
        }
    }

    /// The same with the next tick, whose conditions say whether the disk has space for them.
    pub(crate) fn release_soon(&mut self, now: u64) {
        if let Some(hold) = &mut self.0 {
            hold.release_at = hold.release_at.min(now + 1);
        }
    }

    /// Whether a start has read the held ops from the tail log.
    pub(super) fn is_replayed(&self) -> bool {
        self.0.as_ref().is_some_and(|hold| hold.due.is_none())
    }

    /// Whether a send or a consumer offset was applied behind the held ops.
    pub(super) fn precedes_client_op(&self, part: &Partition) -> bool {
        let applied = part.state.resident.iter().rev();
        let mut later = applied.take_while(|entry| Some(entry.op) > self.newest_op());
        later.any(|entry| Marker::of(entry.message.header(), entry.message.body()).is_none())
    }

    /// Follows the log and the clock. `is_synced` says whether the log has synced an op. Returns
    /// the commit point that has to be recorded now.
    pub(super) fn follow_log(
        &mut self,
        is_synced: impl Fn(Op) -> bool,
        cx: &Context,
    ) -> Option<Op> {
        let hold = self.0.as_mut()?;
        if hold.unsynced.is_some_and(|oldest| is_synced(oldest.op)) {
            hold.unsynced = Some(hold.newest).filter(|newest| !is_synced(newest.op));
        }
        hold.is_released |= cx.now >= hold.deadline(cx);
        if hold.is_released || cx.now < hold.record_at {
            return None;
        }
        hold.record_at = hold.unsynced.map_or(NEVER, |_| next_record(cx));
        (1..=hold.newest.op.0)
            .rev()
            .map(Op)
            .find(|op| is_synced(*op))
    }

    pub(super) fn newest_op(&self) -> Option<Op> {
        self.0.as_ref().map(|hold| hold.newest.op)
    }

    /// The files have the held ops, or need them no more.
    pub(crate) fn end(&mut self, part: &Partition, cx: &mut Context) {
        if let Some(hold) = self.0.take()
            && let Some(due) = hold.due
        {
            cx.holders.leave(part.id(), due, hold.charged);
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
}
