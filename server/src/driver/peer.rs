//! The replica mesh: one connection to every other replica, kept up for as long as both live.
//!
//! ```text
//!   listener ─┐                        ┌─ reader: bytes ► frames ► checked ► node
//!             ├─ handshake ► registry ─┤
//!   dialers ──┘                        └─ writer: scheduler ► one vectored write
//! ```
//!
//! The mesh moves frames and decides nothing about them. Sending never waits: a full queue or an
//! absent peer drops the frame and counts it, and the protocol's own timers send it again
//! (chapter 02 section 9.4).

pub(crate) mod counters;
mod dialer;
mod handshake;
mod link;
mod listener;
mod log_budget;
mod outgoing;
mod refusals;
mod registry;
mod socket;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use biplane_handshake::{Identity, Keys};
use biplane_wire::{Message, ReplicaFrame, ReplicaId};

use futures::future::{Either, select};

use crate::core::network::{Ended, LinkLoad, Scheduler};
use crate::driver::limits::{SMALL_REQUEST_MAX, Share};
use crate::driver::net::hosts::{Host, Peer};
use crate::driver::net::tls::ReplicaTls;
use crate::driver::os::mailbox::Post;
use crate::driver::os::recycler::FramePool;
use crate::driver::os::runtime::{self, Receiver, Sender};
use crate::driver::threads::Threads;
pub(crate) use counters::MeshCounters;
use counters::{LinkCounters, count};
use log_budget::LogBudget;
pub(crate) use refusals::Refusals;
use registry::Registry;
pub(crate) use socket::{ListenError, bind};

/// Frames waiting between all readers and the node's loop.
pub(crate) const INBOUND_CAPACITY: usize = 1024;

/// The capacity for frames of the metadata group, which have their own queue and are served first.
pub(crate) const INBOUND_FIRST_CAPACITY: usize = 256;

/// What a frame takes of [`MeshConfig::inbound_bytes`]. Small ones are bounded by their number.
pub(crate) fn inbound_cost(frame: &ReplicaFrame) -> Option<usize> {
    Some(frame.message().size()).filter(|size| *size > SMALL_REQUEST_MAX)
}

/// The mailboxes in which the mesh passes its events to the node.
#[derive(Debug, Clone)]
pub(crate) struct Inbound {
    /// Frames of the metadata group.
    pub(crate) first: Post<PeerEvent>,
    /// Everything else.
    pub(crate) rest: Post<PeerEvent>,
}

impl Inbound {
    fn of(&self, frame: &ReplicaFrame) -> &Post<PeerEvent> {
        let is_first = frame.route().is_some_and(|group| group.is_metadata());
        if is_first { &self.first } else { &self.rest }
    }
}

/// What the mesh tells the node.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// A connection to `replica` is registered; frames may be sent.
    Up {
        /// The peer.
        replica: ReplicaId,
    },
    /// The connection to `replica` is gone; queued frames are lost.
    Down {
        /// The peer.
        replica: ReplicaId,
    },
    /// A frame that passed typed decode.
    Frame {
        /// The connection it came by. Not the frame's author: prepares are relayed.
        from: ReplicaId,
        /// The frame.
        frame: ReplicaFrame,
    },
}

/// Everything the mesh needs to know.
#[derive(Clone)]
pub(crate) struct MeshConfig {
    /// This node.
    pub(crate) identity: Identity,
    /// Own replica address.
    pub(crate) listen: SocketAddr,
    /// The other nodes.
    pub(crate) peers: Vec<Peer>,
    /// Keys when authentication is on.
    pub(crate) keys: Option<Keys>,
    /// Both TLS roles when TLS is on.
    pub(crate) tls: Option<ReplicaTls>,
    /// Largest accepted frame.
    pub(crate) message_size_max: u32,
    /// Frames of one group queued per peer.
    pub(crate) queue_capacity: usize,
    /// Frames per vectored write.
    pub(crate) batch_max: usize,
    /// Budget of a handshake.
    pub(crate) handshake_grace: Duration,
    /// Longest pause between two dials.
    pub(crate) reconnect_period: Duration,
    /// Drain time of a closing link.
    pub(crate) close_timeout: Duration,
    /// The time for an orderly close of a link that has nothing more to write.
    pub(crate) close_grace: Duration,
    /// Memory of received frames.
    pub(crate) frames: Arc<FramePool>,
    /// Bytes queued per peer; one frame may pass it.
    pub(crate) queue_bytes_max: usize,
    /// Lends each received frame its [`inbound_cost`], which the receiver of the event returns.
    pub(crate) inbound_bytes: Arc<Share>,
    /// Inbound handshakes at once.
    pub(crate) handshakes_max: usize,
    /// Where links run.
    pub(crate) threads: Arc<Threads>,
}

/// What every task of the mesh shares.
struct Shared {
    config: MeshConfig,
    registry: Registry,
    counters: MeshCounters,
    /// The counters of each peer, by replica id.
    links: Vec<LinkCounters>,
    refusals: Arc<Refusals>,
    /// Limits the log lines that unauthenticated hosts cause.
    log_budget: LogBudget,
    /// For lines about links, which any host can cause where authentication is off.
    link_log_budget: LogBudget,
    events: Inbound,
    /// Carries no values. Closing it shuts the mesh down.
    closing: Receiver<Infallible>,
    /// The listener is open.
    listening: AtomicBool,
}

