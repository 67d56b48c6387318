//! The start of a segment that the receiver has already, so that only its tail is pulled.

use std::fmt;

use biplane_wire::ManifestEntry;
use xxhash_rust::xxh3::Xxh3;

use crate::manifest::artifact_kind;

/// The running digest of the first bytes of a segment; see [`crate::Puller::hold_prefix`].
#[derive(Clone)]
#[non_exhaustive]
pub struct SegmentPrefix {
    frontier: u64,
    pub(crate) length: u64,
    pub(crate) hasher: Xxh3,
}

impl SegmentPrefix {
    /// No bytes of the segment that starts at offset `frontier`.
    #[must_use]
    pub fn new(frontier: u64) -> Self {
        Self {
            frontier,
            length: 0,
            hasher: Xxh3::new(),
        }
    }

    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.length += bytes.len() as u64;
    }

    /// The digest of a segment that ends here.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.hasher.digest()
    }

    pub(crate) fn may_begin(&self, entry: &ManifestEntry) -> bool {
        entry.kind == artifact_kind::SEGMENT_LOG
            && entry.frontier == self.frontier
            && (1..entry.length).contains(&self.length)
    }
}

impl fmt::Debug for SegmentPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of segment {}", self.length, self.frontier)
    }
}
