//! Three nodes that serve every transport, with or without `cluster.front`, and a producer for each
//! transport: the official client with its defaults, which is never replaced.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use iggy::prelude::{IggyClient, StreamClient as _};
use rustix::process::Signal;

use super::balancer::{Backend, Haproxy, Listeners, Relay};
use crate::support::deployment::{Deployment, Listener, Setup};
use crate::support::ledger::Ledger;
use crate::support::messages::Plan;
use crate::support::ports::ClaimedPort;
use crate::support::producers::{Pace, Producers};
use crate::support::sdk::{self, create_topic};
use crate::support::ways::{Entry, Transport};

pub(crate) const STREAM: &str = "s";
pub(crate) const TOPIC: &str = "t";
const NODES: usize = 3;

/// What happens to the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    #[allow(dead_code, reason = "for the measurement of failover")]
    Sigterm,
    Kill,
    Freeze,
}

impl Listeners {
    /// TCP, WebSocket and QUIC.
    pub(crate) fn entries(self) -> [Entry; 3] {
        [
            Entry(Transport::Tcp, self.tcp),
            Entry(Transport::WebSocket, self.websocket),
            Entry(Transport::Quic, self.quic),
        ]
    }
}

pub(crate) struct Site {
    /// First, so that they end before the ports are given up.
    balancers: Option<(Haproxy, Relay)>,
    pub(crate) cluster: Deployment,
    pub(crate) nodes: Vec<Backend>,
    /// Nothing listens there before [`Site::balance`].
    pub(crate) front: Listeners,
    _claims: [ClaimedPort; 3],
}

impl Site {
    /// Starts the nodes with these lines of `[cluster]`, and waits until they are ready.
    pub(crate) fn start(timers: &'static str, has_front: bool) -> Self {
        let mut setup = Setup::new(NODES);
        setup.timers = timers;
        Self::start_from(setup, has_front)
    }

    /// The same with this setup, to which it adds every listener.
    pub(crate) fn start_from(mut setup: Setup, has_front: bool) -> Self {
        setup.listeners = Listener::ALL;
        let mut cluster = Deployment::new(setup);
        let backend = |node| {
            let ports = cluster.ports(node);
            let listeners = Listeners {
                tcp: ports.tcp.address,
                websocket: ports.websocket.address,
                quic: ports.quic.address,
            };
            (listeners, ports.http.address)
        };
        let nodes: Vec<_> = cluster.all().map(backend).collect();
        let claims = [(); 3].map(|()| ClaimedPort::any());
        let front = Listeners {
            tcp: claims[0].address,
            websocket: claims[1].address,
            quic: claims[2].address,
        };
        if has_front {
            // Another host than the front's, so that a test can tell the two apart.
            let advertised = "advertised_address = \"localhost\"\nreplica_id";
            cluster.edit_configs(|text| text.replace("replica_id", advertised));
            cluster.set_all("IGGY_CLUSTER_FRONT_HOST", "127.0.0.1");
            for (name, entry) in ["TCP", "WEBSOCKET", "QUIC"].iter().zip(front.entries()) {
                let variable = format!("IGGY_CLUSTER_FRONT_PORTS_{name}");
                cluster.set_all(&variable, &entry.1.port().to_string());
            }
        }
        cluster.start_all();
        cluster.wait_all_ready();
        cluster.issue_access_token(0);
        Self {
            balancers: None,
            cluster,
            nodes,
            front,
            _claims: claims,
        }
    }

    /// Starts the balancers at the front.
    pub(crate) fn balance(&mut self, haproxy: &Path) {
        let relay = Relay::start(self.front, self.nodes.clone());
        let haproxy = Haproxy::start(haproxy, self.cluster.folder(), self.front, &self.nodes);
        self.balancers = Some((haproxy, relay));
    }

    /// The front if there is a balancer, else the primary.
    pub(crate) fn entries(&mut self) -> [Entry; 3] {
        match self.balancers {
            Some(_) => self.front.entries(),
            None => self.nodes[self.cluster.primary()].0.entries(),
        }
    }

    pub(crate) async fn connect(&self, entry: Entry) -> IggyClient {
        let client = entry.connect_with_defaults_as(&self.cluster.credential);
        client.await.expect("a client")
    }

    /// Creates the topic, and sends to partition `n` over the transport of entry `n`.
    pub(crate) async fn produce(&mut self, patience: Duration) -> Producers {
        let entries = self.entries();
        let client = self.connect(entries[0]).await;
        client.create_stream(STREAM).await.expect("a stream");
        let created = create_topic(&client, STREAM, TOPIC, 3).await;
        created.expect("a topic");
        sdk::end(&client).await;
        let plan = Plan {
            seed: 1,
            payload_max: 100,
        };
        let pace = Pace {
            batch: 1..=1,
            pause: 20..=20,
            patience,
            served: 5,
        };
        let ledger = Arc::new(Ledger::new(plan, 3));
        let root = &self.cluster.credential;
        let producers =
            Producers::start_with_defaults(root, ledger, &entries, (STREAM, TOPIC), pace);
        producers.wait_served("the first sends").await;
        producers
    }

    /// Does not wait for the end of a node that is asked to stop.
    pub(crate) fn hit(&mut self, node: usize, fault: Fault) {
        match fault {
            Fault::Sigterm => self.cluster.signal(node, Signal::TERM),
            Fault::Kill => self.cluster.kill(&[node]),
            Fault::Freeze => self.cluster.signal(node, Signal::STOP),
        }
    }
}
