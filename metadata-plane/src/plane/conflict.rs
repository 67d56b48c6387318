//! Detects a *conflict*: this node has committed ops that the cluster's log does not have.
//!
//! Only an operator can cause that: by a forced lead, or by a first boot while a node with data
//! exists. Either log may be the valuable one, so the replica discards neither. It stops and
//! reports the conflict.

use std::collections::BTreeSet;

use biplane_vsr::Replica;
use biplane_wire::{Op, PrepareHeader, ReplicaFrame, Suffix};

use crate::state::MetadataState;
use crate::state::topology::PartitionSpec;

/// Describes the conflict that a frame from the primary proves, if any. Call it before the frame
/// takes effect. `at_boot` is the op that was applied when the plane was opened.
pub(super) fn in_frame(replica: &Replica, at_boot: Op, frame: &ReplicaFrame) -> Option<String> {
    let config = replica.config();
    let prefix = &frame.message().generic().frame;
    let is_of_primary = prefix.cluster() == config.cluster
        && prefix.view() >= replica.view()
        && prefix.replica() == prefix.view().primary(config.replica_count);
    match frame {
        ReplicaFrame::StartView(typed) if is_of_primary => {
            let header = typed.header();
            let applied = replica.commit_min();
            // The log of a delayed `StartView` may rightly end below ops that were applied since.
            // But one that echoes this replica's incarnation answers a probe of this boot. It must
            // therefore reach the ops applied at boot and, if its view is later, all applied ops.
            let is_fresh = header.incarnation() == config.incarnation;
            let is_later = prefix.view() > replica.view();
            if is_fresh && header.op() < if is_later { applied } else { at_boot } {
                return Some(format!(
                    "the cluster's log ends at op {}, but op {applied} is committed here",
                    header.op()
                ));
            }
            let suffix = Suffix::of_start_view(typed).ok()?;
            // Only two headers reveal the identity of the last applied op: its own, and the next
            // one, which names it as parent.
            let named = [applied, applied.next()].map(|op| suffix.at(op)?.header);
            let mut named = named.into_iter().flatten();
            named.find_map(|header| in_prepare(replica, header))
        }
        ReplicaFrame::Prepare(typed) if is_of_primary && typed.header().identity_is_valid() => {
            in_prepare(replica, typed.header())
        }
        _ => None,
    }
}

/// Describes the conflict that a prepare of the cluster's log proves, if any. It compares the
/// identity of the last applied op with that prepare, or with its parent.
pub(super) fn in_prepare(replica: &Replica, header: &PrepareHeader) -> Option<String> {
    let op = replica.commit_min();
    let own = replica.applied_identity()?;
    let theirs = match header.op() {
        at if at == op => header.frame.checksum(),
        above if above == op.next() => header.parent(),
        _ => return None,
    };
    (!theirs.is_zero() && theirs != own)
        .then(|| format!("the cluster and this node committed different prepares at op {op}"))
}

/// Describes the conflict that a peer's snapshot proves, if any. Its state, `later`, is about to
/// replace `own`. Each partition in `later` that was created at a revision applied here must also
/// exist in `own`.
pub(super) fn in_snapshot(own: &MetadataState, later: &MetadataState) -> Option<String> {
    let identify = |spec: PartitionSpec| (spec.group, spec.created_revision, spec.created_at);
    let known: BTreeSet<_> = own.topology().map(identify).collect();
    let revision = own.streams().revision();
    let mut old = later
        .topology()
        .filter(|it| it.created_revision <= revision);
    let unknown = old.find(|spec| !known.contains(&identify(*spec)))?;
    Some(format!(
        "the cluster created partition {} at revision {}, where this node committed something else",
        unknown.group, unknown.created_revision
    ))
}
