//! A chunk: a file with consecutive batches of one partition.
//!
//! The file's name has all that a later run needs to reuse the chunk. So the chunks of an
//! interrupted run are not copied again, although no manifest lists them.
//!
//! The name of a compressed file has the length and the hash of the plain bytes. So a damaged file
//! gets the same name when it is copied again, even if zstd makes another frame by then.

use std::hash::{Hash, Hasher};
use std::io;
use std::ops::ControlFlow;

use biplane_partition_plane::batch::{self, BatchHeader};
use biplane_wire::{FRAME_SIZE_MAX_LIMIT, GroupId};
use serde::{Deserialize, Serialize};

use super::compression;
use crate::tools::store::{Store, StoreError};

pub(super) const SUFFIX: &str = ".batches";
pub(super) const COMPRESSED_SUFFIX: &str = ".batches.zst";
/// Bytes after which a chunk takes no further batch. The name includes a hash of the content, so a
/// chunk is built in memory. Earlier releases wrote chunks of 64 MiB.
pub(in crate::tools) const CHUNK_BYTES_MAX: usize = 8 << 20;
/// Spare capacity for the batch that fills a chunk, so that most chunks are not moved.
const LAST_BATCH_BYTES: usize = 2 << 20;
/// No release has written a larger chunk. A name that claims more is not that of a chunk.
const NAMED_BYTES_MAX: u64 = (64 << 20) + FRAME_SIZE_MAX_LIMIT as u64;
/// A read takes this much more than the file should have, to notice a longer file, and to get the
/// whole error that a bucket may send in its place.
const EXTRA_READ_BYTES: usize = 4 << 10;

/// The plain bytes of a chunk, not yet verified; `None` if its file is missing.
pub(in crate::tools) type Download = Result<Option<Vec<u8>>, Flaw>;

/// Why a chunk is not known to be intact.
pub(in crate::tools) enum Flaw {
    Damaged(String),
    /// A bucket has not answered.
    Unread(StoreError),
}

impl From<StoreError> for Flaw {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::File(error) => Self::Damaged(error.source.to_string()),
            error => Self::Unread(error),
        }
    }
}

/// The description of a chunk, which is encoded in its file name. Two chunks are equal if they have
/// the same name.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(in crate::tools) struct Chunk {
    pub(in crate::tools) first: u64,
    /// Offset after its last message.
    pub(in crate::tools) end: u64,
    /// Base offset and checksum of its last batch. The checksum covers the time of the append, so
    /// a partition that has this batch has the earlier ones of the chunk too.
    pub(in crate::tools) last_batch: (u64, u64),
    /// The length of the plain bytes.
    pub(in crate::tools) bytes: u64,
    hash: blake3::Hash,
    /// The length of a compressed file when it was last seen. It is only a hint, because the file
    /// may have been copied again since.
    frame_bytes: Option<u64>,
}

impl PartialEq for Chunk {
    fn eq(&self, other: &Self) -> bool {
        self.has_content_of(other) && self.is_compressed() == other.is_compressed()
    }
}

impl Eq for Chunk {}

impl Hash for Chunk {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.hash.hash(state);
    }
}

impl Chunk {
    pub(in crate::tools) fn is_compressed(&self) -> bool {
        self.frame_bytes.is_some()
    }

    /// The length of its file.
    pub(in crate::tools) fn stored_bytes(&self) -> u64 {
        self.frame_bytes.unwrap_or(self.bytes)
    }

    /// Whether both have the same batches, in either form.
    pub(in crate::tools) fn has_content_of(&self, other: &Self) -> bool {
        let content = |it: &Self| (it.first, it.end, it.last_batch, it.bytes, it.hash);
        content(self) == content(other)
    }

    pub(super) fn to_plain(self) -> Self {
        Self {
            frame_bytes: None,
            ..self
        }
    }

