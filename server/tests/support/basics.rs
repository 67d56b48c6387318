//! The root user, a test's folder, and waiting with a deadline.

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;

/// Root user of every test cluster, as `--with-default-root-credentials` makes it.
pub(crate) const USER: &str = "iggy";
/// Its password.
pub(crate) const PASSWORD: &str = "iggy";

/// How a client logs in as root.
#[derive(Debug, Clone)]
pub(crate) enum Credential {
    Password,
    /// A personal access token, which costs the node no password hash.
    Token(String),
}

/// A folder that goes with the value, unless `BIPLANE_TEST_KEEP` asks to keep it for a look.
#[derive(Debug)]
pub(crate) struct TestFolder {
    folder: TempDir,
}

impl TestFolder {
    pub(crate) fn new() -> Self {
        Self::within(&std::env::temp_dir())
    }

    pub(crate) fn within(parent: &Path) -> Self {
        // Every cluster has a folder, and `cargo test` keeps the sockets of all in one process.
        let maximum = getrlimit(Resource::Nofile).maximum;
        let current = maximum;
        setrlimit(Resource::Nofile, Rlimit { current, maximum }).expect("the hard limit");

        let mut folder = tempfile::tempdir_in(parent).expect("a folder for the test");
        if std::env::var_os("BIPLANE_TEST_KEEP").is_some() {
            folder.disable_cleanup(true);
            println!("kept: {}", folder.path().display());
        }
        Self { folder }
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }
}

/// Prints the last lines of the `node-N.log` files in `folder`.
pub(crate) fn show_logs(folder: &Path) {
    const LINES_SHOWN: usize = 60;
    for node in 0..5 {
        let path = folder.join(format!("node-{node}.log"));
        let Ok(text) = std::fs::read_to_string(&path) else {
            continue;
        };
        let lines: Vec<&str> = text.lines().collect();
        let shown = &lines[lines.len().saturating_sub(LINES_SHOWN)..];
        println!(
            "--- node {node}, last {} of {} log lines",
            shown.len(),
            lines.len()
        );
        println!("{}", shown.join("\n"));
    }
}

/// Asks `probe` every 50 ms until it has an answer.
///
/// # Panics
/// After `limit`, with what was waited for and the probe's last words.
pub(crate) fn wait_until<T>(
    what: &str,
    limit: Duration,
    mut probe: impl FnMut() -> Result<T, String>,
) -> T {
    let start = Instant::now();
    loop {
        match probe() {
            Ok(found) => return found,
            Err(reason) => {
                assert!(
                    start.elapsed() < limit,
                    "{limit:?} passed without {what}: {reason}"
                );
            }
        }
        thread::sleep(Duration::from_millis(50));
    }
}

/// The answer of a probe of [`wait_until`] that waits for a condition.
pub(crate) fn ensure(holds: bool, seen: impl ToString) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| seen.to_string())
}

/// The output of `biplane status` with each indented line joined to the one before it, so that a
/// test finds a phrase wherever the lines break.
pub(crate) fn unwrapped(status: &str) -> String {
    let parts = status.split("\n ").map(|part| part.trim_start_matches(' '));
    Vec::from_iter(parts).join(" ")
}

/// Locks a mutex even if a thread has panicked with it.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
