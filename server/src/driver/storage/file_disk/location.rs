//! The path by which a running node reaches its data folder, also after the folder was moved.
//!
//! Open files follow a move by themselves. Without this module the node would look for all other
//! files at the old path, and create folders there.

use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::driver::os::platform;

/// The device and the inode number. They identify a file only while it is open: afterwards the
/// number is used again, and some file systems give the same file another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileId(u64, u64);

impl FileId {
    pub(super) fn of(metadata: &Metadata) -> Self {
        Self(metadata.dev(), metadata.ino())
    }
}

#[derive(Debug)]
pub(super) struct Location {
    original: PathBuf,
    open: Option<OpenFolder>,
}

#[derive(Debug)]
struct OpenFolder {
    id: FileId,
    /// Leads to the folder wherever it is, for as long as `_descriptor` is open.
    path: PathBuf,
    _descriptor: File,
}

impl OpenFolder {
    fn of(folder: &Path) -> Option<Self> {
        let descriptor = File::open(folder).ok()?;
        let open = Self {
            id: FileId::of(&descriptor.metadata().ok()?),
            path: platform::descriptor_path(&descriptor)?,
            _descriptor: descriptor,
        };
        open.is_at(&open.path).then_some(open)
    }

    fn is_at(&self, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|found| FileId::of(&found) == self.id)
    }
}

impl Location {
    pub(super) fn fixed(path: &Path) -> Self {
        Self {
            original: path.to_owned(),
            open: None,
        }
    }

    /// Follows the folder at `path`, if the operating system allows that.
    pub(super) fn following(path: &Path) -> Self {
        Self {
            open: OpenFolder::of(path),
            ..Self::fixed(path)
        }
    }

    pub(super) fn original(&self) -> &Path {
        &self.original
    }

    /// Returns a path that leads to the folder now. It costs a system call.
    pub(super) fn current(&self) -> &Path {
        match &self.open {
            Some(open) if !open.is_at(&self.original) => &open.path,
            _ => &self.original,
        }
    }

    /// Returns the folder's new path, if it was moved and not deleted.
    pub(super) fn moved_to(&self) -> Option<PathBuf> {
        let open = self.open.as_ref().filter(|it| !it.is_at(&self.original))?;
        fs::canonicalize(&open.path).ok()
    }
}
