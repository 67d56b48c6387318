//! The partition folders of a stopped node that its next start would not open.

use std::collections::BTreeMap;
use std::path::Path;

use biplane_journal::{DiskPath, DiskView as _};
use biplane_metadata_plane::state::MetadataState;
use biplane_partition_plane::offline::{uses_shared_commits, uses_tail_log};
use biplane_partition_plane::{FolderOwner, History, Kinship};
use biplane_wire::GroupId;

use crate::core::boot::stored_history_id;
use crate::driver::storage::file_disk::FileView;
use crate::tools::files::partition_folder;

/// What was found in place of a partition's own folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::tools) enum Foreign {
    /// The folder of the same partition from another cluster history.
    Copy,
    /// Like `Copy`, from a node whose tail log or redo files may have had its newest ops.
    CopyAfterCrash,
    /// Like `Copy`, with a prepare log whose newest writes may be in the redo files of its node.
    CopyWithoutRedo,
    OtherPartition,
}

impl Foreign {
    /// Returns what the partition folders in `files` are to the node whose data folder is `root`.
    /// `lacks_redo` says that they were taken from a node of a cluster without its redo files.
    pub(in crate::tools) fn find(
        root: &Path,
        files: &FileView,
        state: &MetadataState,
        lacks_redo: bool,
    ) -> BTreeMap<GroupId, Self> {
        let history = History::with_id(stored_history_id(&FileView::of(root)));
        let classified = state.topology().filter_map(|spec| {
            let owner = FolderOwner::read(spec.group, files)?;
            let is_same = owner.created_revision == spec.created_revision
                && owner.created_at == spec.created_at;
            let may_be_incomplete = || {
                uses_tail_log(spec.group, spec.created_revision, files)
                    || uses_shared_commits(spec.group, files)
            };
            let has_prepare_log = || {
                let folder = partition_folder(spec.group);
                let log = DiskPath::new(&format!("{folder}/prepares-{}", spec.created_revision));
                log.is_ok_and(|log| files.list(&log).is_ok_and(|it| !it.is_empty()))
            };
            let foreign = match history.compare(History::with_id(owner.history_id)) {
                Kinship::Other if is_same && lacks_redo && has_prepare_log() => {
                    Self::CopyWithoutRedo
                }
                Kinship::Other if is_same && may_be_incomplete() => Self::CopyAfterCrash,
                Kinship::Other if is_same => Self::Copy,
                Kinship::Other => Self::OtherPartition,
                // A node may stop before it has removed the folder of a deleted partition.
                _ if is_same || owner.created_revision != spec.created_revision => return None,
                _ => Self::OtherPartition,
            };
            Some((spec.group, foreign))
        });
        classified.collect()
    }

    pub(in crate::tools) fn words(self) -> &'static str {
        match self {
            Self::Copy => {
                "its directory is a copy from another history, such as a restored node's; \
                 `biplane recover adopt` keeps its messages"
            }
            Self::CopyAfterCrash => {
                "its directory is a copy from a node that had not stopped cleanly, and may lack \
                 the newest messages and offsets, which are in streams/*.tail or commits/ of that \
                 node; start and stop that node, and copy the directory again"
            }
            Self::CopyWithoutRedo => {
                "its directory is a copy from another history, and may lack the newest messages \
                 and offsets, which are in commits/ of its node; move it back or away, and name \
                 that node's data folder in `biplane recover adopt PARTITION --from DIR`"
            }
            Self::OtherPartition => {
                "its directory is of another partition; put the right one back, or move it away"
            }
        }
    }
}
