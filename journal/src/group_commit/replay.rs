//! Reads the writes that a crash left in the redo files, and shows the logs with those writes
//! applied.

use std::collections::BTreeMap;

use thiserror::Error;

use super::format::{BLOCK_BYTES, Batch, decode, epoch_of, len_of, redo_path, salt_of};
use super::{Writes, marker};
use crate::buffer::ReadBytes;
use crate::disk::{
    Chunk, DirEntry, DiskError, DiskErrorKind, DiskOp, DiskVerb, DiskView, ReadFileError, read_file,
};
use crate::path::DiskPath;
use crate::scan::{MEDIUM_ERROR, read_around_damage};

/// Longest redo file that is read, in bytes.
pub(super) const FILE_BYTES_MAX: u64 = 1 << 30;

/// The redo files are damaged, so writes that were reported durable may be lost.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReplayError {
    /// A file cannot be read, or is missing.
    #[error(transparent)]
    Read(#[from] ReadFileError),
    /// The first block of a file does not verify.
    #[error("{path} is damaged: its first block does not verify")]
    Head {
        /// The file.
        path: DiskPath,
    },
    /// A batch in front of a whole one is missing, or the file is cut off where batches may follow.
    #[error("{path} is damaged: batch {batch} of epoch {epoch} is missing")]
    Hole {
        /// The file.
        path: DiskPath,
        /// The epoch.
        epoch: u64,
        /// The first batch that is missing.
        batch: u64,
    },
}

impl ReplayError {
    /// The file that it is about.
    #[must_use]
    pub fn path(&self) -> &DiskPath {
        match self {
            Self::Read(ReadFileError::Disk(DiskError { path, .. }))
            | Self::Read(ReadFileError::TooLong { path, .. })
            | Self::Head { path }
            | Self::Hole { path, .. } => path,
        }
    }
}

/// Writes of the epochs that were not retired.
#[derive(Clone, Debug, Default)]
pub struct Replay {
    writes: BTreeMap<DiskPath, Writes>,
    /// The writes to files that do not exist.
    orphans: BTreeMap<DiskPath, Writes>,
    /// The redo files that exist, the older epoch first.
    files: Vec<DiskPath>,
    marker: Option<DiskPath>,
    shortened: Vec<DiskPath>,
}

impl Replay {
    /// Reads the redo files of the previous process.
    ///
    /// # Errors
    ///
    /// The files are damaged, so a node must not continue from them.
    pub fn read(view: &dyn DiskView) -> Result<Self, ReplayError> {
        match Self::salvage(view)? {
            (_, Some(damage)) => Err(damage),
            (replay, None) => Ok(replay),
        }
    }

