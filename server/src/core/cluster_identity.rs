//! What tells a cluster from every other, whatever their names and addresses.

use biplane_wire::xxh3;
use serde::{Deserialize, Serialize};

/// The HTTP header in which a caller names the cluster that it means, and the body of a ping that
/// asks for the identity.
pub(crate) const KEYWORD: &str = "biplane-cluster";

/// Of two, the greater holds: the earlier primary failed before a majority had heard of its draw.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ClusterIdentity {
    view: u32,
    number: u64,
}

impl ClusterIdentity {
    /// A replica's incarnation is drawn anew at every start.
    pub(super) fn draw(primary: &biplane_vsr::Replica) -> Self {
        Self {
            view: primary.view().0,
            number: xxh3(&primary.config().incarnation.to_be_bytes()),
        }
    }
}

impl std::fmt::Display for ClusterIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.number)
    }
}
