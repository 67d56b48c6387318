//! The replica's log in memory: the only index from an op to its prepare.
//!
//! The log is a deque with one element per op (a *slot*), from the lowest op kept to the highest. A
//! slot may be empty: a hole below a prepare that arrived out of order or that a restart found.
//! Besides the prepare, a slot records whether it is durable yet ([`Storage`]) and whether it is
//! known to belong to the current view's log ([`Trust`]). The replica's handlers set both; the log
//! only stores them.
//!
//! Trust is needed because a new view may have replaced an entry of an older view, and then moved
//! its commit point past that op. Applying the old entry would be wrong. So such an entry is a
//! suspect until the new view lists it or the hash chain proves it, and only verified entries are
//! applied.
//!
//! Each prepare names the identity of the previous one as its parent: it *chains to* that prepare,
//! and these links form the *hash chain*. To *evict* an entry is to drop it from memory.

use std::collections::VecDeque;

use biplane_wire::{Checksum, Message, Op, PrepareHeader, prefetch};

/// Whether an entry is known to belong to the log of the current view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// The entry was journaled for a view that was never recorded as the log view here. It was
    /// never acknowledged, and a `DoViewChange` leaves it out.
    Stray,
    /// The entry is left over from an older view. The current view may have another prepare at this
    /// op.
    Suspect,
    /// A peer sent the entry as committed, or sent a prepare that equals this formerly suspect
    /// entry. The hash chain does not connect it to a verified entry yet.
    FromPeer,
    /// The entry is part of the log of the current view.
    Verified,
}

/// How durably an entry is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    /// The entry is in memory, and the plane requires no more.
    Memory,
    /// The append has been requested and has not completed.
    Writing,
    /// The entry is on stable storage.
    Durable,
}

/// A prepare in the log, with its local state.
#[derive(Clone, Debug)]
pub(crate) struct PrepareEntry {
    pub(crate) message: Message,
    /// The number of appends requested up to and including this entry's. It orders the writes.
    pub(crate) append_number: u64,
    pub(crate) storage: Storage,
    pub(crate) trust: Trust,
    /// Whether the prepare must still be forwarded along the ring, as soon as it is durable enough
    /// for that.
    pub(crate) forward_due: bool,
    /// Whether the primary retransmitted the prepare while it was being written. It is then
    /// acknowledged as soon as it is durable.
    pub(crate) acknowledge_due: bool,
}

impl PrepareEntry {
    /// Creates an entry for a prepare that was recovered at a restart.
    pub(crate) fn restored(message: Message, storage: Storage) -> Self {
        Self {
            message,
            append_number: 0,
            storage,
            trust: Trust::Verified,
            forward_due: false,
            acknowledge_due: false,
        }
    }

    pub(crate) fn header(&self) -> &PrepareHeader {
        self.message.header()
    }

    pub(crate) fn checksum(&self) -> Checksum {
        self.header().frame.checksum()
    }

    /// Whether the entry is stored as durably as the plane requires.
    pub(crate) fn is_durable(&self) -> bool {
        matches!(self.storage, Storage::Memory | Storage::Durable)
    }
}

/// What the log has for one op.
#[derive(Clone, Debug, Default)]
enum Slot {
    #[default]
    Empty,
    /// The journal has an entry for this op that cannot be read.
    Damaged,
    PrepareEntry(PrepareEntry),
}

impl Slot {
    fn message(&self) -> Option<&Message> {
        match self {
            Self::PrepareEntry(entry) => Some(&entry.message),
            Self::Empty | Self::Damaged => None,
        }
    }

    fn is_verified(&self) -> bool {
        matches!(self, Self::PrepareEntry(entry) if entry.trust == Trust::Verified)
    }
}

/// The log of one group.
#[derive(Clone, Debug)]
pub struct Log {
    /// The op of the first slot.
    base: Op,
    slots: VecDeque<Slot>,
}

impl Log {
    /// Creates an empty log whose lowest op will be `base` or above.
    pub(crate) fn new(base: Op) -> Self {
        Self {
            base,
            slots: VecDeque::new(),
        }
    }

    /// Returns the prepare of `op` if the log has it and it is verified. An unverified entry is
    /// hidden, because it must not be served to peers or clients.
    #[must_use]
    pub fn get(&self, op: Op) -> Option<&Message> {
        let entry = self.entry(op)?;
        (entry.trust == Trust::Verified).then_some(&entry.message)
    }

    /// Returns the header of the prepare that [`Self::get`] returns.
    #[must_use]
    pub fn header(&self, op: Op) -> Option<&PrepareHeader> {
        self.get(op).map(|message| message.header())
    }

