//! File descriptors: how the process's limit is divided, and what happens when none is left anyway.

use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use biplane_handshake::INBOUND_HANDSHAKES_MAX;
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::{debug, warn};

use crate::driver::os::platform;

/// The soft limit is raised this far at most.
const RAISED_MAX: u64 = platform::DESCRIPTORS_MAX;
/// Standard streams, listeners, the reactor, logs, and files that are open for a moment.
const FIXED: usize = 32;
/// Files that storage keeps open without a loan: a quarter of the limit, within these bounds.
const STORAGE: (usize, usize) = (16, 512);
/// Descriptors of one thread's reactor.
const PER_REACTOR: usize = 3;
const HTTP_MAX: usize = 1024;
/// Requests forwarded to other nodes; each has a connection.
const FORWARDS_MAX: usize = 128;
/// With fewer descriptors left for connections the node does not start.
const CONNECTIONS_MIN: usize = 24;
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Threads that wait for a descriptor, and how often one had to. The limit is the process's.
static WAITING: AtomicUsize = AtomicUsize::new(0);
static SHORTAGES: AtomicU64 = AtomicU64::new(0);

/// Who may have how many descriptors. Storage and peers have the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) limit: usize,
    /// Connections to the replica port that have not finished their handshake.
    pub(crate) handshakes: usize,
    pub(crate) http: usize,
    pub(crate) clients: usize,
}

impl Plan {
    /// Raises the soft limit to the hard one and divides it.
    ///
    /// # Errors
    /// The limit is too low to run a node.
    pub(crate) fn of_process(nodes: usize) -> io::Result<Self> {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let wanted = maximum.unwrap_or(RAISED_MAX).min(RAISED_MAX);
        if current.is_some_and(|current| current < wanted) {
            let current = Some(wanted);
            if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, maximum }) {
                debug!(%error, "the descriptor limit cannot be raised");
            }
        }
        let limit = current_limit();
        Self::divide(limit, nodes).ok_or_else(|| {
            io::Error::other(format!(
                "a limit of {limit} open files is too low for a node; raise it (ulimit -n, \
                 LimitNOFILE) to 1024 or more"
            ))
        })
    }

    fn divide(limit: usize, nodes: usize) -> Option<Self> {
        let handshakes = (limit / 16).clamp(8, INBOUND_HANDSHAKES_MAX);
        // A link, and the connection that may replace it.
        let peers = if nodes > 1 { handshakes + 2 * nodes } else { 0 };
        let reserved = FIXED + storage_within(limit) + peers;
        let reserved = reserved + PER_REACTOR * reactors_within(limit);
        let rest = limit
            .checked_sub(reserved)
            .filter(|rest| *rest >= CONNECTIONS_MIN)?;
        let http = (rest / 6).min(HTTP_MAX);
        let forwards = if nodes > 1 { http.min(FORWARDS_MAX) } else { 0 };
        Some(Self {
            limit,
            handshakes,
            http,
            clients: rest - http - forwards,
        })
    }
}

/// Shard threads that may have their own reactor. The loop's thread waits for the others' sockets.
pub(crate) fn reactors_max() -> usize {
    reactors_within(current_limit())
}

/// Files that storage may keep open however many clients connect.
pub(crate) fn storage_max() -> usize {
    storage_within(current_limit())
}

fn current_limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(RAISED_MAX);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

fn storage_within(limit: usize) -> usize {
    (limit / 4).clamp(STORAGE.0, STORAGE.1)
}

fn reactors_within(limit: usize) -> usize {
    limit / 2048
}

/// Whether the process or the system has no descriptor left.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}

/// Runs `open`, and again for as long as it fails for lack of descriptors: that says nothing about
/// the disk, so storage must not see it. Meanwhile listeners accept nothing, and idle anonymous
/// connections are closed.
pub(crate) fn retrying<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut result = open();
    if result.as_ref().is_err_and(is_shortage) {
        note_shortage();
        WAITING.fetch_add(1, Ordering::Relaxed);
        while result.as_ref().is_err_and(is_shortage) {
            std::thread::sleep(RETRY_PAUSE);
            result = open();
        }
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
    result
}

pub(crate) fn note_shortage() {
    let shortages = SHORTAGES.fetch_add(1, Ordering::Relaxed) + 1;
    if shortages.is_power_of_two() {
        warn!(
            shortages,
            "no file descriptor is free; the node waits for one"
        );
    }
}

/// Whether storage waits for a descriptor.
pub(crate) fn is_short() -> bool {
    WAITING.load(Ordering::Relaxed) > 0
}

/// Whether storage or a listener has lacked a descriptor since the last call.
pub(super) fn was_short() -> bool {
    static SEEN: AtomicU64 = AtomicU64::new(0);
    let now = shortages();
    SEEN.swap(now, Ordering::Relaxed) != now || is_short()
}

pub(crate) fn shortages() -> u64 {
    SHORTAGES.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_peers_and_http_are_served_before_clients() {
        let plan = |limit, nodes| Plan::divide(limit, nodes).map(|it| (it.http, it.clients));
        assert_eq!(plan(1024, 1), Some((122, 614)));
        assert_eq!(plan(1024, 3), Some((111, 444)));
        assert_eq!(plan(65_536, 3), Some((1024, 63_482)));
        assert_eq!(plan(64, 1), None);
    }

    #[test]
    fn only_a_shortage_is_retried() {
        let mut results = [Errno::MFILE, Errno::NFILE, Errno::IO, Errno::NOENT].into_iter();
        let error = retrying(|| Err::<(), _>(results.next().unwrap().into())).unwrap_err();
        assert_eq!(Errno::from_io_error(&error), Some(Errno::IO));
    }
}
