//! Probing: a replica that has restarted or fallen behind asks for the current view with
//! `RequestStartView`, and the primary answers with `StartView`. This file also handles the timeout
//! for a primary that sends no heartbeats.
//!
//! A probing replica acknowledges nothing until a primary answers. If none does, all replicas may
//! have restarted at once, so it starts a view change with the log that it has. It does that when
//! its probes have timed out, or as soon as all peers probe too.

use biplane_wire::{FramePrefix, GroupId, ReplicaId, RequestStartViewHeader, View};

use super::{Context, Handled, Replica};
use crate::constants::VIEW_MAX;
use crate::io::{Output, RoleChange};
use crate::mutation::mutated;
use crate::plane::Plane;
use crate::role::Role;
use crate::role::primary::ProbeAnswer;
use crate::role::probe::Probe;
use crate::status::{Ignored, TransferStage};
use crate::timeout::TimerName;

impl Replica {
    /// Leaves the current role and starts probing for the current view.
    pub(super) fn begin_probe<P>(&mut self, cx: &mut Context<'_, P>) {
        self.leave_role(cx);
        self.role.recover(Probe::new(&self.config, self.view()));
        self.timers.stop(TimerName::RetransmitPrepares);
        self.timers.stop(TimerName::SendHeartbeat);
        self.timers.stop(TimerName::HeartbeatTimeout);
        self.timers.start(TimerName::Probe);
        cx.out
            .push(Output::Role(RoleChange::Recovering { view: self.view() }));
        super::transition!(
            self,
            node = self.config.replica.0,
            group = %self.config.group,
            view = self.view().0,
            observed = self.views.highest_seen().0,
            "probing"
        );
    }

    /// Sends the first probe early, because a frame that only a primary creates has arrived.
    /// Otherwise the first probe waits one interval, so that replicas that start together receive
    /// each other's probes.
    pub(super) fn probe_at_once(&mut self, frame: &FramePrefix, group: GroupId) {
        let is_current = self.check_sender(frame, group).is_ok() && frame.view() >= self.view();
        if let Role::Recovering {
            probe,
            amnesia: None,
        } = &mut self.role
            && is_current
            && probe.on_primary_seen()
        {
            self.timers.shorten_to(TimerName::Probe, 1);
        }
    }

    /// Handles the heartbeat timeout. A backup that has seen a later view probes for it; otherwise
    /// it starts a view change.
    pub(super) fn on_heartbeat_timer<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        if self.role.backup().is_none() {
            self.timers.stop(TimerName::HeartbeatTimeout);
        } else if self.views.has_seen_later_view() {
            self.begin_probe(cx);
        } else {
            self.enter_view_change(self.view().next(), cx);
        }
    }

    /// Handles the probe timer. A recovering replica probes again, or gives up and starts a view
    /// change. A replica in a view change checks whether the view has started without it.
    pub(super) fn on_probe_timer<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        if self.try_forced_lead(cx) {
            return;
        }
        match &mut self.role {
            Role::Primary(_) | Role::Backup { .. } => self.timers.stop(TimerName::Probe),
            Role::ViewChange(election) => {
                election.probe_interval_passed = true;
                self.timers.start(TimerName::Probe);
                // The view may have started and its `StartView` been lost. The primary-elect has no
                // replica to ask. The mutation omits this probe.
                if !self.is_primary_by_view_number() && !mutated!(NoViewProbe) {
                    self.broadcast_request_start_view(cx.out);
                }
                // A primary-elect asks all peers for a prepare that it lacks. It also stops waiting
                // for slow voters, or falls back to an election by position.
                self.ask_by_identity(cx.out);
                self.on_slow_election(cx);
            }
            Role::Recovering { probe, amnesia } => {
                let asks_again = probe.count_attempt(&self.config);
                if amnesia.is_some() {
                    self.on_amnesic_timer(cx);
                } else if asks_again {
                    self.timers.start(TimerName::Probe);
                    self.broadcast_request_start_view(cx.out);
                    self.elect_if_all_probe(cx);
                } else {
                    self.elect_after_probing(self.view().next(), cx);
                }
            }
        }
    }

    /// Starts a view change with the replica's own log, because no primary has answered.
    pub(super) fn elect_after_probing<P>(&mut self, view: View, cx: &mut Context<'_, P>) {
        // No peer has offered its state yet, so the replica gives up the state transfer.
        if self.transfer_stage == TransferStage::AwaitingTarget {
            self.abandon_transfer(cx);
        }
        self.enter_view_change(view, cx);
    }

    /// Starts a view change at once when all peers probe too. No replica is primary then, so no
    /// answer will come.
    fn elect_if_all_probe<P>(&mut self, cx: &mut Context<'_, P>) {
        if let Role::Recovering {
            probe,
            amnesia: None,
        } = &self.role
            && let Some(view) = probe.view_without_primary()
        {
            super::transition!(
                self,
                node = self.config.replica.0,
                group = %self.config.group,
                view = view.0,
                "all replicas probe"
            );
            self.elect_after_probing(view.next(), cx);
        }
    }

    /// Joins the change to `view` that `from` starts, if all peers have probed. If the replicas
    /// stopped in different views, only the replica that the highest view names as primary can tell
    /// that this view has no working primary, so the others must join its view change.
    pub(super) fn join_election_of_probers<P>(
        &mut self,
        from: ReplicaId,
        view: View,
        cx: &mut Context<'_, P>,
    ) {
        // The first election after a start may be set to wait for all connected peers.
        if let Role::Recovering {
            probe,
            amnesia: None,
        } = &mut self.role
            && view > self.views.view()
            && probe.joins(from, self.views.first_election_waits_for_all())
        {
            self.elect_after_probing(view, cx);
        }
    }

    /// Handles a peer's probe. The primary queues a `StartView` as the answer, and a replica that
    /// probes itself records that this peer does too.
    pub(super) fn on_request_start_view<P: Plane>(
        &mut self,
        header: &RequestStartViewHeader,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        self.check_sender(&header.frame, header.group())?;
        let from = header.frame.replica();
        if let Role::Recovering { probe, .. } = &mut self.role {
            probe.record_probe(&self.config, from, header.frame.view());
            self.elect_if_all_probe(cx);
            return Ok(());
        }
        if from == self.primary() {
            if header.frame.view() != self.view() {
                // The probe dates from another view of which the same replica was the primary.
                return Err(Ignored::ViewOlder);
            }
            // The primary or primary-elect itself is probing, so it will not lead this view. There
            // is no need to wait for a timeout.
            self.enter_view_change(self.view().next(), cx);
            return Ok(());
        }
        if !self.is_normal() {
            return Err(Ignored::Status);
        }
        let primary = self.role.primary_mut().ok_or(Ignored::NotPrimary)?;
        let view = header.frame.view();
        if view > self.views.view() {
            // The sender never follows an older view, and if it is amnesic it cannot start a view
            // change either. It also cannot lead, so a view that names it as primary is skipped.
            let is_skipped = view <= VIEW_MAX && view.primary(self.config.replica_count) == from;
            self.enter_view_change(if is_skipped { view.next() } else { view }, cx);
            return Ok(());
        }
        primary.queue_answer(ProbeAnswer {
            to: from,
            incarnation: header.incarnation(),
        });
        Ok(())
    }
}
