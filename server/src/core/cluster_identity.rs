//! What tells a cluster from every other, whatever their names and addresses.

use biplane_partition_plane::{History, Kinship};
use biplane_wire::xxh3;
use serde::{Deserialize, Serialize};

/// The HTTP header in which a caller names the cluster that it means, and the body of a ping that
/// asks for the identity.
pub(crate) const KEYWORD: &str = "biplane-cluster";

/// The id of a [`History`] as the primary of a view has proposed it. Of two, the greater holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ClusterIdentity {
    view: u32,
    number: u64,
}

impl ClusterIdentity {
    /// The `latest` number in the primary's view. A new number comes from the replica's
    /// incarnation, which is drawn anew at every start.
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

    /// The confirmed `number`, in a form that outranks `known` at older builds too.
    pub(super) fn prevailing(number: u64, known: Option<Self>) -> Self {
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

/// Whether two identities, as nodes print them, name one history.
pub(crate) fn is_same(meant: &str, found: &str) -> bool {
    let history = |text| History::with_id(u64::from_str_radix(text, 16).ok());
    history(meant).compare(history(found)) == Kinship::Same
}

impl std::fmt::Display for ClusterIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.number)
    }
}
