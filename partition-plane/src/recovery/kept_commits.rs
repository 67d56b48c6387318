//! *Kept commits*: acknowledged writes that have left the redo files although their own files lack
//! them, because those fail or their folder is missing. Each partition has one file of them beside
//! the cluster's kept writes, in the same format and with the same
//! flag file. The next start resumes their write-back. If their folder returns only later, or they
//! are incomplete, the recovery of their partition applies them.
//!
//! The first entry is a header. Its path is the partition's folder, its offset the id of the run
//! that made the writes, and its one byte says whether further writes may be lost.

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{Chunk, DiskError, DiskOp, DiskPath, DiskView, Overlay};
use biplane_wire::xxh3;

use crate::format::commit_mark::CommitMark;
use crate::format::paths;
use crate::format::removal::{self, RemovalReason};
use crate::format::segment_manifest::{END_BYTES_MAX, END_NAME};
use crate::recovery::{Recovered, RecoveryOutcome, kept_writes, scan};

/// The kept commits of one partition.
#[derive(Debug, Default)]
pub(crate) struct KeptCommits {
    pub(crate) run_id: u32,
    /// Whether acknowledged writes may be missing from `writes`.
    pub(crate) is_incomplete: bool,
    pub(crate) writes: Vec<DiskOp>,
    /// The checksum of the file that these were read from, if one exists.
    file_hash: Option<u64>,
}

impl KeptCommits {
    /// Sorts `writes` by the folder of their partition.
    pub(crate) fn by_folder(
        run_id: u32,
        writes: impl Iterator<Item = DiskOp>,
    ) -> BTreeMap<DiskPath, Self> {
        let mut by_folder = BTreeMap::<_, Self>::new();
        for write in writes {
            if let Some(folder) = paths::partition_folder(write.path()) {
                let commits = by_folder.entry(folder).or_default();
                commits.run_id = run_id;
                commits.writes.push(write);
            }
        }
        by_folder
    }

    /// Reads the kept commits of a partition's folder, if it has any. A file that is damaged or
    /// missing gives incomplete ones.
    pub(crate) fn read(folder: &DiskPath, disk: &dyn DiskView) -> Result<Option<Self>, DiskError> {
        let [flag, file] = paths::kept_commits(folder);
        let exists = disk.len(&file)?.is_some();
        if !exists && disk.len(&flag)?.is_none() {
            return Ok(None);
        }
        let bytes = scan::read(disk, &file, 0, u64::MAX)?;
        let mut writes = kept_writes::decode(&bytes).unwrap_or_default().into_iter();
        let (run_id, is_incomplete) = match writes.next() {
            Some(DiskOp::Write { offset, data, .. }) => {
                let mut flags = data.iter().flat_map(Chunk::slices).flatten();
                (offset as u32, flags.any(|flag| *flag != 0))
            }
            _ => (0, true),
        };
        Ok(Some(Self {
            run_id,
            is_incomplete,
            writes: writes.collect(),
            file_hash: exists.then(|| xxh3(&bytes)),
        }))
    }

    /// Returns the kept commits that are complete, and whose folders are there to take them.
    pub(crate) fn read_applicable(disk: &dyn DiskView) -> BTreeMap<DiskPath, Self> {
        // Whatever cannot be read here is left to the recovery of its partition, which reports it.
        let entries = disk.list(&paths::kept_writes_dir()).unwrap_or_default();
        let read = |name: &str| {
            let name = name.strip_suffix(paths::KEPT_COMMITS_SUFFIX)?;
            let folder = DiskPath::new(&name.replace('-', "/")).ok()?;
            let mut commits = Self::read(&folder, disk).ok()??;
            commits.writes = commits.applicable_writes(&folder, false, disk).ok()??;
            (!commits.is_incomplete && !commits.writes.is_empty()).then_some((folder, commits))
        };
        entries.iter().filter_map(|it| read(&it.name)).collect()
    }

    /// Returns the operations that durably create or replace the file of these commits.
    pub(crate) fn save(&self, folder: &DiskPath) -> Vec<DiskOp> {
        let mut bytes = Vec::new();
        let flags = [Chunk::from(vec![u8::from(self.is_incomplete)])];
        kept_writes::encode(folder, self.run_id.into(), &flags, &mut bytes);
        for write in &self.writes {
            if let DiskOp::Write {
                path, offset, data, ..
            } = write
            {
                kept_writes::encode(path, *offset, data, &mut bytes);
            }
        }
        bytes.extend(xxh3(&bytes).to_le_bytes());
        let [flag, file] = paths::kept_commits(folder);
        vec![
            create_folder(),
            paths::replace(file, bytes),
            paths::replace(flag, Vec::new()),
        ]
    }