    /// Whether [`Self::get`] returns a prepare.
    #[must_use]
    pub fn contains(&self, op: Op) -> bool {
        self.get(op).is_some()
    }

    /// Whether the journal has an entry for `op` that cannot be read.
    #[must_use]
    pub fn is_damaged(&self, op: Op) -> bool {
        matches!(self.slot(op), Some(Slot::Damaged))
    }

    /// Whether the entry for `op` may or may not be part of the log: it is unreadable, or not
    /// verified yet. A `DoViewChange` marks such an op neither as present nor as nacked.
    #[must_use]
    pub fn is_unsure(&self, op: Op) -> bool {
        match self.slot(op) {
            Some(Slot::Damaged) => true,
            Some(Slot::PrepareEntry(entry)) => {
                matches!(entry.trust, Trust::Suspect | Trust::FromPeer)
            }
            Some(Slot::Empty) | None => false,
        }
    }

    /// Whether the log has a prepare for `op` that is as durable as the plane requires.
    #[must_use]
    pub fn is_durable(&self, op: Op) -> bool {
        self.entry(op).is_some_and(PrepareEntry::is_durable)
    }

    /// Returns the lowest op with a verified prepare.
    #[must_use]
    pub fn first(&self) -> Option<Op> {
        self.next_held(self.base, Op(u64::MAX))
    }

    /// Returns the highest op with a verified prepare.
    #[must_use]
    pub fn last(&self) -> Option<Op> {
        let index = self.slots.iter().rposition(Slot::is_verified)?;
        Some(self.op_at(index))
    }

    /// Returns the highest op with any entry, including unverified and damaged ones.
    pub(crate) fn highest_entry(&self) -> Option<Op> {
        let index = self
            .slots
            .iter()
            .rposition(|slot| !matches!(slot, Slot::Empty))?;
        Some(self.op_at(index))
    }

    /// Returns the last op of the run without prepares that follows `op`, at most `to`.
    pub(crate) fn end_of_hole(&self, op: Op, to: Op) -> Op {
        let skip = usize::try_from(op.next().0.saturating_sub(self.base.0));
        let mut slots = self
            .slots
            .iter()
            .enumerate()
            .skip(skip.unwrap_or(usize::MAX));
        match slots.find(|(_, slot)| slot.message().is_some()) {
            Some((index, _)) => Op(self.op_at(index).0 - 1).min(to).max(op),
            None => to,
        }
    }

    /// Returns the first op in `from..=to` with a verified prepare.
    #[must_use]
    pub fn next_held(&self, from: Op, to: Op) -> Option<Op> {
        let skip = usize::try_from(from.0.saturating_sub(self.base.0)).ok()?;
        let mut slots = self.slots.iter().enumerate().skip(skip);
        let (index, _) = slots.find(|(_, slot)| slot.is_verified())?;
        let op = self.op_at(index);
        (op <= to).then_some(op)
    }

