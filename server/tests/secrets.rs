//! `biplane status` and request forwarding among nodes whose keys differ: in the middle of a
//! rotation of the shared secret, and without any shared key.

use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Child;
use std::time::Duration;

use crate::support;
use crate::support::ports::HeldPorts;
use crate::support::web::{self, WebAnswer, WebRequest};
use crate::support::{PASSWORD, TestFolder, USER, server, wait_until};

const OLD: &str = "old-old-old-old-old-old-old-old-old";
const NEW: &str = "new-new-new-new-new-new-new-new-new";

/// Three nodes, each with its own `[cluster.auth]`.
struct Nodes {
    processes: Vec<Child>,
    http: Vec<SocketAddr>,
    folder: TestFolder,
}

impl Nodes {
    /// Returns once `biplane status` exits 0.
    fn start(auth: [String; 3]) -> Self {
        let folder = TestFolder::new();
        let ports = HeldPorts::any(9).ports.clone();
        let mut common = format!(
            "[websocket]\nenabled = false\n[quic]\nenabled = false\n\
             [cluster]\nenabled = true\nfirst_boot_waits_for_all_nodes = true\n{}",
            server::TIMERS
        );
        for (node, ports) in ports.chunks(3).enumerate() {
            let _ = write!(
                common,
                "[[cluster.nodes]]\nname = \"node-{node}\"\nip = \"127.0.0.1\"\n\
                 replica_id = {node}\nports = {{ tcp = {}, tcp_replica = {}, http = {} }}\n",
                ports[0], ports[1], ports[2]
            );
        }
        let processes = auth.iter().enumerate().map(|(node, auth)| {
            let config = folder.path().join(format!("node-{node}.toml"));
            fs::write(&config, format!("{common}[cluster.auth]\n{auth}")).expect("the file");
            server::serve(server::program(), folder.path(), &config, node, true)
        });
        let http = ports
            .chunks(3)
            .map(|ports| (Ipv4Addr::LOCALHOST, ports[2]).into());
        let nodes = Self {
            processes: processes.collect(),
            http: http.collect(),
            folder,
        };
        for node in 0..3 {
            wait_until("status to exit 0", Duration::from_secs(60), || {
                nodes.status(node)
            });
        }
        nodes
    }

    fn status(&self, node: usize) -> Result<(), String> {
        let output = server::program()
            .args(["status", "--username", USER, "--address"])
            .arg(self.http[node].to_string())
            .env("BIPLANE_PASSWORD", PASSWORD)
            .env_remove("BIPLANE_TOKEN")
            .output()
            .expect("the command runs");
        match output.status.success() {
            true => Ok(()),
            false => Err(format!("{output:?}")),
        }
    }

    fn post(&self, node: usize, target: &str, bearer: Option<&str>, body: &str) -> WebAnswer {
        let request = WebRequest {
            method: "POST",
            target,
            bearer,
            content_type: Some("application/json"),
            body: Some(body.as_bytes()),
            ..WebRequest::default()
        };
        web::send(self.http[node], &request).expect("an answer")
    }

    fn token(&self, node: usize) -> String {
        let body = format!(r#"{{"username":"{USER}","password":"{PASSWORD}"}}"#);
        let answer = self.post(node, "/users/login", None, &body).json();
        let token = answer["access_token"]["token"].as_str();
        token.expect("a token").to_owned()
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
        if std::thread::panicking() {
            support::show_logs(self.folder.path());
        }
    }
}

#[test]
fn in_the_second_round_of_a_rotation_every_token_is_good_at_every_node() {
    let auth = [(OLD, NEW), (NEW, OLD), (NEW, OLD)].map(|(shared, previous)| {
        format!(
            "enabled = true\nshared_secret = \"{shared}\"\n\
             previous_shared_secret = \"{previous}\"\n"
        )
    });
    let nodes = Nodes::start(auth);
    for issuer in 0..3 {
        let token = nodes.token(issuer);
        for node in 0..3 {
            // Two of the three nodes forward this to the primary.
            let body = format!(r#"{{"name":"from-{issuer}-at-{node}"}}"#);
            let answer = nodes.post(node, "/streams", Some(&token), &body);
            assert_eq!(answer.status, 200, "{body}: {}", answer.text());
        }
    }
}

#[test]
fn status_logs_in_at_each_node_that_has_a_key_of_its_own() {
    let nodes = Nodes::start(Default::default());
    let foreign = nodes.post(1, "/streams", Some(&nodes.token(0)), r#"{"name":"s"}"#);
    assert_eq!(foreign.status, 401, "the keys do differ");
}
