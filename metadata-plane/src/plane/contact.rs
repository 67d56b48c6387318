//! Whether this node is in contact with a quorum, now.
//!
//! An idle primary gets no acknowledgements, and backups never hear each other. So every node
//! sends its peers a query a few times per heartbeat timeout.
//!
//! An answer also names the peers whose links its sender has lost. A peer that a quorum has lost is
//! *gone*, and no group waits out the heartbeat timeout for it. One broken link deposes nobody.

use biplane_vsr::{Membership, PeerQuery, Quorums, Replica, ReplicaSet, Standing, TransferStage};
use biplane_wire::{ReplicaFrame, ReplicaId, StateTransferTargetHeader, View};

use crate::io::Output;

/// Queries per heartbeat timeout.
const QUERIES_PER_TIMEOUT: u64 = 5;
/// Ticks between queries for a while after a view began or a quorum was lost.
const EAGER_TICKS: u64 = 2;

/// A link counts as lost after this share of the heartbeat timeout, and no sooner than a few
/// attempts to dial it again.
const LOST_PER_TIMEOUT: u64 = 10;
const LOST_TICKS_MIN: u64 = 40;

/// What is known of one peer.
#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// Tick of its last frame. The boot counts as one.
    heard: u64,
    /// The view in which it was last seen at work, and the tick.
    worked: Option<(View, u64)>,
    /// Whether it knows queries, so that asking it never makes it build an offer; `None` until it
    /// has answered one.
    knows_queries: Option<bool>,
    /// The tick from which its closed link counts as lost.
    lost_from: Option<u64>,
    /// The peers whose links it has lost, a bit for each.
    has_lost: u64,
    /// It said that it may have forgotten.
    is_amnesic: bool,
    /// Its last answer on this link.
    standing: Option<Standing>,
}

/// The peers of one replica.
#[derive(Debug)]
pub(super) struct Contact {
    query: PeerQuery,
    peers: Vec<Peer>,
    connected: ReplicaSet,
    /// Peers that cannot be heard because a long frame takes their link.
    occupied: ReplicaSet,
    /// Peers that were asked since they were connected.
    asked: ReplicaSet,
    asked_at: u64,
    /// The last tick at which the replica had a quorum, or was not at work, or a link changed.
    settled_at: u64,
    /// Peers that make a quorum with this replica.
    needed: usize,
    timeout: u64,
}

impl Contact {
    pub(super) fn new(replica: &Replica, random: u64) -> Self {
        let config = replica.config();
        Self {
            query: PeerQuery::new(random),
            peers: vec![Peer::default(); usize::from(config.replica_count)],
            connected: ReplicaSet::all(config.replica_count).without(config.replica),
            occupied: ReplicaSet::EMPTY,
            asked: ReplicaSet::EMPTY,
            asked_at: 0,
            settled_at: 0,
            needed: usize::from(Quorums::new(config.replica_count).replication - 1),
            timeout: u64::from(config.timers.heartbeat),
        }
    }

