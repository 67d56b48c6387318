//! Socket options and addresses.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;

/// What to poll for to learn that the other end has stopped sending, even if bytes are unread.
pub(crate) const HUNG_UP: PollFlags = PollFlags::RDHUP;

/// Ends a TCP connection whose bytes or probes stay unacknowledged for this long, or whose other
/// end reads nothing for as long.
pub(crate) fn give_up_after(socket: &impl AsFd, silence: Duration) -> io::Result<()> {
    SockRef::from(socket).set_tcp_user_timeout(Some(silence))
}

/// The TCP sockets of this network namespace whose other host has not answered the last
/// retransmissions or probes: the inode of each, and how many in a row. It blocks.
pub(crate) fn unanswered_sockets() -> Vec<(u64, u32)> {
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];
    let tables = tables.into_iter().filter_map(|path| File::open(path).ok());
    let rows = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok));
    rows.filter_map(|row| unanswered(&row)).collect()
}

fn unanswered(row: &str) -> Option<(u64, u32)> {
    // From the seventh on: retransmissions, user, probes, inode.
    let mut columns = row.split_ascii_whitespace();
    let retransmissions = u32::from_str_radix(columns.nth(6)?, 16).ok()?;
    let probes: u32 = columns.nth(1)?.parse().ok()?;
    let inode = columns.next()?.parse().ok()?;
    Some((inode, retransmissions.max(probes))).filter(|(_, attempts)| *attempts > 0)
}

/// Limits the bytes that the kernel holds unsent for a TCP connection.
pub(crate) fn limit_unsent(socket: &impl AsFd, bytes: u32) -> io::Result<()> {
    SockRef::from(socket).set_tcp_notsent_lowat(bytes)
}

/// An upper bound of the bytes that the other end of a Unix socket has not read: the kernel counts
/// each write with its overhead, until all of it is read. For TCP, the bytes that the other host
/// has not acknowledged. `None` once the other end was closed with bytes unread, which discards
/// them.
#[expect(unsafe_code, reason = "no crate in use wraps this request")]
pub(crate) fn unread_in_socket(socket: &File) -> Option<u64> {
    let mut queued: libc::c_int = 0;
    // SAFETY: `TIOCOUTQ`, which is `SIOCOUTQ` for a socket, writes one `c_int` through the pointer
    // and keeps no copy of it. `queued` is such an integer, and outlives the call. The descriptor
    // is that of `socket`, which is borrowed and so stays open.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut queued) };
    // The kernel sets the error before it discards the bytes, so the error is checked second.
    let mut asked = [PollFd::new(socket, PollFlags::empty())];
    poll(&mut asked, Some(&Timespec::default())).ok()?;
    match result {
        _ if asked[0].revents().contains(PollFlags::ERR) => None,
        0 => u64::try_from(queued).ok(),
        // This kind of socket does not tell.
        _ => Some(0),
    }
}

/// The address of a Unix socket that has a name and no file.
pub(crate) fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}
