//! Tracks which peers are alive, and whether this node is in contact with a quorum.
//!
//! An idle primary gets no acknowledgements, and backups never hear from each other. So every node
//! sends its peers a query several times per heartbeat timeout.
//!
//! A node has *lost* a peer once their link has been closed for a grace period. An answer also
//! lists the peers that its sender has lost. A peer is *gone* once a quorum has lost it, and then
//! no group waits for the heartbeat timeout before it replaces that peer as primary. One broken
//! link therefore deposes no primary.

use biplane_vsr::constants::ticks_from_millis;
use biplane_vsr::{Membership, PeerQuery, Quorums, Replica, ReplicaSet, Standing, TransferStage};
use biplane_wire::{ReplicaFrame, ReplicaId, StateTransferTargetHeader, View};

use crate::io::Output;

/// The number of queries per heartbeat timeout.
const QUERIES_PER_TIMEOUT: u64 = 5;
/// The shorter interval between queries that applies for a while after a view began, contact with a
/// quorum ended, or a link opened or closed.
const EAGER_TICKS: u64 = ticks_from_millis(20);

/// A closed link counts as lost after the heartbeat timeout divided by this number.
const LOST_PER_TIMEOUT: u64 = 10;
/// The least time before a closed link counts as lost. It allows a few attempts to reconnect.
const LOST_TICKS_MIN: u64 = ticks_from_millis(400);

/// What this node knows about one peer.
#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// The tick of the peer's last frame. This node's boot counts as such a frame.
    last_frame_tick: u64,
    /// The view in which the peer was last seen in status Normal, and the tick of that.
    last_normal: Option<(View, u64)>,
    /// Whether the peer's release supports queries. An older one takes each query for a request for
    /// state transfer, and builds an offer. `None` until the peer has answered.
    supports_queries: Option<bool>,
    /// The tick from which the closed link to the peer counts as lost.
    lost_from: Option<u64>,
    /// A bit for each replica to which the peer has lost its link.
    has_lost: u64,
    /// Whether the peer has reported that it may have lost data.
    is_amnesic: bool,
    /// The peer's last answer on the current link.
    last_answer: Option<Standing>,
}

/// The liveness of this replica's peers.
#[derive(Debug)]
pub(super) struct PeerLiveness {
    query: PeerQuery,
    peers: Vec<Peer>,
    connected: ReplicaSet,
    /// Peers that count as alive although no frame arrives, because one long frame occupies their
    /// link.
    busy_links: ReplicaSet,
    /// Peers that were queried since they connected.
    asked: ReplicaSet,
    asked_at: u64,
    /// The last tick at which the replica had a quorum, was not in status Normal, or saw a link
    /// change. Queries are sent faster for a while after it.
    last_stable_tick: u64,
    /// The number of peers that form a replication quorum with this replica.
    needed: usize,
    /// The heartbeat timeout in ticks.
    timeout: u64,
}

impl PeerLiveness {
    pub(super) fn new(replica: &Replica, random: u64) -> Self {
        let config = replica.config();
        Self {
            query: PeerQuery::new(random),
            peers: vec![Peer::default(); usize::from(config.replica_count)],
            connected: ReplicaSet::all(config.replica_count).without(config.replica),
            busy_links: ReplicaSet::EMPTY,
            asked: ReplicaSet::EMPTY,
            asked_at: 0,
            last_stable_tick: 0,
            needed: usize::from(Quorums::new(config.replica_count).replication - 1),
            timeout: u64::from(config.timers.heartbeat),
        }
    }

    /// Records that the link to a peer has opened or closed.
    pub(super) fn set_connected(&mut self, peer: ReplicaId, connected: bool, now: u64) {
        self.last_stable_tick = now;
        let grace = (self.timeout / LOST_PER_TIMEOUT).max(LOST_TICKS_MIN);
        let Some(known) = self.peers.get_mut(usize::from(peer.0)) else {
            return;
        };
        // Forget the peer's answers: it may return as another process, of another release.
        *known = Peer {
            last_frame_tick: known.last_frame_tick,
            // A peer that was never heard may still be starting, so it does not count as lost.
            lost_from: (!connected && known.last_frame_tick > 0).then_some(now + grace),
            ..Peer::default()
        };
        // What the other peers reported about this one concerns an earlier link.
        for other in &mut self.peers {
            other.has_lost &= !(1 << peer.0);
        }
        self.asked.remove(peer);
        if connected {
            self.connected.insert(peer);
        } else {
            self.connected.remove(peer);
        }
    }

