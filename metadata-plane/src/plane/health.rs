//! The methods with which the host runs a node safely: readiness, recovery after data loss,
//! conflicts with the cluster's log, and the handover of the primary's role at a stop.

use biplane_vsr::{HaltReason as ReplicaHalt, ReplicaSet, Unready};
use biplane_wire::{Op, ReplicaId};

use super::first_boot;
use super::recovery_mark::{MetadataLoss, RecoveryMarkState};
use super::{MetadataPlane, RootUser};
use crate::io::{HaltReason, Output};
use crate::state::MetadataState;

impl MetadataPlane {
    /// Returns why this replica lacks its data or a quorum now, or `None` if it is ready.
    pub fn unready(&self) -> Option<Unready> {
        let reasons = [
            // The first reason that applies is reported, unless the core has one of its own.
            (self.halted, Unready::Unusable),
            (self.storage.is_full(), Unready::DiskFull),
            (self.is_recovering(), Unready::Refilling),
            (
                self.is_silent || !self.liveness.has_quorum(&self.replica, self.ticks),
                Unready::NoQuorum,
            ),
            (
                self.lag.is_behind() || self.replica.leads() && !self.state_machine.caught_up,
                Unready::Lagging,
            ),
        ];
        let own = reasons.into_iter().find(|(applies, _)| *applies);
        match self.replica.unready() {
            // So many peers are amnesic that the rest cannot elect a primary.
            Some(Unready::NoPrimary) if self.liveness.is_quorum_lost() && !self.is_recovering() => {
                Some(Unready::QuorumLost)
            }
            core => core.or(own.map(|(_, reason)| reason)),
        }
    }

    /// Whether this node may have lost data, and has not yet refilled it from its peers. Its state
    /// is incomplete then, so the host must answer no login and no read from it.
    pub fn is_recovering(&self) -> bool {
        self.storage.recovery_mark().state() != RecoveryMarkState::Clear
    }

    /// Returns the topology revision at which the node's last recovery ended. Partitions created up
    /// to it may have run on this node before it lost its data. Returns 0 if it never lost any.
    pub fn refilled_revision(&self) -> u64 {
        self.storage.recovery_mark().refilled_revision()
    }

    /// Whether the node has heard no quorum for the heartbeat timeout.
    pub fn is_cut_off(&self) -> bool {
        self.is_silent || self.liveness.is_cut_off(&self.replica, self.ticks)
    }

    /// Whether links are up to a quorum that includes the primary, if the view has one.
    pub fn reaches_quorum(&self) -> bool {
        self.liveness.reaches_quorum(&self.replica)
    }

    /// Makes the closed link to `peer` count as lost at once, because reconnecting would not help.
    pub fn give_up_link(&mut self, peer: biplane_wire::ReplicaId) {
        self.liveness.mark_lost_now(peer, self.ticks);
    }

    /// Sets the peers whose answers to its peer query an amnesic replica may count: those whose
    /// settings the host has found to match. `may_conclude` says whether the replica may act on the
    /// answers yet, by starting a first boot or a refill.
    pub fn trust(&mut self, peers: ReplicaSet, may_conclude: bool, out: &mut Vec<Output>) {
        if !self.halted {
            let state_machine = &mut self.state_machine;
            let core_outputs = &mut self.core_outputs;
            self.replica
                .trust(peers, may_conclude, state_machine, core_outputs);
            self.settle(out);
        }
    }

    /// Whether the replica has neither log nor state, and still waits for its peers' answers.
    pub fn is_empty(&self) -> bool {
        self.replica.unready() == Some(Unready::AwaitingPeers)
            && self.replica.op_head().max(self.replica.commit_max()) == Op::ZERO
    }

    /// Replaces the root user, but only on a replica that [is empty](Self::is_empty). The host must
    /// have stored the new one for the next start.
    pub fn adopt_root(&mut self, root: RootUser) {
        if self.is_empty() {
            self.state_machine.state =
                MetadataState::with_root(&root.username, &root.password_hash);
            self.config.root = root;
        }
    }

    /// Returns a topology revision at or above that of every partition created before this start,
    /// or `None` until the replica has caught up that far.
    pub fn past_revision(&self) -> Option<u64> {
        self.new_op_bound.last_old_revision()
    }

    /// Makes a primary pass its role to `successor`.
    pub fn hand_over_to(&mut self, successor: ReplicaId, out: &mut Vec<Output>) {
        if !self.halted {
            let state_machine = &mut self.state_machine;
            let core_outputs = &mut self.core_outputs;
            self.replica
                .hand_over_to(successor, state_machine, core_outputs);
            self.settle(out);
        }
    }

    /// Returns the peers that count as *gone*: a quorum has lost its links to them for longer than
    /// a short grace period.
    pub fn gone_peers(&self) -> ReplicaSet {
        self.liveness.gone(&self.replica, self.ticks)
    }

