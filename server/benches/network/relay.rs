//! The network between the nodes: a port for each node to dial each other one, and their links.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use crate::link::{Direction, PACKET_BYTES, Shape};
use crate::pump::{self, SLEEP_MAX};
use crate::support::ports::ClaimedPort;

/// The number of nodes in every row that names no other number.
pub(crate) const NODES: usize = 3;
/// A socket of the relay buffers what the link carries in this time; Linux doubles it.
const SOCKET_BUFFER_TIME: Duration = Duration::from_millis(1);
const SOCKET_BUFFER_BYTES_MIN: usize = 32 << 10;
const CONNECT_LIMIT: Duration = Duration::from_secs(1);

/// From which node to which.
type Pair = (usize, usize);

/// A running relay. Its threads end soon after the value.
pub(crate) struct Relay {
    /// What all links start with.
    pub(crate) shape: Shape,
    pub(crate) nodes: usize,
    ports: BTreeMap<Pair, ClaimedPort>,
    links: Arc<Links>,
}

struct Links {
    directions: BTreeMap<Pair, Direction>,
    socket_buffer: usize,
    closed: AtomicBool,
}

/// All of [`NODES`] nodes but this one.
pub(crate) fn others(node: usize) -> impl Iterator<Item = usize> {
    (0..NODES).filter(move |other| *other != node)
}

fn pairs(nodes: usize) -> impl Iterator<Item = Pair> {
    let all = (0..nodes).flat_map(move |from| (0..nodes).map(move |to| (from, to)));
    all.filter(|(from, to)| from != to)
}

impl Relay {
    /// `nodes` has the addresses at which the nodes accept their peers.
    pub(crate) fn start(nodes: &[SocketAddr], shape: Shape) -> Self {
        let direction = |(pair, seed)| (pair, Direction::new(shape, seed));
        let socket_buffer = shape.bytes_in(SOCKET_BUFFER_TIME);
        let links = Arc::new(Links {
            directions: pairs(nodes.len()).zip(1..).map(direction).collect(),
            socket_buffer: socket_buffer.max(SOCKET_BUFFER_BYTES_MIN),
            closed: AtomicBool::new(false),
        });
        let mut ports = BTreeMap::new();
        for pair @ (_, acceptor) in pairs(nodes.len()) {
            let port = ClaimedPort::any();
            let listener = links.listen(port.address).expect("a free port");
            let links = Arc::clone(&links);
            let address = nodes[acceptor];
            thread::spawn(move || links.accept(&listener, pair, address));
            ports.insert(pair, port);
        }
        Self {
            shape,
            nodes: nodes.len(),
            ports,
            links,
        }
    }

    /// Where `dialer` reaches `acceptor`.
    pub(crate) fn address(&self, dialer: usize, acceptor: usize) -> SocketAddr {
        self.ports[&(dialer, acceptor)].address
    }

    /// Changes both directions between two nodes.
    pub(crate) fn reshape(&self, one: usize, other: usize, shape: Shape) {
        self.links.directions[&(one, other)].reshape(shape);
        self.links.directions[&(other, one)].reshape(shape);
    }

    /// Bytes that have crossed any link in any direction.
    pub(crate) fn crossed(&self) -> u64 {
        let directions = self.links.directions.values();
        directions.map(Direction::delivered).sum()
    }

    /// Bytes that have reached `node`.
    pub(crate) fn delivered_to(&self, node: usize) -> u64 {
        let delivered = |from| self.links.directions[&(from, node)].delivered();
        others(node).map(delivered).sum()
    }

    /// Waits until the links carry less than 2 % of one link's rate, or until `deadline`.
    pub(crate) fn wait_quiet(&self, deadline: Instant) {
        const WINDOW: Duration = Duration::from_millis(250);
        while Instant::now() < deadline {
            let before = self.crossed();
            thread::sleep(WINDOW);
            if self.shape.share(self.crossed() - before, WINDOW) < 0.02 {
                return;
            }
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.links.closed.store(true, Ordering::Relaxed);
    }
}

impl Links {
    fn socket(&self) -> io::Result<Socket> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_recv_buffer_size(self.socket_buffer)?;
        socket.set_send_buffer_size(self.socket_buffer)?;
        // With loopback's packets of 64 KiB a small window stalls, and the sender's kernel starts
        // with a buffer of megabytes.
        socket.set_tcp_mss(PACKET_BYTES as u32)?;
        socket.set_tcp_nodelay(true)?;
        Ok(socket)
    }

    /// The connections that it accepts inherit its options.
    fn listen(&self, address: SocketAddr) -> io::Result<Socket> {
        let listener = self.socket()?;
        listener.set_reuse_address(true)?;
        listener.set_read_timeout(Some(SLEEP_MAX))?;
        listener.bind(&address.into())?;
        listener.listen(16)?;
        Ok(listener)
    }

    fn accept(self: Arc<Self>, listener: &Socket, pair: Pair, acceptor: SocketAddr) {
        while !self.closed.load(Ordering::Relaxed) {
            if let Ok((near, _)) = listener.accept() {
                let links = Arc::clone(&self);
                // If the acceptor is down, the dialer sees its connection end.
                thread::spawn(move || links.connect(near.into(), pair, acceptor));
            }
        }
    }

    fn connect(&self, near: TcpStream, (from, to): Pair, acceptor: SocketAddr) -> io::Result<()> {
        let far = self.socket()?;
        far.connect_timeout(&acceptor.into(), CONNECT_LIMIT)?;
        let far = TcpStream::from(far);
        near.set_nonblocking(true)?;
        far.set_nonblocking(true)?;
        thread::scope(|scope| {
            scope.spawn(|| pump::run(&far, &near, &self.directions[&(to, from)], &self.closed));
            pump::run(&near, &far, &self.directions[&(from, to)], &self.closed);
        });
        Ok(())
    }
}
