//! Leadership transfer: moves the primary role of groups to the node that the host names, a limited
//! number of groups at a time.
//!
//! Only a group's primary acts. Groups are queued when the host names another node, and when they
//! elect this node, so nothing scans all groups on a tick. Unless the node is stopping, the primary
//! first asks its peers whether the successor could lead at once. A partition of a spread topic
//! goes to its preferred primary instead, while the host allows that.

use std::collections::{BTreeMap, BTreeSet};

use biplane_vsr::constants::ticks_from_millis;
use biplane_vsr::{Membership, PeerQuery, Quorums, ReplicaSet};
use biplane_wire::{GroupId, Op, ReplicaId, StateTransferTargetHeader};

use super::PartitionPlane;
use super::recovery_job::PendingCommand;
use crate::group::Group;
use crate::node::io::Outputs;

/// The maximum number of concurrent handovers. Their frames must fit the queues to the peers. The
/// other groups keep serving until their turn.
const WINDOW: usize = 512;
/// The lower maximum for groups with files when the move is not urgent ([`Lead::Gather`]), because
/// each handover refuses writes for a moment.
const GATHER_WINDOW: usize = 64;
/// The interval between the queries of one attempt, and the duration of the attempt.
const ASK_TICKS: u64 = ticks_from_millis(80);
const ATTEMPT_TICKS: u64 = 4 * ASK_TICKS;
/// Delays, counted in report intervals: before the retry of an attempt that found the successor not
/// ready, and between two handovers of one group to the same node. The latter doubles each time.
const RETRY_INTERVALS: u64 = 2;
const BACKOFF_INTERVALS: u64 = 5;
const BACKOFF_INTERVALS_MAX: u64 = 600;

/// Which node should lead the groups that this node leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lead {
    /// The groups stay where they are.
    #[default]
    Keep,
    /// The groups move to the given node, which may be this one. They move a few at a time, once no
    /// group waits for its turn under the limit on concurrent elections.
    Gather(ReplicaId),
    /// The groups move urgently, to the given peer or else to the next connected one.
    Leave(Option<ReplicaId>),
}

impl Lead {
    fn successor(self) -> Option<ReplicaId> {
        match self {
            Self::Keep => None,
            Self::Gather(node) => Some(node),
            Self::Leave(node) => node,
        }
    }
}

/// A query of the peers before a handover, to check that the successor can be elected at once.
#[derive(Debug)]
struct Attempt {
    query: PeerQuery,
    began: u64,
    /// The commit point and the end offset that the successor must have reached.
    commit: Op,
    extent: u64,
    /// The peers that would vote.
    ready: ReplicaSet,
}

/// The time for which a group that was handed over may not be handed over again.
#[derive(Clone, Copy, Debug)]
struct HandoverBackoff {
    until: u64,
    intervals: u64,
}

/// A group in the queue. Among those that are due on one tick, groups with files come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueuedHandover {
    due: u64,
    is_dormant: bool,
    group: GroupId,
}

/// The planned and the running handovers of a plane.
#[derive(Debug, Default)]
pub(super) struct Handovers {
    lead: Lead,
    /// Whether the host names the successor itself.
    is_lead_set_by_host: bool,
    pub(super) is_stopping: bool,
    /// Groups that have elected this node since the last tick.
    elected: Vec<GroupId>,
    queue: BTreeSet<QueuedHandover>,
    queued: BTreeSet<GroupId>,
    /// The running handovers. The value is `Some` while the peers are queried, and `None` once the
    /// replica hands over.
    running_handovers: BTreeMap<GroupId, Option<Attempt>>,
    /// The backoffs of handovers to the node `backoffs_for`.
    backoffs: BTreeMap<GroupId, HandoverBackoff>,
    backoffs_for: Option<ReplicaId>,
    /// The partitions of spread topics.
    spread: BTreeSet<GroupId>,
    /// The peers that may currently lead the spread partitions that prefer them.
    spread_peers: ReplicaSet,
}

impl Handovers {
    fn moves_groups(&self, own: ReplicaId) -> bool {
        let all_stay = self.lead == Lead::Gather(own) && self.spread.is_empty();
        self.lead != Lead::Keep && !all_stay && !self.is_stopping
    }

