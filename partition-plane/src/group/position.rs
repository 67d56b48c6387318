//! Handles a replica that loses or regains its position in the group's log.
//!
//! A replica *diverges* when the group continues without an op that the replica has applied. It
//! then detaches, or its files are quarantined. It gets a position again by a state transfer from
//! the primary, or by winning an election.
//!
//! The *base* of a log is the state from which it begins. It need not be empty: a primary that is
//! an Apache Iggy peer restarts its log at op 0 and keeps its messages, and an election may declare
//! the winner's files to be a new base.

use biplane_vsr as vsr;
use biplane_wire::{Op, ReplicaFrame, StateTransferTargetHeader};

use super::Group;
use crate::config::options::LossCause;
use crate::node::context::Context;
use crate::node::problems::reasons::Divergence;
use crate::restart::older_primary::QueryAction;
use crate::transfer::pull::PullCommand;

impl Group {
    /// Handles a `StartView`, whose log may lack the op that this replica has applied.
    pub(super) fn on_start_view(&mut self, frame: ReplicaFrame, cx: &mut Context) {
        // A running purge relies on the replica staying at its op. The replica asks for the view
        // again later.
        if self.part.state.has_memory_log() && self.purge.is_running() {
            return;
        }
        if let ReplicaFrame::StartView(start_view) = &frame
            && let Some(reason) = self
                .divergence_detector
                .in_start_view(start_view, &self.part)
        {
            return self.on_divergence(Some(reason), cx);
        }
        let was_detached = self.part.replica.is_detached();
        let applied = self.part.replica.commit_min();
        self.part.step(vsr::Input::Frame(frame), cx);
        if self.part.replica.is_detached() && !was_detached {
            let view = self.part.replica.view();
            self.on_detached(Some(Divergence::OtherLog { view, applied }), cx);
        }
    }

    /// Whether the replica may still have messages that a purge has deleted elsewhere, and so must
    /// ignore frames for now. Without a position, an election ranks it by its number of messages,
    /// so it could win and bring them back. Only a read index of the metadata can rule out such a
    /// purge. A forced lead does not wait for it.
    pub(crate) fn may_have_purged_messages(&self, cx: &mut Context) -> bool {
        self.part.replica.commit_min() == Op::ZERO
            && self.part.state.has_memory_log()
            && self.part.state.committed_next > 0
            && !cx.options.force_lead.includes(self.part.id())
            && !cx.read_index.has_confirmed()
    }

    /// Handles a divergence, if there is a reason. A replica whose log is in memory detaches. With
    /// a prepare log, only damage or a quorum of old copies can cause it: the files are then
    /// quarantined, and the replica is refilled from its peers.
    pub(super) fn on_divergence(&mut self, reason: Option<Divergence>, cx: &mut Context) {
        match reason {
            Some(reason) if self.part.state.has_prepare_log() => {
                // Flush the deferred ops, because an operator will search the quarantined segments
                // for the lost messages.
                self.storage.deferred.release();
                // The plane quarantines the folder and opens the group again, on its next tick.
                cx.findings.ask_reset(self.part.id(), reason)
            }
            Some(_) => self.detach(reason, cx),
            None => {}
        }
    }

    /// Detaches a replica whose log is in memory. While files are being moved it does nothing, and
    /// the divergence has to be detected again.
    fn detach(&mut self, reason: Option<Divergence>, cx: &mut Context) {
        if self.part.state.has_memory_log()
            && !self.are_files_locked()
            && !self.part.replica.is_detached()
        {
            let part = &mut self.part;
            part.replica.detach(&mut part.state, &mut cx.scratch.vsr);
            self.on_detached(reason, cx);
        }
    }

