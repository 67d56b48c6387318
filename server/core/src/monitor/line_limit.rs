//! Limits how many log lines of one kind are written, since one event can affect every partition.

/// Allows `LINES_MAX` lines in a period of `PERIOD_TICKS`, which begins with its first line.
#[derive(Debug, Default)]
pub(super) struct LineLimit<const LINES_MAX: u64, const PERIOD_TICKS: u64> {
    /// The number of lines in the current period, including those that were suppressed.
    recent: u64,
    /// The tick at which the period began.
    since: u64,
}

impl<const LINES_MAX: u64, const PERIOD_TICKS: u64> LineLimit<LINES_MAX, PERIOD_TICKS> {
    /// Counts a line, and returns whether it may be written.
    pub(super) fn admit(&mut self, tick: u64) -> bool {
        if self.recent == 0 {
            self.since = tick;
        }
        self.recent += 1;
        self.recent <= LINES_MAX
    }

    pub(super) fn is_period_over(&self, tick: u64) -> bool {
        tick >= self.since + PERIOD_TICKS
    }

    /// Ends the period, and returns the number of lines that were suppressed in it.
    pub(super) fn end_period(&mut self) -> u64 {
        std::mem::take(&mut self.recent).saturating_sub(LINES_MAX)
    }
}
