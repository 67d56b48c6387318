//! Keeps the backups of a node that compresses from using up the space that compression needs.
//!
//! Such a node keeps free *room* in which to write a compressed segment, or the shorter copy of a
//! prepare log. Once that room is gone, neither can free any space, and the disk stays full. A
//! primary protects the room by refusing sends. A backup can only drop their prepares, and fetch
//! them later.
//!
//! Dropping all of them would stall a partition whose backups are both full, including the purge
//! or retention marker that would free them. So they pass at a low rate, which gives the host time
//! to find a sealed segment long before the room is used up.

use biplane_vsr::constants::ticks_from_secs;

/// Throttled prepares may take this share of the room at once, and again in each period.
const ROOM_SHARE_DIVISOR: u64 = 4;
/// A period lasts this many sync delays, because the host learns of a sealed segment only after
/// its sync.
const PERIOD_SYNC_DELAYS: u64 = 2;
/// The shortest period. A host may measure the free space only once a second.
const PERIOD_TICKS_MIN: u64 = ticks_from_secs(2);
const PERIOD_TICKS_MAX: u64 = ticks_from_secs(60);

/// What a plane knows about the disk at a tick. The byte counts are this plane's part.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SpaceAtTick {
    /// The free space for messages, which does not include the room.
    pub(crate) for_messages: u64,
    /// The space that accepted messages will take when they are flushed.
    pub(crate) unflushed: u64,
    /// The room for compression. With 0, only a busy compressor stops prepares.
    pub(crate) room: u64,
    pub(crate) is_compressor_busy: bool,
    pub(crate) sync_delay_ticks: u64,
}

/// A token bucket for the prepares of sends, which applies once the space for messages is used up.
#[derive(Debug, Default)]
pub(crate) struct BackupThrottle {
    /// The space for messages that no accepted prepare has claimed.
    unclaimed: u64,
    /// The bytes of the room that prepares have taken lately. Each tick forgives some.
    debt: u64,
    /// Prepares pass while the debt is below this.
    debt_max: u64,
}

impl BackupThrottle {
    pub(crate) fn on_tick(&mut self, space: SpaceAtTick) {
        let burst = space.room.div_ceil(ROOM_SHARE_DIVISOR);
        let period = (space.sync_delay_ticks.saturating_mul(PERIOD_SYNC_DELAYS))
            .clamp(PERIOD_TICKS_MIN, PERIOD_TICKS_MAX);
        self.unclaimed = space.for_messages.saturating_sub(space.unflushed);
        // With space for messages, the room is whole again.
        self.debt = if self.is_active() {
            self.debt.saturating_sub(burst.div_ceil(period))
        } else {
            0
        };
        self.debt_max = match burst {
            _ if space.is_compressor_busy => 0,
            0 => u64::MAX,
            _ => burst,
        };
    }

    /// Whether the space for messages is used up.
    pub(crate) fn is_active(&self) -> bool {
        self.unclaimed == 0
    }

    /// Returns whether a prepare that takes so many `bytes` of the disk may be accepted.
    pub(crate) fn try_take(&mut self, bytes: u64) -> bool {
        let is_allowed = !self.is_active() || self.debt < self.debt_max;
        if is_allowed {
            self.debt += bytes.saturating_sub(self.unclaimed);
            self.unclaimed = self.unclaimed.saturating_sub(bytes);
        }
        is_allowed
    }
}

/// Returns the disk space that messages take: with a prepare log, they are written twice.
pub(crate) fn space_for(message_bytes: u64, has_prepare_log: bool) -> u64 {
    message_bytes * (1 + u64::from(has_prepare_log))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: SpaceAtTick = SpaceAtTick {
        for_messages: 0,
        unflushed: 0,
        room: 40_000,
        is_compressor_busy: false,
        sync_delay_ticks: 500,
    };

    /// Returns the bytes that pass in so many ticks.
    fn taken(throttle: &mut BackupThrottle, space: SpaceAtTick, ticks: u64) -> u64 {
        let in_one_tick = |_| {
            throttle.on_tick(space);
            100 * (0..1_000).take_while(|_| throttle.try_take(100)).count() as u64
        };
        (0..ticks).map(in_one_tick).sum()
    }

    #[test]
    fn a_quarter_of_the_room_passes_at_once_and_another_in_each_period() {
        let mut throttle = BackupThrottle::default();
        assert_eq!(taken(&mut throttle, FULL, 1), 10_000);
        assert_eq!(taken(&mut throttle, FULL, 1_000), 10_000);
    }

    #[test]
    fn a_busy_compressor_leaves_only_the_space_that_unflushed_messages_do_not_need() {
        let space = SpaceAtTick {
            for_messages: 5_000,
            unflushed: 3_000,
            is_compressor_busy: true,
            ..FULL
        };
        assert_eq!(taken(&mut BackupThrottle::default(), space, 1), 2_000);
    }

    #[test]
    fn a_host_without_room_throttles_nothing() {
        let space = SpaceAtTick { room: 0, ..FULL };
        assert_eq!(taken(&mut BackupThrottle::default(), space, 1), 100_000);
    }
}
