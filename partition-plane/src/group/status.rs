//! The read-only queries by which the plane answers clients and operators about a group: its
//! statistics, consumer offsets, status and readiness. They hide data that a committed purge is
//! about to remove.

use biplane_vsr::{self as vsr, Unready};

use super::Group;
use crate::clients::polls;
use crate::format::consumer_offsets::ConsumerKey;
use crate::log::partition::Partition;
use crate::log::stats::{GroupStatus, PartitionStats};
use crate::node::context::Context;
use crate::repair::Repair;
use crate::storage::Storage;
use crate::transfer::pull::Transfer;

impl Group {
    pub(crate) fn part(&self) -> &Partition {
        &self.part
    }

    pub(crate) fn storage(&self) -> &Storage {
        &self.storage
    }

    pub(crate) fn repair(&self) -> &Repair {
        &self.repair
    }

    pub(crate) fn transfer(&self) -> &Transfer {
        &self.transfer
    }

    pub(crate) fn is_dormant(&self) -> bool {
        self.storage.superblock.is_dormant()
    }

    pub(crate) fn awaits_purge_marker(&self) -> bool {
        self.purge.awaits_marker()
    }

    /// Whether a consumer group has stored the offset of every message that polls here returned to
    /// it.
    pub(crate) fn has_committed_all_served(&self, consumer_group: u32) -> bool {
        self.polls
            .has_committed_all_served(consumer_group, &self.part)
    }

    pub(crate) fn stored_offset(&self, key: ConsumerKey) -> Option<u64> {
        let stored = self.part.state.offsets.committed(key);
        stored.filter(|_| !self.purge.has_unapplied())
    }

    /// Reads a consumer offset from this replica's memory, encoded as the body of a reply. The
    /// outer `None` means that the replica cannot answer, the inner one that no offset is stored.
    pub(crate) fn get_offset(&self, key: ConsumerKey, cx: &Context) -> Option<Option<[u8; 20]>> {
        (!self.has_unreliable_data() && self.knows_offset(key)).then(|| {
            polls::offset_body(key, &self.part, cx).filter(|_| !self.purge.has_unapplied())
        })
    }

    /// Whether this replica's value for a consumer offset is current: its file was not lost, and
    /// the ops of earlier views are applied.
    pub(super) fn knows_offset(&self, key: ConsumerKey) -> bool {
        self.part.replica.has_applied_view()
            && !self.part.faults.lost_consumer_offsets.contains(&key)
    }

    /// Returns the statistics for clients. A purge counts once it is committed, and a message once
    /// it is applied, even if the files do not reflect that yet.
    pub(crate) fn stats(&self, cx: &Context) -> PartitionStats {
        let segments_count = u32::try_from(self.part.segments_count()).unwrap_or(u32::MAX);
        if self.purge.has_unapplied() {
            PartitionStats {
                segments_count: 1,
                ..PartitionStats::default()
            }
        } else {
            PartitionStats {
                segments_count,
                current_offset: self.part.last_visible(cx).unwrap_or(0),
                ..self.part.message_stats()
            }
        }
    }

    /// Returns the last offset of each sealed segment.
    pub(crate) fn sealed_segment_ends(&self) -> Vec<u64> {
        if self.purge.has_unapplied() {
            Vec::new()
        } else {
            self.part.sealed_segment_ends()
        }
    }

    /// Whether the local data may be incomplete or wrong, so that no read is answered from it: the
    /// replica is not a member, or needs or installs a state transfer.
    pub(super) fn has_unreliable_data(&self) -> bool {
        self.transfer.is_installing()
            || self.part.needs_state_transfer()
            || !self.part.replica.is_member()
    }

    /// Whether messages before the log may be missing here. That includes those that an Apache Iggy
    /// primary already had at op 0 (its base).
    pub(super) fn may_lack_messages(&self) -> bool {
        self.part.state.lacks_messages() || self.older_primary.may_lack_base_state()
    }

