//! The [model of a disk](crate::disk_model), with the path under which each change was made, so
//! that a test can choose its fate.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Fate, SECTOR_BYTES, Unsynced, UnsyncedKind};
use crate::disk::DiskErrorKind;
use crate::disk_model::{Change, FileBytes, Tree};
use crate::path::DiskPath;

#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    pub(super) tree: Tree<FileBytes>,
    /// The path of the changes from each number on.
    paths: BTreeMap<u64, DiskPath>,
}

impl Content {
    /// The tree, for a change that is made under `path`.
    pub(super) fn at(&mut self, path: &DiskPath) -> &mut Tree<FileBytes> {
        self.paths.insert(self.tree.number_change(), path.clone());
        &mut self.tree
    }

    pub(super) fn change(&mut self, path: &DiskPath, change: Change) -> Result<(), DiskErrorKind> {
        let number = self.at(path).number_change();
        self.tree.file_mut(path)?.change(number, change);
        Ok(())
    }

    /// Children go before their directory, and each can meet a fate of its own.
    pub(super) fn remove_tree(&mut self, path: &DiskPath) -> Result<(), DiskErrorKind> {
        for entry in self.tree.list(path)?.iter().rev() {
            let child = path.join(&entry.name).expect("it is on the disk");
            if entry.is_dir {
                self.remove_tree(&child)?;
            } else {
                self.at(&child).remove(&child, false)?;
            }
        }
        self.at(path).remove(path, true)
    }

    pub(super) fn rename(&mut self, from: &DiskPath, to: &DiskPath) -> Result<(), DiskErrorKind> {
        self.at(to).rename(from, to)
    }

    pub(super) fn unsynced(&self) -> Vec<Unsynced> {
        let of_names = self.tree.unsynced_names();
        let of_names = of_names.map(|id| (id, UnsyncedKind::Name, 1));
        let of_files = self.tree.files().flat_map(FileBytes::unsynced);
        let of_files = of_files.map(|(id, change)| match change {
            Change::Data { offset, bytes } => {
                (*id, UnsyncedKind::Data, sector_count(*offset, bytes.len()))
            }
            Change::Length(_) => (*id, UnsyncedKind::Length, 1),
        });
        let describe = |(id, kind, sectors)| {
            let (_, path) = self.paths.range(..=id).next_back().expect("it was noted");
            Unsynced {
                id,
                path: path.clone(),
                kind,
                sectors,
            }
        };
        let mut all: Vec<Unsynced> = of_names.chain(of_files).map(describe).collect();
        all.sort_by_key(|change| change.id);
        all
    }

    /// Lets every change meet its fate; what survives becomes all there is.
    pub(super) fn crash(&mut self, choose: &mut dyn FnMut(&Unsynced) -> Fate) {
        let kept_sectors = |change: &Unsynced| match choose(change) {
            Fate::Keep => (change.id, 0..u64::MAX),
            Fate::Lose => (change.id, 0..0),
            Fate::Torn { keep } => (change.id, keep),
        };
        let mut kept: BTreeMap<u64, Range<u64>> =
            self.unsynced().iter().map(kept_sectors).collect();
        self.tree.crash(
            &mut kept,
            |kept, id| !kept[&id].is_empty(),
            |kept, file| file.crash(|id, change| Vec::from_iter(part_of(change, &kept[&id]))),
        );
        self.paths.clear();
    }
}

/// Number of sectors a write touches.
fn sector_count(offset: u64, len: usize) -> u64 {
    if len == 0 {
        return 0;
    }
    let last = (offset + len as u64 - 1) / SECTOR_BYTES;
    last - offset / SECTOR_BYTES + 1
}

/// What lies in these sectors, counted from the first one that the change touches.
fn part_of(change: Change, sectors: &Range<u64>) -> Option<Change> {
    let Change::Data { offset, bytes } = change else {
        return (!sectors.is_empty()).then_some(change);
    };
    let first = offset / SECTOR_BYTES;
    let index = |sector: u64| {
        let position = first.saturating_add(sector).saturating_mul(SECTOR_BYTES);
        position.saturating_sub(offset).min(bytes.len() as u64) as usize
    };
    let part = index(sectors.start)..index(sectors.end);
    (!part.is_empty()).then(|| Change::Data {
        offset: offset + part.start as u64,
        bytes: bytes[part].to_vec(),
    })
}
