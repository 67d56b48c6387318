//! Estimates how many files the disk can sync in a second. The node limits its unsynced data by
//! this rate, so that it can sync everything in time when it stops.
//!
//! Any measurement is only a lower bound, because the node may have asked for less than the disk
//! can do. So the estimate is the best of the recent measurements under load, like the bottleneck
//! bandwidth in TCP's BBR congestion control. A node whose partitions defer their flushes seldom
//! puts its disk under load, so it detects a slower disk from the duration of single syncs.
//!
//! A *single* sync covers one file or folder, and a *shared* sync the whole file system.

use std::collections::VecDeque;

use biplane_vsr::constants::ticks_from_millis;

/// The length of one measurement.
const WINDOW_TICKS: u64 = ticks_from_millis(500);
/// The syncs per second that are assumed until the first measurement: those of a hard disk.
const ASSUMED_RATE: u64 = 50;
/// A disk counts as under load if, while it is busy, this many syncs are in flight on average.
const LOADED_SYNCS: u64 = 4;
/// Measurements under load are discarded once single syncs have become this many times slower.
const SLOWDOWN_MAX: u64 = 4;
/// The fewest files for which a measurement of shared syncs counts. With fewer, their fixed cost
/// hides the rate.
const SHARED_FILES_MIN: u64 = 256;
/// The factor by which shared syncs are assumed to be faster during a stop, when each covers many
/// more files than on a running node.
const SHARED_STOP_GAIN: u64 = 2;
/// The number of measurements of each kind that are kept.
const SAMPLES: usize = 3;

/// Running totals of the syncs that have succeeded or failed since the node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SyncTotals {
    /// The number of syncs of one file or folder.
    pub singles: u64,
    /// The sum of their durations.
    pub single_micros: u64,
    /// The time during which at least one of them was in flight.
    pub busy_micros: u64,
    /// The number of files that shared syncs (syncs of the whole file system) have made durable.
    pub shared_files: u64,
    /// The sum of the durations of those syncs.
    pub shared_micros: u64,
    /// Whether the driver still uses shared syncs.
    pub can_share: bool,
}

/// The latest measured rates, in files per second, newest first.
#[derive(Debug, Default)]
struct Samples(VecDeque<u64>);

impl Samples {
    fn add(&mut self, files: u64, micros: u64) {
        self.0.truncate(SAMPLES - 1);
        self.0.push_front(files * 1_000_000 / micros.max(1));
    }

    fn best(&self) -> Option<u64> {
        self.0.iter().copied().max()
    }

    /// Returns the median, or the lower rate if there are two.
    fn median(&self) -> Option<u64> {
        let mut rates = Vec::from(self.0.clone());
        rates.sort_unstable();
        rates.get(rates.len().checked_sub(1)? / 2).copied()
    }
}

/// The estimate of the disk's sync rate, and the measurements that it is based on.
#[derive(Debug)]
pub(super) struct SyncRate {
    per_second: u64,
    /// The totals at the start of the current measurement.
    before: SyncTotals,
    /// The latest totals from the driver.
    totals: SyncTotals,
    ticks: u64,
    /// The rates of single syncs while the disk was not under load (*light* load).
    light: Samples,
    /// The rates of single syncs under load.
    loaded: Samples,
    /// The rate under light load at the time of the last measurement under load.
    light_when_loaded: u64,
    /// The rates of shared syncs.
    shared: Samples,
}

impl Default for SyncRate {
    fn default() -> Self {
        Self {
            per_second: ASSUMED_RATE,
            before: SyncTotals::default(),
            totals: SyncTotals::default(),
            ticks: 0,
            light: Samples::default(),
            loaded: Samples::default(),
            light_when_loaded: 0,
            shared: Samples::default(),
        }
    }
}

impl SyncRate {
    pub(super) fn per_second(&self) -> u64 {
        self.per_second
    }

    pub(super) fn set_totals(&mut self, totals: SyncTotals) {
        self.totals = totals;
    }

    pub(super) fn on_tick(&mut self) {
        if self.ticks.is_multiple_of(WINDOW_TICKS) {
            self.measure();
            self.per_second = self.estimate();
        }
        self.ticks += 1;
    }

