//! The files that all partitions of a node share, and what is done to them together.

use biplane_journal::DiskView;
use biplane_wire::GroupId;

use super::io::Outputs;
use super::rows::{DormantViews, Known};
use super::shared_file::SharedFile;
use super::tail::Tail;
use crate::config::spec::{GroupSpec, NodeIdentity};
use crate::format::paths::Paths;
use crate::recovery::{Recovered, Views};

#[derive(Debug)]
pub(crate) struct SharedFiles {
    pub(crate) dormant: SharedFile<DormantViews>,
    pub(crate) registry: SharedFile<Known>,
    pub(crate) views: SharedFile<Views>,
    pub(crate) tail: Tail,
}

impl SharedFiles {
    pub(super) fn new(identity: NodeIdentity) -> Self {
        Self {
            dormant: SharedFile::new(identity),
            registry: SharedFile::new(identity),
            views: SharedFile::new(identity),
            tail: Tail::default(),
        }
    }

    /// Blocks on the disk.
    pub(crate) fn read(identity: NodeIdentity, view: &dyn DiskView) -> Self {
        Self {
            dormant: SharedFile::read(identity, view),
            registry: SharedFile::read(identity, view),
            views: SharedFile::read(identity, view),
            tail: Tail::read(view),
        }
    }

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

    /// A partition enters the registry before it takes any op. So if it is not there, a folder that
    /// names no partition is what an interrupted removal or creation has left, and is not opened.
    pub(crate) fn disown_leftovers(&self, spec: &GroupSpec, found: &mut Recovered) {
        let (group, revision) = (spec.group, spec.created_revision);
        if let (Some(fate), Some(key)) = (found.fate_if_foreign, group.unpack())
            && self.registry.surely_lacks(group, revision)
            && self.dormant.row(group, revision).is_none()
        {
            *found = Recovered::stale(&Paths::new(key), fate);
        }
    }

    /// The partition is gone.
    pub(crate) fn remove_rows(&mut self, group: GroupId, revision: u64) {
        self.registry.remove(group, revision);
        self.views.remove(group, revision);
        self.dormant.remove(group, revision);
        self.tail.inherited.note_gone((group, revision));
    }

    #[inline]
    pub(crate) fn submit_staged(&mut self, now: u64, out: &mut Outputs) {
        self.registry.submit_staged(now, out);
        self.views.submit_staged(now, out);
        self.dormant.submit_staged(now, out);
    }

    pub(crate) fn pump(&mut self, now: u64, out: &mut Outputs) {
        self.dormant.pump(now, out);
        self.registry.pump(now, out);
        self.views.pump(now, out);
    }

    /// This plane writes them for all planes of the node, from [`Self::release`] on.
    pub(crate) fn lead(&mut self) {
        self.dormant.lead();
        self.registry.lead();
        self.views.lead();
    }

    pub(crate) fn release(&mut self, now: u64, out: &mut Outputs) {
        self.dormant.release(now, out);
        self.registry.release(now, out);
        self.views.release(now, out);
    }

    pub(crate) fn follow(&mut self, writer: &Self, is_own: impl Fn(GroupId) -> bool) {
        self.dormant.follow(&writer.dormant, &is_own);
        self.registry.follow(&writer.registry, &is_own);
        self.views.follow(&writer.views, &is_own);
    }
}
