//! Handles the changes of a replica's role, and the events of the node that may cause one.

use biplane_vsr as vsr;
use biplane_wire::ReplicaId;

use super::Group;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::io::{Output, RoleChange};

impl Group {
    pub(super) fn on_role(&mut self, role: vsr::RoleChange, cx: &mut Context) {
        use vsr::RoleChange::{Backup, Primary};
        let part = &self.part;
        let is_normal = matches!(role, Primary { .. } | Backup { .. });
        if is_normal {
            cx.budgets.elections.ended(part.id(), cx.now);
        }
        self.repair.set_normal_since(is_normal.then_some(cx.now));
        // The next op to apply may have changed, so the purge must find its marker again.
        self.purge.forget_marker();
        self.older_primary.on_role_change();
        self.divergence_detector.on_role_change(&self.part);
        self.replace_damaged_batches(cx);
        self.on_elected(cx);
        self.publish_role(cx);
    }

    /// Resets the state that depends on the role, and reports the new role to the host.
    pub(super) fn publish_role(&mut self, cx: &mut Context) {
        let part = &mut self.part;
        let out = &mut cx.scratch.vsr;
        let group = part.id();
        let is_primary = part.replica.is_primary();
        part.replica
            .set_cut_off(cx.is_cut_off, &mut part.state, out);
        self.clients.on_role_change(is_primary, part);
        if !is_primary {
            cx.transfer_provider.withdraw(group);
        }
        // Repair forgets any batch that was refused for its offsets under the previous primary.
        self.repair.forget_refusal(part);
        let view = part.replica.view();
        let primary = part.replica.primary();
        cx.out.push(Output::Role(RoleChange {
            group,
            view,
            primary,
            is_primary,
        }));
    }

    /// Handles a connection to a peer that came up or went down.
    pub(crate) fn on_link_change(&mut self, replica: ReplicaId, connected: bool, cx: &mut Context) {
        if connected {
            self.storage.retention.on_peer_connected();
        } else {
            self.repair.on_peer_lost(replica);
        }
        self.step(vsr::Input::Peer { replica, connected }, cx);
    }

    /// Tells the replica that a quorum has lost its links to `peer`.
    pub(crate) fn on_peer_gone(&mut self, peer: ReplicaId) {
        self.part.replica.note_gone(peer);
    }

    pub(crate) fn limit_pipeline(&mut self, depth: u16) {
        self.part.replica.limit_pipeline(depth);
    }

    /// Tells the replica which disconnected peers may still be connected to another node.
    pub(crate) fn on_linked_elsewhere(&mut self, cx: &mut Context) {
        self.part
            .replica
            .set_linked_elsewhere(cx.peers.linked_elsewhere);
    }

    /// Passes an input to the replica, and settles.
    pub(crate) fn step(&mut self, input: vsr::Input, cx: &mut Context) {
        self.part.step(input, cx);
        self.settle(cx);
    }

    /// Tells the replica whether the node is cut off from a quorum.
    pub(crate) fn on_cut_off(&mut self, cx: &mut Context) {
        let Partition { replica, state, .. } = &mut self.part;
        replica.set_cut_off(cx.is_cut_off, state, &mut cx.scratch.vsr);
        self.settle(cx);
    }

    /// Starts a handover. With `is_final` this replica *retires*: it never becomes primary again.
    pub(crate) fn hand_over(&mut self, is_final: bool, to: Option<ReplicaId>, cx: &mut Context) {
        let Partition { replica, state, .. } = &mut self.part;
        match to {
            _ if is_final => replica.retire_to(to, state, &mut cx.scratch.vsr),
            Some(to) => replica.hand_over_to(to, state, &mut cx.scratch.vsr),
            None => replica.hand_over(state, &mut cx.scratch.vsr),
        }
        self.settle(cx);
    }
}
