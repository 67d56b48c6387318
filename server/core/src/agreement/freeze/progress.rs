//! Measures how far this node's planes have come under a freeze.
//!
//! A freeze is complete when a majority has applied and synced the same ops in every group. A node
//! report has no space for the last op of each group, so the nodes compare one hash of them all,
//! which is the *digest* here.

use biplane_vsr::Replica;
use biplane_wire::{GroupId, xxh3};

use crate::agreement::report::FreezeProgress;
use crate::monitor::Planes;

/// Whether the replica has applied every op that it has or knows to be committed.
fn has_applied_log(replica: &Replica) -> bool {
    replica.commit_min() == replica.op_head().max(replica.commit_max())
}

/// Returns the current progress, given that of an earlier tick.
///
/// Unsynced data is reported by its age in ticks, so this tick's writes are not visible yet.
/// `Synced` therefore needs the same digest in two measurements in a row.
pub(super) fn measure(previous: FreezeProgress, planes: Planes<'_>) -> FreezeProgress {
    let metadata = planes.metadata;
    let groups = metadata.state().topology().map(|spec| spec.group);
    let partitions = groups.map(|group| (group, planes.partitions.of(group).replica(group)));
    // Damage does not delay a freeze. It changes no op, and the data that `biplane backup` has
    // saved may include a good copy of messages that this node can never repair.
    let is_only_damaged = |group| planes.partitions.of(group).is_only_damaged(group);
    let mut is_applied = metadata.unready().is_none()
        && metadata.is_topology_settled()
        && planes
            .partitions
            .unready()
            .all(|(group, _)| is_only_damaged(group));
    let mut digest = 0_u64;
    for (group, replica) in partitions.chain([(GroupId::METADATA, Some(metadata.replica()))]) {
        match replica {
            Some(replica) if has_applied_log(replica) => {
                // This packs the group id and its last applied op into one number.
                let position = u128::from(group.0) << 64 | u128::from(replica.commit_min().0);
                // A sum does not depend on the order of the groups.
                digest = digest.wrapping_add(xxh3(&position.to_le_bytes()));
            }
            Some(replica) if replica.is_primary() => return FreezeProgress::Answering,
            _ => is_applied = false,
        }
    }
    let is_synced = || {
        let mut all = planes.partitions.planes();
        all.all(|plane| plane.is_flushed() && plane.arrears().unsynced_ticks == 0)
    };
    match previous {
        _ if !is_applied => FreezeProgress::Applying,
        FreezeProgress::Syncing(before) | FreezeProgress::Synced(before)
            if before == digest && is_synced() =>
        {
            FreezeProgress::Synced(digest)
        }
        _ => FreezeProgress::Syncing(digest),
    }
}
