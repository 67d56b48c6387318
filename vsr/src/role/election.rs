//! What a replica collects in a view change, and the count of those that failed before it.
//!
//! When every replica has had its turn as primary-elect, with a quorum each time, and no view has
//! started, waiting longer will not help. What to do then is the owner's decision.

use biplane_wire::ReplicaId;

use super::census::Census;
use super::elect::Elect;
use crate::config::Config;
use crate::quorum::{Quorums, ReplicaSet};
use crate::suffix_merge::Vote;

#[derive(Debug, Default)]
pub(crate) struct Election {
    /// Tick at which this replica entered the view.
    since: u64,
    /// Peers that sent `StartViewChange`.
    changers: ReplicaSet,
    /// Peers that sent `DoViewChange`.
    voters: ReplicaSet,
    /// At the primary-elect: the first `DoViewChange` of each replica.
    votes: Vec<Vote>,
    /// The own `DoViewChange` was sent, or is due.
    has_voted: bool,
    due: MessagesDue,
    failed: FailedViews,
    /// A probe interval has passed in this view.
    pub(crate) has_waited: bool,
    pub(crate) census: Option<Box<Census>>,
    /// The outcome, once decided.
    pub(crate) elect: Option<Box<Elect>>,
}

/// The messages to broadcast once the view is durable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MessagesDue {
    pub(crate) start_view_change: bool,
    pub(crate) do_view_change: bool,
}

/// The views in a row that had a quorum and did not start.
#[derive(Clone, Copy, Debug, Default)]
struct FailedViews {
    count: u32,
    /// Those at the end of the row in which all replicas voted.
    complete: u32,
    /// This replica's own turn was among them, and it could not get the log together.
    lacked_ops: bool,
    /// Tick at which the first began.
    since: u64,
}

/// A round of view changes in which no replica could lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedRound {
    /// Every replica voted throughout: none can come with more.
    pub is_complete: bool,
    /// How long views have been failing.
    pub ticks: u64,
}

impl Election {
    /// A view change that follows no failed one.
    pub(crate) fn new(now: u64) -> Self {
        Self {
            since: now,
            due: MessagesDue {
                start_view_change: true,
                do_view_change: false,
            },
            failed: FailedViews {
                since: now,
                ..FailedViews::default()
            },
            ..Self::default()
        }
    }

    /// Whether this view had a quorum and enough time to start.
    pub(crate) fn had_its_chance(&self, config: &Config, quorums: Quorums, now: u64) -> bool {
        self.voters.len() + 1 >= quorums.view_change
            && now - self.since >= u64::from(config.timers.view_change_status / 2)
    }

    /// The view change that follows this one, which counts as failed.
    pub(crate) fn after_failure(&self, config: &Config, was_own_turn: bool, now: u64) -> Self {
        let failed = FailedViews {
            count: self.failed.count.saturating_add(1),
            complete: match self.voters.len() + 1 == config.replica_count {
                true => self.failed.complete.saturating_add(1),
                false => 0,
            },
            lacked_ops: self.failed.lacked_ops || was_own_turn,
            since: self.failed.since,
        };
        Self {
            failed,
            ..Self::new(now)
        }
    }

    pub(crate) fn failed_round(&self, config: &Config, now: u64) -> Option<FailedRound> {
        let (failed, round) = (self.failed, u32::from(config.replica_count));
        (failed.lacked_ops && failed.count >= round).then(|| FailedRound {
            is_complete: failed.complete >= round,
            ticks: now - failed.since,
        })
    }

    /// Forgets all that was collected in this view, and withdraws an own vote that is still due.
    pub(crate) fn forget_votes(&mut self) {
        *self = Self {
            due: MessagesDue {
                do_view_change: false,
                ..self.due
            },
            failed: self.failed,
            ..Self::default()
        };
    }

    /// A primary-elect that joins only now has dropped the votes that came before, so the own
    /// one is due again.
    pub(crate) fn hear_start_view_change(&mut self, from: ReplicaId, elect: ReplicaId) {
        let is_new = self.changers.insert(from);
        self.due.do_view_change |= is_new && from == elect && self.has_voted;
    }

    pub(crate) fn hear_do_view_change(&mut self, from: ReplicaId) {
        self.voters.insert(from);
    }

    /// The peers that are known to be in this view.
    pub(crate) fn peers(&self) -> ReplicaSet {
        self.changers.union(self.voters)
    }

    /// Whether a quorum is known to be in this view.
    pub(crate) fn has_quorum(&self, quorums: Quorums) -> bool {
        self.peers().len() + 1 >= quorums.view_change
    }

    /// Makes the own `DoViewChange` due if enough peers want this view; whether it did so now.
    pub(crate) fn try_vote(&mut self, quorums: Quorums) -> bool {
        let votes_now = !self.has_voted && self.changers.len() >= quorums.others_before_vote;
        self.has_voted |= votes_now;
        self.due.do_view_change |= votes_now;
        votes_now
    }

    pub(crate) fn has_voted(&self) -> bool {
        self.has_voted
    }

    pub(crate) fn votes(&self) -> &[Vote] {
        &self.votes
    }

    pub(crate) fn has_vote_of(&self, replica: ReplicaId) -> bool {
        self.votes.iter().any(|vote| vote.replica == replica)
    }

    /// Keeps `vote` if it is the first of its replica; whether it was.
    pub(crate) fn count(&mut self, vote: Vote) -> bool {
        let is_first = !self.has_vote_of(vote.replica);
        if is_first {
            self.votes.push(vote);
        }
        is_first
    }

    pub(crate) fn repeat_start_view_change(&mut self) {
        self.due.start_view_change = true;
    }

    /// A primary-elect that has decided does not repeat it: the others have no use for it.
    pub(crate) fn repeat_do_view_change(&mut self) {
        self.due.do_view_change |= self.elect.is_none();
    }

    pub(crate) fn take_messages_due(&mut self) -> MessagesDue {
        std::mem::take(&mut self.due)
    }
}