    pub(super) fn on_elected(&mut self, group: GroupId, own: ReplicaId) {
        if self.moves_groups(own) {
            self.elected.push(group);
        }
    }

    /// Drops the queue and the running queries. Handovers that have begun continue.
    fn forget_plans(&mut self) {
        self.queue.clear();
        self.queued.clear();
        self.running_handovers
            .retain(|_, attempt| attempt.is_none());
    }
}

impl PartitionPlane {
    /// Applies the host's choice of who should lead. With `None`, the plane decides itself, and
    /// gives up its groups only while its disk is full.
    pub(super) fn apply_host_lead(&mut self, lead: Option<Lead>) {
        self.handovers.is_lead_set_by_host = lead.is_some();
        if let Some(lead) = lead {
            self.change_lead(lead);
        }
    }

    pub(super) fn record_spread(&mut self, group: GroupId, is_spread: bool) {
        if is_spread {
            self.handovers.spread.insert(group)
        } else {
            self.handovers.spread.remove(&group)
        };
    }

    pub(super) fn change_spread_hosts(&mut self, spread_peers: ReplicaSet) {
        let handovers = &mut self.handovers;
        let is_new = std::mem::replace(&mut handovers.spread_peers, spread_peers) != spread_peers;
        if is_new && !handovers.spread.is_empty() && !handovers.is_stopping {
            self.plan_handovers();
        }
    }

    /// The *preferred primary* of a partition of a spread topic: the node that its topic and
    /// partition ids select. `None` for any other partition.
    pub fn preferred_primary(&self, group: GroupId) -> Option<ReplicaId> {
        let key = self.handovers.spread.get(&group)?.unpack()?;
        let count = u32::from(self.cx.identity.replica_count);
        Some(ReplicaId(((key.topic + key.partition) % count) as u8))
    }

    /// Returns the node that should lead a group. The server gathers the groups at the metadata
    /// primary. A node keeps the spread partitions that prefer it until it is leaving, so a
    /// metadata election moves none of them.
    fn successor(&self, group: GroupId) -> Option<ReplicaId> {
        let Handovers {
            lead,
            spread_peers,
            is_stopping,
            ..
        } = self.handovers;
        let gathers = matches!(lead, Lead::Gather(_)) && !is_stopping;
        let may_lead =
            |it: &ReplicaId| *it == self.cx.identity.replica || spread_peers.contains(*it);
        let preferred = self.preferred_primary(group);
        preferred
            .filter(|it| gathers && may_lead(it))
            .or(lead.successor())
            .filter(|node| {
                let running = self.running(group);
                !running.is_some_and(|it| it.excludes(*node, &self.cx))
            })
    }

    pub(super) fn change_disk_full(&mut self, is_full: bool) {
        self.cx.disk.is_full = is_full;
        if !self.handovers.is_lead_set_by_host {
            self.change_lead(if is_full {
                Lead::Leave(None)
            } else {
                Lead::Keep
            });
            self.begin_handovers();
        }
    }

    fn change_lead(&mut self, lead: Lead) {
        let handovers = &mut self.handovers;
        let earlier = std::mem::replace(&mut handovers.lead, lead);
        if earlier == lead || handovers.is_stopping {
            return;
        }
        let is_other_node = lead
            .successor()
            .is_some_and(|it| handovers.backoffs_for.replace(it) != Some(it));
        // Earlier handovers must not keep a group on a node that has just become unable to work.
        let begins_to_leave = matches!(lead, Lead::Leave(_)) && !matches!(earlier, Lead::Leave(_));
        if is_other_node || begins_to_leave {
            handovers.backoffs.clear();
        }
        self.plan_handovers();
    }

    fn plan_handovers(&mut self) {
        self.handovers.forget_plans();
        if self.handovers.moves_groups(self.cx.identity.replica) {
            for group in self.led_groups() {
                self.enqueue(group, 0);
            }
        }
    }

