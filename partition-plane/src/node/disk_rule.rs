//! One rule for slow, hung and failing disks: the age of the oldest acknowledged data that is not
//! written, or not synced.
//!
//! Past a bound the node acknowledges nothing from memory. So the first and the last
//! acknowledgement that a crash takes are no further apart than that bound, whatever the disk does.
//!
//! The page cache takes messages faster than any disk. By age alone, producers would hand it many
//! seconds of work at once and then wait as long, so unsynced bytes are bounded too.

use biplane_vsr::Timers;

use super::arrears::{Arrears, DiskPace};
use crate::config::limits::Limits;
use crate::config::options::RecoveryOptions;

/// A shorter bound would hold back acknowledgements for every flush.
const WRITE_TICKS_MIN: u64 = 5;
/// Bytes that may be unsynced while the disk's rate is unknown: what a cloud volume takes in time.
const UNSYNCED_BYTES_AT_FIRST: u64 = 512 << 20;
/// From so many unsynced bytes on the groups sync without a pause, so the disk shows its rate.
const LOADED_BYTES: u64 = 96 << 20;
/// Ticks of such a load over which the rate is averaged.
const RATE_TICKS: u64 = 1_000;

/// The settings of the rule, in ticks.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    flush_delay: u64,
    sync_delay: u64,
    heartbeat_timeout: u64,
}

/// What the disk has lately synced under load, and in how many ticks.
#[derive(Debug, Default)]
struct Rate {
    bytes: u64,
    ticks: u64,
    /// Ticks of load that no completed sync accounts for yet.
    open_ticks: u64,
}

impl Rate {
    fn on_tick(&mut self, before: &Arrears, now: &Arrears) {
        if before.unsynced_bytes < LOADED_BYTES {
            self.open_ticks = 0;
            return;
        }
        self.open_ticks += 1;
        let synced = now.synced_bytes - before.synced_bytes;
        if synced > 0 {
            self.bytes += synced;
            self.ticks += std::mem::take(&mut self.open_ticks);
        }
        if self.ticks > RATE_TICKS {
            self.bytes /= 2;
            self.ticks /= 2;
        }
    }

    /// The bytes that it syncs in so many ticks. What a few ticks show may be chance.
    fn bytes_in(&self, ticks: u64) -> u64 {
        match self.ticks < RATE_TICKS / 10 {
            true => UNSYNCED_BYTES_AT_FIRST,
            false => (self.bytes / self.ticks)
                .saturating_mul(ticks)
                .max(LOADED_BYTES),
        }
    }
}

/// Judges the disk of a node by its [`Arrears`]. Only a host that
/// [coordinates](crate::Coordination::ByHost) runs one itself.
#[derive(Debug)]
#[non_exhaustive]
pub struct DiskRule {
    bounds: Bounds,
    arrears: Arrears,
    rate: Rate,
    /// A full disk has a reason and a remedy of its own, so that time makes no stall.
    ticks_with_space: u64,
}

