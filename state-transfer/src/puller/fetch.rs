//! The download of the artifacts of an offer.
//!
//! They begin in manifest order, and each has one chunk in flight. A large artifact fills the link
//! by the size of its chunks. A small one cannot, so the next ones begin beside it.

use biplane_wire::ManifestEntry;
use xxhash_rust::xxh3::Xxh3;

use super::report::Offer;
use crate::chunk_cursor::{ChunkCursor, ChunkMisfit};
use crate::manifest::{self, artifact_kind};
use crate::prefix::SegmentPrefix;
use crate::sums;

/// The download of one artifact.
#[derive(Clone)]
pub(super) struct Download {
    /// In the manifest.
    pub(super) index: u32,
    pub(super) entry: ManifestEntry,
    cursor: ChunkCursor,
    hasher: Xxh3,
    /// It began behind bytes that the owner has.
    pub(super) is_tail: bool,
    /// The request for the next chunk is out.
    is_requested: bool,
}

impl Download {
    pub(super) fn new(index: u32, entry: ManifestEntry) -> Self {
        Self {
            index,
            entry,
            cursor: ChunkCursor::new(entry.length),
            hasher: Xxh3::new(),
            is_tail: false,
            is_requested: false,
        }
    }

    /// Skips the start of the artifact.
    pub(super) fn behind(index: u32, entry: ManifestEntry, prefix: SegmentPrefix) -> Self {
        Self {
            cursor: ChunkCursor::at(prefix.length, entry.length),
            hasher: prefix.hasher,
            is_tail: true,
            ..Self::new(index, entry)
        }
    }

    /// The same for a summed segment, of which the owner has `local_bytes` bytes.
    pub(super) fn from_byte(index: u32, entry: ManifestEntry, local_bytes: u64) -> Self {
        Self {
            cursor: ChunkCursor::at(local_bytes, entry.length),
            ..Self::new(index, entry)
        }
    }

    /// Whether the owner compares the bytes with the entry.
    pub(super) fn is_summed(&self) -> bool {
        self.entry.kind == artifact_kind::SUMMED_SEGMENT
    }

    /// Whether the bytes that are there have the announced digest, if there is one.
    pub(super) fn is_sound(&self) -> bool {
        self.is_summed() || self.hasher.digest() == self.entry.checksum
    }
}

/// A chunk to ask for.
pub(super) struct Wanted {
    pub(super) artifact: u32,
    pub(super) offset: u64,
    pub(super) length: u32,
}

/// How far it is known what there is to download.
#[derive(Clone)]
pub(super) enum Plan {
    /// The entries are an artifact, of which these bytes have come.
    Listing(Vec<u8>),
    /// The owner has yet to say what it has of the summed segments.
    Awaited,
    /// So many bytes of each, by their place in the offer.
    LocalBytes(Vec<u64>),
}

/// The downloads of one offer.
#[derive(Clone)]
pub(super) struct Fetch {
    pub(super) offer: Offer,
    pub(super) plan: Plan,
    bytes_total: u64,
    open: Vec<Download>,
    open_max: usize,
    chunk_bytes: u32,
    /// The first artifact that has not begun.
    next: u32,
    /// Bytes of complete artifacts.
    bytes_complete: u64,
    /// Bytes that crossed the wire in this attempt.
    pub(super) bytes_received: u64,
}

