//! Async TCP listeners and streams on the node's own reactor. The streams count their traffic, and
//! limit how many bytes they move before other tasks run.
//!
//! A read that does not fill its buffer has drained the socket. So the next read waits for the
//! reactor without trying the socket first, which saves a system call.

use std::future::poll_fn;
use std::io::{self, IoSlice, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use async_io::Async;
use futures::{AsyncRead, AsyncWrite};
use rustix::event::{PollFd, Timespec, poll};

use super::slice::{self, Slice};
use super::source::{Direction, Source};
use crate::driver::os::platform;
use crate::driver::os::traffic::Traffic;

/// A listening socket.
#[derive(Debug)]
pub(crate) struct TcpListener(Source<std::net::TcpListener>);

/// A TCP connection. Clones share the same socket.
#[derive(Debug, Clone)]
pub(crate) struct TcpStream(
    Arc<Source<std::net::TcpStream>>,
    Arc<Traffic>,
    /// The bytes moved in this round of the reactor, by [`Direction`].
    Arc<[Slice; 2]>,
);

impl TcpListener {
    /// Wraps a listener of the standard library.
    ///
    /// # Errors
    /// The operating system's error.
    pub(crate) fn new(listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self(Source::new(listener)))
    }

    /// Returns the address that the listener is bound to.
    ///
    /// # Errors
    /// The operating system's error.
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.socket.local_addr()
    }

    /// Waits for the next connection.
    ///
    /// # Errors
    /// The operating system's error, which may concern the listener or only one connection.
    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let accept = std::net::TcpListener::accept;
        let accepted = poll_fn(|context| self.0.poll(Direction::Read, context, accept, |_| false));
        let (stream, address) = accepted.await?;
        stream.set_nonblocking(true)?;
        Ok((TcpStream::new(stream), address))
    }
}

impl TcpStream {
    /// Connects to `address`.
    ///
    /// # Errors
    /// The operating system's error.
    pub(crate) async fn connect(address: SocketAddr) -> io::Result<Self> {
        let stream = Async::<std::net::TcpStream>::connect(address).await?;
        stream.into_inner().map(Self::new)
    }

    fn new(stream: std::net::TcpStream) -> Self {
        Self(
            Arc::new(Source::new(stream)),
            Arc::default(),
            Arc::default(),
        )
    }

    /// Returns the counters of the bytes that all clones have read and written.
    pub(crate) fn traffic(&self) -> Arc<Traffic> {
        Arc::clone(&self.1)
    }

    /// Whether the other end has stopped sending, even if bytes are still unread.
    pub(crate) fn is_hung_up(&self) -> bool {
        let mut socket = [PollFd::new(self, platform::HUNG_UP)];
        poll(&mut socket, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    /// Awaits `future`. Returns `None` if it has to wait and the other end stops sending.
    pub(crate) async fn unless_hung_up<F: Future>(&self, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        let mut has_waited = false;
        poll_fn(|context| match future.as_mut().poll(context) {
            // The reactor may not have seen the end of the stream yet, so ask the socket.
            Poll::Ready(_) if has_waited && self.is_hung_up() => Poll::Ready(None),
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => {
                has_waited = true;
                self.0.poll_ended(context).map(|_| None)
            }
        })
        .await
    }

    /// Sets `TCP_NODELAY`, with which small writes are sent at once.
    ///
    /// # Errors
    /// The operating system's error.
    pub(crate) fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        self.0.socket.set_nodelay(nodelay)
    }

    /// Shuts down one direction, or both, for every clone.
    ///
    /// # Errors
    /// The operating system's error, for example that the connection is gone.
    pub(crate) fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        self.0.socket.shutdown(how)
    }

    fn poll_some(&self, context: &Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let capacity = buffer.len().min(slice::bytes_max());
        let read = |mut socket: &std::net::TcpStream| socket.read(&mut buffer[..capacity]);
        self.transfer(Direction::Read, context, read, |count| {
            (1..capacity).contains(count)
        })
    }

