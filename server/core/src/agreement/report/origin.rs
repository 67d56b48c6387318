//! Identifies the restore that a node's data descends from.
//!
//! `biplane restore` writes the same origin into the folder of every node. So a restored cluster
//! can tell its nodes from those of the old one before it has elected a primary and chosen a
//! history id.

use serde::{Deserialize, Serialize};

use crate::checked_json;

/// The saved copy of a cluster's data from which `biplane restore` made this cluster. A cluster
/// that began empty has none.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// A hash of everything that was restored. Only it decides whether two origins are equal.
    pub digest: u64,
    /// A description of that copy for operators, such as "generation 20270131T020000Z-7". A
    /// *generation* is the state that one run of `biplane backup` has saved.
    pub source: String,
}

impl PartialEq for Origin {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Origin {
    pub const FILE: &str = "restore.origin";

    /// Returns the content of the origin's file: JSON with a checksum.
    pub fn encode(&self) -> Vec<u8> {
        checked_json::encode(self).into_bytes()
    }
}
