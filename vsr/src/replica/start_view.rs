//! Handles `StartView`: a replica adopts the log of the new primary and becomes its backup. It
//! first rejects messages that are stale or would discard committed ops.
//!
//! The replica takes over the head at once, and fetches missing prepares later. Entries that
//! contradict the new log are truncated before anything is acknowledged, and the superblock records
//! the new log view only after the journal has confirmed the truncation.

use biplane_wire::{Op, StartViewHeader, Suffix, SuffixError, Typed};

use super::{Context, Handled, Replica};
use crate::constants::PIPELINE_MAX;
use crate::io::{Output, RoleChange, TransferNotice};
use crate::mutation::mutated;
use crate::parts::adoption::Adoption;
use crate::plane::Plane;
use crate::status::{Ignored, Status, TransferStage};
use crate::timeout::TimerName;

impl Replica {
    pub(super) fn on_start_view<P: Plane>(
        &mut self,
        frame: &Typed<StartViewHeader>,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        let header = frame.header();
        self.check_sender(&header.frame, header.group())?;
        let suffix = match Suffix::of_start_view(frame) {
            Ok(suffix) => Some(suffix),
            // The body does not match its checksum.
            Err(SuffixError::BodySeal) => return Err(Ignored::Corrupt),
            Err(error) => {
                tracing::warn!(group = %self.config.group, %error, "undecodable StartView suffix");
                None
            }
        };
        let view = header.frame.view();
        if header.frame.replica() != view.primary(self.config.replica_count) {
            return Err(Ignored::NotFromPrimary);
        }
        if view < self.view() {
            return Err(Ignored::ViewOlder);
        }
        // An amnesic replica, or one that has lost its log in memory in a crash, must not adopt a
        // message that may be older than the acknowledgements that it has forgotten.
        let amnesia = self.role.amnesia();
        if self.answers_earlier_incarnation(header)
            || amnesia.is_some_and(|it| it.may_predate_loss(header, self.config.incarnation))
            || self.may_predate_crash(header)
        {
            return Err(Ignored::OtherIncarnation);
        }
        // While a replica with its log in memory installs transferred state, it only records that
        // it has seen the view, which may lack the op of that state.
        if self.is_installing_in_memory() && (view > self.views.log_view() || !self.is_normal()) {
            self.views.record_later_view(view);
            return Err(Ignored::Transferring);
        }
        // With logs in memory, a newer view may lack committed ops. It then overrules the local
        // commit point.
        let overrules = self.is_commit_point_overruled_by(header);
        // After an operator's forced lead, the new log may lack committed ops.
        if !overrules {
            self.accept_loss_for(header);
        }
        if header.op() < self.commit_max() && !overrules && !mutated!(AdoptsBelowCommit) {
            tracing::warn!(
                group = %self.config.group,
                op = header.op().0,
                commit = self.commit_max().0,
                "the log in a StartView message ends below the commit point"
            );
            return Err(Ignored::BelowCommit);
        }
        let is_known = view == self.views.log_view() && header.op() <= self.op_head;
        if self.is_normal() && is_known && !mutated!(ViewAdoptedAgain) {
            // The message is a duplicate, or later prepares of the same view have already arrived.
            let raised = self.commit.raise(header.commit());
            return if raised {
                Ok(())
            } else {
                Err(Ignored::NothingNew)
            };
        }
        let adopts_anyway = mutated!(ViewAdoptedAgain) || mutated!(StaleStartViewAdopted);
        if self.is_older_than_log(header) && !overrules && !adopts_anyway {
            return Err(Ignored::NothingNew);
        }
        let entries = suffix.iter().flat_map(Suffix::iter);
        let headers = entries.map(|entry| entry.header.copied()).collect();
        let adoption = Adoption::new(header.op(), header.commit(), headers);
        if self.new_log_lacks_applied_op(&adoption, header.op()) {
            if !overrules {
                return Err(Ignored::BelowCommit);
            }
            self.detach_log(cx);
        }
        if overrules {
            self.lower_commit_max(self.commit_min());
        }
        self.adopt(header, adoption, cx);
        Ok(())
    }

    /// Whether the message answers a probe from before this replica restarted. Adopting it would
    /// move the head back within a view.
    fn answers_earlier_incarnation(&self, header: &StartViewHeader) -> bool {
        let own = self.config.incarnation;
        self.role.status() == Status::Recovering
            && own != 0
            && header.incarnation() != 0
            && header.incarnation() != own
            && header.frame.view() <= self.view()
            && header.op() < self.op_head
    }

    /// Whether the log already has a later prepare of the message's view. The replica may have
    /// acknowledged that prepare, restarted, and now receives the old `StartView` again. A
    /// primary's log never becomes shorter within its view, so the message is stale.
    fn is_older_than_log(&self, header: &StartViewHeader) -> bool {
        let view = header.frame.view();
        let last = self.log.last().filter(|last| *last > header.op());
        let last = last.and_then(|last| self.log.header(last));
        view == self.views.log_view() && last.is_some_and(|last| last.frame.view() == view)
    }

    fn adopt<P: Plane>(
        &mut self,
        header: &StartViewHeader,
        adoption: Adoption,
        cx: &mut Context<'_, P>,
    ) {
        let view = header.frame.view();
        let commit_known = self.commit_max();
        self.leave_role(cx);
        self.role.follow();
        if let Some(amnesia) = self.role.amnesia_mut() {
            amnesia.on_adopted(view, header.op());
        }
        self.end_forced_lead();
        self.views.start(view, header.op());
        self.begin_normal();
        self.commit.raise(header.commit());
        self.adoption = adoption;
        self.op_head = header.op();
        if self.op_head.0 != 0 {
            self.recovered_head = self.recovered_head.min(self.op_head);
        }
        self.reconcile(commit_known, cx);
        // The primary's commit point may be lower than this replica's. It then needs
        // acknowledgements for the ops in between too. No log has more than `PIPELINE_MAX`
        // uncommitted ops.
        let uncommitted_low = self.op_head.0.saturating_sub(PIPELINE_MAX);
        let low = header.commit().max(Op(uncommitted_low));
        self.acknowledged
            .start_above(low, &self.log, self.commit_min());
        self.stop_view_change_timers();
        self.timers.stop(TimerName::RetransmitPrepares);
        self.timers.stop(TimerName::SendHeartbeat);
        self.timers.start(TimerName::HeartbeatTimeout);
        cx.out.push(Output::Role(RoleChange::Backup { view }));
        // A state transfer that has no provider yet can begin from this primary.
        if self.transfer_stage == TransferStage::AwaitingTarget {
            let from = header.frame.replica();
            cx.out
                .push(Output::Transfer(TransferNotice::Begin { from }));
        }
        super::transition!(
            self,
            node = self.config.replica.0,
            group = %self.config.group,
            view = view.0,
            op = self.op_head.0,
            commit = self.commit_max().0,
            "following"
        );
    }
}
