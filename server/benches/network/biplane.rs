//! Biplane nodes behind the relay, and a producer that shows every refusal.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use biplane_wire::{
    BatchBuilder, Codec as _, ErrorCode, Identifier, Operation, Partitioning, SendMetadata,
};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::{Batch, Cluster, Producer, Setback};
use crate::link::Shape;
use crate::relay::Relay;
use crate::support::deployment::{Deployment, Setup, success};
use crate::support::raw_client::{RawClient, RawError};
use crate::support::web::{self, WebRequest};
use crate::support::{Credential, Random, wait_until};

const STREAM: &str = "network";
const ANSWER_LIMIT: Duration = Duration::from_secs(30);
/// A node that refuses for this long may no longer be the primary.
const REFUSAL_PATIENCE: Duration = Duration::from_secs(1);

pub(crate) struct Biplane {
    nodes: Deployment,
    relay: Relay,
    primary: usize,
    bearer: String,
    partitions: u64,
}

impl Biplane {
    pub(crate) fn launch(
        program: &Path,
        count: usize,
        shape: Shape,
        variables: &[(&str, &str)],
    ) -> Self {
        let mut nodes = Deployment::new(Setup {
            timers: "",
            program: program.to_owned(),
            ..Setup::new(count)
        });
        let acceptor = |node| nodes.ports(node).replica.address;
        let acceptors: Vec<_> = nodes.all().map(acceptor).collect();
        let relay = Relay::start(&acceptors, shape);
        for node in nodes.all() {
            let relayed = |peer| (peer != node).then(|| relay.address(node, peer).port());
            nodes.configure_routed(node, "", relayed);
        }
        // Else a node that returns would meet its two peers seconds apart.
        nodes.set_all("IGGY_MESSAGE_BUS_RECONNECT_PERIOD", "200ms");
        for (variable, value) in variables {
            nodes.set_all(variable, value);
        }
        nodes.start_all();
        nodes.wait_all_ready();
        let bearer = nodes.renew_token(0);
        let primary = nodes.primary();
        nodes.issue_access_token(primary);
        let cluster = Self {
            nodes,
            relay,
            primary,
            bearer,
            partitions: 0,
        };
        cluster.post("/streams", &json!({ "name": STREAM }));
        cluster
    }

    /// Sends one small message to the first partition over HTTP.
    pub(crate) fn write_over_http(&self, topic: &str) {
        let body = json!({
            "partitioning": { "kind": "partition_id", "value": "AAAAAA==" },
            "messages": [{ "payload": "aGVsbG8=" }],
        });
        self.post(&format!("/streams/{STREAM}/topics/{topic}/messages"), &body);
    }

    /// Logs in at the primary with an access token, which costs no password hash.
    pub(crate) fn login(&self) -> RawClient {
        self.nodes.login(self.primary).expect("a login")
    }

    /// The node stands still until the row ends.
    pub(crate) fn freeze(&self, node: usize) {
        self.nodes.signal(node, Signal::STOP);
    }

    /// Whether `biplane status` fails, and says that a link to `node` is slow.
    pub(crate) fn names_as_slow(&self, node: usize) -> bool {
        let output = self.nodes.status(self.primary);
        let text = String::from_utf8_lossy(&output.stdout);
        !output.status.success() && text.contains(&format!("the link to replica {node} "))
    }

    fn post(&self, target: &str, body: &Value) {
        let body = body.to_string();
        let request = WebRequest {
            method: "POST",
            target,
            bearer: Some(&self.bearer),
            content_type: Some("application/json"),
            body: Some(body.as_bytes()),
            ..WebRequest::default()
        };
        let answer = web::send(self.nodes.ports(self.primary).http.address, &request);
        let answer = answer.expect("an answer");
        assert!(answer.status < 300, "POST {target}: {}", answer.text());
    }

    /// The sum of a metric over its labels.
    fn metric(&self, node: usize, name: &str) -> Result<u64, String> {
        let page = success(self.nodes.get_as_root(node, "/metrics")?)?.text();
        let value = |line: &str| {
            let (series, value) = line.rsplit_once(' ')?;
            let is_named = series.split('{').next() == Some(name);
            is_named.then(|| value.parse::<u64>().ok())?
        };
        let sum = page.lines().filter_map(value).reduce(|sum, one| sum + one);
        sum.ok_or_else(|| format!("node {node} has no metric {name}"))
    }
}