impl DiskRule {
    /// For planes with these settings.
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
            arrears: Arrears::default(),
            rate: Rate::default(),
            ticks_with_space: 0,
        }
    }

    /// The pace for the next tick, by the arrears of all planes after the last one.
    pub fn on_tick(&mut self, arrears: Arrears, is_disk_full: bool) -> DiskPace {
        self.rate.on_tick(&self.arrears, &arrears);
        self.arrears = arrears;
        self.ticks_with_space = match is_disk_full {
            true => 0,
            false => self.ticks_with_space + 1,
        };
        self.pace()
    }

    fn pace(&self) -> DiskPace {
        let write_bound = self.bounds.flush_delay.max(WRITE_TICKS_MIN);
        let sync_bound = write_bound + self.bounds.sync_delay;
        let overdue = Option::max(
            (self.arrears.unwritten_ticks + 1).checked_sub(write_bound),
            (self.arrears.unsynced_ticks + 1).checked_sub(sync_bound),
        );
        let bytes_max = self.rate.bytes_in(sync_bound / 4 * 3);
        match overdue.map(|ticks| ticks.min(self.ticks_with_space)) {
            Some(ticks) if ticks >= self.bounds.heartbeat_timeout => DiskPace::Stalled,
            Some(_) => DiskPace::Behind,
            None if self.arrears.unsynced_bytes > bytes_max => DiskPace::Behind,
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

    /// The first ticks at which the disk is behind and stalled, while `grow` says what it lacks.
    fn turns(grow: impl Fn(&mut Arrears, u64), full_until: u64) -> [Option<u64>; 2] {
        let mut rule = DiskRule::within(BOUNDS);
        let mut arrears = Arrears::default();
        let paces: Vec<DiskPace> = (0..2_000)
            .map(|tick| {
                grow(&mut arrears, tick);
                rule.on_tick(arrears, tick < full_until);
                rule.pace()
            })
            .collect();
        [DiskPace::Behind, DiskPace::Stalled]
            .map(|pace| (0..).zip(&paces).find(|(_, then)| **then == pace))
            .map(|first| first.map(|(tick, _)| tick))
    }

    #[test]
    fn a_disk_is_behind_at_either_bound_and_stalled_a_heartbeat_timeout_later() {
        let unwritten = |arrears: &mut Arrears, tick| arrears.unwritten_ticks = tick;
        let unsynced = |arrears: &mut Arrears, tick| arrears.unsynced_ticks = tick;
        assert_eq!(turns(unwritten, 0), [Some(19), Some(319)]);
        assert_eq!(turns(unsynced, 0), [Some(519), Some(819)]);
        assert_eq!(turns(unwritten, 1_000), [Some(19), Some(1_299)]);
    }

    /// Producers offer twice the rate of a disk that syncs all that it has whenever it is free.
    /// The share of that rate which they get, and the greatest age in the second half of a minute.
    fn under_overload(bytes_per_tick: u64) -> (f64, u64) {
        const TICKS: u64 = 6_000;
        let mut rule = DiskRule::within(BOUNDS);
        let mut arrears = Arrears::default();
        let mut waiting_since = None;
        let mut running: Option<(u64, u64, u64)> = None;
        let mut age_max = 0;
        for tick in 0..TICKS {
            if rule.pace() == DiskPace::KeepsUp {
                arrears.unsynced_bytes += 2 * bytes_per_tick;
                waiting_since.get_or_insert(tick);
            }
            if let Some((_, bytes, _)) = running.take_if(|(_, _, end)| *end <= tick) {
                arrears.unsynced_bytes -= bytes;
                arrears.synced_bytes += bytes;
            }
            if running.is_none() && arrears.unsynced_bytes >= LOADED_BYTES {
                let end = tick + arrears.unsynced_bytes / bytes_per_tick;
                running = waiting_since
                    .take()
                    .map(|since| (since, arrears.unsynced_bytes, end));
            }
            let oldest = running.map(|(since, ..)| since).or(waiting_since);
            arrears.unsynced_ticks = tick - oldest.unwrap_or(tick);
            if tick >= TICKS / 2 {
                age_max = age_max.max(arrears.unsynced_ticks);
            }
            rule.on_tick(arrears, false);
            assert_ne!(rule.pace(), DiskPace::Stalled);
        }
        let share = arrears.synced_bytes as f64 / (TICKS * bytes_per_tick) as f64;
        (share, age_max)
    }

    #[test]
    fn producers_are_held_to_the_rate_of_the_disk_within_the_bound() {
        for megabytes_per_second in [60, 125, 500, 2_000] {
            let (share, age) = under_overload(megabytes_per_second * 10_000);
            assert!(
                share > 0.85 && age < 520,
                "{megabytes_per_second}: {share}, {age}"
            );
        }
    }
}
