//! A chunk: a file with consecutive batches of one partition.
//!
//! Its name says all that a later run needs to reuse it, so the chunks of an interrupted run are
//! not copied again although no manifest lists them.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read as _, Write as _};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use biplane_partition_plane::batch::{self, BATCH_HEADER, BatchHeader};
use biplane_wire::FRAME_SIZE_MAX_LIMIT;
use serde::{Deserialize, Serialize};

use crate::tools::files::{self, At as _, FileError};

pub(in crate::tools) const SUFFIX: &str = ".batches";
/// Bytes after which a chunk takes no further batch.
pub(in crate::tools) const CHUNK_BYTES_MAX: u64 = 64 << 20;
const BUFFER_BYTES: usize = 1 << 20;

/// What the name of a chunk says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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
    pub(in crate::tools) fn name(&self) -> String {
        let (first, end, (base, checksum)) = (self.first, self.end, self.last_batch);
        let (bytes, hash) = (self.bytes, self.hash);
        format!("{first:020}-{end}-{base}-{checksum}-{bytes}-{hash}{SUFFIX}")
    }

    pub(in crate::tools) fn parse(name: &str) -> Option<Self> {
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

    pub(in crate::tools) fn has_its_length(&self, folder: &Path) -> bool {
        fs::metadata(folder.join(self.name())).is_ok_and(|it| it.len() == self.bytes)
    }

    /// Gives `take` each batch that verifies. The chunk is intact only if this returns `Ok` and
    /// `take` did not break.
    pub(in crate::tools) fn read(
        &self,
        folder: &Path,
        mut take: impl FnMut(&BatchHeader, &[u8]) -> ControlFlow<()>,
    ) -> io::Result<()> {
        let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
        let file = File::open(folder.join(self.name()))?;
        let length = file.metadata()?.len();
        if length != self.bytes {
            return Err(invalid(format!("it has {length} of {} bytes", self.bytes)));
        }
        let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
        let (mut hasher, mut bytes) = (blake3::Hasher::new(), Vec::new());
        let (mut position, mut next) = (0, self.first);
        while position < length {
            let damaged = || invalid(format!("the batch at offset {next} does not verify"));
            bytes.resize(BATCH_HEADER, 0);
            file.read_exact(&mut bytes)?;
            let sizes = BATCH_HEADER as u64..=(length - position).min(FRAME_SIZE_MAX_LIMIT.into());
            let size = BatchHeader::read(&bytes).map(|header| header.length);
            let size = size.filter(|it| sizes.contains(it)).ok_or_else(damaged)?;
            (&mut file)
                .take(size - BATCH_HEADER as u64)
                .read_to_end(&mut bytes)?;
            let header = batch::verify(&bytes).ok();
            let header = header
                .filter(|it| it.base_offset == next)
                .ok_or_else(damaged)?;
            hasher.update(&bytes);
            if take(&header, &bytes).is_break() {
                return Ok(());
            }
            (position, next) = (position + size, header.meta().next_offset());
        }
        match (hasher.finalize(), next) == (self.hash, self.end) {
            true => Ok(()),
            false => Err(invalid("its checksum does not match".to_owned())),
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

/// A chunk that is being written.
pub(in crate::tools) struct ChunkWriter {
    path: PathBuf,
    file: BufWriter<File>,
    hasher: blake3::Hasher,
    chunk: Chunk,
}

impl ChunkWriter {
    pub(in crate::tools) fn create(folder: &Path, first: u64) -> Result<Self, FileError> {
        files::create_dirs(folder)?;
        let (path, hasher) = (folder.join("chunk.tmp"), blake3::Hasher::new());
        Ok(Self {
            file: BufWriter::with_capacity(BUFFER_BYTES, files::create(&path)?),
            path,
            chunk: Chunk {
                first,
                end: first,
                last_batch: (first, 0),
                bytes: 0,
                hash: hasher.finalize(),
            },
            hasher,
        })
    }

    pub(in crate::tools) fn is_full(&self) -> bool {
        self.chunk.bytes >= CHUNK_BYTES_MAX
    }

    pub(in crate::tools) fn append(
        &mut self,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> Result<(), FileError> {
        self.file.write_all(bytes).at(&self.path)?;
        self.hasher.update(bytes);
        self.chunk.end = header.meta().next_offset();
        self.chunk.last_batch = (header.base_offset, header.checksum);
        self.chunk.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Syncs the file and gives it its name.
    pub(in crate::tools) fn finish(mut self) -> Result<Chunk, FileError> {
        self.chunk.hash = self.hasher.finalize();
        let synced = (self.file.flush()).and_then(|()| self.file.get_ref().sync_all());
        synced.at(&self.path)?;
        let path = self.path.with_file_name(self.chunk.name());
        fs::rename(&self.path, &path).at(&path)?;
        Ok(self.chunk)
    }
}
