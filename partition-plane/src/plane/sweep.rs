//! The *sweep* finds orphaned partition folders, which belong to no partition that the host has
//! given the plane, and removes or quarantines them. A crash during a deletion leaves such folders,
//! and so does a start from an old copy of the data folder.
//!
//! Only a folder of this cluster's history may be removed, so this file also writes the history id
//! into the folders that lack it.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use biplane_journal::{DiskCompletion, DiskOp, DiskPath, DiskView};
use biplane_wire::GroupId;

use super::PartitionPlane;
use super::slots::Slot;
use crate::config::history::History;
use crate::config::spec::NodeIdentity;
use crate::format::paths::{self, Paths};
use crate::format::removal::RemovalReason;
use crate::node::disk::io_sequence::{IoSequence, Progress};
use crate::node::disk::queues::Queues;
use crate::recovery::orphan_folders::{self, Disposal, OrphanFolder};
use crate::recovery::torn_folders;

/// The maximum number of folders into which the history id is written in one tick.
const HISTORY_IDS_PER_TICK: usize = 4;

/// The search for orphaned folders, which runs in a recovery job. `known` has the plane's groups at
/// the topology revision `revision`, and `is_own` selects the ids that belong to this plane.
pub(super) struct Sweep {
    history_id: Option<u64>,
    revision: u64,
    known: BTreeSet<GroupId>,
    is_own: Arc<dyn Fn(GroupId) -> bool + Send + Sync>,
}

/// What a [`Sweep`] has found.
#[derive(Debug)]
pub(super) struct SweepResult {
    orphans: Vec<OrphanFolder>,
    /// Folders whose removal has begun.
    deleted: Vec<DiskPath>,
}

impl fmt::Debug for Sweep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sweep({})", self.revision)
    }
}

impl Sweep {
    pub(super) fn run(self, node: NodeIdentity, view: &dyn DiskView) -> SweepResult {
        let listing = orphan_folders::list(view);
        for (group, path) in &listing.quarantined {
            // The recovery of a partition has already dealt with its quarantined directories.
            let is_handled = self.known.contains(group) && listing.groups.contains(group);
            if (self.is_own)(*group) && !is_handled {
                torn_folders::log_kept(path);
            }
        }
        let folders = listing.groups.into_iter();
        let orphans = folders
            .filter(|group| (self.is_own)(*group) && !self.known.contains(group))
            .filter_map(|group| {
                OrphanFolder::read(group, (self.history_id, self.revision), node, view)
            });
        let deleted = listing.deleted.into_iter();
        let deleted = deleted.filter_map(|(group, path)| (self.is_own)(group).then_some(path));
        SweepResult {
            orphans: orphans.collect(),
            deleted: deleted.collect(),
        }
    }
}

impl PartitionPlane {
    /// Sets the history to which the host's partitions belong. A partition with a creation time
    /// ([`created_at`](crate::Log::created_at)) records the history in its folder, and opens no
    /// folder of another history.
    pub fn set_history(&mut self, history: History) {
        self.cx.folder_owners.set_history_id(history.id);
    }

    /// Writes the history id into the folders that opened without it, as all do after an upgrade or
    /// a restore.
    pub(super) fn write_history_ids(&mut self) {
        let cx = &mut self.cx;
        if cx.disk.is_full {
            return;
        }
        for _ in 0..HISTORY_IDS_PER_TICK {
            let Some(group) = cx.folder_owners.awaiting_owner_file.pop_front() else {
                return;
            };
            match self.slots.get(&group) {
                Some(Slot::Running(running)) if running.storage().superblock.has_files() => {
                    let part = running.part();
                    if let Some(owner) = cx.folder_owners.owner(&part.spec) {
                        cx.submit(part.queues.files(), owner.write_unsynced(&part.paths));
                    }
                }
                Some(Slot::Running(running)) if running.storage().superblock.is_dormant() => {}
                Some(Slot::Running(_) | Slot::Opening(_) | Slot::Registering(_)) => {
                    cx.folder_owners.awaiting_owner_file.push_back(group);
                }
                // The group writes the id itself when it opens.
                _ => {}
            }
        }
    }

    /// Makes the next [recovery](Self::recover) clear away the folders that belong to no partition,
    /// among the groups for which `is_own` holds. The plane removes a folder that its
    /// [history](Self::set_history) created before `revision`, and quarantines any other. It also
    /// finishes the removals that a crash has interrupted.
    ///
    /// The host must have given the plane all partitions of that topology revision, and must know
    /// that the node has never been at a later one.
    pub fn sweep(
        &mut self,
        revision: u64,
        is_own: impl Fn(GroupId) -> bool + Send + Sync + 'static,
    ) {
        self.sweep = Some(Sweep {
            history_id: self.cx.folder_owners.history_id,
            revision,
            known: self.slots.keys().copied().collect(),
            is_own: Arc::new(is_own),
        });
    }

    pub(super) fn finish_sweep(&mut self, SweepResult { orphans, deleted }: SweepResult) {
        orphans
            .iter()
            .for_each(|orphan| self.dispose_of_orphan(orphan));
        // The tail log's records that have no group by now belong to deleted partitions.
        self.sweep_tail_log();
        if deleted.is_empty() {
            return;
        }
        tracing::info!(
            folders = deleted.len(),
            "finishing the removal of deleted partitions"
        );
        // This process may have just renamed a folder, so sync the parents before removing
        // anything.
        let parents: BTreeSet<_> = deleted.iter().filter_map(DiskPath::parent).collect();
        let syncs = parents.into_iter().map(paths::sync_dir);
        let removals = deleted
            .into_iter()
            .map(|it| RemovalReason::Deleted.remove_tree(it));
        self.remove_in_background(syncs.chain(removals).collect());
    }

    /// Runs the steps that remove folders whose names no partition uses.
    pub(super) fn remove_in_background(&mut self, steps: Vec<DiskOp>) {
        // Disk queues are assigned by slot number, so a new number gives the removal its own.
        self.next_slot += 1;
        let queues = Queues::of_slot(self.next_slot);
        let removal = IoSequence::start_removal(queues, steps, &mut self.cx);
        self.background_removals.push(removal);
    }

    /// Handles a disk completion that belongs to no group, and so may belong to such a removal.
    pub(super) fn on_background_removal(&mut self, done: &DiskCompletion) {
        let cx = &mut self.cx;
        self.background_removals
            .retain_mut(|it| it.complete(done, "removing a partition", cx) != Progress::Done);
    }

    fn dispose_of_orphan(&mut self, orphan: &OrphanFolder) {
        let group = orphan.group;
        // A partition that was created during the search has dealt with the folder itself.
        if self.slots.contains_key(&group) || self.closed_groups.contains(&group) {
            return;
        }
        if let (Disposal::Quarantine(number), Some(key)) = (orphan.disposal, group.unpack()) {
            tracing::warn!(
                to = %Paths::new(key).quarantine_dir(number),
                "quarantining the folder of a partition that metadata does not know"
            );
        }
        if let Some(revision) = orphan.revision {
            self.cx.files.remove_rows(group, revision);
        }
        self.begin_closing(group, (None, false), None, None);
        self.set_disposal(group, orphan.disposal);
    }
}
