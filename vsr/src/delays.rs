//! The network delays that a host has measured. A replica lengthens its timeouts by them, so that
//! it does not retransmit frames that are still in transit, or start an election because a link is
//! slow.

use biplane_wire::ReplicaId;

use crate::constants::REPLICA_COUNT_MAX;
use crate::quorum::ReplicaSet;

/// The delays between this replica and one peer, in ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Route {
    /// The round trip of a prepare that is sent directly to the peer, and its acknowledgement.
    pub straight: u16,
    /// The extra delay if the peer gets the prepare from its predecessor in the ring.
    pub relayed: u16,
    /// While the peer is the primary: the time that its prepares take to arrive here.
    pub inbound: u16,
    /// While the peer is the primary: the round trip of a repair or state transfer request.
    pub answer: u16,
    /// The round trip of a partition's heartbeat or view change message while such frames congest
    /// the link; otherwise 0.
    pub crowded: u16,
}

/// The link delays that a host has measured in its cluster. The default is links without delay.
///
/// They affect only timers and the shortcuts of prepares, so safety does not depend on them being
/// right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delays {
    /// The delay of normal (*live*) replication: the ticks that a prepare and its acknowledgement
    /// may spend in queues and on links.
    pub live: u32,
    /// The ticks that a repair or state transfer request and its answer may take.
    pub catch_up: u32,
    /// The ticks in which the fastest backups that make a quorum would acknowledge a small prepare,
    /// if that is known.
    pub nearest_quorum: Option<u32>,
    /// The ticks that one chunk of a state transfer should take, so that its link is not idle. With
    /// 0, chunks keep their minimum size.
    pub chunk: u32,
    /// The peers whose link is busy with one long frame. They are alive, but their heartbeats
    /// cannot arrive.
    pub occupied: ReplicaSet,
    /// The connected peers from which nothing arrives, for whatever reason, and not only because of
    /// a stalled disk.
    pub silent: ReplicaSet,
    /// The peers to which a primary sends each prepare directly, because the ring reaches them
    /// slowly.
    pub shortcuts: ReplicaSet,
    /// The peers whose data folders are newer than this node's, which may therefore be an old copy.
    /// While they are connected, the [first election after a start](crate::Replica::hear_all_first)
    /// waits for them, however slow they are.
    pub awaited: ReplicaSet,
    is_congested: bool,
    routes: Option<[Route; REPLICA_COUNT_MAX as usize]>,
}

impl Delays {
    /// Sets the delays for one peer. If no route is set, `live` and `catch_up` apply to all peers.
    pub fn set_route(&mut self, peer: ReplicaId, route: Route) {
        if let Some(slot) = self
            .routes
            .get_or_insert_default()
            .get_mut(usize::from(peer.0))
        {
            *slot = route;
            self.is_congested |= route.crowded > 0;
        }
    }

    pub(crate) fn route(&self, peer: ReplicaId) -> Option<Route> {
        self.routes.as_ref()?.get(usize::from(peer.0)).copied()
    }

    /// Whether any route may be [congested](Route::crowded).
    pub(crate) fn is_congested(&self) -> bool {
        self.is_congested
    }

    pub(crate) fn congestion_delay(&self, peer: ReplicaId) -> u16 {
        self.route(peer).map_or(0, |route| route.crowded)
    }

    /// Returns the longest [`Route::crowded`] among the `count` fastest of `peers` that are not
    /// silent.
    pub(crate) fn congestion_delay_among(&self, peers: ReplicaSet, count: u8) -> u16 {
        let heard = peers.minus(self.silent);
        let mut waits: Vec<u16> = heard
            .iter()
            .map(|peer| self.congestion_delay(peer))
            .collect();
        waits.sort_unstable();
        waits.into_iter().take(count.into()).max().unwrap_or(0)
    }

    /// Returns the delays for a replica that catches up from `primary`, where only that link
    /// matters.
    #[must_use]
    pub fn behind(&self, primary: ReplicaId) -> Self {
        self.route(primary).map_or(*self, |route| Self {
            live: route.inbound.into(),
            catch_up: route.answer.into(),
            routes: None,
            ..*self
        })
    }
}
