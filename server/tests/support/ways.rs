//! One test of the official client over each transport, on one node and on three.

use std::net::SocketAddr;
use std::thread;

use iggy::prelude::{IggyClient, IggyError};

use super::cluster::{Cluster, NODES};
use super::{PASSWORD, Turn, USER, sdk, turn};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Tcp,
    Quic,
}

/// Where a client connects.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry(pub(crate) Transport, pub(crate) SocketAddr);

impl Entry {
    /// A client that logs in as root by itself and is connected.
    pub(crate) async fn connect(self) -> Result<IggyClient, IggyError> {
        self.connect_as(USER, PASSWORD).await
    }

    pub(crate) async fn connect_as(
        self,
        user: &str,
        password: &str,
    ) -> Result<IggyClient, IggyError> {
        sdk::connect_with(self, sdk::password(user, password)).await
    }
}

/// The transport of a cluster's clients, and the number of its nodes.
pub(crate) type Way = (Transport, usize);

/// For tests that need backups.
pub(crate) const REPLICATED: &[Way] = &[(Transport::Tcp, NODES), (Transport::Quic, NODES)];
pub(crate) const ALL: &[Way] = &[REPLICATED[0], REPLICATED[1], (Transport::Quic, 1)];

/// Runs `case` on a cluster of each way. They run at once, since they mostly wait for timers.
pub(crate) fn each(ways: &[Way], case: impl AsyncFn(Cluster) + Sync) {
    let (_turn, case) = (turn(), &case);
    thread::scope(|scope| {
        for way in ways {
            let run = move || {
                let mut runtime = tokio::runtime::Builder::new_multi_thread();
                let runtime = runtime.worker_threads(2).enable_all().build();
                let cluster = Cluster::start_for(Turn::Borrowed, *way);
                runtime.expect("a runtime").block_on(case(cluster));
            };
            let named = thread::Builder::new().name(format!("{way:?}"));
            named.spawn_scoped(scope, run).expect("a thread");
        }
    });
}
