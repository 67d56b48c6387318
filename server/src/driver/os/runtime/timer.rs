//! The timer future behind `sleep`, `timeout` and QUIC's timers. It uses the reactor of the thread
//! that polls it, where it needs no timer descriptor. On a thread without a reactor it falls back
//! to the runtime's timer.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use super::reactor::Reactor;

#[derive(Debug)]
pub(super) struct Timer {
    at: Instant,
    /// The registration: the reactor, the timer's key there, and the waker that it will wake.
    entry: Option<(Arc<Reactor>, usize, Waker)>,
    fallback: async_io::Timer,
}

impl Timer {
    pub(super) fn at(at: Instant) -> Self {
        Self {
            at,
            entry: None,
            fallback: async_io::Timer::at(at),
        }
    }

    fn cancel(&mut self) {
        if let Some((reactor, key, _)) = self.entry.take() {
            reactor.remove_timer(self.at, key);
        }
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if Instant::now() >= self.at {
            return Poll::Ready(());
        }
        // A new waker may mean that the future has moved to another thread, so it registers again.
        if !matches!(&self.entry, Some((_, _, waker)) if waker.will_wake(context.waker())) {
            self.cancel();
            let Some(reactor) = Reactor::own() else {
                return Pin::new(&mut self.fallback).poll(context).map(|_| ());
            };
            let key = reactor.add_timer(self.at, context.waker().clone());
            self.entry = Some((reactor, key, context.waker().clone()));
        }
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.cancel();
    }
}
