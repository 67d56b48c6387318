//! What a node stores and reports of its history's id.

use serde::{Deserialize, Serialize};

use crate::core::cluster_identity::ClusterIdentity;

/// An id that a majority has stored in one view, so that its history gets no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::core::agreement) struct ConfirmedId {
    pub(in crate::core::agreement) id: u64,
    /// For operators, in microseconds since the epoch.
    pub(in crate::core::agreement) began_at: u64,
}

/// What a report says of its sender's history, beside the origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::core::agreement) struct HistoryStatus {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::core::agreement) confirmed: Option<ConfirmedId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::core::agreement) ballot: Option<Ballot>,
    /// Tells the age of a history without an id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::core::agreement) oldest_stream_at: Option<u64>,
    pub(in crate::core::agreement) streams: usize,
}

/// The view in which a member works, and the identity that is on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::core::agreement) struct Ballot {
    pub(in crate::core::agreement) view: u32,
    pub(in crate::core::agreement) stored: Option<ClusterIdentity>,
}
