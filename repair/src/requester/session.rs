//! One repair session: a window of ops asked of one peer under one nonce.

use biplane_wire::{
    ClusterId, Command, GroupId, Message, Op, ReplicaId, RequestPreparesHeader, View,
};

use crate::view::NeedKind;

/// An open session.
#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) nonce: u128,
    pub(super) peer: ReplicaId,
    pub(super) kind: NeedKind,
    /// The view in which it was opened; it does not outlive it.
    pub(super) view: View,
    /// First op of the window when the session was opened.
    pub(super) opened_at: Op,
    /// First op of the last request.
    pub(super) from: Op,
    /// Last op of the window.
    pub(super) to: Op,
    /// Ticks since the last usable frame or request: those within the link's delay, and those
    /// beyond it.
    under_way: u32,
    pub(super) idle: u32,
    /// Retries since the last progress.
    pub(super) stalled_rounds: u32,
    /// Ops stored since the last request: what "progress" means.
    pub(super) stored_in_round: u64,
    /// The applied point at the last request; its rise is progress as well.
    pub(super) commit_min_in_round: Op,
    /// The peer is not connected any more.
    pub(super) peer_lost: bool,
    pub(super) stored: u64,
    pub(super) ticks: u64,
}

impl Session {
    pub(super) fn new(
        nonce: u128,
        peer: ReplicaId,
        kind: NeedKind,
        view: View,
        window: (Op, Op),
    ) -> Self {
        assert!(nonce != 0, "a nonce names a session");
        let (from, to) = window;
        Self {
            nonce,
            peer,
            kind,
            view,
            opened_at: from,
            from,
            to,
            under_way: 0,
            idle: 0,
            stalled_rounds: 0,
            stored_in_round: 0,
            commit_min_in_round: Op::ZERO,
            peer_lost: false,
            stored: 0,
            ticks: 0,
        }
    }

    /// Whether it serves a primary-elect, which has rules of its own.
    pub(super) fn is_elect(&self) -> bool {
        self.kind == NeedKind::Elect
    }

    /// Whether the last request brought anything.
    pub(super) fn has_progressed(&self, commit_min: Op) -> bool {
        self.stored_in_round > 0 || commit_min > self.commit_min_in_round
    }

    pub(super) fn begin_wait(&mut self) {
        self.under_way = 0;
        self.idle = 0;
    }

    /// A tick passed without an answer, which may be under way for `delay` ticks.
    pub(super) fn wait(&mut self, delay: u32) {
        if self.under_way < delay {
            self.under_way += 1;
        } else {
            self.idle = self.idle.saturating_add(1);
        }
    }

    /// Starts a round: the request for `[from, to]` leaves now.
    pub(super) fn begin_round(&mut self, from: Op, to: Op, commit_min: Op) {
        assert!(Op::ZERO < from && from <= to, "a request names a window");
        self.from = from;
        self.to = to;
        self.begin_wait();
        self.stored_in_round = 0;
        self.commit_min_in_round = commit_min;
    }

    /// The request of the current round.
    pub(super) fn request(&self, cluster: ClusterId, group: GroupId, own: ReplicaId) -> Message {
        let mut header = RequestPreparesHeader::new(Command::RequestPrepares);
        header.frame.set_cluster(cluster);
        header.frame.set_replica(own);
        header.set_nonce(self.nonce);
        header.set_from_op(self.from);
        header.set_to_op(self.to);
        header.set_group(group);
        Message::sealed(header, &[])
    }
}

#[cfg(test)]
#[path = "../../tests/support/dump.rs"]
mod dump;

#[cfg(test)]
mod tests {
    use super::dump::golden;
    use super::*;

    #[test]
    fn request_is_the_frame_of_the_specification() {
        let nonce = 0xf0e0_d0c0_b0a0_9080_7060_5040_3020_1000;
        let window = (Op(6), Op(133));
        let session = Session::new(nonce, ReplicaId(0), NeedKind::Gap, View(2), window);
        let cluster = ClusterId(0x1122_3344_5566_7788_9900_aabb_ccdd_eeff);
        let message = session.request(cluster, GroupId::METADATA, ReplicaId(2));
        let expected = golden(include_str!(
            "../../tests/golden/request_prepares_6_133.txt"
        ));
        assert_eq!(message.to_vec(), expected);
    }
}
