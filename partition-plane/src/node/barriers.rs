//! Frames pass only between replicas of one incarnation of a partition.
//!
//! A frame does not name its incarnation. So the host says for each peer up to which revision of
//! the topology both ends of the link have come. A group exchanges frames with a peer only if it
//! was created by then: the peer then neither runs its predecessor, nor sends for its successor.

use std::collections::BTreeMap;

use biplane_wire::{Command, GroupId, Message, ReplicaId};

use super::io::{Output, Outputs};
use crate::config::spec::GroupSpec;

/// A frame whose receiver has yet to learn of its group.
struct Held {
    to: ReplicaId,
    group: GroupId,
    created_revision: u64,
    message: Message,
}

#[derive(Default)]
pub(crate) struct Barriers {
    /// A peer without an entry does not tell, and only views keep incarnations apart.
    shared: BTreeMap<ReplicaId, u64>,
    held: Vec<Held>,
    held_bytes: usize,
}

impl Barriers {
    /// Whether frames pass between `peer` and a group, of which this node may know nothing.
    pub(crate) fn admits(&self, peer: ReplicaId, spec: Option<&GroupSpec>) -> bool {
        let shared = self.shared.get(&peer);
        shared.is_none_or(|shared| spec.is_some_and(|spec| spec.created_revision <= *shared))
    }

    /// Keeps a frame that begins an exchange, so that a new group or link waits for no timer. A
    /// `StartView` is among them, or the prepares of its view would reach an older peer first.
    pub(crate) fn hold(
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
        if begins && self.held_bytes + message.size() <= bytes_max {
            self.held_bytes += message.size();
            self.held.push(Held {
                to,
                group: spec.group,
                created_revision: spec.created_revision,
                message,
            });
        }
    }

    /// Takes the host's word, and sends what has waited for it.
    pub(crate) fn set(&mut self, peer: ReplicaId, shared: Option<u64>, out: &mut Outputs) {
        match shared {
            Some(revision) => self.shared.insert(peer, revision),
            None => self.shared.remove(&peer),
        };
        let revision = shared.unwrap_or(u64::MAX);
        for Held { to, message, .. } in
            self.take(|held| held.to == peer && held.created_revision <= revision)
        {
            // The log may have grown since, and a peer with barriers asks for the present one.
            if shared.is_none() || message.command() != Command::StartView {
                out.push(Output::Send { to, message });
            }
        }
    }

    /// A group ended.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.take(|held| held.group == group);
    }

    /// A link ended.
    pub(crate) fn forget_peer(&mut self, peer: ReplicaId) {
        self.take(|held| held.to == peer);
    }

    fn take(&mut self, is_wanted: impl Fn(&Held) -> bool) -> Vec<Held> {
        let taken: Vec<_> = self.held.extract_if(.., |held| is_wanted(held)).collect();
        self.held_bytes -= taken.iter().map(|held| held.message.size()).sum::<usize>();
        if self.held.is_empty() {
            self.held.shrink_to_fit();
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
        barriers.hold(&created_at(3), PEER, probe.clone(), usize::MAX);
        barriers.forget(GroupId(7));
        for _ in 0..2 {
            barriers.hold(&created_at(5), PEER, probe.clone(), probe.size());
        }
        barriers.set(PEER, Some(4), &mut out);
        assert!(out.is_empty());
        barriers.set(PEER, Some(5), &mut out);
        assert_eq!(out.len(), 1);
    }
}