    /// Returns the operations that durably remove a partition's kept commits, if it has any.
    pub(crate) fn remove(folder: &DiskPath) -> Vec<DiskOp> {
        let [flag, file] = paths::kept_commits(folder);
        take_away(flag, RemovalReason::Covered.remove_file(file))
    }

    /// Returns the writes that `folder` needs, or `None` if it is not the folder that got them: it
    /// is missing, or is another copy. Writes to a missing file are left out, since that is damage
    /// which recovery reports.
    ///
    /// Only a folder's `segments.end` can identify it. If damage has emptied that file, the answer
    /// is `assumed_if_empty`, because the folder then looks like that of a new partition.
    pub(crate) fn applicable_writes(
        &self,
        folder: &DiskPath,
        assumed_if_empty: bool,
        disk: &dyn DiskView,
    ) -> Result<Option<Vec<DiskOp>>, DiskError> {
        let end_file = folder.join(END_NAME).expect("a legal name");
        let end = scan::read(disk, &end_file, 0, END_BYTES_MAX)?;
        // A closed mark is found if the folder was copied over an earlier copy of the running node.
        if self.writes.is_empty() || CommitMark::is_closed_by_run(&end, self.run_id) {
            return Ok(Some(Vec::new()));
        }
        let is_own = if end.is_empty() {
            assumed_if_empty && !scan::list(disk, folder)?.is_empty()
        } else {
            CommitMark::may_be_of_run(&end, self.run_id)
        };
        if !is_own {
            return Ok(None);
        }
        let mut writes = Vec::new();
        for write in &self.writes {
            if disk.len(write.path())?.is_some() {
                writes.push(write.clone());
            }
        }
        Ok(Some(writes))
    }

    /// Recovers a partition's folder with these commits in place, and adds the fixups that apply
    /// and then remove them. `recover` reads the folder through the view that it is given.
    pub(crate) fn recover(
        &self,
        folder: &DiskPath,
        is_new_partition: bool,
        disk: &dyn DiskView,
        recover: impl FnOnce(&dyn DiskView) -> Recovered,
    ) -> Result<Recovered, DiskError> {
        let writes = self.applicable_writes(folder, false, disk)?;
        let is_whole = writes.is_some() && !self.is_incomplete;
        let writes = writes.unwrap_or_default();
        let mut found = recover(&Overlay::of(&writes).view(disk));
        let [flag, file] = paths::kept_commits(folder);
        let is_usable = found.outcome == RecoveryOutcome::Usable;
        if is_usable {
            let steps = writes.iter().cloned().chain(syncs_of(&writes));
            found.fixups.splice(..0, steps);
            found.kept_commits = writes;
        }
        if is_usable && !is_whole {
            tracing::error!(%folder, %file, "kept commits are incomplete, or of another copy");
            found.lose_commits(file.clone());
        }
        let fenced = self
            .file_hash
            .and_then(|hash| DiskPath::new(&format!("{}.{hash:016x}.fenced", file.name())).ok());
        let removal = match fenced {
            Some(fenced) if !(is_usable && is_whole || is_new_partition) => {
                RemovalReason::Damaged.move_away(file, fenced)
            }
            _ => RemovalReason::Covered.remove_file(file),
        };
        // The operator may have removed the folder of the file, and its sync would then fail.
        found.last_fixups = vec![create_folder()];
        found.last_fixups.extend(take_away(flag, removal));
        Ok(found)
    }
}

/// Returns one sync for each file of `writes`.
pub(crate) fn syncs_of(writes: &[DiskOp]) -> impl Iterator<Item = DiskOp> {
    let files = BTreeSet::from_iter(writes.iter().map(|write| write.path().clone()));
    files.into_iter().map(|path| DiskOp::Sync { path })
}

fn create_folder() -> DiskOp {
    let path = paths::kept_writes_dir();
    DiskOp::CreateDirs { path }
}

/// Removes the flag file first, because without its file it would report a loss.
fn take_away(flag: DiskPath, removal_of_file: DiskOp) -> Vec<DiskOp> {
    let sync_root = || paths::sync_dir(DiskPath::root());
    vec![
        removal::discard(flag),
        sync_root(),
        removal_of_file,
        // A quarantined file has moved there.
        sync_root(),
        paths::sync_dir(paths::kept_writes_dir()),
    ]
}
