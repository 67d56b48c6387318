//! A deployment as clients of the binary protocol see it: without HTTP and without a shared secret,
//! reached over one transport, and with the primary that its roster names.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use super::deployment::{Deployment, LOG_FILES, Listener, QUICK_REDIAL, RootHash, Setup};
use super::raw_client::{RawClient, RawNode};
use super::raw_quic::RawQuic;
use super::wait_until;
use super::ways::{Entry, Transport, Way};
use super::web_tls::Certificate;

/// Nodes of a test cluster.
pub(crate) const NODES: usize = 3;
/// How long a boot or an election may take before a test gives up.
const SERVING_LIMIT: Duration = Duration::from_secs(120);

/// A running cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    nodes: Deployment,
    /// What the nodes show to QUIC clients, if they serve any.
    quic: Option<Certificate>,
}

impl Deref for Cluster {
    type Target = Deployment;

    fn deref(&self) -> &Deployment {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Deployment {
        &mut self.nodes
    }
}

impl Cluster {
    /// Starts all nodes and waits until each of them serves logins and they name one primary.
    pub(crate) fn serving() -> Self {
        Self::serving_with("")
    }

    /// The same with more sections in the file. A node with TLS for TCP clients cannot be asked
    /// whether it serves, so a caller must not add that.
    pub(crate) fn serving_with(sections: &str) -> Self {
        Self::serving_for((Transport::Tcp, NODES), sections)
    }

    /// The same for the clients of one transport, and with any number of nodes.
    pub(crate) fn serving_for((transport, count): Way, sections: &str) -> Self {
        Self::launch(transport, sections, Setup::new(count))
    }

    /// With the intervals and timeouts that a configuration file without any has.
    pub(crate) fn serving_with_default_timers() -> Self {
        let setup = Setup {
            timers: "",
            ..Setup::new(NODES)
        };
        Self::launch(Transport::Tcp, QUICK_REDIAL, setup)
    }

    /// With logins that cost what those of users do.
    pub(crate) fn serving_with_real_hashes() -> Self {
        let setup = Setup {
            root_hash: RootHash::Real,
            ..Setup::new(NODES)
        };
        Self::launch(Transport::Tcp, "", setup)
    }

    /// With nodes that may have so many files open.
    pub(crate) fn serving_with_files(files_max: u32) -> Self {
        let setup = Setup {
            ulimit: Some(format!("-n {files_max}")),
            ..Setup::new(NODES)
        };
        Self::launch(Transport::Tcp, "", setup)
    }

    fn launch(transport: Transport, sections: &str, setup: Setup) -> Self {
        let is_quic = transport == Transport::Quic;
        let mut nodes = Deployment::new(Setup {
            name: "end-to-end",
            listeners: if is_quic {
                &[Listener::WebSocket, Listener::Quic]
            } else {
                &[Listener::WebSocket]
            },
            sections: format!("{LOG_FILES}{sections}"),
            shared_secret: false,
            always_clustered: true,
            patience: SERVING_LIMIT,
            ..setup
        });
        let quic = is_quic.then(|| Certificate::new(nodes.folder(), "quic"));
        if let Some(certificate) = &quic {
            for node in nodes.all() {
                nodes.configure_with(node, &certificate.quic_section());
            }
        }
        nodes.start_all();
        nodes.wait_serving();
        let mut cluster = Self { nodes, quic };
        cluster.primary();
        cluster
    }

    /// The transport that it was started for.
    pub(crate) fn transport(&self) -> Transport {
        self.entry(0).0
    }

    /// Where clients of that transport reach `node`, counted round the roster.
    pub(crate) fn entry(&self, node: usize) -> Entry {
        let ports = self.ports(node % self.len());
        match self.quic {
            Some(_) => Entry(Transport::Quic, ports.quic.address),
            None => Entry(Transport::Tcp, ports.tcp.address),
        }
    }

    /// The same in order of replica id.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        self.all().map(|node| self.entry(node)).collect()
    }

    /// A logged-in raw connection to `node` over that transport.
    pub(crate) fn raw_at_entry(&mut self, node: usize) -> RawClient {
        let Some(certificate) = &self.quic else {
            return self.raw(node);
        };
        wait_until(&format!("a login at node {node}"), SERVING_LIMIT, || {
            let quic = RawQuic::connect(self.ports(node).quic.address, certificate);
            let quic = quic.map_err(|error| error.to_string())?;
            quic.login().map_err(|error| error.to_string())
        })
    }

    /// A QUIC connection to `node`, which has not logged in.
    pub(crate) fn raw_quic(&self, node: usize) -> RawQuic {
        let certificate = self.quic.as_ref().expect("a cluster for QUIC");
        RawQuic::connect(self.ports(node).quic.address, certificate).expect("a connection")
    }

    /// WebSocket address of `node`.
    pub(crate) fn websocket(&self, node: usize) -> SocketAddr {
        self.ports(node).websocket.address
    }

    /// The metadata primary on which all running nodes agree, waiting for an election if need be.
    pub(crate) fn primary(&mut self) -> usize {
        wait_until("one primary named by all", SERVING_LIMIT, || {
            self.supervise();
            let running = self.running();
            let mut named = Vec::new();
            for node in &running {
                let primary = self.primary_named_by(*node)?;
                if named.last().is_some_and(|other| *other != primary) {
                    return Err(format!("node {node} names {primary}, others {named:?}"));
                }
                named.push(primary);
            }
            let primary = *named.first().ok_or("no node runs")?;
            if !running.contains(&primary) {
                return Err(format!("the primary is node {primary}, which is dead"));
            }
            Ok(primary)
        })
    }

    fn primary_named_by(&self, node: usize) -> Result<usize, String> {
        let says = |what: String| format!("node {node}: {what}");
        let mut raw = self
            .login(node)
            .map_err(|error| says(format!("login: {error}")))?;
        let roster = raw
            .cluster_metadata()
            .map_err(|error| says(format!("cluster metadata: {error}")))?;
        self.check_roster(&roster);
        roster
            .iter()
            .position(|entry| entry.is_primary)
            .ok_or_else(|| says("no primary".into()))
    }

    fn check_roster(&self, roster: &[RawNode]) {
        let listed: Vec<_> = roster
            .iter()
            .map(|entry| format!("{} {}:{}", entry.name, entry.ip, entry.tcp))
            .collect();
        let wanted: Vec<_> = (0..self.len())
            .map(|node| format!("node-{node} {}", self.address(node)))
            .collect();
        assert_eq!(listed, wanted, "the cluster metadata is the roster");
    }
}
