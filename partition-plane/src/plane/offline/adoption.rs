//! Keeps what a node has stored about a partition outside its folder away from a folder of another
//! history at the same path. Its logs have other ops at the same positions.

use biplane_journal::{DirEntry, DiskError, DiskOp, DiskPath, DiskView, load_superblock};
use biplane_wire::GroupId;

use crate::config::history::Kinship;
use crate::config::spec::NodeIdentity;
use crate::format::owner::{self, OwnerRecord};
use crate::format::paths::{self, Paths};
use crate::format::removal;
use crate::node::shared_files::row_file::SharedFile;
use crate::node::shared_files::rows::RegistryRow;
use crate::recovery::{Views, scan};

/// A view in which the partition folders of other histories are missing. A replay of the redo files
/// that reads it keeps their writes for the node's own folders.
pub struct OwnFolders<'a> {
    disk: &'a dyn DiskView,
    history_id: Option<u64>,
}

impl<'a> OwnFolders<'a> {
    /// `history_id` is the id that the node has stored.
    pub fn new(disk: &'a dyn DiskView, history_id: Option<u64>) -> Self {
        Self { disk, history_id }
    }

    fn hides(&self, path: &DiskPath) -> bool {
        let read_owner = || {
            let folder = paths::partition_folder(&path.join(owner::FILE_NAME).ok()?)?;
            let file = folder.join(owner::FILE_NAME).ok()?;
            OwnerRecord::decode(&scan::read(self.disk, &file, 0, owner::FILE_BYTES).ok()?)
        };
        read_owner().is_some_and(|it| it.compare_history(self.history_id) == Kinship::Other)
    }
}

impl DiskView for OwnFolders<'_> {
    fn len(&self, path: &DiskPath) -> Result<Option<u64>, DiskError> {
        Ok(self.disk.len(path)?.filter(|_| !self.hides(path)))
    }

    fn read(&self, path: &DiskPath, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        self.disk.read(path, offset, buffer)
    }

    fn list(&self, path: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        if self.hides(path) {
            return Ok(Vec::new());
        }
        self.disk.list(path)
    }
}

/// Returns the disk ops with which a stopped node of a cluster forgets the earlier logs of these
/// partitions, given with their revisions. The folders that take their place must be there, and the
/// redo files must be gone.
pub fn forget_logs(
    node: NodeIdentity,
    partitions: &[(GroupId, u64)],
    disk: &dyn DiskView,
) -> Vec<DiskOp> {
    let mut views = SharedFile::<Views>::read(node, disk);
    let mut registry = SharedFile::<RegistryRow>::read(node, disk);
    let mut steps = Vec::new();
    for &(group, revision) in partitions {
        let paths = Paths::new(group.unpack().expect("a partition"));
        let kept = paths.kept_writes();
        if disk.len(&kept).is_ok_and(|len| len.is_some()) {
            steps.push(removal::discard(paths::kept_writes_flag_file(&kept)));
            steps.push(paths::sync_dir(DiskPath::root()));
            steps.push(removal::discard(kept));
            steps.push(paths::sync_dir(paths::kept_writes_dir()));
        }
        let superblock = load_superblock(disk, paths.dir(), &node.journal());
        if let Some(record) = superblock.ok().and_then(|it| it.record) {
            // The view does not fall, because running clients ignore a route with a lower one.
            views.amend(group, |old| Views {
                view: old.view.max(record.view),
                ..Views::of(revision, &record)
            });
            registry.amend(group, RegistryRow::adopting_folder);
        }
    }
    steps.extend(
        views
            .replacement()
            .into_iter()
            .chain(registry.replacement()),
    );
    steps
}
