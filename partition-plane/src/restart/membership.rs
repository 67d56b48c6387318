//! Keeps a replica's row in the partition registry (`partitions.known`) up to date. The row says
//! whether the replica is amnesic and, on a single node, which offsets are *reserved*: the node
//! assigns only offsets below a limit that is durable there. It has no peer to refill it, so after
//! a loss that limit tells it which offsets it may have used.
//!
//! An amnesic replica that has caught up becomes a member only once its new row is durable.

use crate::config::options::LossCause;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::shared_files::rows::RegistryRow;

/// What the registry says about one replica.
#[derive(Debug)]
pub(crate) struct Membership(Stage);

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    /// The replica may have lost ops that it acknowledged.
    Amnesic,
    /// The replica has caught up, and its new row is being written.
    Refilled,
    /// The replica is a member, and the first row is durable. On a single node the second may be
    /// being written, to change the reserved offsets.
    Member(RegistryRow, Option<RegistryRow>),
}

impl Membership {
    pub(crate) fn new(row: RegistryRow) -> Self {
        Self(if row.is_amnesic {
            Stage::Amnesic
        } else {
            Stage::Member(row, None)
        })
    }

    pub(crate) fn is_member(&self) -> bool {
        matches!(self.0, Stage::Member(..))
    }

    pub(crate) fn is_amnesic(&self) -> bool {
        self.0 == Stage::Amnesic
    }

    /// On a single node: returns the offset up to which the reservation is durable, whether or not
    /// a pending write completes.
    pub(crate) fn reserved_until(&self) -> u64 {
        match self.0 {
            Stage::Member(row, next) => row.reserved_until.min(next.unwrap_or(row).reserved_until),
            Stage::Amnesic | Stage::Refilled => u64::MAX,
        }
    }

    /// Writes a new row if one is needed. The group calls this after every step. While a committed
    /// purge is not applied yet (`is_purging`), the messages before its marker still exist, so
    /// their offsets stay reserved.
    pub(crate) fn update_row(
        &mut self,
        (is_refilled, is_purging): (bool, bool),
        part: &Partition,
        cx: &mut Context,
    ) {
        // Take the highest next offset of any unapplied op, even if a purge marker follows it.
        let next_offset = match is_purging {
            _ if cx.has_peers() => None,
            true => Some(
                part.state
                    .next_offset
                    .max(part.state.unapplied.highest_next()),
            ),
            false => Some(part.state.next_offset),
        };
        let mut wanted = RegistryRow::for_member(&part.spec, next_offset, &cx.options);
        self.0 = match self.0 {
            Stage::Amnesic if is_refilled => {
                // All replicas are empty, and too few are members to prove that nothing was
                // committed. Report the possible loss now. If the node restarts before the next
                // election, the replica may count as one that has lost nothing, and that election
                // would report no loss.
                if part.state.has_memory_log() && part.replica.may_have_lost_all() {
                    part.report_loss(LossCause::QuorumRestarted, cx);
                }
                // A cluster reserves no offsets. There the field counts how often the node has
                // created a new folder in place of the partition's missing one, and the new row
                // must keep that count.
                let row = cx.files.registry.row(part.id(), part.spec.created_revision);
                wanted.reserved_until = row.map_or(0, RegistryRow::folder_replacements);
                Stage::Refilled
            }
            Stage::Member(row, None)
                if row.is_outdated(next_offset, &cx.options)
                    && (!is_purging || wanted.reserved_until > row.reserved_until) =>
            {
                Stage::Member(row, Some(wanted))
            }
            _ => return,
        };
        cx.files.registry.put(part.id(), wanted);
    }

    /// Records that a member's row is durable in the registry. Returns whether that ends the
    /// amnesia.
    pub(crate) fn on_registered(&mut self, row: RegistryRow) -> bool {
        let ends = self.0 == Stage::Refilled;
        if ends || matches!(self.0, Stage::Member(_, Some(asked)) if asked == row) {
            self.0 = Stage::Member(row, None);
        }
        ends
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::partition;

    #[test]
    fn amnesia_ends_only_when_the_refill_is_registered() {
        let ((part, mut cx), mut entry) = (partition(3), Membership(Stage::Amnesic));
        let row = RegistryRow::for_member(&part.spec, None, &cx.options);
        assert!(!entry.on_registered(row));
        entry.update_row((true, false), &part, &mut cx);
        assert!(!entry.is_member() && entry.on_registered(row) && entry.is_member());
    }
}
