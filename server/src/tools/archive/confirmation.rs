//! Says until when a generation has lacked nothing, so that an idle cluster needs no new ones.
//!
//! It is written without the lease. What it says is true of the cluster, whichever run writes to
//! the backup meanwhile, and no restore depends on it.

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
    /// In microseconds since the epoch.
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
    /// The time up to which a generation has all that was acknowledged.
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
