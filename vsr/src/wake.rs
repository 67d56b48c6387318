//! A timer wheel that tells a host which of its many replicas need the current tick.
//!
//! A host of thousands of groups cannot visit each of them every 10 ms only to find that nothing is
//! due. So each group reports the next tick that it needs
//! ([`Replica::ticks_to_wake`](crate::Replica::ticks_to_wake)), and the host calls only those
//! groups. Before the next call it accounts for the ticks in between with
//! [`Replica::skip_ticks`](crate::Replica::skip_ticks).
//!
//! The wheel stores *keys*, such as group ids. It has one bucket (`SLOTS` in all) for each tick of
//! the near future, and an ordered map for later ticks. A tick on which nothing is due reads one
//! bucket, however many groups wait. There is no index by key, because with tens of thousands of
//! groups each lookup would be a cache miss. So an entry cannot be canceled: the wheel returns it
//! once, and the caller remembers each key's real deadline.
//!
//! - If a deadline moves later, as each heartbeat does on a backup, the caller does nothing. The
//!   key is returned at the old tick, and the caller schedules it again then.
//! - If a deadline moves earlier, the caller schedules the key again, and ignores it when it is
//!   returned at the old tick.

use std::collections::BTreeMap;

/// The number of ticks that the wheel covers. It exceeds every default timer interval, so the
/// ordered map is rarely used.
const SLOTS: u64 = 1024;

/// A timer wheel: keys, grouped by the tick for which they are scheduled.
#[derive(Clone, Debug)]
pub struct WakeWheel<K> {
    /// All keys scheduled up to this tick have been returned.
    now: u64,
    /// The keys for the next `SLOTS` ticks, indexed by the tick modulo `SLOTS`.
    near: Vec<Vec<K>>,
    /// The keys for later ticks.
    far: BTreeMap<u64, Vec<K>>,
}

impl<K: Copy + Ord> Default for WakeWheel<K> {
    fn default() -> Self {
        Self {
            now: 0,
            near: (0..SLOTS).map(|_| Vec::new()).collect(),
            far: BTreeMap::new(),
        }
    }
}

impl<K: Copy + Ord> WakeWheel<K> {
    /// Schedules `key` for tick `at`, or for the next tick if `at` has passed.
    pub fn set(&mut self, key: K, at: u64) {
        let at = at.max(self.now.saturating_add(1));
        if at - self.now < SLOTS {
            self.near[(at % SLOTS) as usize].push(key);
        } else {
            self.far.entry(at).or_default().push(key);
        }
    }

    /// Removes and returns the keys scheduled up to tick `now`, sorted and without duplicates.
    pub fn take(&mut self, now: u64) -> Vec<K> {
        let mut due = Vec::new();
        let from = self.now.saturating_add(1);
        if from > now {
            return due;
        }
        self.now = now;
        let last = now.min(from.saturating_add(SLOTS - 1));
        for tick in from..=last {
            due.append(&mut self.near[(tick % SLOTS) as usize]);
        }
        while let Some(first) = self.far.first_entry().filter(|first| *first.key() <= now) {
            due.extend(first.remove());
        }
        due.sort_unstable();
        due.dedup();
        due
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::Prng;

    #[test]
    fn keys_come_up_at_their_tick_once_and_in_order() {
        let mut wheel = WakeWheel::default();
        wheel.set(2, 5);
        wheel.set(1, 5);
        wheel.set(3, 9);
        wheel.set(3, 4);
        wheel.set(2, 5);
        assert!(wheel.take(3).is_empty());
        assert_eq!(wheel.take(5), [1, 2, 3]);
        assert_eq!(wheel.take(9), [3]);
        wheel.set(4, 2);
        assert_eq!(wheel.take(10), [4], "a tick that is over means the next");
        assert!(wheel.take(100_000).is_empty());
    }

    /// Compares the wheel with a simple model: an ordered set of deadlines.
    #[test]
    fn wheel_is_an_ordered_set_of_deadlines() {
        for seed in 1..=50 {
            let mut prng = Prng::new(seed);
            let mut wheel = WakeWheel::default();
            let mut model: BTreeSet<(u64, u64)> = BTreeSet::new();
            let mut now = 0;
            for _ in 0..3000 {
                let key = prng.up_to(20);
                if prng.up_to(9) < 7 {
                    let reach = [3, 60, 1030, 5000][prng.up_to(3) as usize];
                    let at = (now + prng.up_to(reach)).max(now + 1);
                    model.insert((at, key));
                    wheel.set(key, at);
                } else {
                    now += [1, 1, 1, 40, 3000][prng.up_to(4) as usize];
                    let due: BTreeSet<u64> = model
                        .iter()
                        .filter(|(at, _)| *at <= now)
                        .map(|(_, key)| *key)
                        .collect();
                    model.retain(|(at, _)| *at > now);
                    let due: Vec<u64> = due.into_iter().collect();
                    assert_eq!(wheel.take(now), due, "seed {seed} tick {now}");
                }
            }
        }
    }
}
