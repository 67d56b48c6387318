//! Bundles the files that all partitions of a node share, so that the plane can read, write and
//! hand them over together.
//!
//! Sharing a file lets thousands of partitions share one write and one sync. A *row file* is one of
//! the three files with a row for each partition. Each shard has its own plane: one of them, the
//! *writer*, writes the row files, and the others, its *followers*, send it their changes.
//!
//! A `revision` here is the one that created a partition, and so identifies its incarnation.

use biplane_journal::DiskView;
use biplane_wire::GroupId;

use super::row_file::SharedFile;
use super::rows::{DormantViews, RegistryRow};
use super::tail_log::TailLog;
use crate::config::spec::{GroupSpec, NodeIdentity};
use crate::format::paths::Paths;
use crate::node::disk::write_backlog::GroupBacklog;
use crate::node::io::Outputs;
use crate::recovery::{Recovered, Views};

#[derive(Debug)]
pub(crate) struct SharedFiles {
    /// The views of the partitions that have no files.
    pub(crate) dormant: SharedFile<DormantViews>,
    /// The partitions that have run on this node.
    pub(crate) registry: SharedFile<RegistryRow>,
    /// The latest views and commit points of the partitions that have files.
    pub(crate) views: SharedFile<Views>,
    pub(crate) tail_log: TailLog,
    /// What the plane last added to its write backlog for `dormant`.
    pub(crate) dormant_backlog: GroupBacklog,
}

impl SharedFiles {
    pub(in crate::node) fn new(identity: NodeIdentity) -> Self {
        Self {
            dormant: SharedFile::new(identity),
            registry: SharedFile::new(identity),
            views: SharedFile::new(identity),
            tail_log: TailLog::default(),
            dormant_backlog: GroupBacklog::default(),
        }
    }

    /// Reads all the files, and refuses a row file of another node. Blocks on the disk.
    pub(crate) fn read(identity: NodeIdentity, disk: &dyn DiskView) -> Self {
        Self {
            dormant: SharedFile::read(identity, disk),
            registry: SharedFile::read(identity, disk),
            views: SharedFile::read(identity, disk),
            tail_log: TailLog::read(disk),
            dormant_backlog: GroupBacklog::default(),
        }
    }

    /// Takes over the content that [`Self::read`] has found on disk.
    pub(crate) fn take_over(&mut self, read: Self) {
        self.dormant.take_over(read.dormant);
        self.registry.take_over(read.registry);
        self.views.take_over(read.views);
        self.tail_log = read.tail_log;
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.dormant.is_loaded()
    }

    /// Returns a description of each damaged row file.
    pub(crate) fn damage(&self) -> impl Iterator<Item = &str> {
        let found = [
            self.dormant.damage(),
            self.registry.damage(),
            self.views.damage(),
        ];
        found.into_iter().flatten()
    }

    /// Marks a folder as stale, to be removed or quarantined, if it does not identify its partition
    /// and the registry lacks that partition. A partition is registered before it accepts any op,
    /// so such a folder is left over from an interrupted removal or creation.
    pub(crate) fn mark_leftovers_stale(&self, spec: &GroupSpec, found: &mut Recovered) {
        let group = spec.group;
        let revision = spec.created_revision;
        // Recovery sets `disposal_if_foreign` only for a folder that names no partition. It says
        // whether to remove or to quarantine the folder.
        if let (Some(disposal), Some(key)) = (found.disposal_if_foreign, group.unpack())
            && self.registry.surely_lacks(group, revision)
            && self.dormant.row(group, revision).is_none()
        {
            *found = Recovered::stale(&Paths::new(key), disposal);
        }
    }

    /// Removes the rows of a deleted partition, and marks its tail log records from before the
    /// restart as obsolete.
    pub(crate) fn remove_rows(&mut self, group: GroupId, revision: u64) {
        self.registry.remove(group, revision);
        self.views.remove(group, revision);
        self.dormant.remove(group, revision);
        self.tail_log
            .recovered_records
            .mark_deleted((group, revision));
    }

    /// Ends one call of the plane: applies the changes that groups have requested, and starts to
    /// write them.
    #[inline]
    pub(crate) fn submit_requested(&mut self, now: u64, out: &mut Outputs) {
        self.registry.submit_requested(now, out);
        self.views.submit_requested(now, out);
        self.dormant.submit_requested(now, out);
    }

    /// Starts the next write of each row file, or retries a failed one.
    pub(crate) fn advance_writes(&mut self, now: u64, out: &mut Outputs) {
        self.dormant.advance_writes(now, out);
        self.registry.advance_writes(now, out);
        self.views.advance_writes(now, out);
    }

    /// Makes this plane write the row files for all planes of the node. It writes nothing before
    /// [`Self::allow_writes`].
    pub(crate) fn become_writer(&mut self) {
        self.dormant.become_writer();
        self.registry.become_writer();
        self.views.become_writer();
    }

    /// Lets the writer begin, once all planes have read their partitions' folders. The first write
    /// replaces a damaged file, so it must include every group whose row may have been destroyed.
    pub(crate) fn allow_writes(&mut self, now: u64, out: &mut Outputs) {
        self.dormant.allow_writes(now, out);
        self.registry.allow_writes(now, out);
        self.views.allow_writes(now, out);
    }

    /// Makes this plane leave its writes to `writer`, and copies the rows of its own groups from
    /// there.
    pub(crate) fn become_follower(&mut self, writer: &Self, is_own: impl Fn(GroupId) -> bool) {
        self.dormant.become_follower(&writer.dormant, &is_own);
        self.registry.become_follower(&writer.registry, &is_own);
        self.views.become_follower(&writer.views, &is_own);
    }
}
