//! The thread that looks after the log files between lines, and publishes the space that they take.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::warn;

use super::files::{LogSpace, Writer};
use crate::core::monitor::OperatorWarning;

const PERIOD: Duration = Duration::from_secs(1);
/// Between two log lines about a warning that lasts.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The thread's last measurement. Reading it never waits for the disk.
#[derive(Debug)]
pub(super) struct Upkeep(Arc<Mutex<LogSpace>>);

impl Upkeep {
    pub(super) fn start(files: Writer) -> io::Result<Self> {
        let latest = Arc::new(Mutex::new(files.maintain()));
        let shared = Arc::clone(&latest);
        let mut warned_at = BTreeMap::<&str, Instant>::new();
        let run = move || {
            loop {
                thread::sleep(PERIOD);
                let space = files.maintain();
                if let Some(notice) = files.take_notice() {
                    warn!("{notice}");
                }
                for it in space.warnings() {
                    if warned_at
                        .get(it.code)
                        .is_none_or(|at| at.elapsed() >= WARN_EVERY)
                    {
                        warned_at.insert(it.code, Instant::now());
                        warn!(warning = it.code, advice = it.advice, "{}", it.message);
                    }
                }
                *shared.lock() = space;
            }
        };
        thread::Builder::new()
            .name("log-upkeep".to_owned())
            .spawn(run)?;
        Ok(Self(latest))
    }

    pub(super) fn space(&self) -> LogSpace {
        self.0.lock().clone()
    }
}

impl LogSpace {
    pub(crate) fn warnings(&self) -> Vec<OperatorWarning> {
        let large = self.shortage.clone().map(|message| {
            let advice = "delete the files in that folder, which is safe while the node runs; \
                          logging.max_total_size limits them";
            OperatorWarning::new("log_files_large", message, advice)
        });
        let unwritable = self.failure.clone().map(|message| {
            let advice = "let the node's user write that file and its folder, or undo a move of \
                          the data folder; until then the node logs only to standard error";
            OperatorWarning::new("log_file_unwritable", message, advice)
        });
        large.into_iter().chain(unwritable).collect()
    }
}
