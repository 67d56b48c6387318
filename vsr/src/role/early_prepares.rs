//! Buffers *early* prepares: those that reach a backup before their predecessor.
//!
//! A backup appends only at its head, so after one lost frame it cannot accept the following
//! prepares (chapter 03 section 6.4 row 10b). If it dropped them, it would be behind again after
//! each repair, by the prepares sent meanwhile, until the load pauses. So it buffers the newest of
//! them. Once the missing ops are in its log, it handles the buffered prepares as if they had just
//! arrived, which is safe because the network may delay any frame. It acknowledges none of them
//! before that.

use std::collections::VecDeque;

use biplane_wire::{Message, Op, PrepareHeader, View};

use crate::config::Limits;

/// The buffered prepares of one view, in ascending order.
#[derive(Clone, Debug, Default)]
pub(crate) struct EarlyPrepares {
    view: View,
    waiting: VecDeque<Message>,
    bytes: usize,
}

fn op_of(message: &Message) -> Op {
    message.header::<PrepareHeader>().op()
}

impl EarlyPrepares {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops all buffered prepares.
    pub(crate) fn clear(&mut self) {
        self.waiting.clear();
        self.bytes = 0;
    }

    /// Buffers a prepare of `view`, unless one with its op is already buffered. Above the limits on
    /// their number and size, the lowest ops are dropped, since repair works upward and fetches
    /// those first.
    pub(crate) fn keep(&mut self, message: Message, view: View, limits: &Limits) {
        if view != self.view {
            self.clear();
            self.view = view;
        }
        let op = op_of(&message);
        let at = self
            .waiting
            .partition_point(|buffered| op_of(buffered) < op);
        if self
            .waiting
            .get(at)
            .is_some_and(|buffered| op_of(buffered) == op)
        {
            return;
        }
        self.bytes += message.size();
        self.waiting.insert(at, message);
        while self.waiting.len() > usize::from(limits.early_prepares)
            || self.bytes > limits.early_bytes
        {
            self.drop_lowest();
        }
    }

    /// Removes and returns the prepare of `op`, and drops all lower ones.
    pub(crate) fn take(&mut self, op: Op, view: View) -> Option<Message> {
        if view != self.view {
            self.clear();
        }
        while self
            .waiting
            .front()
            .is_some_and(|buffered| op_of(buffered) < op)
        {
            self.drop_lowest();
        }
        let is_next = self
            .waiting
            .front()
            .is_some_and(|buffered| op_of(buffered) == op);
        if is_next { self.drop_lowest() } else { None }
    }

    fn drop_lowest(&mut self) -> Option<Message> {
        let lowest = self.waiting.pop_front()?;
        self.bytes -= lowest.size();
        Some(lowest)
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::{Command, prepare};

    use super::*;

    const VIEW: View = View(3);

    fn message(op: u64, variant: u8) -> Message {
        let mut header = PrepareHeader::new(Command::Prepare);
        header.set_op(Op(op));
        prepare::build_with_body(header, &[variant])
    }

    /// Returns the small limits for tests, with these bounds on early prepares.
    fn limits(early_prepares: u16, early_bytes: usize) -> Limits {
        Limits {
            early_prepares,
            early_bytes,
            ..Limits::tiny()
        }
    }

    fn early(ops: &[u64], limits: &Limits) -> EarlyPrepares {
        let mut early = EarlyPrepares::default();
        for op in ops {
            early.keep(message(*op, 0), VIEW, limits);
        }
        early
    }

    fn ops(early: &EarlyPrepares) -> Vec<u64> {
        early
            .waiting
            .iter()
            .map(|buffered| op_of(buffered).0)
            .collect()
    }

    #[test]
    fn prepares_are_buffered_in_order_and_the_first_of_an_op_stays() {
        let limits = limits(9, 1 << 20);
        let mut early = early(&[7, 5, 9], &limits);
        early.keep(message(5, 1), VIEW, &limits);
        assert_eq!(ops(&early), [5, 7, 9]);
        assert_eq!(early.take(Op(5), VIEW), Some(message(5, 0)));
        assert_eq!(early.take(Op(6), VIEW), None);
        assert_eq!(ops(&early), [7, 9], "it still waits");
        assert_eq!(early.take(Op(8), VIEW), None);
        assert_eq!(ops(&early), [9], "nobody needs it any more");
    }

    #[test]
    fn the_newest_stay_within_the_bounds() {
        let count = limits(3, 1 << 20);
        let mut early = early(&[1, 2, 3, 4, 5], &count);
        assert_eq!(ops(&early), [3, 4, 5]);
        early.keep(message(2, 0), VIEW, &count);
        assert_eq!(ops(&early), [3, 4, 5]);
        let size = message(1, 0).size();
        let bytes = limits(9, 2 * size);
        let early = self::early(&[1, 2, 3], &bytes);
        assert_eq!((ops(&early), early.bytes()), (vec![2, 3], 2 * size));
        let nothing = self::early(&[1], &limits(9, size - 1));
        assert!(nothing.is_empty() && nothing.bytes() == 0);
        assert!(self::early(&[1], &limits(0, 1 << 20)).is_empty());
    }

    #[test]
    fn a_change_of_view_drops_the_buffered_prepares() {
        let limits = limits(9, 1 << 20);
        let mut early = early(&[5, 6], &limits);
        early.keep(message(6, 1), View(4), &limits);
        assert_eq!((ops(&early), early.len()), (vec![6], 1));
        assert_eq!(early.take(Op(6), VIEW), None);
        assert!(early.is_empty());
    }
}
