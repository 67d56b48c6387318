//! Socket options and addresses.

use std::io;
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::event::PollFlags;
use socket2::SockRef;

/// What to poll for to learn that the other end has stopped sending, even if bytes are unread.
pub(crate) const HUNG_UP: PollFlags = PollFlags::RDHUP;

/// Ends a TCP connection whose bytes or probes stay unacknowledged for this long.
pub(crate) fn give_up_after(socket: &impl AsFd, silence: Duration) -> io::Result<()> {
    SockRef::from(socket).set_tcp_user_timeout(Some(silence))
}

/// Limits the bytes that the kernel holds unsent for a TCP connection.
pub(crate) fn limit_unsent(socket: &impl AsFd, bytes: u32) -> io::Result<()> {
    SockRef::from(socket).set_tcp_notsent_lowat(bytes)
}

/// The address of a Unix socket that has a name and no file.
pub(crate) fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}
