//! Finds a chunk that a run has merged and removed while a reader was using its generation.
//!
//! A merge only joins files, so the reader cuts the same bytes out of the larger chunk.

use biplane_wire::GroupId;

use super::chunk::Chunk;
use super::generations::Generation;
use super::{Archive, ArchiveError, Manifest};
use crate::tools::store::MANIFEST;

/// How often the latest manifest is read for one chunk. Later runs may merge the larger chunk
/// again.
const MANIFEST_READS_MAX: usize = 4;

/// What one reader knows of the runs that have followed its generation.
#[derive(Default)]
pub(in crate::tools) struct Merged {
    latest: Option<Manifest>,
    /// Name and plain bytes of the last file that was read. It likely has the next chunk too.
    file: Option<(String, Vec<u8>)>,
}

impl Merged {
    /// The content of a chunk of `generation` whose file is missing. `None` if the backup should
    /// have that file, and [`ArchiveError::Removed`] if the backup no longer keeps these messages.
    pub(in crate::tools) fn find(
        &mut self,
        archive: &Archive,
        generation: &Generation,
        group: GroupId,
        chunk: &Chunk,
    ) -> Result<Option<Vec<u8>>, ArchiveError> {
        if self.latest.is_none() {
            match archive.check_kept(generation) {
                Err(ArchiveError::Removed(..)) => self.read_latest(archive)?,
                kept => return kept.map(|()| None),
            }
        }
        for _ in 0..MANIFEST_READS_MAX {
            let Some(larger) = self.covering(group, chunk) else {
                break;
            };
            let name = larger.file(group);
            if self
                .file
                .as_ref()
                .is_none_or(|(cached_name, _)| *cached_name != name)
            {
                let file = larger.read_file(&*archive.store, group)?;
                let Ok(content) = file.map(|file| larger.expand(file)).transpose() else {
                    break;
                };
                self.file = content.map(|content| (name, content));
            }
            if let Some((_, content)) = &self.file {
                match chunk.within(content) {
                    Some(bytes) => return Ok(Some(bytes.to_vec())),
                    None => break,
                }
            }
            self.read_latest(archive)?;
            if self.covering(group, chunk) == Some(larger) {
                return Ok(None);
            }
        }
        Err(archive.removed(generation))
    }

    fn read_latest(&mut self, archive: &Archive) -> Result<(), ArchiveError> {
        let content = archive.store.read(MANIFEST)?;
        let latest = content.map(|bytes| archive.decode(MANIFEST, &bytes));
        self.latest = latest.transpose()?;
        Ok(())
    }

    fn covering(&self, group: GroupId, chunk: &Chunk) -> Option<Chunk> {
        let part = self.latest.as_ref()?.partitions.get(&group.0)?;
        let found = *part.chunks_at(&(chunk.first..chunk.end)).first()?;
        (found.first <= chunk.first && chunk.end <= found.end).then_some(found)
    }
}
