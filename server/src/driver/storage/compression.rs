//! Stores segments as zstd files, below the disk interface. Its users see plain names and bytes.
//!
//! A segment has one of two *forms*: the plain file `N.log`, or `N.log.zst`. A *job* turns the
//! first into the second. An overwrite of a compressed segment appends a *patch* to its file, and a
//! later job *folds* the patches into a new file. The layer never starts a job by itself.
//!
//! `docs/protocol/compression.md` has the file format and the reasons for these invariants:
//!
//! - Every [`DiskOp`] keeps its contract for any file at any time.
//! - If both forms exist, the plain one counts, and a change first gets rid of the other.
//! - One form is removed only when the other is durable.
//! - A change holds its segment's lock, and cancels its job. Reads and syncs take no lock.
//! - A damaged frame reads as a medium error, or as zeros once a patch touches it.

mod changes;
mod format;
mod job;
mod locks;
pub(crate) mod names;
mod patches;
mod reader;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use biplane_journal::{DirEntry, DiskOp, DiskPath};

pub(crate) use self::job::{Gain, Outcome, Progress};
pub(crate) use self::locks::Lock;
use self::locks::Locks;
use self::patches::PatchCache;
pub(crate) use self::reader::Reader;

/// An open file, which stays the same file when its name is removed or replaced.
pub(crate) trait StoredFile {
    fn size(&self) -> io::Result<u64>;

    /// Reads until `buf` is full or the file ends, and returns the number of bytes.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;
}

/// Blocking reads of files under the names that they have on the disk.
pub(crate) trait ReadFiles {
    type File: StoredFile;

    fn open(&self, path: &DiskPath) -> io::Result<Self::File>;

    fn exists(&self, path: &DiskPath) -> io::Result<bool>;
}

/// Blocking changes of such files.
pub(crate) trait WriteFiles: ReadFiles {
    /// Executes any op other than a read.
    fn execute(&mut self, op: &DiskOp) -> io::Result<()>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Plain,
    Compressed,
    /// Compressed, with patches that a job would fold.
    Patched,
}

/// The space that one segment takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredSegment {
    /// The plain name.
    pub(crate) path: DiskPath,
    pub(crate) form: Form,
    pub(crate) plain: u64,
    pub(crate) stored: u64,
}

/// The state that all threads share which use one data folder.
#[derive(Debug)]
pub(crate) struct Layer {
    /// The plain bytes in each frame of a new file.
    frame_bytes: usize,
    locks: Locks,
    patches: PatchCache,
    /// Rises while a segment that changes its form has both. So a reader that has missed both
    /// finds another value afterwards.
    swaps: AtomicU64,
}

impl Default for Layer {
    fn default() -> Self {
        Self {
            frame_bytes: format::FRAME_BYTES,
            locks: Locks::default(),
            patches: PatchCache::default(),
            swaps: AtomicU64::new(0),
        }
    }
}

impl Layer {
    /// Locks a segment for a write, if that needs no waiting. The caller must know by other means
    /// that the segment has only its plain form.
    #[inline]
    pub(crate) fn try_lock<'a>(&'a self, path: &DiskPath) -> Option<Lock<'a>> {
        self.locks.try_lock(path)
    }

    /// Runs `plain`. If that does not find the file, runs `compressed` on its compressed form.
    pub(crate) fn with_either_form<F: ReadFiles, T>(
        &self,
        files: &mut F,
        path: &DiskPath,
        mut plain: impl FnMut(&mut F) -> io::Result<T>,
        compressed: impl FnOnce(&mut F, Reader<'_, F::File>) -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            let swaps = self.swaps.load(Ordering::SeqCst);
            let not_found = match plain(files) {
                Err(error) if is_not_found(&error) && names::is_segment(path) => error,
                result => return result,
            };
            if let Some(reader) = self.open(files, &names::compressed(path)?)? {
                return compressed(files, reader);
            }
            if self.swaps.load(Ordering::SeqCst) == swaps {
                return Err(not_found);
            }
        }
    }

    /// Reads plain bytes of any file, as [`StoredFile::read_at`] does.
    pub(crate) fn read(
        &self,
        files: &mut impl ReadFiles,
        path: &DiskPath,
        offset: u64,
        buf: &mut [u8],
    ) -> io::Result<usize> {
        let buf = std::cell::RefCell::new(buf);
        self.with_either_form(
            files,
            path,
            |files| files.open(path)?.read_at(offset, &mut buf.borrow_mut()),
            |_, mut reader| reader.read(offset, &mut buf.borrow_mut()),
        )
    }

    /// Returns the entries of a folder under their plain names, without the layer's temporary
    /// files. `list` returns them as they are on the disk.
    pub(crate) fn list<E>(
        &self,
        mut list: impl FnMut() -> Result<Vec<DirEntry>, E>,
    ) -> Result<Vec<DirEntry>, E> {
        let mut entries = BTreeSet::new();
        loop {
            let (swaps, known) = (self.swaps.load(Ordering::SeqCst), entries.len());
            entries.extend(list()?.into_iter().filter_map(names::visible));
            // A listing during a swap can miss both forms. The next one then has the segment.
            if self.swaps.load(Ordering::SeqCst) == swaps || known > 0 && entries.len() == known {
                return Ok(entries.into_iter().collect());
            }
        }
    }

    /// Opens the compressed file `stored`. Returns `None` if it is absent, or so damaged that its
    /// plain length is unknown.
    fn open<F: ReadFiles>(
        &self,
        files: &F,
        stored: &DiskPath,
    ) -> io::Result<Option<Reader<'_, F::File>>> {
        match files.open(stored) {
            Ok(file) => Reader::open(file, &self.patches),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn is_not_found(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}
