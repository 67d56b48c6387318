//! The model of one file, as two copies of its content: the *visible* one that reads return, like
//! the page cache, and the *durable* one that survives a power cut. A write changes the visible
//! copy, and a sync applies it to the durable one.

/// A change of a file that no sync has covered.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Change {
    /// A write.
    Data {
        /// Where it begins.
        offset: u64,
        /// What it writes.
        bytes: Vec<u8>,
    },
    /// A new length.
    Length(u64),
}

impl Change {
    fn apply(&self, to: &mut Vec<u8>) {
        match self {
            Self::Data { offset, bytes } => {
                let start = *offset as usize;
                let end = start + bytes.len();
                to.resize(end.max(to.len()), 0);
                to[start..end].copy_from_slice(bytes);
            }
            Self::Length(len) => to.resize(*len as usize, 0),
        }
    }

    /// Returns the parts of this change that a later, durable one has not overwritten.
    fn beside(self, later: &Self) -> Vec<Self> {
        let Self::Data { offset, bytes } = self else {
            return vec![self];
        };
        let covered = match later {
            Self::Data { offset, bytes } => *offset..offset + bytes.len() as u64,
            Self::Length(len) => *len..u64::MAX,
        };
        let index = |at: u64| at.saturating_sub(offset).min(bytes.len() as u64) as usize;
        let parts = [0..index(covered.start), index(covered.end)..bytes.len()];
        let left = parts.into_iter().filter(|part| !part.is_empty());
        left.map(|part| Self::Data {
            offset: offset + part.start as u64,
            bytes: bytes[part].to_vec(),
        })
        .collect()
    }
}

/// The visible and the durable content of a file, and the unsynced changes between them.
#[derive(Clone, Debug, Default)]
pub struct FileBytes {
    visible: Vec<u8>,
    durable: Vec<u8>,
    /// The unsynced changes, each with the number that the caller gave it.
    pending: Vec<(u64, Change)>,
    /// The number of leading changes in `pending` whose sync has failed. No later sync writes them.
    abandoned: usize,
    generation: u64,
}

impl FileBytes {
    /// A file whose content is durable.
    #[must_use]
    pub fn durable_from(bytes: Vec<u8>) -> Self {
        Self {
            visible: bytes.clone(),
            durable: bytes,
            ..Self::default()
        }
    }

    /// The bytes that readers see.
    #[must_use]
    pub fn visible(&self) -> &[u8] {
        &self.visible
    }

    /// The bytes that survive any crash.
    #[must_use]
    pub fn durable(&self) -> &[u8] {
        &self.durable
    }

    /// Returns a counter that rises with each change of the durable content.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The changes that no sync has covered, with their numbers.
    #[must_use]
    pub fn unsynced(&self) -> &[(u64, Change)] {
        &self.pending
    }

    /// Changes the visible content. An empty write past offset 0 only preallocates, and is ignored.
    pub fn change(&mut self, number: u64, change: Change) {
        if matches!(&change, Change::Data { offset: 1.., bytes } if bytes.is_empty()) {
            return;
        }
        change.apply(&mut self.visible);
        self.pending.push((number, change));
    }

    /// Makes the changes durable. Bytes whose sync has failed stay unsynced until they are written
    /// again, because Linux marks their pages clean after a failed `fsync`.
    pub fn sync(&mut self) {
        if self.pending.is_empty() {
            return;
        }
        self.generation += 1;
        for (_, change) in self.pending.split_off(self.abandoned) {
            change.apply(&mut self.durable);
            for (number, failed) in std::mem::take(&mut self.pending) {
                let left = failed.beside(&change).into_iter();
                self.pending.extend(left.map(|part| (number, part)));
            }
        }
        self.abandoned = self.pending.len();
    }

    /// Records a failed sync. The pending changes may or may not survive a crash, even if a later
    /// sync succeeds.
    pub fn fail_sync(&mut self) {
        self.abandoned = self.pending.len();
    }

    /// Drops the file from the page cache: reads return the durable content, and the unsynced
    /// changes are lost.
    pub fn evict(&mut self) {
        self.visible.clone_from(&self.durable);
        self.pending.clear();
        self.abandoned = 0;
    }

    /// Simulates a power cut. `kept` returns the parts of an unsynced change that reached the disk.
    pub fn crash(&mut self, mut kept: impl FnMut(u64, Change) -> Vec<Change>) {
        if self.pending.is_empty() && self.visible.len() == self.durable.len() {
            return;
        }
        self.generation += 1;
        for (number, change) in std::mem::take(&mut self.pending) {
            for part in kept(number, change) {
                part.apply(&mut self.durable);
            }
        }
        self.evict();
    }

    /// Flips bits of one byte in both copies. Returns false if `offset` is past the visible end.
    pub(crate) fn flip(&mut self, offset: u64, mask: u8) -> bool {
        for side in [&mut self.durable, &mut self.visible] {
            if let Some(byte) = side.get_mut(offset as usize) {
                *byte ^= mask;
            }
        }
        offset < self.visible.len() as u64
    }
}
