//! The *disk rule* detects a slow, hung or failing disk by one measure: the age of the oldest
//! acknowledged data that is not written, or not synced.
//!
//! When that age exceeds its bound, the node stops acknowledging from memory. So the
//! acknowledgements that a crash can lose span at most that bound, whatever the disk does. Under
//! overload, the producer throttle keeps the node away from the bounds.

use biplane_vsr::Timers;
use biplane_vsr::constants::{TICK_MICROS, ticks_from_millis};

use super::producer_throttle::{DiskGrant, ProducerThrottle};
use super::write_backlog::{Arrears, DiskPace};
use crate::config::limits::Limits;
use crate::config::options::RecoveryOptions;

/// The least bound on the age of unwritten data. A shorter one would withhold acknowledgements
/// during every flush.
const WRITE_TICKS_MIN: u64 = ticks_from_millis(50);

/// The least number of syncs in a group's sync round: its segment, `checkpoints` and
/// `segments.end`.
const ROUND_SYNCS: u64 = 3;
/// The number of groups that may wait for a sync round on any disk. The measured rate of a lightly
/// loaded disk is too low, and must not slow down a node with few partitions.
const UNSYNCED_GROUPS_MIN: u64 = 512;

/// The settings of the rule, in ticks.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    flush_delay: u64,
    sync_delay: u64,
    heartbeat_timeout: u64,
}

impl Bounds {
    /// Returns the bound on the age of unwritten data.
    fn of_writes(&self) -> u64 {
        self.flush_delay.max(WRITE_TICKS_MIN)
    }

    /// Returns the bound on the age of unsynced data.
    fn of_syncs(&self) -> u64 {
        self.of_writes() + self.sync_delay
    }
}

/// Decides from a node's write backlog ([`Arrears`]) whether its disk keeps up ([`DiskPace`]). A
/// plane that is alone on its node runs the rule itself. A host that
/// [coordinates](crate::Coordination::ByHost) several planes runs one for all of them.
#[derive(Debug)]
#[non_exhaustive]
pub struct DiskRule {
    bounds: Bounds,
    backlog: Arrears,
    throttle: ProducerThrottle,
    /// The ticks since the disk was last full. Time on a full disk does not count towards a stall,
    /// because that has its own cause and remedy.
    ticks_with_space: u64,
    /// The number of groups whose sync rounds the disk can finish within the bound on unsynced
    /// data.
    unsynced_groups_max: u64,
}

impl DiskRule {
    /// Returns the rule for planes with these settings. `options` are those with which a plane
    /// starts.
    pub fn new(limits: &Limits, timers: &Timers, options: &RecoveryOptions) -> Self {
        Self::within(Bounds {
            flush_delay: limits.flush_delay_ticks,
            sync_delay: options.sync_delay_ticks,
            heartbeat_timeout: timers.heartbeat.into(),
        })
    }

    fn within(bounds: Bounds) -> Self {
        Self {
            bounds,
            backlog: Arrears::default(),
            throttle: ProducerThrottle::default(),
            ticks_with_space: 0,
            unsynced_groups_max: u64::MAX,
        }
    }

    /// Sets the number of files that the disk syncs in a second.
    ///
    /// The disk then also counts as behind while more groups wait for a sync than it can serve in
    /// time. Otherwise one message to each of thousands of partitions would create minutes of work
    /// before the age of any data showed it. The [grant](Self::grant) then tells the groups to sync
    /// at once, so that producers do not wait for the sync delay beside an idle disk.
    pub fn set_sync_rate(&mut self, per_second: u64) {
        let bound_micros = self.bounds.of_syncs().saturating_mul(TICK_MICROS);
        let syncs = per_second.saturating_mul(bound_micros) / 1_000_000;
        self.unsynced_groups_max = (syncs / ROUND_SYNCS).max(UNSYNCED_GROUPS_MIN);
    }

