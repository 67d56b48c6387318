//! Limits how many bytes a socket moves before the other tasks of its thread run. Like a
//! scheduler's time slice, each socket gets a *slice* of bytes in each round of the reactor.
//!
//! A socket with a fast peer never blocks. Without this limit, its task would copy, encrypt or
//! unmask a whole large frame in one poll. Only threads with their own reactor have the limit.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::task::{Context, Poll, ready};

/// The maximum bytes of one read or write, and the bytes after which a socket waits for the next
/// round.
const SLICE_BYTES: usize = 512 << 10;

thread_local! {
    /// The number of the reactor's current round; 0 on a thread without a reactor.
    static ROUND: Cell<u64> = const { Cell::new(0) };
}

/// Starts the next round on the calling thread, which gives every socket a new slice.
pub(super) fn begin_round() {
    ROUND.set(ROUND.get() + 1);
}

/// Returns the size of a slice on the calling thread.
pub(super) fn bytes_max() -> usize {
    match ROUND.get() {
        0 => usize::MAX,
        _ => SLICE_BYTES,
    }
}

/// The bytes that one direction of a socket has moved in a round.
#[derive(Debug, Default)]
pub(super) struct Slice {
    round: AtomicU64,
    used: AtomicUsize,
}

impl Slice {
    /// Calls `transfer` unless the slice is used up. A used slice is pending for the whole round,
    /// because TLS hides a single `Pending` from its caller.
    pub(super) fn poll(
        &self,
        context: &Context<'_>,
        transfer: impl FnOnce() -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let round = ROUND.get();
        let used = if round != 0 && round == self.round.load(Relaxed) {
            self.used.load(Relaxed)
        } else {
            0
        };
        if used >= SLICE_BYTES {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let count = ready!(transfer())?;
        self.round.store(round, Relaxed);
        self.used.store(used + count, Relaxed);
        Poll::Ready(Ok(count))
    }
}

/// Returns the first [`bytes_max`] bytes of `parts`, or `None` if they are not longer than that.
pub(super) fn shortened<'a>(parts: &'a [IoSlice<'a>]) -> Option<Vec<IoSlice<'a>>> {
    let mut left = bytes_max();
    for (index, part) in parts.iter().enumerate() {
        if part.len() > left {
            return Some([&parts[..index], &[IoSlice::new(&part[..left])]].concat());
        }
        left -= part.len();
    }
    None
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn a_socket_that_never_blocks_moves_one_slice_in_each_round() {
        let thread = std::thread::spawn(|| {
            let slice = Slice::default();
            let context = Context::from_waker(Waker::noop());
            let quarter = || slice.poll(&context, || Poll::Ready(Ok(SLICE_BYTES / 4)));
            let calls = || (0..10).filter(|_| quarter().is_ready()).count();
            assert_eq!(calls(), 10, "without a reactor");
            for _ in 0..2 {
                begin_round();
                assert_eq!(calls(), 4);
            }
            let bytes = vec![0; SLICE_BYTES - 1];
            let parts = [IoSlice::new(&bytes); 3];
            assert!(shortened(&parts[..1]).is_none());
            let first = shortened(&parts).expect("more than a slice");
            let lengths: Vec<_> = first.iter().map(|part| part.len()).collect();
            assert_eq!(lengths, [SLICE_BYTES - 1, 1]);
        });
        thread.join().expect("no panic");
    }
}
