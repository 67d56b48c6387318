//! Logs and counts the losses that the `replicated` policy permits.

use biplane_partition_plane::Loss;
use tracing::warn;

/// Lines in one period. A power cut can hit every partition at once.
const LINES_MAX: u64 = 50;
/// Length of a period in ticks.
const PERIOD_TICKS: u64 = 1000;

/// Losses since the start.
#[derive(Debug, Default)]
pub(super) struct Losses {
    pub(super) total: u64,
    /// Of the current period.
    recent: u64,
    /// Tick at which the period began.
    since: u64,
}

impl Losses {
    pub(super) fn on_tick(&mut self, tick: u64) {
        if tick >= self.since + PERIOD_TICKS {
            self.end_period();
        }
    }

    pub(super) fn note(&mut self, loss: &Loss, name: &str, tick: u64) {
        if self.recent == 0 {
            self.since = tick;
        }
        self.total += 1;
        self.recent += 1;
        if self.recent <= LINES_MAX {
            warn!(group = %loss.group, ?name, "messages may have been lost: {loss}");
        }
    }

    pub(super) fn note_old_copies(&mut self) {
        self.total += 1;
        warn!(
            "messages may have been lost: too many nodes lack their latest data, so the cluster \
             goes on from the newest copy"
        );
    }

    /// Logs how many losses had no line of their own.
    pub(super) fn end_period(&mut self) {
        let more = std::mem::take(&mut self.recent).saturating_sub(LINES_MAX);
        if more > 0 {
            warn!(more, "messages may have been lost in more partitions");
        }
    }
}
