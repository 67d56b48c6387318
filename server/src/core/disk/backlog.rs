//! One rule for slow, hung and failing disks: the age of the oldest acknowledged data that is not
//! written, or not synced.
//!
//! Past a bound the node acknowledges nothing from memory. So the first and the last
//! acknowledgement that a crash takes are no further apart than that bound, whatever the disk does.
//!
//! The page cache takes messages faster than any disk. By age alone, producers would hand it many
//! seconds of work at once and then wait as long, so unsynced bytes are bounded too.

use biplane_journal::{DiskCompletion, DiskError, DiskErrorKind, DiskVerb};
use biplane_partition_plane::{Arrears, DiskPace};
use serde::Serialize;

use crate::core::Setup;

const TICK_MICROS: u64 = 10_000;
/// A shorter bound would hold back acknowledgements for every flush.
const WRITE_TICKS_MIN: u64 = 5;
/// Bytes that may be unsynced until the oldest has used half of its time, and from then on.
const EARLY_BYTES: u64 = 1 << 30;
const LATE_BYTES: u64 = 256 << 20;
/// More may be, up to what the disk has lately synced in so many seconds.
const UNSYNCED_SECONDS: u64 = 3;
/// Ticks over which that rate is averaged; one sync can take a few seconds.
const RATE_TICKS: u64 = 1_000;

/// The settings of the rule, in ticks.
#[derive(Debug, Clone, Copy)]
pub(in crate::core) struct Bounds {
    flush_delay: u64,
    sync_delay: u64,
    heartbeat_timeout: u64,
}

impl Bounds {
    pub(in crate::core) fn of(setup: &Setup) -> Self {
        Self {
            flush_delay: setup.partitions.limits.flush_delay_ticks,
            sync_delay: setup.partition_options.sync_delay_ticks,
            heartbeat_timeout: setup.partitions.timers.heartbeat.into(),
        }
    }
}

/// The disk as operators see it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct DiskReport {
    pub(crate) unwritten_micros: u64,
    pub(crate) unsynced_micros: u64,
    pub(crate) unsynced_bytes: u64,
    /// The time for which acknowledgements were held back since the start.
    pub(crate) behind_micros: u64,
}

#[derive(Debug)]
pub(in crate::core) struct Backlog {
    bounds: Bounds,
    arrears: Arrears,
    /// Bytes that were synced in about the last [`RATE_TICKS`].
    recently_synced: u64,
    /// A full disk has a reason and a remedy of its own, so that time makes no stall.
    ticks_with_space: u64,
    pace: DiskPace,
    behind_ticks: u64,
    /// The last write or sync that failed, and how many ticks ago.
    failure: Option<(DiskError, u64)>,
}

impl Backlog {
    pub(in crate::core) fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            arrears: Arrears::default(),
            recently_synced: 0,
            ticks_with_space: 0,
            pace: DiskPace::KeepsUp,
            behind_ticks: 0,
            failure: None,
        }
    }

    pub(in crate::core) fn pace(&self) -> DiskPace {
        self.pace
    }

    /// Why the oldest data is not on the disk, unless the disk only does not answer.
    pub(in crate::core) fn failure(&self) -> Option<&DiskError> {
        self.failure.as_ref().map(|(error, _)| error)
    }

    pub(in crate::core) fn note_completion(&mut self, done: &DiskCompletion) {
        if let Err(error) = &done.result
            && error.verb != DiskVerb::Read
            && error.kind != DiskErrorKind::NoSpace
        {
            self.failure = Some((error.clone(), 0));
        }
    }

    /// `arrears` are those of the tick before.
    pub(in crate::core) fn on_tick(&mut self, arrears: Arrears, is_disk_full: bool) {
        let synced = arrears.synced_bytes - self.arrears.synced_bytes;
        self.recently_synced = self.recently_synced - self.recently_synced / RATE_TICKS + synced;
        self.arrears = arrears;
        self.ticks_with_space = match is_disk_full {
            true => 0,
            false => self.ticks_with_space + 1,
        };
        self.failure.take_if(|(_, age)| {
            *age += 1;
            *age > arrears.unsynced_ticks + 1
        });
        self.pace = self.judge();
        self.behind_ticks += u64::from(self.pace != DiskPace::KeepsUp);
    }

    fn judge(&self) -> DiskPace {
        let write_bound = self.bounds.flush_delay.max(WRITE_TICKS_MIN);
        let sync_bound = write_bound + self.bounds.sync_delay;
        let overdue = Option::max(
            (self.arrears.unwritten_ticks + 1).checked_sub(write_bound),
            (self.arrears.unsynced_ticks + 1).checked_sub(sync_bound),
        );
        let per_second = self.recently_synced / (RATE_TICKS * TICK_MICROS / 1_000_000);
        let is_early = self.arrears.unsynced_ticks < sync_bound / 2;
        let bytes_min = if is_early { EARLY_BYTES } else { LATE_BYTES };
        let bytes_max = bytes_min.max(UNSYNCED_SECONDS * per_second);
        match overdue.map(|ticks| ticks.min(self.ticks_with_space)) {
            Some(ticks) if ticks >= self.bounds.heartbeat_timeout => DiskPace::Stalled,
            Some(_) => DiskPace::Behind,
            None if self.arrears.unsynced_bytes > bytes_max => DiskPace::Behind,
            None => DiskPace::KeepsUp,
        }
    }

    pub(in crate::core) fn report(&self) -> DiskReport {
        DiskReport {
            unwritten_micros: self.arrears.unwritten_ticks * TICK_MICROS,
            unsynced_micros: self.arrears.unsynced_ticks * TICK_MICROS,
            unsynced_bytes: self.arrears.unsynced_bytes,
            behind_micros: self.behind_ticks * TICK_MICROS,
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
        let mut backlog = Backlog::new(BOUNDS);
        let mut arrears = Arrears::default();
        let paces: Vec<DiskPace> = (0..2_000)
            .map(|tick| {
                grow(&mut arrears, tick);
                backlog.on_tick(arrears, tick < full_until);
                backlog.pace()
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

    #[test]
    fn more_bytes_may_be_unsynced_while_they_are_young_and_on_a_faster_disk() {
        let behind_at = |age: u64, bytes_per_tick: u64| {
            let grow = |arrears: &mut Arrears, tick| {
                arrears.unsynced_ticks = age;
                arrears.unsynced_bytes = tick << 20;
                arrears.synced_bytes = tick * bytes_per_tick;
            };
            turns(grow, 0)
        };
        assert_eq!(behind_at(259, 0), [Some(1_025), None]);
        assert_eq!(behind_at(260, 0), [Some(257), None]);
        assert_eq!(behind_at(260, 30 << 20), [None, None]);
    }
}
