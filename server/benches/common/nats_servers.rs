//! Processes of `nats-server` with JetStream: a single server, or a cluster.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::nats_client::NatsClient;
use crate::support::ports::ClaimedPort;
use crate::support::{TestFolder, server, show_logs, wait_until, web};

/// Debian's is not on an ordinary user's path.
const DEBIAN_PROGRAM: &str = "/usr/sbin/nats-server";
pub(crate) const ANSWER_LIMIT: Duration = Duration::from_secs(30);
/// A call of the API gets no answer while there is no leader.
const CALL_LIMIT: Duration = Duration::from_secs(2);

struct Node {
    client: ClaimedPort,
    route: ClaimedPort,
    monitor: ClaimedPort,
    process: Option<Child>,
}

/// The servers and their data go with the value.
pub(crate) struct NatsServers {
    nodes: Vec<Node>,
    /// Servers dial the addresses that they hear of each other, which would bypass a relay. So
    /// they advertise this port, where nobody listens.
    dead_end: ClaimedPort,
    folder: TestFolder,
}

impl NatsServers {
    /// Starts no server yet.
    pub(crate) fn new(count: usize, folder: TestFolder) -> Self {
        let node = |_| Node {
            client: ClaimedPort::any(),
            route: ClaimedPort::any(),
            monitor: ClaimedPort::any(),
            process: None,
        };
        Self {
            nodes: (0..count).map(node).collect(),
            dead_end: ClaimedPort::any(),
            folder,
        }
    }

    pub(crate) fn client_address(&self, node: usize) -> SocketAddr {
        self.nodes[node].client.address
    }

    /// Where each server listens for its peers.
    pub(crate) fn route_addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.route.address).collect()
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        let processes = self.nodes.iter().flat_map(|node| &node.process);
        processes.map(Child::id).collect()
    }

    pub(crate) fn data(&self, node: usize) -> PathBuf {
        server::data(self.folder.path(), node)
    }

    fn config(&self, node: usize, route_to: impl Fn(usize) -> SocketAddr) -> Value {
        let own = &self.nodes[node];
        let mut config = json!({
            "server_name": name(node),
            "listen": own.client.address.to_string(),
            "http": own.monitor.address.to_string(),
            "max_payload": 8 << 20,
            "jetstream": { "store_dir": self.data(node) },
        });
        if self.nodes.len() > 1 {
            let peers = (0..self.nodes.len()).filter(|peer| *peer != node);
            let routes = peers.map(|peer| format!("nats://{}", route_to(peer)));
            config["cluster"] = json!({
                "name": "bench",
                "listen": own.route.address.to_string(),
                "advertise": self.dead_end.address.to_string(),
                "routes": routes.collect::<Vec<_>>(),
            });
        }
        config
    }

    /// `route_to` gives the address at which this server dials a peer.
    pub(crate) fn start(&mut self, node: usize, route_to: impl Fn(usize) -> SocketAddr) {
        let config = self.folder.path().join(format!("node-{node}.conf"));
        let text = format!("{:#}\n", self.config(node, route_to));
        fs::write(&config, text).expect("the configuration file");
        let log = server::log(self.folder.path(), node);
        let log = File::options().create(true).append(true).open(log);
        let program = if Path::new(DEBIAN_PROGRAM).exists() {
            DEBIAN_PROGRAM
        } else {
            "nats-server"
        };
        let process = Command::new(program)
            .arg("--config")
            .arg(config)
            .stdin(Stdio::null())
            .stderr(log.expect("a log"))
            .spawn();
        self.nodes[node].process = Some(process.expect("nats-server is installed"));
    }

    pub(crate) fn stop(&mut self, node: usize) {
        if let Some(mut process) = self.nodes[node].process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Creates a stream in files, with a replica on each server. Returns its leader.
    pub(crate) fn create_stream(&self, stream: &str, subjects: &str) -> usize {
        let subject = format!("$JS.API.STREAM.CREATE.{stream}");
        let body = json!({
            "name": stream,
            "subjects": [subjects],
            "storage": "file",
            "num_replicas": self.nodes.len(),
        });
        let body = body.to_string();
        wait_until("a stream", ANSWER_LIMIT, || self.call(&subject, &body));
        match self.nodes.len() {
            1 => 0,
            _ => wait_until("its leader", ANSWER_LIMIT, || self.leader_of(stream)),
        }
    }

    /// The messages that `node` stores; `None` while it does not tell.
    pub(crate) fn stored(&self, node: usize) -> Option<u64> {
        // HTTP/1.0 rules out a chunked answer.
        let request = b"GET /jsz HTTP/1.0\r\n\r\n";
        let answer = web::raw(self.nodes[node].monitor.address, request).ok()?;
        serde_json::from_slice::<Value>(&answer.body).ok()?["messages"].as_u64()
    }

    fn call(&self, subject: &str, body: &str) -> Result<Value, String> {
        let client = NatsClient::connect(self.nodes[0].client.address, CALL_LIMIT);
        let reply = client.and_then(|mut client| client.request(subject, body.as_bytes()));
        reply.map_err(|error| error.to_string())
    }

    /// The leader of a stream, once all other replicas follow it.
    fn leader_of(&self, stream: &str) -> Result<usize, String> {
        let info = self.call(&format!("$JS.API.STREAM.INFO.{stream}"), "")?;
        let group = &info["cluster"];
        let replicas = group["replicas"].as_array().into_iter().flatten();
        let current = replicas.filter(|replica| replica["current"] == true);
        let is_complete = current.count() == self.nodes.len() - 1;
        let leader =
            (0..self.nodes.len()).find(|node| is_complete && group["leader"] == name(*node));
        leader.ok_or_else(|| group.to_string())
    }
}

fn name(node: usize) -> String {
    format!("node-{node}")
}

impl Drop for NatsServers {
    fn drop(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.stop(node));
        if std::thread::panicking() {
            show_logs(self.folder.path());
        }
    }
}
