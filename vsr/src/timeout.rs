//! The protocol timers of one replica, counted in ticks (chapter 03 section 5).
//!
//! Thousands of idle groups share one processor, so a tick must be cheap. Deadlines are absolute
//! ticks and the earliest is cached, so a tick on which nothing is due costs one comparison. An
//! expired timer stays expired on every later tick until it is restarted or stopped.

use crate::constants::BACKOFF_EXPONENT_MAX;
use crate::prng::Prng;

/// The timers of a replica, in the order in which a tick handles them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TimerName {
    /// A backup has received no heartbeat from the primary.
    HeartbeatTimeout,
    /// The replica retransmits `StartViewChange`.
    StartViewChange,
    /// The replica retransmits `DoViewChange`.
    DoViewChange,
    /// The primary retransmits unacknowledged prepares.
    RetransmitPrepares,
    /// The primary broadcasts the commit point, as its heartbeat.
    SendHeartbeat,
    /// The replica probes for the current view.
    Probe,
    /// The view change has timed out.
    ViewChangeTimeout,
}

impl TimerName {
    pub(crate) const ALL: [Self; 7] = [
        Self::HeartbeatTimeout,
        Self::StartViewChange,
        Self::DoViewChange,
        Self::RetransmitPrepares,
        Self::SendHeartbeat,
        Self::Probe,
        Self::ViewChangeTimeout,
    ];
}

/// The deadline of a stopped timer.
const NEVER: u64 = u64::MAX;

#[derive(Clone, Copy, Debug)]
struct Timer {
    interval: u32,
    deadline: u64,
    /// The number of backoffs or postponements since the timer started. No timer uses both.
    attempts: u16,
    /// The ticks that [`TimerSet::delay`] has added since the timer started.
    delayed: u16,
}

/// All timers of a replica, its tick counter, and the wall clock at the last tick. `repr(C)` keeps
/// the three fields that an idle tick touches next to each other.
#[derive(Clone, Debug)]
#[repr(C)]
pub(crate) struct TimerSet {
    now: u64,
    wall_micros: u64,
    /// No timer is due before this tick. It may be earlier than the first deadline, never later.
    wake: u64,
    timers: [Timer; TimerName::ALL.len()],
}

impl TimerSet {
    /// Creates stopped timers with these intervals in ticks, in the order of [`TimerName::ALL`].
    pub(crate) fn new(intervals: [u32; TimerName::ALL.len()]) -> Self {
        let timers = intervals.map(|interval| {
            assert!(interval > 0, "an interval is at least one tick");
            Timer {
                interval,
                deadline: NEVER,
                attempts: 0,
                delayed: 0,
            }
        });
        Self {
            now: 0,
            wall_micros: 0,
            wake: NEVER,
            timers,
        }
    }

    /// Advances by one tick. Returns whether any timer may be due.
    #[inline]
    pub(crate) fn tick(&mut self, wall_micros: u64) -> bool {
        self.now += 1;
        self.wall_micros = wall_micros;
        self.now >= self.wake
    }

    /// Returns the wall clock time that the caller last reported.
    pub(crate) fn wall_micros(&self) -> u64 {
        self.wall_micros
    }

    pub(crate) fn set_wall_micros(&mut self, wall_micros: u64) {
        self.wall_micros = wall_micros;
    }

    /// Returns the number of ticks until one may have an effect; at least one.
    pub(crate) fn ticks_to_wake(&self) -> u64 {
        self.wake.saturating_sub(self.now).max(1)
    }

    /// Advances by `count` ticks, none of which may have an effect.
    pub(crate) fn skip(&mut self, count: u64) {
        assert!(count < self.ticks_to_wake(), "a skipped tick has no effect");
        self.now += count;
    }

    /// Returns the number of ticks so far.
    pub(crate) fn now(&self) -> u64 {
        self.now
    }

    /// Makes sure that the replica runs at tick `at` or earlier.
    pub(crate) fn wake_at(&mut self, at: u64) {
        self.wake = self.wake.min(at);
    }

    /// Sets the next wake-up to the earliest deadline. Call it after handling the expired timers.
    pub(crate) fn recompute_wake(&mut self) {
        self.wake = self
            .timers
            .iter()
            .map(|timer| timer.deadline)
            .min()
            .unwrap_or(NEVER);
    }

    /// Starts the timer for its full interval, and resets its backoff.
    pub(crate) fn start(&mut self, name: TimerName) {
        let deadline = self.now + u64::from(self.timer(name).interval);
        let timer = self.timer_mut(name);
        timer.deadline = deadline;
        timer.attempts = 0;
        timer.delayed = 0;
        self.wake_at(deadline);
    }

