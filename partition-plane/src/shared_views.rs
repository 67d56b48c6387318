//! The latest views of partitions that have files: one sync for the elections of many groups.
//!
//! When a node stops or fails, all its groups elect at once, and each replica records two views on
//! the way. In a superblock each that would take seconds for a thousand partitions. So a view, log
//! view and commit point go to a row of `streams/views.superblocks` first, and to the partition's
//! own superblock within the sync delay. A restart takes whichever says more.
//!
//! A damaged file may have said that this node voted, so every replica then counts as amnesic.

use biplane_journal::{DiskCompletion, QueueId, SuperblockRecord};
use biplane_wire::{GroupId, Op, View};

use crate::context::Queues;
use crate::io::{GroupSpec, Outputs};
use crate::plane::PartitionPlane;
use crate::recovery::{Recovered, Verdict};
use crate::shared_file::{Change, Row, SharedFile};

pub(crate) type SharedViews = SharedFile<Views>;

/// What the consensus core of one group asked to have recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Views {
    pub(crate) revision: u64,
    pub(crate) view: View,
    pub(crate) log_view: View,
    pub(crate) commit_max: Op,
}

impl Views {
    pub(crate) fn of(revision: u64, record: &SuperblockRecord) -> Self {
        Self {
            revision,
            view: record.view,
            log_view: record.log_view,
            commit_max: record.commit_max,
        }
    }

    /// `record` with these views in it.
    pub(crate) fn over(self, record: SuperblockRecord) -> SuperblockRecord {
        SuperblockRecord {
            view: self.view,
            log_view: self.log_view,
            commit_max: self.commit_max,
            ..record
        }
    }

    pub(crate) fn change(self, group: GroupId) -> Change<Self> {
        Change {
            group,
            revision: self.revision,
            line: Some(self),
        }
    }
}

impl Row for Views {
    const NAME: &str = "streams/views.superblocks";
    const MAGIC: &[u8; 8] = b"biplview";

    fn queue() -> QueueId {
        Queues::shared().offsets()
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    fn encode(&self) -> u128 {
        let views = u64::from(self.view.0) | u64::from(self.log_view.0) << 32;
        u128::from(views) | u128::from(self.commit_max.0) << 64
    }

    fn decode(revision: u64, value: u128) -> Option<Self> {
        let (view, log_view) = (View(value as u32), View((value >> 32) as u32));
        (log_view <= view).then_some(Self {
            revision,
            view,
            log_view,
            commit_max: Op((value >> 64) as u64),
        })
    }
}

impl PartitionPlane {
    /// Adds to what a folder holds the views that its superblock does not have yet.
    pub(crate) fn heed_views(&mut self, spec: &GroupSpec, recovered: &mut Recovered) {
        let row = self.views.line(spec.group, spec.created_revision);
        let (Some(row), Some(record)) = (row, &mut recovered.superblock.record) else {
            return;
        };
        if let Verdict::SetAside { .. } = recovered.verdict {
            // The view stays promised, the log that is given up does not.
            record.view = record.view.max(row.view);
            let row = Views {
                view: record.view,
                log_view: View(0),
                commit_max: Op::ZERO,
                ..row
            };
            self.view_changes.push(row.change(spec.group));
        } else if row > Views::of(row.revision, record) && row.log_view >= record.log_view {
            recovered.views = Some(row);
            recovered.log.heed_commit(row.commit_max);
        }
    }

    /// The answer to a write of the file: the replicas that waited for it go on.
    pub(crate) fn views_disk(&mut self, done: &DiskCompletion, out: &mut Outputs) {
        let (now, most) = (self.now(), self.node.limits.disk_retry_ticks_max);
        for change in self.views.complete(done.token, &done.result, now, most) {
            let running = self.running(change.group);
            let is_same = running.is_some_and(|it| it.spec.created_revision == change.revision);
            if let Some(views) = change.line.filter(|_| is_same) {
                self.visit(change.group, out, |group, context| {
                    group.on_views(views, context);
                });
            }
        }
        self.views.pump(now, out);
    }
}
