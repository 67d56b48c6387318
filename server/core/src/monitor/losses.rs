//! Logs and counts possible losses of acknowledged messages. The `replicated` durability permits
//! them, because it acknowledges a message that a quorum has only in memory. Operators must learn
//! of each loss, but one event can cause thousands, so the log lines are rate-limited.

use biplane_partition_plane::Loss;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::GroupId;
use tracing::warn;

use super::line_limit::LineLimit;

/// The most log lines in one period. A power cut can affect every partition at once.
const LINES_MAX: u64 = 50;
/// The length of a period of the rate limit.
const PERIOD_TICKS: u64 = ticks_from_secs(10);

/// The count of losses since the start, and the state of the rate limit.
#[derive(Debug, Default)]
pub(super) struct Losses {
    pub(super) total: u64,
    lines: LineLimit<LINES_MAX, PERIOD_TICKS>,
}

impl Losses {
    pub(super) fn on_tick(&mut self, tick: u64) {
        if self.lines.is_period_over(tick) {
            self.end_period();
        }
    }

    /// Counts a loss in the partition with this name, and logs it unless the limit is reached.
    pub(super) fn record(&mut self, loss: &Loss, name: &str, tick: u64) {
        self.total += 1;
        if !self.lines.admit(tick) {
            return;
        }
        // The loss of a file that all partitions share carries the id of the metadata group,
        // although the metadata is not affected.
        if loss.group == GroupId::METADATA {
            warn!(group = "all", "messages may have been lost: {loss}");
        } else {
            warn!(group = %loss.group, ?name, "messages may have been lost: {loss}");
        }
    }

    /// Logs and counts a possible loss: the cluster continues from an old copy of its data.
    pub(super) fn record_old_copy_used(&mut self) {
        self.total += 1;
        warn!(
            "messages may have been lost: too many nodes lack their latest data, so the cluster \
             goes on from the newest copy"
        );
    }

    /// Ends the period, and logs the number of losses whose lines were suppressed.
    pub(super) fn end_period(&mut self) {
        let more = self.lines.end_period();
        if more > 0 {
            warn!(more, "messages may have been lost in more partitions");
        }
    }
}
