//! Reads the plain bytes of a compressed segment.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use rustix::io::Errno;
use zstd::bulk::Decompressor;

use super::format::{SKIPPABLE_HEAD, SUMMARY_BYTES, Summary, TAIL_BYTES};
use super::patches::{self, PatchCache};
use super::{Form, StoredFile};

/// The frames whose stored bytes are read at once.
const FRAMES_PER_READ: u64 = 8;
/// The unit in which a disk fails to read.
const BLOCK_BYTES: u64 = 4096;
/// The error of a wrong checksum, by its number on Linux, which the partition plane knows.
pub(super) const EBADMSG: i32 = 74;

/// A compressed segment, with the patches that it had when it was opened.
pub(crate) struct Reader<'a, F> {
    file: F,
    size: u64,
    summary: Summary,
    patches: &'a PatchCache,
    /// The first read fills this with the position of each frame and the end of the last. It stays
    /// empty if both tables are damaged, and every frame then counts as damaged.
    positions: Vec<u64>,
    /// Whether the disk has failed to read a block of a table or a frame.
    has_unreadable_block: bool,
}

impl<'a, F: StoredFile> Reader<'a, F> {
    /// Returns `None` if no copy of the summary is intact.
    pub(super) fn open(file: F, patches: &'a PatchCache) -> io::Result<Option<Self>> {
        let size = file.size()?;
        Ok(find_summary(&file, size)?.map(|summary| Self {
            file,
            size,
            summary,
            patches,
            positions: Vec::new(),
            has_unreadable_block: false,
        }))
    }

    pub(crate) fn plain_len(&self) -> u64 {
        self.summary.plain_len
    }

    pub(crate) fn stored_len(&self) -> u64 {
        self.size
    }

    pub(crate) fn form(&self) -> Form {
        if self.size > self.summary.patches_at() {
            Form::Patched
        } else {
            Form::Compressed
        }
    }

    /// Returns the bytes that overwrite the segment from `position`, and their place in the file.
    pub(super) fn patch(&self, position: u64, bytes: &[u8]) -> io::Result<(u64, Vec<u8>)> {
        // If damage has shortened the file, the cache must notice that before the file grows again.
        self.patches.index(&self.file, &self.summary, self.size)?;
        let end = self.size.max(self.summary.patches_at());
        Ok((end, patches::encode(&self.summary, position, bytes)))
    }

    /// Reads until `buf` is full or the segment ends, and returns the number of bytes.
    ///
    /// # Errors
    /// A medium error if the bytes include some of a damaged frame that no patch touches. It is EIO
    /// if the disk has failed, which a retry may cure, and EBADMSG for a wrong checksum.
    pub(crate) fn read(&mut self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        match self.read_with_zeros(offset, buf)? {
            (len, false) => Ok(len),
            _ if self.has_unreadable_block => Err(Errno::IO.into()),
            _ => Err(io::Error::from_raw_os_error(EBADMSG)),
        }
    }

    /// As [`Self::read`], but reads such a frame as zeros, and returns whether there was one.
    pub(super) fn read_with_zeros(
        &mut self,
        offset: u64,
        buf: &mut [u8],
    ) -> io::Result<(usize, bool)> {
        let left = self.summary.plain_len.saturating_sub(offset);
        let len = left.min(buf.len() as u64) as usize;
        if len == 0 {
            return Ok((0, false));
        }
        let buf = &mut buf[..len];
        let frame_bytes = self.summary.frame_bytes;
        let frames = offset / frame_bytes..(offset + len as u64).div_ceil(frame_bytes);
        let mut damaged = self.expand_frames(frames.clone(), offset, buf)?;
        let index = self.patches.index(&self.file, &self.summary, self.size)?;
        if let Some(place) = index.and_then(|index| index.covering(frames)) {
            patches::for_each(&self.file, &self.summary, place, |patch, _| {
                damaged.remove(&(patch.position / frame_bytes));
                copy_overlap(patch.position, patch.bytes, offset, buf);
            })?;
        }
        Ok((len, !damaged.is_empty()))
    }

