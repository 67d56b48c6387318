//! The rules that span a node, for a plane whose host leaves them to it.
//!
//! Each beat the planes send each other a barrier. Its body has the sender's clock, and a byte for
//! each peer to which it has no link. That tells which logs may use a link, what time a majority
//! has, whether this node's options are current, and who is down.

use std::collections::BTreeMap;

use biplane_vsr::constants::TICK_MICROS;
use biplane_vsr::{Quorums, ReplicaSet, Unready};
use biplane_wire::{Command, GroupId, Message, ReplicaFrame, ReplicaId, StateChunkHeader, Typed};

use super::conditions::Coordination;
use crate::config::spec::NodeIdentity;
use crate::node::arrears::DiskPace;
use crate::node::clock::MajorityClock;
use crate::node::context::Context;
use crate::node::disk_rule::DiskRule;
use crate::node::io::Output;

const MARK: u128 = u64::from_be_bytes(*b"biplane#") as u128;

/// The last barrier of a peer.
#[derive(Debug, Clone, Copy)]
struct Heard {
    at: u64,
    clock: u64,
    revision: u64,
}

/// The barriers of the present link to a peer.
#[derive(Debug, Default)]
struct Link {
    sent: u64,
    received: u64,
    /// The tick of the next own one.
    due: u64,
}

#[derive(Debug, Default)]
struct Peer {
    link: Link,
    heard: Option<Heard>,
    /// The nodes to which it had no link then.
    unlinked: ReplicaSet,
    /// The tick of its last frame of any kind: a barrier may wait behind many prepares.
    active_at: u64,
}

#[derive(Debug)]
pub(super) struct Coordinator {
    peers: BTreeMap<ReplicaId, Peer>,
    disk: DiskRule,
    /// The tick at which the disk last answered, or had nothing to do.
    disk_moved_at: u64,
    unready: Option<Unready>,
}

pub(super) fn as_barrier(frame: &ReplicaFrame) -> Option<&Typed<StateChunkHeader>> {
    match frame {
        ReplicaFrame::StateChunk(chunk) if chunk.header().nonce() == MARK => Some(chunk),
        _ => None,
    }
}

fn barrier(identity: NodeIdentity, revision: u64, clock: u64, unlinked: ReplicaSet) -> Message {
    let mut header = StateChunkHeader::new(Command::StateChunk);
    header.frame.set_cluster(identity.cluster);
    header.frame.set_replica(identity.replica);
    header.set_group(GroupId::METADATA);
    header.set_nonce(MARK);
    header.set_offset(revision);
    let mut body = clock.to_le_bytes().to_vec();
    body.extend(unlinked.iter().map(|peer| peer.0));
    Message::sealed(header, &body)
}

impl Link {
    fn publish(&self, peer: ReplicaId, cx: &mut Context) {
        let shared = self.sent.min(self.received);
        cx.barriers.set(peer, Some(shared), &mut cx.out);
    }
}

impl Coordinator {
    pub(super) fn new(cx: &Context) -> Self {
        let peers = cx.identity.peers().iter();
        Self {
            peers: peers.map(|peer| (peer, Peer::default())).collect(),
            disk: DiskRule::new(&cx.limits, &cx.timers, &cx.options),
            disk_moved_at: cx.now,
            unready: None,
        }
    }

    /// What keeps all groups of the node from being relied on.
    pub(super) fn unready(&self) -> Option<Unready> {
        self.unready
    }

    pub(super) fn note_disk_moved(&mut self, now: u64) {
        self.disk_moved_at = now;
    }