    /// Ends the current measurement, and adds its rates to the samples.
    fn measure(&mut self) {
        let (now, before) = (
            self.totals,
            std::mem::replace(&mut self.before, self.totals),
        );
        let growth = |of: fn(&SyncTotals) -> u64| of(&now).saturating_sub(of(&before));
        let shared_files = growth(|totals| totals.shared_files);
        if shared_files >= SHARED_FILES_MIN {
            let micros = growth(|totals| totals.shared_micros);
            self.shared.add(shared_files, micros);
        }
        let singles = growth(|totals| totals.singles);
        if singles == 0 {
            return;
        }
        let busy_micros = growth(|totals| totals.busy_micros).max(1);
        if growth(|totals| totals.single_micros) >= LOADED_SYNCS * busy_micros {
            self.loaded.add(singles, busy_micros);
            self.light_when_loaded = self.light.median().unwrap_or(0);
            return;
        }
        self.light.add(singles, busy_micros);
        // The disk has become much slower, so the rates measured under load are out of date.
        if self.light.median() < Some(self.light_when_loaded / SLOWDOWN_MAX) {
            self.loaded = Samples::default();
        }
    }

    /// Returns the files per second, or `u64::MAX` if shared syncs work and have too few
    /// measurements to set a limit.
    fn estimate(&self) -> u64 {
        // A sandbox may refuse the system call, so shared syncs count only once one has worked.
        if !self.totals.can_share || self.totals.shared_files == 0 {
            let measured = self.loaded.best().max(self.light.median());
            return measured.unwrap_or(ASSUMED_RATE);
        }
        // A shared sync also waits for the pages of other programs, so a single slow one proves
        // nothing.
        match self.shared.best() {
            Some(best) if self.shared.0.len() == SAMPLES => SHARED_STOP_GAIN * best,
            _ => u64::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl SyncRate {
        fn after(&mut self, windows: usize, add: impl Fn(&mut SyncTotals)) -> u64 {
            for _ in 0..windows {
                add(&mut self.totals);
                (0..WINDOW_TICKS).for_each(|_| self.on_tick());
            }
            self.per_second()
        }
    }

    /// Adds ten rounds of `at_once` concurrent syncs, each of which takes `micros`.
    fn syncs(at_once: u64, micros: u64) -> impl Fn(&mut SyncTotals) {
        move |totals| {
            totals.singles += 10 * at_once;
            totals.single_micros += 10 * at_once * micros;
            totals.busy_micros += 10 * micros;
        }
    }

    fn shared(files: u64, micros: u64) -> impl Fn(&mut SyncTotals) {
        move |totals| {
            totals.shared_files += files;
            totals.shared_micros += micros;
        }
    }

    #[test]
    fn the_rate_under_load_counts_until_single_syncs_become_much_slower() {
        let mut rate = SyncRate::default();
        assert_eq!(rate.after(2, |_| {}), ASSUMED_RATE);
        assert_eq!(rate.after(3, syncs(1, 1_000)), 1_000);
        assert_eq!(rate.after(1, syncs(16, 2_000)), 8_000);
        assert_eq!(rate.after(1, syncs(1, 50_000)), 8_000);
        assert_eq!(rate.after(9, syncs(1, 2_000)), 8_000);
        assert_eq!(rate.after(2, syncs(1, 10_000)), 100);
        assert_eq!(rate.after(1, syncs(30, 100_000)), 300);
        assert_eq!(rate.after(9, syncs(1, 10_000)), 300);
    }

    #[test]
    fn shared_syncs_count_while_they_work_and_limit_only_if_large_ones_stay_slow() {
        let mut rate = SyncRate::default();
        rate.totals.can_share = true;
        assert_eq!(rate.after(3, syncs(1, 10_000)), 100);
        assert_eq!(rate.after(9, shared(64, 250_000)), u64::MAX);
        assert_eq!(rate.after(2, shared(300, 1_000_000)), u64::MAX);
        assert_eq!(rate.after(1, shared(300, 1_000_000)), 600);
        rate.totals.can_share = false;
        assert_eq!(rate.after(1, |_| {}), 100);
    }
}
