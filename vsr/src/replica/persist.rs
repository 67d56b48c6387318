//! Writes the view and log view to the superblock, and sends the messages that had to wait for that
//! write. A replica must not send a frame of a view that it could forget in a crash.
//!
//! Only sending waits. The replica rebuilds queues, truncates entries and applies ops while the
//! write is in progress. It may be in another view or role when the write completes, so the pending
//! messages are stored in the role and dropped with it.

use biplane_wire::Op;

use super::{Context, Handled, Replica};
use crate::io::Output;
use crate::mutation::mutated;
use crate::parts::superblock::SuperblockRecord;
use crate::plane::Plane;
use crate::role::Role;
use crate::status::Ignored;

impl Replica {
    /// Whether the superblock has the current view, and the log view that may be recorded with it.
    pub(super) fn view_is_durable(&self) -> bool {
        self.superblock.durable().has_views_of(&self.record()) || mutated!(ViewBeforeRecord)
    }

    /// Whether the superblock has the current log view.
    pub(super) fn log_view_is_durable(&self) -> bool {
        self.superblock.durable().log_view == self.views.log_view()
    }

    /// Whether the superblock's commit point covers the holes below `op`. If not, it requests that
    /// write, which must complete before `op` is acknowledged. Otherwise a restart could take a
    /// hole for the end of the log, and nack `op`.
    pub(super) fn superblock_covers_holes<P: Plane>(
        &mut self,
        op: Op,
        cx: &mut Context<'_, P>,
    ) -> bool {
        let recorded = self.superblock.durable().commit;
        let is_recorded = self
            .acknowledged
            .commit_covers_holes(self.log.entry(op), recorded);
        if !is_recorded {
            self.request_persist(cx);
        }
        is_recorded
    }

    /// Returns the record that the superblock should have. The log view of an adopted log is
    /// recorded only once that log is complete here. Until then the record keeps the previous log
    /// view and that log's commit point. The adopted log's commit point would wrongly commit the
    /// older log's entries.
    fn record(&self) -> SuperblockRecord {
        // A requested record may reach the disk at any time, and records never move back.
        let recorded = self.superblock.requested();
        let is_older = !self.adoption.is_complete() && recorded.log_view < self.views.log_view();
        let (log_view, commit) = if is_older && !mutated!(LogViewBeforeBodies) {
            (recorded.log_view, self.commit.of_recorded_log_view())
        } else {
            (self.views.log_view(), self.commit.of_log_view())
        };
        let wanted = SuperblockRecord {
            view: self.view(),
            log_view,
            commit,
        };
        // A durable or requested record with the same views suffices if its commit point covers the
        // holes. That avoids a write for every commit.
        let known = [self.superblock.durable(), recorded];
        let suffices = |known: &SuperblockRecord| {
            known.has_views_of(&wanted) && self.acknowledged.commit_to_persist() <= known.commit
        };
        known.into_iter().find(suffices).unwrap_or(wanted)
    }

    /// Requests a superblock write if one is due.
    pub(super) fn request_persist<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let record = self.record();
        let now = self.timers.now();
        if self.superblock.take_persist_request(record, now) {
            let SuperblockRecord {
                view,
                log_view,
                commit: commit_max,
            } = record;
            cx.out.push(Output::PersistView {
                view,
                log_view,
                commit_max,
            });
        }
    }

    /// Handles a completed superblock write. A primary then sends what waited for its view.
    pub(super) fn on_persisted<P: Plane>(
        &mut self,
        record: SuperblockRecord,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        if record.view > self.view() || record.log_view > self.views.log_view() {
            return Err(Ignored::StaleCompletion);
        }
        self.superblock.persisted(record);
        if !self.view_is_durable() {
            return Err(Ignored::StaleCompletion);
        }
        if self.leads() {
            self.send_messages_due(cx.out);
            self.forward_withheld(cx);
        }
        Ok(())
    }

    /// Schedules another attempt after a failed superblock write.
    pub(super) fn on_persist_failed(&mut self) -> Handled {
        if !mutated!(NoPersistRetry) {
            self.superblock.persist_failed(self.timers.now());
        }
        Ok(())
    }

    /// Forwards the prepares of a new primary that waited for its view to become durable. They are
    /// sent after its `StartView`.
    fn forward_withheld<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let mut op = self.commit_min().next();
        while op <= self.op_head {
            self.forward_when_allowed(op, cx);
            op = op.next();
        }
    }

    /// Sends the messages that waited for the view to be durable, if it is.
    pub(super) fn send_messages_due(&mut self, out: &mut Vec<Output>) {
        let is_due = match &self.role {
            Role::ViewChange(_) => true,
            Role::Primary(primary) => primary.has_messages_due(),
            Role::Recovering { .. } | Role::Backup { .. } => false,
        };
        if !is_due || !self.view_is_durable() {
            return;
        }
        if let Some(election) = self.role.election_mut() {
            let due = election.take_messages_due();
            if due.start_view_change {
                self.broadcast_start_view_change(out);
            }
            if due.do_view_change {
                self.broadcast_do_view_change(out);
            }
        } else if let Some(primary) = self.role.primary_mut() {
            let due = primary.take_messages_due();
            // An Apache Iggy backup accepts no prepare at or below the head that it has adopted. So
            // the first `StartView` leaves out the ops that were admitted during the superblock
            // write, none of which has been sent yet.
            let start_head = self.views.head_at_view_start().filter(|_| due.is_first);
            let head = start_head.map_or(self.op_head, |head| head.min(self.op_head));
            if due.to_all {
                self.broadcast_start_view(head, out);
            }
            for answer in due.answers {
                self.answer_probe(answer, head, out);
            }
        }
    }
}
