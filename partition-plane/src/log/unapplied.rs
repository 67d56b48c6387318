//! Tracks the ops above `commit_min` (the *unapplied* ops) that change the offset which the
//! partition's next message gets: batches, offset jumps and purge markers.
//!
//! Repair inserts ops out of order, truncation removes the newest, and applying removes the oldest.
//! A counter would be hard to keep right through all that, so the next offset is always read from
//! the last remaining entry.

use std::collections::VecDeque;
use std::ops::Range;

use biplane_wire::{Op, prefetch};

/// One unapplied op and its offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry {
    op: Op,
    /// The offset of its first message.
    base: u64,
    /// The offset of the message after it.
    next: u64,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Batch,
    Jump,
    Purge,
}

/// The unapplied ops that change the next offset, ascending by op.
#[derive(Debug, Clone, Default)]
pub(crate) struct Unapplied {
    entries: VecDeque<Entry>,
    purges: usize,
}

impl Unapplied {
    /// Whether any entry is a purge.
    pub(crate) fn has_purge(&self) -> bool {
        self.purges > 0
    }

    /// Whether any entry lies above `op`.
    pub(crate) fn has_above(&self, op: Op) -> bool {
        self.entries.back().is_some_and(|entry| entry.op > op)
    }

    /// Returns the next offset after the last entry.
    pub(crate) fn last_next(&self) -> Option<u64> {
        self.entries.back().map(|entry| entry.next)
    }

    /// Returns the highest next offset of any entry, even if a purge follows it.
    pub(crate) fn highest_next(&self) -> u64 {
        self.entries.iter().map(|it| it.next).max().unwrap_or(0)
    }

    /// Whether the first entry starts above offset `next`, so that messages before it are missing.
    pub(crate) fn begins_beyond(&self, next: u64) -> bool {
        self.entries.front().is_some_and(|entry| entry.base > next)
    }

    /// Whether the offsets may restart at 0 at some entry.
    pub(crate) fn restarts_offsets(&self) -> bool {
        self.has_purge() || self.entries.iter().any(|entry| entry.base == 0)
    }

    /// Adds a batch of messages.
    pub(crate) fn batch(&mut self, op: Op, base: u64, next: u64) {
        self.insert(Entry {
            op,
            base,
            next,
            kind: Kind::Batch,
        });
    }

    /// Adds a jump over these offsets.
    pub(crate) fn jump(&mut self, op: Op, skipped: Range<u64>) {
        self.insert(Entry {
            op,
            base: skipped.start,
            next: skipped.end,
            kind: Kind::Jump,
        });
    }

    /// Returns the offsets of the batch at `op`.
    pub(crate) fn batch_at(&self, op: Op) -> Option<Range<u64>> {
        let at = self.entries.binary_search_by_key(&op, |entry| entry.op);
        let entry = &self.entries[at.ok()?];
        (entry.kind == Kind::Batch).then_some(entry.base..entry.next)
    }

    /// Adds a purge marker, after which the messages begin at offset `start`.
    pub(crate) fn purge(&mut self, op: Op, start: u64) {
        self.insert(Entry {
            op,
            // A purge needs none of the messages before it.
            base: 0,
            next: start,
            kind: Kind::Purge,
        });
    }

    /// Inserts an entry in op order, replacing any entry with the same op.
    fn insert(&mut self, entry: Entry) {
        let op = entry.op;
        self.purges += usize::from(entry.kind == Kind::Purge);
        if self.entries.back().is_none_or(|last| last.op < op) {
            return self.entries.push_back(entry);
        }
        let at = self.entries.partition_point(|known| known.op < op);
        match self.entries.get_mut(at).filter(|known| known.op == op) {
            Some(known) => {
                self.purges -= usize::from(known.kind == Kind::Purge);
                *known = entry;
            }
            None => self.entries.insert(at, entry),
        }
    }

    /// Removes the entries up to `op`, which are applied. Returns whether there were any.
    pub(crate) fn forget_through(&mut self, op: Op) -> bool {
        let before = self.entries.len();
        while let Some(entry) = self.entries.front().filter(|entry| entry.op <= op) {
            self.purges -= usize::from(entry.kind == Kind::Purge);
            self.entries.pop_front();
        }
        self.entries.len() < before
    }

    /// Removes the entries from op `from` on, which the log has dropped.
    pub(crate) fn truncate(&mut self, from: Op) {
        while let Some(entry) = self.entries.back().filter(|entry| entry.op >= from) {
            self.purges -= usize::from(entry.kind == Kind::Purge);
            self.entries.pop_back();
        }
    }

    pub(crate) fn prefetch(&self) {
        prefetch::back(&self.entries);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_remaining_entry_gives_the_next_offset() {
        let mut unapplied = Unapplied::default();
        unapplied.batch(Op(5), 8, 10);
        unapplied.batch(Op(9), 0, 4);
        unapplied.purge(Op(8), 0);
        unapplied.batch(Op(6), 10, 12);
        assert_eq!(unapplied.last_next(), Some(4));
        assert!(unapplied.has_purge() && unapplied.restarts_offsets());
        unapplied.truncate(Op(8));
        assert!(!unapplied.has_purge() && !unapplied.restarts_offsets());
        assert_eq!(unapplied.last_next(), Some(12));
        assert!(unapplied.forget_through(Op(5)));
        assert!(!unapplied.forget_through(Op(5)));
        assert_eq!(unapplied.last_next(), Some(12));
        unapplied.purge(Op(6), 10);
        assert_eq!(unapplied.last_next(), Some(10));
        unapplied.batch(Op(6), 10, 11);
        assert!(!unapplied.has_purge());
        assert!(unapplied.forget_through(Op(6)));
        assert_eq!(unapplied.last_next(), None);
    }
}