    /// Describes how the ops committed here contradict the cluster's log, if they do. The plane has
    /// then emitted [`Output::Halt`], and has changed none of its files.
    pub fn conflict(&self) -> Option<&str> {
        self.conflict.as_deref()
    }

    /// Prepares for a stop: the replica accepts no more requests, and a primary hands its role
    /// over.
    pub fn begin_stop(&mut self, out: &mut Vec<Output>) {
        self.retire_to(None, out);
    }

    /// Prepares for a stop like [`MetadataPlane::begin_stop`], but lets the host choose the next
    /// primary.
    pub fn retire_to(&mut self, successor: Option<ReplicaId>, out: &mut Vec<Output>) {
        if !self.halted {
            let state_machine = &mut self.state_machine;
            let core_outputs = &mut self.core_outputs;
            self.replica
                .retire_to(successor, state_machine, core_outputs);
            self.settle(out);
        }
    }

    /// Whether the group can do without this node, after [`MetadataPlane::begin_stop`].
    pub fn is_handed_over(&self) -> bool {
        self.halted || !self.replica.is_handing_over()
    }

    /// Halts the plane if `conflict` is set. Returns whether the plane has a conflict.
    pub(super) fn halt_on_conflict(
        &mut self,
        conflict: Option<String>,
        out: &mut Vec<Output>,
    ) -> bool {
        if let Some(conflict) = conflict {
            tracing::error!(%conflict, "this node's metadata conflicts with the cluster's");
            self.conflict = Some(conflict);
            let op = self.replica.commit_min();
            self.halt(HaltReason::Replica(ReplicaHalt::ForkedLog { op }), out);
        }
        self.conflict.is_some()
    }

    /// Until the first commit, records which peers take part in the first boot, and resumes a first
    /// boot that was interrupted.
    pub(super) fn advance_first_boot(&mut self) {
        if self.replica.commit_max() > Op::ZERO {
            return;
        }
        self.storage
            .record_first_boot_peers(self.replica.cofounders());
        // The first primary waits until enough peers have become members.
        for (peer, answer) in self.liveness.answers() {
            self.first_boot_members.on_answer(peer, answer);
        }
        // The first boot was interrupted if no peer is Normal or knows of a commit, and the members
        // are too few to elect a primary.
        if let Some(view) = first_boot::interrupted_view(&self.liveness, &self.replica) {
            // Forget the answers, so that each set of them causes only one attempt.
            self.liveness.forget_answers();
            self.replica
                .resume_first_boot(view, &mut self.state_machine, &mut self.core_outputs);
        }
    }

    /// Clears the recovery mark once the replica is refilled, or has become primary with the data
    /// that it has, as after a forced lead.
    pub(super) fn advance_recovery(&mut self, out: &mut Vec<Output>) {
        if self.storage.recovery_mark().state() != RecoveryMarkState::Set {
            return;
        }
        // With a loss below `SinceRestore`, at most the snapshot is missing, and the replica still
        // votes.
        let is_amnesic = self.storage.recovery_mark().loss() >= MetadataLoss::SinceRestore;
        let is_over = if is_amnesic {
            self.replica.is_refilled()
        } else {
            self.has_recovered_state()
        };
        if is_over || self.replica.is_caught_up_primary() {
            // The partitions have lost nothing if only the snapshot was lost, or if no node had any
            // data to refill from.
            let revision = if is_amnesic && self.replica.is_normal() {
                self.state_machine.state.streams().revision()
            } else {
                0
            };
            self.with_disk(out, |storage, disk| {
                storage.clear_recovery_mark(revision, disk)
            });
        }
    }

    /// Whether a restart would find as much state as the lost snapshot and the log had together.
    fn has_recovered_state(&self) -> bool {
        let saved = self
            .storage
            .snapshot_on_disk()
            .map_or(Op::ZERO, |saved| saved.op);
        let mut logged = (saved.0 + 1..=self.committed_at_boot.0).map(Op);
        self.replica.commit_min() >= self.committed_at_boot
            && logged.all(|op| self.replica.log().is_durable(op))
    }

    /// Tells the core that the recovery mark, its amnesia marker, is durable (`Set`) or has been
    /// removed (`Clear`).
    pub(super) fn on_recovery_mark(&mut self, state: RecoveryMarkState) {
        let state_machine = &mut self.state_machine;
        let core_outputs = &mut self.core_outputs;
        match state {
            RecoveryMarkState::Set => self.replica.amnesia_marked(state_machine, core_outputs),
            RecoveryMarkState::Clear => {
                let op = self.replica.commit_min().0;
                self.replica.end_amnesia(state_machine, core_outputs);
                tracing::info!(
                    op,
                    "metadata is complete; this node now takes part in elections"
                );
            }
            RecoveryMarkState::Setting | RecoveryMarkState::Clearing => {}
        }
        self.new_op_bound.on_replica_step(&self.replica);
    }
}
