//! Detects that a replica has diverged: its group has lost an op that the replica applied (spec
//! chapter 06 section 18).
//!
//! With the `replicated` policy, a quorum that fails at once can lose acknowledged ops, and the
//! group continues without them. The consensus core detects that if a `StartView` has a header for
//! the last applied op. Otherwise the parent of the primary's next op shows it. The replica then
//! becomes detached, and fetches the primary's state.
//!
//! With a prepare log, divergence needs a quorum restored from old copies, or a forced lead. The
//! consensus core merely ignores a `StartView` that contradicts such a log, so
//! [`DivergenceDetector`] checks it.

use biplane_vsr::Status;
use biplane_wire::{Op, PrepareHeader, ReplicaId, StartViewHeader, Suffix, Typed};

use crate::format::batch::BatchHeader;
use crate::log::partition::Partition;
use crate::node::problems::reasons::Divergence;
use crate::recovery::Recovered;

/// Remembers which ops the next view must contain, for a replica with a prepare log.
#[derive(Debug)]
pub(crate) struct DivergenceDetector {
    /// The highest op that was committed before this start, or before the current view change.
    committed: Op,
}

impl DivergenceDetector {
    /// Computes the committed op after a restart. No later prepare records that the last batches
    /// were committed, but their presence in a segment proves it.
    pub(crate) fn recovered(found: &Recovered, part: &Partition) -> Self {
        let recorded = part.replica.commit_max();
        let is_stored = |batch: BatchHeader| {
            found
                .batch_ids
                .contains(&(batch.base_offset, batch.checksum))
        };
        let prepares = found.log.prepares_above(recorded);
        let stored =
            prepares.filter(|prepare| BatchHeader::of_prepare(prepare).is_some_and(is_stored));
        let ops = stored.map(|prepare| prepare.header::<PrepareHeader>().op());
        Self {
            committed: ops.fold(recorded, Op::max),
        }
    }

    /// Updates the committed op after the replica's status has changed.
    pub(crate) fn on_role_change(&mut self, part: &Partition) {
        self.committed = match part.replica.status().status {
            Status::Normal => Op::ZERO,
            Status::ViewChange => self.committed.max(part.replica.commit_max()),
            Status::Recovering => self.committed,
        };
    }

    /// Checks a `StartView` for divergence, before the consensus core sees it.
    pub(crate) fn in_start_view(
        &self,
        frame: &Typed<StartViewHeader>,
        part: &Partition,
    ) -> Option<Divergence> {
        let replica = &part.replica;
        let config = replica.config();
        let header = frame.header();
        let view = header.frame.view();
        let is_of_primary = header.frame.cluster() == config.cluster
            && header.frame.replica() == view.primary(config.replica_count)
            && view >= replica.view();
        // No quorum elects the primary of the group's first view (`created_view`), and it may have
        // restarted with an empty disk. So its log is evidence only once it has committed an op.
        let has_quorum = view > part.spec.created_view || header.commit() > Op::ZERO;
        if !(part.state.has_prepare_log() && is_of_primary && has_quorum) {
            return None;
        }
        let suffix = Suffix::of_start_view(frame).ok()?;
        let applied = if view > replica.view() {
            self.committed.max(replica.commit_max())
        } else if header.incarnation() == config.incarnation {
            // The message answers a probe of this boot, whose incarnation it echoes.
            self.committed
        } else {
            // Later prepares of the same view may have overtaken this message.
            Op::ZERO
        };
        // The new log ends below an op that is committed here.
        if header.op() < applied {
            return Some(Divergence::OtherLog { view, applied });
        }
        let checked_ops = [replica.commit_min(), replica.commit_min().next()];
        checked_ops
            .into_iter()
            .find_map(|op| part.check_hash_chain(suffix.at(op)?.header?))
    }
}

/// Checks a prepare from the primary for divergence, before the consensus core sees it.
pub(crate) fn in_prepare(header: &PrepareHeader, part: &Partition) -> Option<Divergence> {
    let replica = &part.replica;
    let is_of_view =
        replica.is_normal() && !replica.leads() && header.frame.view() == replica.view();
    let found = part.check_hash_chain(header);
    found.filter(|_| is_of_view && header.identity_is_valid())
}

/// Checks a prepare from journal repair that the log rejected. It is evidence only if it is known
/// to belong to the group's log: this replica expects its identity at that op, or the primary has
/// sent it as a committed op.
pub(crate) fn in_repair(
    from: ReplicaId,
    header: &PrepareHeader,
    part: &Partition,
) -> Option<Divergence> {
    let replica = &part.replica;
    let op = header.op();
    let is_expected = replica.expected_identity(op) == Some(header.frame.checksum());
    let is_served = from == replica.primary() && op <= replica.commit_max();
    let counts = replica.is_normal() && op > replica.commit_min() && (is_expected || is_served);
    part.check_hash_chain(header).filter(|_| counts)
}