    pub(super) fn set_busy_links(&mut self, peers: ReplicaSet) {
        self.busy_links = peers;
    }

    /// Makes a closed link count as lost now, without the grace period.
    pub(super) fn mark_lost_now(&mut self, peer: ReplicaId, now: u64) {
        if let Some(known) = self.peers.get_mut(usize::from(peer.0)) {
            known.lost_from = known.lost_from.map(|from| from.min(now));
        }
    }

    /// Records a frame from a peer. Returns true if it answers the liveness query, and so needs no
    /// further handling.
    pub(super) fn on_frame(&mut self, replica: &Replica, frame: &ReplicaFrame, now: u64) -> bool {
        let prefix = &frame.message().generic().frame;
        let is_peer = prefix.cluster() == replica.config().cluster
            && prefix.replica() != replica.config().replica;
        let peer = self.peers.get_mut(usize::from(prefix.replica().0));
        let Some(peer) = peer.filter(|_| is_peer) else {
            return false;
        };
        match frame {
            // The header of a prepare names the primary that made it, not the peer that sent it.
            ReplicaFrame::Prepare(_) | ReplicaFrame::RepairPrepare(_) => return false,
            ReplicaFrame::Commit(_) | ReplicaFrame::PrepareOk(_) => {
                peer.last_normal = Some((prefix.view(), now));
            }
            _ => {}
        }
        peer.last_frame_tick = now;
        match frame {
            ReplicaFrame::StateTransferTarget(target) => self.answer(replica, target.header(), now),
            _ => false,
        }
    }

    /// Records the answer to the liveness query. Returns false if the frame is something else.
    fn answer(&mut self, replica: &Replica, header: &StateTransferTargetHeader, now: u64) -> bool {
        let Some(last_answer) = self.query.read(replica.config(), header) else {
            return false;
        };
        let peer = &mut self.peers[usize::from(header.frame.replica().0)];
        peer.is_amnesic = last_answer.membership != Membership::Member;
        peer.last_normal =
            (last_answer.is_normal && !peer.is_amnesic).then_some((last_answer.view, now));
        // The metadata plane uses the answer's `extent` field for the bits of the lost links. An
        // Apache Iggy peer sends none.
        peer.has_lost = last_answer.extent.unwrap_or(0);
        peer.last_answer = Some(last_answer);
        peer.supports_queries = Some(last_answer.extent.is_some());
        true
    }

    /// Returns the last answer of each peer that has answered on its current link.
    pub(super) fn answers(&self) -> impl Iterator<Item = (ReplicaId, &Standing)> {
        let peers = self.peers.iter().zip(0..);
        peers.filter_map(|(peer, id)| Some((ReplicaId(id), peer.last_answer.as_ref()?)))
    }

    pub(super) fn forget_answers(&mut self) {
        self.peers
            .iter_mut()
            .for_each(|peer| peer.last_answer = None);
    }

    /// Sends the queries that are due.
    pub(super) fn tick(&mut self, replica: &Replica, now: u64, out: &mut Vec<Output>) {
        if !replica.is_normal() || self.has_quorum(replica, now) {
            self.last_stable_tick = now;
        }
        let interval = (self.timeout / QUERIES_PER_TIMEOUT).max(1);
        let gone = self.gone(replica, now);
        // Query faster just after a link was lost, to learn soon whether a quorum has lost it too.
        let is_undecided = |(peer, id): (&Peer, u8)| {
            let is_recent = |from: u64| (from..from + interval).contains(&now);
            peer.lost_from.is_some_and(is_recent) && !gone.contains(ReplicaId(id))
        };
        let is_eager = (1..interval).contains(&(now - self.last_stable_tick))
            || self.peers.iter().zip(0..).any(is_undecided);
        let pause = if is_eager { EAGER_TICKS } else { interval };
        if now - self.asked_at < pause {
            return;
        }
        self.asked_at = now;
        let is_pulling = replica.transfer_stage() != TransferStage::Idle;
        for to in self.connected.iter() {
            // An Apache Iggy primary builds a new offer for each query, which replaces the one that
            // is being fetched. Its heartbeats already show that it is alive.
            let skips_query = is_pulling || to == replica.primary() && self.asked.contains(to);
            if self.peers[usize::from(to.0)].supports_queries == Some(true) || !skips_query {
                self.asked.insert(to);
                let message = self.query.request(replica.config());
                out.push(Output::Send { to, message });
            }
        }
    }

