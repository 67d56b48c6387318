//! The names of compressed segments and of the layer's temporary files.

use std::io;

use biplane_journal::{DirEntry, DiskPath};

const COMPRESSED: &str = ".zst";
/// The file that a job writes.
const COMPRESSING: &str = ".zst.tmp";
/// The file that becomes the plain form again.
const EXPANDING: &str = ".zst.expanded.tmp";

/// Whether a file with this path can have a compressed form. That is `N.log` with any further
/// suffixes, since a segment keeps its form while it is staged or quarantined.
#[inline]
pub(crate) fn is_segment(path: &DiskPath) -> bool {
    is_segment_name(path.name())
}

#[inline]
fn is_segment_name(name: &str) -> bool {
    // Every write asks this, so the searches come last.
    name.starts_with(|first: char| first.is_ascii_digit())
        && (name.ends_with(".log") || name.contains(".log.") && !name.contains(COMPRESSED))
}

/// Returns the plain name of a compressed segment, or else `name` itself.
pub(crate) fn plain_name(name: &str) -> &str {
    strip(name, COMPRESSED).unwrap_or(name)
}

/// Returns the plain name of the segment to which a temporary file of the layer belongs.
pub(super) fn owner_of_temporary(name: &str) -> Option<&str> {
    strip(name, COMPRESSING).or_else(|| strip(name, EXPANDING))
}

fn strip<'a>(name: &'a str, suffix: &str) -> Option<&'a str> {
    name.strip_suffix(suffix).filter(|it| is_segment_name(it))
}

/// Returns an entry as the layer's users see it, or `None` if they do not.
pub(super) fn visible(mut entry: DirEntry) -> Option<DirEntry> {
    if !entry.is_dir {
        if owner_of_temporary(&entry.name).is_some() {
            return None;
        }
        entry.name.truncate(plain_name(&entry.name).len());
    }
    Some(entry)
}

pub(crate) fn compressed(path: &DiskPath) -> io::Result<DiskPath> {
    with_suffix(path, COMPRESSED)
}

pub(super) fn compressing(path: &DiskPath) -> io::Result<DiskPath> {
    with_suffix(path, COMPRESSING)
}

pub(super) fn expanding(path: &DiskPath) -> io::Result<DiskPath> {
    with_suffix(path, EXPANDING)
}

/// The name under which a compressed form is quarantined.
pub(super) fn quarantined(path: &DiskPath, number: u64) -> io::Result<DiskPath> {
    with_suffix(path, &format!("{COMPRESSED}.{number}.fenced"))
}

fn with_suffix(path: &DiskPath, suffix: &str) -> io::Result<DiskPath> {
    path.with_suffix(suffix).map_err(io::Error::other)
}
