//! Resumes the groups that waited for a write of a file that all partitions share.
//!
//! There are three such files: the registry of the partitions that have run on this node, the views
//! of partitions with files, and the views of dormant ones. A group may open, vote or create its
//! own files only once its *row*, its entry in such a file, is durable.

use biplane_journal::DiskCompletion;
use biplane_vsr as vsr;
use biplane_wire::Op;

use super::PartitionPlane;
use super::slots::Slot;
use crate::group::Group;
use crate::node::disk::write_backlog::GroupBacklog;
use crate::node::shared_files::row_file::{Change, Row as _};
use crate::node::shared_files::rows::{DormantViews, RegistryRow};
use crate::recovery::Views;

impl PartitionPlane {
    /// Starts or retries the writes of the shared files.
    pub(super) fn tick_shared_files(&mut self) {
        let cx = &mut self.cx;
        cx.files.advance_writes(cx.now, &mut cx.out);
        // A partition takes its first send only once its dormant row is removed. Its primary may be
        // on another plane, which does not learn of the failure, so the writer reports it.
        let since = cx.files.dormant.removal_failing_since();
        let backlog = GroupBacklog::waiting_since(since.filter(|it| cx.should_withdraw(*it)));
        let reported = &mut cx.files.dormant_backlog;
        cx.disk.backlog.update(reported, backlog);
    }

    /// Handles a completed write of a shared file, and resumes the groups that waited for it.
    pub(super) fn on_shared_file(&mut self, done: &DiskCompletion) {
        let now = self.cx.now;
        // Each file has its own disk queue, so the queue tells which one was written.
        if done.queue == RegistryRow::QUEUE {
            for change in self.cx.files.registry.complete(done, now, &self.cx.limits) {
                self.on_registry_written(change);
            }
            // This starts the next write, with the changes that have accumulated.
            self.cx.files.registry.advance_writes(now, &mut self.cx.out);
        } else if done.queue == Views::QUEUE {
            for change in self.cx.files.views.complete(done, now, &self.cx.limits) {
                self.on_views_written(change);
            }
            self.cx.files.views.advance_writes(now, &mut self.cx.out);
        } else {
            for change in self.cx.files.dormant.complete(done, now, &self.cx.limits) {
                self.on_dormant_written(change);
            }
            self.cx.files.dormant.advance_writes(now, &mut self.cx.out);
        }
    }

    /// Returns the slot of the incarnation that a change was for.
    fn slot_of<R>(&self, change: &Change<R>) -> Option<&Slot> {
        let slot = self.slots.get(&change.group);
        slot.filter(|slot| slot.revision() == Some(change.revision))
    }

    /// Tells the replica of a group with files that its view and log view are durable.
    pub(super) fn on_views_written(&mut self, change: Change<Views>) {
        if let Some(views) = change.row.filter(|_| self.slot_of(&change).is_some()) {
            self.call_group(change.group, |group, cx| {
                group.step(views.persisted_input(), cx)
            });
        }
    }

    /// Continues the group that waited for this row of the registry.
    pub(super) fn on_registry_written(&mut self, change: Change<RegistryRow>) {
        self.loss_detector.on_registered(&change, &mut self.cx);
        let group = change.group;
        match (self.slot_of(&change), change.row.map(|it| it.is_amnesic)) {
            // The replica may have lost data, and waited for the registry to call it amnesic.
            (Some(Slot::MarkingAmnesic(_)), Some(true)) => {
                if let Some(Slot::MarkingAmnesic(marking)) = self.slots.remove(&group) {
                    self.opening_or_closing.remove(&group);
                    self.begin_opening(marking.0, marking.1);
                }
            }
            // The group was refused because its folder was missing. Now that it is amnesic, it can
            // open and refill.
            (Some(Slot::Refused(_)), Some(true)) => self.on_marked_for_refill(group),
            // The group's files are ready, and it waited only for its row.
            (Some(Slot::Registering(_)), Some(_)) => self.start_running(group),
            (Some(Slot::Running(_)), Some(false)) => {
                if let Some(registry_row) = change.row {
                    self.call_group(group, |group, cx| group.on_registered(registry_row, cx));
                }
            }
            _ => {}
        }
    }

    /// Continues the group that waited for the write or the removal of its dormant views.
    pub(super) fn on_dormant_written(&mut self, change: Change<DormantViews>) {
        let group = change.group;
        match (self.slot_of(&change), change.row) {
            // The group opens as dormant, and waited for the row with its views.
            (Some(Slot::Opening(opening)), Some(_)) if opening.row.is_some() => {
                self.start_running(group)
            }
            (Some(Slot::Running(_)), Some(row)) => {
                // A dormant group has no log on disk, so its row has no commit point.
                let persisted = vsr::Input::ViewPersisted {
                    view: row.view,
                    log_view: row.log_view,
                    commit_max: Op::ZERO,
                };
                self.call_group(group, |group, cx| group.step(persisted, cx));
            }
            // The group is no longer dormant. Once it has its own files, it handles the frames and
            // requests that were parked for it.
            (Some(Slot::Running(_)), None) => {
                let has_files = self.call_group(group, Group::on_dormant_row_removed);
                if has_files == Some(true) {
                    self.release_parked(group);
                }
            }
            _ => {}
        }
    }
}
