//! Free loopback ports.
//!
//! They are taken from below the range the kernel uses for outgoing connections. A port inside it
//! can be handed to any dialer while its server is down for a restart, and a node that dials its
//! own dead peer in that range can even connect to itself.
//!
//! A test claims a number by an abstract Unix socket of that name, which all test processes see.
//! So no other test takes the port while its server is down, and the port itself stays unbound.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixDatagram};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use socket2::{Domain, Socket, Type};

const ATTEMPTS: usize = 2_000;

/// Ports that no other test takes until this process ends.
#[derive(Debug)]
pub(crate) struct HeldPorts {
    pub(crate) ports: Vec<u16>,
}

impl HeldPorts {
    /// Any `count` free ports.
    pub(crate) fn any(count: u16) -> Self {
        Self::shaped(&(0..count).collect::<Vec<_>>())
    }

    /// Free ports at these distances from a base that is found.
    pub(crate) fn shaped(distances: &[u16]) -> Self {
        static HELD: Mutex<Vec<ClaimedPort>> = Mutex::new(Vec::new());
        let claim_all = |base: u16| -> Option<Vec<ClaimedPort>> {
            let claim = |distance: &u16| ClaimedPort::at(base.checked_add(*distance)?);
            distances.iter().map(claim).collect()
        };
        let found = (0..ATTEMPTS).find_map(|_| claim_all(candidate()));
        let claims = found.expect("free ports on the loopback");
        let ports = claims.iter().map(ClaimedPort::port).collect();
        HELD.lock().expect("not poisoned").extend(claims);
        Self { ports }
    }

    /// True when nobody listens at any of the ports.
    pub(crate) fn are_free(ports: &[u16]) -> bool {
        ports.iter().all(|port| is_free_for_tcp(*port))
    }
}

/// A port, of TCP and of UDP, that no other test takes until the value is dropped.
#[derive(Debug)]
pub(crate) struct ClaimedPort {
    pub(crate) address: SocketAddr,
    _claim: UnixDatagram,
}

impl ClaimedPort {
    pub(crate) fn any() -> Self {
        let found = (0..ATTEMPTS).find_map(|_| Self::at(candidate()));
        found.expect("a free port on the loopback")
    }

    fn at(port: u16) -> Option<Self> {
        let name = net::SocketAddr::from_abstract_name(format!("biplane-test-port-{port}")).ok()?;
        let claim = UnixDatagram::bind_addr(&name).ok()?;
        (is_free_for_tcp(port) && is_free_for_udp(port)).then_some(Self {
            address: (Ipv4Addr::LOCALHOST, port).into(),
            _claim: claim,
        })
    }

    pub(crate) fn port(&self) -> u16 {
        self.address.port()
    }
}

/// Binds without listening: a child that another thread is just spawning holds a copy of the socket
/// for a moment, and a listening one would keep the server out.
fn is_free_for_tcp(port: u16) -> bool {
    let probe = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    probe.set_reuse_address(true).expect("an option");
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    probe.bind(&address.into()).is_ok()
}

/// Reads the kernel's tables, since such a copy of any UDP socket would keep the server out.
fn is_free_for_udp(port: u16) -> bool {
    let entry = format!(":{port:04X} ");
    let tables = ["/proc/net/udp", "/proc/net/udp6"].map(std::fs::read_to_string);
    !tables.iter().flatten().any(|table| table.contains(&entry))
}

/// The next base to try. Steps are larger than the shape of any caller, so that two test
/// processes that start at different places seldom meet.
fn candidate() -> u16 {
    const LOW: u32 = 12_000;
    static STEP: AtomicU32 = AtomicU32::new(0);
    let high = outgoing_range_start().clamp(LOW + 4_000, 60_000) - 2_000;
    let step = STEP.fetch_add(1, Ordering::Relaxed);
    let offset = std::process::id()
        .wrapping_mul(7_919)
        .wrapping_add(step.wrapping_mul(13));
    u16::try_from(LOW + offset % (high - LOW)).expect("below 60,000")
}

/// First port the kernel gives to outgoing connections; its usual value where it cannot be read.
fn outgoing_range_start() -> u32 {
    std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|text| text.split_whitespace().next()?.parse().ok())
        .unwrap_or(32_768)
}
