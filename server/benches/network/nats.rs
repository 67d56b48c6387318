//! Three NATS servers whose routes pass the relay. A topic is one JetStream stream with three
//! replicas, since the leaders of several would spread over the nodes and use more links. A batch
//! is one message of its size.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::link::Shape;
use crate::nats_client::NatsClient;
use crate::producer::{Batch, Producer, Setback};
use crate::relay::{NODES, Relay, others};
use crate::support::ports::ClaimedPort;
use crate::support::random::Random;
use crate::support::{TestFolder, server, show_logs, wait_until, web};

/// Debian's is not on an ordinary user's path.
const DEBIAN_PROGRAM: &str = "/usr/sbin/nats-server";
const ANSWER_LIMIT: Duration = Duration::from_secs(30);
/// A call of the API gets no answer while there is no leader.
const CALL_LIMIT: Duration = Duration::from_secs(2);

struct Node {
    client: ClaimedPort,
    route: ClaimedPort,
    monitor: ClaimedPort,
    process: Option<Child>,
}

pub(crate) struct Nats {
    nodes: [Node; NODES],
    relay: Relay,
    /// Servers dial the addresses that they hear of each other, which would bypass the relay. So
    /// they advertise this port, where nobody listens.
    dead_end: ClaimedPort,
    leader: usize,
    folder: TestFolder,
}

impl Nats {
    pub(crate) fn launch(shape: Shape) -> Self {
        let nodes: [Node; NODES] = std::array::from_fn(|_| Node {
            client: ClaimedPort::any(),
            route: ClaimedPort::any(),
            monitor: ClaimedPort::any(),
            process: None,
        });
        let mut cluster = Self {
            relay: Relay::start(&nodes.each_ref().map(|node| node.route.address), shape),
            nodes,
            dead_end: ClaimedPort::any(),
            leader: 0,
            folder: TestFolder::new(),
        };
        (0..NODES).for_each(|node| cluster.start(node));
        cluster
    }

    fn data(&self, node: usize) -> PathBuf {
        server::data(self.folder.path(), node)
    }

    fn config(&self, node: usize) -> Value {
        let own = &self.nodes[node];
        let route = |peer| format!("nats://{}", self.relay.address(node, peer));
        json!({
            "server_name": name(node),
            "listen": own.client.address.to_string(),
            "http": own.monitor.address.to_string(),
            "max_payload": 8 << 20,
            "jetstream": { "store_dir": self.data(node) },
            "cluster": {
                "name": "network",
                "listen": own.route.address.to_string(),
                "advertise": self.dead_end.address.to_string(),
                "routes": others(node).map(route).collect::<Vec<_>>(),
            },
        })
    }

    fn call(&self, subject: &str, body: &str) -> Result<Value, String> {
        let client = NatsClient::connect(self.nodes[0].client.address, CALL_LIMIT);
        let reply = client.and_then(|mut client| client.request(subject, body.as_bytes()));
        reply.map_err(|error| error.to_string())
    }

    /// The leader of a stream, once both other replicas follow it.
    fn leader_of(&self, topic: &str) -> Result<usize, String> {
        let info = self.call(&format!("$JS.API.STREAM.INFO.{topic}"), "")?;
        let group = &info["cluster"];
        let replicas = group["replicas"].as_array().into_iter().flatten();
        let current = replicas.filter(|replica| replica["current"] == true);
        let is_complete = current.count() == NODES - 1;
        let leader = (0..NODES).find(|node| is_complete && group["leader"] == name(*node));
        leader.ok_or_else(|| group.to_string())
    }
}

fn name(node: usize) -> String {
    format!("node-{node}")
}

impl Cluster for Nats {
    fn relay(&self) -> &Relay {
        &self.relay
    }

    fn create_topic(&mut self, topic: &str, _partitions: u32) {
        let subject = format!("$JS.API.STREAM.CREATE.{topic}");
        let stream = json!({
            "name": topic,
            "subjects": [topic],
            "storage": "file",
            "num_replicas": NODES,
        });
        let stream = stream.to_string();
        wait_until("a stream", ANSWER_LIMIT, || self.call(&subject, &stream));
        self.leader = wait_until("its leader", ANSWER_LIMIT, || self.leader_of(topic));
    }

    fn primary(&self) -> usize {
        self.leader
    }

    fn producer(&self, topic: &str, batch: Batch) -> Box<dyn Producer> {
        let address = self.nodes[self.leader].client.address;
        Box::new(Publisher {
            address,
            subject: topic.to_owned(),
            payload: Random::new(1).bytes(batch.bytes() as usize),
            client: Some(NatsClient::connect(address, ANSWER_LIMIT).expect("a connection")),
        })
    }

    fn stop(&mut self, node: usize) {
        if let Some(mut process) = self.nodes[node].process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    fn wipe(&mut self, node: usize) {
        fs::remove_dir_all(self.data(node)).expect("the data folder can be removed");
    }

    fn start(&mut self, node: usize) {
        let config = self.folder.path().join(format!("node-{node}.conf"));
        let text = format!("{:#}\n", self.config(node));
        fs::write(&config, text).expect("the configuration file");
        let log = server::log(self.folder.path(), node);
        let log = File::options().create(true).append(true).open(log);
        let program = match Path::new(DEBIAN_PROGRAM).exists() {
            true => DEBIAN_PROGRAM,
            false => "nats-server",
        };
        let process = Command::new(program)
            .arg("--config")
            .arg(config)
            .stdin(Stdio::null())
            .stderr(log.expect("a log"))
            .spawn();
        self.nodes[node].process = Some(process.expect("nats-server is installed"));
    }

    fn stored(&self, node: usize) -> Option<u64> {
        // HTTP/1.0 rules out a chunked answer.
        let request = b"GET /jsz HTTP/1.0\r\n\r\n";
        let answer = web::raw(self.nodes[node].monitor.address, request).ok()?;
        serde_json::from_slice::<Value>(&answer.body).ok()?["messages"].as_u64()
    }

    fn messages_in(&self, _batch: Batch) -> u64 {
        1
    }

    fn elections(&self, _node: usize) -> Option<u64> {
        None
    }
}

impl Drop for Nats {
    fn drop(&mut self) {
        (0..NODES).for_each(|node| self.stop(node));
        if std::thread::panicking() {
            show_logs(self.folder.path());
        }
    }
}

struct Publisher {
    address: SocketAddr,
    subject: String,
    payload: Vec<u8>,
    client: Option<NatsClient>,
}

impl Publisher {
    fn publish(&mut self) -> io::Result<()> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => NatsClient::connect(self.address, ANSWER_LIMIT)?,
        };
        client.request(&self.subject, &self.payload)?;
        self.client = Some(client);
        Ok(())
    }
}

impl Producer for Publisher {
    fn attempt(&mut self, _partition: u32) -> Result<(), Setback> {
        let published = self.publish();
        published.map_err(|error| Setback::Failed(error.to_string()))
    }
}
