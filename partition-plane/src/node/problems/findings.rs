//! Collects the problems that groups detect, such as damage, possible losses and diverged logs.
//!
//! A group cannot call the plane or the host, so it leaves its findings here until they fetch them.

use std::ops::Range;

use biplane_wire::GroupId;

use super::offset_out_of_range::OutOfRangePolls;
use super::reasons::Divergence;
use crate::config::options::{Loss, ScrubTotals};
use crate::format::consumer_offsets::ConsumerKey;

/// The number of losses, and of skips, beyond one for each group that are kept for a host which
/// does not fetch them.
const LOSSES_SURPLUS: usize = 1024;

/// Messages that [strict retention](crate::Log::has_strict_retention) has deleted from this replica
/// although a consumer with a stored offset had not read them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Skip {
    /// The partition.
    pub group: GroupId,
    /// The consumer or consumer group with the lowest offset. Others may have missed messages too.
    pub key: ConsumerKey,
    /// The offsets that it has missed.
    pub offsets: Range<u64>,
    /// The number of messages among them.
    pub messages: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The counters of the scrub and of segment repair.
    pub(crate) scrub: ScrubTotals,
    /// The polls from beyond the end of a partition.
    pub(crate) out_of_range: OutOfRangePolls,
    /// The cases in which a partition has lost acknowledged messages, or may have.
    losses: Vec<Loss>,
    skips: Vec<Skip>,
    /// The groups that have diverged, and wait to be opened again without data.
    resets: Vec<(GroupId, Divergence)>,
}

impl Findings {
    pub(crate) fn record_loss(&mut self, loss: Loss) {
        self.losses.push(loss);
    }

    pub(crate) fn record_skip(&mut self, skip: Skip) {
        self.skips.push(skip);
    }

    #[inline]
    pub(crate) fn take_skips(&mut self) -> Option<Vec<Skip>> {
        (!self.skips.is_empty()).then(|| std::mem::take(&mut self.skips))
    }

    /// Drops the newest losses and skips beyond the limit for a plane with this many groups.
    pub(crate) fn bound_losses(&mut self, groups: usize) {
        self.losses.truncate(groups + LOSSES_SURPLUS);
        self.skips.truncate(groups + LOSSES_SURPLUS);
    }

    pub(crate) fn take_losses(&mut self) -> Vec<Loss> {
        std::mem::take(&mut self.losses)
    }

    /// Asks the plane for a *reset*: to quarantine the group's folder, and to open the group again
    /// without data. `reason` is the evidence that the replica has diverged.
    pub(crate) fn ask_reset(&mut self, group: GroupId, reason: Divergence) {
        self.resets.push((group, reason));
    }

    pub(crate) fn take_resets(&mut self) -> Vec<(GroupId, Divergence)> {
        std::mem::take(&mut self.resets)
    }
}
