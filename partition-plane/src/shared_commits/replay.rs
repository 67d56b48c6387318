//! Plans how a start applies the commits that the last process has left in the redo files.

use biplane_journal::{DiskError, DiskOp, DiskPath, DiskView, MirrorContent, Overlay};
use biplane_vsr::mutated;

use super::pending::Writes;
use crate::format::commit_mark::CommitMark;
use crate::format::paths::Paths;
use crate::format::segment_manifest::END_BYTES_MAX;
use crate::recovery::kept_commits::{self, KeptCommits};
use crate::recovery::{orphan_folders, scan};

/// The work that must be done before any plane of a node without peers opens: first that of each
/// folder, and then the removal. A crash at any point leaves the same work to the next start.
#[derive(Debug)]
#[non_exhaustive]
pub struct CommitReplay {
    /// The work for each partition folder.
    pub folders: Vec<FolderReplay>,
    /// The operations that remove the redo files, in order.
    pub removal: Vec<DiskOp>,
    /// The redo files that are damaged or missing.
    pub damaged: Vec<DiskPath>,
    /// Whether acknowledged writes may be missing from both redo files. Each partition that has
    /// shared commits then reports a loss, and skips the offsets that it may have assigned.
    pub is_incomplete: bool,
}

/// The commits of one partition.
#[derive(Debug)]
#[non_exhaustive]
pub struct FolderReplay {
    /// The partition's folder.
    pub folder: DiskPath,
    /// The unsynced writes that put the commits in place. It is `None` if the folder is missing,
    /// cannot be read, or is another copy than the one that got them.
    pub writes: Option<Vec<DiskOp>>,
    /// Whether the partition has to apply them itself, because it has older kept commits or must
    /// learn of a loss.
    must_keep: bool,
    pub(super) commits: KeptCommits,
}

impl FolderReplay {
    /// Returns the writes, and the syncs that follow them. If this is `None`, or one of them fails,
    /// the host runs [`Self::keep`].
    #[must_use]
    pub fn apply(&self) -> Option<(&[DiskOp], Vec<DiskOp>)> {
        let writes = self.writes.as_ref().filter(|_| !self.must_keep)?;
        Some((writes, kept_commits::syncs_of(writes).collect()))
    }

    /// Whether the redo files have any write for the folder, or only show a possible loss.
    #[must_use]
    pub fn has_writes(&self) -> bool {
        !self.commits.writes.is_empty()
    }

    /// Returns the operations that save the commits until the partition can open, in order.
    #[must_use]
    pub fn keep(&self) -> Vec<DiskOp> {
        self.commits.save(&self.folder)
    }
}

impl CommitReplay {
    /// The folder of the redo files. The host creates it before it shares commits, and nothing
    /// removes it, so that a start notices if it is gone with everything in it.
    pub const FOLDER: &str = "commits";

    /// Reads the redo files, and the folders that they have writes for. Returns `None` if there is
    /// nothing to do. `stopped_cleanly` says that the folder has the record of a clean stop. It
    /// blocks on the disk.
    ///
    /// # Errors
    ///
    /// The redo files or the kept commits cannot be read, for another reason than damage.
    pub fn read(disk: &dyn DiskView, stopped_cleanly: bool) -> Result<Option<Self>, DiskError> {
        let found = MirrorContent::read(disk)?;
        let Some(mut content) = found.or_else(|| lost_with_their_folder(disk)) else {
            return Ok(None);
        };
        if mutated!(CommitsReplayedInReverse) {
            content.writes.reverse();
        }
        let mut writes = Writes::default();
        for (path, offset, bytes) in &content.writes {
            writes.put(path, *offset, bytes);
        }
        let run_id = content.run_id.unwrap_or(0);
        let mut by_folder = KeptCommits::by_folder(run_id, writes.ops());
        if content.is_incomplete {
            for folder in folders_with_open_marks(true, disk) {
                by_folder.entry(folder).or_default().run_id = run_id;
            }
        }
        let mut folders = Vec::new();
        for (folder, mut commits) in by_folder {
            commits.is_incomplete = content.is_incomplete;
            let earlier = KeptCommits::read(&folder, disk)?;
            let must_keep = commits.is_incomplete || earlier.is_some();
            // A crash has come between saving those and removing the redo files, or their partition
            // has not opened since an earlier run.
            if let Some(earlier) =
                earlier.filter(|it| it.run_id == run_id || commits.writes.is_empty())
            {
                commits.run_id = earlier.run_id;
                commits.is_incomplete |= earlier.is_incomplete;
                commits.writes.splice(..0, earlier.writes);
            }
            // If the folder cannot be read, its partition reports that.
            let writes = commits.applicable_writes(&folder, !stopped_cleanly, disk);
            // A clean stop removes the redo files, so these are left from an earlier copy.
            if stopped_cleanly && matches!(writes, Ok(None)) {
                continue;
            }
            folders.push(FolderReplay {
                folder,
                writes: writes.unwrap_or(None),
                must_keep,
                commits,
            });
        }
        Ok(Some(Self {
            folders,
            removal: content.removal(),
            is_incomplete: content.is_incomplete,
            damaged: content.damaged,
        }))
    }

    /// Whether [`SharedCommits`](super::SharedCommits) can finish the work while the
    /// node runs. It cannot if a partition has to find its commits in a file when it opens.
    #[must_use]
    pub fn can_be_taken_over(&self) -> bool {
        let is_applicable = |it: &FolderReplay| it.writes.is_some() && !it.commits.is_incomplete;
        !self.is_incomplete && self.folders.iter().all(is_applicable)
    }

    /// Returns the writes of all folders, for a reader that changes nothing.
    #[must_use]
    pub fn overlay(&self) -> Overlay {
        let writes = self
            .folders
            .iter()
            .flat_map(|it| it.writes.iter().flatten());
        Overlay::of(&Vec::from_iter(writes.cloned()))
    }
}

/// Returns the content of redo files that are gone with their folder and their marker, if some
/// partition has shared commits. A copy of the data folder may have left those out.
fn lost_with_their_folder(disk: &dyn DiskView) -> Option<MirrorContent> {
    let folder = DiskPath::new(CommitReplay::FOLDER).expect("a legal name");
    // A folder that exists has an error instead of a length.
    let is_missing = disk.len(&folder) == Ok(None);
    (is_missing && folders_with_open_marks(false, disk).next().is_some()).then(|| {
        let mut content = MirrorContent::default();
        content.is_incomplete = true;
        content.damaged.push(folder);
        content
    })
}

/// Lists the partition folders whose newest commits may have been only in the redo files.
fn folders_with_open_marks(
    if_unreadable: bool,
    disk: &dyn DiskView,
) -> impl Iterator<Item = DiskPath> {
    let groups = orphan_folders::list(disk).groups.into_iter();
    let all = groups.filter_map(|group| group.unpack()).map(Paths::new);
    all.filter(move |paths| {
        let end = scan::read(disk, &paths.end_file(), 0, END_BYTES_MAX);
        end.map_or(if_unreadable, |end| CommitMark::is_open_in(&end))
    })
    .map(|paths| paths.dir().clone())
}
