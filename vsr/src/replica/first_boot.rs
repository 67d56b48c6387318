//! Lets the first boot of a cluster continue after a restart has interrupted it.
//!
//! A restarted blank replica must assume that it lost data as soon as a peer is a member or has a
//! log. Without these calls, such a cluster could be left with too few members to elect a primary.
//!
//! The *first primary*, or *founder*, is replica 0, which leads the first view.

use biplane_wire::{Op, ReplicaId, View};

use super::{Context, Replica};
use crate::io::Output;
use crate::plane::Plane;
use crate::quorum::ReplicaSet;
use crate::role::amnesia::Amnesia;

impl Replica {
    /// Returns the blank peers with which this replica waits to form a new group by majority. The
    /// caller stores them with its amnesia marker, and passes them to
    /// [`Replica::recall_cofounders`] after a restart.
    #[must_use]
    pub fn cofounders(&self) -> ReplicaSet {
        let amnesia = self.role.amnesia();
        amnesia.map_or(ReplicaSet::EMPTY, Amnesia::blank_peers)
    }

    /// Restores the cofounders from before a restart. These peers count as blank even if they have
    /// become members, as long as they are empty.
    pub fn recall_cofounders(&mut self, peers: ReplicaSet) {
        if let Some(amnesia) = self.role.amnesia_mut() {
            amnesia.recall_blank_peers(peers);
        }
    }

    /// Whether this replica is empty, shows no sign of having run before, and needs a primary to
    /// become a member.
    #[must_use]
    pub fn awaits_founder(&self) -> bool {
        self.role
            .amnesia()
            .is_some_and(Amnesia::awaits_first_primary)
    }

    /// Lets the first primary lead again, in a view above `above`, if it has followed no other
    /// primary and has committed none of its ops.
    ///
    /// The caller must have an answer from every peer: none knows of a commit, and so many [wait
    /// for the first primary](Replica::awaits_founder) that the rest cannot hold an election.
    pub fn resume_first_boot<P: Plane>(
        &mut self,
        above: View,
        plane: &mut P,
        out: &mut Vec<Output>,
    ) {
        let own = self.config.replica;
        let head = self.log.header(self.op_head);
        // Replica 0 qualifies if it led its log view, knows of no commit, and has its whole log
        // verified and on disk.
        let is_first_primary = own == ReplicaId(0)
            && self.views.log_view().primary(self.config.replica_count) == own
            && self.is_member()
            && self.commit_max() == Op::ZERO
            && head.is_some_and(|header| header.commit() == Op::ZERO)
            && self.verified_durable_head() == self.op_head;
        if !is_first_primary || self.is_normal() || self.halted.is_some() {
            return;
        }
        let Some(view) = self.next_view_of(own, above.max(self.view())) else {
            return;
        };
        tracing::info!(view = view.0, "resuming an interrupted first boot");
        let mut cx = Context { plane, out };
        // The replica starts a view change, and makes its own log that of the new view, without a
        // merge.
        self.elect_after_probing(view, &mut cx);
        self.elect_with_own_log(self.op_head, &mut cx);
        self.finish_call(&mut cx);
    }
}
