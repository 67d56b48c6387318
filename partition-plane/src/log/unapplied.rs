//! Operations of the log above the applied one that move the offset the next message gets:
//! batches, jumps, and markers of a purge.
//!
//! Operations may be entered out of order (repair) and leave from above (truncation) or from
//! below (they are applied), so the next offset is never kept by adding and subtracting: it is
//! read from the last entry that is left.

use std::collections::VecDeque;
use std::ops::Range;

use biplane_wire::Op;

/// One such operation.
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

/// The operations, ascending.
#[derive(Debug, Clone, Default)]
pub(crate) struct Unapplied {
    entries: VecDeque<Entry>,
    purges: usize,
}

impl Unapplied {
    /// Whether a purge is among them.
    pub(crate) fn has_purge(&self) -> bool {
        self.purges > 0
    }

    /// Whether one of them lies above `op`.
    pub(crate) fn has_above(&self, op: Op) -> bool {
        self.entries.back().is_some_and(|entry| entry.op > op)
    }

    /// The offset after the last of them.
    pub(crate) fn last_next(&self) -> Option<u64> {
        self.entries.back().map(|entry| entry.next)
    }

    /// The highest offset that any of them leaves, whatever purges follow it.
    pub(crate) fn highest_next(&self) -> u64 {
        self.entries.iter().map(|it| it.next).max().unwrap_or(0)
    }

    /// Whether the first of them continues messages beyond `next`.
    pub(crate) fn begins_beyond(&self, next: u64) -> bool {
        self.entries.front().is_some_and(|entry| entry.base > next)
    }

    /// Whether there is one from which on offsets start over.
    pub(crate) fn starts_over(&self) -> bool {
        self.has_purge() || self.entries.iter().any(|entry| entry.base == 0)
    }

    /// Takes a batch of messages in.
    pub(crate) fn batch(&mut self, op: Op, base: u64, next: u64) {
        self.insert(Entry {
            op,
            base,
            next,
            kind: Kind::Batch,
        });
    }

    /// Takes a jump over these offsets in.
    pub(crate) fn jump(&mut self, op: Op, skipped: Range<u64>) {
        self.insert(Entry {
            op,
            base: skipped.start,
            next: skipped.end,
            kind: Kind::Jump,
        });
    }

    /// The offsets of the batch at `op`.
    pub(crate) fn batch_at(&self, op: Op) -> Option<Range<u64>> {
        let at = self.entries.binary_search_by_key(&op, |entry| entry.op);
        let entry = &self.entries[at.ok()?];
        (entry.kind == Kind::Batch).then_some(entry.base..entry.next)
    }

    /// Takes a marker of a purge in.
    pub(crate) fn purge(&mut self, op: Op) {
        self.insert(Entry {
            op,
            base: 0,
            next: 0,
            kind: Kind::Purge,
        });
    }

    /// In the place of the one that was known for its op.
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

    /// Operations up to `op` are applied. Whether anything changed.
    pub(crate) fn forget_through(&mut self, op: Op) -> bool {
        let before = self.entries.len();
        while let Some(entry) = self.entries.front().filter(|entry| entry.op <= op) {
            self.purges -= usize::from(entry.kind == Kind::Purge);
            self.entries.pop_front();
        }
        self.entries.len() < before
    }

    /// Operations from `from` on left the log.
    pub(crate) fn truncate(&mut self, from: Op) {
        while let Some(entry) = self.entries.back().filter(|entry| entry.op >= from) {
            self.purges -= usize::from(entry.kind == Kind::Purge);
            self.entries.pop_back();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_operation_that_is_left_decides() {
        let mut unapplied = Unapplied::default();
        unapplied.batch(Op(5), 8, 10);
        unapplied.batch(Op(9), 0, 4);
        unapplied.purge(Op(8));
        unapplied.batch(Op(6), 10, 12);
        assert_eq!(unapplied.last_next(), Some(4));
        assert!(unapplied.has_purge() && unapplied.starts_over());
        unapplied.truncate(Op(8));
        assert!(!unapplied.has_purge() && !unapplied.starts_over());
        assert_eq!(unapplied.last_next(), Some(12));
        assert!(unapplied.forget_through(Op(5)));
        assert!(!unapplied.forget_through(Op(5)));
        assert_eq!(unapplied.last_next(), Some(12));
        unapplied.purge(Op(6));
        unapplied.batch(Op(6), 10, 11);
        assert!(!unapplied.has_purge());
        assert!(unapplied.forget_through(Op(6)));
        assert_eq!(unapplied.last_next(), None);
    }
}
