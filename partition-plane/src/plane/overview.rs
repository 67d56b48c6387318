//! Read-only queries for the host: which groups exist, their status and statistics, which of them
//! lag, and the progress of journal repair and state transfer. The host builds its metrics, its
//! readiness and its answers to clients from them.

use std::ops::RangeInclusive;

use biplane_journal::DiskError;
use biplane_state_transfer as transfer;
use biplane_vsr as vsr;
use biplane_wire::GroupId;

use super::PartitionPlane;
use super::slots::Slot;
use crate::format::consumer_offsets::ConsumerKey;
use crate::group::Group;
use crate::log::stats::{GroupStatus, PartitionStats, SealedEnd};

impl PartitionPlane {
    /// Returns every group that runs here.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        let slots = self.slots.iter();
        slots.filter_map(|(group, slot)| slot.running().map(|_| *group))
    }

    /// Returns every group that was opened and not closed: those that run, those that are still
    /// opening, and those that were refused because their files are unusable. The host must close
    /// any of them that metadata no longer has.
    pub fn opened_groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        let slots = self.slots.iter();
        slots.filter_map(|(group, slot)| slot.spec().map(|_| *group))
    }

    /// Returns the status of a group, or `None` if it does not run here.
    pub fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.running(group).map(Group::status)
    }

    /// Returns the statistics of a partition, or `None` if it does not run here.
    pub fn stats(&self, group: GroupId) -> Option<PartitionStats> {
        Some(self.running(group)?.stats(&self.cx))
    }

    /// Returns the consensus core of a group, for metrics and for the simulator's checks.
    pub fn replica(&self, group: GroupId) -> Option<&vsr::Replica> {
        Some(&self.running(group)?.part().replica)
    }

    /// Returns the committed consumer offsets of a group, ascending by key.
    pub fn stored_offsets(&self, group: GroupId) -> Vec<(ConsumerKey, u64)> {
        let mut offsets = self.running(group).map_or(Vec::new(), |running| {
            running.part().state.offsets.committed_all()
        });
        offsets.retain(|(key, _)| *key != ConsumerKey::PURGE_START);
        offsets
    }

    /// Whether a purge that this node proposes now [may keep the
    /// numbering](crate::Features::kept_numbering).
    pub fn may_keep_numbering(&self) -> bool {
        self.cx.peers.all_support_kept_numbering
    }

    /// Returns the committed offset of one consumer or consumer group, unless a purge is about to
    /// remove it.
    pub fn stored_offset(&self, group: GroupId, key: ConsumerKey) -> Option<u64> {
        self.running(group)?.stored_offset(key)
    }

    /// Whether this node has yet to see the marker of the last purge in the group's log. Until
    /// then, the primary may accept a send that the purge will remove.
    pub fn awaits_purge_marker(&self, group: GroupId) -> bool {
        self.running(group).is_none_or(Group::awaits_purge_marker)
    }

    /// Converts a number of oldest sealed segments to delete into the last offset that they
    /// contain. If none is sealed, the result is `Nothing`, or `Lagging` if this replica may only
    /// be behind.
    pub fn sealed_end(&self, group: GroupId, segments_count: u32) -> SealedEnd {
        let Some(running) = self.running(group) else {
            return SealedEnd::Unknown;
        };
        let ends = running.sealed_segment_ends().into_iter();
        match ends.take(segments_count as usize).next_back() {
            Some(end) => SealedEnd::UpTo(end),
            None if running.status().caught_up => SealedEnd::Nothing,
            // The request comes to the metadata primary, which may never lead a partition of a
            // spread topic. So a backup of such a partition answers too, if it has applied its
            // whole log, and lacks neither data nor a primary.
            None if self.preferred_primary(group).is_some()
                && running.part().has_applied_whole_log()
                && running.unready().is_none() =>
            {
                SealedEnd::Nothing
            }
            None => SealedEnd::Lagging,
        }
    }

    /// Returns the offsets of the oldest segment, or `None` if the group does not run here. The
    /// range of a segment that is not sealed ends at `u64::MAX`.
    pub fn oldest_segment(&self, group: GroupId) -> Option<RangeInclusive<u64>> {
        let running = self.running(group)?;
        let end = running.sealed_segment_ends().first().copied();
        Some(running.part().segments.start()..=end.unwrap_or(u64::MAX))
    }

    /// Whether a consumer group has no messages in flight: it has stored the offset of every
    /// message that this node served it. This is unrelated to the drain of a node.
    pub fn drained(&self, group: GroupId, consumer_group: u32) -> bool {
        self.running(group)
            .is_none_or(|running| running.has_committed_all_served(consumer_group))
    }

    /// Whether every group that runs here is in status Normal, and none waits for a recovery job.
    pub fn is_settled(&self) -> bool {
        let mut active = self.active.iter().filter_map(|group| self.replica(*group));
        self.reading_folders.is_empty() && active.all(vsr::Replica::is_normal)
    }

    /// Returns the running groups that have not applied all ops which they know to be committed, or
    /// are in a repair or a state transfer. It does not visit idle groups.
    pub fn lagging(&self) -> impl Iterator<Item = GroupId> + '_ {
        let lags = |group: &GroupId| self.running(*group).is_some_and(Group::is_lagging);
        self.active.iter().copied().filter(lags)
    }

    /// Returns the progress of a group's repair from a peer's journal, or `None` if none is
    /// running.
    pub fn repair_progress(&self, group: GroupId) -> Option<biplane_repair::Progress> {
        self.running(group)?.repair().requester().progress()
    }

    /// Returns the progress of a state transfer to this node, or `None` if none is running.
    pub fn transfer_progress(&self, group: GroupId) -> Option<transfer::Progress> {
        self.running(group)?.transfer().puller().progress()
    }

    /// Returns the disk error while a group's prepare log waits for free space. This node
    /// acknowledges no op of the group meanwhile.
    pub fn no_room(&self, group: GroupId) -> Option<&DiskError> {
        self.running(group)?.storage().log.no_space_error()
    }

    /// Returns why the last attempt of a group to catch up failed, if it did.
    pub fn trouble(&self, group: GroupId) -> Option<&str> {
        self.running(group)?.repair().last_failure()
    }

    /// Whether the reason [`biplane_vsr::Unready::StateWithheld`] holds for a group.
    pub fn is_state_withheld(&self, group: GroupId) -> bool {
        self.running(group)
            .is_some_and(Group::awaits_refill_command)
    }

    /// Whether every committed message and offset has reached its file, and the tail log has no
    /// work left. After [`Input::FlushAll`](crate::Input::FlushAll), the files must also be synced.
    pub fn is_flushed(&self) -> bool {
        let mut groups = self.slots.values().filter_map(Slot::running);
        groups.all(Group::is_flushed) && self.cx.files.tail_log.is_quiescent()
    }

    /// Returns the number of groups that keep [`Self::is_flushed`] false.
    pub fn unflushed_groups(&self) -> usize {
        let groups = self.slots.values().filter_map(Slot::running);
        groups.filter(|group| !group.is_flushed()).count()
    }

    /// Checks the invariants that hold between any two steps.
    ///
    /// # Panics
    ///
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        for (id, slot) in &self.slots {
            if let Slot::Running(group) = slot {
                assert!(group.part().id() == *id, "a group is stored under its id");
                group.check_invariants();
                // An idle group must skip no tick on which it would flush, apply or repair.
                group.check_skipped_ticks(&self.cx);
                assert!(
                    self.active.contains(id) || !group.is_lagging(),
                    "a group that lags is known to"
                );
                assert!(
                    group.is_in_election_queue() == self.cx.budgets.elections.is_queued(*id),
                    "a group that waits for its turn is queued"
                );
                assert!(
                    group.is_in_election_queue() || group.scheduled_at() > self.cx.now,
                    "every other group is scheduled"
                );
            }
        }
    }
}
