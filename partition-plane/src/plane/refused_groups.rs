//! Handles *refused* groups: those that do not open because their folder is unusable, unreadable or
//! missing.
//!
//! The plane writes nothing for such a group, so an operator only has to fix the cause. An
//! unreadable folder is read again periodically. A missing one is refilled from the peers once the
//! group has a primary, because that shows that the data exists elsewhere.
//!
//! An unreadable folder is called *unavailable*.

use biplane_vsr::PeerQuery;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::{GroupId, ReplicaFrame, ReplicaId};

use super::PartitionPlane;
use super::slots::{Refusal, Refused, Slot};
use crate::config::spec::GroupSpec;
use crate::recovery::orphan_folders::Disposal;
use crate::recovery::{Recovered, RecoveryOutcome};

/// The interval between two attempts to read the unavailable folders.
const RETRY_TICKS: u64 = ticks_from_secs(2);

/// Whether refused folders are read again. The plane does so only if the host calls
/// `retry_unavailable` after its ticks, because other hosts run recovery jobs only when they open a
/// group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RereadPolicy {
    Never,
    AfterTicks,
}

impl PartitionPlane {
    /// Gives a group a `Refused` slot, in which it stays closed. `refusal` says why.
    pub(super) fn refuse(&mut self, spec: GroupSpec, refusal: Refusal) {
        let group = spec.group;
        self.slots.insert(
            group,
            Slot::Refused(Box::new(Refused {
                spec,
                refusal,
                primary_heard: None,
                disposal: Disposal::Remove,
            })),
        );
        self.refused_groups.insert(group);
        // The requests that were parked for the group cannot be served either.
        self.refuse_waiting(group);
    }

    /// Handles a frame for a group whose folder is missing. It answers peer queries, and starts a
    /// refill once a primary has been heard for a whole heartbeat timeout.
    pub(super) fn on_refused_frame(&mut self, from: ReplicaId, frame: &ReplicaFrame) {
        let Some(Slot::Refused(refused)) = self.slots.get_mut(&frame.group()) else {
            return;
        };
        if !matches!(refused.refusal, Refusal::DirectoryMissing) {
            return;
        }
        let spec = &refused.spec;
        let cx = &mut self.cx;
        match frame {
            // If this frame is a peer query, the answer says that the folder is missing.
            ReplicaFrame::RequestStateTransfer(request) => {
                if let Some(answer) =
                    PeerQuery::answer_as_missing(request.header(), cx.identity.replica)
                {
                    cx.send(spec, from, answer);
                }
            }
            ReplicaFrame::Commit(_) | ReplicaFrame::Prepare(_) | ReplicaFrame::StartView(_) => {
                // The refill waits, because the same operator error may be about to restart the
                // primary without its folder too.
                let timeout = u64::from(cx.timers.heartbeat);
                let unbroken = refused
                    .primary_heard
                    .filter(|(_, last)| cx.now - last < timeout);
                let since = unbroken.map_or(cx.now, |(first, _)| first);
                refused.primary_heard = Some((since, cx.now));
                if cx.now - since >= timeout
                    && let Some(registry_row) =
                        cx.files.registry.row(spec.group, spec.created_revision)
                {
                    // The new row says that the replica is amnesic, and that its folder is
                    // replaced.
                    cx.files
                        .registry
                        .put(spec.group, registry_row.replacing_folder());
                    refused.refusal = Refusal::Refilling;
                }
            }
            _ => {}
        }
    }

    /// Opens a group that is now durably marked as amnesic. Its folder may have come back since it
    /// was read, so it is read again if the host runs such jobs.
    pub(super) fn on_marked_for_refill(&mut self, group: GroupId) {
        let Some(Slot::Refused(refused)) = self.slots.get(&group) else {
            return;
        };
        if !matches!(refused.refusal, Refusal::Refilling) {
            return;
        }
        let spec = self.end_refusal(group);
        if self.reread_policy == RereadPolicy::Never {
            self.begin_opening(spec, Recovered::empty(RecoveryOutcome::Absent));
        } else {
            self.queue_reading(spec);
        }
    }

    fn unavailable(&self) -> impl Iterator<Item = (&GroupSpec, &str)> {
        self.refused_groups
            .iter()
            .filter_map(|group| match self.slots.get(group)? {
                Slot::Refused(refused) => match &refused.refusal {
                    Refusal::Unavailable(cause) => Some((&refused.spec, cause.as_str())),
                    _ => None,
                },
                _ => None,
            })
    }

    /// Returns the path and the error of the first group whose files cannot be accessed. Operators
    /// see such a group as not ready, with the reason [`biplane_vsr::Unready::Unavailable`].
    pub fn unavailable_cause(&self) -> Option<&str> {
        self.unavailable().next().map(|(_, cause)| cause)
    }

    /// Returns the groups that are [`biplane_vsr::Unready::DirectoryMissing`] because the folder at
    /// their path belongs to another cluster history or partition.
    pub fn foreign_folders(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.refused_groups.iter().copied().filter(|group| {
            matches!(self.slots.get(group), Some(Slot::Refused(refused))
                if matches!(refused.refusal, Refusal::DirectoryMissing)
                    && refused.disposal != Disposal::Remove)
        })
    }

    /// Periodically queues the unavailable groups for [`PartitionPlane::take_recovery_job`].
    /// Returns whether any group waits for a job. The host calls it after each tick on which no
    /// such job is queued or running, and finishes its jobs in order.
    pub fn retry_unavailable(&mut self) -> bool {
        self.reread_policy = RereadPolicy::AfterTicks;
        if !self.cx.now.is_multiple_of(RETRY_TICKS) || self.handovers.is_stopping {
            return !self.awaiting_job.is_empty();
        }
        let specs: Vec<_> = self.unavailable().map(|(spec, _)| spec.clone()).collect();
        self.rereading.extend(specs.iter().map(|spec| spec.group));
        self.awaiting_job.extend(specs);
        !self.awaiting_job.is_empty()
    }

    /// Handles the result of reading a refused group's folder again.
    pub(super) fn finish_retry(&mut self, read: &GroupSpec, recovered: Recovered) {
        let Some(Slot::Refused(refused)) = self.slots.get_mut(&read.group) else {
            return;
        };
        match recovered.outcome {
            _ if refused.spec.created_revision != read.created_revision => {}
            RecoveryOutcome::Unavailable { reason } => {
                refused.refusal = Refusal::Unavailable(reason)
            }
            _ => {
                let spec = self.end_refusal(read.group);
                self.begin_opening(spec, recovered);
            }
        }
    }

    /// Removes a refused group's slot and returns its spec. The group may have run elsewhere
    /// meanwhile, so it is no longer new.
    fn end_refusal(&mut self, group: GroupId) -> GroupSpec {
        self.refused_groups.remove(&group);
        let Some(Slot::Refused(refused)) = self.slots.remove(&group) else {
            unreachable!("the caller has found the group refused");
        };
        GroupSpec {
            is_new: false,
            ..refused.spec
        }
    }
}