    /// Fills `buf`, which begins at `offset`, from these frames. Returns the damaged ones.
    fn expand_frames(
        &mut self,
        frames: Range<u64>,
        offset: u64,
        buf: &mut [u8],
    ) -> io::Result<BTreeSet<u64>> {
        if self.positions.is_empty() {
            self.positions = self.read_table()?;
        }
        if self.positions.is_empty() {
            buf.fill(0);
            return Ok(frames.collect());
        }
        let position = |frame: u64| self.positions[frame as usize];
        let mut decompressor = Decompressor::new()?;
        let mut damaged = BTreeSet::new();
        let (mut stored, mut partial) = (Vec::new(), Vec::new());
        for first in frames.clone().step_by(FRAMES_PER_READ as usize) {
            let end = frames.end.min(first + FRAMES_PER_READ);
            stored.resize((position(end) - position(first)) as usize, 0);
            self.has_unreadable_block |=
                read_around_damage(&self.file, position(first), &mut stored)?;
            for frame in first..end {
                let [from, to] = [frame, frame + 1].map(|it| position(it) - position(first));
                let mut expand = |plain: &mut [u8]| {
                    let source = &stored[from as usize..to as usize];
                    if decompressor.decompress_to_buffer(source, plain).ok() != Some(plain.len()) {
                        plain.fill(0);
                        damaged.insert(frame);
                    }
                };
                let start = frame * self.summary.frame_bytes;
                let len = self.summary.frame_bytes.min(self.summary.plain_len - start) as usize;
                let at = start.checked_sub(offset).map(|at| at as usize);
                if let Some(whole) = at.and_then(|at| buf.get_mut(at..at + len)) {
                    expand(whole);
                } else {
                    partial.resize(len, 0);
                    expand(&mut partial);
                    copy_overlap(start, &partial, offset, buf);
                }
            }
        }
        Ok(damaged)
    }

    fn read_table(&mut self) -> io::Result<Vec<u64>> {
        for place in self.summary.tables() {
            let mut bytes = vec![0; place.len];
            self.has_unreadable_block |=
                read_around_damage(&self.file, place.position, &mut bytes)?;
            if let Some(positions) = self.summary.decode_table(place, &bytes) {
                return Ok(positions);
            }
        }
        Ok(Vec::new())
    }
}

/// Takes the summary at the front, or else the last copy in the file.
fn find_summary(file: &impl StoredFile, size: u64) -> io::Result<Option<Summary>> {
    let mut front = [0; SUMMARY_BYTES];
    read_around_damage(file, SKIPPABLE_HEAD as u64, &mut front)?;
    if let Some(summary) = Summary::decode(&front) {
        return Ok(Some(summary));
    }
    let mut tail = vec![0; size.min(TAIL_BYTES) as usize];
    read_around_damage(file, size - tail.len() as u64, &mut tail)?;
    Ok(tail.windows(SUMMARY_BYTES).rev().find_map(Summary::decode))
}

/// Fills `buf`, with zeros for unreadable blocks and beyond the end of the file. The checksums then
/// tell which parts of the file are lost. Returns whether a block was unreadable.
pub(super) fn read_around_damage(
    file: &impl StoredFile,
    mut offset: u64,
    mut buf: &mut [u8],
) -> io::Result<bool> {
    let is_readable = |offset: u64, buf: &mut [u8]| match file.read_at(offset, buf) {
        Ok(len) => {
            buf[len..].fill(0);
            Ok(true)
        }
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::IO | Errno::BADMSG) => Ok(false),
            _ => Err(error),
        },
    };
    if is_readable(offset, buf)? {
        return Ok(false);
    }
    let mut has_unreadable = false;
    while !buf.is_empty() {
        let len = buf.len().min((BLOCK_BYTES - offset % BLOCK_BYTES) as usize);
        let (block, rest) = buf.split_at_mut(len);
        if !is_readable(offset, block)? {
            block.fill(0);
            has_unreadable = true;
        }
        (offset, buf) = (offset + len as u64, rest);
    }
    Ok(has_unreadable)
}

/// Copies those bytes of `source` that `target` covers too. Each begins at its own position.
fn copy_overlap(source_at: u64, source: &[u8], target_at: u64, target: &mut [u8]) {
    let start = source_at.max(target_at);
    let source = source.get((start - source_at) as usize..);
    let target = target.get_mut((start - target_at) as usize..);
    if let (Some(source), Some(target)) = (source, target) {
        let len = source.len().min(target.len());
        target[..len].copy_from_slice(&source[..len]);
    }
}
