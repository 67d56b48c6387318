//! Fresh nodes of one side, and clients for them.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use iggy::prelude::{AutoLogin, Client as _, Credentials, IggyClient, IggyClientBuilder};
use tempfile::TempDir;

use crate::ports::HeldPorts;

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
    program: PathBuf,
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

    /// `ports` has those for TCP, QUIC and replicas of each node in turn.
    fn config(&self, ports: &[u16]) -> String {
        let is_tls = self.transport == Transport::Tls;
        let is_quic = self.transport == Transport::Quic;
        let mut text = format!(
            "[http]\nenabled = false\n[websocket]\nenabled = false\n\
             [message_bus]\nreconnect_period = \"200ms\"\n\
             [tcp]\naddress = \"127.0.0.1:{}\"\n[tcp.tls]\nenabled = {is_tls}\n\
             [quic]\nenabled = {is_quic}\naddress = \"127.0.0.1:{}\"\n",
            ports[0], ports[1],
        );
        if ports.len() == 3 {
            return text;
        }
        text.push_str("[cluster]\nenabled = true\nname = \"compare\"\n");
        for (id, ports) in ports.chunks(3).enumerate() {
            let _ = write!(
                text,
                "[[cluster.nodes]]\nname = \"node-{id}\"\nip = \"127.0.0.1\"\nreplica_id = {id}\n\
                 ports = {{ tcp = {}, quic = {}, tcp_replica = {} }}\n",
                ports[0], ports[1], ports[2],
            );
        }
        text
    }
}

/// Running nodes. They and their data go with the value.
pub(crate) struct Nodes {
    processes: Vec<Child>,
    transport: Transport,
    port: u16,
    folder: TempDir,
}

impl Nodes {
    /// Starts `count` nodes and waits until each reports that it is ready.
    pub(crate) async fn start(side: &Side, count: usize, dir: &Path) -> Self {
        let folder = tempfile::tempdir_in(dir).expect("a folder for the nodes");
        let ports = HeldPorts::any(3 * count as u16).ports;
        fs::write(folder.path().join("node.toml"), side.config(&ports)).expect("a configuration");
        let mut nodes = Self {
            processes: Vec::new(),
            transport: side.transport,
            port: ports[usize::from(side.transport == Transport::Quic)],
            folder,
        };
        for id in 0..count {
            let log = fs::File::create(nodes.log(id)).expect("a log");
            let mut command = Command::new(&side.program);
            command
                .args(["serve", "--supervised", "--with-default-root-credentials"])
                .args(["--config", "node.toml", "--data", &format!("data-{id}")])
                .current_dir(nodes.folder.path())
                .envs(side.variables.iter().cloned())
                // A supervised node stops when this pipe closes.
                .stdin(Stdio::piped())
                .stdout(log.try_clone().expect("a second handle"))
                .stderr(log);
            if count > 1 {
                command.args(["--replica-id", &id.to_string()]);
            }
            nodes.processes.push(command.spawn().expect("a node"));
        }
        let start = Instant::now();
        for id in 0..count {
            loop {
                let log = fs::read_to_string(nodes.log(id)).expect("a log");
                if log.contains("\"ready\":true") {
                    break;
                }
                assert!(start.elapsed() < START_LIMIT, "node {id}:\n{log}");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        nodes
    }

    fn log(&self, id: usize) -> PathBuf {
        self.folder.path().join(format!("node-{id}.log"))
    }

    /// A client that has logged in.
    pub(crate) async fn client(&self) -> IggyClient {
        let address = format!("127.0.0.1:{}", self.port);
        let login = AutoLogin::Enabled(Credentials::UsernamePassword("iggy".into(), "iggy".into()));
        let builder = IggyClientBuilder::new();
        let client = match self.transport {
            Transport::Quic => {
                let builder = builder.with_quic().with_server_address(address);
                builder.with_auto_sign_in(login).build()
            }
            Transport::Tcp | Transport::Tls => {
                let builder = builder.with_tcp().with_server_address(address);
                let builder = builder.with_tls_enabled(self.transport == Transport::Tls);
                let builder = builder.with_tls_validate_certificate(false);
                builder.with_no_delay().with_auto_sign_in(login).build()
            }
        };
        let client = client.expect("a client");
        client.connect().await.expect("a login");
        client
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Child::id).collect()
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
