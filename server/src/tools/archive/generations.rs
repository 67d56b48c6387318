//! The generations of a backup: their names, the step to a new one, and the removal of old ones.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;

use biplane_wire::GroupId;

use super::{Archive, ArchiveError, MESSAGES, METADATA, Manifest, SNAPSHOT, chunk, snapshot_name};
use crate::tools::store::{MANIFEST, Store, StoreError};
use crate::tools::words;

const FOLDER: &str = "generations";
const SUFFIX: &str = ".manifest";
/// Of a file that a killed run was writing to a folder.
const UNFINISHED: &str = ".tmp";
/// Finding the unused files takes every kept manifest. With more than so many, only some runs look
/// for them, so that this is the average.
const MANIFESTS_PER_RUN: usize = 16;

/// The name of what one run copied, such as `20270131T020000Z-7`. The number gives the order,
/// whatever the clocks said.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::tools) struct Generation {
    number: u64,
    time: String,
}

impl Generation {
    pub(super) fn new(number: u64, began_at: u64) -> Self {
        let time = words::time(began_at).replace(" UTC", "Z");
        let time = time.replace(' ', "T").replace(['-', ':'], "");
        Self { number, time }
    }

    pub(in crate::tools) fn parse(name: &str) -> Result<Self, String> {
        let (time, number) = name.split_once('-').unwrap_or_default();
        let is_time = time.len() == 16 && time.chars().all(|letter| letter.is_ascii_alphanumeric());
        let generation = number.parse().ok().map(|number| Self {
            number,
            time: time.to_owned(),
        });
        (generation.filter(|generation| is_time && generation.to_string() == name))
            .ok_or_else(|| "not a name that `biplane backup --list` shows".to_owned())
    }

    /// Where its manifest is once it is no longer the latest.
    pub(super) fn file(&self) -> String {
        format!("{FOLDER}/{self}{SUFFIX}")
    }

    /// Those that have such a file, the newest first.
    pub(super) fn list(store: &dyn Store) -> Result<Vec<Self>, StoreError> {
        let entries = store.list(FOLDER)?;
        let parse = |file: &str| {
            let name = file.strip_prefix(FOLDER)?.strip_prefix('/')?;
            Self::parse(name.strip_suffix(SUFFIX)?).ok()
        };
        let mut found: Vec<Self> = (entries.iter())
            .filter_map(|entry| parse(&entry.name))
            .collect();
        found.sort_by_key(|generation| Reverse(generation.clone()));
        Ok(found)
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.time, self.number)
    }
}

/// When a run looks for the files that no generation names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::tools) enum Sweep {
    /// By the number of the run, as [`MANIFESTS_PER_RUN`] says.
    InTurn,
    Now,
    Later,
}

impl Archive {
    /// The number for this run.
    pub(in crate::tools) fn next_number(&self) -> u64 {
        let known = self.latest_name.iter().chain(&self.earlier);
        let highest = known.map(|generation| generation.number).max();
        highest.unwrap_or(0).saturating_add(1)
    }

    /// How many generations the last run kept, so that a run without `--keep` erases none.
    pub(in crate::tools) fn keep(&self) -> Result<usize, ArchiveError> {
        for generation in self.generations() {
            match self.manifest(generation) {
                Ok(manifest) => return Ok(manifest.keep.max(1)),
                Err(error) if error.is_damage() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.earlier.len() + 1)
    }

    /// Makes this the latest generation. Its chunks must be durable, and its snapshot too unless
    /// that is given.
    pub(in crate::tools) fn commit(
        &self,
        manifest: &Manifest,
        snapshot: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        if let Some(snapshot) = snapshot {
            (self.store).write(&snapshot_name(&manifest.metadata), snapshot)?;
        }
        if let (Some(name), Some(text), 2..) = (&self.latest_name, &self.latest, manifest.keep)
            && !self.is_latest_interim
        {
            self.store.write(&name.file(), text)?;
        }
        (self.store).replace(MANIFEST, self.latest.as_deref(), &manifest.encode())
    }

    /// Removes the generations beyond those that the committed `latest` keeps, and then the files
    /// that none names.
    pub(in crate::tools) fn remove_unused(
        &self,
        latest: &Manifest,
        sweep: Sweep,
    ) -> Result<(), ArchiveError> {
        let has_added = latest.keep > 1 && !self.is_latest_interim;
        if sweep == Sweep::Later && self.earlier.len() + usize::from(has_added) < latest.keep {
            return Ok(());
        }
        let mut kept = Generation::list(&*self.store)?;
        let surplus = kept.split_off(kept.len().min(latest.keep - 1));
        let surplus: Vec<String> = surplus.iter().map(Generation::file).collect();
        self.store.remove(&surplus)?;
        let period = kept.len().div_ceil(MANIFESTS_PER_RUN).max(1) as u64;
        let keeps_fewer = surplus.len() > 1;
        let is_due = match sweep {
            Sweep::InTurn => latest.number.is_multiple_of(period) || keeps_fewer,
            Sweep::Now => true,
            Sweep::Later => false,
        };
        if !is_due {
            return Ok(());
        }

        let mut unused = BTreeSet::new();
        for (folder, depth, suffix) in [
            (MESSAGES, 2, chunk::SUFFIX),
            (METADATA, 1, SNAPSHOT),
            (FOLDER, 1, UNFINISHED),
        ] {
            let names = self.store.list(folder)?.into_iter().map(|entry| entry.name);
            unused.extend(names.filter(|name| {
                name.matches('/').count() == depth
                    && (name.ends_with(suffix) || name.ends_with(UNFINISHED))
            }));
        }
        spare(latest, &mut unused);
        // One that cannot be read may name any file, so all stay until it is too old to be kept.
        for generation in &kept {
            spare(&self.earlier_manifest(generation)?, &mut unused);
        }
        Ok(self.store.remove(&Vec::from_iter(unused))?)
    }
}

fn spare(manifest: &Manifest, unused: &mut BTreeSet<String>) {
    unused.remove(&snapshot_name(&manifest.metadata));
    for (group, part) in &manifest.partitions {
        for chunk in &part.chunks {
            unused.remove(&chunk.file(GroupId(*group)));
        }
    }
}
