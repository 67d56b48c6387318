//! Bundles the files that all partitions of a node share, so that the plane can read, write and
//! hand them over together.
//!
//! Sharing a file lets thousands of partitions share one write and one sync.

use biplane_journal::DiskView;
use biplane_wire::GroupId;

use super::row_file::SharedFile;
use super::rows::{DormantViews, RegistryRow};
use super::tail_log::Tail;
use crate::config::spec::{GroupSpec, NodeIdentity};
use crate::format::paths::Paths;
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
    pub(crate) tail: Tail,
}

impl SharedFiles {
    pub(in crate::node) fn new(identity: NodeIdentity) -> Self {
        Self {
            dormant: SharedFile::new(identity),
            registry: SharedFile::new(identity),
            views: SharedFile::new(identity),
            tail: Tail::default(),
        }
    }

    /// Reads all the files. Blocks on the disk.
    pub(crate) fn read(identity: NodeIdentity, view: &dyn DiskView) -> Self {
        Self {
            dormant: SharedFile::read(identity, view),
            registry: SharedFile::read(identity, view),
            views: SharedFile::read(identity, view),
            tail: Tail::read(view),
        }
    }

    /// Takes over what [`Self::read`] has found.
    pub(crate) fn adopt(&mut self, read: Self) {
        self.dormant.adopt(read.dormant);
        self.registry.adopt(read.registry);
        self.views.adopt(read.views);
        self.tail = read.tail;
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.dormant.is_loaded()
    }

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
    /// so such a folder is the remains of an interrupted removal or creation.
    pub(crate) fn mark_leftovers_stale(&self, spec: &GroupSpec, found: &mut Recovered) {
        let (group, revision) = (spec.group, spec.created_revision);
        if let (Some(fate), Some(key)) = (found.disposal_if_foreign, group.unpack())
            && self.registry.surely_lacks(group, revision)
            && self.dormant.row(group, revision).is_none()
        {
            *found = Recovered::stale(&Paths::new(key), fate);
        }
    }

    /// Removes the rows of a deleted partition, and marks its tail log records from before the
    /// restart as obsolete.
    pub(crate) fn remove_rows(&mut self, group: GroupId, revision: u64) {
        self.registry.remove(group, revision);
        self.views.remove(group, revision);
        self.dormant.remove(group, revision);
        self.tail.inherited.mark_gone((group, revision));
    }

    /// Ends a step: applies the changes that groups have requested, and starts to write them.
    #[inline]
    pub(crate) fn submit_staged(&mut self, now: u64, out: &mut Outputs) {
        self.registry.submit_staged(now, out);
        self.views.submit_staged(now, out);
        self.dormant.submit_staged(now, out);
    }

    /// Starts the next write of each row file, or retries a failed one.
    pub(crate) fn pump(&mut self, now: u64, out: &mut Outputs) {
        self.dormant.pump(now, out);
        self.registry.pump(now, out);
        self.views.pump(now, out);
    }

    /// Makes this plane write the row files for all planes of the node. It begins at
    /// [`Self::allow_writes`].
    pub(crate) fn become_writer(&mut self) {
        self.dormant.become_writer();
        self.registry.become_writer();
        self.views.become_writer();
    }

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
