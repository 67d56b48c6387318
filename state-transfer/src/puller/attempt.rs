//! One attempt: a nonce, a peer, and from its descriptor on the artifacts it consists of.

use biplane_wire::{
    Command, Message, ReplicaId, RequestStateChunkHeader, RequestStateTransferHeader,
};

use super::PullerConfig;
use super::fetch::{Fetch, Wanted};

/// An attempt. The nonce ties everything that arrives to it, so it is never reused.
#[derive(Clone)]
pub(super) struct Attempt {
    pub(super) nonce: u128,
    pub(super) peer: ReplicaId,
    /// Whether the attempt asks only for a descriptor, and so takes no slot in the pull budget.
    pub(super) is_descriptor_only: bool,
    /// Ticks since the last progress or request: those within the link's delay, and those beyond
    /// it.
    under_way: u32,
    pub(super) idle: u32,
    /// Requests repeated since the last progress.
    pub(super) stalls: u32,
    pub(super) ticks: u64,
    /// Set by the descriptor.
    pub(super) fetch: Option<Fetch>,
}

impl Attempt {
    pub(super) fn new(nonce: u128, peer: ReplicaId) -> Self {
        assert!(nonce != 0, "a nonce names an attempt");
        Self {
            nonce,
            peer,
            is_descriptor_only: false,
            under_way: 0,
            idle: 0,
            stalls: 0,
            ticks: 0,
            fetch: None,
        }
    }

    /// Records that a frame arrived, so the attempt is not stalled.
    pub(super) fn mark_progress(&mut self) {
        self.begin_wait();
        self.stalls = 0;
    }

    pub(super) fn begin_wait(&mut self) {
        self.under_way = 0;
        self.idle = 0;
    }

    /// A tick passed without the answer, which may be under way for `delay` ticks.
    pub(super) fn wait(&mut self, delay: u32) {
        if self.under_way < delay {
            self.under_way += 1;
        } else {
            self.idle = self.idle.saturating_add(1);
        }
    }

    /// Whether something is expected from the peer.
    pub(super) fn is_waiting(&self) -> bool {
        self.fetch.as_ref().is_none_or(Fetch::is_waiting)
    }

    /// The request for the descriptor, or those for chunks that are due and not out yet.
    pub(super) fn requests(&mut self, sender: &PullerConfig) -> Vec<Message> {
        let nonce = self.nonce;
        let Some(fetch) = &mut self.fetch else {
            let mut header = RequestStateTransferHeader::new(Command::RequestStateTransfer);
            header.frame.set_cluster(sender.cluster);
            header.frame.set_replica(sender.replica);
            header.set_nonce(nonce);
            header.set_group(sender.group);
            return vec![Message::sealed(header, &[])];
        };
        let request = |wanted: Wanted| {
            let mut header = RequestStateChunkHeader::new(Command::RequestStateChunk);
            header.frame.set_cluster(sender.cluster);
            header.frame.set_replica(sender.replica);
            header.set_nonce(nonce);
            header.set_group(sender.group);
            header.set_artifact(wanted.artifact);
            header.set_offset(wanted.offset);
            header.set_length(wanted.length);
            Message::sealed(header, &[])
        };
        fetch.ask().map(request).collect()
    }
}

#[cfg(test)]
#[path = "../../tests/support/dump.rs"]
mod dump;

#[cfg(test)]
mod tests {
    use biplane_wire::{ClusterId, GroupId, Manifest, Op, View};

    use super::dump::golden;
    use super::*;
    use crate::Offer;
    use crate::puller::fetch::Download;

    const NONCE: u128 = 0xf0e0_d0c0_b0a0_9080_7060_5040_3020_1000;

    #[test]
    fn requests_are_the_frames_of_the_specification() {
        let sender = PullerConfig {
            cluster: ClusterId(0x1122_3344_5566_7788_9900_aabb_ccdd_eeff),
            group: GroupId::METADATA,
            replica: ReplicaId(2),
            replica_count: 3,
            plane: crate::PlaneKind::Metadata,
            limits: crate::PullLimits {
                chunk_bytes: 262_144,
                ..crate::PullLimits::tiny()
            },
            seed: 0,
        };
        let mut attempt = Attempt::new(NONCE, ReplicaId(0));
        let request = attempt.requests(&sender).remove(0);
        let expected = golden(include_str!(
            "../../tests/golden/request_state_transfer.txt"
        ));
        assert_eq!(request.to_vec(), expected);
        let manifest = golden(include_str!("../../tests/golden/manifest_m2.txt"));
        let manifest = Manifest::decode(&manifest).expect("a manifest");
        let offer = Offer {
            peer: ReplicaId(0),
            view: View(3),
            commit_op: Op(195),
            commit_max: Op(200),
            commit_max_local: Op(0),
            entries: manifest.iter().collect(),
        };
        let mut fetch = Fetch::new(offer, 1, sender.limits.chunk_bytes);
        let (index, entry) = fetch.take_next().expect("an artifact");
        fetch.open(Download::new(index, entry));
        attempt.fetch = Some(fetch);
        let request = attempt.requests(&sender).remove(0);
        let expected = golden(include_str!("../../tests/golden/request_state_chunk.txt"));
        assert_eq!(request.to_vec(), expected);
    }
}
