//! Telling view changes that fail for lack of ops from those that fail for lack of peers.
//!
//! When every replica has had its turn as primary-elect, with a quorum of votes each time, and no
//! view has started, waiting longer will not help. What to do then is the owner's decision.

use super::Replica;
use crate::status::{Status, TransferStage};

/// The views in a row that had a quorum of votes and did not start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FailedViews {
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

impl Replica {
    /// The failed round that the present view change follows, if it does.
    #[must_use]
    pub fn failed_round(&self) -> Option<FailedRound> {
        let (failed, round) = (self.failed_views, u32::from(self.config.replica_count));
        let has_failed = self.status == Status::ViewChange && failed.lacked_ops;
        (has_failed && failed.count >= round).then(|| FailedRound {
            is_complete: failed.complete >= round,
            ticks: self.timers.now() - failed.since,
        })
    }

    /// The replica leaves its view for a view change.
    pub(crate) fn count_failed_view(&mut self) {
        let mut voters = self.votes.voters;
        voters.insert(self.config.replica);
        let lasted = self.timers.now() - self.votes.since;
        let fetched = self.votes.elect.iter().flat_map(|elect| &elect.fetched);
        // An elect that gets committed ops, or state, is slow and not stuck.
        let got_on = fetched.into_iter().any(|it| it.op <= self.commit_max)
            || self.transfer_stage == TransferStage::Installing;
        let had_its_chance = self.status == Status::ViewChange
            && voters.len() >= self.quorums.view_change
            && lasted >= u64::from(self.config.timers.view_change_status / 2)
            && !got_on;
        let failed = self.failed_views;
        self.failed_views = match had_its_chance {
            false => FailedViews {
                since: self.timers.now(),
                ..FailedViews::default()
            },
            true => FailedViews {
                count: failed.count.saturating_add(1),
                complete: match voters.len() == self.config.replica_count {
                    true => failed.complete.saturating_add(1),
                    false => 0,
                },
                lacked_ops: failed.lacked_ops || self.is_primary_by_index(),
                since: failed.since,
            },
        };
    }
}
