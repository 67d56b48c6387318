//! Logs and counts the losses that the `replicated` policy permits.

use tracing::warn;

use super::Node;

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

impl Node {
    /// Takes the losses that the partition plane has found.
    pub(super) fn note_losses(&mut self) {
        if self.tick >= self.losses.since + PERIOD_TICKS {
            self.losses.end_period();
        }
        for loss in self.partitions.take_losses() {
            if self.losses.recent == 0 {
                self.losses.since = self.tick;
            }
            self.losses.total += 1;
            self.losses.recent += 1;
            if self.losses.recent <= LINES_MAX {
                let name = self.group_name(loss.group);
                warn!(group = %loss.group, ?name, "messages may have been lost: {loss}");
            }
        }
    }
}

impl Losses {
    /// Logs how many losses had no line of their own.
    pub(super) fn end_period(&mut self) {
        let more = std::mem::take(&mut self.recent).saturating_sub(LINES_MAX);
        if more > 0 {
            warn!(more, "messages may have been lost in more partitions");
        }
    }
}
