//! The HTTP interface (chapter 08): REST for clients and browsers, metrics, and the cluster page.
//!
//! ```text
//!   socket ─► listener ─► route ─► bearer ─► body ─► handler ─► wire request ─► node
//!                           │                  │                                 │
//!                           └ 404, 405, CORS   └ forwarded by a follower         │
//!   socket ◄──────────────── JSON ◄── wire reply ◄──────────────────────────────┘
//! ```
//!
//! A handler translates its request into one of the client protocol, which the core serves like
//! those of TCP connections, with the same checks and permissions.
//!
//! This module decides what a TCP client would decide for itself, or does not need: whether a
//! bearer token is valid, which session a write uses, to which node a request is forwarded, when a
//! write is retried, and which HTTP status an answer gets. The simulator does not run this code.
//!
//! Memory is bounded by the number of connections, the number of requests in flight, and the
//! largest body, which is only read once its sender is known.

mod answer;
mod ask;
mod audit;
mod authenticate;
mod beside_iggy;
mod call;
mod context;
mod cors;
mod forward;
mod handlers;
mod ingest;
mod issuers;
mod jwt;
mod listener;
mod metrics;
mod mismatch;
mod nodes;
mod offload;
mod page;
mod peer;
mod permissions;
mod places;
mod produce;
mod route;
mod sessions;
mod shapes;
mod sizes;
mod statuses;
mod trace;
mod ui;
mod writes;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use biplane_metadata_plane::options::Durability;

use crate::config::{Http, Identity, WebSettings};
use crate::core::ConnectionId;
use crate::driver::connection::ClientEvent;
use crate::driver::limits::Share;
use crate::driver::net::origins::Origins;
use crate::driver::net::tls::HttpTlsFiles;
use crate::driver::os::mailbox::Post;
use crate::driver::queries::question::Status;
use crate::driver::threads::bulk::BulkThread;

/// Connections without a socket are numbered from here, far above the others.
const FIRST_CONNECTION: ConnectionId = 1 << 62;

pub(crate) use handlers::check_topic_option;
pub(crate) use jwt::Tokens;
pub(crate) use listener::{HEAD_MAX, HttpListener};
pub(crate) use nodes::{ClientPort, NodeEntry, NodeList};
pub(crate) use peer::{Opening, PeerOutcome, PeerRequest, Peers};
pub(crate) use permissions::PermissionsJson;

/// What every request of the listener shares.
pub(crate) struct Web {
    config: Http,
    origins: Origins,
    identity: Arc<Identity>,
    tokens: Tokens,
    issuers: issuers::Issuers,
    ui: Option<ui::Folder>,
    status: Arc<Status>,
    events: Post<ClientEvent>,
    limits: Arc<crate::driver::limits::Limits>,
    message_size_max: u32,
    default_durability: Durability,
    client_port: ClientPort,
    sessions: sessions::Sessions,
    peers: peer::Peers,
    roster: Vec<crate::driver::net::hosts::Peer>,
    /// Number of the last connection without a socket.
    last_connection: AtomicU64,
    /// Requests seen.
    requests: AtomicU64,
    /// Ingested messages for which a key was asked, and none found.
    ingested_without_key: AtomicU64,
    /// Partition writes in flight.
    partition_writes: Arc<Share>,
    /// Requests being forwarded to other nodes.
    forwards_in_flight: places::Places,
    /// Requests of known callers in progress.
    in_progress: places::Places,
    bulk: BulkThread,
}

impl Web {
    fn next_connection(&self) -> ConnectionId {
        1 + self
            .last_connection
            .fetch_add(1, std::sync::atomic::Ordering::Relaxed)
    }

    /// Whether backups may forward requests, which needs the nodes to accept each other's tokens.
    fn forwards(&self) -> bool {
        self.identity.clustered && self.tokens.cluster_wide
    }
}

/// What a listener is started with.
pub(crate) struct WebSetup {
    /// The section of the configuration.
    pub(crate) config: Http,
    /// The keys of that section that `Http` does not hold.
    pub(crate) settings: WebSettings,
    /// The web pages that may read answers.
    pub(crate) origins: Origins,
    /// Who this node is.
    pub(crate) identity: Arc<Identity>,
    /// Where the other nodes are.
    pub(crate) roster: Vec<crate::driver::net::hosts::Peer>,
    /// Tokens.
    pub(crate) tokens: Tokens,
    /// The node's status, which the listener reads without asking the loop.
    pub(crate) status: Arc<Status>,
    /// The channel to the node's loop.
    pub(crate) events: Post<ClientEvent>,
    /// The limits on the clients' connections and memory.
    pub(crate) limits: Arc<crate::driver::limits::Limits>,
    /// Largest frame.
    pub(crate) message_size_max: u32,
    /// `partition.default_durability`.
    pub(crate) default_durability: Durability,
    /// The TCP listener.
    pub(crate) client_port: ClientPort,
    /// Sessions in the client table of the cluster.
    pub(crate) client_table_max: usize,
    /// TLS, when it is on.
    pub(crate) tls: Option<HttpTlsFiles>,
    /// The executor for large requests.
    pub(crate) bulk: BulkThread,
}

impl Web {
    fn new(setup: WebSetup) -> Self {
        Self {
            issuers: issuers::Issuers::new(&setup.settings, setup.config.jwt.clock_skew.0),
            ui: setup.settings.ui_folder.map(ui::Folder::new),
            sessions: sessions::Sessions::new(setup.client_table_max / 2),
            in_progress: places::Places::new(setup.limits.http.busy_max()),
            bulk: setup.bulk,
            config: setup.config,
            origins: setup.origins,
            identity: setup.identity,
            tokens: setup.tokens,
            status: setup.status,
            events: setup.events,
            limits: setup.limits,
            message_size_max: setup.message_size_max,
            default_durability: setup.default_durability,
            client_port: setup.client_port,
            peers: Peers::new(setup.tls.as_ref()),
            roster: setup.roster,
            last_connection: AtomicU64::new(FIRST_CONNECTION),
            requests: AtomicU64::new(0),
            ingested_without_key: AtomicU64::new(0),
            partition_writes: Share::new(writes::NODE_WRITES_MAX),
            forwards_in_flight: places::Places::new(forward::FORWARDS_MAX),
        }
    }
}
