//! Lets a node run several planes, each with a share of its groups, so that it can use several
//! threads.
//!
//! The shared files, in which each partition has a row, have one writer, the first plane. So the
//! layout on disk does not depend on the number of planes. The host carries (*relays*) the changed
//! rows between the planes:
//!
//! ```text
//!   other plane ── rows to write ──► first plane ──► one batch, one sync
//!   other plane ◄─ rows written ──── first plane ◄──┘
//! ```

use biplane_journal::DiskView;
use biplane_wire::GroupId;

use super::PartitionPlane;
use crate::node::io::Outputs;
use crate::node::limits::space_claims::SpaceDemand;
use crate::node::shared_files::bundle::SharedFiles;
use crate::node::shared_files::row_file::Change;
use crate::node::shared_files::rows::{DormantViews, RegistryRow};
use crate::node::shared_files::tail_log::Relayed;
use crate::recovery::Views;

/// Changes of the shared files on their way from one plane to another. The host must deliver them
/// in order.
#[derive(Debug, Default)]
pub struct Rows {
    /// The views and log views of partitions without files.
    dormant: Vec<Change<DormantViews>>,
    registry: Vec<Change<RegistryRow>>,
    /// The views and log views of partitions with files.
    views: Vec<Change<Views>>,
    /// Messages to or from the writer of the tail log.
    tail: Vec<Relayed>,
}

impl Rows {
    fn if_any(self) -> Option<Self> {
        let is_empty = self.dormant.is_empty()
            && self.registry.is_empty()
            && self.views.is_empty()
            && self.tail.is_empty();
        (!is_empty).then_some(self)
    }

    /// Returns the changes for the groups that `is_wanted` accepts and those for all planes, if
    /// there are any.
    pub fn of(&self, is_wanted: impl Fn(GroupId) -> bool) -> Option<Self> {
        fn pick<R: Copy>(all: &[Change<R>], is_wanted: impl Fn(GroupId) -> bool) -> Vec<Change<R>> {
            let wanted = all.iter().filter(|change| is_wanted(change.group));
            wanted.copied().collect()
        }
        let rows = Self {
            dormant: pick(&self.dormant, &is_wanted),
            registry: pick(&self.registry, &is_wanted),
            views: pick(&self.views, &is_wanted),
            tail: self.tail.clone(),
        };
        rows.if_any()
    }
}

impl PartitionPlane {
    /// Joins newly started planes into one node. `owner` returns the index of a group's plane. The
    /// planes divide the node's limits on elections, handovers, repairs and transfers among them.
    ///
    /// This reads the shared files through `view`, which blocks on the disk. They are not written
    /// before [`PartitionPlane::release_rows`]. With only one plane, it does nothing.
    pub fn join(planes: &mut [Self], owner: impl Fn(GroupId) -> usize, view: &dyn DiskView) {
        let count = planes.len();
        let [first, others @ ..] = planes else {
            return;
        };
        if others.is_empty() {
            return;
        }
        let files = SharedFiles::read(first.cx.identity, view);
        first.loss_detector.load_shared_files(files, &mut first.cx);
        first.cx.divide_budgets(count);
        first.cx.files.become_writer();
        for (index, plane) in (1..).zip(others) {
            let is_own = |group| owner(group) == index;
            plane.loss_detector = first.loss_detector.clone();
            plane.cx.divide_budgets(count);
            plane.cx.files.become_follower(&first.cx.files, is_own);
            plane.cx.files.tail_log = first.cx.files.tail_log.split_off(index, is_own);
        }
    }

    /// Lets the first plane write the shared files. The host waits until all planes have read their
    /// folders: the first write replaces a damaged file, and must record every group whose row the
    /// damage may have destroyed.
    pub fn release_rows(&mut self, out: &mut Outputs) {
        self.with_outputs(out, |plane| {
            let cx = &mut plane.cx;
            cx.files.allow_writes(cx.now, &mut cx.out);
        });
    }

    /// Returns the rows that the host must carry to other planes; it asks after every step. The
    /// first plane returns rows that have become durable, for the planes of their groups. Any other
    /// plane returns rows for the first plane to write.
    #[inline]
    pub fn take_rows(&mut self) -> Option<Rows> {
        let files = &mut self.cx.files;
        let has_any = files.dormant.has_relayed()
            || files.registry.has_relayed()
            || files.views.has_relayed()
            || files.tail_log.has_relayed();
        has_any.then(|| Rows {
            dormant: files.dormant.take_relayed(),
            registry: files.registry.take_relayed(),
            views: files.views.take_relayed(),
            tail: files.tail_log.take_relayed(),
        })
    }

    /// Makes the first plane write the rows of another plane.
    pub fn write_rows(&mut self, rows: Rows, out: &mut Outputs) {
        self.with_outputs(out, |plane| {
            plane.cx.files.dormant.accept_relayed(rows.dormant);
            plane.cx.files.registry.accept_relayed(rows.registry);
            plane.cx.files.views.accept_relayed(rows.views);
            plane.receive_for_tail_log(rows.tail);
        });
    }

    /// Tells a plane other than the first that these rows of its groups are durable.
    pub fn note_rows_written(&mut self, rows: Rows, out: &mut Outputs) {
        self.with_outputs(out, |plane| {
            rows.dormant
                .into_iter()
                .for_each(|it| plane.on_dormant_written(it));
            rows.registry
                .into_iter()
                .for_each(|it| plane.on_registry_written(it));
            rows.views
                .into_iter()
                .for_each(|it| plane.on_views_written(it));
            plane.receive_for_tail_log(rows.tail);
        });
    }

    /// Returns the plane's claims on disk space, for the node's [`SpaceTurns`](crate::SpaceTurns).
    #[inline]
    pub fn space_demand(&self) -> SpaceDemand {
        self.cx.budgets.space_claims.demand()
    }

    /// Whether any group is open, opening or closing.
    pub fn has_groups(&self) -> bool {
        !self.slots.is_empty()
    }
}
