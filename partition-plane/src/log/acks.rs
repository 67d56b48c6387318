//! The reasons for which a replica withholds all acknowledgements (`PrepareOk`).
//!
//! Several state machines of a group can need this at the same time. Each has its own bit, so that
//! one cannot resume acknowledgements while another still has to withhold them.

/// A reason to withhold acknowledgements. Exactly one state machine sets and clears each.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WithholdReason {
    /// The prepares that the prepare log had when it was opened are not yet synced, or its witness
    /// does not name them yet.
    OpeningLog,
    /// A committed purge is being applied.
    Purge,
    /// The node's write backlog is over its limit, or the group has no files yet.
    Disk,
}

/// The reasons that currently apply, one bit for each.
#[derive(Debug, Default)]
pub(crate) struct WithheldAcks(u8);

impl WithheldAcks {
    pub(crate) fn withhold_if(&mut self, reason: WithholdReason, applies: bool) {
        if applies {
            self.withhold(reason)
        } else {
            self.resume(reason)
        }
    }

    pub(crate) fn withhold(&mut self, reason: WithholdReason) {
        self.0 |= 1 << reason as u8;
    }

    pub(crate) fn resume(&mut self, reason: WithholdReason) {
        self.0 &= !(1 << reason as u8);
    }

    pub(super) fn are_allowed(&self) -> bool {
        self.0 == 0
    }
}
