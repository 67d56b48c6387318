//! Fresh nodes of one side, and clients for them.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use iggy::prelude::{AutoLogin, Client as _, Credentials, IggyClient, IggyClientBuilder};

use crate::ceiling::Ceiling;
use crate::support::deployment::{Deployment, LOG_FILES, Listener, QUICK_REDIAL, Setup};

const START_LIMIT: Duration = Duration::from_secs(30);

/// How clients reach the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Transport {
    Tcp,
    Tls,
    Quic,
}

/// One of the two things that are compared.
pub(crate) struct Side {
    pub(crate) program: PathBuf,
    transport: Transport,
    variables: Vec<(String, String)>,
}

impl Side {
    pub(crate) fn new(
        program: &Path,
        transport: Transport,
        variables: &[(String, String)],
    ) -> Self {
        let found = fs::canonicalize(program);
        Self {
            program: found.unwrap_or_else(|error| panic!("{}: {error}", program.display())),
            transport,
            variables: variables.to_vec(),
        }
    }
}

/// Running nodes. They and their data go with the value.
pub(crate) struct Nodes {
    deployment: Deployment,
    transport: Transport,
}

impl Nodes {
    /// Starts `count` nodes and waits until each reports that it is ready.
    pub(crate) async fn start(side: &Side, count: usize, dir: &Path) -> Self {
        let listeners: &[Listener] = match side.transport {
            Transport::Quic => &[Listener::Quic],
            Transport::Tcp | Transport::Tls => &[],
        };
        Self::start_with(listeners, side, count, dir).await
    }

    /// Like `start`, with these listeners beside TCP.
    pub(crate) async fn start_with(
        listeners: &'static [Listener],
        side: &Side,
        count: usize,
        dir: &Path,
    ) -> Self {
        let is_tls = side.transport == Transport::Tls;
        let mut deployment = Deployment::new(Setup {
            name: "compare",
            timers: "",
            listeners,
            sections: format!("{LOG_FILES}{QUICK_REDIAL}[tcp.tls]\nenabled = {is_tls}\n"),
            // Nodes accept each other's HTTP tokens only with a secret.
            shared_secret: listeners.contains(&Listener::Http),
            program: side.program.clone(),
            parent_folder: dir.to_owned(),
            ..Setup::new(count)
        });
        let folder = deployment.folder().to_owned();
        for id in 0..count {
            deployment.start_adjusted(id, |command| {
                command.current_dir(&folder).envs(side.variables.clone());
            });
        }
        let start = Instant::now();
        for id in 0..count {
            loop {
                let log = deployment.log(id);
                if log.contains("\"ready\":true") {
                    break;
                }
                assert!(start.elapsed() < START_LIMIT, "node {id}:\n{log}");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        Self {
            deployment,
            transport: side.transport,
        }
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        let nodes = &self.deployment;
        nodes.all().map(|node| nodes.process_id(node)).collect()
    }

    /// Kills the nodes, and removes the partitions of their first topic side by side. On a disk
    /// that discards each freed block, one thread needs longer for that than a turn takes.
    pub(crate) fn remove(mut self) {
        const THREADS: usize = 64;
        let nodes = &mut self.deployment;
        nodes.kill_all();
        let list = |node| fs::read_dir(nodes.data(node).join("streams/0/topics/0/partitions"));
        let partitions: Vec<_> = nodes.all().flat_map(list).flatten().flatten().collect();
        thread::scope(|scope| {
            for share in partitions.chunks(partitions.len() / THREADS + 1) {
                // What a failure leaves goes with the deployment's folder.
                scope.spawn(|| {
                    share
                        .iter()
                        .try_for_each(|partition| fs::remove_dir_all(partition.path()))
                });
            }
        });
    }

    pub(crate) fn http_address(&self) -> SocketAddr {
        self.deployment.ports(0).http.address
    }

    pub(crate) fn address(&self) -> SocketAddr {
        let ports = self.deployment.ports(0);
        match self.transport {
            Transport::Quic => ports.quic.address,
            Transport::Tcp | Transport::Tls => ports.tcp.address,
        }
    }
}

/// What a turn runs against.
pub(crate) enum Servers {
    Nodes(Box<Nodes>),
    /// It speaks only TCP.
    Ceiling(Ceiling),
}

impl Servers {
    /// A client that has logged in.
    pub(crate) async fn client(&self) -> IggyClient {
        let (address, transport) = match self {
            Self::Nodes(nodes) => (nodes.address().to_string(), nodes.transport),
            Self::Ceiling(ceiling) => (ceiling.address().to_string(), Transport::Tcp),
        };
        let login = AutoLogin::Enabled(Credentials::UsernamePassword("iggy".into(), "iggy".into()));
        let builder = IggyClientBuilder::new();
        let client = match transport {
            Transport::Quic => {
                let builder = builder.with_quic().with_server_address(address);
                builder.with_auto_sign_in(login).build()
            }
            Transport::Tcp | Transport::Tls => {
                let builder = builder.with_tcp().with_server_address(address);
                let builder = builder.with_tls_enabled(transport == Transport::Tls);
                let builder = builder.with_tls_validate_certificate(false);
                builder.with_no_delay().with_auto_sign_in(login).build()
            }
        };
        let client = client.expect("a client");
        client.connect().await.expect("a login");
        client
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        match self {
            Self::Nodes(nodes) => nodes.pids(),
            Self::Ceiling(ceiling) => ceiling.pids(),
        }
    }
}
