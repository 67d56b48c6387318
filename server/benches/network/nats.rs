//! Three NATS servers whose routes pass the relay. A topic is one JetStream stream with three
//! replicas, since the leaders of several would spread over the nodes and use more links. A batch
//! is one message of its size.

use std::fs;
use std::io;
use std::net::SocketAddr;

use crate::cluster::Cluster;
use crate::link::Shape;
use crate::nats_client::NatsClient;
use crate::nats_servers::{ANSWER_LIMIT, NatsServers};
use crate::producer::{Batch, Producer, Setback};
use crate::relay::{NODES, Relay};
use crate::support::TestFolder;
use crate::support::random::Random;

pub(crate) struct Nats {
    servers: NatsServers,
    relay: Relay,
    leader: usize,
}

impl Nats {
    pub(crate) fn launch(shape: Shape) -> Self {
        let servers = NatsServers::new(NODES, TestFolder::new());
        let mut cluster = Self {
            relay: Relay::start(&servers.route_addresses(), shape),
            servers,
            leader: 0,
        };
        (0..NODES).for_each(|node| cluster.start(node));
        cluster
    }
}

impl Cluster for Nats {
    fn relay(&self) -> &Relay {
        &self.relay
    }

    fn create_topic(&mut self, topic: &str, _partitions: u32) {
        self.leader = self.servers.create_stream(topic, topic);
    }

    fn primary(&self) -> usize {
        self.leader
    }

    fn producer(&self, topic: &str, batch: Batch) -> Box<dyn Producer> {
        let address = self.servers.client_address(self.leader);
        Box::new(Publisher {
            address,
            subject: topic.to_owned(),
            payload: Random::new(1).bytes(batch.bytes() as usize),
            client: Some(NatsClient::connect(address, ANSWER_LIMIT).expect("a connection")),
        })
    }

    fn stop(&mut self, node: usize) {
        self.servers.stop(node);
    }

    fn wipe(&mut self, node: usize) {
        fs::remove_dir_all(self.servers.data(node)).expect("the data folder can be removed");
    }

    fn start(&mut self, node: usize) {
        self.servers
            .start(node, |peer| self.relay.address(node, peer));
    }

    fn stored(&self, node: usize) -> Option<u64> {
        self.servers.stored(node)
    }

    fn messages_in(&self, _batch: Batch) -> u64 {
        1
    }

    fn elections(&self, _node: usize) -> Option<u64> {
        None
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