    fn on_detached(&mut self, reason: Option<Divergence>, cx: &mut Context) {
        let group = self.part.id();
        if self.part.replica.is_amnesic() {
            self.older_primary.on_base_lost();
        }
        let state = &mut self.part.state;
        if let Some(reason) = reason {
            tracing::info!(%group, %reason, "diverged; taking the primary's state");
        }
        state.stored_messages.on_detached(reason.is_some());
        state.no_effect_through = Op::ZERO;
        state.drop_markers = Default::default();
        // Forget what the old log has led to: a batch that was refused because its offsets did not
        // continue the local ones, and a purge marker.
        self.repair.forget_refusal(&mut self.part);
        self.purge.forget_marker();
        // Flush all applied batches, regardless of the thresholds.
        self.storage.flusher.force();
        if cx.has_tail_log {
            // Keep a restart from replaying the lost ops from the tail log.
            self.storage.checkpoints.invalidate_tail_records();
        }
        cx.transfer_provider.forget(group);
    }

    /// Applies the result of an election by position, after a change of role.
    pub(super) fn on_elected(&mut self, cx: &mut Context) {
        let part = &mut self.part;
        if part.replica.leads() {
            self.older_primary.on_base_known();
        }
        let Some(elected) = part.replica.take_election() else {
            return;
        };
        part.state.stored_messages.set_matches_log();
        // An older release leaves no checkpoint, and its clean stop wrote all that it had applied.
        // If every replica has answered in the election (`was_complete`), nothing is lost.
        let is_upgrade = self.storage.checkpoints.is_absent()
            && elected.was_complete
            && cx.options.stopped_cleanly;
        if elected.has_new_base {
            self.storage
                .checkpoints
                .restart_at_applied_op(self.purge.applied(), part);
        }
        if elected.may_have_lost && !is_upgrade {
            part.report_loss(LossCause::QuorumRestarted, cx);
            // Consumer offset files that the crash left empty are part of that loss. No peer has a
            // copy that fits the new base state, and no backup could fetch that state while it
            // counts as damaged. So they are rewritten from memory, and no longer count as lost.
            if elected.has_new_base {
                for key in std::mem::take(&mut part.faults.lost_consumer_offsets) {
                    part.state.offsets.mark_dirty(key);
                }
            }
        }
    }

    /// Handles a `StateTransferTarget` if it answers a peer query of this group. Returns whether it
    /// did.
    pub(super) fn on_query_answer(
        &mut self,
        header: &StateTransferTargetHeader,
        cx: &mut Context,
    ) -> bool {
        let part = &mut self.part;
        let action = if part.replica.is_answer(header) {
            part.replica
                .take_answer(header, &mut part.state, &mut cx.scratch.vsr);
            Some(QueryAction::Nothing)
        } else {
            self.older_primary.on_answer(header, part)
        };
        let Some(action) = action else {
            return false;
        };
        // A peer whose answer has no position is an Apache Iggy peer.
        if vsr::PeerQuery::shows_positions(header) {
            cx.peers.mark_current_release(header.frame.replica())
        } else {
            cx.peers.mark_older(header.frame.replica())
        };
        match action {
            QueryAction::Nothing => {}
            QueryAction::FetchState => {
                self.detach(None, cx);
                self.request_state_transfer(cx);
            }
            QueryAction::UseLocalState => self.attach_at_op_zero(cx),
        }
        true
    }

    /// Records the host's word that an Apache Iggy primary has no messages.
    pub(crate) fn on_primary_empty(&mut self, cx: &mut Context) {
        self.older_primary.on_primary_empty();
        self.settle(cx);
    }

    /// Treats the local state as the state at op 0, to follow a primary that is an Apache Iggy
    /// peer. It acts only once all applied ops are flushed, because it drops them from memory.
    fn attach_at_op_zero(&mut self, cx: &mut Context) {
        if !self.part.is_flushed() || !self.are_files_idle() || self.is_dormant() {
            return;
        }
        self.step_transfer(PullCommand::Cancel, cx);
        let part = &mut self.part;
        // Drop the resident prepares from memory.
        part.evict_all(cx);
        part.replica.attach();
        part.state.stored_messages.on_attached_at_op_zero();
        self.storage
            .checkpoints
            .restart_at_applied_op(self.purge.applied(), part);
    }

    /// Asks the primary for its whole state.
    pub(super) fn request_state_transfer(&mut self, cx: &mut Context) {
        if !self.storage.superblock.has_files() {
            self.create_files(cx);
        } else if !self.transfer.is_active() {
            self.step_transfer(PullCommand::Start(self.part.replica.primary()), cx);
        }
    }
}
