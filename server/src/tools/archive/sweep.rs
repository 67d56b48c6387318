//! Removes the generations that are no longer kept, and the files that no generation names.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};

use biplane_wire::GroupId;

use super::generations::{self, Generation};
use super::retention::Keep;
use super::{
    Archive, ArchiveError, MESSAGES, METADATA, Manifest, SNAPSHOT, chunk, snapshot_name, superseded,
};
use crate::tools::files::Lock;
use crate::tools::store::{StoreError, TRANSFERS};

/// The suffix of a file that a killed run was writing to a folder.
const UNFINISHED: &str = ".tmp";
/// The most manifests that a run reads on average. The search for unused files reads every kept
/// manifest, so with more generations only some runs search.
const MANIFESTS_PER_RUN: usize = 16;
/// A sweep can be abandoned after each step of this many files.
const REMOVALS_PER_STEP: usize = 2 * TRANSFERS;

/// When a run looks for the files that no generation names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::tools) enum Sweep {
    /// In every nth run; see [`MANIFESTS_PER_RUN`].
    Periodic,
    Now,
    Later,
}

impl Archive {
    /// Removes the generations beyond those that the committed `latest` keeps, and then the files
    /// that none names. It leaves the rest to a later run once `must_end` says so.
    pub(in crate::tools) fn remove_unused(
        &self,
        latest: &Manifest,
        sweep: Sweep,
        must_end: &dyn Fn() -> bool,
    ) -> Result<(), ArchiveError> {
        let is_earlier = |name: &Generation| Some(name) != self.latest_name.as_ref();
        if sweep == Sweep::Later && !self.replaced_by(latest).iter().any(is_earlier) {
            return Ok(());
        }
        let mut kept = Generation::list(&*self.store)?;
        let surplus = latest.take_surplus(&mut kept);
        self.remove_manifests(&surplus)?;
        let keeps_fewer = surplus.len() > 1;
        let period = kept.len().div_ceil(MANIFESTS_PER_RUN).max(1) as u64;
        let is_due = match sweep {
            Sweep::Periodic => latest.number.is_multiple_of(period) || keeps_fewer,
            Sweep::Now => true,
            Sweep::Later => false,
        };
        if !is_due || must_end() || self.is_pinned() {
            return Ok(());
        }

        let mut unused = self.removable()?;
        spare(latest, &mut unused);
        // An unreadable manifest may name any file, so no file is removed while that generation is
        // kept.
        for generation in &kept {
            if must_end() {
                return Ok(());
            }
            spare(&self.earlier_manifest(generation)?, &mut unused);
        }
        for number in latest.superseded.keys() {
            if must_end() {
                return Ok(());
            }
            match self.superseded_manifest(*number) {
                Ok(Some(manifest)) => {
                    unused.remove(&superseded::file(*number));
                    spare(&manifest, &mut unused);
                }
                Err(error) if !error.is_damage() => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
        let unused = Vec::from_iter(unused);
        let mut steps = unused.chunks(REMOVALS_PER_STEP).take_while(|_| !must_end());
        Ok(steps.try_for_each(|names| self.store.remove(names))?)
    }

    /// For a run that has found the store full: removes and returns the generations beyond `keep`.
    /// With `needs_more`, the default also gives up its oldest one. The latest always stays, and
    /// all do if it is damaged.
    pub(in crate::tools) fn give_up_generations(
        &mut self,
        keep: Keep,
        needs_more: bool,
    ) -> Result<Vec<Generation>, ArchiveError> {
        let latest = match self.read(None) {
            Err(error) if error.is_damage() => return Ok(Vec::new()),
            read => Manifest {
                keep,
                before_removals: Some(self.before_removals()?),
                ..read?.0
            },
        };
        let mut surplus = latest.take_surplus(&mut self.earlier);
        if needs_more && keep == Keep::Daily {
            surplus.extend(self.earlier.pop());
        }
        self.remove_manifests(&surplus)?;
        Ok(surplus)
    }

    /// For a run that has found the store full: removes the superseded generations, and the files
    /// that no other one names and that the run cannot reuse.
    pub(in crate::tools) fn free_space(
        &self,
        reusable: &BTreeSet<String>,
    ) -> Result<(), ArchiveError> {
        let mut unused = &self.removable()? - reusable;
        match self.read(None) {
            Ok(_) => {}
            // The snapshots stay, because the next run compares the cluster with them.
            Err(error) if error.is_damage() => unused.retain(|name| !name.ends_with(SNAPSHOT)),
            Err(error) => return Err(error),
        }
        if let Ok(latest) = self.manifest(None) {
            spare(&latest, &mut unused);
        }
        for generation in &self.earlier {
            spare(&self.earlier_manifest(generation)?, &mut unused);
        }
        let (manifests, files): (Vec<_>, Vec<_>) = unused
            .into_iter()
            .partition(|name| name.starts_with(superseded::FOLDER));
        self.store.remove(&manifests)?;
        Ok(self.store.remove(&files)?)
    }

    /// The free space of a folder's volume. A bucket tells none.
    pub(in crate::tools) fn free_bytes(&self) -> u64 {
        let volume = self
            .location
            .folder()
            .and_then(|it| rustix::fs::statvfs(it).ok());
        volume.map_or(0, |it| it.f_bavail * it.f_frsize)
    }

    /// Makes runs leave the unused files of a folder in place, unless its volume is full. Pinning
    /// needs no write permission.
    pub(in crate::tools) fn pin(&self) -> Option<Lock> {
        Lock::shared(self.location.folder()?).ok()?
    }

    fn is_pinned(&self) -> bool {
        let folder = self
            .location
            .folder()
            .and_then(|path| File::open(path).ok());
        folder.is_some_and(|folder| matches!(folder.try_lock(), Err(TryLockError::WouldBlock)))
    }

    fn remove_manifests(&self, generations: &[Generation]) -> Result<(), StoreError> {
        let files: Vec<String> = generations.iter().map(Generation::file).collect();
        self.store.remove(&files)
    }

    /// The files that runs have written, and that stay only while a manifest names them.
    fn removable(&self) -> Result<BTreeSet<String>, StoreError> {
        let mut found = BTreeSet::new();
        for (folder, depth, suffixes) in [
            (MESSAGES, 2, &[chunk::SUFFIX, chunk::COMPRESSED_SUFFIX][..]),
            (METADATA, 1, &[SNAPSHOT]),
            (generations::FOLDER, 1, &[]),
            (superseded::FOLDER, 1, &[generations::SUFFIX]),
        ] {
            let names = self.store.list(folder)?.into_iter().map(|entry| entry.name);
            found.extend(names.filter(|name| {
                let mut suffixes = suffixes.iter().chain(&[UNFINISHED]);
                name.matches('/').count() == depth && suffixes.any(|it| name.ends_with(it))
            }));
        }
        Ok(found)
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
