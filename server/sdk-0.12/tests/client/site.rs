//! Nodes with default timers that serve every transport.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use iggy::prelude::*;
use rustix::process::{Pid, Signal, kill_process};

use crate::ports::ClaimedPort;
use crate::{PASSWORD, USER, wait_until};

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Way {
    Tcp,
    Tls,
    WebSocket,
    Quic,
    Http,
}

pub struct Node {
    pub tcp: ClaimedPort,
    websocket: ClaimedPort,
    quic: ClaimedPort,
    pub http: ClaimedPort,
    replica: ClaimedPort,
    pub program: PathBuf,
    /// Of its next start.
    pub variables: BTreeMap<String, String>,
    process: Option<Child>,
}

pub struct Site {
    pub nodes: Vec<Node>,
    way: Way,
    /// Further lines of the configuration.
    keys: String,
    pub folder: tempfile::TempDir,
}

/// The program that this variable names.
pub fn program(variable: &str) -> PathBuf {
    let path = std::env::var_os(variable);
    path.unwrap_or_else(|| panic!("set {variable}, or run scripts/sdk-0.12"))
        .into()
}

impl Site {
    pub fn start(count: usize, way: Way) -> Self {
        Self::start_with(count, way, program("BIPLANE_BINARY"), "")
    }

    pub fn start_with(count: usize, way: Way, program: PathBuf, keys: &str) -> Self {
        let filter = tracing_subscriber::EnvFilter::from_env("CLIENT_LOG");
        let _ = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_test_writer()
            .try_init();
        let node = |_| Node {
            tcp: ClaimedPort::any(),
            websocket: ClaimedPort::any(),
            quic: ClaimedPort::any(),
            http: ClaimedPort::any(),
            replica: ClaimedPort::any(),
            program: program.clone(),
            variables: BTreeMap::new(),
            process: None,
        };
        let (nodes, folder) = ((0..count).map(node).collect(), tempfile::tempdir().unwrap());
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        fs::write(folder.path().join("cert.pem"), issued.cert.pem()).unwrap();
        fs::write(
            folder.path().join("key.pem"),
            issued.signing_key.serialize_pem(),
        )
        .unwrap();
        let mut site = Self {
            nodes,
            way,
            keys: keys.into(),
            folder,
        };
        (0..count).for_each(|node| site.launch(node));
        site.wait_ready();
        site
    }

    fn config(&self, node: usize) -> String {
        let own = &self.nodes[node];
        let mut text = format!(
            "path = 'data-{node}'\ntcp.address = '{}'\nhttp.address = '{}'\n\
             websocket.address = '{}'\nquic.address = '{}'\nlogging.file_enabled = false\n\
             tcp.tls = {{ enabled = {}, cert_file = 'cert.pem', key_file = 'key.pem' }}\n",
            own.tcp.address,
            own.http.address,
            own.websocket.address,
            own.quic.address,
            self.way == Way::Tls
        );
        text += &self.keys;
        if self.nodes.len() > 1 {
            text += "cluster.enabled = true\ncluster.name = 'sdk'\ncluster.auth.enabled = true\n";
            for (id, it) in self.nodes.iter().enumerate() {
                text += &format!(
                    "[[cluster.nodes]]\nname = 'node-{id}'\nip = '127.0.0.1'\nreplica_id = {id}\n\
                     ports = {{ tcp = {}, http = {}, websocket = {}, quic = {}, \
                     tcp_replica = {} }}\n",
                    it.tcp.port(),
                    it.http.port(),
                    it.websocket.port(),
                    it.quic.address.port(),
                    it.replica.port()
                );
            }
        }
        text
    }

    pub fn launch(&mut self, node: usize) {
        let file = |kind| self.folder.path().join(format!("node-{node}.{kind}"));
        fs::write(file("toml"), self.config(node)).unwrap();
        let log = || {
            fs::File::options()
                .create(true)
                .append(true)
                .open(file("log"))
                .unwrap()
        };
        let mut command = Command::new(&self.nodes[node].program);
        if self.nodes.len() > 1 {
            command.args(["--replica-id", &node.to_string()]);
        }
        command
            .current_dir(self.folder.path())
            .env("IGGY_CONFIG_PATH", file("toml"))
            .env("IGGY_ROOT_USERNAME", USER)
            .env("IGGY_ROOT_PASSWORD", PASSWORD)
            .env(
                "IGGY_CLUSTER_AUTH_SHARED_SECRET",
                "0123456789abcdef".repeat(2),
            )
            .envs(&self.nodes[node].variables);
        self.nodes[node].process = Some(command.stdout(log()).stderr(log()).spawn().unwrap());
    }

