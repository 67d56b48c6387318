//! Memory of large frames and reads, kept for the next ones.
//!
//! A frame of a mebibyte that is allocated and freed is mapped, zeroed and unmapped page by page.
//! Here its memory waits for the next frame of about its size. What is kept is bounded, and what
//! was not reused for a while is freed: a node that has become idle is as small as it was.

use std::collections::BTreeMap;

use biplane_wire::{Recycler, Spare};
use parking_lot::Mutex;

/// Bytes kept at most by default.
const KEPT_BYTES_MAX: usize = 64 << 20;
/// Calls of [`FramePool::trim`] over which a pool in use measures how much memory it needs. That
/// need swings with the backlog of the disk and the peers, over several seconds.
const BUSY_PERIODS: u32 = 10;

/// Memory by its size.
#[derive(Debug)]
pub(crate) struct FramePool {
    kept: Mutex<Kept>,
    bytes_max: usize,
}

impl Default for FramePool {
    fn default() -> Self {
        Self::new(KEPT_BYTES_MAX)
    }
}

#[derive(Debug, Default)]
struct Kept {
    by_size: BTreeMap<usize, Vec<Spare>>,
    bytes: usize,
    /// The fewest bytes kept since the last check, which is how many were not needed.
    bytes_min: usize,
    /// The periods that have ended since the last check.
    periods: u32,
    /// Memory has come or gone in the present period.
    is_used: bool,
}

impl Kept {
    fn pop(&mut self, size: usize) -> Option<Spare> {
        let spares = self.by_size.get_mut(&size)?;
        let spare = spares.pop();
        if spares.is_empty() {
            self.by_size.remove(&size);
        }
        self.bytes -= spare.as_ref().map_or(0, Spare::size);
        spare
    }
}

impl Recycler for FramePool {
    fn take(&self, size: usize) -> Option<Spare> {
        let mut kept = self.kept.lock();
        // A quarter more than needed may be wasted, or frames of one size would not serve those
        // of nearly the same.
        let fits = size..=size + size / 4;
        let found = kept.by_size.range(fits).next().map(|(size, _)| *size)?;
        let spare = kept.pop(found);
        kept.bytes_min = kept.bytes_min.min(kept.bytes);
        kept.is_used = true;
        spare
    }

    fn give(&self, spare: Spare) {
        let size = spare.size();
        let mut freed = Vec::new();
        let mut kept = self.kept.lock();
        if size > self.bytes_max {
            return;
        }
        kept.by_size.entry(size).or_default().push(spare);
        kept.bytes += size;
        kept.is_used = true;
        // Evict buffers of sizes that were needed earlier, in favour of those needed now.
        while kept.bytes > self.bytes_max {
            let other = kept.by_size.keys().copied().find(|other| *other != size);
            freed.extend(kept.pop(other.unwrap_or(size)));
        }
        drop(kept);
        drop(freed);
    }
}

