//! The part of a node report that names the sender's history, so that a node can recognise foreign
//! peers before it replicates with them.
//!
//! It carries the history id once that is confirmed, and until then the Paxos ballot by which the
//! nodes choose the id. The age and the number of streams help an operator to tell two histories
//! apart.

use serde::{Deserialize, Serialize};

use crate::cluster_identity::ClusterIdentity;

/// A history id that a majority has stored in one view, so that the history never gets another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::agreement) struct ConfirmedId {
    pub(in crate::agreement) id: u64,
    /// When the history began, in microseconds since the Unix epoch. It is only shown to operators.
    pub(in crate::agreement) began_at: u64,
}

/// What a report says about its sender's history, besides the origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::agreement) struct HistoryStatus {
    /// The history id, once a majority has confirmed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::agreement) confirmed: Option<ConfirmedId>,
    /// The sender's part in choosing the id, while it knows no confirmed one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::agreement) ballot: Option<Ballot>,
    /// The creation time of the oldest stream, which estimates the age of a history without an id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::agreement) oldest_stream_at: Option<u64>,
    /// The number of streams.
    pub(in crate::agreement) streams: usize,
}

/// A member's state in that Paxos round: its metadata view, which is the ballot number that it has
/// promised, and the proposed id that it has stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::agreement) struct Ballot {
    pub(in crate::agreement) view: u32,
    pub(in crate::agreement) stored: Option<ClusterIdentity>,
}