    /// As [`Replay::read`], but goes on past damage: the writes that are left, and the first
    /// damage. With damage, writes that were reported durable may be lost.
    ///
    /// # Errors
    ///
    /// A file cannot be read for another reason than bad sectors.
    pub fn salvage(view: &dyn DiskView) -> Result<(Self, Option<ReplayError>), ReplayError> {
        let mut damage = None;
        let mut contents = Vec::new();
        let marker = view.len(&marker::path()).map_err(ReadFileError::from)?;
        for path in [redo_path(0), redo_path(1)] {
            let bytes = match read_file(view, &path, FILE_BYTES_MAX) {
                Err(ReadFileError::Disk(error)) if error.kind == MEDIUM_ERROR => {
                    damage.get_or_insert(ReadFileError::Disk(error).into());
                    let bytes = read_around_damage(view, &path).map_err(ReadFileError::from)?;
                    bytes.map(|bytes| ReadBytes::copy_of(&bytes))
                }
                read => read?,
            };
            if bytes.is_none() && marker.is_some() {
                let missing = DiskError {
                    verb: DiskVerb::Read,
                    path: path.clone(),
                    kind: DiskErrorKind::NotFound,
                };
                damage.get_or_insert(ReadFileError::Disk(missing).into());
            }
            contents.extend(bytes.map(|bytes| (path, bytes)));
        }
        // One process created both files, so either has the salt.
        let shared = contents
            .iter()
            .find_map(|(_, bytes)| salt(bytes.as_bytes()));
        let made_len = |bytes: &[u8]| len_of(bytes).unwrap_or(bytes.len() as u64);
        let full_len = contents.iter().map(|it| made_len(it.1.as_bytes())).max();
        let mut shortened = Vec::new();
        let mut epochs: BTreeMap<u64, (DiskPath, Vec<Batch>)> = BTreeMap::new();
        let mut files: Vec<(Option<u64>, DiskPath)> = Vec::new();
        for (path, bytes) in contents {
            let own = salt(bytes.as_bytes());
            if own.is_none() {
                damage.get_or_insert(ReplayError::Head { path: path.clone() });
            }
            let mut newest = None;
            let found = own.or(shared).map(|salt| batches(bytes.as_bytes(), salt));
            let (found, end) = found.unwrap_or_default();
            if own.is_some() && Some(bytes.as_bytes().len() as u64) < full_len {
                match first_cut_batch(&path, bytes.as_bytes(), &found, end) {
                    Some(error) => damage = damage.or(Some(error)),
                    None => shortened.push(path.clone()),
                }
            }
            for batch in found {
                newest = newest.max(Some(batch.head.epoch));
                let (_, found) = epochs
                    .entry(batch.head.epoch)
                    .or_insert_with(|| (path.clone(), Vec::new()));
                found.push(batch);
            }
            files.push((newest, path));
        }
        files.sort();
        let files: Vec<DiskPath> = files.into_iter().map(|(_, path)| path).collect();
        let heads = epochs.values().flat_map(|(_, found)| found);
        let retired = heads.map(|batch| batch.head.retired).max().unwrap_or(0);
        let newest = epochs.last_key_value().map_or(retired, |(epoch, _)| *epoch);
        let mut writes: BTreeMap<DiskPath, Writes> = BTreeMap::new();
        for epoch in retired + 1..=newest {
            let Some((path, found)) = epochs.remove(&epoch) else {
                let path = redo_path(epoch);
                if !files.contains(&path) {
                    // The files are removed once all their writes are in place, the older one
                    // first. A crash came between the two removals.
                    continue;
                }
                let batch = 0;
                damage.get_or_insert(ReplayError::Hole { path, epoch, batch });
                continue;
            };
            for (batch, found) in (0..).zip(found) {
                if found.head.batch != batch {
                    let path = path.clone();
                    damage.get_or_insert(ReplayError::Hole { path, epoch, batch });
                }
                for (path, offset, data) in found.writes {
                    writes
                        .entry(path)
                        .or_default()
                        .push((offset, vec![Chunk::from(data)]));
                }
            }
        }
        let mut replay = Self {
            files,
            marker: marker.map(|_| marker::path()),
            shortened,
            ..Self::default()
        };
        for (path, writes) in writes {
            match view.len(&path).map_err(ReadFileError::from)? {
                Some(_) => replay.writes.insert(path, writes),
                None => replay.orphans.insert(path, writes),
            };
        }
        Ok((replay, damage))
    }

    /// The writes of files that do not exist, which a replay drops. Nothing was promised of a file
    /// whose name was not durable, but its folder may also be on a disk that is not mounted.
    pub fn orphans(&self) -> impl Iterator<Item = (&DiskPath, &[(u64, Vec<Chunk>)])> {
        self.orphans
            .iter()
            .map(|(path, writes)| (path, &writes[..]))
    }

    /// By file, the offsets and bytes to put in place, in order.
    pub fn writes(&self) -> impl Iterator<Item = (&DiskPath, &[(u64, Vec<Chunk>)])> {
        self.writes.iter().map(|(path, writes)| (path, &writes[..]))
    }

    /// The redo files, in the order in which they may be removed once the writes are in place.
    #[must_use]
    pub fn files(&self) -> &[DiskPath] {
        &self.files
    }

    /// The file that says that both redo files exist, if it is there. It must be durably removed
    /// before they are.
    #[must_use]
    pub fn marker(&self) -> Option<&DiskPath> {
        self.marker.as_ref()
    }

    /// The redo files that are truncated after their last batch, and so have lost no write.
    #[must_use]
    pub fn shortened(&self) -> &[DiskPath] {
        &self.shortened
    }

    /// `inner` with every write of this replay in place.
    #[must_use]
    pub fn view<'a>(&'a self, inner: &'a dyn DiskView) -> ReplayedView<'a> {
        static NONE: BTreeMap<DiskPath, Writes> = BTreeMap::new();
        ReplayedView::new(inner, [&self.writes, &NONE])
    }

    /// Files that have writes to be put in place.
    #[must_use]
    pub fn file_count(&self) -> usize {
        self.writes.len()
    }

    pub(super) fn into_parts(self) -> (BTreeMap<DiskPath, Writes>, Vec<DiskPath>) {
        (self.writes, self.files)
    }
}

/// The salt of a file whose first block is intact.
fn salt(file: &[u8]) -> Option<u64> {
    salt_of(file.get(..usize::try_from(BLOCK_BYTES).ok()?)?)
}

