//! Noticing that the group has lost what this replica applied (chapter 06 section 18).
//!
//! With the `replicated` policy a quorum that fails at once takes acknowledged operations with it.
//! The others go on without them; a replica that still has them comes back with messages that no
//! log leads to. Staying so would serve what is lost, and its `DoViewChange` would stop elections.
//! The proof is the word of a primary of a view that this replica is not from: its log ends below
//! what is committed here, or what it has above the applied operation does not chain to it. Then
//! the replica restarts in place (see [`super::in_place`]).
//!
//! A persisted policy excludes such a loss, so there nothing is given up.

use biplane_vsr as vsr;
use biplane_wire::{PrepareHeader, ReplicaFrame, ReplicaId, StartViewHeader, Suffix, Typed};

use crate::log::partition::Partition;
use crate::node::reasons::Divergence;

/// Checks a frame before it takes effect.
pub(crate) fn in_frame(frame: &ReplicaFrame, part: &Partition) -> Option<Divergence> {
    match frame {
        _ if part.state.persisted => None,
        ReplicaFrame::StartView(typed) => in_start_view(typed, &part.replica),
        ReplicaFrame::Prepare(typed) => in_prepare(typed.header(), &part.replica),
        _ => None,
    }
}

fn in_start_view(typed: &Typed<StartViewHeader>, replica: &vsr::Replica) -> Option<Divergence> {
    let (header, status) = (typed.header(), replica.status());
    let (view, head, commit) = (header.frame.view(), header.op(), status.commit_max);
    let is_of_primary = header.frame.replica() == view.primary(replica.config().replica_count);
    // What is known to be committed here is of earlier views, and the log of this one was made from
    // a quorum that should have had it.
    if !is_of_primary || view <= status.log_view || view < status.view {
        return None;
    }
    let suffix = Suffix::of_start_view(typed).ok()?;
    if head < commit {
        return Some(Divergence::ShortView { view, head, commit });
    }
    let mut around = [status.commit_min, status.commit_min.next()].into_iter();
    around.find_map(|op| broken_chain(suffix.at(op)?.header?, replica))
}

/// A prepare of the present view, from its primary or forwarded.
fn in_prepare(header: &PrepareHeader, replica: &vsr::Replica) -> Option<Divergence> {
    let is_relevant = header.op() <= replica.commit_min().next()
        && header.frame.view() == replica.view()
        && header.frame.replica() == replica.primary()
        && replica.is_normal()
        && !replica.is_primary();
    let found = is_relevant.then(|| broken_chain(header, replica))?;
    found.filter(|_| header.identity_is_valid())
}

/// A repaired prepare that the log refused.
pub(crate) fn in_repair(
    from: ReplicaId,
    header: &PrepareHeader,
    part: &Partition,
) -> Option<Divergence> {
    let (replica, op) = (&part.replica, header.op());
    let is_named = replica.expected_identity(op) == Some(header.frame.checksum());
    let is_served = replica.is_normal() && from == replica.primary() && op <= replica.commit_max();
    let counts = op > replica.commit_min() && (is_named || is_served) && !part.state.persisted;
    broken_chain(header, replica).filter(|_| counts)
}

/// A transfer that ends at offset `theirs` and would take back messages that are committed here.
pub(crate) fn in_transfer(theirs: u64, part: &Partition) -> Option<Divergence> {
    let ours = part.state.committed_next;
    (theirs < ours && !part.state.persisted).then_some(Divergence::FewerMessages { ours, theirs })
}

/// Whether a header of the group's log contradicts the applied op, where its identity is known.
fn broken_chain(header: &PrepareHeader, replica: &vsr::Replica) -> Option<Divergence> {
    let (op, applied) = (header.op(), replica.commit_min());
    let (ours, theirs) = (
        replica.log().header(applied)?.frame.checksum(),
        header.frame.checksum(),
    );
    let differs = op == applied && !theirs.is_zero() && theirs != ours
        || op == applied.next() && header.parent() != ours;
    (differs && !ours.is_zero()).then_some(Divergence::BrokenChain { op, applied })
}