    /// Returns a bit for each peer to which this node has lost its link.
    pub(super) fn lost(&self, now: u64) -> u64 {
        let is_lost = |peer: &Peer| peer.lost_from.is_some_and(|from| now >= from);
        self.peers
            .iter()
            .zip(0..)
            .map(|(peer, id)| u64::from(is_lost(peer)) << id)
            .sum()
    }

    /// Returns the peers that this node has lost, and that enough other nodes have lost to form a
    /// view change quorum with it.
    pub(super) fn gone(&self, replica: &Replica, now: u64) -> ReplicaSet {
        let count = replica.config().replica_count;
        let lost = self.lost(now);
        let is_gone = |id: &u8| {
            let has_lost = |peer: &&Peer| peer.has_lost >> id & 1 == 1;
            let others = self.peers.iter().filter(has_lost).count();
            others + 1 >= usize::from(Quorums::new(count).view_change)
        };
        let lost = (0..count).filter(|id| lost >> id & 1 == 1);
        lost.filter(is_gone).map(ReplicaId).collect()
    }

    /// Whether links are up to a quorum that includes the primary, if the view has one.
    pub(super) fn reaches_quorum(&self, replica: &Replica) -> bool {
        let needs_primary = replica.is_normal() && !replica.leads();
        self.connected.iter().count() >= self.needed
            && (!needs_primary || self.connected.contains(replica.primary()))
    }

    /// Returns the peers that a read index round must still query, or `None` once `peers_in_view`,
    /// which have confirmed this replica's view, form a quorum that includes the primary. An Apache
    /// Iggy primary is never queried, and counts by its heartbeats.
    pub(super) fn missing_from(
        &self,
        mut peers_in_view: ReplicaSet,
        replica: &Replica,
        now: u64,
    ) -> Option<ReplicaSet> {
        let primary = replica.primary();
        let mut missing = self.connected.minus(peers_in_view);
        if self.peers[usize::from(primary.0)].supports_queries == Some(false) {
            missing.remove(primary);
            if self.has_quorum(replica, now) {
                peers_in_view.insert(primary);
            }
        }
        let has_primary = replica.leads() || peers_in_view.contains(primary);
        (!has_primary || peers_in_view.iter().count() < self.needed).then_some(missing)
    }

    /// Whether a connected peer runs a release that does not support queries.
    pub(super) fn has_older_peer(&self) -> bool {
        self.peers
            .iter()
            .any(|it| it.supports_queries == Some(false))
    }

    /// Whether so many peers are amnesic that the rest cannot elect a primary.
    pub(super) fn is_quorum_lost(&self) -> bool {
        self.peers.iter().filter(|peer| peer.is_amnesic).count() > self.needed
    }

    /// Whether too few peers to commit anything were heard within the heartbeat timeout.
    pub(super) fn is_cut_off(&self, replica: &Replica, now: u64) -> bool {
        let others = self.peers.iter().zip((0..).map(ReplicaId));
        let others = others.filter(|(_, id)| *id != replica.config().replica);
        let heard = others.filter(|(peer, id)| {
            now - peer.last_frame_tick < self.timeout || self.busy_links.contains(*id)
        });
        heard.count() < self.needed
    }

    /// Whether a quorum that includes the primary is connected, and was in status Normal in this
    /// replica's view within the heartbeat timeout.
    pub(super) fn has_quorum(&self, replica: &Replica, now: u64) -> bool {
        let since = now.saturating_sub(self.timeout);
        self.had_quorum(replica, |peer, at| {
            at >= since || self.busy_links.contains(peer)
        })
    }

    /// Like `has_quorum`, but counts only what was heard from the tick `since` on.
    pub(super) fn had_quorum_since(&self, replica: &Replica, since: u64) -> bool {
        self.had_quorum(replica, |_, at| at >= since)
    }

    fn had_quorum(&self, replica: &Replica, is_recent: impl Fn(ReplicaId, u64) -> bool) -> bool {
        let is_normal = |peer: &ReplicaId| {
            let last_normal = self.peers[usize::from(peer.0)].last_normal;
            last_normal.is_some_and(|(view, at)| view == replica.view() && is_recent(*peer, at))
        };
        self.connected.iter().filter(is_normal).count() >= self.needed
            && (replica.leads() || is_normal(&replica.primary()))
    }
}
