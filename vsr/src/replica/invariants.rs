//! Checks the invariants that hold for a replica between any two calls.
//!
//! Tests and the simulator run the check after every step. The server does not, because it walks
//! the whole log.

use biplane_wire::Op;

use super::Replica;
use crate::log::{Trust, has_parent};
use crate::role::Role;
use crate::role::primary::Primary;

impl Replica {
    /// Checks that the replica's views, commit points, log and pipeline are consistent.
    ///
    /// # Panics
    ///
    /// Panics on the first invariant that does not hold.
    pub fn check_invariants(&self) {
        self.check_counters();
        self.check_log();
        let limits = &self.config.limits;
        match &self.role {
            Role::Primary(primary) if self.halted.is_none() => self.check_primary(primary),
            Role::Backup { backup, .. } => {
                assert!(backup.early_prepares.len() <= usize::from(limits.early_prepares));
                assert!(backup.early_prepares.bytes() <= limits.early_bytes);
            }
            _ => {}
        }
        assert!(self.requests_queued() <= usize::from(limits.request_queue));
        if let Some(elect) = self.role.primary_elect() {
            assert!(
                self.is_primary_by_view_number(),
                "only its primary decides a view"
            );
            assert!(
                elect.merged().head >= self.commit_max(),
                "committed ops survive"
            );
        }
    }

    /// Checks the order of the views and ops, and that the role fits the view.
    fn check_counters(&self) {
        // In the assertions, "the record" is the content of the superblock.
        let durable = self.superblock.durable();
        assert!(
            durable.view <= self.view(),
            "the record is not ahead of memory"
        );
        assert!(
            durable.log_view <= self.views.log_view(),
            "the durable log view is not ahead of memory"
        );
        assert!(
            self.views.log_view() <= self.view(),
            "a log is of a view that was reached"
        );
        assert!(
            self.commit_min() <= self.commit_max(),
            "only committed ops are applied"
        );
        assert!(
            self.commit_min() <= self.op_head,
            "applied ops are part of the log"
        );
        assert!(self.is_member() || !self.leads(), "a primary is a member");
        if self.is_normal() {
            assert!(
                self.views.log_view() == self.view(),
                "a normal replica has the log of its view"
            );
            assert!(
                self.leads() == self.is_primary_by_view_number(),
                "the view says which replica leads"
            );
        }
    }

    /// Checks that the entries belong to this cluster, ascend, and chain where they are verified.
    fn check_log(&self) {
        let entries: Vec<_> = self
            .log
            .iter_all()
            .map(|message| {
                let header = message.header::<biplane_wire::PrepareHeader>();
                assert!(
                    header.frame.cluster() == self.config.cluster,
                    "only own entries"
                );
                header
            })
            .collect();
        for pair in entries.windows(2) {
            let [below, above] = pair else { continue };
            assert!(below.op() < above.op(), "entries ascend");
            let is_verified = |op| {
                self.log
                    .entry(op)
                    .is_some_and(|stored| stored.trust == Trust::Verified)
            };
            let adjacent = below.op().next() == above.op();
            if adjacent && is_verified(below.op()) && is_verified(above.op()) {
                assert!(
                    has_parent(above, below.frame.checksum()),
                    "verified neighbours chain: op {} to {}",
                    above.op(),
                    below.op()
                );
            }
        }
        // Prepares fetched in a failed election may lie above the head until a view starts.
        if self.is_normal() {
            let reach = self.op_head.max(self.commit_max());
            assert!(
                self.log.highest_entry().is_none_or(|last| last <= reach),
                "nothing above the log"
            );
        }
    }

    /// Checks that a primary has all its unapplied ops, and that the uncommitted ones are in the
    /// pipeline.
    fn check_primary(&self, primary: &Primary) {
        assert!(
            self.commit_max() <= self.op_head,
            "a primary holds what it committed"
        );
        let in_flight = self.op_head.0 - self.commit_max().0;
        assert!(in_flight <= u64::from(self.config.limits.prepare_queue));
        let mut op = self.commit_min().next();
        while op <= self.op_head {
            assert!(self.log.is_verified(op), "a primary holds its log");
            op = op.next();
        }
        let mut expected: Option<Op> = None;
        for entry in primary.pipeline.iter() {
            assert!(
                expected.is_none_or(|op| op == entry.op),
                "the pipeline has no gap"
            );
            assert!(self.log.checksum(entry.op) == Some(entry.checksum));
            expected = Some(entry.op.next());
        }
        if let Some(next) = expected {
            assert!(next == self.op_head.next(), "the pipeline ends at the head");
        }
        if primary.pipeline.is_empty() {
            assert!(
                self.op_head == self.commit_max(),
                "every uncommitted op is in the pipeline"
            );
        }
    }
}
