//! Ends the TCP connections of clients that have vanished without a packet, as behind NAT.
//!
//! The kernel's probes end an idle connection, but they pause while a reply is under way.
//! `TCP_USER_TIMEOUT` would cover that, and would also reset a live client that does not read for a
//! while. So the node looks for sockets whose other host answers nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Weak;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

use super::table::{Client, Table};
use crate::driver::os::platform;
use crate::driver::os::runtime::{self, TcpStream};

/// The time between two probes, and between two scans of the sockets.
const PERIOD: Duration = Duration::from_secs(10);
/// Periods for which the host of a client may answer nothing.
const PERIODS_MAX: u32 = 6;
/// Packets that it must have left unanswered. A closed window is probed ever more rarely, and one
/// lost probe says nothing.
const ATTEMPTS_MIN: u32 = 3;

/// Has `client` closed once the other host of its socket has vanished.
pub(crate) fn watch(socket: &TcpStream, client: &Client) -> io::Result<()> {
    let _ = client.inode.set(rustix::fs::fstat(socket)?.st_ino);
    let probes = TcpKeepalive::new()
        .with_time(PERIOD * (PERIODS_MAX - ATTEMPTS_MIN))
        .with_interval(PERIOD)
        .with_retries(ATTEMPTS_MIN);
    SockRef::from(socket).set_tcp_keepalive(&probes)
}

/// Runs until the tables are dropped.
pub(super) async fn close_in(tables: [Weak<Table>; 2]) {
    let mut silences = Silences::default();
    while tables.iter().any(|table| table.strong_count() > 0) {
        runtime::sleep(PERIOD).await;
        let vanished = silences.update(runtime::spawn_blocking(platform::unanswered_sockets).await);
        if !vanished.is_empty() {
            let tables = tables.iter().filter_map(Weak::upgrade);
            tables.for_each(|table| table.close_sockets(&vanished));
        }
    }
}

struct Silence {
    periods: u32,
    attempts: u32,
}

/// By the inode of the socket.
#[derive(Default)]
struct Silences(BTreeMap<u64, Silence>);

impl Silences {
    /// A period has passed. Returns the sockets whose other host has vanished.
    fn update(&mut self, unanswered: Vec<(u64, u32)>) -> BTreeSet<u64> {
        let known = std::mem::take(&mut self.0);
        let mut vanished = BTreeSet::new();
        for (inode, attempts) in unanswered {
            // An answer sets the kernel's count back.
            let unbroken = known
                .get(&inode)
                .filter(|silence| silence.attempts <= attempts);
            let periods = unbroken.map_or(1, |silence| silence.periods + 1);
            if periods >= PERIODS_MAX && attempts >= ATTEMPTS_MIN {
                vanished.insert(inode);
            }
            self.0.insert(inode, Silence { periods, attempts });
        }
        vanished
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unbroken_silence_over_several_packets_counts() {
        let vanishes_at = |counts: [u32; 8]| {
            let mut silences = Silences::default();
            let has_vanished = |count| !silences.update(vec![(7, count)]).is_empty();
            counts.into_iter().position(has_vanished)
        };
        assert_eq!(vanishes_at([5, 6, 7, 7, 7, 8, 8, 8]), Some(5));
        assert_eq!(vanishes_at([5, 6, 7, 2, 5, 6, 7, 7]), None);
        assert_eq!(vanishes_at([1; 8]), None);
    }
}
