//! How far the planes of a node have come to rest under a freeze.

use serde::{Deserialize, Serialize};

use crate::core::freeze::Record;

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
pub(in crate::core::agreement) enum FreezeProgress {
    /// Requests wait for their answers, or ops of a group that it leads for their commit.
    #[default]
    Answering,
    /// Some replica is not ready, or has not applied its whole log.
    Applying,
    /// With the digest of every group's last op.
    Syncing(u64),
    Synced(u64),
}