    pub fn data(&self, node: usize) -> PathBuf {
        self.folder.path().join(format!("data-{node}"))
    }

    pub fn wipe(&self, node: usize) {
        fs::remove_dir_all(self.data(node)).unwrap();
    }

    fn succeed(&self, words: &[&str]) {
        let mut command = Command::new(&self.nodes[0].program);
        command.args(words).current_dir(self.folder.path());
        command.envs([("BIPLANE_USERNAME", USER), ("BIPLANE_PASSWORD", PASSWORD)]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    pub fn back_up(&self) {
        let address = self.nodes[0].http.address.to_string();
        self.succeed(&["backup", "backup", "--address", &address]);
    }

    /// Replaces the data of a stopped node by that backup.
    pub fn restore(&self, node: usize) {
        self.wipe(node);
        let config = format!("node-{node}.toml");
        let replica = node.to_string();
        let words = [
            "restore",
            "backup",
            "--config",
            &config,
            "--replica-id",
            &replica,
        ];
        self.succeed(&words[..if self.nodes.len() > 1 { 6 } else { 4 }]);
    }

    pub fn signal(&self, node: usize, signal: Signal) {
        kill_process(
            Pid::from_child(self.nodes[node].process.as_ref().unwrap()),
            signal,
        )
        .unwrap();
    }

    pub fn end(&mut self, node: usize, signal: Signal) {
        self.end_all(&[node], signal);
    }

    /// Signals these nodes at the same moment, and waits for their exits.
    pub fn end_all(&mut self, nodes: &[usize], signal: Signal) {
        nodes.iter().for_each(|node| self.signal(*node, signal));
        for node in nodes {
            let status = self.nodes[*node].process.take().unwrap().wait().unwrap();
            assert!(
                status.success() || signal == Signal::KILL && status.code().is_none(),
                "{status}"
            );
        }
    }

    pub fn is(&self, node: usize, health: &str) -> bool {
        let ask = || {
            let mut socket = TcpStream::connect(self.nodes[node].http.address)?;
            socket.set_read_timeout(Some(Duration::from_secs(2)))?;
            write!(
                socket,
                "GET /health/{health} HTTP/1.1\r\nhost: node\r\n\r\n"
            )?;
            let mut line = [0; 12];
            socket
                .read_exact(&mut line)
                .map(|()| line.ends_with(b"200"))
        };
        ask().unwrap_or(false)
    }

    pub fn wait_ready(&self) {
        wait_until("readiness", || {
            (0..self.nodes.len()).all(|it| self.is(it, "ready"))
        });
    }

    pub fn leader(&self) -> usize {
        let mut found = None;
        wait_until("a leader", || {
            found = (0..self.nodes.len()).find(|it| self.is(*it, "primary"));
            found.is_some()
        });
        found.unwrap()
    }

    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.folder.path().join(format!("node-{node}.log"))).unwrap()
    }

    /// A client that begins at the last node, which is a backup at first.
    pub async fn client(&self) -> IggyClient {
        self.log_in(self.nodes.len() - 1, USER, PASSWORD)
            .await
            .unwrap()
    }

    pub async fn log_in(
        &self,
        node: usize,
        user: &str,
        password: &str,
    ) -> Result<IggyClient, IggyError> {
        let (node, ca) = (&self.nodes[node], self.folder.path().join("cert.pem"));
        let (scheme, address) = match self.way {
            Way::Tcp | Way::Tls => ("tcp", node.tcp.address),
            Way::WebSocket => ("ws", node.websocket.address),
            Way::Quic => ("quic", node.quic.address),
            Way::Http => ("http", node.http.address),
        };
        let mut text = format!("iggy+{scheme}://{user}:{password}@{address}");
        if self.way == Way::Tls {
            text += &format!(
                "?tls=true&tls_domain=127.0.0.1&tls_ca_file={}",
                ca.display()
            );
        }
        let client = IggyClient::from_connection_string(&text)?;
        client.connect().await?;
        if self.way == Way::Http {
            client.login_user(user, password).await?;
        }
        Ok(client)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for mut process in self.nodes.iter_mut().filter_map(|it| it.process.take()) {
            let _ = process.kill();
            let _ = process.wait();
        }
        for node in (0..self.nodes.len()).filter(|_| std::thread::panicking()) {
            let log = self.log(node);
            let last = log.lines().skip(log.lines().count().saturating_sub(20));
            last.for_each(|line| eprintln!("node {node}: {line}"));
        }
    }
}