    /// Replaces the plain `content` with that of a compressed file, and returns that file's chunk.
    pub(super) fn compress(self, content: &mut Vec<u8>) -> io::Result<Self> {
        compression::compress(content, self.hash)?;
        Ok(Self {
            frame_bytes: Some(content.len() as u64),
            ..self
        })
    }

    fn name(&self) -> String {
        let (first, end, (base, checksum)) = (self.first, self.end, self.last_batch);
        let bytes = self.bytes;
        let hash = self.hash;
        let suffix = self.frame_bytes.map_or(SUFFIX, |_| COMPRESSED_SUFFIX);
        format!("{first:020}-{end}-{base}-{checksum}-{bytes}-{hash}{suffix}")
    }

    /// The chunk in a file of a listing; `None` for another file, or a plain one of another length.
    pub(super) fn of_file(name: &str, file_bytes: u64) -> Option<Self> {
        let frame_bytes = name.ends_with(COMPRESSED_SUFFIX).then_some(file_bytes);
        Self::parse(name, frame_bytes).filter(|chunk| chunk.stored_bytes() == file_bytes)
    }

    fn parse(name: &str, frame_bytes: Option<u64>) -> Option<Self> {
        let (numbers, hash) = name.split_once('.')?.0.rsplit_once('-')?;
        let numbers: Option<Vec<u64>> = numbers.split('-').map(|it| it.parse().ok()).collect();
        let [first, end, base, checksum, bytes] = numbers?.try_into().ok()?;
        let chunk = Self {
            first,
            end,
            last_batch: (base, checksum),
            bytes,
            hash: blake3::Hash::from_hex(hash).ok()?,
            frame_bytes,
        };
        (first < end && bytes <= NAMED_BYTES_MAX && chunk.name() == name).then_some(chunk)
    }

    /// Its name in the store.
    pub(in crate::tools) fn file(&self, group: GroupId) -> String {
        format!("{}/{}", super::folder_name(group), self.name())
    }

    /// An evenly distributed number that decides which runs check this chunk for damage.
    pub(in crate::tools) fn check_slot(&self) -> u64 {
        u64::from_le_bytes(*self.hash.as_bytes().first_chunk().expect("32 bytes"))
    }

