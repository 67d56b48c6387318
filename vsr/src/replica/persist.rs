//! Persisting the view, and the messages that wait for it.
//!
//! Persistence fences what leaves, not what is done: queues are rebuilt, entries cut and ops
//! applied while the superblock is still being written. When the write completes, the replica
//! may be in another view or role, so what is due is kept in the role and goes with it.

use biplane_wire::Op;

use super::{Context, Handled, Replica};
use crate::io::Output;
use crate::mutation::mutated;
use crate::parts::superblock::Record;
use crate::plane::Plane;
use crate::role::Role;
use crate::status::Ignored;

impl Replica {
    /// Whether the superblock says what it should.
    pub(super) fn view_is_durable(&self) -> bool {
        self.superblock.durable().has_views_of(&self.record()) || mutated!(ViewBeforeRecord)
    }

    /// Whether a restart would know that this replica has the log of its log view.
    pub(super) fn log_view_is_durable(&self) -> bool {
        self.superblock.durable().log_view == self.views.log_view()
    }

    /// Whether a restart would know how far the holes below `op` reach. If not, that is recorded
    /// before `op` is acknowledged: see [`crate::parts::acknowledged`].
    pub(super) fn holes_are_recorded<P: Plane>(&mut self, op: Op, cx: &mut Context<'_, P>) -> bool {
        let recorded = self.superblock.durable().commit;
        let is_recorded = self.acknowledged.check_holes(self.log.held(op), recorded);
        if !is_recorded {
            self.request_persist(cx);
        }
        is_recorded
    }

    /// What the superblock should say. The log view of an adopted log is recorded once that log
    /// is complete here. Until then the record speaks of the log before it, and so does its commit
    /// point: one that the adopted log told would commit what the older log has there.
    fn record(&self) -> Record {
        // A record that was asked for is on its way, and records never go back.
        let recorded = self.superblock.requested();
        let is_older = !self.adoption.is_complete() && recorded.log_view < self.views.log_view();
        let (log_view, commit) = match is_older && !mutated!(LogViewBeforeBodies) {
            true => (recorded.log_view, self.commit.of_recorded_log_view()),
            false => (self.views.log_view(), self.commit.of_log_view()),
        };
        let wanted = Record {
            view: self.view(),
            log_view,
            commit,
        };
        // What is durable, or on its way, will do while it says how far holes reach.
        let known = [self.superblock.durable(), recorded];
        let will_do = |known: &Record| {
            known.has_views_of(&wanted) && self.acknowledged.to_record() <= known.commit
        };
        known.into_iter().find(will_do).unwrap_or(wanted)
    }

    /// Asks for the superblock write that is due, if one is.
    pub(super) fn request_persist<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let record = self.record();
        let now = self.timers.now();
        if self.superblock.take_persist_request(record, now) {
            let Record {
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

    pub(super) fn on_persisted<P: Plane>(
        &mut self,
        record: Record,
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

    pub(super) fn on_persist_failed(&mut self) -> Handled {
        if !mutated!(NoPersistRetry) {
            self.superblock.persist_failed(self.timers.now());
        }
        Ok(())
    }

    /// Prepares of a new primary that had to wait for its view. They follow its `StartView`.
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
            // Apache Iggy takes no prepare at or below the head that it has adopted. So the ops
            // that were admitted while the view became durable, of which none has left, stay out.
            let start_head = self.views.start_head().filter(|_| due.is_first);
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
