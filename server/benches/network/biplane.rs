//! Biplane nodes behind the relay.

use std::path::Path;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::link::Shape;
use crate::producer::{ANSWER_LIMIT, Batch, Producer, RawProducer, STREAM};
use crate::relay::Relay;
use crate::support::deployment::{Deployment, Setup, success};
use crate::support::raw_client::RawClient;
use crate::support::wait_until;
use crate::support::web::{self, WebRequest};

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
        self.metric_with(node, name, &[])
    }

    /// The sum of a metric over the series that have all these labels.
    fn metric_with(&self, node: usize, name: &str, labels: &[&str]) -> Result<u64, String> {
        let page = success(self.nodes.get_as_root(node, "/metrics")?)?.text();
        let value = |line: &str| {
            let (series, value) = line.rsplit_once(' ')?;
            let is_named = series.split('{').next() == Some(name);
            let has_labels = labels.iter().all(|label| series.contains(label));
            (is_named && has_labels).then(|| value.parse::<u64>().ok())?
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
        let producer = RawProducer::connect(&self.nodes, self.primary, topic, batch);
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

    fn repair_bytes(&self) -> Option<u64> {
        let sent = |node, traffic| {
            let labels = [r#"direction="sent""#, traffic];
            let bytes = || self.metric_with(node, "biplane_link_bytes_total", &labels);
            wait_until("a node's metrics", ANSWER_LIMIT, bytes)
        };
        let of_node = |node| sent(node, r#"traffic="repair""#);
        Some(self.nodes.all().map(of_node).sum())
    }
}
