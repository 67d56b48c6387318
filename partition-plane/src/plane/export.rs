//! The plane's methods for `biplane backup`, which copies partitions from a running cluster. They
//! report how far a partition reaches, sync it up to there, and read its batches as they are
//! stored.
//!
//! *Export* in a name means this copying. A partition is named by its group, the revision that
//! created it and its purge generation, because ids are reused and a purge may restart the offsets.

use biplane_wire::{GroupId, Op, View};

use super::PartitionPlane;
use crate::format::gap;
use crate::format::poll::Strategy;
use crate::group::Group;
use crate::group::export::{Standing, SyncProgress};
use crate::node::io::{Outputs, PollQuery};
use crate::node::requests::preconditions::Terms;

impl PartitionPlane {
    /// Returns this replica's view and, on the primary, the partition's committed content. Returns
    /// `None` if the partition does not run here, or the replica may have forgotten a view.
    pub fn standing(
        &mut self,
        group: GroupId,
        (created_revision, purge_generation): (u64, u64),
        out: &mut Outputs,
    ) -> Option<Standing> {
        let is_wanted = |it: &&Group| it.part().spec.created_revision == created_revision;
        self.running(group).filter(is_wanted)?;
        let mut standing = None;
        self.with_outputs(out, |plane| {
            standing =
                plane.call_group(group, |group, cx| group.export_status(purge_generation, cx));
        });
        standing.flatten()
    }

    /// Writes and syncs a partition without delay up to `goal`: the view, the applied op and the
    /// end offset from a primary's [`standing`](Self::standing). The host repeats the call until
    /// the returned progress says that the sync is done. Returns `None` if the partition does not
    /// run here.
    pub fn sync_through(
        &mut self,
        group: GroupId,
        (created_revision, purge_generation): (u64, u64),
        goal: (View, Op, u64),
        out: &mut Outputs,
    ) -> Option<SyncProgress> {
        let is_wanted = |group: &&Group| group.part().spec.created_revision == created_revision;
        self.running(group).filter(is_wanted)?;
        let mut progress = None;
        self.with_outputs(out, |plane| {
            progress = plane.call_group(group, |group, cx| {
                group.sync_through(purge_generation, goal, cx)
            });
        });
        progress
    }

    /// Whether damaged files are all that keeps this replica from being ready, which means that it
    /// has its data and a primary.
    pub fn is_only_damaged(&self, group: GroupId) -> bool {
        self.running(group).is_some_and(Group::is_only_damaged)
    }

    /// Writes and syncs all committed data without the usual delays, on a node that keeps running.
    /// [`Self::is_flushed`] says when all of it is synced.
    pub fn sync_all(&mut self, out: &mut Outputs) {
        self.with_outputs(out, |plane| {
            for group in plane.groups().collect::<Vec<_>>() {
                plane.call_group(group, Group::sync_committed);
            }
        });
    }

    /// Polls whole batches from offset `from` until they have `bytes_max` bytes, and changes no
    /// consumer offset. The answer is a poll reply with `token`. The poll is refused unless this
    /// replica leads `view` in that purge generation, so that all reads of one view see the same
    /// messages.
    pub fn read_batches(
        &mut self,
        (token, group): (u64, GroupId),
        (view, purge_generation): (View, u64),
        (from, bytes_max): (u64, usize),
        out: &mut Outputs,
    ) {
        let query = PollQuery {
            // A reserved consumer id, whose polls get the batches as they are stored.
            key: gap::BACKUP_COMMAND_KEY,
            strategy: Strategy::Offset(from),
            count: u32::MAX,
            auto_commit: false,
            primary_only: true,
        };
        let is_same = self
            .status(group)
            .is_some_and(|it| (it.view, it.purge_generation) == (view, purge_generation));
        self.with_outputs(out, |plane| {
            if !is_same {
                return plane.cx.refuse_poll(token);
            }
            // A poll copies this limit when it starts, so the limit can be restored right
            // afterwards.
            let limit = std::mem::replace(&mut plane.cx.limits.poll_bytes_max, bytes_max.max(1));
            plane.call_group(group, |group, cx| {
                group.poll(token, query, &Terms::default(), cx)
            });
            plane.cx.limits.poll_bytes_max = limit;
        });
    }
}
