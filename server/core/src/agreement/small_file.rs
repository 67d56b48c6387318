//! Keeps a small file equal to a value in memory, without blocking.
//!
//! Several subjects of the agreement may act on a value only once it is durable. Each calls `store`
//! with the wanted value whenever it runs, and reads back what the disk has confirmed. One write is
//! in flight at a time. It replaces the file atomically, and a failed one is repeated until it
//! succeeds.

mod queues;

use biplane_journal::retry::{Attempts, Pause};
use biplane_journal::{DiskCompletion, DiskOp, DiskPath, DiskRequest};
use biplane_vsr::constants::ticks_from_secs;

pub(super) use self::queues::FileQueue;

/// The pause before a failed write is repeated.
const RETRY_TICKS: u64 = ticks_from_secs(1);

#[derive(Debug)]
pub(super) struct SmallFile<T> {
    path: DiskPath,
    /// The disk queue of this file alone, which therefore identifies its completions.
    queue: FileQueue,
    stored: T,
    /// The value whose write is in flight, and when a failed write may be repeated.
    attempts: Attempts<T>,
    pause: Pause,
}

impl<T: Clone + PartialEq> SmallFile<T> {
    /// Creates the state for a file that currently contains `stored`.
    pub(super) fn new(path: DiskPath, queue: FileQueue, stored: T) -> Self {
        Self {
            path,
            queue,
            stored,
            attempts: Attempts::default(),
            pause: Pause::Fixed(RETRY_TICKS),
        }
    }

    /// Removes the pause after a failed write, for a file that the node cannot continue without.
    pub(super) fn without_pause(mut self) -> Self {
        self.pause = Pause::Fixed(0);
        self
    }

    /// Returns the value that the disk has confirmed.
    pub(super) fn stored(&self) -> &T {
        &self.stored
    }

    /// Whether a write could begin: none is in flight, and the pause after a failure is over.
    pub(super) fn is_idle(&self, now: u64) -> bool {
        self.attempts.may_begin(now)
    }

    /// Returns the request that stores `wanted`, unless it is stored already or the file is busy.
    /// If `encode` returns `None`, the request removes the file.
    pub(super) fn store(
        &mut self,
        wanted: &T,
        encode: impl FnOnce(&T) -> Option<Vec<u8>>,
        now: u64,
    ) -> Option<DiskRequest> {
        if !self.is_idle(now) || *wanted == self.stored {
            return None;
        }
        self.attempts.begin(wanted.clone());
        let path = self.path.clone();
        let op = match encode(wanted) {
            Some(bytes) => DiskOp::Replace {
                path,
                data: vec![bytes.into()],
            },
            None => DiskOp::Remove { path },
        };
        Some(DiskRequest {
            queue: self.queue.id(),
            token: 0,
            op,
        })
    }

    /// Returns the value that `done` has stored. Ignores the completions of other files.
    #[inline]
    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) -> Option<&T> {
        if done.queue != self.queue.id() {
            return None;
        }
        if done.result.is_err() {
            self.attempts.fail(now, self.pause);
            return None;
        }
        self.stored = self.attempts.succeed()?;
        Some(&self.stored)
    }
}
