//! Locates consumer group members whose node the metadata log does not show. The primary needs to
//! know the node, to log a member out when it is gone.
//!
//! A client writes only at the primary to which it is connected, so the cached reply to its last
//! write names its node. Any node accepts logins, so a member that has logged in again and written
//! nothing since is *unlocated*. Each node lists such members of its own in its node reports, by
//! the epoch of their session.

use std::collections::BTreeMap;

use biplane_wire::ReplicaId;

/// The most epochs in one node report. If there are more, they are listed in turns.
const EPOCHS_PER_REPORT_MAX: usize = 512;
/// The number of report intervals that a turn lasts, so that every peer gets a report within it.
const TURN_REPORTS: u64 = 2;

#[derive(Debug, Default)]
pub(crate) struct UnlocatedMembers {
    /// The epochs of such members that are connected to this node.
    here: Vec<u64>,
    /// For the epoch of each member at another node: the node that last listed it, and when.
    elsewhere: BTreeMap<u64, (Option<ReplicaId>, u64)>,
}

impl UnlocatedMembers {
    pub(super) fn add_here(&mut self, epoch: u64) {
        self.here.push(epoch);
    }

    /// Adds a member of another node, with what `before`, the previous version of this list, knows
    /// about it. Returns its node, if known, and the tick at which it was last listed or first
    /// noticed.
    pub(super) fn add_elsewhere(
        &mut self,
        epoch: u64,
        before: &Self,
        now: u64,
    ) -> (Option<ReplicaId>, u64) {
        let seen = before.elsewhere.get(&epoch).copied().unwrap_or((None, now));
        self.elsewhere.insert(epoch, seen);
        seen
    }

    /// Returns the epochs that this node's reports list now.
    pub(crate) fn epochs_to_report(&self, report_interval: u64, now: u64) -> &[u64] {
        let mut turns = self.here.chunks(EPOCHS_PER_REPORT_MAX);
        let turn = now / (TURN_REPORTS * report_interval) % turns.len().max(1) as u64;
        turns.nth(turn as usize).unwrap_or_default()
    }

    /// Records that a report of `from`, received at `tick`, lists these epochs.
    pub(crate) fn on_report(&mut self, from: ReplicaId, epochs: &[u64], tick: u64) {
        for epoch in epochs {
            if let Some((node, since)) = self.elsewhere.get_mut(epoch) {
                *node = Some(from);
                *since = tick.max(*since);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_beyond_the_limit_of_a_report_take_turns() {
        let mut unlocated = UnlocatedMembers::default();
        assert!(unlocated.epochs_to_report(1, 0).is_empty());
        (0..1_100).for_each(|epoch| unlocated.add_here(epoch));
        let named = (0..3).flat_map(|turn| unlocated.epochs_to_report(1, turn * TURN_REPORTS));
        assert!(named.copied().eq(0..1_100));
    }
}
