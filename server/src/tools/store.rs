//! Where the files of a backup are: in a folder, or in a bucket of an S3-compatible store.

mod folder;
mod s3;

use std::fmt;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use super::files::FileError;

/// An empty file that is written first, and marks the location as that of a backup.
const MARKER: &str = "backup.lock";
/// The file that is written last.
pub(super) const MANIFEST: &str = "backup.manifest";
/// Files that are written, read ahead or removed at once.
pub(super) const TRANSFERS: usize = 8;

/// Why a store cannot be used. None of these says anything about the files in it, except `File`.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{0} is not a place for a backup: {1}")]
    Address(String, &'static str),
    #[error("{0}")]
    Setting(String),
    #[error("{0}: {1}")]
    Request(String, String),
    /// A bucket has reached its quota, or its server has no space.
    #[error("{0}: {1}")]
    Full(String, String),
    /// A request has failed for the whole timeout, with transient errors.
    #[error("{0}: {1}")]
    Unavailable(String, String),
    #[error("{0} is in use by another `biplane backup`, `restore` or `verify`")]
    InUse(String),
    #[error("{0} holds files that are not a backup: name an empty or a new directory")]
    Foreign(String),
    #[error("{0} holds no backup")]
    NoBackup(String),
    #[error("another `biplane backup` has taken {0} over, since this one was silent for too long")]
    Overtaken(String),
}

impl StoreError {
    /// Whether removing files may help.
    pub(super) fn is_full(&self) -> bool {
        match self {
            Self::File(error) => matches!(
                error.source.kind(),
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded
            ),
            other => matches!(other, Self::Full(..)),
        }
    }

    /// Whether the same command may succeed later, with nothing changed on this side.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Unavailable(..) | Self::Full(..) | Self::InUse(_) | Self::Overtaken(_) => true,
            Self::File(error) => matches!(
                error.source.kind(),
                ErrorKind::StorageFull
                    | ErrorKind::QuotaExceeded
                    | ErrorKind::StaleNetworkFileHandle
                    | ErrorKind::TimedOut
            ),
            Self::Address(..)
            | Self::Setting(_)
            | Self::Request(..)
            | Self::Foreign(_)
            | Self::NoBackup(_) => false,
        }
    }
}

/// What a command is going to do with a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// Takes no lock.
    List,
    /// Keeps writers out of a folder. A bucket may be read-only, so it does not track readers.
    Read,
    /// Keeps other writers out, and marks the location as a backup if it is empty.
    Write,
}

/// A file in a listing.
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) bytes: u64,
}

/// The answer to [`Store::fetch`].
pub(super) enum Fetched {
    Found {
        content: Vec<u8>,
        tag: Option<String>,
    },
    Unchanged,
    /// The store reports no such file. A gateway may report that wrongly.
    NotFound,
}

/// Whole files by name. Names are relative to the backup, with `/` between their parts.
pub(super) trait Store: Send + Sync {
    /// Opens the same location over the same connections. The result has this access until it is
    /// dropped, and waits for the timeout while another command is in the way.
    fn open(&self, access: Access) -> Result<Arc<dyn Store>, StoreError>;

    /// `None` when there is no such file.
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError>;

    /// Like [`Self::read`], but returns only the first `bytes_max` bytes of a longer file.
    fn read_start(&self, name: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, StoreError>;

    /// Reads a file with one request, unless it still has the tag that an earlier call gave.
    fn fetch(&self, name: &str, _known_tag: Option<&str>) -> Result<Fetched, StoreError> {
        let found = |content| Fetched::Found { content, tag: None };
        Ok(self.read(name)?.map_or(Fetched::NotFound, found))
    }

    /// Creates or replaces a file, atomically and durably.
    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError>;

    /// Like [`Self::write`], unless another writer has changed the file since it was read as `old`.
    fn replace(&self, name: &str, old: Option<&[u8]>, new: &[u8]) -> Result<(), StoreError>;

    /// All files below a folder, at any depth.
    fn list(&self, folder: &str) -> Result<Vec<Entry>, StoreError>;

    /// Removes files durably, in any order.
    fn remove(&self, names: &[String]) -> Result<(), StoreError>;
}

/// The location of a store, as the command line names it.
#[derive(Debug, Clone)]
pub(super) enum Location {
    Folder(PathBuf),
    Bucket(s3::Address),
}

impl Location {
    /// What looks like a URL is never taken for a folder.
    pub(super) fn parse(argument: &Path) -> Result<Self, StoreError> {
        let text = argument.to_string_lossy();
        let refusal = |why| StoreError::Address(crate::config::without_credentials(&text), why);
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        let is_scheme = scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme
                .chars()
                .all(|letter| letter.is_ascii_alphanumeric() || "+-.".contains(letter));
        match (scheme.eq_ignore_ascii_case("s3"), rest.strip_prefix("//")) {
            (true, Some(_)) if argument.to_str().is_none() => Err(refusal("it is not UTF-8")),
            (true, Some(rest)) => s3::Address::parse(rest).map(Self::Bucket).map_err(refusal),
            (true, None) => Err(refusal("write s3://BUCKET/PREFIX")),
            (false, Some(_)) if is_scheme => {
                Err(refusal("only folders and s3://BUCKET/PREFIX are supported"))
            }
            (false, _) => Ok(Self::Folder(argument.to_owned())),
        }
    }

    /// The path, unless it is a bucket.
    pub(super) fn folder(&self) -> Option<&Path> {
        match self {
            Self::Folder(path) => Some(path),
            Self::Bucket(_) => None,
        }
    }

    /// The path of a folder to which `biplane backup` has never written.
    pub(super) fn other_folder(&self) -> Option<&Path> {
        self.folder().filter(|path| !folder::holds_backup(path))
    }

    /// A hash that differs for a copy of the backup. That of a folder does not depend on the path
    /// by which a host reaches it.
    pub(super) fn place(&self) -> u64 {
        let identify = |path: &Path| {
            let found = path.metadata().ok();
            let born = found.as_ref().and_then(|it| it.created().ok());
            let born = born.and_then(|it| it.duration_since(UNIX_EPOCH).ok());
            let inode = found.map_or(0, |it| it.ino());
            format!("{inode} {} ", born.unwrap_or_default().as_nanos())
        };
        let text = match self {
            Self::Folder(path) => identify(path) + &identify(&path.join(MARKER)),
            Self::Bucket(address) => address.to_string(),
        };
        biplane_wire::xxh3(text.as_bytes())
    }

    /// Returns the full name of a file at this location, for messages.
    pub(super) fn show(&self, name: &str) -> String {
        match self {
            Self::Folder(path) => path.join(name).display().to_string(),
            Self::Bucket(address) => format!("{address}/{name}"),
        }
    }

    /// A store that is yet to be [opened](Store::open). A request to a bucket is repeated until it
    /// has failed for `timeout`.
    pub(super) fn connect(&self, timeout: Duration) -> Result<Arc<dyn Store>, StoreError> {
        Ok(match self {
            Self::Folder(path) => Arc::new(folder::Folder::new(path, timeout)),
            Self::Bucket(address) => Arc::new(s3::Bucket::new(address, timeout)?),
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(path) => path.display().fmt(formatter),
            Self::Bucket(address) => address.fmt(formatter),
        }
    }
}
