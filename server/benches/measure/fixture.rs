//! The servers of a turn: the nodes of Biplane, NATS or Kafka, on plain or slow links and disks.

pub(crate) mod ceiling;
pub(crate) mod cluster;
pub(crate) mod device;
pub(crate) mod disk;
pub(crate) mod events;
pub(crate) mod files;
pub(crate) mod kafka;
pub(crate) mod kafka_client;
pub(crate) mod light;
pub(crate) mod link;
pub(crate) mod nats;
pub(crate) mod nats_client;
pub(crate) mod official;
mod processes;
pub(crate) mod producer;
mod pump;
pub(crate) mod relay;
pub(crate) mod servers;
pub(crate) mod store;
pub(crate) mod usage;

use std::path::PathBuf;

use crate::load::{Blocking, Load, Pace};
use crate::report::{Report, Target};
use crate::support::deployment::Listener;
use crate::turns::Turn;
use cluster::Cluster;
use disk::Disk;
use link::Shape;
use nats::Nats;
use producer::{Batch, Producers};
use relay::Relay;

pub(crate) const MB: u64 = 1_000_000;
/// The stream of all topics.
pub(crate) const STREAM: &str = "bench";
/// The first topic of a turn.
pub(crate) const TOPIC: &str = "load";
/// The number of producers that write what a row starts from.
const FILLERS: u64 = 16;

/// How the nodes differ from the defaults. NATS takes only `nodes`, `link`, `disk_rate` and
/// `folder`, and Kafka the same without `link`.
pub(crate) struct Setting {
    pub(crate) nodes: usize,
    /// Sections of the configuration.
    pub(crate) sections: String,
    pub(crate) variables: Vec<(String, String)>,
    /// Those beside TCP. The fixture needs HTTP.
    pub(crate) listeners: &'static [Listener],
    /// The nodes reach each other through a relay, whose links start with this shape.
    pub(crate) link: Option<Shape>,
    /// Each node has a disk of so many bytes a second, from [`Cluster::slow_down`] on.
    pub(crate) disk_rate: Option<u64>,
    /// The nodes load the library that [`Cluster::delay_syncs`] needs.
    pub(crate) has_shims: bool,
    /// The parent of the nodes' folders.
    pub(crate) folder: PathBuf,
}

impl Setting {
    pub(crate) fn of(nodes: usize) -> Self {
        Self {
            nodes,
            sections: String::new(),
            variables: Vec::new(),
            listeners: &[Listener::Http],
            link: None,
            disk_rate: None,
            has_shims: false,
            folder: std::env::temp_dir(),
        }
    }

    pub(crate) fn linked(nodes: usize, link: Shape) -> Self {
        Self {
            link: Some(link),
            ..Self::of(nodes)
        }
    }

    /// Mounts a disk at the `data` folder of each node, if the nodes have disks of their own.
    fn mount_disks(&self, data: impl Fn(usize) -> PathBuf) -> Vec<Disk> {
        let nodes = (0..self.nodes).filter(|_| self.disk_rate.is_some());
        nodes.map(data).map(Disk::mount).collect()
    }

    /// Starts the servers whose turn it is.
    pub(crate) fn launch(&self, turn: &Turn<'_>) -> Box<dyn System> {
        if turn.is_of_nats() {
            Box::new(Nats::launch(self, turn.rival_syncs()))
        } else {
            Box::new(Cluster::launch(turn, self))
        }
    }
}

/// How a node goes away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    Stopped,
    Killed,
    /// It is stopped, and loses its data.
    Wiped,
}

/// Running servers, be they Biplane or NATS. They and their data go with the value.
pub(crate) trait System {
    /// Panics unless the setting has a link.
    fn relay(&self) -> &Relay;

    /// Returns when every node has the topic.
    fn create_topic(&mut self, topic: &str, partitions: u32);

    /// The node that led when the topic was created.
    fn primary(&self) -> usize;

    /// The backup to which the primary sends first.
    fn successor(&self) -> usize;

    /// A producer at the primary, which sends request `n` to partition `n % partitions`.
    fn producer(&self, topic: &str, partitions: u32, batch: Batch) -> Blocking;

    fn stop(&mut self, node: usize, exit: Exit);

    fn start(&mut self, node: usize);

    /// The messages that `node` stores; `None` while it does not tell.
    fn stored(&self, node: usize) -> Option<u64>;

    /// How many of those one batch makes.
    fn messages_in(&self, batch: Batch) -> u64;

    /// The sum of Biplane's series with this name and these labels; `None` from NATS.
    fn counter(&self, node: usize, name: &str, labels: &[&str]) -> Option<f64>;

    fn load(&self, topic: &str, producers: Producers) -> Load {
        let connect = |_| self.producer(topic, producers.partitions, producers.batch);
        let clients = (0..producers.count).map(connect).collect();
        Load::start(clients, Pace::Every(producers.interval))
    }

    /// Sends `count` batches to the partitions in turn.
    fn fill(&self, topic: &str, partitions: u32, batch: Batch, count: u64) {
        let connect = |_| self.producer(topic, partitions, batch);
        let mut clients = (0..count.min(FILLERS)).map(connect).collect();
        Load::run(&mut clients, Pace::EAGER, count);
    }
}

/// Counts the elections of all groups from its creation on, at nodes that keep running.
pub(crate) struct Elections(Vec<(usize, f64)>);

impl Elections {
    const SERIES: &str = "biplane_view_changes_total";

    pub(crate) fn watch(system: &dyn System, nodes: impl IntoIterator<Item = usize>) -> Self {
        let count = |node| Some((node, system.counter(node, Self::SERIES, &[])?));
        Self(nodes.into_iter().filter_map(count).collect())
    }

    /// Reports the most that any of the nodes has seen.
    pub(crate) fn report(&self, system: &dyn System) -> Report {
        let seen = |&(node, before): &(usize, f64)| {
            Some(system.counter(node, Self::SERIES, &[])? - before)
        };
        let most = self.0.iter().filter_map(seen).reduce(f64::max);
        Report::default().check("elections", most, Target::ZERO)
    }
}