/// Every batch of a file that is whole or has a whole copy, in file order, and the position at
/// which the newest epoch would continue.
pub(super) fn batches(bytes: &[u8], salt: u64) -> (Vec<Batch>, u64) {
    let block = usize::try_from(BLOCK_BYTES).unwrap_or(usize::MAX);
    let mut found = Vec::new();
    let mut at = block;
    let mut newest = (0, BLOCK_BYTES);
    while let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) {
        let batch = decode(rest, salt);
        let blocks = batch.as_ref().map_or(1, |batch| batch.blocks);
        if let Some(batch) = &batch {
            let copies = if batch.is_copy { 1 } else { 2 };
            newest = newest.max((batch.head.epoch, at as u64 + copies * blocks * BLOCK_BYTES));
        }
        found.extend(batch);
        at += block * usize::try_from(blocks).unwrap_or(1);
    }
    found.dedup_by_key(|batch| batch.head);
    (found, newest.1)
}

/// The first batch that a file may have had after the point of its truncation. An epoch leaves no
/// gap, so there was none if the block at its `end` is still there, and is blank or of an earlier
/// epoch.
fn first_cut_batch(path: &DiskPath, file: &[u8], found: &[Batch], end: u64) -> Option<ReplayError> {
    let first_epoch = if *path == redo_path(1) { 1 } else { 2 };
    let next = found.iter().map(|it| (it.head.epoch, it.head.batch + 1));
    let (epoch, batch) = next.max().unwrap_or((first_epoch, 0));
    let is_unused = |block: &[u8]| epoch_of(block).is_none_or(|of_block| of_block < epoch);
    let block = file.get(end as usize..(end + BLOCK_BYTES) as usize);
    let path = path.clone();
    (!block.is_some_and(is_unused)).then_some(ReplayError::Hole { path, epoch, batch })
}

/// A snapshot of the writes that were only in the redo files. It stays true for every file that is
/// not changed after it was taken.
#[derive(Clone, Debug, Default)]
pub struct Overlay {
    pub(super) layers: [BTreeMap<DiskPath, Writes>; 2],
}

impl Overlay {
    /// Returns the overlay of the writes among `ops`.
    #[must_use]
    pub fn of(ops: &[DiskOp]) -> Self {
        let mut overlay = Self::default();
        for op in ops {
            if let DiskOp::Write {
                path, offset, data, ..
            } = op
            {
                let writes = overlay.layers[0].entry(path.clone()).or_default();
                writes.push((*offset, data.clone()));
            }
        }
        overlay
    }

    /// `inner` with these writes in place.
    #[must_use]
    pub fn view<'a>(&'a self, inner: &'a dyn DiskView) -> ReplayedView<'a> {
        ReplayedView::new(inner, self.layers.each_ref())
    }
}

/// A view of the files with the writes applied that are only in the redo files so far.
pub struct ReplayedView<'a> {
    inner: &'a dyn DiskView,
    layers: [&'a BTreeMap<DiskPath, Writes>; 2],
}

impl<'a> ReplayedView<'a> {
    pub(super) fn new(
        inner: &'a dyn DiskView,
        layers: [&'a BTreeMap<DiskPath, Writes>; 2],
    ) -> Self {
        Self { inner, layers }
    }

    fn writes(&self, path: &DiskPath) -> impl Iterator<Item = &'a (u64, Vec<Chunk>)> {
        let found = self.layers.map(|layer| layer.get(path));
        found.into_iter().flatten().flatten()
    }

    fn len_with(&self, path: &DiskPath, len: u64) -> u64 {
        let ends = self.writes(path).map(|(at, data)| at + Chunk::total(data));
        ends.fold(len, u64::max)
    }
}

impl DiskView for ReplayedView<'_> {
    fn len(&self, path: &DiskPath) -> Result<Option<u64>, DiskError> {
        let len = self.inner.len(path)?;
        Ok(len.map(|len| self.len_with(path, len)))
    }

    fn read(&self, path: &DiskPath, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        let mut read = self.inner.read(path, offset, buf)?;
        for (start, data) in self.writes(path) {
            let mut at = *start;
            for slice in data.iter().flat_map(Chunk::slices) {
                read = read.max(place(slice, at, buf, offset, read));
                at += slice.len() as u64;
            }
        }
        Ok(read)
    }

    fn list(&self, path: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        self.inner.list(path)
    }
}

/// Copies the overlap of `slice`, which begins at `at` in the file, into `buf`, which shows the
/// file from `offset`. Returns how much of `buf` is then filled; a gap reads as zeros.
fn place(slice: &[u8], at: u64, buf: &mut [u8], offset: u64, filled: usize) -> usize {
    let from = at.max(offset);
    let to = (at + slice.len() as u64).min(offset + buf.len() as u64);
    if from >= to {
        return 0;
    }
    let index = |position: u64, base: u64| usize::try_from(position - base).unwrap_or(usize::MAX);
    let target = index(from, offset)..index(to, offset);
    if filled < target.start {
        buf[filled..target.start].fill(0);
    }
    let end = target.end;
    buf[target].copy_from_slice(&slice[index(from, at)..index(to, at)]);
    end
}