    /// Like [`TimerSet::start`], but uses `interval` this once.
    pub(crate) fn start_for(&mut self, name: TimerName, interval: u32) {
        self.start(name);
        let deadline = self.now + u64::from(interval);
        self.timer_mut(name).deadline = deadline;
        self.wake_at(deadline);
    }

    /// Moves the deadline of a running timer to a tick within the next interval, chosen by `seed`,
    /// so that the timers of many groups do not expire together.
    pub(crate) fn stagger(&mut self, name: TimerName, seed: u64) {
        if self.is_running(name) {
            let deadline = self.now + 1 + seed % u64::from(self.timer(name).interval);
            self.timer_mut(name).deadline = deadline;
            self.wake_at(deadline);
        }
    }

    /// Whether the timer will be expired after the next tick.
    pub(crate) fn is_due_next(&self, name: TimerName) -> bool {
        self.timer(name).deadline <= self.now + 1
    }

    /// Makes a running timer expire within its normal interval.
    pub(crate) fn shorten(&mut self, name: TimerName) {
        self.shorten_to(name, self.timer(name).interval);
    }

    /// Makes a running timer expire within `ticks`.
    pub(crate) fn shorten_to(&mut self, name: TimerName, ticks: u32) {
        if self.is_running(name) && self.timer(name).deadline > self.now + u64::from(ticks) {
            self.start_for(name, ticks);
        }
    }

    /// Adds `ticks` to a timer that would expire on the next tick, at most once after each start.
    pub(crate) fn postpone(&mut self, name: TimerName, ticks: u64) {
        if self.is_due_next(name) && self.timer(name).attempts == 0 {
            let timer = self.timer_mut(name);
            timer.deadline += ticks;
            timer.attempts = 1;
        }
    }

    /// Makes a postponed timer expire within `ticks`. Other timers are not changed.
    pub(crate) fn shorten_postponement(&mut self, name: TimerName, ticks: u64) {
        if self.is_running(name) && self.timer(name).attempts > 0 {
            let deadline = self.timer(name).deadline.min(self.now + ticks);
            self.timer_mut(name).deadline = deadline;
            self.wake_at(deadline);
        }
    }

    /// Restarts a running timer for `ticks`, unless it has more time left and is not postponed.
    pub(crate) fn extend_to(&mut self, name: TimerName, ticks: u32) {
        let timer = self.timer(name);
        let is_short = timer.attempts > 0 || timer.deadline < self.now + u64::from(ticks);
        if self.is_running(name) && is_short {
            self.start_for(name, ticks);
        }
    }

    /// Delays a timer that would expire on the next tick, because a link is congested. The delay is
    /// at most `ticks` in total since its start. Each call adds at most one interval, so that the
    /// caller checks again whether the delay is still needed.
    pub(crate) fn delay(&mut self, name: TimerName, ticks: u16) {
        if self.is_due_next(name) {
            let timer = self.timer_mut(name);
            let interval = u16::try_from(timer.interval).unwrap_or(u16::MAX);
            let step = ticks.saturating_sub(timer.delayed).min(interval);
            timer.deadline += u64::from(step);
            timer.delayed += step;
        }
    }

    /// Keeps a timer from expiring on the next tick.
    pub(crate) fn suppress_next_tick(&mut self, name: TimerName) {
        if self.is_due_next(name) {
            self.timer_mut(name).deadline = self.now + 2;
        }
    }

    /// Returns the ticks from the timer's start to the next tick. Returns `None` if the timer is
    /// stopped, has backed off or is postponed.
    pub(crate) fn elapsed(&self, name: TimerName) -> Option<u64> {
        let timer = self.timer(name);
        let is_first = self.is_running(name) && timer.attempts == 0;
        is_first.then(|| (self.now + 1 + u64::from(timer.interval)).saturating_sub(timer.deadline))
    }

    /// Returns the ticks since the timer expired.
    pub(crate) fn overdue(&self, name: TimerName) -> u64 {
        self.now.saturating_sub(self.timer(name).deadline)
    }

    /// Restarts the timer if it is running.
    pub(crate) fn reset(&mut self, name: TimerName) {
        if self.is_running(name) {
            self.start(name);
        }
    }

    pub(crate) fn stop(&mut self, name: TimerName) {
        self.timer_mut(name).deadline = NEVER;
    }

