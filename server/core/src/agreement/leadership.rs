//! Decides which node should be the primary of this node's groups.
//!
//! Each group elects on its own, so failures would scatter the primaries over the nodes. To undo
//! that, all partitions move to the metadata primary. The metadata group is handed over only when
//! its node is leaving, or for a reset of root's password.
//!
//! A node is *leaving* while it is stopping, drained, out of disk space, stalled, or at odds with
//! its peers over the encryption key. It then chooses one successor for all its groups: the first
//! *fit* node, counting replica ids upwards from the metadata primary and wrapping around. A node
//! is fit if it is not leaving, its metadata replica has its data and a quorum, its partitions are
//! open, and its last disk or key fault is at least `UNFIT_INTERVALS` ago. A node that cannot work
//! does not wait for a fit one, and takes any peer that is not leaving. To be sure that the
//! successor is alive, the leaving node starts a *round*: it raises a number in its report, which
//! its peers *answer* at once by echoing it in theirs.

mod spread;

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::{Conditions, Lead};
use biplane_vsr::constants::ticks_from_millis;
use biplane_vsr::{Quorums, mutated};
use biplane_wire::{ReplicaId, View};

use self::spread::SpreadCandidates;
pub(super) use self::spread::front_warning;
use super::peers::{Peer, Peers};
use super::report::Condition;

/// The time within which a successor must echo a round.
const ANSWER_TICKS: u64 = ticks_from_millis(250);
/// The report intervals for which a metadata view must have lasted before partitions follow it.
const STABLE_VIEW_INTERVALS: u64 = 2;
/// The report intervals for which a node stays unfit after a fault. The time doubles with each new
/// fault within `RELAPSE_INTERVALS`, so that groups do not move back and forth.
const UNFIT_INTERVALS: u64 = 3;
const UNFIT_INTERVALS_MAX: u64 = 300;
const RELAPSE_INTERVALS: u64 = 600;
/// The report intervals between two attempts to hand the metadata group over.
const HANDOVER_PAUSE_INTERVALS: u64 = 5;

/// The reasons, besides a drain, for which a node gives up its primaries.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaveCauses {
    pub(super) is_stopping: bool,
    pub(super) is_disk_full: bool,
    pub(super) is_stalled: bool,
    /// Whether the cluster uses another encryption key, or this node may not use its new one yet.
    pub(super) has_key_mismatch: bool,
}

/// The node's last disk or key fault.
#[derive(Clone, Copy, Debug)]
struct Fault {
    /// The last tick at which the fault was present.
    last_tick: u64,
    /// The report intervals after that tick for which the node stays unfit.
    unfit_intervals: u64,
}

#[derive(Debug, Default)]
pub(super) struct Leadership {
    /// Whether an operator has told this node to lead nothing.
    pub(super) is_drained: bool,
    is_stopping: bool,
    is_leaving: bool,
    /// Whether the node is stopping or has a fault, so that any peer would serve its groups better.
    cannot_work: bool,
    /// Whether clients reach only the metadata primary, through `cluster.front`.
    pub(super) has_front: bool,
    fault: Option<Fault>,
    /// The metadata view in which the node has status Normal, and the tick at which that began.
    view: Option<(View, u64)>,
    /// The number of the last round.
    round: u64,
    /// The tick at which the last round began, until that round has a result.
    asking_since: Option<u64>,
    /// The tick at which a leaving node starts its next round.
    next_round: u64,
    /// The result of the last finished round.
    successor: Option<ReplicaId>,
    /// The first tick at which the metadata group may be handed over again.
    next_handover_at: u64,
    /// Where the partitions belong, as of the last update.
    lead: Lead,
    /// The peers that may be given partitions of spread topics.
    spread: SpreadCandidates,
}

impl Leadership {
    /// Decides where the groups belong, and writes this node's fitness into its condition.
    /// `has_opened` says whether its partitions have finished opening.
    pub(super) fn update(
        &mut self,
        causes: LeaveCauses,
        has_opened: bool,
        peers: &Peers,
        own: &mut Condition,
        metadata: &MetadataPlane,
        now: u64,
    ) {
        let interval = metadata.replica().config().timers.beat();
        self.lead = self.choose_lead(causes, peers, metadata, now);
        self.spread.update(peers, interval, now);
        own.is_leaving = self.is_leaving;
        own.round = self.round;
        own.settled_view = self.stable_view(interval, now);
        own.is_disk_full = causes.is_disk_full;
        let can_work = !self.is_leaving && metadata.unready().is_none() && has_opened;
        own.had_recent_fault = can_work && self.has_recent_fault(interval, now);
        own.is_fit = can_work && !own.had_recent_fault;
    }

    pub(super) fn lead(&self) -> Lead {
        self.lead
    }

    /// Tells the partition planes where their groups belong in this tick.
    pub(super) fn fill_conditions(&self, conditions: &mut Conditions) {
        conditions.lead = Some(self.lead);
        conditions.spread_hosts = self.spread.candidates();
    }

    fn has_recent_fault(&self, interval: u64, now: u64) -> bool {
        self.fault
            .is_some_and(|it| now < it.last_tick + it.unfit_intervals * interval)
    }

    /// Returns the metadata view, once it has lasted long enough for partitions to follow it.
    fn stable_view(&self, interval: u64, now: u64) -> Option<u32> {
        let stable = self
            .view
            .filter(|(_, since)| now >= since + STABLE_VIEW_INTERVALS * interval);
        stable.map(|(view, _)| view.0)
    }

