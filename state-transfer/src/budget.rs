//! How many groups of a plane may pull at once.
//!
//! A group that only asks what a peer would offer takes no slot. It needs one when it goes on to
//! pull the offer.
//!
//! Pulls are counted anew in every tick from what the pullers report, so a group that is closed in
//! the middle of a transfer can not leak its slot.

/// The ceiling shared by the pullers of a plane.
#[derive(Clone, Debug)]
pub struct PullBudget {
    pulls_max: u32,
    live: u32,
    live_reported: u32,
    started: u32,
    tick: u64,
}

/// The tick in which a transfer got its slot. Its start counts for that tick.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Since(u64);

impl PullBudget {
    /// At most `pulls_max` transfers at once, at least one.
    #[must_use]
    pub fn new(pulls_max: u32) -> Self {
        Self {
            pulls_max: pulls_max.max(1),
            live: 0,
            live_reported: 0,
            started: 0,
            tick: 0,
        }
    }

    /// No ceiling, for a plane of one group.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::new(u32::MAX)
    }

    /// Opens a tick. Called once, before the pullers of the plane are ticked.
    pub fn begin_tick(&mut self) {
        self.live = self.live_reported.saturating_add(self.started);
        self.live_reported = 0;
        self.started = 0;
        self.tick += 1;
    }

    /// Transfers under way, as far as known.
    #[must_use]
    pub fn live(&self) -> u32 {
        self.live.saturating_add(self.started)
    }

    /// Takes a slot for a transfer, if one is free.
    pub(crate) fn try_start(&mut self) -> Option<Since> {
        (self.live() < self.pulls_max).then(|| {
            self.started += 1;
            Since(self.tick)
        })
    }

    /// Counts a transfer that is running at the end of its tick.
    pub(crate) fn record_live(&mut self, since: Since) {
        if since.0 != self.tick {
            self.live_reported = self.live_reported.saturating_add(1);
        }
    }
}

impl Default for PullBudget {
    fn default() -> Self {
        Self::new(crate::limits::PULLS_MAX_DEFAULT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ceiling_counts_live_and_started_pulls() {
        let mut budget = PullBudget::new(2);
        budget.begin_tick();
        let first = budget.try_start().unwrap();
        let second = budget.try_start().unwrap();
        assert!(budget.try_start().is_none());
        budget.record_live(first);
        budget.begin_tick();
        assert_eq!(budget.live(), 2, "whether or not it has had its tick");
        budget.record_live(first);
        budget.record_live(second);
        budget.begin_tick();
        assert!(budget.try_start().is_none());
        budget.record_live(first);
        budget.begin_tick();
        assert!(budget.try_start().is_some(), "one ended");
    }
}
