//! Corrects the index of the active segment after a power cut. An index maps offsets to byte
//! positions in its segment, and is *torn* if only some of its writes reached the disk.
//!
//! That index is not synced, so it may be shorter than the segment manifest (`segments.end`) says,
//! or contain zeros. Recovery keeps only its good entries, and flushes append after them. The index
//! is then correct but lacks entries (it is *sparse*). It is rebuilt from the segment when the
//! scrub gets there, or when a poll first needs it.

use biplane_journal::Chunk;

use super::error::Unreadable;
use super::{Folder, Recovered, scan};
use crate::format::paths;
use crate::format::segments::{INDEX_BYTES_MAX, INDEX_ENTRY_BYTES, IndexEntry};

/// An index above this size is checked only if writes may have been lost, to keep startup fast.
const SMALL_BYTES: u64 = 4096;

impl Folder<'_> {
    /// Drops the bad entries from the index of the last synced segment, and corrects its size in
    /// the segment manifest.
    pub(super) fn shorten_torn_index(
        &self,
        page_cache_survived: bool,
        found: &mut Recovered,
    ) -> Result<(), Unreadable> {
        let synced = &mut found.manifest.synced;
        let path = self.paths.index(synced.start);
        let file_len = self.disk.len(&path)?;
        let counted = synced.index_size.min(INDEX_BYTES_MAX);
        if page_cache_survived && counted > SMALL_BYTES && file_len >= Some(synced.index_size) {
            return Ok(());
        }
        let entries = IndexEntry::decode_all(&scan::read(self.disk, &path, 0, counted)?);
        // A good entry points beyond the previous good one, and into the synced bytes.
        let mut reached = None;
        let mut continues = |entry: &IndexEntry| {
            let fits = reached < Some(entry.position) && entry.position < synced.size;
            if fits {
                reached = Some(entry.position);
            }
            fits
        };
        let written = entries
            .iter()
            .enumerate()
            // An unwritten entry has zeros where its write did not reach the disk.
            .filter(|(number, entry)| !entry.is_unwritten(*number));
        let mut good: Vec<IndexEntry> = written
            .clone()
            .map(|(_, entry)| *entry)
            .filter(&mut continues)
            .collect();
        if good.len() as u64 == counted / INDEX_ENTRY_BYTES as u64 {
            return Ok(());
        }
        found.has_wrong_index_entries = good.len() < written.count();
        // `segments.end` has a copy of the last entry.
        good.extend(synced.index.last().copied().filter(continues));
        // Only the entries from the first difference on have to be rewritten.
        let unmoved = good
            .iter()
            .zip(&entries)
            .take_while(|(new, old)| new == old)
            .count();
        let bytes: Vec<u8> = good[unmoved..]
            .iter()
            .flat_map(|entry| entry.encode())
            .collect();
        let position = (unmoved * INDEX_ENTRY_BYTES) as u64;
        synced.index_size = position + bytes.len() as u64;
        // Memory has only the end of this index, so polls depend on the sparse file.
        if synced.has_index_entries_only_on_disk() {
            found.faults.sparse_indexes.insert(synced.start);
            // Move the scrub back to this segment.
            found.manifest.scrub_position.below =
                found.manifest.scrub_position.below.min(synced.start);
        }
        found
            .damaged_files
            .extend(file_len.is_none().then(|| path.name().to_owned()));
        found.fixups.push(paths::write(
            path,
            position,
            vec![Chunk::from(bytes)],
            false,
        ));
        Ok(())
    }
}
