//! Logs and counts the messages that strict retention has deleted before a consumer read them.
//! Each node reports what it deletes from its own disk, so a failover hides nothing.

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::Skip;
use biplane_vsr::constants::ticks_from_secs;
use tracing::warn;

use super::blocked_retention::consumer_name;
use super::line_limit::LineLimit;
use super::planes::group_name;

/// The most log lines in one period. An abandoned group causes a skip in each partition, at every
/// pass of retention.
const LINES_MAX: u64 = 20;
const PERIOD_TICKS: u64 = ticks_from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Skips {
    /// The number of skipped messages since the start.
    pub(super) messages: u64,
    lines: LineLimit<LINES_MAX, PERIOD_TICKS>,
}

impl Skips {
    pub(super) fn on_tick(&mut self, tick: u64) {
        if self.lines.is_period_over(tick) {
            self.end_period();
        }
    }

    pub(super) fn record(&mut self, skip: &Skip, metadata: &MetadataPlane, tick: u64) {
        self.messages += skip.messages;
        if !self.lines.admit(tick) {
            return;
        }
        let found = metadata.state().streams().partition(skip.group);
        let consumer = consumer_name(found.map(|(topic, _)| topic), skip.key);
        warn!(
            group = %skip.group,
            name = ?group_name(metadata, skip.group),
            messages = skip.messages,
            offsets = ?skip.offsets,
            "strict retention has deleted messages that {consumer} had not read"
        );
    }

    /// Ends the period, and logs the number of skips whose lines were suppressed.
    pub(super) fn end_period(&mut self) {
        let more = self.lines.end_period();
        if more > 0 {
            warn!(
                more,
                "strict retention has deleted unread messages more often than it has logged"
            );
        }
    }
}
