//! The event queue: what is due next, and in which order what is due at once.
//!
//! Events at the same nanosecond are ordered by a draw, so that no order is privileged; where one
//! must come before another (frames of one connection), the caller gives them different times.

use std::collections::BTreeMap;

use crate::prng::Prng;
use crate::time::Nanos;

/// Events by due time.
pub(crate) struct EventQueue<E> {
    /// By time, draw and sequence number.
    events: BTreeMap<(Nanos, u32, u64), E>,
    prng: Prng,
    sequence: u64,
    now: Nanos,
}

impl<E> EventQueue<E> {
    /// An empty queue at time zero.
    #[must_use]
    pub(crate) fn new(prng: Prng) -> Self {
        Self {
            events: BTreeMap::new(),
            prng,
            sequence: 0,
            now: 0,
        }
    }

    /// The time of the event taken last.
    #[must_use]
    pub(crate) fn now(&self) -> Nanos {
        self.now
    }

    /// Lets `event` happen at `due`, at the earliest now.
    pub(crate) fn schedule(&mut self, due: Nanos, event: E) {
        let tie = self.prng.below(1 << 32) as u32;
        let key = (due.max(self.now), tie, self.sequence);
        self.sequence += 1;
        self.events.insert(key, event);
    }

    /// Schedules an event so long from now.
    pub(crate) fn after(&mut self, wait: Nanos, event: E) {
        self.schedule(self.now + wait, event);
    }

    /// Takes the next event and moves time to it.
    pub(crate) fn pop(&mut self) -> Option<E> {
        let ((due, ..), event) = self.events.pop_first()?;
        self.now = due;
        Some(event)
    }

    /// When the next event is due.
    #[must_use]
    pub(crate) fn next_due(&self) -> Option<Nanos> {
        self.events.first_key_value().map(|((due, ..), _)| *due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_by_time_and_time_jumps() {
        let mut queue = EventQueue::new(Prng::new(1));
        queue.schedule(30, 'c');
        queue.schedule(10, 'a');
        queue.schedule(20, 'b');
        assert_eq!(queue.pop(), Some('a'));
        assert_eq!(queue.now(), 10);
        queue.schedule(5, 'd');
        assert_eq!(queue.pop(), Some('d'));
        assert_eq!(queue.now(), 10);
        assert_eq!(
            [queue.pop(), queue.pop(), queue.pop()],
            [Some('b'), Some('c'), None]
        );
    }

    #[test]
    fn order_of_simultaneous_events_depends_on_the_seed() {
        let order = |seed| {
            let mut queue = EventQueue::new(Prng::new(seed));
            (0..8).for_each(|event| queue.schedule(1, event));
            std::iter::from_fn(|| queue.pop()).collect::<Vec<_>>()
        };
        assert_eq!(order(1), order(1));
        assert!((2..20).any(|seed| order(seed) != order(1)));
    }
}