    pub(crate) fn awaits_refill_command(&self) -> bool {
        self.older_primary.awaits_command(&self.part)
    }

    /// Whether the group may have consumer offsets that this replica lacks.
    pub(crate) fn may_lack_offsets(&self) -> bool {
        self.part.replica.unready().is_some()
            || !self.membership.is_member()
            || self.part.needs_state_transfer()
            || self.is_behind()
    }

    /// Returns why this replica is not ready, which means that it lacks data or a primary. Damage
    /// that needs an operator is reported first, and other damage last.
    pub(crate) fn unready(&self) -> Option<Unready> {
        let damage = self.damage_reason();
        let lasting = damage.filter(|reason| reason.needs_operator());
        lasting.or(self.unready_without_damage()).or(damage)
    }

    /// Whether damaged files are the only reason for which this replica is not ready.
    pub(crate) fn is_only_damaged(&self) -> bool {
        self.damage_reason().is_some() && self.unready_without_damage().is_none()
    }

    fn unready_without_damage(&self) -> Option<Unready> {
        if self.awaits_refill_command() {
            return Some(Unready::StateWithheld);
        }
        let reasons = [
            (
                self.storage.log.no_space_error().is_some(),
                Unready::DiskFull,
            ),
            (
                self.part.state.stored_messages.is_diverged(),
                Unready::Diverged,
            ),
            (self.storage.is_stalled_alone(), Unready::DiskStalled),
            (!self.membership.is_member(), Unready::Refilling),
            // A node limits its concurrent elections, so a group may have to wait for its turn.
            (self.is_in_election_queue(), Unready::NoPrimary),
            (self.part.needs_state_transfer(), Unready::Transferring),
            (self.is_behind(), Unready::Lagging),
            (self.may_lack_messages(), Unready::Lagging),
            // Messages that follow a purge marker are hidden until the new files exist.
            (self.purge.hides_messages(&self.part), Unready::Lagging),
        ];
        let own = reasons.into_iter().find(|(applies, _)| *applies);
        // These are the reasons of the consensus core, which take precedence.
        let core = self
            .part
            .replica
            .unready()
            .filter(|_| !self.part.state.stored_messages.is_diverged());
        core.or(own.map(|(_, reason)| reason))
    }

    /// Whether a backup has waited too long for its files to be created or converted. The frames
    /// that would show its lag are parked meanwhile.
    pub(crate) fn is_late_writing_files(&self, now: u64) -> bool {
        let of_conversion = self.conversion.as_ref().and_then(|it| it.late_from);
        (now >= self.storage.superblock.late_from() || of_conversion.is_some_and(|it| now >= it))
            && !self.part.replica.leads()
    }

    /// Whether something committed is not applied here, or is being fetched.
    pub(crate) fn is_lagging(&self) -> bool {
        !self.part.replica.is_normal()
            || self.part.replica.commit_min() < self.part.replica.commit_max()
            || self.repair.requester().has_session()
            || self.transfer.is_active()
            || self.storage.log.no_space_error().is_some()
    }

    pub(crate) fn status(&self) -> GroupStatus {
        let part = &self.part;
        let status = self.part.replica.status();
        GroupStatus {
            view: status.view,
            primary: status.primary,
            is_primary: status.is_primary,
            caught_up: part.replica.is_caught_up_primary(),
            commit_min: status.commit_min,
            commit_max: status.commit_max,
            head: status.op_head,
            transferring: status.transfer_stage != vsr::TransferStage::Idle,
            next_offset: part.state.next_offset,
            committed_next: part.state.committed_next,
            flushed_next: part.segments.next_offset(),
            purge_generation: self.purge.applied(),
        }
    }

    /// Asserts the invariants that hold between any two steps.
    pub(crate) fn check_invariants(&self) {
        self.part.check_invariants(self.transfer.is_installing());
        self.storage.deferred.check_invariants(&self.part);
        self.repair.requester().check_invariants();
        self.transfer.puller().check_invariants();
    }
}
