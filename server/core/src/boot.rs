//! The start of a node. It evaluates the marker files, operator commands and damage in the data
//! folder, which say how the last run ended and how far the files can be trusted.
//!
//! 1. [`Core::boot`] brings the folder up to date, reads the markers, and opens the core.
//! 2. The driver binds its ports. If it fails, the next start finds the same markers.
//! 3. [`begin_run`] removes the markers, so that a crash of the running node leaves none.
//! 4. After a clean stop, [`end_run`] leaves the marker that says so.
//!
//! Every change is one disk request, and is safe to repeat after a power cut.
//!
//! A *marker* here is a small file, not an op.

mod adoption;
mod folder;
pub mod formats;
pub mod levels;
pub mod migrate;
pub mod operator_commands;
mod salvage;
mod shared_commits;
mod unused_folder;

use std::io;

use biplane_journal::{DiskOp, DiskView, MirrorContent};
use biplane_metadata_plane::{RECOVERY_MARK, RESTORED_MARK};
use biplane_partition_plane::{CommitReplay, FolderOwner, Loss, PartitionPlane, REGISTRY_FILE};
use tracing::warn;

pub use self::adoption::adopt;
pub use self::folder::read;
pub use self::folder::{FileError, Folder};
pub use self::operator_commands::{Order, OrderKind};
pub use super::agreement::ROOT_FILE;
pub use super::agreement::{Origin, stored_history_id};
use super::progress_counters::{self, ProgressCounters};
use super::root_password_reset::RootPasswordReset;
use super::{Core, OpenFailure, Output, Setup, checked_json};

/// The marker that exists from a stop that wrote and synced everything until the next start.
pub const CLEAN_STOP: &str = "stopped.cleanly";
/// The marker that exists while `biplane restore` fills the folder. It records the progress.
pub const RESTORE_UNFINISHED: &str = "restore.unfinished";
/// The name of that marker from the end of the restore until the first start, during which the
/// restore can be repeated.
pub const RESTORE_UNUSED: &str = "restore.unused";
/// The marker that exists while `--fresh` deletes the data.
pub const FRESH_UNFINISHED: &str = "fresh.unfinished";

impl Core {
    /// Opens the core like [`Core::open`], after applying the markers and operator commands in the
    /// folder to `setup`.
    ///
    /// # Errors
    /// The files cannot be trusted, or the disk fails.
    pub fn boot(
        mut setup: Setup,
        folder: &mut dyn Folder,
        wall_micros: u64,
        out: &mut Vec<Output>,
    ) -> Result<Self, OpenFailure> {
        // This comes first, so that nothing changes a folder that a later build has written.
        levels::check(folder.view())?;
        sync_after_unclean_stop(folder)?;
        PartitionPlane::check_shared_files(folder.view()).map_err(FileError::from)?;
        migrate::run(folder)?;
        unused_folder::forget_identity(folder, &setup.metadata)?;
        let nodes = setup.metadata.replica_count;
        let is_new = !has_metadata(folder)? || read(folder, RESTORED_MARK)?.is_some();
        if nodes > 1 && is_new {
            levels::record_new_folder(folder, nodes)?;
        }
        // If redo files are damaged, keep the writes that are still readable. The result lists the
        // files whose loss must be reported.
        let mut lost_files = salvage::salvage_redo_files(folder, setup.metadata.seed)?;
        if nodes == 1 {
            lost_files.extend(shared_commits::replay(folder, &mut setup)?);
            let has_folder =
                setup.unfinished_replay.is_some() || shared_commits::create_folder(folder);
            setup.shares_commits = has_folder && setup.overwrites_in_place;
        }
        let force_lead = Order::read(folder, OrderKind::ForceLead)?;
        if nodes > 1 {
            reconcile_counters(folder, is_new || force_lead.covers_metadata())?;
        }
        setup.metadata_options.force_lead = force_lead.covers_metadata();
        // Only a node that has run has a partition registry.
        setup.metadata_options.has_run = folder
            .view()
            .len(&folder::path(REGISTRY_FILE))
            .map_err(FileError::from)?
            .is_some();
        if setup.metadata.replica_count == 1
            && setup.metadata_options.has_run
            && !force_lead.covers_metadata()
        {
            check_metadata_exists(folder)?;
        }
        // By forcing this node to lead, the operator asserts that no absent node has anything later
        // than the backup.
        if force_lead.covers_metadata() && read(folder, RESTORED_MARK)?.is_some() {
            let path = folder::path(RESTORED_MARK);
            let parent = path.parent().expect("the mark is in a folder");
            folder::execute(folder, DiskOp::Remove { path })?;
            folder::execute(folder, DiskOp::SyncDir { path: parent })?;
        }
        let options = &mut setup.partition_options;
        options.force_lead = force_lead.partitions();
        // With `biplane recover accept-damage` the operator gives up messages that no peer has.
        options.accept_damage = Order::read(folder, OrderKind::AcceptDamage)?.partitions();
        options.stopped_cleanly = read(folder, CLEAN_STOP)?.is_some();
        let mut core = Self::open(setup, folder.view(), wall_micros, out)?;
        for loss in lost_files.iter().map(Loss::of_shared_file) {
            core.monitor.on_loss(&core.metadata, &loss, core.tick);
            out.push(Output::Lost(loss));
        }
        Ok(core)
    }
}