    /// Returns the final choice of a stopping node, once its round has ended.
    pub(super) fn final_choice_when_stopping(&self) -> Option<Lead> {
        (self.is_stopping && self.asking_since.is_none()).then_some(Lead::Leave(self.successor))
    }

    /// Tracks the metadata view and the faults, and starts a round if one is due.
    fn record_causes(
        &mut self,
        causes: LeaveCauses,
        metadata: &MetadataPlane,
        interval: u64,
        now: u64,
    ) {
        let view = metadata.replica().is_normal().then(|| metadata.view());
        if self.view.map(|it| it.0) != view {
            self.view = view.map(|view| (view, now));
        }
        let has_fault = causes.is_disk_full || causes.is_stalled || causes.has_key_mismatch;
        if has_fault {
            let unfit_intervals = match self
                .fault
                .map(|it| (now - it.last_tick, it.unfit_intervals))
            {
                // The same fault continues.
                Some((0 | 1, intervals)) => intervals,
                Some((ago, intervals)) if ago < RELAPSE_INTERVALS * interval => {
                    (2 * intervals).min(UNFIT_INTERVALS_MAX)
                }
                _ => UNFIT_INTERVALS,
            };
            self.fault = Some(Fault {
                last_tick: now,
                unfit_intervals,
            });
        }
        self.cannot_work = has_fault || causes.is_stopping;
        self.is_leaving = self.cannot_work || self.is_drained;
        // A stopping node asks once. Any other leaving node asks again in every report interval.
        let begins_stop = causes.is_stopping && !std::mem::replace(&mut self.is_stopping, true);
        if !self.is_leaving {
            self.asking_since = None;
            self.successor = None;
            self.next_round = 0;
        } else if begins_stop || !self.is_stopping && now >= self.next_round {
            self.round += 1;
            self.asking_since = Some(now);
            self.next_round = now + interval.max(ANSWER_TICKS + 1);
        }
    }

    /// Ends the round when the best candidate has answered: fit ones come first, then those that
    /// can work, and then the order of replica ids decides. After the timeout, the best one among
    /// those that have answered wins.
    fn choose_successor(&mut self, peers: &Peers, primary: ReplicaId, now: u64) {
        let Some(since) = self.asking_since else {
            return;
        };
        let count = peers.settings().nodes;
        let rank = |peer: &Peer| {
            let it = peer.condition()?;
            let may_lead = it.is_fit || self.cannot_work && it.is_member && !it.is_leaving;
            let distance = (peer.id.0 + count - primary.0) % count;
            may_lead.then_some((!it.is_fit, !it.can_work(), distance))
        };
        let has_answered = |it: &&Peer| it.report.as_ref().is_some_and(|it| it.echo == self.round);
        let is_late = now >= since + ANSWER_TICKS;
        let candidates = peers
            .iter()
            .filter(|it| rank(it).is_some() && (!is_late || has_answered(it)));
        let best = candidates.min_by_key(|it| rank(it));
        if best.is_none_or(|it| has_answered(&it)) {
            self.successor = best.map(|it| it.id);
            self.asking_since = None;
        }
    }

    /// Returns where the partitions that this node leads belong.
    fn choose_lead(
        &mut self,
        causes: LeaveCauses,
        peers: &Peers,
        metadata: &MetadataPlane,
        now: u64,
    ) -> Lead {
        let config = metadata.replica().config();
        let interval = config.timers.beat();
        let primary = metadata.primary();
        self.record_causes(causes, metadata, interval, now);
        self.choose_successor(peers, primary, now);
        if self.is_stopping {
            return self.final_choice_when_stopping().unwrap_or_default();
        }
        // A node that may be unable to store a new view must not start an election that needs its
        // `DoViewChange`.
        let older = peers.matching(Peer::is_older);
        let voters = peers
            .with_condition(|it| it.is_member && !it.is_stalled)
            .union(older)
            .len();
        let is_needed = voters < Quorums::new(config.replica_count).view_change;
        if causes.is_stalled || causes.is_disk_full && is_needed {
            return Lead::Keep;
        }
        let stable = self
            .stable_view(interval, now)
            .filter(|_| !mutated!(GroupsStayApart));
        let is_primary_settled = |is_suitable: fn(Condition) -> bool| {
            let is_settled = |peer: Condition| is_suitable(peer) && peer.settled_view == stable;
            stable.is_some() && peers.with_condition(is_settled).contains(primary)
        };
        if self.is_leaving {
            return match self.successor {
                // While all disks are full, consumers must still reach the partitions, because
                // their offsets let retention free space.
                None if self.has_front
                    && peers.with_condition(|it| !it.is_leaving).is_empty()
                    && is_primary_settled(|it| it.is_disk_full && !it.is_stalled) =>
                {
                    Lead::Gather(primary)
                }
                // Without a successor the node keeps its groups, unless its only hope is an older
                // peer. That peer cannot report whether it is fit, but may be better than a full
                // disk.
                None if older.is_empty() || !peers.with_condition(|it| it.is_fit).is_empty() => {
                    Lead::Keep
                }
                successor => Lead::Leave(successor),
            };
        }
        if stable.is_some() && primary == config.replica || is_primary_settled(Condition::can_work)
        {
            Lead::Gather(primary)
        } else {
            Lead::Keep
        }
    }

    /// Returns whether the metadata group may be handed over now, and if so starts the pause before
    /// the next attempt.
    pub(super) fn begins_handover(&mut self, interval: u64, now: u64) -> bool {
        let may = !self.is_stopping && now >= self.next_handover_at;
        if may {
            self.next_handover_at = now + HANDOVER_PAUSE_INTERVALS * interval;
        }
        may
    }
}
