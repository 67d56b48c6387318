//! What a row needs of the nodes behind a relay, be they Biplane or NATS.

use crate::load::{Load, Producers};
use crate::producer::{Batch, Producer};
use crate::relay::Relay;

/// The topic of a row's main load.
pub(crate) const TOPIC: &str = "load";

/// Running nodes. They and their data go with the value.
pub(crate) trait Cluster {
    fn relay(&self) -> &Relay;

    /// Returns when every node has the topic.
    fn create_topic(&mut self, topic: &str, partitions: u32);

    /// The node that led when the topic was created.
    fn primary(&self) -> usize;

    /// The backup behind the primary in the chain.
    fn successor(&self) -> usize {
        (self.primary() + 1) % self.relay().nodes
    }

    /// A producer that is connected to the primary. It does not pass the relay.
    fn producer(&self, topic: &str, batch: Batch) -> Box<dyn Producer>;

    fn load(&self, topic: &str, producers: Producers) -> Load {
        Load::start(producers, || self.producer(topic, producers.batch))
    }

    fn stop(&mut self, node: usize);

    /// Deletes the data of a node that is stopped.
    fn wipe(&mut self, node: usize);

    fn start(&mut self, node: usize);

    /// The messages that `node` stores; `None` while it does not tell.
    fn stored(&self, node: usize) -> Option<u64>;

    /// How many of those one batch makes.
    fn messages_in(&self, batch: Batch) -> u64;

    /// The elections that `node` has seen, of all groups; `None` if the system does not count them.
    fn elections(&self, node: usize) -> Option<u64>;

    /// What all nodes have sent as repair; `None` if the system does not tell.
    fn repair_bytes(&self) -> Option<u64> {
        None
    }
}

/// Counts elections from its creation on, at nodes that keep running.
pub(crate) struct Elections(Vec<(usize, Option<u64>)>);

impl Elections {
    pub(crate) fn watch(cluster: &dyn Cluster, nodes: impl Iterator<Item = usize>) -> Self {
        Self(nodes.map(|node| (node, cluster.elections(node))).collect())
    }

    /// The most that any of the nodes has seen.
    pub(crate) fn count(&self, cluster: &dyn Cluster) -> Option<u64> {
        let seen =
            |&(node, before): &(usize, Option<u64>)| Some(cluster.elections(node)? - before?);
        self.0.iter().filter_map(seen).max()
    }
}
