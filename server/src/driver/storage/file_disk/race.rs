//! A sync of the file system, raced by syncs of the single files.
//!
//! The first also waits for all that other programs have written. The second need not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

/// The single syncs begin after this long.
const HEAD_START: Duration = Duration::from_millis(250);

/// Returns once each of `files` is durable or has failed: their errors, by position. `None` when
/// `sync_all` has failed before any single sync began. If it loses, it runs on by itself.
pub(super) fn run<F: Sync, E: Send>(
    sync_all: impl FnOnce() -> bool + Send + 'static,
    files: &[F],
    sync_one: impl Fn(&F) -> Result<(), E> + Sync,
    threads: usize,
) -> Option<Vec<(usize, E)>> {
    let is_synced = Arc::new(AtomicBool::new(false));
    let (alive, ended) = mpsc::channel::<()>();
    let result = Arc::clone(&is_synced);
    let shared = move || {
        result.store(sync_all(), Ordering::Release);
        drop(alive);
    };
    named().spawn(shared).ok()?;
    if ended.recv_timeout(HEAD_START) == Err(RecvTimeoutError::Disconnected) {
        return is_synced.load(Ordering::Acquire).then(Vec::new);
    }

    let next = AtomicUsize::new(0);
    let errors = Mutex::new(Vec::new());
    let sync_rest = || {
        while !is_synced.load(Ordering::Acquire) {
            let position = next.fetch_add(1, Ordering::Relaxed);
            match files.get(position).map(&sync_one) {
                Some(Ok(())) => {}
                Some(Err(error)) => errors.lock().push((position, error)),
                None => return,
            }
        }
    };
    thread::scope(|scope| {
        for _ in 1..threads.min(files.len()) {
            // The other threads do the work of one that cannot start.
            let _ = named().spawn_scoped(scope, sync_rest);
        }
        sync_rest();
    });
    Some(errors.into_inner())
}

fn named() -> thread::Builder {
    thread::Builder::new().name("disk-sync".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_syncs_finish_while_the_shared_one_hangs() {
        let (_hold, released) = mpsc::channel::<()>();
        let synced = AtomicUsize::new(0);
        let sync_one = |file: &usize| {
            synced.fetch_add(1, Ordering::Relaxed);
            if *file == 7 { Err("lost") } else { Ok(()) }
        };
        let files: Vec<usize> = (0..100).collect();
        let errors = run(move || released.recv().is_ok(), &files, sync_one, 4);
        assert_eq!(errors, Some(vec![(7, "lost")]));
        assert_eq!(synced.into_inner(), 100);
    }

    #[test]
    fn the_failure_of_a_file_stands_when_the_shared_sync_succeeds() {
        let (release, released) = mpsc::channel();
        let sync_one = |(): &()| Err(release.send(()));
        let errors = run(move || released.recv().is_ok(), &[()], sync_one, 1);
        assert_eq!(errors, Some(vec![(0, Ok(()))]));
    }
}
