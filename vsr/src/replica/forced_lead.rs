//! The forced lead: a replica becomes primary without a quorum, because an operator commands it and
//! accepts the possible loss.
//!
//! If too many replicas have lost their data, no election can succeed. The chosen replica first
//! gives the group time to recover by itself. Then it queries its peers. Unless one of them knows
//! of a later commit, it starts a view above theirs with the intact part of its log, followed by
//! the plane's [`Plane::after_loss`] request.
//!
//! If a peer does know of a later commit, the replica refuses, and the operator repeats the command
//! on that peer. But every replica may know of a commit that none of them can read any more. So a
//! replica that has refused reports only the commits that it can supply, and follows a new primary
//! that has those. The last replica in the operator's round then leads, or names one that has more.

use biplane_wire::{GroupId, Op, StartViewHeader, StateTransferTargetHeader, View};

use super::{Context, Replica};
use crate::config::Config;
use crate::parts::in_memory::ElectedByPosition;
use crate::peer_query::PeerQuery;
use crate::plane::Plane;

/// The number of view change timeouts for which the group may still find a primary by itself.
const WAIT_TIMEOUTS: u64 = 2;

/// A pending operator command to lead.
#[derive(Clone, Debug)]
pub(super) struct ForcedLead {
    query: PeerQuery,
    /// The tick at which the replica starts to query its peers.
    due: u64,
}

impl ForcedLead {
    /// Records a peer's answer to the peer query.
    pub(super) fn on_answer(&mut self, config: &Config, header: &StateTransferTargetHeader) {
        if let Some(standing) = self.query.read(config, header) {
            self.query.note(header.frame.replica(), standing);
        }
    }
}

impl Replica {
    /// Makes a replica that was just opened become primary if its group cannot elect one.
    /// Acknowledged ops that this replica lacks are then lost. The command ends when the group has
    /// a primary.
    pub fn force_lead(&mut self) {
        let wait = WAIT_TIMEOUTS * u64::from(self.config.timers.view_change_status);
        self.controls.forced_lead = (!self.is_normal()).then(|| {
            Box::new(ForcedLead {
                query: PeerQuery::new(self.prng.next_u64()),
                due: self.timers.now() + wait,
            })
        });
    }

    /// Whether a command of [`Replica::force_lead`] is still pending.
    #[must_use]
    pub fn is_forced(&self) -> bool {
        self.controls.forced_lead.is_some()
    }

    pub(super) fn forced_query(&self) -> Option<&PeerQuery> {
        Some(&self.controls.forced_lead.as_ref()?.query)
    }

    /// Queries the peers, or acts on their answers. Returns whether the replica now starts a view.
    pub(super) fn try_forced_lead<P: Plane>(&mut self, cx: &mut Context<'_, P>) -> bool {
        let now = self.timers.now();
        let Some(forced) = self
            .controls
            .forced_lead
            .take_if(|forced| now >= forced.due)
        else {
            return false;
        };
        let answered = forced.query.answered();
        let unanswered = self.peers.reachable().minus(answered);
        if !unanswered.is_empty() || answered.len() + 1 < self.quorums.replication {
            for to in unanswered.iter() {
                self.send(to, forced.query.request(&self.config), cx.out);
            }
            self.controls.forced_lead = Some(forced);
            return false;
        }
        let voters = forced.query.members() + u8::from(self.is_member());
        let may_elect = voters >= self.quorums.view_change && self.failed_round().is_none();
        if may_elect
            || forced.query.answers().any(|peer| peer.is_normal)
            || self.controls.has_partial_state
            || self.is_installing_in_memory()
        {
            // The group may still recover without a loss, or this replica's state is incomplete, so
            // the wait starts again.
            self.force_lead();
            return false;
        }
        let head = self.usable_head();
        if let Some((peer, committed)) = forced.query.latest_commit().filter(|it| it.1 > head) {
            tracing::error!(
                group = %self.config.group,
                intact = head.0,
                committed = committed.0,
                peer = peer.0,
                "force-lead refused: a peer knows of later commits; run it on that node"
            );
            self.controls.accepts_loss = true;
            return false;
        }
        // Metadata without its first op or a snapshot would be that of a new cluster.
        if self.config.group == GroupId::METADATA && head == Op::ZERO && self.commit_max() > head {
            tracing::error!(
                group = %self.config.group,
                "force-lead refused: no node has usable metadata; restore a backup"
            );
            self.controls.accepts_loss = true;
            return false;
        }
        let above = forced.query.view_max().max(self.view());
        let Some(view) = self.next_view_of(self.config.replica, above) else {
            return false;
        };
        self.lead_with_log_up_to(view, head, cx);
        true
    }

    /// Returns the commit point that this replica reports to a peer's query.
    pub(super) fn reported_commit(&self) -> Op {
        if self.controls.accepts_loss {
            self.usable_commit()
        } else {
            self.commit_max()
        }
    }

    /// Forgets the commits that this replica cannot supply, if the operator has accepted their loss
    /// here and the new view of `header` lacks only those.
    pub(super) fn accept_loss_for(&mut self, header: &StartViewHeader) {
        if (self.controls.accepts_loss || self.is_forced())
            && header.frame.view() > self.views.log_view()
            && (self.usable_commit()..self.commit_max()).contains(&header.op())
        {
            tracing::warn!(
                group = %self.config.group,
                op = header.op().0,
                committed = self.commit_max().0,
                "force-lead: following a peer's shorter log; later acknowledged writes are lost"
            );
            self.lower_commit_max(self.usable_commit());
        }
    }

    /// Ends the operator's command, because the group has a primary again.
    pub(super) fn end_forced_lead(&mut self) {
        self.controls.forced_lead = None;
        self.controls.accepts_loss = false;
    }

    fn usable_commit(&self) -> Op {
        self.commit_max().min(self.usable_head())
    }

    /// Returns the last op of the log with which this replica could lead.
    fn usable_head(&self) -> Op {
        match self.in_memory {
            Some(_) => self.position().op,
            None => self.verified_durable_head(),
        }
    }

    /// Returns the end of the unbroken run of verified and durable ops above the applied op, at
    /// most the pipeline's capacity above the commit point.
    pub(super) fn verified_durable_head(&self) -> Op {
        let most = Op(self.commit_max().0 + u64::from(self.config.limits.prepare_queue));
        let mut head = self.commit_min();
        self.log
            .advance_over_verified_durable(&mut head, self.commit_min(), most);
        head
    }

    fn lead_with_log_up_to<P: Plane>(&mut self, view: View, head: Op, cx: &mut Context<'_, P>) {
        tracing::warn!(
            group = %self.config.group,
            view = view.0,
            op = head.0,
            "force-lead: leading with this replica's log; later acknowledged writes are lost"
        );
        // The operator has accepted the loss, so the replica no longer counts as amnesic.
        self.role.take_amnesia();
        self.enter_view_change(view, cx);
        // The outcome is that of an election by position in which not all replicas answered.
        let outcome = ElectedByPosition {
            may_have_lost: true,
            was_complete: false,
            has_new_base: false,
        };
        if self.in_memory.is_some() {
            return self.lead_with_own_log(head, outcome, cx);
        }
        // The commit point must not be above the log that remains.
        self.commit.cap(head);
        if cx.plane.after_loss(self.config.group).is_some() {
            // That request needs a slot of the pipeline, so the oldest op of a full one commits.
            let slots = self.config.limits.prepare_queue - 1;
            self.commit.raise(Op(head.0.saturating_sub(slots.into())));
        }
        self.elect_with_own_log(head, cx);
        self.controls.election_result = Some(outcome);
    }
}
