//! Remembers why the handshakes with each peer fail, for `biplane status` and `/health/ready`.
//!
//! The protocol tells a refused peer little, so often only one end knows the cause. The other end
//! sees a closed connection, as it also does behind a proxy whose target is down.

use std::time::{Duration, Instant};

use biplane_handshake::RejectReason;
use biplane_wire::{Command, ReplicaId};
use parking_lot::Mutex;

use super::MeshConfig;
use super::handshake::HandshakeError;
use crate::core::monitor::OperatorWarning;
use crate::core::monitor::readiness::Readiness;
use crate::driver::net::tls::TlsRefusal;

/// A refusal is forgotten unless it repeats within this many `message_bus.reconnect_period`s.
const PERIODS_REMEMBERED: u32 = 2;
/// A peer that is killed during a handshake closes one connection too.
const CLOSES_MIN: u32 = 2;

/// Why two nodes that reach each other have no link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    AuthOffAtPeer,
    TlsOffAtPeer,
    TlsOffHere,
    Secret,
    ClusterName,
    Certificate,
    /// The peer closed the connection without a reason.
    Closed,
}

impl Refusal {
    /// Returns the cause that the error proves.
    pub(super) fn of(error: &HandshakeError) -> Option<Self> {
        match error {
            // An acceptor without authentication sends replica frames in place of a challenge.
            HandshakeError::Rejected(
                RejectReason::AuthRequired
                | RejectReason::UnknownCommand {
                    expected: Command::ReplicaChallenge,
                    ..
                },
            ) => Some(Self::AuthOffAtPeer),
            HandshakeError::Rejected(reason) => match reason.label() {
                "mac_mismatch" => Some(Self::Secret),
                "cluster_mismatch" => Some(Self::ClusterName),
                _ => None,
            },
            HandshakeError::TlsPeer => Some(Self::TlsOffHere),
            HandshakeError::Tls(TlsRefusal::PlaintextPeer) => Some(Self::TlsOffAtPeer),
            HandshakeError::Tls(TlsRefusal::Certificate(_) | TlsRefusal::Alert(_)) => {
                Some(Self::Certificate)
            }
            _ => None,
        }
    }

    /// The same for a dialer, which also learns something from a closed connection.
    pub(super) fn of_dial(error: &HandshakeError) -> Option<Self> {
        let is_closed = matches!(
            error,
            HandshakeError::Unanswered
                | HandshakeError::Io(_)
                | HandshakeError::Tls(TlsRefusal::PeerClosed | TlsRefusal::Io(_))
        );
        Self::of(error).or(is_closed.then_some(Self::Closed))
    }

    fn cause(self) -> &'static str {
        match self {
            Self::AuthOffAtPeer => "cluster.auth is on here and off there",
            Self::TlsOffAtPeer => "cluster.tls is on here and off there",
            Self::TlsOffHere => "cluster.tls is off here and on there",
            Self::Secret => "cluster.auth.shared_secret differs",
            Self::ClusterName => "cluster.name differs",
            Self::Certificate => "one node refuses the other's certificate of cluster.tls",
            Self::Closed => {
                "it closes each connection at once, as it does if cluster.auth or cluster.tls \
                 differs"
            }
        }
    }

    fn advice(self) -> &'static str {
        match self {
            Self::AuthOffAtPeer | Self::TlsOffAtPeer | Self::TlsOffHere => {
                "give all nodes the same cluster.auth.enabled and cluster.tls.enabled: undo the \
                 change, or restart the other nodes with it too (docs/security.md, \"Turn on \
                 authentication or TLS between nodes\")"
            }
            Self::Secret => {
                "give all nodes the same shared_secret; while it is being changed, the other one \
                 is previous_shared_secret"
            }
            Self::ClusterName => "give all nodes the same cluster.name",
            Self::Certificate => "the logs of both nodes say why; renew it, or correct ca_file",
            Self::Closed => {
                "compare cluster.auth and cluster.tls on all nodes; the other node's log says why \
                 it refuses. If a proxy leads to that node, check that the node runs"
            }
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Record {
    refusal: Refusal,
    at: Instant,
    /// How often in a row it has happened.
    count: u32,
}

#[derive(Debug, Clone, Copy, Default)]
struct PeerState {
    is_linked: bool,
    last: Option<Record>,
}

/// The latest refusal of each peer.
#[derive(Debug)]
pub(crate) struct Refusals {
    /// By replica id.
    peers: Mutex<Vec<PeerState>>,
    remembered_for: Duration,
}

impl Refusals {
    pub(super) fn new(config: &MeshConfig) -> Self {
        let count = usize::from(config.identity.replica_count);
        Self {
            peers: Mutex::new(vec![PeerState::default(); count]),
            remembered_for: config.reconnect_period * PERIODS_REMEMBERED + config.handshake_grace,
        }
    }

    fn update(&self, peer: ReplicaId, change: impl FnOnce(&mut PeerState)) {
        if let Some(state) = self.peers.lock().get_mut(usize::from(peer.0)) {
            change(state);
        }
    }

    /// Records how an attempt has ended. `None` is a failure of another kind.
    pub(super) fn record(&self, peer: ReplicaId, refusal: Option<Refusal>) {
        self.update(peer, |state| {
            let same = state.last.filter(|last| Some(last.refusal) == refusal);
            state.last = refusal.map(|refusal| Record {
                refusal,
                at: Instant::now(),
                count: same.map_or(1, |last| last.count.saturating_add(1)),
            });
        });
    }

    pub(super) fn on_link_up(&self, peer: ReplicaId) {
        self.update(peer, |state| state.is_linked = true);
    }

    /// Without authentication a dialer's link is up before the acceptor has checked it, so the end
    /// of a link can be a refusal.
    pub(super) fn on_link_down(&self, peer: ReplicaId, refusal: Option<Refusal>) {
        self.record(peer, refusal);
        self.update(peer, |state| state.is_linked = false);
    }

    /// Returns the refusals that last, each with a sentence. Proven causes come first.
    fn current(&self) -> Vec<(Refusal, String)> {
        let peers = self.peers.lock();
        let mut found = Vec::new();
        for (replica, state) in peers.iter().enumerate() {
            let Some(Record { refusal, at, count }) = state.last else {
                continue;
            };
            let is_repeated = refusal != Refusal::Closed || count >= CLOSES_MIN;
            if !state.is_linked && is_repeated && at.elapsed() < self.remembered_for {
                let cause = refusal.cause();
                let text = format!("handshakes with the host of replica {replica} fail: {cause}");
                found.push((refusal, text));
            }
        }
        found.sort_by_key(|(refusal, _)| *refusal == Refusal::Closed);
        found
    }

    /// Returns a warning for each proven cause.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = OperatorWarning> {
        let found = self.current().into_iter();
        found
            .filter(|(refusal, _)| *refusal != Refusal::Closed)
            .map(|(refusal, text)| OperatorWarning::new("link_refused", text, refusal.advice()))
    }

    /// Names a refusal as the cause, if the node lacks a quorum.
    pub(crate) fn explain(&self, readiness: Readiness) -> Readiness {
        match self.current().first() {
            Some((refusal, text)) => readiness.with_link_failure(text, refusal.advice()),
            None => readiness,
        }
    }
}
