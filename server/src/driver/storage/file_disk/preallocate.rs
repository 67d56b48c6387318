//! Reserving disk space for a segment of a topic with `preallocate_segments`.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;

use rustix::fs::fstatvfs;
use rustix::process::{Resource, getrlimit};

use crate::driver::os::platform;

/// Share of the file system that a reservation leaves free, so that it never makes the disk full.
const SPARED_SHARE: u64 = 10;

/// Reserves the first `bytes` of `file`. Its length stays, so readers and copies see no change.
pub(super) fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    let missing = bytes.saturating_sub(file.metadata()?.blocks() * 512);
    let stats = fstatvfs(file)?;
    let usable = stats.f_bavail.saturating_sub(stats.f_blocks / SPARED_SHARE);
    if missing > usable.saturating_mul(stats.f_frsize) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    // Exceeding the limit raises SIGXFSZ.
    let limit = getrlimit(Resource::Fsize).current;
    let bytes = bytes.min(limit.unwrap_or(u64::MAX));
    platform::preallocate(file, bytes)
}
