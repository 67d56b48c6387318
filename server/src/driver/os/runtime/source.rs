//! Connects a non-blocking socket to a reactor, for both TCP and UDP.
//!
//! Events are edge-triggered, so the socket remembers whether a call would block, and makes no
//! system call until the next event. It stays registered with the reactor of the thread that last
//! waited for it, and moves when another thread waits for it.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::task::{Context, Poll};

use mio::Token;
use parking_lot::Mutex;

use super::reactor::{Directions, Reactor};

#[derive(Debug, Clone, Copy)]
pub(super) enum Direction {
    Read,
    Write,
}

/// A socket with its readiness and its current registration.
#[derive(Debug)]
pub(super) struct Source<T: AsRawFd> {
    pub(super) socket: T,
    state: Directions,
    registration: Mutex<Option<(Arc<Reactor>, Token)>>,
}

impl<T: AsRawFd> Source<T> {
    /// `socket` must be non-blocking.
    pub(super) fn new(socket: T) -> Self {
        Self {
            socket,
            state: Directions::default(),
            registration: Mutex::new(None),
        }
    }

    /// Runs `call` once the socket may be ready. If `is_last` returns true for its result, the
    /// socket counts as drained, and the next call waits for an event.
    pub(super) fn poll<R>(
        &self,
        direction: Direction,
        context: &Context<'_>,
        mut call: impl FnMut(&T) -> io::Result<R>,
        is_last: impl Fn(&R) -> bool,
    ) -> Poll<io::Result<R>> {
        loop {
            let mut both = self.state.lock();
            let state = &mut both[direction as usize];
            if state.is_blocked {
                state.wake_later(context.waker());
                drop(both);
                self.register_here()?;
                return Poll::Pending;
            }
            drop(both);
            match self.attempt(direction, &mut call, &is_last) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return Poll::Ready(result),
            }
        }
    }

    /// Returns `Ready` once the reactor has seen the end of the stream, even if bytes are still
    /// unread.
    pub(super) fn poll_ended(&self, context: &Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state.lock()[Direction::Read as usize] {
            state if state.is_closed => return Poll::Ready(Ok(())),
            state => state.wake_later(context.waker()),
        }
        self.register_here()?;
        Poll::Pending
    }

    /// Runs `call` now, and records whether the next call would block.
    pub(super) fn attempt<R>(
        &self,
        direction: Direction,
        call: impl FnOnce(&T) -> io::Result<R>,
        is_last: impl Fn(&R) -> bool,
    ) -> io::Result<R> {
        let events = self.state.lock()[direction as usize].events;
        let result = call(&self.socket);
        let mut both = self.state.lock();
        let state = &mut both[direction as usize];
        let is_blocked = match &result {
            Ok(value) => is_last(value) && !state.is_closed,
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        };
        // An event that arrived during the call will not be repeated, so the socket must stay
        // ready.
        state.is_blocked |= is_blocked && state.events == events;
        result
    }

    /// Registers the socket with the calling thread's reactor, and removes it from the previous
    /// one.
    fn register_here(&self) -> io::Result<()> {
        let (here, socket) = (Reactor::own_or_shared()?, self.socket.as_raw_fd());
        let mut registration = self.registration.lock();
        if !matches!(&*registration, Some((reactor, _)) if Arc::ptr_eq(reactor, &here)) {
            let token = here.add_socket(socket, &self.state)?;
            if let Some((former, token)) = registration.replace((here, token)) {
                former.remove_socket(socket, token);
            }
        }
        Ok(())
    }
}

impl<T: AsRawFd> Drop for Source<T> {
    fn drop(&mut self) {
        if let Some((reactor, token)) = self.registration.get_mut().take() {
            reactor.remove_socket(self.socket.as_raw_fd(), token);
        }
    }
}
