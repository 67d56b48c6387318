//! Lets frames pass only between replicas of the same incarnation of a partition.
//!
//! A partition's id can be reused, and a frame does not name its incarnation. So each node sends
//! its peers a *barrier*: a frame with the topology revision that it has reached, after which it
//! sends no frame of a partition that was deleted by then. The host reports for each peer the
//! *shared* revision: the topology revision that both ends of the link have reached. A group
//! exchanges frames with a peer only if it was created at or before that revision. The peer then
//! neither runs the group's predecessor nor sends frames for its successor.

use std::collections::BTreeMap;

use biplane_wire::{Command, GroupId, Message, ReplicaId};

use crate::config::spec::GroupSpec;
use crate::node::io::{Output, Outputs};

/// A frame that waits until its receiver has learned of its group.
struct QueuedFrame {
    to: ReplicaId,
    group: GroupId,
    created_revision: u64,
    message: Message,
}

#[derive(Default)]
pub(crate) struct Barriers {
    /// The revision shared with each peer. A peer without an entry sends no barriers, so only views
    /// keep incarnations apart.
    shared: BTreeMap<ReplicaId, u64>,
    queued: Vec<QueuedFrame>,
    queued_bytes: usize,
}

impl Barriers {
    /// Whether frames may pass between `peer` and a group. `spec` is `None` if this node does not
    /// know the group.
    pub(crate) fn admits(&self, peer: ReplicaId, spec: Option<&GroupSpec>) -> bool {
        let shared = self.shared.get(&peer);
        shared.is_none_or(|shared| spec.is_some_and(|spec| spec.created_revision <= *shared))
    }

    /// Queues a frame that begins an exchange with a peer that does not know the group yet, so that
    /// a new group or link need not wait for a retry timer. Other frames are dropped. `StartView`
    /// is queued too, or the prepares of its view would reach an Apache Iggy peer first.
    pub(crate) fn enqueue(
        &mut self,
        spec: &GroupSpec,
        to: ReplicaId,
        message: Message,
        bytes_max: usize,
    ) {
        use Command::{
            Prepare, RequestStartView, RequestStateTransfer, StartView, StartViewChange,
        };
        let begins = matches!(
            message.command(),
            Prepare | RequestStartView | RequestStateTransfer | StartView | StartViewChange
        );
        if begins && self.queued_bytes + message.size() <= bytes_max {
            self.queued_bytes += message.size();
            self.queued.push(QueuedFrame {
                to,
                group: spec.group,
                created_revision: spec.created_revision,
                message,
            });
        }
    }

    /// Sets the revision shared with `peer`, and sends the frames that waited for it. `None` means
    /// that the peer sends no barriers.
    pub(crate) fn set(&mut self, peer: ReplicaId, shared: Option<u64>, out: &mut Outputs) {
        match shared {
            Some(revision) => self.shared.insert(peer, revision),
            None => self.shared.remove(&peer),
        };
        let revision = shared.unwrap_or(u64::MAX);
        for QueuedFrame { to, message, .. } in
            self.take(|queued| queued.to == peer && queued.created_revision <= revision)
        {
            // A queued `StartView` may be outdated, and a peer with barriers asks for the current
            // one.
            if shared.is_none() || message.command() != Command::StartView {
                out.push(Output::Send { to, message });
            }
        }
    }

    /// Drops the queued frames of a group that was closed.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.take(|queued| queued.group == group);
    }

    /// Drops the queued frames for a peer whose link has ended.
    pub(crate) fn forget_peer(&mut self, peer: ReplicaId) {
        self.take(|queued| queued.to == peer);
    }

    fn take(&mut self, is_wanted: impl Fn(&QueuedFrame) -> bool) -> Vec<QueuedFrame> {
        let taken: Vec<_> = self
            .queued
            .extract_if(.., |queued| is_wanted(queued))
            .collect();
        self.queued_bytes -= taken
            .iter()
            .map(|queued| queued.message.size())
            .sum::<usize>();
        if self.queued.is_empty() {
            self.queued.shrink_to_fit();
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::{RequestStartViewHeader, View};

    use super::*;

    const PEER: ReplicaId = ReplicaId(1);

    fn created_at(created_revision: u64) -> GroupSpec {
        GroupSpec {
            group: GroupId(7),
            created_revision,
            created_view: View(0),
            is_new: true,
            options: Default::default(),
            purge_generation: 0,
            deleted_up_to: 0,
            conversion: crate::config::spec::ConversionStage::NotWanted,
            converted: None,
        }
    }

    #[test]
    fn frames_wait_for_their_own_incarnation_and_end_with_it() {
        let mut barriers = Barriers::default();
        let mut out = Vec::new();
        let probe = Message::sealed(RequestStartViewHeader::new(Command::RequestStartView), &[]);
        assert!(barriers.admits(PEER, None), "an older peer");
        barriers.set(PEER, Some(2), &mut out);
        assert!(barriers.admits(PEER, Some(&created_at(2))));
        assert!(!barriers.admits(PEER, Some(&created_at(3))) && !barriers.admits(PEER, None));
        barriers.enqueue(&created_at(3), PEER, probe.clone(), usize::MAX);
        barriers.forget(GroupId(7));
        for _ in 0..2 {
            barriers.enqueue(&created_at(5), PEER, probe.clone(), probe.size());
        }
        barriers.set(PEER, Some(4), &mut out);
        assert!(out.is_empty());
        barriers.set(PEER, Some(5), &mut out);
        assert_eq!(out.len(), 1);
    }
}
