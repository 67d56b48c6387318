//! Limits how many elections (view changes) run at once, with a window like that of TCP's
//! congestion control.
//!
//! A node has thousands of groups. They may all lose their primary at once, or all open after a
//! restart of the cluster. The nodes could not finish so many elections before their timers expire.
//! They would resend `DoViewChange` messages and begin new views, and no election would ever end.
//!
//! So elections are queued, and one begins when another has ended. A node thus begins no more
//! elections than the cluster completes. The window halves when elections last so long that
//! messages are resent, and grows by one for each election that ends sooner.
//!
//! The queue is ordered by group id, so the replicas of a group begin at about the same time on all
//! nodes. An election that cannot end, because too many replicas are down, stops counting after a
//! timeout. While a peer is disconnected, restarted groups may probe for their view for a long time
//! without an answer. Probes are cheap, so they then bypass the window and begin at a fixed rate.
//!
//! To *admit* a group here is to let it begin its election or its probe.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use biplane_vsr::Begins;
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_wire::GroupId;

/// The initial and largest window, and the smallest one, in elections for the whole node.
const WINDOW_MAX: usize = 512;
const WINDOW_MIN: usize = 64;
/// The time after which `DoViewChange` messages are about to be resent. An election that takes
/// longer is waiting for other elections, not for its own messages.
const SLOW_TICKS: u64 = ticks_from_millis(400);
/// The time after which an election no longer counts against the window.
const TIMEOUT_TICKS: u64 = ticks_from_secs(1);
/// The number of groups that may begin to probe in one tick while a peer is disconnected.
const PROBES_PER_TICK: u32 = 48;

/// The window of running elections, and the queue of groups that wait for it.
#[derive(Debug)]
pub(crate) struct ElectionLimit {
    /// The number of planes (shards) of the node. Each has an equal part of the limits.
    planes: usize,
    window: usize,
    /// The groups with a running election, each with the tick at which it began on this node.
    under_way: BTreeMap<GroupId, u64>,
    /// The elections in the order in which they began. An entry is outdated if `under_way` has
    /// another tick for its group, or none.
    begun: VecDeque<(u64, GroupId)>,
    /// The tick at which the window was last halved.
    narrowed_at: u64,
    queue: BTreeSet<GroupId>,
    /// The current tick.
    tick: u64,
    /// The probes that have bypassed the window in this tick.
    probes: u32,
}

impl ElectionLimit {
    /// Returns the limit for one of a node's `planes`.
    pub(crate) fn of(planes: usize) -> Self {
        Self {
            planes,
            window: WINDOW_MAX.div_ceil(planes),
            under_way: BTreeMap::new(),
            begun: VecDeque::new(),
            narrowed_at: 0,
            queue: BTreeSet::new(),
            tick: 0,
            probes: 0,
        }
    }

    /// Returns whether a group may begin an election or a probe now, and queues the group if not.
    pub(crate) fn admit(
        &mut self,
        group: GroupId,
        begins: Begins,
        has_all_peers: bool,
        now: u64,
    ) -> bool {
        let bypasses_window = begins == Begins::Question && !has_all_peers;
        let may_begin = if bypasses_window {
            (self.probes as usize) < (PROBES_PER_TICK as usize).div_ceil(self.planes)
        } else {
            self.under_way.len() < self.window
        };
        if !may_begin {
            self.queue.insert(group);
            return false;
        }
        self.queue.remove(&group);
        if bypasses_window {
            self.probes += 1;
        } else {
            self.under_way.insert(group, now);
            self.begun.push_back((now, group));
        }
        true
    }

    /// Records that the group has a primary, as far as this node knows.
    pub(crate) fn ended(&mut self, group: GroupId, now: u64) {
        self.queue.remove(&group);
        let began = self.under_way.remove(&group);
        if began.is_some_and(|began| now < began + SLOW_TICKS) {
            self.window = (self.window + 1).min(WINDOW_MAX.div_ceil(self.planes));
        }
    }

    pub(crate) fn has_queue(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether a group is queued.
    pub(crate) fn is_queued(&self, group: GroupId) -> bool {
        self.queue.contains(&group)
    }

    /// Forgets a group that is closed, or no longer needs an election.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.queue.remove(&group);
        self.under_way.remove(&group);
    }

    /// Begins a tick. Removes and returns the groups at the head of the queue for which there may
    /// be capacity. Each of them calls [`Self::admit`] again.
    pub(crate) fn next_queued(&mut self, now: u64) -> Vec<GroupId> {
        self.tick = now;
        self.probes = 0;
        self.expire_slow();
        if self.queue.is_empty() {
            return Vec::new();
        }
        let capacity = self.window.saturating_sub(self.under_way.len());
        let count = capacity.max(PROBES_PER_TICK as usize);
        let next: Vec<GroupId> = self.queue.iter().copied().take(count).collect();
        for group in &next {
            self.queue.remove(group);
        }
        next
    }

