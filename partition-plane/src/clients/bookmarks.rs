//! A cache for sequential readers of segment files. A *bookmark* records where a poll stopped and
//! keeps the bytes that it read beyond that point. The reader's next poll then needs no index
//! lookup, and reads nothing twice.

use biplane_journal::ReadBytes;
use biplane_vsr::constants::ticks_from_secs;

use crate::node::context::NEVER;

/// The number of bookmarks that a partition keeps.
const BOOKMARKS_MAX: usize = 16;
/// How long a bookmark is kept.
pub(super) const BOOKMARK_TICKS: u64 = ticks_from_secs(10);

#[derive(Debug)]
pub(super) struct Bookmark {
    /// The offset of the first message that the poll did not return.
    pub(super) offset: u64,
    /// The epoch of the segment manifest, and the segment's start offset. The bookmark is invalid
    /// once the epoch changes.
    pub(super) segment: (u64, u64),
    /// The byte position, base offset and length of the batch that contains that message. The
    /// length is 0 if it is unknown.
    pub(super) position: u64,
    pub(super) base_offset: u64,
    pub(super) length: u64,
    /// The bytes already read from `position` on, if they contain at least one whole batch.
    pub(super) rest: Option<ReadBytes>,
    /// The size of the read buffer that `rest` keeps allocated.
    pub(super) memory: usize,
    pub(super) expires: u64,
}

/// The bookmarks of one partition, oldest first.
#[derive(Debug, Default)]
pub(super) struct Bookmarks(Vec<Bookmark>);

impl Bookmarks {
    /// Returns the tick at which the oldest bookmark expires, or `NEVER` if there is none.
    pub(super) fn wake(&self) -> u64 {
        self.0.first().map_or(NEVER, |oldest| oldest.expires)
    }

    pub(super) fn memory(&self) -> usize {
        self.0.iter().map(|bookmark| bookmark.memory).sum()
    }

    pub(super) fn put(&mut self, bookmark: Bookmark) {
        if self.0.len() == BOOKMARKS_MAX {
            self.0.remove(0);
        }
        self.0.push(bookmark);
    }

    pub(super) fn take(&mut self, offset: u64) -> Option<Bookmark> {
        let at = self
            .0
            .iter()
            .rposition(|bookmark| bookmark.offset == offset)?;
        Some(self.0.remove(at))
    }

    pub(super) fn expire(&mut self, now: u64) {
        self.0.retain(|bookmark| bookmark.expires > now);
    }

    /// Frees the cached bytes, and keeps the positions.
    pub(super) fn free(&mut self) {
        for bookmark in &mut self.0 {
            bookmark.rest = None;
            bookmark.memory = 0;
        }
    }
}
