//! SIGINT and SIGTERM for `backup --every`: the run ends first, so that it leaves no lease behind.

use std::sync::OnceLock;
use std::time::Duration;
use std::{process, thread};

use super::BackupError;
use crate::driver::os::signals::Interruption;

/// How long a run may take to end. Killing it at any point is safe, and only delays the next run.
const GRACE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The exit code that a shell shows for SIGTERM.
const TERMINATED: i32 = 143;

static INTERRUPTION: OnceLock<Interruption> = OnceLock::new();

pub(super) fn listen() -> Result<(), BackupError> {
    let interruption = Interruption::defer().map_err(BackupError::Signals)?;
    INTERRUPTION.get_or_init(|| interruption);
    thread::spawn(|| {
        while check().is_ok() {
            thread::sleep(POLL_INTERVAL);
        }
        thread::sleep(GRACE);
        end()
    });
    Ok(())
}

/// Fails once a signal has come.
pub(super) fn check() -> Result<(), BackupError> {
    if INTERRUPTION.get().is_some_and(Interruption::has_come) {
        Err(BackupError::Stopped)
    } else {
        Ok(())
    }
}

/// Ends the process by its signal, since exit code 0 promises a final generation.
pub(super) fn end() -> ! {
    // Process 1 of a container cannot be killed by a signal that it sends to itself.
    if let Some(interruption) = INTERRUPTION.get().filter(|_| process::id() != 1) {
        interruption.resume();
    }
    process::exit(TERMINATED)
}
