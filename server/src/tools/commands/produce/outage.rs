//! What `produce` does while the cluster takes no batch. A file can be sent again later. Lines from
//! any other input would end with this process, so it keeps them for as long as it takes, and
//! leaves the rest with their writer.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::tools::words;

/// An election takes less, and is not worth a notice.
const FIRST_NOTICE: Duration = Duration::from_secs(5);
const NOTICE_PERIOD: Duration = Duration::from_secs(60);

/// Tells the thread that reads the input to wait.
#[derive(Clone, Default)]
pub(super) struct Pause(Arc<AtomicBool>);

impl Pause {
    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, is_set: bool) {
        self.0.store(is_set, Ordering::Relaxed);
    }
}

/// The notices about one chunk that is not acknowledged yet.
pub(super) struct Notices {
    began: Instant,
    /// The time after `began` at which the next one is due.
    due: Duration,
}

impl Notices {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            due: FIRST_NOTICE,
        }
    }

    pub(super) fn on_retry(&mut self, lines: impl Display, cause: &str) {
        let waited = self.began.elapsed();
        if waited >= self.due {
            self.due = waited + NOTICE_PERIOD;
            words::complain(format_args!(
                "no progress for {}s: {cause}. Still trying to send {lines}, and reading no \
                 further input",
                waited.as_secs()
            ));
        }
    }

    pub(super) fn on_acknowledged(&self) {
        if self.due > FIRST_NOTICE {
            let waited = self.began.elapsed().as_secs();
            words::complain(format_args!("sending again after {waited}s"));
        }
    }
}
