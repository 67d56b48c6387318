//! The part of a node report that describes a freeze.
//!
//! Nodes merge each other's records, and compare their progress to find when a phase is over.

use serde::{Deserialize, Serialize};

use crate::freeze::FreezeRecord;

/// A node's freeze record, and how far the node has carried it out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::agreement) struct FreezeStatus {
    /// The last freeze or thaw command that the node knows, and its phase.
    pub(in crate::agreement) record: FreezeRecord,
    /// Whether `record` is durable on the node.
    pub(in crate::agreement) is_stored: bool,
    /// How far the node has got in becoming idle ("coming to rest") since it learned of `record`.
    pub(in crate::agreement) rest: FreezeProgress,
}

/// The steps by which a node becomes idle and durable under a freeze, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::agreement) enum FreezeProgress {
    /// Admitted requests are unanswered, or a group that the node leads has unapplied ops.
    #[default]
    Answering,
    /// One of the node's replicas lacks data or a primary, or has not applied its whole log.
    Applying,
    /// All ops are applied, but may be unsynced. The value is a hash of every group's last op.
    Syncing(u64),
    /// All ops with this hash are durable.
    Synced(u64),
}
