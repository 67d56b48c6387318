//! `pulse.json`: the last time at which the cluster still equalled the latest generation. With it,
//! `backup --every` needs no new generations to show that the backup of an idle cluster is current.
//!
//! The file is written without the lease. That is safe because it states a fact about the cluster,
//! which holds even if another run writes to the backup meanwhile, and no restore depends on it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Archive, Manifest};
use crate::tools::store::{Access, Fetched, Store, StoreError};

const FILE: &str = "pulse.json";

#[derive(Serialize, Deserialize)]
struct Confirmation {
    cluster: String,
    restores: BTreeSet<String>,
    /// The number of the generation since which nothing has changed. Later ones have the same
    /// content.
    number: u64,
    /// When the cluster was found unchanged, in microseconds since the epoch.
    at: u64,
}

impl Manifest {
    /// Records that the cluster still had exactly this content `at` that time.
    pub(in crate::tools) fn confirm(&self, store: &dyn Store, at: u64) -> Result<(), StoreError> {
        let confirmation = Confirmation {
            cluster: self.cluster.clone(),
            restores: self.restores.clone(),
            number: self.number,
            at,
        };
        let content = serde_json::to_vec(&confirmation).expect("it has no map");
        store.open(Access::List)?.write(FILE, &content)
    }
}

impl Archive {
    /// Returns the time up to which a generation has every acknowledged write.
    pub(in crate::tools) fn current_at(&self, manifest: &Manifest) -> Result<u64, StoreError> {
        let content = match self.store.fetch(FILE, None)? {
            Fetched::Found { content, .. } => content,
            Fetched::Unchanged | Fetched::NotFound => Vec::new(),
        };
        let confirmation = serde_json::from_slice::<Confirmation>(&content).ok();
        let confirmation = confirmation.filter(|confirmation| {
            (&confirmation.cluster, &confirmation.restores)
                == (&manifest.cluster, &manifest.restores)
                && confirmation.number <= manifest.number
        });
        Ok(confirmation
            .map_or(0, |confirmation| confirmation.at)
            .max(manifest.began_at))
    }
}