    /// Restarts the timer with exponential backoff: the interval doubles up to sixteen times its
    /// length. A random jitter of up to as much again keeps replicas from retransmitting in step.
    pub(crate) fn back_off(&mut self, name: TimerName, prng: &mut Prng) {
        let now = self.now;
        let timer = self.timer_mut(name);
        timer.attempts = timer.attempts.saturating_add(1);
        let base = u64::from(timer.interval) << u32::from(timer.attempts).min(BACKOFF_EXPONENT_MAX);
        let deadline = now + base + prng.up_to(base);
        timer.deadline = deadline;
        self.wake_at(deadline);
    }

    pub(crate) fn is_running(&self, name: TimerName) -> bool {
        self.timer(name).deadline != NEVER
    }

    pub(crate) fn is_expired(&self, name: TimerName) -> bool {
        self.timer(name).deadline <= self.now
    }

    fn timer(&self, name: TimerName) -> &Timer {
        &self.timers[name as usize]
    }

    fn timer_mut(&mut self, name: TimerName) -> &mut Timer {
        &mut self.timers[name as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticks_until_due(set: &mut TimerSet, name: TimerName) -> u64 {
        let before = set.now();
        while !set.is_expired(name) {
            set.tick(0);
        }
        set.now() - before
    }

    #[test]
    fn timer_expires_after_its_interval_and_stays_expired() {
        let mut set = TimerSet::new([3; 7]);
        set.start(TimerName::SendHeartbeat);
        assert!(!set.tick(0) && !set.tick(0));
        assert!(!set.is_expired(TimerName::SendHeartbeat));
        assert!(set.tick(0));
        for _ in 0..5 {
            assert!(set.is_expired(TimerName::SendHeartbeat));
            assert!(set.tick(0));
        }
        set.stop(TimerName::SendHeartbeat);
        set.recompute_wake();
        assert!(!set.is_expired(TimerName::SendHeartbeat));
        assert!(!set.tick(0));
    }

    #[test]
    fn reset_does_not_start_a_stopped_timer() {
        let mut set = TimerSet::new([2; 7]);
        set.reset(TimerName::HeartbeatTimeout);
        assert!(!set.is_running(TimerName::HeartbeatTimeout));
        set.start(TimerName::HeartbeatTimeout);
        set.tick(0);
        set.reset(TimerName::HeartbeatTimeout);
        assert_eq!(ticks_until_due(&mut set, TimerName::HeartbeatTimeout), 2);
    }

    /// This is test vector 17.15 of Apache Iggy's specification: with an interval of 25 ticks, each
    /// backoff waits between b and 2b ticks, with b = 50, 100, 200, 400.
    #[test]
    fn backoff_doubles_four_times_with_jitter() {
        let mut prng = Prng::new(3);
        for _ in 0..50 {
            let mut set = TimerSet::new([25; 7]);
            set.start(TimerName::RetransmitPrepares);
            assert_eq!(ticks_until_due(&mut set, TimerName::RetransmitPrepares), 25);
            for base in [50, 100, 200, 400, 400, 400] {
                set.back_off(TimerName::RetransmitPrepares, &mut prng);
                let waited = ticks_until_due(&mut set, TimerName::RetransmitPrepares);
                assert!(
                    (base..=2 * base).contains(&waited),
                    "{waited} for base {base}"
                );
            }
            set.start(TimerName::RetransmitPrepares);
            assert_eq!(ticks_until_due(&mut set, TimerName::RetransmitPrepares), 25);
        }
    }

    #[test]
    fn a_timer_that_is_staggered_comes_within_its_interval_at_any_tick() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..100 {
            let mut set = TimerSet::new([25; 7]);
            set.start(TimerName::Probe);
            set.wake_at(1);
            set.stagger(TimerName::Probe, seed);
            set.stagger(TimerName::SendHeartbeat, seed);
            assert!(!set.is_running(TimerName::SendHeartbeat));
            seen.insert(ticks_until_due(&mut set, TimerName::Probe));
        }
        assert_eq!(seen, (1..=25).collect());
    }

    #[test]
    fn wake_is_never_later_than_a_deadline() {
        let mut set = TimerSet::new([5, 9, 4, 7, 3, 8, 6]);
        for name in TimerName::ALL {
            set.start(name);
        }
        assert_eq!((1..=3).find(|_| set.tick(0)), Some(3));
        set.start(TimerName::SendHeartbeat);
        set.recompute_wake();
        assert!(set.tick(0), "the vote timer is due at tick 4");
        assert!(set.is_expired(TimerName::DoViewChange));
    }
}
