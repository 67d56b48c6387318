//! Collects the problems that groups detect, such as damage, possible losses and diverged logs.
//!
//! A group cannot call the plane or the host, so it leaves its findings here until they fetch them.

use biplane_wire::GroupId;

use super::offset_out_of_range::OutOfRangePolls;
use super::reasons::Divergence;
use crate::config::options::{Loss, ScrubTotals};

/// The number of losses, beyond one for each group, that are kept for a host which does not fetch
/// them.
const LOSSES_SURPLUS: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The counters of the scrub and of segment repair.
    pub(crate) scrub: ScrubTotals,
    /// The polls from beyond the end of a partition.
    pub(crate) out_of_range: OutOfRangePolls,
    /// The cases in which a partition has lost acknowledged messages, or may have.
    losses: Vec<Loss>,
    /// The groups that have diverged, and wait to be opened again without data.
    resets: Vec<(GroupId, Divergence)>,
}

impl Findings {
    pub(crate) fn record_loss(&mut self, loss: Loss) {
        self.losses.push(loss);
    }

    /// Drops the newest losses beyond the limit for a plane with this many groups.
    pub(crate) fn bound_losses(&mut self, groups: usize) {
        self.losses.truncate(groups + LOSSES_SURPLUS);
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