impl FramePool {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let kept = Mutex::default();
        Self { kept, bytes_max }
    }

    /// Bytes kept now.
    pub(crate) fn bytes(&self) -> usize {
        self.kept.lock().bytes
    }

    /// Ends a period. Frees what was not needed in the last [`BUSY_PERIODS`], and all after one
    /// without any use.
    pub(crate) fn trim(&self) {
        let mut freed = Vec::new();
        let mut kept = self.kept.lock();
        kept.periods += 1;
        let mut unneeded = if std::mem::take(&mut kept.is_used) {
            if kept.periods < BUSY_PERIODS {
                return;
            } else {
                kept.bytes_min
            }
        } else {
            kept.bytes
        };
        kept.periods = 0;
        while let Some(size) = kept.by_size.keys().next_back().copied() {
            if size > unneeded {
                break;
            }
            unneeded -= size;
            freed.extend(kept.pop(size));
        }
        kept.bytes_min = kept.bytes;
        drop(kept);
        drop(freed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use biplane_journal::ReadBuffer;
    use biplane_wire::{Deframer, FrameBuffer, Message, PrepareHeader};

    use super::*;
    use crate::core::Shares;

    fn frame(size: usize) -> Vec<u8> {
        let mut header = PrepareHeader::new(biplane_wire::Command::Prepare);
        header.frame.set_size(u32::try_from(size).unwrap());
        FrameBuffer::from_parts(&header, &vec![7; size - 256])
            .bytes()
            .to_vec()
    }

    fn receive(deframer: &mut Deframer, bytes: &[u8]) -> Message {
        let mut rest = bytes;
        loop {
            let taken = deframer.push(rest);
            rest = &rest[taken..];
            if let Some(message) = deframer.next().unwrap() {
                return message;
            }
        }
    }

    #[test]
    fn the_memory_of_a_frame_serves_the_next_and_is_freed_when_unused() {
        let pool = Arc::new(FramePool::default());
        let mut deframer = Deframer::new(64 << 20).with_recycler(pool.clone());
        let first = receive(&mut deframer, &frame(1_000_000));
        let place = first.body().as_ptr();
        let held = first.clone();
        drop(first);
        assert_eq!(pool.bytes(), 0, "somebody still holds it");
        drop(held);
        assert!(pool.bytes() >= 1_000_000);
        let second = receive(&mut deframer, &frame(900_000));
        assert_eq!(second.body().as_ptr(), place);
        assert_eq!(second.body(), &vec![7; 900_000 - 256]);
        assert_eq!(pool.bytes(), 0);
        drop(second);
        pool.trim();
        pool.trim();
        assert_eq!(pool.bytes(), 0);
    }

    #[test]
    fn a_steady_load_of_any_size_takes_no_fresh_memory() {
        const IN_FLIGHT: usize = 3;
        let frame_max = biplane_wire::FRAME_SIZE_MAX_DEFAULT;
        for size in [1_000_000, 8_000_000, frame_max as usize] {
            let pool = Arc::new(FramePool::new(Shares::of(4 << 30).recycled));
            let mut deframer = Deframer::new(frame_max).with_recycler(pool.clone());
            let bytes = frame(size);
            let mut round = || [(); IN_FLIGHT].map(|()| receive(&mut deframer, &bytes));
            drop(round());
            assert_eq!(pool.bytes(), IN_FLIGHT * size);
            let held = round();
            assert_eq!(pool.bytes(), 0, "frames of {size} bytes");
            assert!(held.iter().all(|message| message.body() == &bytes[256..]));
        }
    }

    #[test]
    fn a_busy_pool_keeps_what_a_recent_peak_needed_and_no_longer() {
        const SIZE: usize = 1_000_000;
        let pool = Arc::new(FramePool::default());
        let mut deframer = Deframer::new(64 << 20).with_recycler(pool.clone());
        let bytes = frame(SIZE);
        drop([(); 4].map(|()| receive(&mut deframer, &bytes)));
        let mut kept_after = |periods| {
            for _ in 0..periods {
                drop(receive(&mut deframer, &bytes));
                pool.trim();
            }
            pool.bytes()
        };
        assert_eq!(kept_after(BUSY_PERIODS), 4 * SIZE);
        assert_eq!(kept_after(BUSY_PERIODS), SIZE);
    }

    #[test]
    fn a_read_takes_the_memory_of_a_frame_and_shows_nothing_of_it() {
        let pool = Arc::new(FramePool::default());
        let mut deframer = Deframer::new(64 << 20).with_recycler(pool.clone());
        drop(receive(&mut deframer, &frame(1_000_000)));
        let mut buffer = ReadBuffer::recycled(900_000, &(pool.clone() as _));
        assert_eq!(pool.bytes(), 0);
        buffer.as_mut_bytes()[..3].copy_from_slice(b"abc");
        buffer.truncate(3);
        let read = buffer.freeze();
        assert_eq!((read.as_bytes(), read.slice(0..4)), (&b"abc"[..], None));
        let part = read.slice(1..2);
        drop(read);
        assert_eq!(pool.bytes(), 0, "a part is still held");
        drop(part);
        assert!(pool.bytes() >= 1_000_000);
    }

    #[test]
    fn a_much_larger_memory_does_not_serve_and_the_whole_is_bounded() {
        let pool = Arc::new(FramePool::default());
        let mut deframer = Deframer::new(64 << 20).with_recycler(pool.clone());
        drop(receive(&mut deframer, &frame(1_000_000)));
        let before = pool.bytes();
        let small = receive(&mut deframer, &frame(100_000));
        assert_eq!(pool.bytes(), before, "a tenth of it was asked for");
        drop(small);
        let many: Vec<Message> = (0..160)
            .map(|_| receive(&mut deframer, &frame(600_000)))
            .collect();
        drop(many);
        assert!(pool.bytes() <= KEPT_BYTES_MAX);
        assert!(pool.bytes() > KEPT_BYTES_MAX / 2);
    }
}