    /// Returns whether the disk keeps up during the next tick, given the write backlog of all
    /// planes after the last tick.
    pub fn on_tick(&mut self, backlog: Arrears, is_disk_full: bool) -> DiskPace {
        self.throttle
            .on_tick(&self.backlog, &backlog, self.bounds.of_syncs());
        self.backlog = backlog;
        self.ticks_with_space = if is_disk_full {
            0
        } else {
            self.ticks_with_space + 1
        };
        self.pace()
    }

    /// Returns the bytes that producers may add during the same tick, for
    /// [`Conditions::disk_grant`](crate::Conditions::disk_grant).
    pub fn grant(&self) -> DiskGrant {
        DiskGrant {
            must_sync_all: self.has_too_many_groups(),
            ..self.throttle.grant()
        }
    }

    fn has_too_many_groups(&self) -> bool {
        self.backlog.unsynced_ticks > 0 && self.backlog.unsynced_groups > self.unsynced_groups_max
    }

    fn pace(&self) -> DiskPace {
        // Add one tick, because the result applies to the next tick.
        let overdue = Option::max(
            (self.backlog.unwritten_ticks + 1).checked_sub(self.bounds.of_writes()),
            (self.backlog.unsynced_ticks + 1).checked_sub(self.bounds.of_syncs()),
        );
        match overdue.map(|ticks| ticks.min(self.ticks_with_space)) {
            Some(ticks) if ticks >= self.bounds.heartbeat_timeout => DiskPace::Stalled,
            Some(_) => DiskPace::Behind,
            None if self.has_too_many_groups() => DiskPace::Behind,
            None => DiskPace::KeepsUp,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds {
        flush_delay: 20,
        sync_delay: 500,
        heartbeat_timeout: 300,
    };

    /// Returns the first ticks at which the disk is behind and stalled, while `grow` sets its
    /// backlog.
    fn first_behind_and_stalled(
        grow: impl Fn(&mut Arrears, u64),
        full_until: u64,
    ) -> [Option<u64>; 2] {
        let mut rule = DiskRule::within(BOUNDS);
        let mut backlog = Arrears::default();
        let paces: Vec<DiskPace> = (0..2_000)
            .map(|tick| {
                grow(&mut backlog, tick);
                rule.on_tick(backlog, tick < full_until);
                rule.pace()
            })
            .collect();
        [DiskPace::Behind, DiskPace::Stalled]
            .map(|pace| (0..).zip(&paces).find(|(_, then)| **then == pace))
            .map(|first| first.map(|(tick, _)| tick))
    }

    #[test]
    fn a_disk_is_behind_at_either_bound_and_stalled_a_heartbeat_timeout_later() {
        let unwritten = |backlog: &mut Arrears, tick| backlog.unwritten_ticks = tick;
        let unsynced = |backlog: &mut Arrears, tick| backlog.unsynced_ticks = tick;
        assert_eq!(
            first_behind_and_stalled(unwritten, 0),
            [Some(19), Some(319)]
        );
        assert_eq!(
            first_behind_and_stalled(unsynced, 0),
            [Some(519), Some(819)]
        );
        assert_eq!(
            first_behind_and_stalled(unwritten, 1_000),
            [Some(19), Some(1_299)]
        );
    }

    #[test]
    fn a_disk_is_behind_with_more_groups_than_it_syncs_in_time() {
        let pace = |rate, unsynced_groups| {
            let mut rule = DiskRule::within(BOUNDS);
            rule.set_sync_rate(rate);
            let backlog = Arrears {
                unsynced_ticks: 1,
                unsynced_groups,
                ..Arrears::default()
            };
            rule.on_tick(backlog, false)
        };
        for (rate, most) in [(1, 512), (3_000, 5_200)] {
            assert_eq!(pace(rate, most), DiskPace::KeepsUp);
            assert_eq!(pace(rate, most + 1), DiskPace::Behind);
        }
        assert_eq!(pace(u64::MAX, 1_000_000), DiskPace::KeepsUp);
    }
}
