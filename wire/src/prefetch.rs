//! Hints that ask the CPU to load memory into its cache. They change no result, and are for
//! Biplane's own crates only.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::Message;

const CACHE_LINE_BYTES: usize = 64;
/// A new queue has capacity for this many elements.
const SHORT_QUEUE: usize = 4;
/// The CPU prefetches the rest of a longer frame by itself.
const FRAME_BYTES_MAX: usize = 1024;

#[inline]
fn range<T>(start: *const T, bytes: usize) {
    let start = start.cast::<u8>();
    let lines = (start.addr() % CACHE_LINE_BYTES + bytes).div_ceil(CACHE_LINE_BYTES);
    for line in 0..lines {
        // A prefetch never faults, so the address may lie outside the allocation.
        branches::prefetch_read_data::<u8, 0>(start.wrapping_add(line * CACHE_LINE_BYTES));
    }
}

/// Prefetches `value`, but not what it points to.
#[inline]
pub fn value<T: ?Sized>(value: &T) {
    range(std::ptr::from_ref(value).cast::<u8>(), size_of_val(value));
}

/// Prefetches a [`value`], if there is one.
#[inline]
pub fn optional<T>(option: Option<&T>) {
    if let Some(present) = option {
        value(present);
    }
}

/// Prefetches the last element of a queue, and the likely place of the next.
#[inline]
pub fn back<T>(queue: &VecDeque<T>) {
    match queue.back() {
        Some(last) => range(last, 2 * size_of::<T>()),
        None if queue.capacity() > 0 => {
            range(queue.as_slices().0.as_ptr(), SHORT_QUEUE * size_of::<T>())
        }
        None => {}
    }
}

/// Prefetches the place of a vector's first element, even if the vector is empty.
#[inline]
pub fn first<T>(vector: &Vec<T>) {
    if vector.capacity() > 0 {
        range(vector.as_ptr(), size_of::<T>());
    }
}

/// Prefetches a message's reference count, and its pointer to the frame.
#[inline]
pub fn handle(message: &Message) {
    message.prefetch_handle();
}

/// Prefetches the beginning of a message's frame. This has to wait for its [`handle`].
#[inline]
pub fn frame(message: &Message) {
    range(message.header_bytes(), message.size().min(FRAME_BYTES_MAX));
}

/// Prefetches a shared value, and the two reference counts in front of it.
#[inline]
pub(crate) fn shared<T>(shared: &Arc<T>) {
    let counts = Arc::as_ptr(shared).cast::<[usize; 2]>().wrapping_sub(1);
    range(counts, size_of::<[usize; 2]>() + size_of::<T>());
}
