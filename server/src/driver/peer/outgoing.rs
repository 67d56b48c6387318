//! The [`Scheduler`] of one connection, shared by the loop and the connection's writer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use biplane_wire::Message;
use parking_lot::Mutex;

use crate::core::network::{Ended, LinkLoad, Moved, Queued, Scheduler};
use crate::driver::os::mailbox::Bell;

/// Outcome of a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    /// In the queue.
    Queued,
    /// No connection.
    NoLink,
    /// The queue is full.
    Full,
}

/// [`Scheduler::push_metadata`] or [`Scheduler::push_partition`].
pub(super) type Push = fn(&mut Scheduler, Message) -> Queued;

struct Shared {
    scheduler: Mutex<Scheduler>,
    /// Wakes the writer.
    bell: Bell,
    /// Nothing more is queued.
    is_closed: AtomicBool,
}

impl Shared {
    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.bell.ring();
    }
}

/// The end into which frames are put.
pub(super) struct Outgoing(Arc<Shared>);

/// The writer's end.
pub(super) struct Waiting(Arc<Shared>);

pub(super) fn share(scheduler: Scheduler) -> (Outgoing, Waiting) {
    let shared = Arc::new(Shared {
        scheduler: Mutex::new(scheduler),
        bell: Bell::default(),
        is_closed: AtomicBool::new(false),
    });
    (Outgoing(Arc::clone(&shared)), Waiting(shared))
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Outgoing {
    pub(super) fn send(&self, message: Message, push: Push) -> Sent {
        if self.0.is_closed() {
            return Sent::NoLink;
        }
        if push(&mut self.0.scheduler.lock(), message) == Queued::Dropped {
            return Sent::Full;
        }
        self.0.bell.ring();
        Sent::Queued
    }

    /// See [`Scheduler::withdraw`].
    pub(super) fn withdraw(&self, ended: &Ended) {
        self.0.scheduler.lock().withdraw(ended);
    }

    /// See [`Scheduler::tick`].
    pub(super) fn tick(&self, sent_bytes: u64, received: Moved) -> LinkLoad {
        self.0.scheduler.lock().tick(sent_bytes, received)
    }

    /// Bytes that are not written yet.
    pub(super) fn bytes(&self) -> usize {
        self.0.scheduler.lock().bytes()
    }

    /// Takes no more; the writer writes what is there and ends.
    pub(super) fn close(&self) {
        self.0.close();
    }

    /// Frames that wait.
    pub(super) fn len(&self) -> usize {
        self.0.scheduler.lock().frames()
    }
}

impl Waiting {
    /// Waits for frames and appends those of one write to `batch`, up to `most`. False when the
    /// queue is closed and empty.
    pub(super) async fn take(&self, batch: &mut Vec<Message>, most: usize) -> bool {
        loop {
            let is_open = !self.0.is_closed();
            self.0.scheduler.lock().take(batch, most);
            if !batch.is_empty() || !is_open {
                return !batch.is_empty();
            }
            self.0.bell.wait().await;
        }
    }

    /// The writer has written what it took.
    pub(super) fn written(&self) {
        self.0.scheduler.lock().written();
    }

    /// Frames that wait.
    pub(super) fn len(&self) -> usize {
        self.0.scheduler.lock().frames()
    }

    /// Whether nothing more will be put in.
    #[cfg(test)]
    pub(super) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::{Command, CommitHeader, View};

    use super::*;
    use crate::driver::os::runtime;

    fn frame(number: u32) -> Message {
        let mut header = CommitHeader::new(Command::Commit);
        header.frame.set_view(View(number));
        Message::sealed(header, &[])
    }

    fn taken(waiting: &Waiting, most: usize) -> Vec<u32> {
        let mut batch = Vec::new();
        runtime::block_on(waiting.take(&mut batch, most));
        waiting.written();
        let number = |message: &Message| message.generic().frame.view().0;
        batch.iter().map(number).collect()
    }

    #[test]
    fn a_writer_that_sleeps_is_woken_by_either_plane() {
        let (outgoing, waiting) = share(Scheduler::new(4, usize::MAX));
        let writer = std::thread::spawn(move || {
            let mut seen = Vec::new();
            while seen.len() < 2_000 {
                seen.extend(taken(&waiting, 16));
            }
            seen
        });
        let put = |push: Push, number: u32| {
            while outgoing.send(frame(number), push) == Sent::Full {
                std::thread::yield_now();
            }
        };
        for number in 0..1_000 {
            put(Scheduler::push_metadata, 2 * number);
            put(Scheduler::push_partition, 2 * number + 1);
        }
        let seen = writer.join().expect("the writer ends well");
        for odd in [0, 1] {
            let of_one = seen.iter().filter(|number| **number % 2 == odd);
            assert!(of_one.is_sorted(), "each plane keeps its order");
        }
    }

    #[test]
    fn what_is_queued_is_written_after_the_end() {
        let (outgoing, waiting) = share(Scheduler::new(2, usize::MAX));
        outgoing.send(frame(1), Scheduler::push_metadata);
        outgoing.send(frame(2), Scheduler::push_partition);
        outgoing.close();
        assert_eq!(
            outgoing.send(frame(3), Scheduler::push_metadata),
            Sent::NoLink
        );
        assert_eq!(taken(&waiting, 100), [1, 2]);
        assert!(taken(&waiting, 100).is_empty());
    }
}
