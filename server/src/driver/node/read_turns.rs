//! Bounds the time that one turn of the loop spends on the results of disk reads.
//!
//! A large poll is a chain of reads. The loop executes cached ones itself, so each completion puts
//! the next into its inbox at once, and one turn would serve the whole poll.

use std::time::Duration;

use biplane_journal::{DiskCompletion, DiskReply};

use crate::driver::os::mailbox;
use crate::driver::os::runtime::Receiver;

/// A turn that has spent this long on reads leaves further ones to the next turn.
const READING_MAX: Duration = Duration::from_micros(250);

#[derive(Default)]
pub(super) struct ReadTurns {
    spent: Duration,
    /// The read that waits for the next turn. Later completions stay behind it.
    postponed: Option<DiskCompletion>,
}

pub(super) fn is_read(done: &DiskCompletion) -> bool {
    matches!(done.result, Ok(DiskReply::Data(_)))
}

impl ReadTurns {
    /// The next completion that this turn may serve.
    pub(super) fn next(&mut self, inbox: &Receiver<DiskCompletion>) -> Option<DiskCompletion> {
        let done = self.postponed.take().or_else(|| mailbox::take(inbox))?;
        if is_read(&done) && self.spent >= READING_MAX {
            self.postponed = Some(done);
            return None;
        }
        Some(done)
    }

    pub(super) fn note_spent(&mut self, time: Duration) {
        self.spent += time;
    }

    /// Returns whether a read waits for the next turn.
    pub(super) fn end_turn(&mut self) -> bool {
        self.spent = Duration::ZERO;
        self.postponed.is_some()
    }
}
