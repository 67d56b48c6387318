//! Bounds the time that one turn of the loop spends on the results of disk reads.
//!
//! A large poll is a chain of reads. The loop executes cached ones itself, so each completion puts
//! the next into its inbox at once, and one turn would serve the whole poll.

use std::collections::VecDeque;
use std::time::Duration;

use biplane_journal::DiskCompletion;
use biplane_partition_plane::QueueClass;

use crate::driver::os::mailbox;
use crate::driver::os::runtime::Receiver;

/// A turn that has spent this long on reads leaves further ones to the next turn.
const READING_MAX: Duration = Duration::from_micros(250);

#[derive(Default)]
pub(super) struct ReadTurns {
    spent: Duration,
    /// The reads that wait for a later turn. Completions of other queues pass them.
    postponed: VecDeque<DiskCompletion>,
}

pub(super) fn is_read(done: &DiskCompletion) -> bool {
    QueueClass::is_of_readers(done.queue)
}

impl ReadTurns {
    /// The next completion that this turn may serve.
    pub(super) fn next(&mut self, inbox: &Receiver<DiskCompletion>) -> Option<DiskCompletion> {
        while let Some(done) = mailbox::take(inbox) {
            if !is_read(&done) {
                return Some(done);
            }
            self.postponed.push_back(done);
        }
        if self.spent >= READING_MAX {
            return None;
        }
        self.postponed.pop_front()
    }

    pub(super) fn record_spent(&mut self, time: Duration) {
        self.spent += time;
    }

    /// Returns whether a read waits for the next turn.
    pub(super) fn end_turn(&mut self) -> bool {
        self.spent = Duration::ZERO;
        !self.postponed.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use biplane_journal::{DiskReply, QueueId};

    use super::*;
    use crate::driver::os::runtime;

    #[test]
    fn a_write_passes_the_reads_that_wait_for_the_next_turn() {
        let mut queues = ((1 << 62) + 100..).take(100).map(QueueId);
        let readers = queues.find(|queue| QueueClass::is_of_readers(*queue));
        let readers = readers.expect("a group has queues for readers");
        let (sender, inbox) = runtime::unbounded();
        for (token, queue) in (0..).zip([readers, readers, QueueId(0)]) {
            let result = Ok(DiskReply::Done);
            assert!(
                sender
                    .try_send(DiskCompletion {
                        queue,
                        token,
                        result
                    })
                    .is_ok()
            );
        }
        let mut turns = ReadTurns::default();
        let served = |turns: &mut ReadTurns| {
            Vec::from_iter(std::iter::from_fn(|| turns.next(&inbox)).map(|done| done.token))
        };
        turns.record_spent(READING_MAX);
        assert_eq!(served(&mut turns), [2]);
        assert!(turns.end_turn());
        assert_eq!(served(&mut turns), [0, 1]);
        assert!(!turns.end_turn());
    }
}
