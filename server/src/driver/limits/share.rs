//! A part of a budget: a weighted semaphore that serves its waiters in order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::channel::oneshot;
use parking_lot::Mutex;

/// An amount that is lent out. A request for more than the capacity takes all of it.
#[derive(Debug)]
pub(crate) struct Share {
    capacity: usize,
    is_paused: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    used: usize,
    waiting: VecDeque<(usize, oneshot::Sender<Lease>)>,
    waits: u64,
}

/// An amount that returns to its share when this is dropped.
#[derive(Debug)]
pub(crate) struct Lease {
    share: Arc<Share>,
    amount: usize,
}

/// A position in the queue. A waiter that gives up must not block those behind it.
struct Waiter<'a>(&'a Arc<Share>, oneshot::Receiver<Lease>);

impl Share {
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self {
            capacity,
            is_paused: AtomicBool::new(false),
            state: Mutex::default(),
        })
    }

    fn lease(self: &Arc<Self>, state: &mut State, amount: usize) -> Option<Lease> {
        let fits = amount <= self.capacity - state.used && !self.is_paused.load(Ordering::Acquire);
        fits.then(|| {
            state.used += amount;
            let share = Arc::clone(self);
            Lease { share, amount }
        })
    }

    /// Takes `amount` if that needs no wait.
    pub(crate) fn try_take(self: &Arc<Self>, amount: usize) -> Option<Lease> {
        let mut state = self.state.lock();
        if state.waiting.is_empty() {
            self.lease(&mut state, amount.min(self.capacity))
        } else {
            None
        }
    }

    /// Waits for `amount`.
    pub(crate) async fn take(self: &Arc<Self>, amount: usize) -> Lease {
        if let Some(lease) = self.try_take(amount) {
            return lease;
        }
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = self.state.lock();
            state.waits += 1;
            state.waiting.push_back((amount.min(self.capacity), sender));
        }
        self.give(0);
        let mut waiter = Waiter(self, receiver);
        (&mut waiter.1)
            .await
            .expect("a waiter leaves the queue with its lease")
    }

    /// Returns an amount whose lease was [detached](Lease::detach), and serves the waiters.
    pub(crate) fn give(self: &Arc<Self>, amount: usize) {
        let mut state = self.state.lock();
        state.used -= amount.min(self.capacity);
        if state.waiting.is_empty() {
            return;
        }
        let mut granted = Vec::new();
        while let Some((amount, sender)) = state.waiting.pop_front() {
            if sender.is_canceled() {
                continue;
            }
            match self.lease(&mut state, amount) {
                Some(lease) => granted.push((sender, lease)),
                None => {
                    state.waiting.push_front((amount, sender));
                    break;
                }
            }
        }
        // A lease that cannot be delivered comes back here.
        drop(state);
        for (sender, lease) in granted {
            let _ = sender.send(lease);
        }
    }

    /// A paused share lends nothing.
    pub(crate) fn set_paused(self: &Arc<Self>, is_paused: bool) {
        if self.is_paused.swap(is_paused, Ordering::AcqRel) && !is_paused {
            self.give(0);
        }
    }

    pub(crate) fn used(&self) -> usize {
        self.state.lock().used
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.state.lock().waiting.is_empty()
    }

    /// How often a caller had to wait.
    pub(crate) fn waits(&self) -> u64 {
        self.state.lock().waits
    }
}

impl Lease {
    /// Leaves it to the caller to return the amount with [`Share::give`].
    pub(crate) fn detach(mut self) {
        self.amount = 0;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.amount > 0 {
            self.share.give(self.amount);
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.1.close();
        self.0.give(0);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::driver::os::runtime;

    #[test]
    fn waiters_are_served_in_order_and_one_that_leaves_blocks_no_other() {
        let share = Share::new(10);
        let held = share.try_take(6).unwrap();
        let (mut large, mut small) = (Box::pin(share.take(99)), Box::pin(share.take(2)));
        assert!((&mut large).now_or_never().is_none());
        assert!(
            (&mut small).now_or_never().is_none(),
            "it fits, but is second"
        );
        drop(large);
        let small = small.now_or_never().unwrap();
        assert_eq!((share.used(), share.waits()), (8, 2));
        drop((held, small));
        let all = share.take(99).now_or_never().unwrap();
        all.detach();
        assert_eq!(share.used(), 10);
        share.give(99);
        assert_eq!(share.used(), 0);
    }

    #[test]
    fn a_paused_share_lends_nothing_until_it_is_resumed() {
        let share = Share::new(10);
        share.set_paused(true);
        let mut waiter = Box::pin(share.take(1));
        assert!((&mut waiter).now_or_never().is_none());
        share.set_paused(false);
        assert!(waiter.now_or_never().is_some());
    }

    #[test]
    fn threads_never_hold_more_than_the_capacity() {
        let share = Share::new(10);
        std::thread::scope(|scope| {
            for amount in 3..8 {
                let share = &share;
                scope.spawn(move || {
                    for _ in 0..500 {
                        let _lease = runtime::block_on(share.take(amount));
                        assert!((amount..=10).contains(&share.used()));
                    }
                });
            }
        });
        assert_eq!(share.used(), 0);
    }
}
