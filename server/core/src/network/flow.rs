//! Measures one direction of a link, the connection to a peer: its throughput, and whether one long
//! frame blocks all others. Heartbeats wait behind such a frame, so their absence must not start an
//! election.

use super::{Moved, TICKS_PER_SECOND};

/// The period over which the throughput is measured.
const RATE_TICKS: u64 = TICKS_PER_SECOND;
/// A frame is long once it has taken the heartbeat timeout divided by this. Shorter frames delay no
/// heartbeat enough to matter. If they excused missing heartbeats, a primary that is stuck would
/// not be replaced as long as its link had other traffic.
const LONG_PER_TIMEOUT: u64 = 4;
/// The heartbeats that waited behind a long frame get the timeout divided by this to arrive.
const GRACE_PER_TIMEOUT: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct Flow {
    /// The total bytes and whole frames that this direction has carried.
    moved: Moved,
    /// The ticks since the last byte.
    idle_ticks: u64,
    /// The tick at which the frame in transit was first seen.
    frame_since: Option<u64>,
    /// The tick until which the link counts as *occupied*, that is, blocked by a long frame.
    occupied_until: u64,
    /// The tick and the byte count at which the current measuring period began.
    period_start: Option<(u64, u64)>,
    per_second: u64,
}

impl Flow {
    pub(super) fn record(&mut self, moved: Moved, heartbeat_timeout: u64, now: u64) {
        let before = std::mem::replace(&mut self.moved, moved);
        self.idle_ticks = if moved == before {
            self.idle_ticks + 1
        } else {
            0
        };
        if moved.frames != before.frames {
            self.frame_since = None;
            let grace = heartbeat_timeout / GRACE_PER_TIMEOUT;
            self.occupied_until = self.occupied_until.min(now + grace);
        } else if moved.bytes != before.bytes {
            let since = *self.frame_since.get_or_insert(now);
            if now - since >= heartbeat_timeout / LONG_PER_TIMEOUT {
                self.occupied_until = now + heartbeat_timeout;
            }
        }
        let (began, bytes) = *self.period_start.get_or_insert((now, moved.bytes));
        if now - began >= RATE_TICKS {
            self.per_second = moved.bytes.saturating_sub(bytes) * RATE_TICKS / (now - began);
            self.period_start = Some((now, moved.bytes));
        }
    }

    pub(super) fn is_occupied(&self, now: u64) -> bool {
        now < self.occupied_until
    }

    pub(super) fn idle_ticks(&self) -> u64 {
        self.idle_ticks
    }

    pub(super) fn per_second(&self) -> u64 {
        self.per_second
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: u64 = 500;

    /// Returns a flow of 1,000 bytes a tick, in frames that take `frame_ticks` each.
    fn after(ticks: u64, frame_ticks: u64) -> Flow {
        let mut flow = Flow::default();
        for now in 1..=ticks {
            flow.record(Moved::new(now * 1_000, now / frame_ticks), TIMEOUT, now);
        }
        flow
    }

    #[test]
    fn only_a_long_frame_occupies_a_link_and_only_for_a_timeout_after_its_last_byte() {
        assert!(!after(999, 100).is_occupied(999));
        let stuck = after(999, 2_000);
        assert!(stuck.is_occupied(998 + TIMEOUT) && !stuck.is_occupied(999 + TIMEOUT));
        let ended = after(2_000, 2_000);
        assert!(ended.is_occupied(2_049) && !ended.is_occupied(2_050));
        assert_eq!(ended.per_second(), 100_000);
    }
}
