//! Divides a plane's memory for state transfers, so that it does not grow with the number of
//! partitions that catch up at once.
//!
//! A receiver uses one half for chunks that wait for the disk, and the other for the copies of
//! staged tails during installs. A provider uses one half for chunks that it has read ahead. No
//! transfer waits for another one to end: when memory is short, it moves smaller pieces.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The least memory of one plane, however many planes share the node's limit.
const PLANE_BYTES_MIN: usize = 4 << 20;
/// The most bytes of chunks that wait for the disk. More would not make the disk faster.
const UNWRITTEN_BYTES_MAX: usize = 32 << 20;
/// The sizes of one block of a copy. Each block is synced, so large ones are faster.
const COPY_BLOCK_MIN: usize = 256 << 10;
const COPY_BLOCK_MAX: usize = 8 << 20;

/// The limits of one plane, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TransferMemory {
    half: usize,
}

impl TransferMemory {
    /// Returns the part of one of the `planes` that share `node_bytes`.
    pub(crate) fn new(node_bytes: usize, planes: usize) -> Self {
        let half = (node_bytes / planes).max(PLANE_BYTES_MIN) / 2;
        Self { half }
    }

    /// The limit on chunks that wait for the disk, and so on the size of one chunk.
    pub(crate) fn unwritten_max(self) -> usize {
        self.half.min(UNWRITTEN_BYTES_MAX)
    }

    /// The limit on chunks that are read before a peer asks for them.
    pub(crate) fn read_ahead_max(self) -> usize {
        self.half
    }
}

/// Counts the bytes that the installs of a plane have read and not written yet.
#[derive(Debug, Default)]
pub(crate) struct CopyBudget(Arc<AtomicUsize>);

/// The memory of one block. Dropping it returns the bytes, so a closed group cannot leak any.
#[derive(Debug)]
pub(crate) struct CopyBlock {
    used: Arc<AtomicUsize>,
    pub(crate) bytes: usize,
}

impl CopyBudget {
    /// Reserves the next block of a copy that has `left` bytes to go. Large blocks use only half of
    /// the limit, which leaves the rest to the smallest blocks of many further installs.
    pub(crate) fn reserve(&self, left: u64, memory: TransferMemory) -> CopyBlock {
        let free = (memory.half / 2).saturating_sub(self.used());
        let most = (free / 2).clamp(COPY_BLOCK_MIN, COPY_BLOCK_MAX);
        let bytes = left.min(most as u64) as usize;
        self.0.fetch_add(bytes, Ordering::Relaxed);
        let used = Arc::clone(&self.0);
        CopyBlock { used, bytes }
    }

    /// Whether pulls must pause, because each one that ends may begin another copy.
    pub(crate) fn is_full(&self, memory: TransferMemory) -> bool {
        self.used() >= memory.half
    }

    fn used(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl Drop for CopyBlock {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
