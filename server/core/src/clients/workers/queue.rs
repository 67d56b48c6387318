//! The workers of one consumer group that wait at this node, and what the node's replicas know of
//! the group's partitions. It decides which worker is offered which partition.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use biplane_partition_plane::{ConsumerKey, Prospect};
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::GroupId;

use crate::clients::leases::Leases;
use crate::clients::session::RequestInfo;
use crate::io::Account;

/// How long a partition is not offered again while nothing changes. Its primary may have leased it,
/// which no other node sees, or retention may have removed its unread messages.
const OFFER_TICKS: u64 = ticks_from_secs(1);
/// How long a fetch may outlast its wait while it is likely to find messages.
const GRACE_TICKS: u64 = ticks_from_secs(1);

/// The ids of a stream, a topic and a consumer group.
pub(super) type Address = (u32, u32, u32);

/// An unanswered fetch.
pub(super) struct Worker {
    pub(super) info: RequestInfo,
    pub(super) user: Account,
    /// The only partition that it takes, if another node has forwarded it.
    pub(super) only: Option<GroupId>,
    pub(super) secret: u128,
    pub(super) count: u32,
    pub(super) lease: Duration,
    /// The tick at which its wait ends.
    pub(super) deadline: u64,
}

#[derive(Default)]
pub(super) struct Partition {
    /// The last report of its watch.
    found: Option<Result<Prospect, u32>>,
    /// The tick before which it is not offered.
    pub(super) rests_until: u64,
}

impl Partition {
    /// Whether this node leads it, and its only unread messages are about to be committed.
    fn awaits_commit(&self) -> bool {
        matches!(self.found, Some(Ok(it))
            if it.led_view.is_some() && (it.end..it.pending_end).contains(&it.start))
    }
}

pub(super) struct Queue {
    /// The token of the watches.
    pub(super) watch: u64,
    pub(super) key: ConsumerKey,
    /// The user whose share of the memory the watches take.
    pub(super) payer: u32,
    /// Oldest first.
    pub(super) workers: VecDeque<Worker>,
    pub(super) partitions: BTreeMap<GroupId, Partition>,
    /// The partition that was offered last. The next one has its turn.
    pub(super) last_offered: Option<GroupId>,
    /// The last tick at which a worker was seen.
    pub(super) used_at: u64,
}

impl Queue {
    pub(super) fn record_report(&mut self, group: GroupId, found: Result<Prospect, u32>) {
        let Some(partition) = self.partitions.get_mut(&group) else {
            return;
        };
        // More messages behind a batch that another node has leased free nothing.
        let only_grew = matches!((partition.found, found), (Some(Ok(old)), Ok(new))
            if new.led_view.is_none() && old.start == new.start && old.start < old.pending_end);
        if !only_grew {
            partition.rests_until = 0;
        }
        partition.found = Some(found);
    }

    /// Removes the workers whose wait has ended, and returns them.
    pub(super) fn take_overdue(&mut self, now: u64) -> Vec<Worker> {
        // A watch is silent while its shard is busy.
        let is_informed = self.partitions.values().all(|it| it.found.is_some());
        let is_overdue = |worker: &Worker| {
            // Another node forwards a fetch as soon as it has a send's prepare.
            let named = worker.only.and_then(|it| self.partitions.get(&it));
            let may_find_more = !is_informed || named.is_some_and(Partition::awaits_commit);
            now >= worker.deadline + if may_find_more { GRACE_TICKS } else { 0 }
        };
        let mut overdue = Vec::new();
        while let Some(index) = self.workers.iter().position(is_overdue) {
            overdue.extend(self.workers.remove(index));
        }
        overdue
    }

    /// Takes the oldest worker for which a partition has unread messages. Also returns that
    /// partition, and whether this node leads it.
    pub(super) fn next_offer(
        &mut self,
        leases: &Leases,
        now: u64,
    ) -> Option<(Worker, GroupId, bool)> {
        self.workers.front()?;
        let after = self
            .partitions
            .iter()
            .filter(|(id, _)| Some(**id) > self.last_offered);
        let before = self
            .partitions
            .iter()
            .take_while(|(id, _)| Some(**id) <= self.last_offered);
        let (index, group, leads) = after.chain(before).find_map(|(&group, partition)| {
            let found = partition.found?.ok()?;
            let leads = found.led_view.is_some();
            // A backup may learn of a commit only with the next heartbeat, so it does not wait.
            let end = if leads { found.end } else { found.pending_end };
            let is_taken = || leases.is_taken((group, self.key));
            if found.start >= end || now < partition.rests_until || is_taken() {
                return None;
            }
            let fits = |it: &Worker| it.only.is_none_or(|only| only == group && leads);
            Some((self.workers.iter().position(fits)?, group, leads))
        })?;
        self.last_offered = Some(group);
        self.partitions.get_mut(&group)?.rests_until = now + OFFER_TICKS;
        Some((self.workers.remove(index)?, group, leads))
    }
}
