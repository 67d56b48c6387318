//! The random id that distinguishes a cluster from every other, even one with the same names and
//! addresses. A client or an operator's tool can name the id, so that it does not act on another
//! cluster by mistake.

use biplane_partition_plane::{History, Kinship};
use biplane_wire::{ClusterId, xxh3};
use serde::{Deserialize, Serialize};

/// The HTTP header in which a client names the cluster that it means, and the body of a ping that
/// asks for the identity.
pub const KEYWORD: &str = "biplane-cluster";

/// A history id (`number`), with the metadata view whose primary proposed it. A node that sees two
/// proposals keeps the greater: that of the later view, or else the one with the higher number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterIdentity {
    view: u32,
    number: u64,
}

impl ClusterIdentity {
    /// Proposes the `latest` id again in the primary's view. If there is none, a new id is derived
    /// from the replica's incarnation, which is random at every start.
    pub(super) fn propose(primary: &biplane_vsr::Replica, latest: Option<Self>) -> Self {
        let latest = latest.unwrap_or_else(|| Self {
            view: 0,
            number: xxh3(&primary.config().incarnation.to_be_bytes()),
        });
        Self {
            view: latest.view.max(primary.view().0),
            ..latest
        }
    }

    /// Returns the identity for `number`, a history id that a majority has confirmed. Older builds
    /// know nothing of confirmation and keep the greater identity, so its view is chosen to make
    /// them prefer it to `known`, the identity that this node had so far.
    pub(super) fn of_confirmed(number: u64, known: Option<Self>) -> Self {
        let outranking = |known: Self| known.view.saturating_add((known.number != number).into());
        Self {
            view: known.map_or(0, outranking),
            number,
        }
    }

    pub(super) fn number(self) -> u64 {
        self.number
    }
}

/// Names the cluster that has issued a token, because other clusters may have the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterClaim {
    /// A hash of `cluster.name`.
    name: u64,
    /// The cluster's identity, unless the node did not know it yet.
    identity: Option<u64>,
}

impl ClusterClaim {
    pub fn new(name: ClusterId, identity: Option<ClusterIdentity>) -> Self {
        Self {
            name: name.0 as u64,
            identity: identity.map(ClusterIdentity::number),
        }
    }

    /// Whether both are known to name different clusters.
    pub(super) fn contradicts(self, other: Self) -> bool {
        let identities = self.identity.zip(other.identity);
        self.name != other.name || identities.is_some_and(|(one, other)| one != other)
    }
}

/// Whether two identities, as nodes print them, name the same cluster history.
pub fn is_same(meant: &str, found: &str) -> bool {
    let history = |text| History::with_id(u64::from_str_radix(text, 16).ok());
    history(meant).compare(history(found)) == Kinship::Same
}

impl std::fmt::Display for ClusterIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.number)
    }
}
