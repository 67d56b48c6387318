//! The record of which keys have encrypted a cluster's messages, so that no node starts without a
//! key that stored messages need. Nodes store the record and send it in their node reports, and the
//! copies that `biplane backup` makes (*backups* here) keep it.
//!
//! A key is named by its *fingerprint*, a hash of the key. It is *retired* once the operator has
//! let the node start without it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

use biplane_journal::{DiskPath, DiskView};
use serde::{Deserialize, Serialize};

use super::checked_json;

/// The most retired keys that a record remembers.
const RETIRED_MAX: usize = 16;

/// One period in which the cluster encrypts with a key, and how far it has ended. Of two values,
/// the greater is the later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KeyPeriod {
    /// The number of the period, which increases when the cluster goes back to the key.
    pub(super) number: u32,
    /// The end of the period: no message that the key has encrypted has a later timestamp. It is
    /// `None` while nodes may encrypt with the key.
    pub(super) ended_at: Option<u64>,
    /// All messages up to that timestamp are gone.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_unneeded: bool,
}

/// What the record says about one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeyUse {
    pub(super) period: KeyPeriod,
    /// The operator has let this node start without the key.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_retired: bool,
}

/// The record, by fingerprint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedKeys(pub(super) BTreeMap<String, KeyUse>);

impl UsedKeys {
    /// The file of the record. It exists only once the key has changed.
    pub const FILE: &str = "encryption.keys";

    pub(super) fn path() -> DiskPath {
        DiskPath::new(Self::FILE).expect("letters and a dot")
    }

    /// Reads the record. Returns an empty one if the file is missing or damaged, and the node then
    /// rebuilds it from its stored messages and its peers.
    pub fn read(disk: &dyn DiskView) -> Self {
        checked_json::read(disk, &Self::path()).unwrap_or_default()
    }

    /// Returns the content of the file, if one is needed.
    pub fn encode(&self) -> Option<Vec<u8>> {
        (!self.is_unchanged()).then(|| checked_json::encode(self).into_bytes())
    }

    /// Adds keys that are known from elsewhere to have been used.
    pub fn with<'a>(mut self, keys: impl IntoIterator<Item = &'a String>) -> Self {
        for key in keys {
            self.0.entry(key.clone()).or_default();
        }
        self
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the key has never changed, so that one fingerprint can replace the record.
    pub fn is_unchanged(&self) -> bool {
        self.0.len() < 2
    }

    /// Returns the keys without which no node starts.
    pub fn required(&self) -> impl Iterator<Item = &String> {
        self.0
            .iter()
            .filter_map(|(key, usage)| (!usage.is_retired).then_some(key))
    }

    pub fn has_retired(&self) -> bool {
        self.0.values().any(|usage| usage.is_retired)
    }

    /// Whether nodes may encrypt with `key`.
    pub(super) fn is_current(&self, key: &str) -> bool {
        self.0
            .get(key)
            .is_some_and(|usage| usage.period.ended_at.is_none())
    }

    /// Whether the cluster has gone back to `key` more often than to every other required key. That
    /// ends when it changes to one of those again, or retires them.
    pub(super) fn has_returned_to(&self, key: &str) -> bool {
        let returns = |key: &str| self.0.get(key).map_or(0, |usage| usage.period.number);
        let others = self.required().filter(|other| *other != key);
        others
            .map(|other| returns(other))
            .max()
            .is_some_and(|most| returns(key) > most)
    }

    /// Returns one required key, preferably a current one, for formats that can name only one.
    pub fn latest(&self) -> Option<String> {
        self.required()
            .max_by_key(|key| self.is_current(key))
            .cloned()
    }

    /// Whether both records can belong to one cluster: they share a key, or neither has any.
    pub fn is_related(&self, other: &Self) -> bool {
        self.is_empty() && other.is_empty() || self.0.keys().any(|key| other.0.contains_key(key))
    }

    /// Adds a node's record to that of a backup, which may have copied messages that are gone now.
    pub fn add_for_backup(&mut self, of_node: &Self) {
        for (key, theirs) in &of_node.0 {
            let own = self.0.entry(key.clone()).or_insert(*theirs);
            own.period = own.period.max(theirs.period);
            own.period.is_unneeded = false;
            own.is_retired &= theirs.is_retired;
        }
    }

    /// Forgets the oldest retired keys, so that the record always fits into a node report.
    pub(super) fn trim(&mut self) {
        while self.0.len() - self.required().count() > RETIRED_MAX {
            let retired = self.0.iter().filter(|(_, usage)| usage.is_retired);
            let oldest = retired.min_by_key(|(_, usage)| usage.period.ended_at.unwrap_or(u64::MAX));
            if let Some(key) = oldest.map(|(key, _)| key.clone()) {
                self.0.remove(&key);
            }
        }
    }
}

/// The keys that a node knows at its start, besides the one that encrypts.
#[derive(Clone, Debug, Default)]
pub struct OtherKeys {
    /// The keys of the setting `encryption.previous_keys`, which only decrypt.
    pub previous: BTreeSet<String>,
    /// The retired keys, from the setting `encryption.retired_keys`.
    pub retired: BTreeSet<String>,
    /// The keys that the data folder shows to have been used, whatever its record says.
    pub found: BTreeSet<String>,
}

/// A key as `biplane status` shows it.
#[derive(Clone, Debug, Serialize)]
pub struct KeyReport {
    pub(super) fingerprint: String,
    /// The key's role: `encrypts`, `waits` (it is configured to encrypt, but the node may not use
    /// it yet), `decrypts` or `retired`.
    pub(super) role: &'static str,
    pub(super) was_used: bool,
    /// A retained message may be encrypted with it.
    pub(super) may_be_needed: bool,
}
