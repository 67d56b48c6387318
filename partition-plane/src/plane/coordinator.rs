//! Applies the rules that span a whole node, for a host that leaves them to the plane: barriers,
//! the clock, the disk rule and the read index. The server applies them itself.
//!
//! Once per report interval, the planes send each other a *barrier* frame with their topology
//! revision. Its body has the sender's clock, and one byte for each peer to which the sender has no
//! link. From these, a plane learns which logs may use a link and which nodes are down. It also
//! learns the time, and whether a peer has a higher revision, in which case its own topic options
//! may be outdated.

use std::collections::BTreeMap;

use biplane_vsr::{Quorums, Unready};
use biplane_wire::marks::Mark;
use biplane_wire::{Message, ReplicaFrame, ReplicaId};

use super::conditions::Coordination;
use crate::node::cluster::clock::MajorityClock;
use crate::node::cluster::peer_record::PeerRecord;
use crate::node::context::Context;
use crate::node::disk::rule::DiskRule;
use crate::node::disk::write_backlog::DiskPace;
use crate::node::io::Output;

#[derive(Debug, Default)]
struct Peer {
    record: PeerRecord,
    /// The topology revision in the peer's last barrier, on this link or an earlier link.
    revision: u64,
    /// The tick of the peer's last frame of any kind. Barriers alone would not do, because one may
    /// be queued behind many prepares.
    active_at: u64,
}

#[derive(Debug)]
pub(super) struct Coordinator {
    peers: BTreeMap<ReplicaId, Peer>,
    disk: DiskRule,
    /// The tick at which the disk last completed a request, or had none.
    disk_progress_at: u64,
    unready: Option<Unready>,
}

impl Peer {
    /// Lets the logs that both nodes know use the link.
    fn allow_shared_logs(&self, peer: ReplicaId, cx: &mut Context) {
        let shared = self.record.shared_revision().unwrap_or(0);
        cx.barriers.set(peer, Some(shared), &mut cx.out);
    }
}

impl Coordinator {
    pub(super) fn new(cx: &Context) -> Self {
        let peers = cx.identity.peers().iter();
        Self {
            peers: peers.map(|peer| (peer, Peer::default())).collect(),
            disk: DiskRule::new(&cx.limits, &cx.timers, &cx.options),
            disk_progress_at: cx.now,
            unready: None,
        }
    }

    /// Returns the reason, if any, for which no group of the node can serve requests: a stalled
    /// disk, a topology revision behind that of a quorum (`Lagging`), or no quorum.
    pub(super) fn unready(&self) -> Option<Unready> {
        self.unready
    }

    pub(super) fn on_disk_progress(&mut self, now: u64) {
        self.disk_progress_at = now;
    }

    /// Handles a link that came up or went down. The peer has to announce its revision again.
    pub(super) fn on_link(&mut self, id: ReplicaId, cx: &mut Context) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.record.reset_link();
            peer.allow_shared_logs(id, cx);
        }
    }

    pub(super) fn on_frame(&mut self, from: ReplicaId, frame: &ReplicaFrame, cx: &mut Context) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        peer.active_at = cx.now;
        // A barrier travels as a state transfer chunk, with the revision in its offset field.
        if let ReplicaFrame::StateChunk(barrier) = frame
            && Mark::Barrier.is_in(barrier.header().nonce())
            && barrier.header().frame.cluster() == cx.identity.cluster
            && let Some((clock, unlinked)) = barrier.body().split_first_chunk()
        {
            let clock = u64::from_le_bytes(*clock);
            let unlinked = unlinked.iter().copied().map(ReplicaId).collect();
            peer.revision = barrier.header().offset();
            peer.record.hear_barrier(peer.revision);
            peer.record.hear_status(clock, unlinked, cx.now);
            peer.allow_shared_logs(from, cx);
        }
    }

    /// Sends the barriers that are due, and returns the `Coordination::ByHost` that a host which
    /// applies these rules itself would pass to the plane.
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
            .on_tick(cx.disk.backlog.snapshot(cx.now), cx.disk.is_full);
        cx.disk.renew_grant(self.disk.grant());
        let is_ahead = |peer: &&Peer| peer.revision > revision;
        let ahead = self.peers.values().filter(is_ahead).count();
        // A `persisted` log acknowledges only what is synced, so it has no write backlog. Only the
        // time since the last disk completion shows that its disk hangs.
        let stall_timeout = cx.options.sync_delay_ticks + u64::from(cx.timers.heartbeat);
        self.unready = match disk_pace {
            _ if cx.now - self.disk_progress_at > stall_timeout => Some(Unready::DiskStalled),
            DiskPace::Stalled => Some(Unready::DiskStalled),
            // The node may have missed a purge or a deletion, which would remove what it
            // acknowledges now.
            _ if ahead > peers_needed => Some(Unready::Lagging),
            _ => (!has_quorum).then_some(Unready::NoQuorum),
        };
        // The incarnation guard drops frames of much higher views until it is told that the
        // metadata is current. Here barriers keep the frames of other incarnations off every link,
        // so tell it that once per report interval.
        if cx.now.is_multiple_of(cx.timers.beat()) {
            cx.incarnation_guard.confirm();
        }
        let records = || self.peers.values().map(|peer| &peer.record);
        // Each tick is a round of the read index. It is confirmed once a quorum has been heard
        // since that tick, and no peer has a higher revision.
        let heard_since = |tick| records().filter(|record| record.heard_at() >= tick).count();
        let is_confirmed = |tick: &u64| ahead == 0 && heard_since(*tick) >= peers_needed;
        let confirmed = records().map(PeerRecord::heard_at).filter(is_confirmed);
        let clocks = records().filter_map(|record| record.clock(cx.now));
        let absent = cx.peers.disconnected();
        let linked = self.peers.iter().filter(|(id, _)| !absent.contains(**id));
        Coordination::ByHost {
            // Until a peer's clock is known, `awaiting_peers` refuses writes to topics with an
            // expiry.
            clock: MajorityClock::of(nodes, own_micros, clocks, 0).awaiting_peers(),
            disk_pace,
            is_cut_off: cx.has_peers() && self.unready.is_some(),
            linked_elsewhere: PeerRecord::reached(absent, linked.map(|(_, peer)| peer.record)),
            next_round: cx.now + 1,
            confirmed_round: confirmed.max().unwrap_or(0),
        }
    }

    fn send_barriers(&mut self, revision: u64, own_micros: u64, cx: &mut Context) {
        let absent = cx.peers.disconnected();
        let report_interval = cx.timers.beat();
        for (&to, peer) in &mut self.peers {
            if !absent.contains(to)
                && peer
                    .record
                    .take_due_barrier(revision, report_interval, cx.now)
            {
                let header =
                    Mark::Barrier.header(cx.identity.cluster, cx.identity.replica, revision);
                let mut body = own_micros.to_le_bytes().to_vec();
                body.extend(absent.iter().map(|node| node.0));
                let message = Message::sealed(header, &body);
                cx.out.push(Output::Send { to, message });
                peer.allow_shared_logs(to, cx);
            }
        }
    }
}
