//! Keeps the recent generations of `backup --every` readable by name for a while after they are
//! replaced, so that a restore which is reading one can finish.
//!
//! Their manifests are stored in a ring of files, so a run need not list or remove any. The latest
//! manifest says which of them are valid. A run of an earlier release removes their chunks, but
//! then its manifest names none of them.

use std::collections::BTreeMap;
use std::path::Path;

use super::{Archive, ArchiveError, Manifest};

pub(super) const FOLDER: &str = "superseded";
const SUPERSEDED_MAX: u64 = 16;
/// Bounds how long a feed with a long interval holds deleted messages.
const AGE_MAX_MICROS: u64 = 15 * 60 * 1_000_000;
/// A volume is short of space below both this share of its size and [`FREE_BYTES_MIN`].
const FREE_PERCENT_MIN: u64 = 10;
const FREE_BYTES_MIN: u64 = 2 << 30;

/// By generation number: when it was superseded, in microseconds since the epoch.
pub(in crate::tools) type Superseded = BTreeMap<u64, u64>;

pub(super) fn file(number: u64) -> String {
    format!("{FOLDER}/{}.manifest", number % SUPERSEDED_MAX)
}

impl Archive {
    pub(super) fn superseded(&self) -> Superseded {
        self.head
            .as_ref()
            .map_or_else(Superseded::new, |head| head.superseded.clone())
    }

    /// The generations that stay readable after a run that ends `now`.
    pub(in crate::tools) fn next_superseded(&self, now: u64, is_feed: bool) -> Superseded {
        if self.location.folder().is_some_and(is_short_of_space) {
            return Superseded::new();
        }
        let mut superseded = self.superseded();
        // A final generation is left out: a restore that names it must fail once its freeze is
        // undone.
        if let Some(latest) = &self.head
            && !latest.is_final()
            && (is_feed || latest.is_interim)
        {
            superseded.insert(latest.number, now);
        }
        let oldest = self.next_number().saturating_sub(SUPERSEDED_MAX);
        superseded.retain(|number, at| *number >= oldest && now.abs_diff(*at) < AGE_MAX_MICROS);
        superseded
    }

    /// `None` if its file is gone, or holds another generation by now.
    pub(super) fn superseded_manifest(
        &self,
        number: u64,
    ) -> Result<Option<Manifest>, ArchiveError> {
        let file = file(number);
        let content = self.store.read(&file)?;
        let manifest = content
            .map(|bytes| self.decode(&file, &bytes))
            .transpose()?;
        Ok(manifest.filter(|manifest| manifest.number == number))
    }
}

fn is_short_of_space(folder: &Path) -> bool {
    rustix::fs::statvfs(folder).is_ok_and(|volume| {
        volume.f_bavail < volume.f_blocks / 100 * FREE_PERCENT_MIN
            && volume.f_bavail.saturating_mul(volume.f_frsize) < FREE_BYTES_MIN
    })
}
