//! How far the planes of a node have come to rest under a freeze.

use biplane_vsr::Replica;
use biplane_wire::{GroupId, xxh3};
use serde::{Deserialize, Serialize};

use crate::core::freeze::Record;
use crate::core::monitor::Planes;

/// What a node reports of the freeze.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::core::agreement) struct FreezeStatus {
    pub(in crate::core::agreement) record: Record,
    pub(in crate::core::agreement) is_stored: bool,
    /// As found under this record.
    pub(in crate::core::agreement) rest: FreezeProgress,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::core) enum FreezeProgress {
    /// Requests wait for their answers, or ops of a group that it leads for their commit.
    #[default]
    Answering,
    /// Some replica is not ready, or has not applied its whole log.
    Applying,
    /// With the digest of every group's last op.
    Syncing(u64),
    Synced(u64),
}

fn has_applied_log(replica: &Replica) -> bool {
    replica.commit_min() == replica.op_head().max(replica.commit_max())
}

impl FreezeProgress {
    /// `self` is the result of an earlier tick: a debt to the disk shows only once it has an age.
    pub(in crate::core::agreement) fn review(self, planes: Planes<'_>) -> Self {
        let metadata = planes.metadata;
        let groups = metadata.state().topology().map(|spec| spec.group);
        let partitions = groups.map(|group| (group, planes.partitions.of(group).replica(group)));
        // Damage changes no op, and may never be repaired here while a backup has a good copy.
        let is_only_damaged = |group| planes.partitions.of(group).is_only_damaged(group);
        let mut is_applied = metadata.unready().is_none()
            && metadata.is_topology_settled()
            && (planes.partitions.unready()).all(|(group, _)| is_only_damaged(group));
        let mut digest = 0_u64;
        for (group, replica) in partitions.chain([(GroupId::METADATA, Some(metadata.replica()))]) {
            match replica {
                Some(replica) if has_applied_log(replica) => {
                    let position = u128::from(group.0) << 64 | u128::from(replica.commit_min().0);
                    digest = digest.wrapping_add(xxh3(&position.to_le_bytes()));
                }
                Some(replica) if replica.is_primary() => return Self::Answering,
                _ => is_applied = false,
            }
        }
        let is_synced = || {
            let mut all = planes.partitions.planes();
            all.all(|plane| plane.is_flushed() && plane.arrears().unsynced_ticks == 0)
        };
        match self {
            _ if !is_applied => Self::Applying,
            Self::Syncing(before) | Self::Synced(before) if before == digest && is_synced() => {
                Self::Synced(digest)
            }
            _ => Self::Syncing(digest),
        }
    }
}
