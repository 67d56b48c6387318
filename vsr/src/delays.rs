//! How long frames take at present, so that no timer repeats what is still under way.

use biplane_wire::ReplicaId;

use crate::constants::REPLICA_COUNT_MAX;
use crate::quorum::ReplicaSet;

/// Ticks that frames may take between this replica and one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Route {
    /// A prepare that is sent straight to the peer, and its acknowledgement.
    pub straight: u16,
    /// What the hop to the peer from the replica before it in the ring adds.
    pub relayed: u16,
    /// While the peer leads: a prepare on its way here.
    pub inbound: u16,
    /// While the peer leads: a request of repair or state transfer, and its answer.
    pub answer: u16,
    /// A heartbeat or vote of a partition and its answer, while such frames fill the link; else 0.
    pub crowded: u16,
}

/// What a host has measured of the links of its cluster. The default is links without delay.
///
/// Only timers and second copies of prepares follow from it, so safety does not depend on the host
/// being right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delays {
    /// Ticks that a prepare and its acknowledgement may spend in queues and on links.
    pub live: u32,
    /// The same for a request of repair or state transfer and its answer.
    pub catch_up: u32,
    /// Ticks in which the nearest backups would acknowledge a small prepare, if that is known.
    pub nearest_quorum: Option<u32>,
    /// Ticks that one chunk of a state transfer should take, so that its link does not stand idle.
    /// With 0, chunks keep their least size.
    pub chunk: u32,
    /// Peers whose link is taken by one long frame: they are alive, and cannot be heard.
    pub occupied: ReplicaSet,
    /// Connected peers from which nothing arrives.
    pub silent: ReplicaSet,
    /// Peers to which a primary sends each prepare itself, since the ring is slow before them.
    pub shortcuts: ReplicaSet,
    /// Peers with newer folders than this node's. While they are connected, the
    /// [first election](crate::Replica::hear_all_first) waits for them however slow they are.
    pub awaited: ReplicaSet,
    is_crowded: bool,
    routes: Option<[Route; REPLICA_COUNT_MAX as usize]>,
}

impl Delays {
    /// Tells the peers apart. Without any route, `live` and `catch_up` hold for all of them.
    pub fn set_route(&mut self, peer: ReplicaId, route: Route) {
        if let Some(slot) = self
            .routes
            .get_or_insert_default()
            .get_mut(usize::from(peer.0))
        {
            *slot = route;
            self.is_crowded |= route.crowded > 0;
        }
    }

    pub(crate) fn route(&self, peer: ReplicaId) -> Option<Route> {
        self.routes.as_ref()?.get(usize::from(peer.0)).copied()
    }

    /// Whether any route may be [crowded](Route::crowded).
    pub(crate) fn is_crowded(&self) -> bool {
        self.is_crowded
    }

    pub(crate) fn crowded(&self, peer: ReplicaId) -> u16 {
        self.route(peer).map_or(0, |route| route.crowded)
    }

    /// The longest [`Route::crowded`] among the `count` quickest of `peers` that are not silent.
    pub(crate) fn crowded_among(&self, peers: ReplicaSet, count: u8) -> u16 {
        let heard = peers.minus(self.silent);
        let mut waits: Vec<u16> = heard.iter().map(|peer| self.crowded(peer)).collect();
        waits.sort_unstable();
        waits.into_iter().take(count.into()).max().unwrap_or(0)
    }

    /// The delays of a replica that catches up with `primary`. Other links do not count.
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
