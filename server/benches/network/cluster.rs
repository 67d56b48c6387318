//! What a row needs of the nodes behind a relay, be they Biplane or NATS.

use biplane_wire::batch::{BATCH_HEADER_SIZE, FRAME_HEADER_SIZE};

use crate::relay::Relay;

/// The topic of a row's main load.
pub(crate) const TOPIC: &str = "load";

/// What one send carries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Batch {
    pub(crate) messages: u32,
    pub(crate) payload_bytes: usize,
}

impl Batch {
    pub(crate) const SMALL: Self = Self {
        messages: 1,
        payload_bytes: 100,
    };

    /// Of messages that take 1,000 bytes each on the wire.
    pub(crate) const fn kilobytes(count: u32) -> Self {
        Self {
            messages: count,
            payload_bytes: 1000 - FRAME_HEADER_SIZE,
        }
    }

    /// Its size on the wire.
    pub(crate) fn bytes(self) -> u64 {
        let message = (FRAME_HEADER_SIZE + self.payload_bytes) as u64;
        BATCH_HEADER_SIZE as u64 + u64::from(self.messages) * message
    }
}

/// Why an attempt to send was not acknowledged.
#[derive(Debug)]
pub(crate) enum Setback {
    /// The node did not accept it, and said to try again.
    Refused,
    /// An error, an unknown outcome, a lost connection or no answer.
    Failed(String),
}

/// A client that sends one batch again and again. It does not pass the relay.
pub(crate) trait Producer: Send {
    /// One attempt. After a setback, the next one must be for the same partition.
    fn attempt(&mut self, partition: u32) -> Result<(), Setback>;
}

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

    /// A producer that is connected to the primary.
    fn producer(&self, topic: &str, batch: Batch) -> Box<dyn Producer>;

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
