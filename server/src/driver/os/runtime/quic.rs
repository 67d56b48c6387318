//! Implements quinn's runtime traits with the server's own tasks, timers and UDP socket, so that
//! QUIC runs on the node's reactor and needs no second async runtime.

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, UdpPoller};

use super::source::{Direction, Source};
use super::timer::Timer;

/// The runtime for quinn. Pass it to each endpoint, or quinn picks any runtime that is linked in.
#[derive(Debug)]
pub(crate) struct QuicRuntime;

impl Runtime for QuicRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer::at(at))
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        super::spawn(future);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        socket.set_nonblocking(true)?;
        let state = UdpSocketState::new((&socket).into())?;
        let source = Source::new(socket);
        Ok(Arc::new(Udp { source, state }))
    }
}

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        *self = Self::at(at);
    }

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self, context)
    }
}

#[derive(Debug)]
struct Udp {
    source: Source<UdpSocket>,
    state: UdpSocketState,
}

#[derive(Debug)]
struct Writable(Arc<Udp>);

impl UdpPoller for Writable {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let source = &self.0.source;
        source.poll(Direction::Write, context, |_| Ok(()), |_| false)
    }
}

impl AsyncUdpSocket for Udp {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable(self))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let send = |socket: &UdpSocket| self.state.send(socket.into(), transmit);
        self.source.attempt(Direction::Write, send, |_| false)
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let receive = |socket: &UdpSocket| match self.state.recv(socket.into(), buffers, meta) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(error),
                // An error concerns one datagram, and quinn would close the endpoint for it.
                result => Ok(result.ok()),
            };
            let polled = self
                .source
                .poll(Direction::Read, context, receive, |_| false);
            if let Some(count) = std::task::ready!(polled)? {
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.source.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}
