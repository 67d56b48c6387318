//! Where polls have stopped in the segments, so that the next one of each reader needs no index,
//! and reads nothing twice.

use biplane_journal::ReadBytes;

use crate::node::context::NEVER;

/// Readers of one partition that have one.
const BOOKMARKS_MAX: usize = 16;
/// Ticks for which one is kept.
pub(super) const BOOKMARK_TICKS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct Bookmark {
    /// The first message that the poll has left.
    pub(super) offset: u64,
    /// The epoch of the ledger, and the start of the segment.
    pub(super) segment: (u64, u64),
    /// Of the batch that has this message. Its length is 0 if that is not known.
    pub(super) position: u64,
    pub(super) base_offset: u64,
    pub(super) length: u64,
    /// What was read from there on, if that is a whole batch at least.
    pub(super) rest: Option<ReadBytes>,
    /// The size of the buffer that this keeps.
    pub(super) memory: usize,
    pub(super) expires: u64,
}

/// The oldest first.
#[derive(Debug, Default)]
pub(super) struct Bookmarks(Vec<Bookmark>);

impl Bookmarks {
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

    /// Keeps only the places.
    pub(super) fn free(&mut self) {
        for bookmark in &mut self.0 {
            bookmark.rest = None;
            bookmark.memory = 0;
        }
    }
}
