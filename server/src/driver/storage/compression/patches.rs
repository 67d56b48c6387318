//! Patches: the overwrites of a compressed segment, which are appended to its file.
//!
//! A patch is a skippable frame with a checksum of the rest, the position in the plain segment, the
//! new bytes, and the file's summary. It stays within one zstd frame. A torn or damaged patch
//! counts as absent, and the search for the next one goes on byte by byte.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use biplane_wire::xxh3;
use parking_lot::Mutex;

use super::StoredFile;
use super::format::{self, FRAME_BYTES, PATCH_FRAME, SKIPPABLE_HEAD, SUMMARY_BYTES, Summary};
use super::reader::read_around_damage;

/// The length of the largest patch, with its checksum and position.
const PATCH_MAX: usize = SKIPPABLE_HEAD + 16 + FRAME_BYTES + SUMMARY_BYTES;
/// The bytes that a search reads at once.
const WINDOW_BYTES: u64 = 1 << 20;
/// The files whose indexes are cached. An index has at most one entry for each frame.
const CACHED_FILES_MAX: usize = 16;

pub(super) struct Patch<'a> {
    /// Where `bytes` belong in the plain segment.
    pub(super) position: u64,
    pub(super) bytes: &'a [u8],
    stored_len: usize,
}

/// Returns the patches that put `bytes` at `position` of the plain segment.
pub(super) fn encode(summary: &Summary, mut position: u64, mut bytes: &[u8]) -> Vec<u8> {
    let mut patches = Vec::new();
    while !bytes.is_empty() {
        let left_in_frame = summary.frame_bytes - position % summary.frame_bytes;
        let (part, rest) = bytes.split_at(bytes.len().min(left_in_frame as usize));
        let content = [&position.to_le_bytes(), part, &summary.encode()].concat();
        let checksum = xxh3(&content).to_le_bytes();
        patches.extend(format::skippable(PATCH_FRAME, &[&checksum, &content]));
        (position, bytes) = (position + part.len() as u64, rest);
    }
    patches
}

/// Decodes the patch with which `stored` begins. `summary` is the file's, encoded.
fn decode<'a>(stored: &'a [u8], summary: &[u8]) -> Option<Patch<'a>> {
    let rest = stored.strip_prefix(&PATCH_FRAME.to_le_bytes())?;
    let (len, rest) = rest.split_first_chunk()?;
    let len = u32::from_le_bytes(*len) as usize;
    let (checksum, content) = rest.get(..len)?.split_first_chunk()?;
    let (position, bytes) = content.strip_suffix(summary)?.split_first_chunk()?;
    (xxh3(content) == u64::from_le_bytes(*checksum)).then_some(Patch {
        position: u64::from_le_bytes(*position),
        bytes,
        stored_len: SKIPPABLE_HEAD + len,
    })
}

/// Calls `visit` with each intact patch in this `range` of the file and its place, oldest first.
pub(super) fn for_each(
    file: &impl StoredFile,
    summary: &Summary,
    range: Range<u64>,
    mut visit: impl FnMut(Patch<'_>, Range<u64>),
) -> io::Result<()> {
    let summary = summary.encode();
    let mut window = Vec::new();
    let mut start = range.start;
    while start < range.end {
        let left = range.end - start;
        window.resize(left.min(WINDOW_BYTES) as usize, 0);
        read_around_damage(file, start, &mut window)?;
        // A patch that may reach beyond this window is left to the next one.
        let margin = if left > WINDOW_BYTES { PATCH_MAX } else { 0 };
        let mut at = 0;
        while at < window.len() - margin {
            let Some(patch) = decode(&window[at..], &summary) else {
                at += 1;
                continue;
            };
            let begin = start + at as u64;
            at += patch.stored_len;
            visit(patch, begin..start + at as u64);
        }
        start += at as u64;
    }
    Ok(())
}

/// Where the patches of each frame of one file are.
#[derive(Debug, Clone)]
pub(super) struct PatchIndex {
    file_id: u64,
    /// The end of the last intact patch.
    end: u64,
    /// For each patched frame, the part of the file from its first patch to its last.
    frames: BTreeMap<u64, Range<u64>>,
}

impl PatchIndex {
    /// Returns a part of the file that has all patches of these frames.
    pub(super) fn covering(&self, frames: Range<u64>) -> Option<Range<u64>> {
        let places = self.frames.range(frames).map(|(_, place)| place.clone());
        places.reduce(|one, other| one.start.min(other.start)..one.end.max(other.end))
    }
}

/// The indexes of the patched files that were used last. Without them each read during a large
/// repair would search all patches so far.
#[derive(Debug, Default)]
pub(super) struct PatchCache {
    recent: Mutex<VecDeque<Arc<PatchIndex>>>,
}

impl PatchCache {
    /// Returns the index of a file of `size` bytes, or `None` if it has no room for patches.
    pub(super) fn index(
        &self,
        file: &impl StoredFile,
        summary: &Summary,
        size: u64,
    ) -> io::Result<Option<Arc<PatchIndex>>> {
        let is_own = |index: &Arc<PatchIndex>| index.file_id == summary.id;
        let mut recent = self.recent.lock();
        // Damage has shortened the file, or another thread has seen a newer patch.
        recent.retain(|index| !is_own(index) || index.end <= size);
        let cached = recent.iter().find(|index| is_own(index)).cloned();
        drop(recent);
        if size <= summary.patches_at() {
            return Ok(None);
        }
        let mut index = cached.unwrap_or_else(|| {
            Arc::new(PatchIndex {
                file_id: summary.id,
                end: summary.patches_at(),
                frames: BTreeMap::new(),
            })
        });
        for_each(file, summary, index.end..size, |patch, place| {
            let index = Arc::make_mut(&mut index);
            index.end = place.end;
            let frame = index.frames.entry(patch.position / summary.frame_bytes);
            frame.or_insert(place).end = index.end;
        })?;
        let mut recent = self.recent.lock();
        recent.retain(|index| !is_own(index));
        recent.truncate(CACHED_FILES_MAX - 1);
        recent.push_front(Arc::clone(&index));
        Ok(Some(index))
    }
}
