//! The nodes of a row, their disks, and the steps that rows share.

use std::path::Path;
use std::thread;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::disk::Disk;
use crate::files;
use crate::load::{Load, Producers};
use crate::producer::{ANSWER_LIMIT, Batch, Producer as _, RawProducer, STREAM};
use crate::support::deployment::{Deployment, QUICK_REDIAL, Setup, memory_of, success};
use crate::support::raw_client::RawClient;
use crate::support::wait_until;
use crate::support::web::{self, WebRequest};

/// The first topic of every row.
pub(crate) const TOPIC: &str = "old";
/// What history consists of.
pub(crate) const BATCH: Batch = Batch {
    messages: 10,
    payload_bytes: 10_000,
};
pub(crate) const NO_SCRUB: &str = "[partition]\nscrub_rate = \"0 B\"\n";
pub(crate) const QUICK_CLEANER: &str = "[data_maintenance.messages]\ninterval = \"1 s\"\n";
/// The deadline of every wait.
pub(crate) const PATIENCE: Duration = Duration::from_secs(600);
const FILLERS: u64 = 16;

#[derive(Clone, Copy)]
pub(crate) enum Disks {
    /// Folders in `TMPDIR`.
    Plain,
    /// Bytes per second, from [`Cluster::slow_down`] on.
    Slow(u64),
}

pub(crate) struct Cluster {
    /// Dropped before the folder in which they are mounted.
    pub(crate) disks: Vec<Disk>,
    pub(crate) nodes: Deployment,
    /// At the last [`Self::settle`].
    pub(crate) primary: usize,
    kind: Disks,
    bearer: String,
    partitions: u64,
}

impl Cluster {
    pub(crate) fn launch(program: &Path, count: usize, kind: Disks, sections: &str) -> Self {
        let nodes = Deployment::new(Setup {
            timers: "",
            sections: format!("{QUICK_REDIAL}{sections}"),
            program: program.to_owned(),
            patience: PATIENCE,
            ..Setup::new(count)
        });
        let slow = nodes.all().filter(|_| matches!(kind, Disks::Slow(_)));
        let mut cluster = Self {
            disks: slow.map(|node| Disk::mount(nodes.data(node))).collect(),
            nodes,
            primary: 0,
            kind,
            bearer: String::new(),
            partitions: 0,
        };
        cluster.start_all();
        cluster.nodes.issue_access_token(cluster.primary);
        cluster.ask("POST", "/streams", &json!({ "name": STREAM }));
        cluster
    }

    pub(crate) fn start_all(&mut self) {
        self.nodes.start_all();
        self.nodes.wait_all_ready();
        self.bearer = self.nodes.renew_token(0);
        self.settle();
    }

    /// Leaves no message in the nodes' memory.
    pub(crate) fn restart(&mut self) {
        self.nodes.stop_all();
        self.start_all();
    }

    /// Waits until the running nodes are ready and hold equally many messages.
    pub(crate) fn settle(&mut self) {
        self.nodes.wait_all_ready();
        wait_until("equal nodes", PATIENCE, || self.are_equal());
        self.primary = self.nodes.primary();
    }

    /// After a start, partitions still move to the metadata primary by elections.
    pub(crate) fn wait_gathered(&self) {
        wait_until("one primary of all groups", PATIENCE, || {
            let elsewhere = self.metric(self.primary, "biplane_partition_groups_led_elsewhere")?;
            (elsewhere == 0)
                .then_some(())
                .ok_or(format!("{elsewhere} are led elsewhere"))
        });
    }

    pub(crate) fn are_equal(&self) -> Result<(), String> {
        let running = self.nodes.running().into_iter();
        let counts = running.map(|node| self.metric(node, "messages"));
        let counts = counts.collect::<Result<Vec<_>, _>>()?;
        let are_equal = counts.iter().all(|count| *count == counts[0]);
        are_equal
            .then_some(())
            .ok_or(format!("{counts:?} messages"))
    }

    /// The primary's successor.
    pub(crate) fn backup(&self) -> usize {
        (self.primary + 1) % self.nodes.len()
    }

    /// Empties the page cache of the nodes' files, and gives slow disks their rate.
    pub(crate) fn slow_down(&self) {
        for node in self.nodes.all() {
            files::make_cold(&self.nodes.data(node));
            if let Disks::Slow(rate) = self.kind {
                self.disks[node].limit(rate).expect("the disk runs");
            }
        }
    }

