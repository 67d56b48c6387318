//! The memory of frames: shared by counting, and with a way back for memory that serves again.
//!
//! An allocation of a mebibyte is mapped by the kernel page by page, zeroed, and unmapped when it
//! is freed: for a frame that lives for a moment, that costs more than its bytes. A server that
//! receives such frames hands a [`Recycler`] to its deframers. Memory that came through one goes
//! back to it when the last reference to the frame is dropped.

use std::fmt;
use std::sync::Arc;

use zerocopy::IntoBytes;

/// One 16-byte block of storage. Integers allocate zeroed without a pass over the memory.
pub(crate) type Block = u128;

pub(crate) const BLOCK_SIZE: usize = size_of::<Block>();

/// Keeps memory between two frames. Called from whatever thread reads or drops a frame.
pub trait Recycler: fmt::Debug + Send + Sync {
    /// Memory of at least `size` bytes and not of much more, or none: then it is allocated.
    fn take(&self, size: usize) -> Option<Spare>;

    /// Takes back memory that is no longer needed. Dropping it frees it.
    fn give(&self, spare: Spare);
}

/// Memory without a frame. It still contains the bytes of its last frame, so it is given only to
/// code that overwrites it before any read.
pub struct Spare(Vec<Block>);

impl Spare {
    /// Bytes of memory.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.len() * BLOCK_SIZE
    }
}

impl fmt::Debug for Spare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Spare({} bytes)", self.size())
    }
}

/// Bytes that are no frame, in memory of the same kind: aligned to 16, and shared by cloning.
#[derive(Clone)]
pub struct Memory(Storage);

impl Memory {
    /// At least `size` zero bytes.
    #[must_use]
    pub fn zeroed(size: usize) -> Self {
        Self(Storage::at_least(size, None))
    }

    /// Returns at least `size` bytes that go back to `home`. They still contain their last user's
    /// data, so the caller must overwrite every byte that it exposes.
    #[must_use]
    pub fn recycled(size: usize, home: &Arc<dyn Recycler>) -> Self {
        Self(Storage::at_least(size, Some(home)))
    }

    /// The bytes.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        self.0.bytes()
    }

    /// The bytes, writable, unless a clone exists.
    #[inline]
    pub fn bytes_mut(&mut self) -> Option<&mut [u8]> {
        self.0.bytes_mut()
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Memory({} bytes)", self.0.size())
    }
}

struct Blocks {
    blocks: Vec<Block>,
    home: Option<Arc<dyn Recycler>>,
}

/// Storage with one owner or several. Cloning counts a reference.
#[derive(Clone)]
pub(crate) struct Storage {
    shared: Arc<Blocks>,
}

impl Storage {
    pub(crate) fn new(blocks: Vec<Block>) -> Self {
        Self::homed(blocks, None)
    }

    fn homed(blocks: Vec<Block>, home: Option<&Arc<dyn Recycler>>) -> Self {
        let home = home.cloned();
        Self {
            shared: Arc::new(Blocks { blocks, home }),
        }
    }

    /// At least `size` bytes: recycled ones where there are any, zeroed ones otherwise. The caller
    /// must overwrite every byte that it exposes.
    pub(crate) fn at_least(size: usize, home: Option<&Arc<dyn Recycler>>) -> Self {
        let fresh = || Self::homed(vec![0; size.div_ceil(BLOCK_SIZE)], home);
        Self::recycled(size, home).unwrap_or_else(fresh)
    }

    /// The same, only if `home` has them.
    pub(crate) fn recycled(size: usize, home: Option<&Arc<dyn Recycler>>) -> Option<Self> {
        let spare = home?.take(size).filter(|spare| spare.size() >= size)?;
        Some(Self::homed(spare.0, home))
    }

    #[inline]
    fn unique(&mut self) -> Option<&mut Blocks> {
        Arc::get_mut(&mut self.shared)
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        self.shared.blocks.as_bytes()
    }

    /// Returns the bytes for writing, if this is the only reference to them.
    #[inline]
    pub(crate) fn bytes_mut(&mut self) -> Option<&mut [u8]> {
        self.unique().map(|unique| unique.blocks.as_mut_bytes())
    }

    /// Whether this is the only reference to the bytes.
    #[inline]
    pub(crate) fn is_unique(&mut self) -> bool {
        self.unique().is_some()
    }

    /// Bytes of memory.
    pub(crate) fn size(&self) -> usize {
        self.bytes().len()
    }

    /// Makes it `size` bytes long when it is shorter; new bytes are zero. Only for a sole owner.
    pub(crate) fn grow(&mut self, size: usize) {
        let count = size.div_ceil(BLOCK_SIZE);
        if let Some(Blocks { blocks, .. }) = self.unique()
            && count > blocks.len()
        {
            blocks.reserve_exact(count - blocks.len());
            blocks.resize(count, 0);
        }
    }

    #[inline]
    pub(crate) fn prefetch(&self) {
        crate::prefetch::shared(&self.shared);
    }
}

impl Drop for Blocks {
    fn drop(&mut self) {
        if let Some(home) = &self.home {
            home.give(Spare(std::mem::take(&mut self.blocks)));
        }
    }
}
