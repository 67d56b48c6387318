//! Keeps journal repair from filling the disk of a node that compresses its segments.
//!
//! Repaired ops are flushed plain, for many partitions at once, and much faster than the host's
//! background compression follows. So a long repair claims space for all that it lacks. If that
//! does not fit, a state transfer takes its place, which compresses each segment as it arrives.

use biplane_wire::Op;

use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::limits::space_claims::SpaceClaim;

/// The disk space for one repair session.
#[derive(Debug, Default)]
pub(super) struct CatchUpSpace {
    /// The number and the total size of the prepares so far, by which the rest is estimated.
    prepares: u64,
    bytes: u64,
    /// The claim, with the estimate for which it was made.
    claim: Option<(u64, SpaceClaim)>,
}

impl CatchUpSpace {
    /// Counts a repaired prepare of `size` bytes. Returns whether there is space for the committed
    /// ops from `op` on.
    pub(super) fn admits(
        &mut self,
        op: Op,
        size: usize,
        part: &Partition,
        cx: &mut Context,
    ) -> bool {
        let replica = &part.replica;
        if !cx.disk.compresses || !replica.is_normal() || replica.is_primary() {
            return true;
        }
        self.prepares += 1;
        self.bytes += size as u64;
        let later_ops = replica.commit_max().0.saturating_sub(op.0);
        let estimate = later_ops.saturating_mul(self.bytes / self.prepares);
        let claimed = self.claim.as_ref().map_or(0, |(bytes, _)| *bytes);
        // A transfer is not worth its cost for less than one of its blocks.
        if estimate <= claimed.max(cx.limits.transfer_block_bytes.into()) {
            return true;
        }
        self.claim = None;
        let claim = SpaceClaim::new(estimate, &cx.options);
        let granted = cx.budgets.space_claims.grant_if_fits(claim);
        self.claim = granted.map(|claim| (estimate, claim));
        self.claim.is_some()
    }
}
