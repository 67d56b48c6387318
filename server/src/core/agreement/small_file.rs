//! A small file that follows a value: one write at a time, repeated until it succeeds.

mod queues;

use biplane_journal::retry::{Attempts, Pause};
use biplane_journal::{DiskCompletion, DiskOp, DiskPath, DiskRequest};
use biplane_vsr::constants::ticks_from_secs;

pub(super) use self::queues::FileQueue;

/// Ticks until a write that failed is repeated.
const RETRY_TICKS: u64 = ticks_from_secs(1);

#[derive(Debug)]
pub(super) struct SmallFile<T> {
    path: DiskPath,
    queue: FileQueue,
    stored: T,
    attempts: Attempts<T>,
    pause: Pause,
}

impl<T: Clone + PartialEq> SmallFile<T> {
    pub(super) fn new(path: DiskPath, queue: FileQueue, stored: T) -> Self {
        Self {
            path,
            queue,
            stored,
            attempts: Attempts::default(),
            pause: Pause::Fixed(RETRY_TICKS),
        }
    }

    /// For a file that the node waits for: a write that failed is due again at once.
    pub(super) fn without_pause(mut self) -> Self {
        self.pause = Pause::Fixed(0);
        self
    }

    /// The value that the disk has confirmed.
    pub(super) fn stored(&self) -> &T {
        &self.stored
    }

    /// Whether a write could begin.
    pub(super) fn is_idle(&self, now: u64) -> bool {
        self.attempts.may_begin(now)
    }

    /// The request that is due for `wanted`. A value without an encoding removes the file.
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

    /// The value that is stored by `done`. Ignores the completions of other files.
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
