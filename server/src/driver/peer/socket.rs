//! Options of replica sockets: how they are bound, and how a dead one is detected.
//!
//! By default, TCP notices a vanished host only after a quarter of an hour, and never on an idle
//! connection. Between two backups nothing may be sent for hours. So the kernel is asked to probe
//! silent connections, and to give up on bytes that stay unacknowledged. No program at the other
//! end sees any of it.

use std::net::SocketAddr;
use std::time::Duration;

use biplane_vsr::constants::ticks_from_millis;
use socket2::{SockRef, TcpKeepalive, Type};
use tracing::debug;

use crate::driver::net::listening;
use crate::driver::os::platform;
use crate::driver::os::runtime::{TcpListener, TcpStream};

/// Unacknowledged bytes or probes older than this end a replica connection.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(10);
/// Bytes that the kernel holds unsent for a slow link.
const UNSENT_BYTES_LEAST: u32 = 128 << 10;
/// Ticks over which the rate of a link is taken.
const RATE_TICKS: u64 = ticks_from_millis(100);
/// Silence after which the kernel probes the other end, and again after as much.
const PROBE_AFTER: Duration = Duration::from_secs(5);
/// The same for a connection whose peer claims to have another one. The shortest the kernel knows.
const PROBE_AFTER_DUPLICATE: Duration = Duration::from_secs(1);
/// Connections the kernel completes before they are accepted; it lowers this to its own limit.
const BACKLOG: i32 = 4096;

/// A listener cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {source}")]
pub struct ListenError {
    /// The address.
    pub address: SocketAddr,
    /// What the operating system said.
    #[source]
    pub source: std::io::Error,
}

/// Binds exactly `address`, alone (chapter 02 section 2.1).
pub(crate) fn bind(address: SocketAddr) -> Result<TcpListener, ListenError> {
    let open = || -> std::io::Result<TcpListener> {
        let socket = listening::bind(address, Type::STREAM)?;
        socket.listen(BACKLOG)?;
        socket.set_nonblocking(true)?;
        TcpListener::new(std::net::TcpListener::from(socket))
    };
    open().map_err(|source| ListenError { address, source })
}

/// Options of every replica connection. A refusal is harmless and only logged.
pub(super) fn tune(stream: &TcpStream) {
    if let Err(error) = stream.set_nodelay(true) {
        debug!(%error, "TCP_NODELAY cannot be set");
    }
    if let Err(error) = platform::give_up_after(stream, UNACKNOWLEDGED_MAX) {
        debug!(%error, "TCP_USER_TIMEOUT cannot be set");
    }
    limit_unsent(stream, UNSENT_BYTES_LEAST);
    probe_after(stream, PROBE_AFTER);
}

/// How much the kernel holds unsent: what the link carries in a tick. More would only wait where no
/// urgent frame can pass it, and less would cut the writes to a fast link into many.
#[derive(Debug)]
pub(super) struct Unsent {
    limit: u32,
    ticks: u64,
    /// What had been written when these ticks began.
    written: u64,
}

impl Unsent {
    pub(super) fn new() -> Self {
        Self {
            limit: UNSENT_BYTES_LEAST,
            ticks: 0,
            written: 0,
        }
    }

    /// A tick passed, and so much has been written in all. Returns the limit when it changes.
    pub(super) fn tick(&mut self, written: u64) -> Option<u32> {
        self.ticks = (self.ticks + 1) % RATE_TICKS;
        if self.ticks != 0 {
            return None;
        }
        let carried = (written - std::mem::replace(&mut self.written, written)) / RATE_TICKS;
        let carried = u32::try_from(carried).unwrap_or(u32::MAX);
        let limit = 1 << carried.clamp(UNSENT_BYTES_LEAST, 1 << 30).ilog2();
        (std::mem::replace(&mut self.limit, limit) != limit).then_some(limit)
    }
}

pub(super) fn limit_unsent(stream: &TcpStream, bytes: u32) {
    if let Err(error) = platform::limit_unsent(stream, bytes) {
        debug!(%error, "TCP_NOTSENT_LOWAT cannot be set");
    }
}

/// Has the kernel find out soon whether the other end still knows this connection.
pub(super) fn probe(stream: &TcpStream) {
    probe_after(stream, PROBE_AFTER_DUPLICATE);
}

fn probe_after(stream: &TcpStream, silence: Duration) {
    let keepalive = TcpKeepalive::new()
        .with_time(silence)
        .with_interval(silence);
    if let Err(error) = SockRef::from(stream).set_tcp_keepalive(&keepalive) {
        debug!(%error, "the connection cannot be probed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_holds_what_the_link_carries_in_a_tick() {
        let mut unsent = Unsent::new();
        let mut written = 0;
        let mut limits_at = |megabits: u64| -> Vec<u32> {
            let tick = |_| {
                written += megabits * 1_250;
                unsent.tick(written)
            };
            (0..3 * RATE_TICKS).filter_map(tick).collect()
        };
        assert!(limits_at(100).is_empty());
        assert_eq!(limits_at(1_000), [1 << 20]);
        assert_eq!(limits_at(0), [UNSENT_BYTES_LEAST]);
    }
}
