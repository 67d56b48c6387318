//! The metrics that a follower publishes. They report only a generation that could be finished
//! without the backup.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::complete_generation::CompleteGeneration;
use super::record::Record;
use super::target::{self, METRICS};
use crate::driver::os::clock;
use crate::tools::files::{self, FileError};
use crate::tools::words;

const PERIOD: Duration = Duration::from_secs(1);

pub(super) struct Gauges {
    files: Vec<PathBuf>,
    /// Until when the feed has found the cluster unchanged, in microseconds since the epoch.
    confirmed_at: u64,
    /// When the folder last had the latest generation.
    checked_at: u64,
    published_at: Instant,
}

impl Gauges {
    pub(super) fn new(root: &Path, metrics_file: Option<&Path>) -> Self {
        let named = metrics_file.map(Path::to_owned);
        Self {
            files: named.into_iter().chain([root.join(METRICS)]).collect(),
            confirmed_at: 0,
            checked_at: 0,
            published_at: Instant::now(),
        }
    }

    /// Records that the folder has the latest generation, with every write from before
    /// `current_at`.
    pub(super) fn confirm(&mut self, current_at: u64) {
        self.confirmed_at = current_at;
        self.checked_at = clock::wall_micros();
    }

    /// Returns the time up to which the folder has every acknowledged write.
    pub(super) fn current_at(&self, complete: &CompleteGeneration) -> u64 {
        complete.manifest.began_at.max(self.confirmed_at)
    }

    pub(super) fn is_due(&self) -> bool {
        self.published_at.elapsed() >= PERIOD
    }

    /// Publishes the metrics. A failure is only printed, because it is no reason to stop copying.
    pub(super) fn publish_or_complain(&mut self, record: &Record) {
        if let Err(error) = self.publish(record) {
            words::complain(error);
        }
    }

    pub(super) fn publish(&mut self, record: &Record) -> Result<(), FileError> {
        self.published_at = Instant::now();
        let text = self.text(record.intact());
        let mut outcome = Ok(());
        for file in &self.files {
            outcome = outcome.and(target::replace_unsynced(file, text.as_bytes()));
        }
        outcome
    }

    /// Durably withdraws the published generation, so that it does not reappear after a power cut.
    pub(super) fn withdraw(&self) -> Result<(), FileError> {
        let text = self.text(None);
        for file in self.files.iter().filter(|file| file.exists()) {
            target::replace_unsynced(file, text.as_bytes()).or_else(|_| target::remove(file))?;
            files::sync_dir(files::parent(file))?;
        }
        Ok(())
    }

    /// In the text format of Prometheus.
    fn text(&self, complete: Option<&CompleteGeneration>) -> String {
        let gauges = [
            (
                "current_timestamp_seconds",
                "The standby can serve all that was acknowledged before this time.",
                complete.map_or(0, |complete| self.current_at(complete) / 1_000_000),
            ),
            (
                "checked_timestamp_seconds",
                "When the standby last had the latest generation.",
                self.checked_at / 1_000_000,
            ),
            (
                "final",
                "1 if the standby has a final generation.",
                complete.is_some_and(CompleteGeneration::is_final).into(),
            ),
        ];
        let lines = gauges.map(|(name, help, value)| {
            let name = format!("biplane_standby_{name}");
            format!("# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}\n")
        });
        lines.concat()
    }
}