    /// Halves the window if an election is slow, and stops counting elections that have timed out.
    fn expire_slow(&mut self) {
        while let Some((began, group)) = self.begun.front().copied() {
            let is_over = self.under_way.get(&group) != Some(&began);
            if !is_over && self.tick < began + SLOW_TICKS {
                return;
            }
            if !is_over && self.tick >= self.narrowed_at + SLOW_TICKS {
                self.narrowed_at = self.tick;
                self.window = (self.window / 2).max(WINDOW_MIN.div_ceil(self.planes));
            }
            if !is_over && self.tick < began + TIMEOUT_TICKS {
                return;
            }
            self.begun.pop_front();
            if !is_over {
                self.under_way.remove(&group);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(id: usize) -> GroupId {
        GroupId::partition(1, 1, u32::try_from(id).expect("small")).expect("a small id")
    }

    /// Runs one tick, in which the queued groups ask again.
    fn tick(
        limit: &mut ElectionLimit,
        begins: Begins,
        has_all_peers: bool,
        now: u64,
    ) -> Vec<GroupId> {
        let next = limit.next_queued(now);
        let admitted = next.into_iter();
        admitted
            .filter(|group| limit.admit(*group, begins, has_all_peers, now))
            .collect()
    }

    #[test]
    fn the_next_begins_when_one_has_ended_and_in_the_order_of_ids() {
        let mut limit = ElectionLimit::of(1);
        let ids = (0..2000).rev();
        let begun = ids
            .filter(|id| limit.admit(group(*id), Begins::Election, true, 1))
            .count();
        assert_eq!(begun, WINDOW_MAX);
        assert!(tick(&mut limit, Begins::Election, true, 2).is_empty());
        for id in 1990..1995 {
            limit.ended(group(id), 2);
        }
        let next = tick(&mut limit, Begins::Election, true, 3);
        assert_eq!(next, (0..5).map(group).collect::<Vec<_>>());
    }

    #[test]
    fn slow_elections_close_the_window_and_quick_ones_open_it_again() {
        let mut limit = ElectionLimit::of(1);
        for id in 0..3000 {
            limit.admit(group(id), Begins::Election, true, 1);
        }
        for now in 2..=SLOW_TICKS {
            limit.next_queued(now);
        }
        assert_eq!(limit.window, WINDOW_MAX);
        // All elections are slow, but the window halves only once.
        assert!(tick(&mut limit, Begins::Election, true, 1 + SLOW_TICKS).is_empty());
        assert_eq!(limit.window, WINDOW_MAX / 2);
        (0..WINDOW_MAX).for_each(|id| limit.ended(group(id), 50));
        assert_eq!(limit.window, WINDOW_MAX / 2, "they were slow");
        let next = tick(&mut limit, Begins::Election, true, 51);
        assert_eq!(next.len(), WINDOW_MAX / 2);
        next.iter().for_each(|group| limit.ended(*group, 52));
        assert_eq!(limit.window, WINDOW_MAX);
    }

    #[test]
    fn an_election_that_cannot_end_does_not_keep_others_waiting() {
        let mut limit = ElectionLimit::of(1);
        for id in 0..1000 {
            limit.admit(group(id), Begins::Election, true, 1);
        }
        let mut begun = 0;
        for now in 2..=20 * TIMEOUT_TICKS {
            begun += tick(&mut limit, Begins::Election, true, now).len();
        }
        assert_eq!(begun, 1000 - WINDOW_MAX, "all of them had their turn");
        assert_eq!(limit.window, WINDOW_MIN);
        assert!(limit.begun.is_empty() && limit.under_way.is_empty());
    }

    #[test]
    fn probes_that_may_stay_unanswered_begin_at_a_fixed_rate() {
        let mut limit = ElectionLimit::of(1);
        limit.next_queued(1);
        let begun = (0..1000)
            .filter(|id| limit.admit(group(*id), Begins::Question, false, 1))
            .count();
        assert_eq!(begun, PROBES_PER_TICK as usize);
        let next = tick(&mut limit, Begins::Question, false, 2);
        assert_eq!(next.len(), PROBES_PER_TICK as usize);
        assert!(limit.under_way.is_empty());
    }

    #[test]
    fn a_group_that_is_gone_or_has_a_primary_leaves_queue_and_window() {
        let mut limit = ElectionLimit::of(1);
        for id in 0..WINDOW_MAX + 3 {
            limit.admit(group(id), Begins::Election, true, 1);
        }
        limit.forget(group(WINDOW_MAX));
        limit.ended(group(WINDOW_MAX + 1), 1);
        limit.forget(group(0));
        limit.forget(group(1));
        let next = tick(&mut limit, Begins::Election, true, 2);
        assert_eq!(next, [group(WINDOW_MAX + 2)]);
    }
}
