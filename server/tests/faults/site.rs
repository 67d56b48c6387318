//! A deployment with both topics and their record: what a test does to them step by step, and the
//! checks that it ends with.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::client::Client;
use crate::deployment::{Deployment, Setup};
use crate::load::CONSUMERS;
use crate::record::{Place, Record, TOPICS};
use crate::support::content;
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
    /// Of topics that are created from now on.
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
        let record = Arc::new(Record::new(partitions));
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

    fn served(client: &mut Client, node: usize, place: Place) -> Result<Served, String> {
        let told = |error: RawError| format!("node {node}: {error}");
        let end = client.at(node).read(place, 0).map_err(told)?;
        let offsets = (1..=CONSUMERS).map(|consumer| client.offset(place, consumer));
        let offsets = offsets.collect::<Result<_, _>>().map_err(told)?;
        Ok(Served { end, offsets })
    }

    /// Waits until these nodes serve all that was acknowledged or read before this call.
    pub(crate) fn wait_held(&mut self, nodes: &[usize]) {
        let record = Arc::clone(&self.record);
        for place in record.places() {
            let (end, stored) = record.facts(place, |facts| (facts.end(), facts.stored()));
            for node in nodes.iter().copied() {
                self.wait(&format!("node {node} to hold {place:?}"), |client| {
                    let served = Self::served(client, node, place)?;
                    let has = |(consumer, floor): (&u32, &u64)| {
                        let offset = served.offsets[*consumer as usize - 1];
                        offset.is_some_and(|it| record.covers(place, *consumer, it, *floor))
                    };
                    match served.end >= end && stored.iter().all(has) {
                        true => Ok(()),
                        false => Err(format!("{served:?} lacks {end} and {stored:?}")),
                    }
                });
            }
        }
    }

    /// With all nodes running: waits until they are ready and have lost nothing.
    pub(crate) fn wait_whole(&mut self) {
        let record = Arc::clone(&self.record);
        self.cluster.wait("all nodes to be ready", |cluster| {
            record.assert_kept();
            let ready =
                |node| crate::deployment::success(cluster.get(node, "/health/ready", None)?);
            cluster.all().try_for_each(|node| ready(node).map(drop))
        });
        self.cluster.wait_status(0);
        self.wait_held(&self.cluster.running());
    }

    /// Without load: the same, and until all nodes serve the same.
    pub(crate) fn wait_equal(&mut self) {
        self.wait_whole();
        let nodes = self.cluster.all();
        for place in self.record.places() {
            self.wait(&format!("equal nodes in {place:?}"), |client| {
                let all = nodes.clone().map(|node| Self::served(client, node, place));
                let all = all.collect::<Result<Vec<_>, _>>()?;
                let are_equal = all.iter().all(|served| *served == all[0]);
                are_equal.then_some(()).ok_or_else(|| format!("{all:?}"))
            });
            let missing = self.record.facts(place, |facts| facts.missing());
            assert_eq!(missing, None, "a confirmed retry to {place:?}");
        }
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