    /// Calls [`Source::poll`] unless the socket has used up its slice of this round, and counts the
    /// bytes.
    fn transfer(
        &self,
        direction: Direction,
        context: &Context<'_>,
        call: impl FnMut(&std::net::TcpStream) -> io::Result<usize>,
        is_last: impl Fn(&usize) -> bool,
    ) -> Poll<io::Result<usize>> {
        let Self(source, traffic, slices) = self;
        let attempt = || source.poll(direction, context, call, is_last);
        let count = std::task::ready!(slices[direction as usize].poll(context, attempt))?;
        let total = match direction {
            Direction::Read => &traffic.read,
            Direction::Write => &traffic.written,
        };
        total.fetch_add(count as u64, Ordering::Relaxed);
        Poll::Ready(Ok(count))
    }
}

impl AsFd for TcpStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.socket.as_fd()
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_some(context, buffer)
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let bytes = &bytes[..bytes.len().min(slice::bytes_max())];
        let write = |mut socket: &std::net::TcpStream| socket.write(bytes);
        self.transfer(Direction::Write, context, write, |_| false)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let shortened = slice::shortened(slices);
        let slices = shortened.as_deref().unwrap_or(slices);
        let write = |mut socket: &std::net::TcpStream| socket.write_vectored(slices);
        self.transfer(Direction::Write, context, write, |_| false)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Leaves the socket open; see [`TcpStream::shutdown`].
    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::AsyncReadExt as _;

    use super::*;
    use crate::driver::os::runtime;

    fn pair() -> (std::net::TcpStream, TcpStream) {
        let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).expect("a port");
        let listener = TcpListener::new(listener).expect("a listener");
        let address = listener.local_addr().expect("an address");
        let far = std::net::TcpStream::connect(address).expect("connects");
        let (near, _) = runtime::block_on(listener.accept()).expect("accepts");
        (far, near)
    }

    #[test]
    fn bytes_that_come_after_a_short_read_are_waited_for() {
        let (mut far, mut near) = pair();
        let mut buffer = [0; 8];
        far.write_all(b"abc").expect("written");
        let first = runtime::block_on(near.read(&mut buffer));
        assert_eq!(first.expect("read"), 3);
        let writer = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(20));
            far.write_all(b"defghijk").expect("written");
            far
        });
        let second = runtime::block_on(near.read(&mut buffer));
        assert_eq!(second.expect("read"), 8);
        drop(writer.join().expect("no panic"));
        let end = runtime::block_on(near.read(&mut buffer));
        assert_eq!(end.expect("the end"), 0);
    }

    #[test]
    fn a_socket_moves_between_threads_and_sees_an_end_that_came_with_its_last_bytes() {
        let (far, near) = pair();
        for is_last in [false, false, true] {
            let (mut far, mut near) = (far.try_clone().expect("a clone"), near.clone());
            let turn = async move {
                let mut buffer = [0; 8];
                let early = near.read(&mut buffer);
                assert!(runtime::timeout(Duration::ZERO, early).await.is_none());
                far.write_all(b"abc").expect("written");
                if is_last {
                    far.shutdown(Shutdown::Write).expect("shut");
                }
                for expected in [3, 0].into_iter().take(1 + usize::from(is_last)) {
                    let read = near.read(&mut buffer);
                    let read = runtime::timeout(Duration::from_secs(60), read).await;
                    assert_eq!(read.expect("in time").expect("read"), expected);
                }
            };
            let thread = std::thread::spawn(|| runtime::run_local(true, turn));
            thread.join().expect("no panic");
        }
    }

    #[test]
    fn a_full_buffer_is_followed_by_what_is_already_there() {
        let (mut far, mut near) = pair();
        far.write_all(b"abcdef").expect("written");
        for expected in [b"abc", b"def"] {
            let mut buffer = [0; 3];
            let read = runtime::block_on(near.read(&mut buffer));
            assert_eq!(read.expect("read"), 3);
            assert_eq!(&buffer, expected);
        }
        near.shutdown(Shutdown::Read).expect("shut");
        let mut buffer = [0; 3];
        let end = runtime::block_on(near.read(&mut buffer));
        assert_eq!(end.expect("the end"), 0);
    }
}
