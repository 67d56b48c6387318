//! When `produce` stops reading, and when it stops sending what it has read.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::driver::os::signals::Interruption;
use crate::tools::connect::Outcome;
use crate::tools::deadline;

/// The longest time between two checks for a signal.
pub(super) const CHECK_PERIOD: Duration = Duration::from_millis(100);
/// How long lines are still sent after a stop. It is a second less than the grace period, so that
/// the last batch can be acknowledged and the report is exact.
const FLUSH_LIMIT: Duration = Duration::from_secs(4);
pub(super) const STOPPED: &str = "stopped";

/// A signal, or the end of `--timeout`.
#[derive(Clone)]
pub(in crate::tools::commands) struct Stop {
    pub(in crate::tools::commands) interruption: Interruption,
    /// When a thread first noticed it.
    noticed: Arc<OnceLock<Instant>>,
}

impl Stop {
    pub(in crate::tools::commands) fn listen() -> Outcome<Self> {
        let interruption =
            Interruption::defer().map_err(|error| format!("cannot listen for signals: {error}"))?;
        let stop = Self {
            interruption,
            noticed: Arc::default(),
        };
        let watched = stop.clone();
        // A silent node must not put a signal off for long.
        std::thread::spawn(move || {
            while !(watched.has_come() && watched.interruption.has_come()) {
                std::thread::sleep(CHECK_PERIOD);
            }
            deadline::wait_out_grace();
            watched.interruption.resume();
        });
        Ok(stop)
    }

    fn since(&self) -> Option<&Instant> {
        let has_come = self.interruption.has_come() || deadline::has_passed();
        has_come.then(|| self.noticed.get_or_init(Instant::now))
    }

    pub(in crate::tools::commands) fn has_come(&self) -> bool {
        self.since().is_some()
    }

    /// Whether it is too late to begin another batch.
    pub(super) fn is_overdue(&self) -> bool {
        self.since().is_some_and(|at| at.elapsed() >= FLUSH_LIMIT)
    }

    /// Whether a failed request is final. `--timeout` is the user's own limit on retries.
    pub(super) fn ends_retries(&self) -> bool {
        deadline::has_passed() || self.is_overdue()
    }
}
