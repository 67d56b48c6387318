//! Keeps the view numbers that 0.12 clients see in partition routes from going backwards. A route
//! is the reply that tells a client the view and the primary of a partition.
//!
//! For as long as it runs, such a client ignores a route with a lower view than it has seen. But a
//! restore or a forced change of primary lowers the views of a partition. So a route adds the time
//! of the last metadata op, in seconds, to its view. That time is the same on all nodes, and soon
//! grows by more than the view has dropped.

use biplane_wire::View;

const SECOND_MICROS: u64 = 1_000_000;
/// If the last metadata op is this old, a request for a route makes the node ask for a new op, so
/// that the time advances.
const RENEWAL_MICROS: u64 = 10 * SECOND_MICROS;
/// The cap on the added time, in the year 2089. Even with a wrong clock, the `u32` must have space
/// left for elections to raise the view.
const SECONDS_MAX: u32 = 7 << 29;

/// The time, in seconds since the Unix epoch, that this node adds to the view in every route.
#[derive(Debug, Default)]
pub(crate) struct RouteViews {
    seconds: u32,
}

impl RouteViews {
    /// Moves the added time forward. The core does not call it while a peer runs Apache Iggy,
    /// because clients would then refuse that peer's routes.
    pub(crate) fn advance(&mut self, applied_micros: u64) {
        let seconds = u32::try_from(applied_micros / SECOND_MICROS).unwrap_or(u32::MAX);
        self.seconds = self.seconds.max(seconds.min(SECONDS_MAX));
    }

    /// Returns the number that clients see for `view`.
    pub(super) fn advertised(&self, view: View) -> u32 {
        view.0.saturating_add(self.seconds)
    }

    /// Whether the last metadata op is so old that a client may have seen a higher number than a
    /// route would now give it.
    pub(super) fn is_stale(applied_micros: u64, now_micros: u64) -> bool {
        now_micros.saturating_sub(applied_micros) >= RENEWAL_MICROS
    }

    pub(super) fn check_invariants(&self, applied_micros: u64) {
        assert!(
            self.seconds <= SECONDS_MAX,
            "routes leave room for elections"
        );
        assert!(
            u64::from(self.seconds) <= applied_micros / SECOND_MICROS,
            "routes add only time that the log has reached"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_time_overtakes_a_lowered_view_and_a_wrong_clock_hides_no_election() {
        let mut views = RouteViews::default();
        views.advance(1_000 * SECOND_MICROS);
        let seen = views.advertised(View(30));
        views.advance(0);
        assert_eq!(views.advertised(View(30)), seen);
        views.advance(1_031 * SECOND_MICROS);
        assert!(views.advertised(View(0)) > seen);
        views.advance(u64::MAX);
        assert!(views.advertised(View(100_000_001)) > views.advertised(View(100_000_000)));
    }
}