impl Cluster for Biplane {
    fn relay(&self) -> &Relay {
        &self.relay
    }

    fn create_topic(&mut self, topic: &str, partitions: u32) {
        let body = json!({
            "name": topic,
            "partitions_count": partitions,
            "compression_algorithm": "none",
            "message_expiry": 0,
            "max_topic_size": 0,
        });
        self.post(&format!("/streams/{STREAM}/topics"), &body);
        self.partitions += u64::from(partitions);
        for node in self.nodes.all() {
            wait_until("the partitions on every node", ANSWER_LIMIT, || {
                let known = self.metric(node, "biplane_partition_groups")?;
                let has_all = known >= self.partitions;
                has_all.then_some(()).ok_or(format!("{known} so far"))
            });
        }
        self.nodes.wait_all_ready();
    }

    fn primary(&self) -> usize {
        self.primary
    }

    fn producer(&self, topic: &str, batch: Batch) -> Box<dyn Producer> {
        let mut random = Random::new(1);
        let mut builder = BatchBuilder::new();
        for id in 1..=batch.messages {
            let payload = random.bytes(batch.payload_bytes);
            let pushed = builder.push(id.into(), 1, &payload, &[]);
            pushed.expect("a message that fits");
        }
        let mut producer = RawProducer {
            addresses: self.nodes.addresses(),
            credential: self.nodes.credential.clone(),
            topic: topic.to_owned(),
            messages: batch.messages,
            batch: builder.finish().expect("a batch"),
            client: None,
            refused_since: None,
        };
        producer.addresses.rotate_left(self.primary);
        producer.client = Some(producer.login().expect("a login"));
        Box::new(producer)
    }

    fn stop(&mut self, node: usize) {
        self.nodes.stop(&[node]);
    }

    fn wipe(&mut self, node: usize) {
        self.nodes.wipe(node);
    }

    fn start(&mut self, node: usize) {
        self.nodes.start(node);
    }

    fn stored(&self, node: usize) -> Option<u64> {
        self.metric(node, "messages").ok()
    }

    fn messages_in(&self, batch: Batch) -> u64 {
        batch.messages.into()
    }

    fn elections(&self, node: usize) -> Option<u64> {
        let count = || self.metric(node, "biplane_view_changes_total");
        Some(wait_until("a node's metrics", ANSWER_LIMIT, count))
    }
}

/// The official client would repeat a refused send without telling.
struct RawProducer {
    /// The first is the node in use.
    addresses: Vec<SocketAddr>,
    credential: Credential,
    topic: String,
    messages: u32,
    batch: Vec<u8>,
    client: Option<RawClient>,
    refused_since: Option<Instant>,
}

impl RawProducer {
    fn login(&self) -> Result<RawClient, RawError> {
        RawClient::login_within(self.addresses[0], &self.credential, ANSWER_LIMIT)
    }

    fn send(&mut self, partition: u32) -> Result<(), RawError> {
        let metadata = SendMetadata {
            stream: Identifier::named(STREAM).expect("a name"),
            topic: Identifier::named(&self.topic).expect("a name"),
            partitioning: Partitioning::PartitionId(partition),
            messages_count: self.messages,
        }
        .encode();
        let length = u32::try_from(metadata.len()).expect("short");
        let body = [&length.to_le_bytes()[..], &metadata, &self.batch].concat();
        let client = match self.client.take() {
            Some(client) => client,
            None => self.login()?,
        };
        let client = self.client.insert(client);
        client.write(Operation::SendMessages, &body)?;
        // Only now, so that the node can tell a retry from a new send.
        client.next_request();
        Ok(())
    }

    fn move_on(&mut self) {
        self.client = None;
        self.refused_since = None;
        self.addresses.rotate_left(1);
    }
}

impl Producer for RawProducer {
    fn attempt(&mut self, partition: u32) -> Result<(), Setback> {
        let Err(error) = self.send(partition) else {
            self.refused_since = None;
            return Ok(());
        };
        let RawError::Status(status) = error else {
            self.move_on();
            return Err(Setback::Failed(error.to_string()));
        };
        let since = self.refused_since.get_or_insert_with(Instant::now);
        if since.elapsed() > REFUSAL_PATIENCE {
            self.move_on();
        }
        if status == ErrorCode::TransientNotAccepted.as_u32() {
            return Err(Setback::Refused);
        }
        Err(Setback::Failed(error.to_string()))
    }
}
