//! Reads segment files by their plain names, whether a node has compressed them or not. With
//! `BIPLANE_TEST_COMPRESS` any segment may change its form at any time.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::files::entries;

/// The magic number of the skippable frames that hold the overwrites of a compressed segment.
const PATCH: u32 = 0x184D_2A51;
/// A patch has a checksum and a position before its bytes, and the file's summary after them.
const PATCH_HEAD: usize = 24;
const SUMMARY_BYTES: usize = 56;

/// Returns the name that `path` has in its plain form.
pub(crate) fn plain_name(path: &Path) -> PathBuf {
    match path.extension() {
        Some(ending) if ending == "zst" => path.with_extension(""),
        _ => path.to_owned(),
    }
}

/// Returns the plain names of the segments in a partition's folder, in ascending order.
pub(crate) fn list(folder: &Path) -> Vec<PathBuf> {
    let mut names = Vec::from_iter(entries(folder).iter().map(|path| plain_name(path)));
    names.retain(|path| path.extension().is_some_and(|ending| ending == "log"));
    names.sort();
    names.dedup();
    names
}

/// Returns the plain bytes of the file with this plain name.
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    in_either_form(path, |path| fs::read(path), |plain| plain)
}

/// Returns the plain length of that file.
pub(crate) fn len(path: &Path) -> io::Result<u64> {
    let of_plain = |path: &Path| fs::metadata(path).map(|file| file.len());
    in_either_form(path, of_plain, |plain| plain.len() as u64)
}

fn in_either_form<T>(
    path: &Path,
    of_plain: impl Fn(&Path) -> io::Result<T>,
    of_expanded: impl Fn(Vec<u8>) -> T,
) -> io::Result<T> {
    of_plain(path).or_else(|_| match fs::read(format!("{}.zst", path.display())) {
        Ok(stored) => expand(&stored).map(of_expanded),
        // The node may have expanded it meanwhile.
        Err(_) => of_plain(path),
    })
}

fn expand(mut stored: &[u8]) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    // A torn patch at the end counts as absent.
    while let Ok(len) = zstd::zstd_safe::find_frame_compressed_size(stored) {
        let (frame, rest) = stored.split_at(len);
        if frame.starts_with(&PATCH.to_le_bytes()) {
            let position = frame[PATCH_HEAD - 8..].first_chunk().expect("a position");
            let bytes = &frame[PATCH_HEAD..len - SUMMARY_BYTES];
            plain[u64::from_le_bytes(*position) as usize..][..bytes.len()].copy_from_slice(bytes);
        } else {
            plain.extend(zstd::decode_all(frame)?);
        }
        stored = rest;
    }
    Ok(plain)
}