    pub(super) fn set_connected(&mut self, peer: ReplicaId, connected: bool, now: u64) {
        self.settled_at = now;
        let grace = (self.timeout / LOST_PER_TIMEOUT).max(LOST_TICKS_MIN);
        let Some(known) = self.peers.get_mut(usize::from(peer.0)) else {
            return;
        };
        // It may be another process, of another version.
        *known = Peer {
            heard: known.heard,
            // A peer that was never heard may be starting.
            lost_from: (!connected && known.heard > 0).then_some(now + grace),
            ..Peer::default()
        };
        // What the others said concerns an earlier link.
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

    pub(super) fn set_occupied(&mut self, peers: ReplicaSet) {
        self.occupied = peers;
    }

    pub(super) fn give_up(&mut self, peer: ReplicaId, now: u64) {
        if let Some(known) = self.peers.get_mut(usize::from(peer.0)) {
            known.lost_from = known.lost_from.map(|from| from.min(now));
        }
    }

    /// Notes a frame; whether it answers the query, and so is of no further use.
    pub(super) fn hear(&mut self, replica: &Replica, frame: &ReplicaFrame, now: u64) -> bool {
        let prefix = &frame.message().generic().frame;
        let is_peer = prefix.cluster() == replica.config().cluster
            && prefix.replica() != replica.config().replica;
        let peer = self.peers.get_mut(usize::from(prefix.replica().0));
        let Some(peer) = peer.filter(|_| is_peer) else {
            return false;
        };
        match frame {
            // These name the primary that made them, not the peer that sent them.
            ReplicaFrame::Prepare(_) | ReplicaFrame::RepairPrepare(_) => return false,
            ReplicaFrame::Commit(_) | ReplicaFrame::PrepareOk(_) => {
                peer.worked = Some((prefix.view(), now));
            }
            _ => {}
        }
        peer.heard = now;
        match frame {
            ReplicaFrame::StateTransferTarget(target) => self.answer(replica, target.header(), now),
            _ => false,
        }
    }

    fn answer(&mut self, replica: &Replica, header: &StateTransferTargetHeader, now: u64) -> bool {
        let Some(standing) = self.query.read(replica.config(), header) else {
            return false;
        };
        let peer = &mut self.peers[usize::from(header.frame.replica().0)];
        peer.is_amnesic = standing.membership != Membership::Member;
        peer.worked = (standing.is_normal && !peer.is_amnesic).then_some((standing.view, now));
        peer.has_lost = standing.extent.unwrap_or(0);
        peer.standing = Some(standing);
        peer.knows_queries = Some(standing.extent.is_some());
        true
    }

    pub(super) fn standings(&self) -> impl Iterator<Item = (ReplicaId, &Standing)> {
        let peers = self.peers.iter().zip(0..);
        peers.filter_map(|(peer, id)| Some((ReplicaId(id), peer.standing.as_ref()?)))
    }

    pub(super) fn forget_standings(&mut self) {
        self.peers.iter_mut().for_each(|peer| peer.standing = None);
    }

    /// Sends the queries that are due.
    pub(super) fn tick(&mut self, replica: &Replica, now: u64, out: &mut Vec<Output>) {
        if !replica.is_normal() || self.has_quorum(replica, now) {
            self.settled_at = now;
        }
        let interval = (self.timeout / QUERIES_PER_TIMEOUT).max(1);
        let gone = self.gone(replica, now);
        let is_undecided = |(peer, id): (&Peer, u8)| {
            let is_recent = |from: u64| (from..from + interval).contains(&now);
            peer.lost_from.is_some_and(is_recent) && !gone.contains(ReplicaId(id))
        };
        let is_eager = (1..interval).contains(&(now - self.settled_at))
            || self.peers.iter().zip(0..).any(is_undecided);
        let pause = match is_eager {
            true => EAGER_TICKS,
            false => interval,
        };
        if now - self.asked_at < pause {
            return;
        }
        self.asked_at = now;
        let is_pulling = replica.transfer_stage() != TransferStage::Idle;
        for to in self.connected.iter() {
            // An older primary would build an offer each time, in place of the one being pulled.
            // Its heartbeats say enough.
            let is_spared = is_pulling || to == replica.primary() && self.asked.contains(to);
            if self.peers[usize::from(to.0)].knows_queries == Some(true) || !is_spared {
                self.asked.insert(to);
                let message = self.query.request(replica.config());
                out.push(Output::Send { to, message });
            }
        }
    }

    /// The peers whose links this node has lost, a bit for each.
    pub(super) fn lost(&self, now: u64) -> u64 {
        let is_lost = |peer: &Peer| peer.lost_from.is_some_and(|from| now >= from);
        self.peers
            .iter()
            .zip(0..)
            .map(|(peer, id)| u64::from(is_lost(peer)) << id)
            .sum()
    }

    /// The peers that this node has lost, with enough others to elect without them.
    pub(super) fn gone(&self, replica: &Replica, now: u64) -> ReplicaSet {
        let (count, lost) = (replica.config().replica_count, self.lost(now));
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

    /// The peers to ask until `followers` make a quorum that includes the primary; `None` when they
    /// do. An older primary is never asked, and counts by its heartbeats.
    pub(super) fn missing_from(
        &self,
        mut followers: ReplicaSet,
        replica: &Replica,
        now: u64,
    ) -> Option<ReplicaSet> {
        let (primary, mut missing) = (replica.primary(), self.connected.minus(followers));
        if self.peers[usize::from(primary.0)].knows_queries == Some(false) {
            missing.remove(primary);
            if self.has_quorum(replica, now) {
                followers.insert(primary);
            }
        }
        let has_primary = replica.leads() || followers.contains(primary);
        (!has_primary || followers.iter().count() < self.needed).then_some(missing)
    }

    /// Whether a peer is connected that knows no queries.
    pub(super) fn has_older_peer(&self) -> bool {
        self.peers.iter().any(|it| it.knows_queries == Some(false))
    }

    /// Whether so many peers have forgotten that the rest cannot elect.
    pub(super) fn is_quorum_lost(&self) -> bool {
        self.peers.iter().filter(|peer| peer.is_amnesic).count() > self.needed
    }

    /// Whether too few peers to commit anything were heard within the heartbeat timeout.
    pub(super) fn is_cut_off(&self, replica: &Replica, now: u64) -> bool {
        let others = self.peers.iter().zip((0..).map(ReplicaId));
        let others = others.filter(|(_, id)| *id != replica.config().replica);
        let heard = others
            .filter(|(peer, id)| now - peer.heard < self.timeout || self.occupied.contains(*id));
        heard.count() < self.needed
    }

    /// Whether a quorum, the primary included, was at work in the replica's view within the
    /// heartbeat timeout and is still connected.
    pub(super) fn has_quorum(&self, replica: &Replica, now: u64) -> bool {
        let since = now.saturating_sub(self.timeout);
        self.had_quorum(replica, |peer, at| {
            at >= since || self.occupied.contains(peer)
        })
    }

    /// The same, from a tick on.
    pub(super) fn had_quorum_since(&self, replica: &Replica, since: u64) -> bool {
        self.had_quorum(replica, |_, at| at >= since)
    }

    fn had_quorum(&self, replica: &Replica, is_recent: impl Fn(ReplicaId, u64) -> bool) -> bool {
        let works = |peer: &ReplicaId| {
            let worked = self.peers[usize::from(peer.0)].worked;
            worked.is_some_and(|(view, at)| view == replica.view() && is_recent(*peer, at))
        };
        self.connected.iter().filter(works).count() >= self.needed
            && (replica.leads() || works(&replica.primary()))
    }
}