    /// Finds this chunk's bytes in the file of a larger chunk that it was merged into.
    pub(super) fn within<'a>(&self, mut merged: &'a [u8]) -> Option<&'a [u8]> {
        loop {
            let header = batch::verify_first(merged).ok()?;
            if header.base_offset >= self.first {
                let bytes = merged.get(..self.bytes as usize)?;
                return (blake3::hash(bytes) == self.hash).then_some(bytes);
            }
            merged = &merged[header.length as usize..];
        }
    }

    /// Reads its file as it is stored, in bounded memory even if the file has grown.
    pub(super) fn read_file(
        &self,
        store: &dyn Store,
        group: GroupId,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        store.read_start(&self.file(group), self.file_bytes_max() + EXTRA_READ_BYTES)
    }

    fn file_bytes_max(&self) -> usize {
        match self.frame_bytes {
            Some(_) => compression::frame_bytes_max(self.bytes as usize),
            None => self.bytes as usize,
        }
    }

    /// Returns the plain bytes in the content of its file, and at most as many as its name says.
    pub(super) fn expand(&self, file: Vec<u8>) -> Result<Vec<u8>, Flaw> {
        let bytes_max = self.file_bytes_max();
        if file.len() > bytes_max {
            Err(Flaw::Damaged(format!("it has more than {bytes_max} bytes")))
        } else if self.is_compressed() {
            compression::expand(&file, self.bytes as usize)
                .map_err(|error| Flaw::Damaged(format!("it cannot be decompressed ({error})")))
        } else {
            Ok(file)
        }
    }

    pub(super) fn download(&self, store: &dyn Store, group: GroupId) -> Download {
        let file = self.read_file(store, group)?;
        file.map(|file| self.expand(file)).transpose()
    }

    /// Verifies every byte of its file. Returns the chunk with the file's present length.
    pub(super) fn check(&self, store: &dyn Store, group: GroupId) -> Result<Self, Flaw> {
        let file = self.read_file(store, group)?;
        let file_bytes = file.as_ref().map(|file| file.len() as u64);
        let content = file.map(|file| self.expand(file)).transpose();
        self.read(content, |_, _| ControlFlow::Continue(()))?;
        Ok(Self {
            frame_bytes: self.frame_bytes.and(file_bytes),
            ..*self
        })
    }

    /// Passes each batch of the download to `take`, until `take` breaks. It passes none if the
    /// content has changed since it was written.
    pub(in crate::tools) fn read(
        &self,
        content: Download,
        mut take: impl FnMut(&BatchHeader, &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Flaw> {
        let content = content?.ok_or_else(|| Flaw::Damaged("the file is missing".to_owned()))?;
        if content.len() as u64 != self.bytes {
            let why = format!("it has {} of {} bytes", content.len(), self.bytes);
            return Err(Flaw::Damaged(why));
        }
        if blake3::hash(&content) != self.hash {
            return Err(Flaw::Damaged("its checksum does not match".to_owned()));
        }
        let mut rest = content.as_slice();
        let mut next = self.first;
        while !rest.is_empty() {
            let damaged = || Flaw::Damaged(format!("the batch at offset {next} does not verify"));
            let header = batch::verify_first(rest).ok();
            let header = header
                .filter(|header| header.base_offset == next)
                .ok_or_else(damaged)?;
            let bytes;
            (bytes, rest) = rest.split_at(header.length as usize);
            if take(&header, bytes).is_break() {
                return Ok(());
            }
            next = header.meta().next_offset();
        }
        if next == self.end {
            Ok(())
        } else {
            Err(Flaw::Damaged(format!("it ends at offset {next}")))
        }
    }
}

/// A manifest has the name of each file, and for a compressed one a space and its length.
impl From<Chunk> for String {
    fn from(chunk: Chunk) -> Self {
        match chunk.frame_bytes {
            Some(bytes) => format!("{} {bytes}", chunk.name()),
            None => chunk.name(),
        }
    }
}

impl TryFrom<String> for Chunk {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let (name, bytes) = text.split_once(' ').unwrap_or((&text, ""));
        Self::parse(name, bytes.parse().ok()).ok_or("not the name of a chunk")
    }
}

/// A chunk that is being filled.
pub(in crate::tools) struct ChunkBuilder {
    first: u64,
    end: u64,
    last_batch: (u64, u64),
    content: Vec<u8>,
}

impl ChunkBuilder {
    pub(super) fn new(first: u64, mut buffer: Vec<u8>) -> Self {
        buffer.clear();
        buffer.shrink_to(CHUNK_BYTES_MAX + LAST_BATCH_BYTES);
        buffer.reserve_exact(CHUNK_BYTES_MAX + LAST_BATCH_BYTES);
        Self {
            first,
            end: first,
            last_batch: (first, 0),
            content: buffer,
        }
    }

    /// The offset of the next batch.
    pub(in crate::tools) fn end(&self) -> u64 {
        self.end
    }

    /// Bytes until it is full.
    pub(in crate::tools) fn remaining_capacity(&self) -> usize {
        CHUNK_BYTES_MAX.saturating_sub(self.content.len())
    }

    pub(in crate::tools) fn append(&mut self, header: &BatchHeader, bytes: &[u8]) {
        self.content.reserve_exact(bytes.len());
        self.content.extend_from_slice(bytes);
        self.end = header.meta().next_offset();
        self.last_batch = (header.base_offset, header.checksum);
    }

    /// The plain chunk and its content; `None` without a batch.
    pub(in crate::tools) fn finish(self) -> Option<(Chunk, Vec<u8>)> {
        let chunk = Chunk {
            first: self.first,
            end: self.end,
            last_batch: self.last_batch,
            bytes: self.content.len() as u64,
            hash: blake3::hash(&self.content),
            frame_bytes: None,
        };
        (chunk.first < chunk.end).then_some((chunk, self.content))
    }
}