impl Fetch {
    pub(super) fn new(offer: Offer, open_max: usize, chunk_bytes: u32) -> Self {
        let plan = match offer.entries.first().map(|first| first.kind) {
            Some(artifact_kind::ENTRY_LIST) => Plan::Listing(Vec::new()),
            Some(artifact_kind::SUMMED_SEGMENT) => Plan::Awaited,
            _ => Plan::LocalBytes(Vec::new()),
        };
        Self {
            plan,
            bytes_total: total(&offer.entries),
            offer,
            open: Vec::new(),
            open_max,
            chunk_bytes,
            next: 0,
            bytes_complete: 0,
            bytes_received: 0,
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.open.is_empty() && self.next as usize == self.offer.entries.len()
    }

    /// Whether a request is out.
    pub(super) fn is_waiting(&self) -> bool {
        self.open.iter().any(|download| download.is_requested)
    }

    /// Index of the first incomplete artifact in the manifest.
    pub(super) fn artifact(&self) -> u32 {
        let indexes = self.open.iter().map(|download| download.index);
        indexes.min().unwrap_or(self.next)
    }

    pub(super) fn bytes_done(&self) -> u64 {
        let received = self.open.iter().map(|download| download.cursor.received());
        received.fold(self.bytes_complete, u64::saturating_add)
    }

    pub(super) fn bytes_total(&self) -> u64 {
        self.bytes_total
    }

    /// The list has come whole: its entries follow it in the offer. `None` when they are no offer.
    pub(super) fn unfold(&mut self, segment_bytes_max: u64) -> Option<()> {
        let Plan::Listing(bytes) = &self.plan else {
            return None;
        };
        let entries = sums::decode_list(bytes)?;
        manifest::check_listed(&entries, self.offer.commit_op, segment_bytes_max).ok()?;
        self.bytes_complete = self.bytes_total;
        self.offer.entries.extend(entries);
        self.bytes_total = total(&self.offer.entries);
        self.plan = Plan::Awaited;
        Some(())
    }

    /// What the owner has of a summed segment.
    pub(super) fn local_bytes(&self, index: u32) -> u64 {
        match &self.plan {
            Plan::LocalBytes(local_bytes) => local_bytes.get(index as usize).copied().unwrap_or(0),
            Plan::Listing(_) | Plan::Awaited => 0,
        }
    }

    /// Downloads an artifact that has begun from its first byte, whether it is complete or not.
    pub(super) fn reopen(&mut self, entry: &ManifestEntry) {
        let mut begun = (0..self.next).zip(&self.offer.entries);
        let Some((index, _)) = begun.find(|(_, listed)| *listed == entry) else {
            return;
        };
        let download = Download::new(index, *entry);
        match self.open.iter_mut().find(|open| open.index == index) {
            Some(open) => *open = download,
            None => {
                self.bytes_complete = self.bytes_complete.saturating_sub(entry.length);
                self.open.push(download);
            }
        }
    }

    /// The artifacts of which only a part is there.
    pub(super) fn partial(&self) -> impl Iterator<Item = ManifestEntry> {
        let downloads = self.open.iter();
        downloads
            .filter(|download| download.cursor.received() > 0)
            .map(|download| download.entry)
    }

    /// The next artifact, if it may begin now. [`Self::open`] or [`Self::complete`] follows.
    pub(super) fn take_next(&mut self) -> Option<(u32, ManifestEntry)> {
        if matches!(self.plan, Plan::Awaited) {
            return None;
        }
        let index = self.next;
        let entry = *self.offer.entries.get(index as usize)?;
        // The provider takes the end of the last one for the end of the transfer.
        let is_last = index as usize + 1 == self.offer.entries.len();
        let left = |download: &Download| download.entry.length - download.cursor.received();
        let has_capacity = self.open.len() < self.open_max
            && self.open.iter().map(left).sum::<u64>() <= u64::from(self.chunk_bytes);
        (self.open.is_empty() || has_capacity && !is_last).then(|| {
            self.next += 1;
            (index, entry)
        })
    }

    /// Undoes [`Self::take_next`].
    pub(super) fn put_back(&mut self) {
        self.next -= 1;
    }

    pub(super) fn open(&mut self, download: Download) {
        self.open.push(download);
    }

    /// A download that has all its bytes. [`Self::open`] or [`Self::complete`] follows.
    pub(super) fn take_whole(&mut self) -> Option<Download> {
        let is_whole = |download: &Download| download.cursor.is_complete();
        let position = self.open.iter().position(is_whole)?;
        Some(self.open.remove(position))
    }

    pub(super) fn complete(&mut self, entry: &ManifestEntry) {
        self.bytes_complete = self.bytes_complete.saturating_add(entry.length);
    }

    /// The chunks whose requests are not out yet. From now on they are.
    pub(super) fn ask(&mut self) -> impl Iterator<Item = Wanted> {
        let chunk_bytes = self.chunk_bytes;
        let downloads = self.open.iter_mut();
        downloads
            .filter(|download| !download.is_requested)
            .filter_map(move |download| {
                let (offset, length) = download.cursor.next(chunk_bytes)?;
                download.is_requested = true;
                Some(Wanted {
                    artifact: download.index,
                    offset,
                    length,
                })
            })
    }

    /// The requests that are out count as lost.
    pub(super) fn forget_requests(&mut self) {
        for download in &mut self.open {
            download.is_requested = false;
        }
    }

    /// Takes the next bytes of an artifact; returns its entry.
    pub(super) fn accept(
        &mut self,
        index: u32,
        offset: u64,
        bytes: &[u8],
    ) -> Result<ManifestEntry, ChunkMisfit> {
        let mut downloads = self.open.iter_mut();
        let download = downloads.find(|download| download.index == index);
        let download = download.ok_or(ChunkMisfit::Offset)?;
        download.cursor.accept(offset, bytes.len() as u64)?;
        if !download.is_summed() {
            download.hasher.update(bytes);
        }
        if let Plan::Listing(list) = &mut self.plan {
            list.extend_from_slice(bytes);
        }
        download.is_requested = false;
        self.bytes_received = self.bytes_received.saturating_add(bytes.len() as u64);
        Ok(download.entry)
    }
}

fn total(entries: &[ManifestEntry]) -> u64 {
    let lengths = entries.iter().map(|entry| entry.length);
    lengths.fold(0, u64::saturating_add)
}
