//! The driver's loop: it runs one [`Core`] against real sockets, files, threads and clocks.
//!
//! ```text
//!   peers    ─┐                      ┌─► mesh
//!   clients  ─┤                      ├─► connections
//!   HTTP     ─┼─► loop ─► Core::step ┼─► disk threads
//!   threads  ─┤                      ├─► password, diagnostics and recovery threads
//!   shards   ─┤                      ├─► the threads of shards
//!   ticks    ─┘                      └─► health routes, supervisor
//! ```
//!
//! The loop leaves the rules of a node to the core, because the simulator does not run the loop.

pub(crate) mod advice;
mod boot;
mod boot_error;
mod diagnostics;
pub(crate) mod encryption;
mod event_loop;
mod exports;
pub(crate) mod late_address;
mod limit_gauges;
mod local;
pub(crate) mod passwords;
mod questions;
mod read_turns;
pub(crate) mod root;
pub(crate) mod supervised;
mod workers;

use std::collections::BTreeSet;
use std::sync::Arc;

use biplane_journal::DiskCompletion;
use biplane_wire::ReplicaId;
use futures::future::{BoxFuture, Fuse};
use rustc_hash::FxHashMap;

use crate::config::Identity;
use crate::core::{ConnectionId, Core, Input, Output, ShardDone};
use crate::driver::connection::{ClientEvent, Handle, ListenerState, Listening};
use crate::driver::http::HttpListener;
use crate::driver::os::clock::TickCounter;
use crate::driver::os::mailbox::{Bell, Post};
use crate::driver::os::runtime::Receiver;
use crate::driver::peer::{Mesh, PeerEvent};
use crate::driver::storage::file_disk::FileDisk;
use crate::driver::storage::file_disk::compressor::Compressor;
use crate::driver::storage::file_disk::space::SpaceWatch;
use crate::driver::threads::{Balancer, cpus};

pub use crate::driver::net::tls::TlsError;
pub use crate::driver::storage::file_disk::{DataFolder, FolderError};
pub use boot::{Settings, StopHandle};
pub use boot_error::BootError;
pub use local::{Addresses, LocalCluster};

/// Everything that arrives at the loop.
struct Inbox {
    bell: Arc<Bell>,
    /// Frames of the metadata group.
    peers_first: Receiver<PeerEvent>,
    peers: Receiver<PeerEvent>,
    clients: Receiver<ClientEvent>,
    disk: Receiver<DiskCompletion>,
    /// Shards that come back from other threads, or the panic that ended one.
    shards: Receiver<std::thread::Result<ShardDone>>,
    /// Results of the other threads, and the request to stop.
    workers: Receiver<Input>,
}

/// How a node's loop ended.
#[derive(Debug, thiserror::Error)]
pub enum NodeEnd {
    /// The node was asked to stop.
    #[error("stopped")]
    Stopped,
    /// A plane cannot go on safely.
    #[error("{reason}")]
    Halted {
        /// Why.
        reason: String,
        /// What an operator does about it.
        advice: &'static str,
        /// Exit status of the process (chapter 09 section 3).
        status: u8,
    },
}

/// A running node.
pub struct Node {
    core: Core,
    /// Empty between steps.
    outputs: Vec<Output>,
    inbox: Inbox,
    /// Read once for each turn of the loop.
    wall_micros: u64,
    ticks: TickCounter,
    /// The timer for the next tick. It is reused across turns of the loop, because every new timer
    /// wakes the reactor.
    alarm: Fuse<BoxFuture<'static, ()>>,
    /// Outputs that the loop acts on after its turn, since that takes time or ends it.
    deferred: Vec<Output>,
    identity: Arc<Identity>,
    supervised: bool,
    mesh: Option<Mesh>,
    /// Peers to which a link is up.
    links: BTreeSet<ReplicaId>,
    listener: Arc<ListenerState>,
    client_listeners: Vec<Listening>,
    connections: FxHashMap<ConnectionId, Handle>,
    http: Option<HttpListener>,
    quic: Option<crate::driver::connection::quic_listener::Listener>,
    questions: questions::Questions,
    folder: DataFolder,
    disk: Option<FileDisk>,
    space: SpaceWatch,
    compressor: Compressor,
    /// Tick of the last warning about a full disk.
    full_warned: Option<u64>,
    key_watch: Option<encryption::Watch>,
    workers: workers::Workers,
    cpus: cpus::CpuPlan,
    balancer: Balancer,
    /// Shards that are on other threads.
    shards_lent: usize,
    reads: read_turns::ReadTurns,
    shard_post: Post<std::thread::Result<ShardDone>>,
}
