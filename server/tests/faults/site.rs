//! A deployment with both topics and their record: what a test does to them step by step, and the
//! checks that it ends with.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::client::Client;
use super::record::{Facts, Record, TOPICS, TopicPartition};
use crate::support::content;
use crate::support::deployment::{Deployment, Setup, success};
use crate::support::raw_client::RawError;

/// The smallest that a topic may have.
const SEGMENT_SIZE: u64 = 1 << 20;
const ANSWER_LIMIT: Duration = Duration::from_secs(3);

/// Prints a step with the time of day, as the nodes log it.
pub(crate) fn trace(what: std::fmt::Arguments<'_>) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.unwrap_or_default();
    let (seconds, millis) = (now.as_secs(), now.subsec_millis());
    let (hour, minute, second) = (seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60);
    println!("{hour:02}:{minute:02}:{second:02}.{millis:03} {what}");
}

/// What a node serves of one partition. The record has compared the messages.
#[derive(Debug, PartialEq, Eq)]
struct Served {
    end: u64,
    offsets: Vec<Option<u64>>,
}

pub(crate) struct Site {
    pub(crate) cluster: Deployment,
    pub(crate) record: Arc<Record>,
    pub(crate) client: Client,
    /// The segment size of topics that are created from now on.
    pub(crate) segment_size: u64,
}

impl Site {
    /// Nodes that are ready, with the stream and without topics.
    pub(crate) fn bare(setup: Setup, variables: &[(&str, &str)], partitions: u32) -> Self {
        let mut cluster = Deployment::new(setup);
        for (variable, value) in variables {
            cluster.set_all(variable, value);
        }
        cluster.start_all();
        Self::adopt(cluster, partitions)
    }

    /// The same on nodes that have been started.
    pub(crate) fn adopt(mut cluster: Deployment, partitions: u32) -> Self {
        cluster.wait_all_ready();
        cluster.issue_access_token(0);
        let record = Arc::new(Record::new(partitions, cluster.outages.clone()));
        let mut site = Self {
            client: Client::new(&cluster, &record, ANSWER_LIMIT),
            cluster,
            record,
            segment_size: SEGMENT_SIZE,
        };
        site.until("the stream", Client::create_stream);
        site
    }

    /// The same with both topics, of one partition each.
    pub(crate) fn start(setup: Setup, variables: &[(&str, &str)]) -> Self {
        let mut site = Self::bare(setup, variables, 1);
        site.create_topics();
        site
    }

    pub(crate) fn create_topics(&mut self) {
        for topic in TOPICS {
            let size = self.segment_size;
            self.until("a topic", |client| client.create_topic(topic, size));
        }
    }

    /// Repeats a call until it succeeds.
    pub(crate) fn until<T>(
        &mut self,
        what: &str,
        mut call: impl FnMut(&mut Client) -> Result<T, RawError>,
    ) -> T {
        self.wait(what, |client| call(client).map_err(|it| it.to_string()))
    }

    fn wait<T>(
        &mut self,
        what: &str,
        mut probe: impl FnMut(&mut Client) -> Result<T, String>,
    ) -> T {
        self.cluster.wait(what, |_| {
            let result = probe(&mut self.client);
            self.record.assert_kept();
            result
        })
    }

    /// Sends so many small messages to every partition.
    pub(crate) fn write(&mut self, count: u64) {
        for place in self.record.places() {
            for _ in 0..count {
                let what = format!("a write to {place:?}");
                self.until(&what, |client| client.send(place, 100, None));
            }
        }
    }

    /// Stores the offset of consumer 1 in every partition.
    pub(crate) fn store(&mut self, offset: u64) {
        for place in self.record.places() {
            self.until("a store", |client| client.store(place, 1, |_| Some(offset)));
        }
    }

    pub(crate) fn purge(&mut self, topic: &str) {
        self.record.begin_reset(topic);
        self.until("a purge", |client| client.purge_topic(topic));
        self.record.end_reset(topic);
    }

    /// What each of these nodes serves, if none lacks anything that is known by now.
    fn served(
        (client, record): (&mut Client, &Record),
        nodes: &[usize],
        place: TopicPartition,
    ) -> Result<Vec<Served>, String> {
        let known_end = record.end(place);
        let stored = record.facts(place, Facts::stored);
        let consumers = record.facts(place, Facts::last_consumer);
        let serve = |node: &usize| {
            let told = |error: RawError| format!("node {node}: {error}");
            let end = client.at(*node).read(place, 0).map_err(told)?;
            if end < known_end {
                return Err(format!("node {node} has {end} of {known_end} messages"));
            }
            let offsets = (1..=consumers).map(|consumer| client.offset(place, consumer));
            let offsets: Vec<_> = offsets.collect::<Result<_, _>>().map_err(told)?;
            for (consumer, floor) in &stored {
                let offset = offsets[*consumer as usize - 1];
                if !offset.is_some_and(|it| record.covers(place, *consumer, it, *floor)) {
                    let has = format!("node {node} has {offset:?}");
                    return Err(format!("consumer {consumer} has stored {floor}, {has}"));
                }
            }
            Ok(Served { end, offsets })
        };
        nodes.iter().map(serve).collect()
    }

    /// Without load: waits until these nodes serve the same, and all that was acknowledged or read.
    pub(crate) fn wait_held(&mut self, nodes: &[usize]) {
        let record = Arc::clone(&self.record);
        for place in record.places() {
            self.wait(&format!("nodes {nodes:?} to hold {place:?}"), |client| {
                let all = Self::served((client, &record), nodes, place)?;
                let are_equal = all.iter().all(|served| *served == all[0]);
                are_equal.then_some(()).ok_or_else(|| format!("{all:?}"))
            });
            record.assert_acknowledged_were_read(place);
        }
    }

    /// Waits until all nodes are ready.
    pub(crate) fn wait_ready(&mut self) {
        self.cluster.wait("all nodes to be ready", |cluster| {
            self.record.assert_kept();
            let ready = |node| success(cluster.get(node, "/health/ready", None)?).map(drop);
            cluster.all().try_for_each(ready)
        });
    }

    /// Without load: waits until all nodes are ready and equal, and have lost nothing.
    pub(crate) fn wait_equal(&mut self) {
        self.wait_ready();
        self.cluster.wait_status(0);
        self.wait_held(&self.cluster.running());
    }

    /// The nodes become equal without the help of a write, take writes, and stop with equal files.
    pub(crate) fn finish(mut self) {
        self.wait_equal();
        self.write(1);
        self.wait_equal();
        self.cluster.stop_all();
        let first = content::in_use(&self.cluster.data(0));
        for node in self.cluster.all().skip(1) {
            let files = content::in_use(&self.cluster.data(node));
            assert_eq!(files, first, "files of node {node} and node 0");
        }
    }
}
