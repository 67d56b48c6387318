//! How other tasks and threads reach the node's loop: typed channels (mailboxes), and one wake-up
//! signal, the [`Bell`], for all of them.
//!
//! The loop takes from every mailbox without waiting and sleeps on the bell alone, so a wake-up
//! costs one atomic swap however many mailboxes there are.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures::task::AtomicWaker;

use crate::driver::os::runtime::{self, Receiver, Sender, TrySendError};

/// Wakes one task, such as the loop.
#[derive(Debug, Default)]
pub(crate) struct Bell {
    rung: AtomicBool,
    waker: AtomicWaker,
}

impl Bell {
    /// Wakes the task, because a mailbox has a new item.
    pub(crate) fn ring(&self) {
        if !self.rung.swap(true, Ordering::AcqRel) {
            self.waker.wake();
        }
    }

    /// Returns once the bell has been rung since the last return.
    pub(crate) async fn wait(&self) {
        poll_fn(|context| {
            if !self.rung.load(Ordering::Relaxed) {
                self.waker.register(context.waker());
            }
            if self.rung.swap(false, Ordering::AcqRel) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}

/// The sending end of a mailbox.
pub(crate) struct Post<T> {
    sender: Sender<T>,
    bell: Arc<Bell>,
}

impl<T> std::fmt::Debug for Post<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Post")
    }
}

impl<T> Clone for Post<T> {
    fn clone(&self) -> Self {
        Self {
            sender: self.sender.clone(),
            bell: Arc::clone(&self.bell),
        }
    }
}

impl<T> Post<T> {
    /// Sends `item`, and waits while the queue is full. Returns false if the loop is gone.
    pub(crate) async fn send(&self, item: T) -> bool {
        let sent = match self.sender.try_send(item) {
            Ok(()) => true,
            Err(TrySendError::Full(item)) => {
                self.bell.ring();
                self.sender.send(item).await.is_ok()
            }
            Err(TrySendError::Closed(_)) => false,
        };
        self.bell.ring();
        sent
    }

    /// Never waits; for mailboxes without a limit. False when the loop is gone.
    pub(crate) fn post(&self, item: T) -> bool {
        let sent = self.sender.try_send(item).is_ok();
        self.bell.ring();
        sent
    }

    /// Like [`Post::post`], but does not wake the loop. It is for the loop itself, which must check
    /// the queue before it sleeps.
    pub(crate) fn post_quietly(&self, item: T) {
        let _ = self.sender.try_send(item);
    }

    /// As [`Post::post`], with one ring for all. `before_ring` runs once they are in the box.
    pub(crate) fn post_all(&self, items: impl Iterator<Item = T>, before_ring: impl FnOnce()) {
        items.for_each(|item| _ = self.sender.try_send(item));
        before_ring();
        self.bell.ring();
    }
}

/// Takes the next item. It first checks for an empty mailbox, which is common and cheaper than a
/// failed receive.
#[inline]
pub(crate) fn take<T>(items: &Receiver<T>) -> Option<T> {
    if items.is_empty() {
        None
    } else {
        items.try_recv().ok()
    }
}

/// Creates a mailbox for at most `capacity` items.
pub(crate) fn bounded<T>(capacity: usize, bell: &Arc<Bell>) -> (Post<T>, Receiver<T>) {
    with_bell(runtime::bounded(capacity), bell)
}

/// Creates a mailbox without a limit, for answers to work the node itself asked for.
pub(crate) fn unbounded<T>(bell: &Arc<Bell>) -> (Post<T>, Receiver<T>) {
    with_bell(runtime::unbounded(), bell)
}

fn with_bell<T>(channel: (Sender<T>, Receiver<T>), bell: &Arc<Bell>) -> (Post<T>, Receiver<T>) {
    let sender = channel.0;
    let bell = Arc::clone(bell);
    (Post { sender, bell }, channel.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_before_the_wait_is_not_lost() {
        let bell = Arc::new(Bell::default());
        let (post, items) = unbounded(&bell);
        assert!(post.post(7));
        runtime::block_on(bell.wait());
        assert_eq!(items.try_recv(), Ok(7));
    }

    #[test]
    fn a_waiting_loop_wakes_for_an_item_from_another_thread() {
        let bell = Arc::new(Bell::default());
        let (post, items) = bounded(1, &bell);
        let thread = std::thread::spawn(move || {
            for item in 0..100 {
                assert!(runtime::block_on(post.send(item)));
            }
        });
        let mut seen = Vec::new();
        while seen.len() < 100 {
            runtime::block_on(bell.wait());
            while let Ok(item) = items.try_recv() {
                seen.push(item);
            }
        }
        thread.join().expect("the sender ends well");
        assert_eq!(seen, (0..100).collect::<Vec<_>>());
    }

    #[test]
    fn a_box_without_a_reader_says_so() {
        let bell = Arc::new(Bell::default());
        let (post, items) = unbounded(&bell);
        drop(items);
        assert!(!post.post(1));
    }
}
