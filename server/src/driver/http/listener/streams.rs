//! The byte streams of an HTTP connection: its socket with a timeout, and the body of an answer.

use std::future::Future;
use std::io::{self, Read as _};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};
use parking_lot::Mutex;

use crate::driver::limits::Client;
use crate::driver::os::runtime;

/// How long a connection may stay silent.
const IDLE_LIMIT: Duration = Duration::from_secs(75);

/// The body of an answer, which counts against the memory budget for as long as it lives.
pub(super) struct Counted {
    bytes: io::Cursor<Vec<u8>>,
    client: Arc<Client>,
}

impl Counted {
    pub(super) fn new(bytes: Vec<u8>, client: &Arc<Client>) -> Self {
        client.record_queued(bytes.len());
        Self {
            bytes: io::Cursor::new(bytes),
            client: Arc::clone(client),
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.client.record_written(self.bytes.get_ref().len());
    }
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(self.bytes.read(buffer))
    }
}

/// A stream that fails when nothing moves on it for too long.
pub(super) struct IdleTimeout<T> {
    /// Shared, so that the listener can close or tunnel it when the HTTP library is done.
    stream: Arc<Mutex<T>>,
    has_refused_head: Arc<AtomicBool>,
    /// The lock is never taken. It only makes the timer `Sync`.
    timer: Option<Mutex<Pin<Box<dyn Future<Output = ()> + Send>>>>,
}

impl<T> IdleTimeout<T> {
    pub(super) fn new(stream: T) -> Self {
        Self {
            stream: Arc::new(Mutex::new(stream)),
            has_refused_head: Arc::default(),
            timer: None,
        }
    }

    /// Another handle on the same stream.
    pub(super) fn share(&self) -> Self {
        Self {
            stream: Arc::clone(&self.stream),
            has_refused_head: Arc::clone(&self.has_refused_head),
            timer: None,
        }
    }

    /// Whether a request's head was too large. The HTTP library answers that by itself and reports
    /// nothing, so only the status line that it writes shows it.
    pub(super) fn has_refused_head(&self) -> bool {
        self.has_refused_head.load(Ordering::Relaxed)
    }

    /// Returns the result, or an error once it has been pending for too long.
    fn within<R>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<R>>,
    ) -> Poll<io::Result<R>> {
        if polled.is_ready() {
            self.timer = None;
            return polled;
        }
        let timer = self
            .timer
            .get_or_insert_with(|| Mutex::new(Box::pin(runtime::sleep(IDLE_LIMIT))))
            .get_mut();
        if timer.as_mut().poll(context).is_ready() {
            self.timer = None;
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Poll::Pending
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for IdleTimeout<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut *self.stream.lock()).poll_read(context, buffer);
        self.within(context, polled)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for IdleTimeout<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(b"HTTP/1.1 414" | b"HTTP/1.1 431") = bytes.first_chunk() {
            self.has_refused_head.store(true, Ordering::Relaxed);
        }
        let polled = Pin::new(&mut *self.stream.lock()).poll_write(context, bytes);
        self.within(context, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut *self.stream.lock()).poll_flush(context);
        self.within(context, polled)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut *self.stream.lock()).poll_close(context);
        self.within(context, polled)
    }
}
