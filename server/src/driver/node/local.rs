//! A node or a cluster inside the calling process, for the tests of an application.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use futures::FutureExt as _;
use socket2::{Domain, Socket, Type};

use super::boot::{Settings, StopHandle};
use super::boot_error::BootError;
use super::{DataFolder, Node, NodeEnd};
use crate::config::{Config, ConfigError, Variables};
use crate::driver::os::runtime::{self, JoinHandle};
use crate::driver::queries::question::Status;

const READY_POLL: Duration = Duration::from_millis(10);

/// Where a node of a [`LocalCluster`] takes clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Addresses {
    /// The binary protocol over TCP.
    pub tcp: SocketAddr,
    /// The same over WebSocket.
    pub websocket: SocketAddr,
    /// REST, metrics and the cluster page.
    pub http: SocketAddr,
}

/// Nodes in this process, on free loopback ports and without QUIC. Dropping it stops them.
///
/// Its methods block. The nodes run on async-std's threads, so the caller needs no runtime, and
/// may use another one.
#[derive(Debug)]
pub struct LocalCluster {
    addresses: Vec<Addresses>,
    running: Vec<Running>,
    /// Sockets that are bound and not listening, so that the system gives their ports to no other
    /// socket.
    reserved: Vec<Socket>,
}

#[derive(Debug)]
struct Running {
    id: u8,
    status: Arc<Status>,
    stop: StopHandle,
    end: JoinHandle<NodeEnd>,
}

impl LocalCluster {
    /// Starts `nodes` nodes, with their data below `folder`, which may be that of an earlier
    /// cluster of the same size. One node runs without clustering.
    ///
    /// `variables` set keys as `IGGY_*` variables do, and must leave addresses and the roster
    /// alone. Unless they name a root user, it is `iggy` with the password `iggy`.
    ///
    /// # Errors
    /// [`BootError`] of the first node that does not start; the others are stopped.
    pub fn start(folder: &Path, nodes: u8, variables: &Variables) -> Result<Self, BootError> {
        let mut cluster = Self {
            addresses: Vec::new(),
            running: Vec::new(),
            reserved: Vec::new(),
        };
        let text = cluster.lay_out(nodes)?;
        for id in 0..nodes {
            let (node, stop) = Node::boot(Settings {
                config: Config::check(&text, variables).into_config(None)?,
                variables: variables.clone(),
                replica_id: Some(id),
                folder: DataFolder::open(&folder.join(format!("node-{id}")))?,
                with_default_root: true,
                supervised: false,
            })?;
            let status = Arc::clone(&node.questions.status);
            let end = runtime::spawn(node.run());
            cluster.running.push(Running {
                id,
                status,
                stop,
                end,
            });
        }
        Ok(cluster)
    }

    /// Those of each node, by replica id.
    pub fn addresses(&self) -> &[Addresses] {
        &self.addresses
    }

    /// Waits until every node would answer `/health/ready` with 200.
    ///
    /// # Errors
    /// When a node has halted, or [`io::ErrorKind::TimedOut`] with what a node waits for.
    pub fn wait_until_ready(&mut self, timeout: Duration) -> io::Result<()> {
        let began = Instant::now();
        loop {
            self.check_running()?;
            let unready = self.running.iter().find_map(|node| {
                let readiness = node.status.readiness();
                (!readiness.is_ready())
                    .then(|| format!("node {} is not ready: {readiness}", node.id))
            });
            match unready {
                None => return Ok(()),
                Some(_) if began.elapsed() < timeout => thread::sleep(READY_POLL),
                Some(reason) => return Err(io::Error::new(io::ErrorKind::TimedOut, reason)),
            }
        }
    }

    fn check_running(&mut self) -> io::Result<()> {
        let mut ends = String::new();
        self.running.retain_mut(|node| {
            let end = (&mut node.end).now_or_never();
            ends.extend(end.iter().map(|end| format!("; node {}: {end}", node.id)));
            end.is_none()
        });
        if self.running.len() == self.addresses.len() {
            Ok(())
        } else {
            Err(io::Error::other(format!("a node has halted{ends}")))
        }
    }

    /// Reserves the ports, and returns the configuration that all nodes share.
    fn lay_out(&mut self, nodes: u8) -> Result<String, BootError> {
        let mut roster = String::new();
        for id in 0..nodes {
            let node = Addresses {
                tcp: self.reserve()?,
                websocket: self.reserve()?,
                http: self.reserve()?,
            };
            let _ = writeln!(
                roster,
                "[[cluster.nodes]]\nname = 'node-{id}'\nip = '127.0.0.1'\nreplica_id = {id}\n\
                 ports = {{ tcp = {}, websocket = {}, http = {}, tcp_replica = {} }}",
                node.tcp.port(),
                node.websocket.port(),
                node.http.port(),
                self.reserve()?.port(),
            );
            self.addresses.push(node);
        }
        let first = self.addresses.first();
        let first = first.ok_or_else(|| ConfigError::rule("nodes", "at least one is needed"))?;
        // The nodes accept each other's tokens.
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).map_err(io::Error::other)?;
        let secret = secret.map(|byte| format!("{byte:02x}")).concat();
        Ok(format!(
            "tcp.address = '{}'\nwebsocket.address = '{}'\nhttp.address = '{}'\n\
             http.jwt.encoding_secret = '{secret}'\nquic.enabled = false\n\
             sharding.cpu_allocation = 1\nsharding.pin_cores = false\n\
             [cluster]\nenabled = {}\nname = 'biplane-local'\n{roster}",
            first.tcp,
            first.websocket,
            first.http,
            nodes > 1,
        ))
    }

    /// The roster names every port before any node listens.
    fn reserve(&mut self) -> io::Result<SocketAddr> {
        let socket = bound((Ipv4Addr::LOCALHOST, 0).into())?;
        let address = socket.local_addr()?.as_socket();
        let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
        // Linux lets the node bind beside this socket. Elsewhere the port has to be let go.
        if bound(address).is_ok() {
            self.reserved.push(socket);
        }
        Ok(address)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        self.running.iter().for_each(|node| node.stop.stop());
        for node in self.running.drain(..) {
            runtime::block_on(node.end);
        }
    }
}

fn bound(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}