    /// Begins a graceful stop: the node hands over the groups that it leads, and leads no others.
    pub fn begin_stop(&mut self, out: &mut Outputs) {
        self.with_outputs(out, |plane| {
            plane.handovers.is_stopping = true;
            plane.cx.is_stopping = true;
            plane.handovers.forget_plans();
            plane.handovers.running_handovers.clear();
            plane.handovers.backoffs.clear();
            for group in plane.slots.keys().copied().collect::<Vec<_>>() {
                if plane.leads(group) {
                    plane.enqueue(group, 0)
                } else {
                    // A group that is still being read from disk gets the command once it runs.
                    plane.run_or_keep_command(group, PendingCommand::Stop)
                }
            }
            plane.begin_handovers();
        });
    }

    /// Like [`Self::begin_stop`], with a different successor than the last tick named.
    pub fn begin_stop_toward(&mut self, lead: Lead, out: &mut Outputs) {
        self.apply_host_lead(Some(lead));
        self.begin_stop(out);
    }

    /// Whether all groups can do without this node, after [`PartitionPlane::begin_stop`].
    pub fn is_handed_over(&self) -> bool {
        self.handovers.queue.is_empty() && self.handovers.running_handovers.is_empty()
    }

    fn leads(&self, group: GroupId) -> bool {
        self.replica(group).is_some_and(|it| it.leads())
    }

    pub(super) fn led_groups(&self) -> Vec<GroupId> {
        self.groups().filter(|it| self.leads(*it)).collect()
    }

    /// Queues a group that this node leads, for the tick `from` or the end of its backoff.
    fn enqueue(&mut self, group: GroupId, from: u64) {
        let is_dormant = self.running(group).is_some_and(Group::is_dormant);
        let is_new = self.leads(group) && !self.handovers.running_handovers.contains_key(&group);
        let belongs_here = self.successor(group) == Some(self.cx.identity.replica);
        let handovers = &mut self.handovers;
        if is_new && (handovers.is_stopping || !belongs_here) && handovers.queued.insert(group) {
            let due = handovers
                .backoffs
                .get(&group)
                .map_or(from, |it| it.until.max(from));
            handovers.queue.insert(QueuedHandover {
                due,
                is_dormant,
                group,
            });
        }
    }

    pub(super) fn tick_handovers(&mut self) {
        let now = self.cx.now;
        let report_interval = self.cx.timers.beat();
        let moves_groups = self.handovers.moves_groups(self.cx.identity.replica);
        let mut again: Vec<_> = self
            .handovers
            .elected
            .drain(..)
            .map(|it| (it, now))
            .collect();
        let mut under_way = std::mem::take(&mut self.handovers.running_handovers);
        under_way.retain(|group, attempt| {
            let goes_on = match attempt {
                Some(attempt) => self.ask_again(*group, attempt),
                None => self.replica(*group).is_some_and(|it| it.is_handing_over()),
            };
            again.extend((!goes_on).then_some((*group, now + RETRY_INTERVALS * report_interval)));
            goes_on
        });
        self.handovers.running_handovers = under_way;
        for (group, from) in again.into_iter().filter(|_| moves_groups) {
            self.enqueue(group, from);
        }
        let kept_ticks = BACKOFF_INTERVALS_MAX * report_interval;
        if now.is_multiple_of(kept_ticks) {
            self.handovers
                .backoffs
                .retain(|_, it| now < it.until + kept_ticks);
        }
        self.begin_handovers();
    }

    fn begin_handovers(&mut self) {
        let lead = self.handovers.lead;
        let is_urgent = self.handovers.is_stopping || matches!(lead, Lead::Leave(_));
        while let Some(&next) = self.handovers.queue.first()
            && next.due <= self.cx.now
            && (is_urgent || !self.cx.budgets.elections.has_queue())
        {
            let window = if is_urgent || next.is_dormant {
                WINDOW
            } else {
                GATHER_WINDOW
            };
            // The planes of a node share the limit.
            if self.handovers.running_handovers.len() >= window.div_ceil(self.cx.budgets.planes()) {
                return;
            }
            self.handovers.queue.pop_first();
            self.handovers.queued.remove(&next.group);
            if self.handovers.is_stopping || lead == Lead::Leave(None) {
                self.hand_over(next.group)
            } else {
                self.begin_attempt(next.group)
            }
        }
    }

