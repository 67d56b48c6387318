//! Detects that prepares *saturate* a link, which means that they queue up for it, and estimates
//! the link's capacity (its `limit`) from what it carries then. Only a saturated link reveals its
//! capacity. The node compares the estimate with other links to find a faster path for its
//! prepares.

use biplane_vsr::constants::ticks_from_millis;

use super::{LinkLoad, TICKS_PER_SECOND};

/// The length of a window, which gives one sample of the throughput.
const WINDOW_TICKS: u64 = ticks_from_millis(200);
/// A window gives a sample if prepares were waiting in this many of its ticks.
const BACKED_UP_TICKS_MIN: u64 = WINDOW_TICKS / 4;
/// The estimate is the best of this many samples, so that one pause of the receiver does not lower
/// it.
const SAMPLES: usize = 3;
/// The estimate changes only when it is off by more than one part in this many.
const TOLERANCE: u64 = 4;
/// The number of windows without a queue after which a link is no longer saturated.
const IDLE_WINDOWS: u32 = 10;
/// Round trips that are all this much longer than the minimum reveal a queue outside the node's own
/// send queue, if the link also carries `HIDDEN_QUEUE_BYTES` of prepares in a window.
const HIDDEN_QUEUE_MICROS: u64 = 10_000;
const HIDDEN_QUEUE_BYTES: u64 = 32 << 10;

#[derive(Debug, Default)]
struct Window {
    ticks: u64,
    /// The ticks in which any frame waited.
    busy_ticks: u64,
    /// The ticks in which a prepare had waited for over a tick.
    backed_up_ticks: u64,
}

#[derive(Debug, Default)]
pub(super) struct Saturation {
    window: Window,
    /// The bytes that the link had carried when the window began, in all and of prepares.
    sent_bytes: u64,
    prepare_bytes: u64,
    /// Samples in bytes per second, the newest last.
    samples: Vec<u64>,
    idle_windows: u32,
    limit: Option<u64>,
}

impl Saturation {
    /// Records one tick. `load` has the link's running totals of bytes, and `backlog_ticks`, the
    /// wait of its oldest prepare. The last round trips took `excess_micros` longer than on the
    /// idle link.
    pub(super) fn record(&mut self, load: &LinkLoad, excess_micros: u64) {
        self.window.ticks += 1;
        self.window.busy_ticks += u64::from(load.queued_bytes > 0);
        self.window.backed_up_ticks += u64::from(load.backlog_ticks > 1);
        if self.window.ticks < WINDOW_TICKS {
            return;
        }
        let window = std::mem::take(&mut self.window);
        let before = std::mem::replace(&mut self.sent_bytes, load.sent.bytes);
        let bytes = load.sent.bytes.saturating_sub(before);
        let prepare_bytes_before = std::mem::replace(&mut self.prepare_bytes, load.prepare_bytes);
        let prepare_bytes = load.prepare_bytes.saturating_sub(prepare_bytes_before);
        if window.backed_up_ticks >= BACKED_UP_TICKS_MIN {
            self.sample(bytes, window.busy_ticks);
        } else if excess_micros >= HIDDEN_QUEUE_MICROS
            && bytes.min(prepare_bytes) >= HIDDEN_QUEUE_BYTES
        {
            // Such a link is busy for half of the time at least.
            self.sample(bytes, WINDOW_TICKS / 2);
        } else if self.idle_windows < IDLE_WINDOWS {
            self.idle_windows += 1;
        } else {
            self.samples.clear();
            self.limit = None;
        }
    }

    fn sample(&mut self, bytes: u64, ticks: u64) {
        self.idle_windows = 0;
        // A link that carries nothing says nothing about its capacity.
        if bytes == 0 {
            return;
        }
        if self.samples.len() == SAMPLES {
            self.samples.remove(0);
        }
        self.samples.push(bytes * TICKS_PER_SECOND / ticks.max(1));
        let best = self.samples.iter().copied().max().unwrap_or(0);
        // Small changes are ignored, because each change causes a node report to every peer.
        let has_changed = self
            .limit
            .is_none_or(|limit| best.abs_diff(limit) > limit / TOLERANCE);
        if self.samples.len() == SAMPLES && has_changed {
            self.limit = Some(best);
        }
    }

    /// Returns the link's capacity in bytes per second, if it is saturated.
    pub(super) fn limit(&self) -> Option<u64> {
        self.limit
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.window.ticks < WINDOW_TICKS, "a full window is closed");
        assert!(self.samples.len() <= SAMPLES, "old samples are dropped");
        assert_eq!(
            self.limit.is_some(),
            self.samples.len() == SAMPLES,
            "the limit of a link rests on a full set of samples"
        );
    }
}
