//! Which restore a node's data descends from: the part of its history that precedes any election.

use serde::{Deserialize, Serialize};

use crate::core::checked_json;

/// What `biplane restore` has made a cluster from. A cluster that began empty has none.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// A hash of all that was restored.
    pub(crate) digest: u64,
    /// For operators, such as "generation 20270131T020000Z-7".
    pub(crate) source: String,
}

impl PartialEq for Origin {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Origin {
    pub(crate) const FILE: &str = "restore.origin";

    /// The content of its file.
    pub(crate) fn encode(&self) -> Vec<u8> {
        checked_json::encode(self).into_bytes()
    }
}
