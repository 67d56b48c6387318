//! Lost and misdirected writes and reads, and queries for damage.

use std::ops::Range;

use biplane_journal::DiskPath;

use super::VirtualDisk;
use super::content::{FileContent, Stray};

impl VirtualDisk {
    /// Makes logs keep the bytes that their last writes replaced, for [`VirtualDisk::unwrite`].
    pub fn remember(&mut self) {
        self.remembers = true;
    }

    /// Whether a read of a place meets damage of any kind.
    pub(crate) fn has_damage(&self, path: &DiskPath, place: &Range<u64>) -> bool {
        let len = (place.end - place.start) as usize;
        let file = self.tree.file(path);
        file.is_ok_and(|file| file.damage_at(place.start, len).next().is_some())
    }

    /// The files that have damage.
    pub(crate) fn damaged_files(&self) -> Vec<String> {
        let mut damaged = Vec::new();
        let mut folders = vec![DiskPath::root()];
        while let Some(folder) = folders.pop() {
            for entry in self.tree.list(&folder).unwrap_or_default() {
                let path = folder.join(&entry.name).expect("it is on the disk");
                match self.tree.file(&path) {
                    Ok(file) => damaged.extend((file.damaged() > 0).then(|| path.to_string())),
                    Err(_) => folders.push(path),
                }
            }
        }
        damaged
    }

    fn settled(&mut self, path: &DiskPath, place: &Range<u64>) -> Option<&mut FileContent> {
        let file = self.tree.file_mut(path).ok()?;
        file.is_settled(place).then_some(file)
    }

    /// The bytes at a place of a file, if a crash cannot take them.
    #[must_use]
    pub(crate) fn bytes_at(&self, path: &DiskPath, place: &Range<u64>) -> Option<Vec<u8>> {
        let file = self.tree.file(path).ok()?;
        let bytes = file
            .durable()
            .get(place.start as usize..place.end as usize)?;
        file.is_settled(place).then(|| bytes.to_vec())
    }

    /// Undoes the last write of a range, as if the disk had lost it: reads return the earlier
    /// bytes. Returns false, and does nothing, if the range is not durable.
    pub fn unwrite(&mut self, path: &DiskPath, place: &Range<u64>, why: Stray) -> bool {
        let Some(file) = self.settled(path, place) else {
            return false;
        };
        let before = file.before(place);
        file.stray(place.start, &before, why);
        true
    }

    /// Makes reads of a range return `bytes`, from its beginning on. Returns false, and does
    /// nothing, if the range is not durable.
    pub(crate) fn misplace(
        &mut self,
        path: &DiskPath,
        place: &Range<u64>,
        bytes: &[u8],
        why: Stray,
    ) -> bool {
        let len = bytes.len().min((place.end - place.start) as usize);
        let Some(file) = self.settled(path, place) else {
            return false;
        };
        file.stray(place.start, &bytes[..len], why);
        true
    }
}