impl Shared {
    /// The counters of a peer of the roster.
    fn link(&self, peer: ReplicaId) -> Option<&LinkCounters> {
        self.links.get(usize::from(peer.0))
    }

    /// The result of `future`, or `None` when the mesh closes first.
    async fn unless_closing<F: Future>(&self, future: F) -> Option<F::Output> {
        match select(pin!(self.closing.recv()), pin!(future)).await {
            Either::Left(_) => None,
            Either::Right((output, _)) => Some(output),
        }
    }
}

/// The mesh of a running node.
#[derive(Clone)]
pub(crate) struct Mesh {
    shared: Arc<Shared>,
    /// Keeps the tasks going.
    _closing: Sender<Infallible>,
}

impl Mesh {
    /// Opens the listener and starts the dialers. Events arrive on `events`.
    ///
    /// # Errors
    /// [`ListenError`] when the replica address cannot be bound.
    pub(crate) fn start(config: MeshConfig, events: Inbound) -> Result<Self, ListenError> {
        let listener = bind(config.listen)?;
        let (closing_sender, closing) = runtime::bounded(1);
        let replica_count = config.identity.replica_count;
        let registry = Registry::new(replica_count).with_queue_bytes_max(config.queue_bytes_max);
        let shared = Arc::new(Shared {
            refusals: Arc::new(Refusals::new(&config)),
            config,
            registry,
            counters: MeshCounters::default(),
            links: (0..replica_count)
                .map(|_| LinkCounters::default())
                .collect(),
            log_budget: LogBudget::new(),
            link_log_budget: LogBudget::new(),
            events,
            closing,
            listening: AtomicBool::new(true),
        });
        runtime::spawn(listener::accept(listener, Arc::clone(&shared)));
        // The pair rule of chapter 02 section 2.2: the lower id dials.
        for peer in &shared.config.peers {
            if peer.replica > shared.config.identity.replica {
                runtime::spawn(dialer::keep_dialed(peer.clone(), Arc::clone(&shared)));
            } else if matches!(peer.host, Host::Name(_)) {
                runtime::spawn(listener::keep_known(peer.host.clone(), Arc::clone(&shared)));
            }
        }
        Ok(Self {
            shared,
            _closing: closing_sender,
        })
    }

    /// The other nodes. Their hosts share the addresses that the mesh has found.
    pub(crate) fn peers(&self) -> Vec<Peer> {
        self.shared.config.peers.clone()
    }

    /// Why handshakes with peers fail.
    pub(crate) fn refusals(&self) -> &Arc<Refusals> {
        &self.shared.refusals
    }

    /// Queues `message` for `to`. Never waits; returns false when the frame was dropped.
    pub(crate) fn send(&self, to: ReplicaId, message: Message) -> bool {
        self.queue(to, message, Scheduler::push_partition)
    }

    /// The same for a frame of the metadata group: it goes before all that are not.
    pub(crate) fn send_first(&self, to: ReplicaId, message: Message) -> bool {
        self.queue(to, message, Scheduler::push_metadata)
    }

    fn queue(&self, to: ReplicaId, message: Message, push: outgoing::Push) -> bool {
        let link = self.shared.link(to);
        match self.shared.registry.send(to, message, push) {
            outgoing::Sent::Queued => return true,
            outgoing::Sent::NoLink => {
                link.inspect(|link| count(&link.dropped_no_link));
            }
            outgoing::Sent::Full => {
                link.inspect(|link| count(&link.dropped_queue_full));
            }
        }
        false
    }

    /// See [`Scheduler::withdraw`].
    pub(crate) fn withdraw(&self, ended: &Ended) {
        self.shared.registry.withdraw(ended);
    }

    /// Lets a tick pass on the link to `peer`, if there is one.
    pub(crate) fn tick(&self, peer: ReplicaId) -> Option<LinkLoad> {
        self.shared.registry.tick(peer)
    }

    /// Counters of one peer since the start.
    pub(crate) fn link_counters(&self, peer: ReplicaId) -> Option<&LinkCounters> {
        self.shared.link(peer)
    }

    /// Frames that wait to be written to a peer.
    pub(crate) fn queued(&self, peer: ReplicaId) -> usize {
        self.shared.registry.queued(peer)
    }

    /// Bytes that wait for the peer that has most.
    pub(crate) fn queued_bytes_max(&self) -> usize {
        self.shared.registry.queued_bytes_max()
    }

    /// Counts since the start by name, of all peers together.
    pub(crate) fn totals(&self) -> Vec<(&'static str, u64)> {
        self.shared.counters.totals(&self.shared.links)
    }

    /// Returns the counters that belong to no single peer.
    #[cfg(test)]
    fn counters(&self) -> &MeshCounters {
        &self.shared.counters
    }

    /// Closes the listener, gives up handshakes and dials, and ends every link after what is
    /// queued has been written, within the close budget.
    pub(crate) async fn shut_down(&self) {
        self.shared.closing.close();
        self.shared.registry.close();
        let budget = self.shared.config.close_timeout;
        let step = Duration::from_millis(5);
        let mut waited = Duration::ZERO;
        let open =
            || self.shared.registry.running() > 0 || self.shared.listening.load(Ordering::Relaxed);
        while open() && waited < budget {
            runtime::sleep(step).await;
            waited += step;
        }
    }
}
