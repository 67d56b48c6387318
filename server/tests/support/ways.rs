//! One test of the official client over each transport, on one node and on three.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::thread;

use iggy::prelude::{Client as _, IggyClient, IggyError};

use super::cluster::{Cluster, NODES};
use super::{Credential, PASSWORD, USER, sdk};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Tcp,
    WebSocket,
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

    /// The same with every other setting at its default, as tests of failover need it.
    pub(crate) async fn connect_with_defaults(self) -> Result<IggyClient, IggyError> {
        self.connect_with_defaults_as(&Credential::Password).await
    }

    pub(crate) async fn connect_with_defaults_as(
        self,
        credential: &Credential,
    ) -> Result<IggyClient, IggyError> {
        let Self(transport, address) = self;
        let login = match credential {
            Credential::Password => format!("{USER}:{PASSWORD}"),
            Credential::Token(token) => token.clone(),
        };
        let scheme = match transport {
            Transport::Tcp => "iggy+tcp",
            Transport::WebSocket => "iggy+ws",
            Transport::Quic => "iggy+quic",
        };
        let text = format!("{scheme}://{login}@{address}");
        let client = IggyClient::from_connection_string(&text)?;
        client.connect().await?;
        Ok(client)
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

/// Runs `case` on a cluster of each way.
pub(crate) fn each(ways: &[Way], case: impl AsyncFn(Cluster) + Sync) {
    side_by_side(ways, async |way| {
        case(Cluster::serving_for(*way, "")).await;
    });
}

/// Runs all cases at once, since they mostly wait for timers.
pub(crate) fn side_by_side<T: Debug + Sync>(cases: &[T], run: impl AsyncFn(&T) + Sync) {
    let run = &run;
    thread::scope(|scope| {
        for case in cases {
            let run = move || {
                let mut runtime = tokio::runtime::Builder::new_multi_thread();
                let runtime = runtime.worker_threads(2).enable_all().build();
                runtime.expect("a runtime").block_on(run(case));
            };
            let named = thread::Builder::new().name(format!("{case:?}"));
            named.spawn_scoped(scope, run).expect("a thread");
        }
    });
}
