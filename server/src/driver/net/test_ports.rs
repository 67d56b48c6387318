//! Ports for unit tests that must know them before they listen.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;

use parking_lot::Mutex;
use socket2::{Domain, Socket, Type};

/// Below the ports that the system gives to outgoing connections.
const BASES: Range<u16> = 11_000..30_000;

/// A base at whose `distances` all ports are free. No other test of this process gets them.
pub(crate) fn claim(distances: &[u16]) -> u16 {
    static CLAIMED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut claimed = CLAIMED.lock();
    let ports = |base: u16| distances.iter().map(move |distance| base + distance);
    // Processes that run at the same time begin far apart.
    let first = std::process::id().wrapping_mul(7_919) as usize % BASES.len();
    let mut bases = BASES.cycle().skip(first).take(BASES.len());
    let base = bases
        .find(|base| ports(*base).all(|port| !claimed.contains(&port) && is_free(port)))
        .expect("free ports on the loopback");
    claimed.extend(ports(base));
    base
}

/// The probe does not listen: a child that another test forks would keep a listener open.
fn is_free(port: u16) -> bool {
    let probe = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    probe.set_reuse_address(true).expect("an option");
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    probe.bind(&address.into()).is_ok()
}