/// Marks the folder as amnesic if its last run found it to be an old copy. A folder that is marked,
/// new or forced to lead then drops its own progress counter, or the peers would take it for an old
/// copy after the next crash.
fn reconcile_counters(folder: &mut dyn Folder, starts_anew: bool) -> Result<(), FileError> {
    let stored = ProgressCounters::read(folder.view());
    if stored.must_rejoin && !starts_anew {
        rejoin(folder)?;
    }
    // Only an empty recovery mark counts: it says that the whole disk may have been lost.
    let is_marked = folder.view().len(&folder::path(RECOVERY_MARK))? == Some(0);
    if !(starts_anew || is_marked) || stored.own.is_none() && !stored.must_rejoin {
        return Ok(());
    }
    let reset = ProgressCounters {
        reached: stored.reached,
        lapsed: stored.lapsed,
        ..ProgressCounters::default()
    };
    folder::write(
        folder,
        progress_counters::FILE,
        &checked_json::encode(&reset),
    )
}

/// Syncs the whole folder after an unclean stop. What a killed process has written may be only in
/// the page cache, where this process would read it and assume that it is durable.
fn sync_after_unclean_stop(folder: &mut dyn Folder) -> Result<(), FileError> {
    let path = folder::path("metadata");
    let has_run = !folder.view().list(&path)?.is_empty();
    if !has_run || read(folder, CLEAN_STOP)?.is_some() {
        return Ok(());
    }
    folder
        .sync_all()
        .map_err(|source| FileError { path, source })
}

fn has_metadata(folder: &dyn Folder) -> Result<bool, FileError> {
    let entries = folder.view().list(&folder::path("metadata"))?;
    let names = ["journal.wal", "snapshot.bin"];
    Ok(entries
        .iter()
        .any(|entry| names.contains(&entry.name.as_str())))
}

/// Refuses a single node that has run before and lost its metadata. It would give the folders of
/// its partitions to new topics.
fn check_metadata_exists(folder: &dyn Folder) -> Result<(), FileError> {
    if has_metadata(folder)? {
        return Ok(());
    }
    let path = folder::path("metadata");
    let text = "the node has run and its metadata is missing (no journal.wal): put it back (is its \
                disk mounted?), restore a backup, or delete all data with --fresh";
    let source = io::Error::new(io::ErrorKind::InvalidData, text);
    Err(FileError { path, source })
}

/// Refuses a folder whose shared commits are not applied, which only [`Core::boot`] can do.
pub(super) fn check_replayed(disk: &dyn DiskView) -> Result<(), FileError> {
    if MirrorContent::read(disk)?.is_none() {
        return Ok(());
    }
    let text = "a single node has crashed on this folder: start and stop `biplane serve` on it";
    Err(FileError {
        path: folder::path(CommitReplay::FOLDER),
        source: io::Error::new(io::ErrorKind::InvalidData, text),
    })
}

/// Refuses a folder that has only a part of its data, because its deletion or a restore was
/// interrupted.
pub fn check_complete(folder: &dyn Folder) -> Result<(), FileError> {
    let unfinished = [
        (
            FRESH_UNFINISHED,
            "a start with --fresh was interrupted, and has deleted a part of the data",
        ),
        (
            RESTORE_UNFINISHED,
            "a restore was interrupted, or this is a standby that is not finished",
        ),
    ];
    for (marker, text) in unfinished {
        let path = folder::path(marker);
        if folder.view().len(&path)?.is_some() {
            let source = io::Error::new(io::ErrorKind::InvalidData, text);
            return Err(FileError { path, source });
        }
    }
    Ok(())
}

/// Removes the markers that are valid for one start only. It must succeed before the core gets its
/// first input.
///
/// # Errors
/// The disk fails.
pub fn begin_run(folder: &mut dyn Folder) -> Result<(), FileError> {
    for kind in OrderKind::ALL {
        let command = Order::read(folder, kind)?;
        if !command.is_empty() {
            let groups = command.names().join(" ");
            warn!(
                groups,
                "applying the order of `biplane recover {}`",
                kind.command()
            );
        }
    }
    if folder.view().len(&folder::path(RESTORE_UNUSED))?.is_some() {
        folder::remove(folder, &[RESTORE_UNUSED])?;
    }
    let [force_lead, accept_damage] = OrderKind::ALL.map(OrderKind::file);
    folder::remove(folder, &[CLEAN_STOP, force_lead, accept_damage])
}

/// Records a clean [`Output::Stopped`], once the disk has executed all requests of the core.
///
/// # Errors
/// The disk fails; the next start then recovers as after a crash.
pub fn end_run(folder: &mut dyn Folder) -> Result<(), FileError> {
    folder::write(folder, CLEAN_STOP, "")
}

/// Removes the file that assigns a partition's `directory` to another cluster history. In a cluster
/// that alone does not suffice: see [`adopt`].
pub fn remove_folder_owner(folder: &mut dyn Folder, directory: &str) -> Result<(), FileError> {
    let path = folder::path(&format!("{directory}/{}", FolderOwner::FILE));
    folder::execute(folder, DiskOp::Remove { path })?;
    let path = folder::path(directory);
    folder::execute(folder, DiskOp::SyncDir { path })
}

/// Marks the folder of a stopped node that may lack ops that it has acknowledged. The node neither
/// votes nor leads until it has caught up with its peers.
///
/// # Errors
/// The disk fails.
pub fn rejoin(folder: &mut dyn Folder) -> Result<(), FileError> {
    // With the recovery mark, an existing partition that the registry does not list is amnesic. So
    // the mark is written first: a start that found neither would trust the old partitions.
    folder::write(folder, RECOVERY_MARK, "")?;
    folder::remove(folder, &[REGISTRY_FILE, CLEAN_STOP])
}

/// Writes the operator command to reset root's password. The node removes the file once the command
/// is done or no longer applies.
pub fn request_root_password_reset(
    folder: &mut dyn Folder,
    command: &RootPasswordReset,
) -> Result<(), FileError> {
    folder::write(
        folder,
        RootPasswordReset::FILE,
        &checked_json::encode(command),
    )
}
