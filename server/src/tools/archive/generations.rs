//! The generations of a backup: their names, and the step to a new one.

use std::cmp::Reverse;
use std::fmt;

use super::chunk::Chunk;
use super::retention::Keep;
use super::{Archive, ArchiveError, Manifest, snapshot_name, superseded};
use crate::tools::store::{MANIFEST, Store, StoreError};
use crate::tools::words;

pub(super) const FOLDER: &str = "generations";
pub(super) const SUFFIX: &str = ".manifest";

/// The name of what one run copied, such as `20270131T020000Z-7`. The number gives the order,
/// because clocks can be wrong.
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
        generation
            .filter(|generation| is_time && generation.to_string() == name)
            .ok_or_else(|| "not a name that `biplane backup --list` shows".to_owned())
    }

    pub(in crate::tools) fn number(&self) -> u64 {
        self.number
    }

    /// The day in UTC on which its run began. Later days sort later.
    pub(super) fn day(&self) -> String {
        self.time.chars().take("YYYYMMDD".len()).collect()
    }

    /// The path of the generation's manifest once it is no longer the latest.
    pub(super) fn file(&self) -> String {
        format!("{FOLDER}/{self}{SUFFIX}")
    }

    /// Lists the generations that have a [`Self::file`], the newest first.
    pub(super) fn list(store: &dyn Store) -> Result<Vec<Self>, StoreError> {
        let entries = store.list(FOLDER)?;
        let parse = |file: &str| {
            let name = file.strip_prefix(FOLDER)?.strip_prefix('/')?;
            Self::parse(name.strip_suffix(SUFFIX)?).ok()
        };
        let mut found: Vec<Self> = entries
            .iter()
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

impl Archive {
    /// The number for this run.
    pub(in crate::tools) fn next_number(&self) -> u64 {
        let known = self.latest_name.iter().chain(&self.earlier);
        let highest = known.map(|generation| generation.number).max();
        highest.unwrap_or(0).saturating_add(1)
    }

    /// Whether the last run compressed, so that a run without a flag does the same. Without an
    /// intact manifest, as after an interrupted first run, the files show it.
    pub(in crate::tools) fn compresses(&self) -> Result<bool, ArchiveError> {
        match self.last_intact_head()? {
            Some(last) => Ok(last.compresses),
            None => Ok(self.chunks()?.values().flatten().any(Chunk::is_compressed)),
        }
    }

    /// The newest manifest that can be read, perhaps without its partitions.
    pub(super) fn last_intact_head(&self) -> Result<Option<Manifest>, ArchiveError> {
        for generation in self.generations() {
            match generation.map_or_else(|| self.head(), |name| self.manifest(Some(name))) {
                Err(error) if error.is_damage() => {}
                read => return read.map(Some),
            }
        }
        Ok(None)
    }

    /// The generations that are no longer kept once `next` is committed, the newest first.
    pub(in crate::tools) fn replaced_by(&self, next: &Manifest) -> Vec<Generation> {
        let mut known = self.latest_name.iter().chain(&self.earlier).cloned();
        let is_interim = self.is_latest_interim() && next.keep != Keep::Daily;
        let interim = is_interim.then(|| known.next()).flatten();
        let surplus = next.take_surplus(&mut known.collect());
        interim.into_iter().chain(surplus).collect()
    }

    /// The number of its generations, without a latest one that cannot be read.
    pub(in crate::tools) fn count(&self) -> usize {
        usize::from(self.latest_name.is_some()) + self.earlier.len()
    }

    /// Makes this the latest generation. Its chunks must be durable, and its snapshot too unless
    /// that is given.
    pub(in crate::tools) fn commit(
        &self,
        manifest: &Manifest,
        snapshot: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        if let Some(snapshot) = snapshot {
            self.store
                .write(&snapshot_name(&manifest.metadata), snapshot)?;
        }
        if let (Some(name), Some(text)) = (&self.latest_name, &self.latest)
            && !self.replaced_by(manifest).contains(name)
        {
            self.store.write(&name.file(), text)?;
        }
        if let (Some(name), Some(text)) = (&self.latest_name, &self.latest)
            && manifest.superseded.contains_key(&name.number)
        {
            self.store.write(&superseded::file(name.number), text)?;
        }
        self.store
            .replace(MANIFEST, self.latest.as_deref(), &manifest.encode())
    }
}
