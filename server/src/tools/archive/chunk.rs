//! A chunk: a file with consecutive batches of one partition.
//!
//! The file's name has all that a later run needs to reuse the chunk. So the chunks of an
//! interrupted run are not copied again, although no manifest lists them.

use std::ops::ControlFlow;

use biplane_partition_plane::batch::{self, BatchHeader};
use biplane_wire::GroupId;
use serde::{Deserialize, Serialize};

use crate::tools::store::StoreError;

pub(super) const SUFFIX: &str = ".batches";
/// Bytes after which a chunk takes no further batch. The name includes a hash of the content, so a
/// chunk is built in memory. Earlier releases wrote chunks of 64 MiB.
pub(in crate::tools) const CHUNK_BYTES_MAX: usize = 8 << 20;
/// Spare capacity for the batch that fills a chunk, so that most chunks are not moved.
const LAST_BATCH_BYTES: usize = 2 << 20;

/// Why a chunk is not known to be intact.
pub(in crate::tools) enum Flaw {
    Damaged(String),
    /// A bucket has not answered.
    Unread(StoreError),
}

/// The description of a chunk, which is encoded in its file name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(in crate::tools) struct Chunk {
    pub(in crate::tools) first: u64,
    /// Offset after its last message.
    pub(in crate::tools) end: u64,
    /// Base offset and checksum of its last batch. The checksum covers the time of the append, so
    /// a partition that has this batch has the earlier ones of the chunk too.
    pub(in crate::tools) last_batch: (u64, u64),
    pub(in crate::tools) bytes: u64,
    hash: blake3::Hash,
}

impl Chunk {
    fn name(&self) -> String {
        let (first, end, (base, checksum)) = (self.first, self.end, self.last_batch);
        let bytes = self.bytes;
        let hash = self.hash;
        format!("{first:020}-{end}-{base}-{checksum}-{bytes}-{hash}{SUFFIX}")
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let (numbers, hash) = name.strip_suffix(SUFFIX)?.rsplit_once('-')?;
        let numbers: Option<Vec<u64>> = numbers.split('-').map(|it| it.parse().ok()).collect();
        let [first, end, base, checksum, bytes] = numbers?.try_into().ok()?;
        let chunk = Self {
            first,
            end,
            last_batch: (base, checksum),
            bytes,
            hash: blake3::Hash::from_hex(hash).ok()?,
        };
        (first < end && chunk.name() == name).then_some(chunk)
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

    /// Passes each batch of the downloaded file to `take`, until `take` breaks. It passes none if
    /// the file has changed since it was written.
    pub(in crate::tools) fn read(
        &self,
        content: Result<Option<Vec<u8>>, StoreError>,
        mut take: impl FnMut(&BatchHeader, &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Flaw> {
        let content = match content {
            Ok(Some(content)) => content,
            Ok(None) => return Err(Flaw::Damaged("the file is missing".to_owned())),
            Err(StoreError::File(error)) => return Err(Flaw::Damaged(error.source.to_string())),
            Err(error) => return Err(Flaw::Unread(error)),
        };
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

impl From<Chunk> for String {
    fn from(chunk: Chunk) -> Self {
        chunk.name()
    }
}

impl TryFrom<String> for Chunk {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        Self::parse(&name).ok_or("not the name of a chunk")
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

    /// The chunk and the content of its file; `None` without a batch.
    pub(in crate::tools) fn finish(self) -> Option<(Chunk, Vec<u8>)> {
        let chunk = Chunk {
            first: self.first,
            end: self.end,
            last_batch: self.last_batch,
            bytes: self.content.len() as u64,
            hash: blake3::hash(&self.content),
        };
        (chunk.first < chunk.end).then_some((chunk, self.content))
    }
}