    /// `settings` replace those of a topic without limits.
    pub(crate) fn create_topic(&mut self, topic: &str, partitions: u32, settings: &Value) {
        let mut body = json!({
            "name": topic,
            "partitions_count": partitions,
            "compression_algorithm": "none",
            "message_expiry": 0,
            "max_topic_size": 0,
        });
        for (key, value) in settings.as_object().into_iter().flatten() {
            body[key] = value.clone();
        }
        self.ask("POST", &format!("/streams/{STREAM}/topics"), &body);
        self.partitions += u64::from(partitions);
        for node in self.nodes.all() {
            self.wait_metric(node, "biplane_partition_groups", self.partitions);
        }
        self.nodes.wait_all_ready();
    }

    pub(crate) fn ask(&self, method: &str, target: &str, body: &Value) {
        let body = body.to_string();
        let request = WebRequest {
            method,
            target,
            bearer: Some(&self.bearer),
            content_type: Some("application/json"),
            body: Some(body.as_bytes()),
            ..WebRequest::default()
        };
        let answer = web::send(self.nodes.ports(self.primary).http.address, &request);
        let answer = answer.expect("an answer");
        assert!(answer.status < 300, "{method} {target}: {}", answer.text());
    }

    pub(crate) fn producer(&self, topic: &str, batch: Batch) -> RawProducer {
        RawProducer::connect(&self.nodes, self.primary, topic, batch)
    }

    pub(crate) fn load(&self, producers: Producers) -> Load {
        Load::start(producers, || {
            Box::new(self.producer(TOPIC, producers.batch))
        })
    }

    pub(crate) fn client(&mut self) -> RawClient {
        let client = self.nodes.raw(self.primary);
        client.set_patience(ANSWER_LIMIT);
        client
    }

    /// Adds `bytes` of history, and at least one batch to each partition.
    pub(crate) fn fill(&mut self, topic: &str, partitions: u32, bytes: u64) {
        let count = bytes.div_ceil(BATCH.bytes()).max(partitions.into());
        self.send(topic, partitions, BATCH, count);
    }

    /// Sends `count` batches to the partitions in turn, and waits until the nodes have them.
    pub(crate) fn send(&mut self, topic: &str, partitions: u32, batch: Batch, count: u64) {
        thread::scope(|scope| {
            for first in 0..FILLERS {
                let mut producer = self.producer(topic, batch);
                scope.spawn(move || {
                    for turn in (first..count).step_by(FILLERS as usize) {
                        deliver(&mut producer, (turn % u64::from(partitions)) as u32);
                    }
                });
            }
        });
        self.settle();
    }

    /// The sum of a metric over its labels.
    pub(crate) fn metric(&self, node: usize, name: &str) -> Result<u64, String> {
        let page = success(self.nodes.get_as_root(node, "/metrics")?)?.text();
        let value = |line: &str| {
            let (series, value) = line.rsplit_once(' ')?;
            let is_named = series.split('{').next() == Some(name);
            is_named.then(|| value.parse::<u64>().ok())?
        };
        let sum = page.lines().filter_map(value).reduce(|sum, one| sum + one);
        sum.ok_or_else(|| format!("node {node} has no metric {name}"))
    }

    /// The metric, once it has reached `least`.
    pub(crate) fn wait_metric(&self, node: usize, name: &str, least: u64) -> u64 {
        wait_until(name, PATIENCE, || match self.metric(node, name)? {
            value if value >= least => Ok(value),
            value => Err(format!("{value} of {least}")),
        })
    }

    /// Those of all groups that the primary has seen since its start.
    pub(crate) fn elections(&self) -> u64 {
        self.wait_metric(self.primary, "biplane_view_changes_total", 0)
    }

    pub(crate) fn processes(&self) -> impl Iterator<Item = u32> {
        let running = self.nodes.running().into_iter();
        running.map(|node| self.nodes.process_id(node))
    }

    /// Returns the peak memory of the largest running node.
    pub(crate) fn peak_memory(&self) -> u64 {
        let running = self.nodes.running().into_iter();
        let peaks = running.map(|node| memory_of(self.nodes.pid(node)).1);
        peaks.max().unwrap_or(0)
    }
}

impl Drop for Cluster {
    /// A disk waits for the node that uses it.
    fn drop(&mut self) {
        for disk in &self.disks {
            let _ = disk.limit(0);
        }
        for node in self.nodes.running() {
            self.nodes.signal(node, Signal::KILL);
        }
    }
}

/// Repeats one send until it is acknowledged.
pub(crate) fn deliver(producer: &mut RawProducer, partition: u32) {
    wait_until("an acknowledgement", PATIENCE, || {
        let outcome = producer.attempt(partition);
        outcome.map_err(|setback| format!("{setback:?}"))
    });
}