    /// Iterates over the verified prepares in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Message> {
        self.slots
            .iter()
            .filter(|slot| slot.is_verified())
            .filter_map(Slot::message)
    }

    /// Iterates over all prepares, verified or not, in ascending order.
    pub(crate) fn iter_all(&self) -> impl DoubleEndedIterator<Item = &Message> {
        self.slots.iter().filter_map(Slot::message)
    }

    /// Iterates mutably over all entries, verified or not, in ascending order.
    pub(crate) fn iter_entries_mut(&mut self) -> impl Iterator<Item = &mut PrepareEntry> {
        self.slots.iter_mut().filter_map(|slot| match slot {
            Slot::PrepareEntry(entry) => Some(entry),
            Slot::Empty | Slot::Damaged => None,
        })
    }

    /// Returns the number of slots, including holes.
    #[must_use]
    pub fn span(&self) -> usize {
        self.slots.len()
    }

    /// Returns the entry for `op`, verified or not.
    pub(crate) fn entry(&self, op: Op) -> Option<&PrepareEntry> {
        match self.slot(op) {
            Some(Slot::PrepareEntry(entry)) => Some(entry),
            _ => None,
        }
    }

    pub(crate) fn entry_mut(&mut self, op: Op) -> Option<&mut PrepareEntry> {
        let index = self.index(op)?;
        match self.slots.get_mut(index) {
            Some(Slot::PrepareEntry(entry)) => Some(entry),
            _ => None,
        }
    }

    /// Returns the identity of the prepare stored for `op`, verified or not.
    #[must_use]
    pub fn checksum(&self, op: Op) -> Option<Checksum> {
        self.entry(op).map(PrepareEntry::checksum)
    }

    pub(crate) fn is_verified(&self, op: Op) -> bool {
        self.entry(op)
            .is_some_and(|entry| entry.trust == Trust::Verified)
    }

    pub(crate) fn set_trust(&mut self, op: Op, trust: Trust) {
        if let Some(entry) = self.entry_mut(op) {
            entry.trust = trust;
        }
    }

    /// Advances `intact`, the end of a run of verified and durable entries, over the further such
    /// entries. It starts above `floor` if that is higher. Returns whether the run reaches `head`.
    pub(crate) fn advance_over_verified_durable(
        &self,
        intact: &mut Op,
        floor: Op,
        head: Op,
    ) -> bool {
        let mut op = floor.max(*intact).next();
        while op <= head && self.is_verified(op) && self.is_durable(op) {
            *intact = op;
            op = op.next();
        }
        op > head
    }

    /// Returns the end of the hash chain that starts at `op`, whose identity is `identity`. Entries
    /// that a later view has yet to confirm count too, since they may have been acknowledged.
    pub(crate) fn hash_chain_end(&self, mut op: Op, mut identity: Option<Checksum>) -> Op {
        while let Some(entry) = self.entry(op.next())
            && entry.trust != Trust::Stray
            && identity.is_none_or(|below| has_parent(entry.header(), below))
        {
            (op, identity) = (op.next(), Some(entry.checksum()));
        }
        op
    }

    /// Inserts an entry, replacing any entry at its op. The op must not have been dropped from
    /// memory.
    pub(crate) fn insert(&mut self, entry: PrepareEntry) {
        let op = entry.header().op();
        self.put(op, Slot::PrepareEntry(entry));
    }

    /// Records that the journal has an unreadable entry for `op`.
    pub(crate) fn insert_damaged(&mut self, op: Op) {
        self.put(op, Slot::Damaged);
    }

    fn put(&mut self, op: Op, slot: Slot) {
        if self.slots.is_empty() && op > self.base {
            self.base = op;
        }
        if op < self.base {
            // `base` may have skipped a hole above the applied op, which this entry now fills. The
            // caller bounds the distance.
            for _ in op.0..self.base.0 {
                self.slots.push_front(Slot::Empty);
            }
            self.base = op;
        }
        let index = usize::try_from(op.0 - self.base.0).expect("the caller bounds the span");
        if index >= self.slots.len() {
            self.slots.resize_with(index, Slot::default);
            self.slots.push_back(slot);
        } else {
            self.slots[index] = slot;
        }
    }

    /// Removes all slots from `from` on. Returns their entries in ascending order.
    pub(crate) fn remove_from(&mut self, from: Op) -> Vec<PrepareEntry> {
        let keep = usize::try_from(from.0.saturating_sub(self.base.0)).unwrap_or(usize::MAX);
        if keep >= self.slots.len() {
            return Vec::new();
        }
        let removed = self.slots.drain(keep..).filter_map(|slot| match slot {
            Slot::PrepareEntry(entry) => Some(entry),
            Slot::Empty | Slot::Damaged => None,
        });
        removed.collect()
    }

    /// Whether there is any entry, readable or not, at `from` or above.
    pub(crate) fn has_entry_from(&self, from: Op) -> bool {
        let skip = usize::try_from(from.0.saturating_sub(self.base.0)).unwrap_or(usize::MAX);
        self.slots
            .iter()
            .skip(skip)
            .any(|slot| !matches!(slot, Slot::Empty))
    }

    /// Whether an entry at `from` or above is on disk or being written.
    pub(crate) fn has_disk_entry_from(&self, from: Op) -> bool {
        let skip = usize::try_from(from.0.saturating_sub(self.base.0)).unwrap_or(usize::MAX);
        self.slots.iter().skip(skip).any(|slot| match slot {
            Slot::Empty => false,
            Slot::Damaged => true,
            Slot::PrepareEntry(entry) => entry.storage != Storage::Memory,
        })
    }

    /// Drops all entries up to and including `op` from memory.
    pub(crate) fn evict_through(&mut self, op: Op) {
        while self.base <= op && self.slots.pop_front().is_some() {
            self.base = self.base.next();
        }
        // A full log evicts one slot for each op, and the oldest slots have left the CPU cache.
        prefetch::optional(self.slots.get(2));
        if self.slots.is_empty() && self.base <= op {
            self.base = op.next();
        }
    }

    fn index(&self, op: Op) -> Option<usize> {
        usize::try_from(op.0.checked_sub(self.base.0)?).ok()
    }

    fn slot(&self, op: Op) -> Option<&Slot> {
        self.slots.get(self.index(op)?)
    }

    fn op_at(&self, index: usize) -> Op {
        Op(self.base.0 + index as u64)
    }

    pub(crate) fn prefetch(&self) {
        prefetch::back(&self.slots);
    }
}