    fn begin_attempt(&mut self, group: GroupId) {
        let Some(part) = self.running(group).map(Group::part) else {
            return;
        };
        let attempt = Attempt {
            // Answers to an earlier attempt must not count.
            query: PeerQuery::for_handover(self.cx.seed ^ self.cx.now << 40),
            began: self.cx.now,
            commit: part.replica.commit_min(),
            extent: biplane_vsr::Plane::extent(&part.state),
            ready: ReplicaSet::EMPTY,
        };
        if self.ask_again(group, &attempt) {
            self.handovers
                .running_handovers
                .insert(group, Some(attempt));
        }
    }

    /// Sends the attempt's query if it is due. Returns whether the attempt continues.
    fn ask_again(&mut self, group: GroupId, attempt: &Attempt) -> bool {
        let age = self.cx.now - attempt.began;
        let part = self
            .slots
            .get(&group)
            .and_then(|slot| Some(slot.running()?.part()));
        let Some(part) = part.filter(|part| part.replica.leads() && age < ATTEMPT_TICKS) else {
            return false;
        };
        let config = part.replica.config();
        if age.is_multiple_of(ASK_TICKS) {
            let request = attempt.query.request(config);
            // An Apache Iggy peer would mistake each query for a state transfer request.
            let peers = ReplicaSet::all(config.replica_count).without(config.replica);
            for peer in peers
                .minus(self.cx.peers.disconnected())
                .minus(self.cx.peers.older())
                .iter()
            {
                self.cx.send(&part.spec, peer, request.clone());
            }
        }
        true
    }

    /// Handles a frame if it answers the query of an attempt, and returns whether it did. The
    /// handover starts once the successor has caught up and a quorum would vote.
    pub(super) fn on_handover_answer(
        &mut self,
        group: GroupId,
        header: &StateTransferTargetHeader,
    ) -> bool {
        let from = header.frame.replica();
        let successor = self.successor(group);
        let running = self.slots.get(&group).and_then(|it| it.running());
        let attempt = self
            .handovers
            .running_handovers
            .get_mut(&group)
            .and_then(Option::as_mut);
        let Some((replica, attempt)) = running.map(|it| &it.part().replica).zip(attempt) else {
            return false;
        };
        let Some(peer_status) = attempt.query.read(replica.config(), header) else {
            return false;
        };
        let follows = peer_status.membership == Membership::Member
            && peer_status.is_normal
            && peer_status.view == replica.view();
        let is_caught_up =
            peer_status.commit_max >= attempt.commit && peer_status.extent >= Some(attempt.extent);
        if follows && (is_caught_up || successor != Some(from)) {
            attempt.ready.insert(from);
        }
        let quorum = Quorums::new(replica.config().replica_count).view_change;
        // Apache Iggy peers are not queried, and are assumed to vote. The 1 is this replica.
        let voters = attempt.ready.union(self.cx.peers.older()).len() + 1;
        if successor.is_some_and(|it| attempt.ready.contains(it)) && voters >= quorum {
            self.hand_over(group);
        }
        true
    }

    /// Makes the replica hand over. The handover `is_final` if the node is stopping: the replica
    /// then also skips its next turn as primary.
    pub(super) fn hand_over(&mut self, group: GroupId) {
        let is_final = self.handovers.is_stopping;
        let successor = self.successor(group);
        let handovers = &mut self.handovers;
        if !is_final {
            let doubled =
                |backoff: &HandoverBackoff| (2 * backoff.intervals).min(BACKOFF_INTERVALS_MAX);
            let intervals = handovers
                .backoffs
                .get(&group)
                .map_or(BACKOFF_INTERVALS, doubled);
            let until = self.cx.now + intervals * self.cx.timers.beat();
            handovers
                .backoffs
                .insert(group, HandoverBackoff { until, intervals });
        }
        self.call_group(group, |group, cx| group.hand_over(is_final, successor, cx));
        if !is_final || self.replica(group).is_some_and(|it| it.is_handing_over()) {
            self.handovers.running_handovers.insert(group, None);
        }
    }
}
