//! The state of a replica in a view change, here called an *election*: the messages that it has
//! received, those that are *due* to be sent, and a count of the view changes that failed directly
//! before this one.
//!
//! If every replica has had its turn as primary-elect, each with a quorum, and no view has started,
//! waiting longer will not help. The replica reports that as a [`FailedRound`], and the caller
//! decides what to do.

use biplane_wire::ReplicaId;

use super::census::Census;
use super::primary_elect::PrimaryElect;
use crate::config::Config;
use crate::quorum::{Quorums, ReplicaSet};
use crate::suffix_merge::Vote;

#[derive(Debug, Default)]
pub(crate) struct Election {
    /// The tick at which this replica entered the view.
    since: u64,
    /// The peers that sent `StartViewChange`.
    start_view_change_senders: ReplicaSet,
    /// The peers that sent `DoViewChange`.
    voters: ReplicaSet,
    /// On the primary-elect: the first `DoViewChange` of each replica.
    votes: Vec<Vote>,
    /// Whether this replica's `DoViewChange` was sent, or is due.
    has_voted: bool,
    due: MessagesDue,
    failed: FailedViews,
    /// Whether the interval between two probes has passed in this view.
    pub(crate) probe_interval_passed: bool,
    /// The peers' positions, once this replica has asked for them.
    pub(crate) census: Option<Box<Census>>,
    /// On the primary-elect: the log of the new view, once it is decided.
    pub(crate) primary_elect: Option<Box<PrimaryElect>>,
}

/// The messages to broadcast once the view is durable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MessagesDue {
    pub(crate) start_view_change: bool,
    pub(crate) do_view_change: bool,
}

/// The consecutive views that had a quorum and did not start.
#[derive(Clone, Copy, Debug, Default)]
struct FailedViews {
    count: u32,
    /// How many of the latest of these views had a `DoViewChange` from every replica.
    complete: u32,
    /// Whether this replica was primary-elect in one of these views, and could not complete the
    /// log.
    lacked_ops: bool,
    /// The tick at which the first of these views began.
    since: u64,
}

/// A round of view changes in which every replica was primary-elect once, and none could start its
/// view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedRound {
    /// Whether every replica voted in each of these views, so that no absent replica can have more
    /// data.
    pub is_complete: bool,
    /// The ticks since the first of the failed views began.
    pub ticks: u64,
}

impl Election {
    /// Creates the state of a view change that does not follow a failed one. `now` is the current
    /// tick.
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

    /// Whether this view had a quorum and enough time to start, which is half of the view change
    /// timeout.
    pub(crate) fn had_quorum_and_time(&self, config: &Config, quorums: Quorums, now: u64) -> bool {
        self.voters.len() + 1 >= quorums.view_change
            && now - self.since >= u64::from(config.timers.view_change_status / 2)
    }

    /// Creates the state of the next view change, and counts this one as failed. `was_own_turn`
    /// says that this replica was the primary-elect.
    pub(crate) fn after_failure(&self, config: &Config, was_own_turn: bool, now: u64) -> Self {
        let failed = FailedViews {
            count: self.failed.count.saturating_add(1),
            complete: if self.voters.len() + 1 == config.replica_count {
                self.failed.complete.saturating_add(1)
            } else {
                0
            },
            lacked_ops: self.failed.lacked_ops || was_own_turn,
            since: self.failed.since,
        };
        Self {
            failed,
            ..Self::new(now)
        }
    }

    /// Returns the failed round, once as many views have failed as there are replicas, and this
    /// replica was primary-elect in one of them.
    pub(crate) fn failed_round(&self, config: &Config, now: u64) -> Option<FailedRound> {
        let failed = self.failed;
        let round = u32::from(config.replica_count);
        (failed.lacked_ops && failed.count >= round).then(|| FailedRound {
            is_complete: failed.complete >= round,
            ticks: now - failed.since,
        })
    }

    /// Forgets all that was collected in this view, and withdraws this replica's vote if it has not
    /// been sent yet.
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

    /// Records a peer's `StartViewChange`. A primary-elect that joins only now has dropped the
    /// earlier `DoViewChange` messages, so this replica sends its own again.
    pub(crate) fn record_start_view_change(&mut self, from: ReplicaId, elect: ReplicaId) {
        let is_new = self.start_view_change_senders.insert(from);
        self.due.do_view_change |= is_new && from == elect && self.has_voted;
    }

    pub(crate) fn record_do_view_change(&mut self, from: ReplicaId) {
        self.voters.insert(from);
    }

    /// Returns the peers that are known to be in this view.
    pub(crate) fn peers(&self) -> ReplicaSet {
        self.start_view_change_senders.union(self.voters)
    }

    /// Whether a quorum is known to be in this view.
    pub(crate) fn has_quorum(&self, quorums: Quorums) -> bool {
        self.peers().len() + 1 >= quorums.view_change
    }

    /// Marks this replica's `DoViewChange` as due once enough peers have sent `StartViewChange`.
    /// Returns whether this call did so.
    pub(crate) fn try_vote(&mut self, quorums: Quorums) -> bool {
        let votes_now =
            !self.has_voted && self.start_view_change_senders.len() >= quorums.others_before_vote;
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

    /// Stores `vote` if it is the first from its replica. Returns whether it was.
    pub(crate) fn store_vote(&mut self, vote: Vote) -> bool {
        let is_first = !self.has_vote_of(vote.replica);
        if is_first {
            self.votes.push(vote);
        }
        is_first
    }

    pub(crate) fn repeat_start_view_change(&mut self) {
        self.due.start_view_change = true;
    }

    /// Marks the `DoViewChange` as due again, except on a primary-elect that has decided: its peers
    /// have no use for it.
    pub(crate) fn repeat_do_view_change(&mut self) {
        self.due.do_view_change |= self.primary_elect.is_none();
    }

    pub(crate) fn take_messages_due(&mut self) -> MessagesDue {
        std::mem::take(&mut self.due)
    }
}