/// Whether `child` may directly follow the prepare whose identity is `below`. A zero identity means
/// that no checksum was computed, and matches any child (chapter 01 section 7.2).
pub(crate) fn has_parent(child: &PrepareHeader, below: Checksum) -> bool {
    below.is_zero() || child.parent() == below
}

/// Lets the caller evict applied entries from memory. The caller decides how long they stay.
#[derive(Debug)]
pub struct LogMut<'a> {
    pub(crate) log: &'a mut Log,
    pub(crate) commit_min: Op,
}

impl LogMut<'_> {
    /// Drops the entries up to `op`, but never the applied op or a later one. A `DoViewChange`
    /// describes the log from the commit point on and must include the header there, or an idle
    /// group could not elect a primary (chapter 03 section 8.4).
    pub fn evict_through(&mut self, op: Op) {
        if let Some(below) = self.commit_min.previous() {
            self.log.evict_through(op.min(below));
        }
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::{Command, prepare};

    use super::*;

    fn entry(op: u64) -> PrepareEntry {
        let mut header = PrepareHeader::new(Command::Prepare);
        header.set_op(Op(op));
        PrepareEntry {
            message: prepare::build_with_body(header, &[]),
            append_number: 0,
            storage: Storage::Memory,
            trust: Trust::Verified,
            forward_due: false,
            acknowledge_due: false,
        }
    }

    fn log(ops: &[u64]) -> Log {
        let mut log = Log::new(Op(1));
        for op in ops {
            log.insert(entry(*op));
        }
        log
    }

    #[test]
    fn holes_are_neither_present_nor_damaged() {
        let mut log = log(&[3, 6]);
        log.insert_damaged(Op(4));
        assert_eq!((log.first(), log.last()), (Some(Op(3)), Some(Op(6))));
        assert!(!log.contains(Op(5)) && !log.is_damaged(Op(5)));
        assert!(!log.contains(Op(4)) && log.is_damaged(Op(4)) && log.is_unsure(Op(4)));
        for (op, trust, is_unsure) in [
            (7, Trust::Suspect, true),
            (8, Trust::FromPeer, true),
            (9, Trust::Stray, false),
        ] {
            let mut unconfirmed = self::log(&[6]);
            unconfirmed.insert(PrepareEntry { trust, ..entry(op) });
            assert!(!unconfirmed.contains(Op(op)));
            assert_eq!(unconfirmed.is_unsure(Op(op)), is_unsure, "{trust:?}");
        }
        assert!(!log.is_unsure(Op(3)) && !log.is_unsure(Op(5)) && !log.is_unsure(Op(90)));
        assert_eq!(log.next_held(Op(4), Op(6)), Some(Op(6)));
        assert_eq!(log.next_held(Op(4), Op(5)), None);
        assert_eq!(log.next_held(Op(0), Op(9)), Some(Op(3)));
        assert!(!log.contains(Op(0)) && !log.contains(Op(u64::MAX)));
    }

    #[test]
    fn an_entry_below_the_lowest_one_fills_in() {
        let mut log = log(&[6]);
        log.insert(entry(4));
        assert_eq!(
            (log.first(), log.last(), log.span()),
            (Some(Op(4)), Some(Op(6)), 3)
        );
        log.insert(entry(5));
        assert_eq!(log.iter().count(), 3);
    }

    #[test]
    fn removal_goes_by_op_and_returns_the_entries() {
        let mut log = log(&[1, 2, 4, 5]);
        assert!(log.remove_from(Op(6)).is_empty());
        let removed = log.remove_from(Op(2));
        let ops: Vec<_> = removed.iter().map(|entry| entry.header().op().0).collect();
        assert_eq!(ops, [2, 4, 5]);
        assert_eq!(log.last(), Some(Op(1)));
        assert_eq!(log.remove_from(Op(0)).len(), 1);
        assert_eq!(log.first(), None);
    }

    #[test]
    fn eviction_keeps_the_applied_op() {
        let mut log = log(&[1, 2, 3, 4]);
        LogMut {
            log: &mut log,
            commit_min: Op(3),
        }
        .evict_through(Op(9));
        assert_eq!((log.first(), log.last()), (Some(Op(3)), Some(Op(4))));
        LogMut {
            log: &mut log,
            commit_min: Op(0),
        }
        .evict_through(Op(9));
        assert_eq!(log.first(), Some(Op(3)));
        log.evict_through(Op(9));
        log.insert(entry(10));
        assert_eq!((log.first(), log.span()), (Some(Op(10)), 1));
    }
}
