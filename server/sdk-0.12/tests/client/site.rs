//! Nodes with default timers that serve every transport.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use iggy::prelude::*;
use rustix::process::Signal;

use crate::support::deployment::{Deployment, Listener, Setup};
use crate::{PASSWORD, USER, wait_until};

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Way {
    Tcp,
    Tls,
    WebSocket,
    Quic,
    Http,
}

pub struct Site {
    pub nodes: Deployment,
    way: Way,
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

    pub fn start_with(count: usize, way: Way, program: PathBuf, sections: &str) -> Self {
        let filter = tracing_subscriber::EnvFilter::from_env("CLIENT_LOG");
        let _ = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_test_writer()
            .try_init();
        let mut nodes = Deployment::new(Setup {
            name: "sdk",
            timers: "",
            listeners: Listener::ALL,
            sections: sections.to_owned(),
            program,
            ..Setup::new(count)
        });
        // The official QUIC client accepts no other kind of key.
        let signing_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        let issued = params.self_signed(&signing_key).unwrap();
        let cert = nodes.folder().join("cert.pem");
        let key = nodes.folder().join("key.pem");
        fs::write(&cert, issued.pem()).unwrap();
        fs::write(&key, signing_key.serialize_pem()).unwrap();
        let tls = format!(
            "[tcp.tls]\nenabled = {}\ncert_file = {cert:?}\nkey_file = {key:?}\n",
            way == Way::Tls
        );
        for node in nodes.all() {
            nodes.configure_with(node, &tls);
        }
        nodes.start_all();
        let site = Self { nodes, way };
        site.wait_ready();
        site
    }

    fn succeed(&self, words: &[&str]) {
        let mut command = Command::new(self.nodes.binary(0));
        command.args(words).current_dir(self.nodes.folder());
        command.envs([("BIPLANE_USERNAME", USER), ("BIPLANE_PASSWORD", PASSWORD)]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    pub fn back_up(&self) {
        let address = self.nodes.ports(0).http.address.to_string();
        self.succeed(&["backup", "backup", "--address", &address]);
    }

    /// Replaces the data of a stopped node by that backup.
    pub fn restore(&self, node: usize) {
        self.nodes.wipe(node);
        let config = format!("node-{node}.toml");
        let data = format!("data-{node}");
        let replica = node.to_string();
        let words = [
            "restore",
            "backup",
            "--config",
            &config,
            "--data",
            &data,
            "--replica-id",
            &replica,
        ];
        self.succeed(&words[..if self.nodes.len() > 1 { 8 } else { 6 }]);
    }

    pub fn end(&mut self, node: usize, signal: Signal) {
        self.end_all(&[node], signal);
    }

    /// Signals these nodes at the same moment, and waits for their exits.
    pub fn end_all(&mut self, nodes: &[usize], signal: Signal) {
        nodes
            .iter()
            .for_each(|node| self.nodes.signal(*node, signal));
        for node in nodes {
            let status = self.nodes.wait_exit(*node);
            assert!(
                status.success() || signal == Signal::KILL && status.code().is_none(),
                "{status}"
            );
        }
    }

    pub fn is(&self, node: usize, health: &str) -> bool {
        let ask = || {
            let mut socket = TcpStream::connect(self.nodes.ports(node).http.address)?;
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
        let node = self.nodes.ports(node);
        let ca = self.nodes.folder().join("cert.pem");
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