    /// A link began or ended.
    pub(super) fn on_link(&mut self, id: ReplicaId, cx: &mut Context) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.link = Link::default();
            peer.link.publish(id, cx);
        }
    }

    pub(super) fn hear(&mut self, from: ReplicaId, frame: &ReplicaFrame, cx: &mut Context) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        peer.active_at = cx.now;
        if let Some(barrier) = as_barrier(frame)
            && barrier.header().frame.cluster() == cx.identity.cluster
            && let Some((clock, unlinked)) = barrier.body().split_first_chunk()
        {
            let revision = barrier.header().offset();
            // The peer may have forgotten ours with a link that it noticed later.
            if peer.link.received == 0 && revision > 0 {
                peer.link.due = 0;
            }
            peer.link.received = peer.link.received.max(revision);
            peer.unlinked = ReplicaSet::EMPTY;
            for other in unlinked {
                peer.unlinked.insert(ReplicaId(*other));
            }
            peer.link.publish(from, cx);
            peer.heard = Some(Heard {
                at: cx.now,
                clock: u64::from_le_bytes(*clock),
                revision,
            });
        }
    }

    /// Sends the barriers that are due, and says what a host would.
    pub(super) fn tick(
        &mut self,
        revision: u64,
        own_micros: u64,
        cx: &mut Context,
    ) -> Coordination {
        self.send_barriers(revision, own_micros, cx);
        let nodes = cx.identity.replica_count;
        let peers_needed = usize::from(Quorums::new(nodes).view_change) - 1;
        let is_active = |peer: &&Peer| cx.now - peer.active_at <= u64::from(cx.timers.heartbeat);
        let has_quorum = self.peers.values().filter(is_active).count() >= peers_needed;
        let disk_pace = self
            .disk
            .on_tick(cx.disk.debts.arrears(cx.now), cx.disk.is_full);
        cx.disk.renew_grant(self.disk.grant());
        let ahead = self
            .heard()
            .filter(|heard| heard.revision > revision)
            .count();
        // A `persisted` log acknowledges nothing ahead of its disk, so it has no arrears.
        let patience = cx.options.sync_delay_ticks + u64::from(cx.timers.heartbeat);
        self.unready = match disk_pace {
            _ if cx.now - self.disk_moved_at > patience => Some(Unready::DiskStalled),
            DiskPace::Stalled => Some(Unready::DiskStalled),
            // It may lack a purge or a deletion, which would take what it acknowledges now.
            _ if ahead > peers_needed => Some(Unready::Lagging),
            _ => (!has_quorum).then_some(Unready::NoQuorum),
        };
        // Barriers keep incarnations apart on every link, so a far view is the group's own.
        if cx.now.is_multiple_of(cx.timers.beat()) {
            cx.incarnations.confirm();
        }
        let clock_now = |heard: Heard| {
            heard
                .clock
                .saturating_add((cx.now - heard.at) * TICK_MICROS)
        };
        Coordination::ByHost {
            clock: MajorityClock::of(nodes, own_micros, self.heard().map(clock_now), 0)
                .awaiting_peers(),
            disk_pace,
            is_cut_off: cx.is_replicated() && self.unready.is_some(),
            linked_elsewhere: self.linked_elsewhere(cx.peers.absent()),
            next_round: cx.now + 1,
            confirmed_round: self.confirmed_at(revision, peers_needed),
        }
    }

    fn send_barriers(&mut self, revision: u64, own_micros: u64, cx: &mut Context) {
        for (&to, Peer { link, .. }) in &mut self.peers {
            if !cx.peers.absent().contains(to) && (link.sent < revision || link.due <= cx.now) {
                link.sent = revision;
                link.due = cx.now + cx.timers.beat();
                let message = barrier(cx.identity, revision, own_micros, cx.peers.absent());
                cx.out.push(Output::Send { to, message });
                link.publish(to, cx);
            }
        }
    }

    fn linked_elsewhere(&self, absent: ReplicaSet) -> ReplicaSet {
        let witnesses = self.peers.iter().filter(|(id, _)| !absent.contains(**id));
        let reached = witnesses.map(|(_, witness)| absent.minus(witness.unlinked));
        reached.fold(ReplicaSet::EMPTY, ReplicaSet::union)
    }

    fn heard(&self) -> impl Iterator<Item = Heard> {
        self.peers.values().filter_map(|peer| peer.heard)
    }

    /// The tick since which a quorum has been heard; 0 while a peer knows of a later revision.
    fn confirmed_at(&self, revision: u64, peers_needed: usize) -> u64 {
        if self.heard().any(|heard| heard.revision > revision) {
            return 0;
        }
        let has_quorum_since = |at: &u64| {
            let later = self.heard().filter(|heard| heard.at >= *at);
            later.count() >= peers_needed
        };
        let ticks = self.heard().map(|heard| heard.at);
        ticks.filter(has_quorum_since).max().unwrap_or(0)
    }
}
