//! Crash recovery of one partition: reads its folder at startup, and decides how to make the files
//! consistent (chapter 06 section 16, chapter 04 section 5.3).
//!
//! [`recover`] only reads. It returns the state that it found, and the *fixups*: disk ops that
//! bring the files in line with that state. The plane runs them before the replica takes part in
//! its group. A damaged file costs only the data in it, and damaged data that leaves the folder is
//! quarantined.

mod batch_ids;
mod checkpoint;
pub(crate) mod conversion;
mod error;
pub(crate) mod file_state;
mod gaps;
mod iggy;
pub(crate) mod kept_commits;
pub(crate) mod kept_writes;
mod offsets;
pub(crate) mod orphan_folders;
mod outcome;
pub(crate) mod prepare_log;
mod purge;
mod quarantine;
mod salvage;
pub(crate) mod scan;
mod segment_list;
mod staging;
pub(crate) mod tail_log;
pub(crate) mod torn_folders;
mod torn_index;
mod torn_writes;
pub mod unreadable;
mod verify;

use std::cell::OnceCell;

use biplane_journal::{
    DirEntry, DiskError, DiskPath, DiskView, LoadedSuperblock, OpenError, QueueId, SuperblockError,
    SuperblockRecord, decode_superblock, load_superblock,
};
use biplane_wire::{Checksum, Op, PartitionKey, PrepareHeader, View};

use self::conversion::FoundConversion;
use self::error::Unreadable;
use self::file_state::Sharing;
pub use self::iggy::{IggyRefusal, check_iggy_folder};
use self::kept_commits::KeptCommits;
pub use self::kept_writes::{KeptWrites, kept_writes};
pub use self::outcome::Recovered;
pub(crate) use self::outcome::{RecoveryOutcome, Views};
use self::prepare_log::{LogError, RecoveredLog};
use self::purge::Data;
pub use self::verify::verify;
pub(crate) use self::verify::verify_found;
use crate::config::limits::Limits;
use crate::config::log::Log;
use crate::config::options::RecoveryOptions;
use crate::config::spec::GroupSpec;
pub use crate::config::spec::NodeIdentity;
use crate::format::batch::BatchHeader;
use crate::format::checkpoint::CHECKPOINTS_FILE;
use crate::format::conversion::FILE_NAME as CONVERSION_FILE;
use crate::format::marker::Marker;
use crate::format::owner::OwnerRecord;
use crate::format::paths::{self, INSTALL_BEGUN_FILE, Paths, sync_dir};
use crate::format::removal::{self, RemovalReason};

const SUPERBLOCKS: [&str; 2] = ["superblock.a", "superblock.b"];
/// The maximum number of bytes that are read from a file with one small record.
const RECORD_BYTES_MAX: u64 = 4096;

/// Reads the folder of the partition that `log` names. It blocks on the disk, and may run on any
/// thread.
pub fn recover(node: NodeIdentity, limits: &Limits, log: &Log, disk: &dyn DiskView) -> Recovered {
    let spec = &log.spec(false);
    recover_with(
        node,
        (limits, &RecoveryOptions::default()),
        spec,
        None,
        disk,
    )
}

/// Works like [`recover`], but also uses what the host knows about the last stop (`options`) and
/// about the partition (`owner`).
pub(crate) fn recover_with(
    node: NodeIdentity,
    (limits, options): (&Limits, &RecoveryOptions),
    spec: &GroupSpec,
    owner: Option<OwnerRecord>,
    disk: &dyn DiskView,
) -> Recovered {
    let Some(key) = spec.group.unpack() else {
        let reason = format!("{} is not a partition", spec.group);
        return Recovered::empty(RecoveryOutcome::Refused { reason });
    };
    let paths = Paths::new(key);
    let unavailable = |error: DiskError| {
        let reason = error.to_string();
        Recovered::empty(RecoveryOutcome::Unavailable { reason })
    };
    let conversion = match FoundConversion::read(spec, &paths, disk) {
        Ok(conversion) => conversion,
        Err(error) => return unavailable(error),
    };
    let spec = &spec.clone().of_folder(conversion.record());
    let recover = |disk: &dyn DiskView| {
        let folder = Folder {
            node,
            limits,
            options,
            quarantine_folder: OnceCell::new(),
            spec,
            owner,
            disk,
            paths: paths.clone(),
            key,
        };
        let mut found = folder.recover();
        found.conversion = conversion;
        if conversion == FoundConversion::Damaged && found.outcome == RecoveryOutcome::Usable {
            found.redundant_files.push(CONVERSION_FILE);
        }
        // If the folder's files name no partition, only the registry can tell later whether it is
        // foreign.
        found.disposal_if_foreign = folder.disposal_if_unnamed(&found);
        found
    };
    if node.replica_count > 1 || !spec.options.needs_prepare_log() {
        return recover(disk);
    }
    if let Some(&run_id) = options.runs_of_kept_commits.get(paths.dir()) {
        // `disk` shows those writes, and the host puts them in place. A later partition with the
        // same ids has nothing to do with them.
        let mut found = recover(disk);
        if found.manifest.needs_end_sync_at_stop {
            found.manifest.sharing = Sharing::Inherited(run_id);
        }
        return found;
    }
    let found = KeptCommits::read(paths.dir(), disk).and_then(|kept| match kept {
        Some(kept) => kept.recover(paths.dir(), spec.is_new, disk, recover),
        None => Ok(recover(disk)),
    });
    found.unwrap_or_else(unavailable)
}

/// The inputs for the recovery of one partition folder. The submodules add its steps as methods.
struct Folder<'a> {
    node: NodeIdentity,
    limits: &'a Limits,
    spec: &'a GroupSpec,
    /// What the folder's `owner` file should say about the partition's creation and the cluster's
    /// history, if the host knows that.
    owner: Option<OwnerRecord>,
    /// Read-only access to the disk.
    disk: &'a dyn DiskView,
    paths: Paths,
    key: PartitionKey,
    options: &'a RecoveryOptions,
    /// The quarantine folder of this recovery, once it is needed.
    quarantine_folder: OnceCell<DiskPath>,
}

impl Folder<'_> {
    fn recover(&self) -> Recovered {
        let entries = match scan::list(self.disk, self.paths.dir()) {
            Ok(entries) => entries,
            Err(error) => return self.unavailable(error.to_string()),
        };
        // The successor is a folder that replaces a quarantined one. It has the same views, but no
        // data.
        let successor = self.paths.replacement_dir();
        let has_successor = match self.disk.list(&successor) {
            Ok(entries) => !entries.is_empty(),
            Err(error) => return self.unavailable(error.to_string()),
        };
        if entries.is_empty() && has_successor {
            return self.finish_quarantine(successor);
        }
        if entries.is_empty() {
            return Recovered::empty(RecoveryOutcome::Absent);
        }
        let mut found = Recovered::empty(RecoveryOutcome::Usable);
        let loaded = load_superblock(self.disk, self.paths.dir(), &self.node.journal());
        let is_damaged = loaded.is_err();
        found.superblock = match loaded.or_else(|error| self.salvage(error, &mut found)) {
            Ok(superblock) => superblock,
            Err(SuperblockError::Disk(error)) => return self.unavailable(error.to_string()),
            Err(error) => return self.refused(error.to_string()),
        };
        found.owner = match orphan_folders::read_owner(&self.paths, self.disk) {
            Ok(owner) => owner,
            Err(error) => return self.unavailable(error.to_string()),
        };
        let is_marked = orphan_folders::has_removal_marker(&self.paths, self.disk);
        if let Some(stale) = self.stale_if_foreign(&found, is_marked) {
            return stale;
        }
        if self.has_other_durability(&entries) {
            return self.refused("its files were written with another durability".to_owned());
        }
        if is_marked {
            // The marker must not condemn a folder that is put here later.
            let discard = removal::discard_removal_marker(self.paths.dir());
            found.fixups.extend(discard);
        }
        let is_unconverted = self.recover_conversion(&entries, &mut found);
        // A damaged copy may have had a later view, so a replica with peers becomes amnesic.
        found.is_amnesic = is_damaged && self.node.replica_count > 1 || is_unconverted;
        let read = self.read_all(&mut found);
        let causes = (is_damaged, is_unconverted || self.has_missed_switch());
        let read = read.and_then(|()| self.replace_superblock(causes, &mut found));
        match read.and_then(|()| self.take_over_from_iggy(&mut found)) {
            Ok(()) => found,
            // The deliberate bug treats a folder that cannot be read as damaged.
            Err(error) if error.is_damage() || biplane_vsr::mutated!(UnavailableIsDamaged) => {
                self.damaged(error, found.superblock)
            }
            Err(error) => self.unavailable(error.to_string()),
        }
    }

    /// Salvages a damaged superblock: falls back to its newest intact copy. Other errors are passed
    /// on, such as that for the superblock of another replica.
    fn salvage(
        &self,
        error: SuperblockError,
        found: &mut Recovered,
    ) -> Result<LoadedSuperblock, SuperblockError> {
        match &error {
            SuperblockError::Disk(error) if scan::is_medium_error(error) => {}
            SuperblockError::Disk(_) | SuperblockError::IdentityMismatch { .. } => {
                return Err(error);
            }
            _ => {}
        }
        let mut copies = Vec::new();
        for name in SUPERBLOCKS {
            let bytes = scan::read(self.disk, &self.paths.file(name), 0, RECORD_BYTES_MAX)?;
            match decode_superblock(&bytes) {
                Ok((_, record)) if record.identity != self.node.journal() => return Err(error),
                Ok(copy) => copies.push(copy),
                Err(_) => found.damaged_files.push(name.to_owned()),
            }
        }
        found.add_quarantine_reason("the superblock is damaged".to_owned());
        let newer = copies.into_iter().max_by_key(|copy| copy.0);
        Ok(LoadedSuperblock {
            record: newer.map(|copy| copy.1),
            sequence: 0,
        })
    }

    /// If the superblock or the prepare log is damaged, quarantines both, and plans a new
    /// superblock that claims no log. A replica that has missed a conversion needs only the latter.
    /// The plane marks the replica as amnesic before it runs these fixups.
    fn replace_superblock(
        &self,
        (is_damaged, had_memory_log): (bool, bool),
        found: &mut Recovered,
    ) -> Result<(), Unreadable> {
        if !is_damaged && !found.is_amnesic && !self.has_missed_switch() {
            return Ok(());
        }
        let record = found.superblock.record.unwrap_or(SuperblockRecord {
            checkpoint_checksum: encode_incarnation(self.spec.created_revision),
            ..SuperblockRecord::fresh(self.node.journal())
        });
        let record = without_data(record);
        for name in SUPERBLOCKS.iter().filter(|_| is_damaged || !had_memory_log) {
            self.quarantine_copy(name, 0..RECORD_BYTES_MAX, found)?;
        }
        self.quarantine(
            RemovalReason::Damaged,
            [prepare_log::directory(self.spec)],
            found,
        )?;
        // After a crash between the two writes the copies do not match, and recovery salvages them
        // again.
        for sequence in [1, 2] {
            let write = paths::superblock_write(self.paths.dir(), &record, sequence);
            found.fixups.push(write);
        }
        found.superblock.record = Some(record);
        found.superblock.sequence = 2;
        found.log = RecoveredLog::default();
        Ok(())
    }

    /// Finishes a quarantine that a crash has interrupted: the old folder has moved, but its
    /// successor, which has the views, was not renamed yet.
    fn finish_quarantine(&self, successor: DiskPath) -> Recovered {
        let identity = self.node.journal();
        let superblock = match load_superblock(self.disk, &successor, &identity) {
            Ok(superblock) => superblock,
            Err(SuperblockError::Disk(error)) => return self.unavailable(error.to_string()),
            Err(error) => return self.refused(error.to_string()),
        };
        let mut found = Recovered::empty(RecoveryOutcome::Usable);
        found.fixups.push(removal::rename_temporary(
            successor,
            self.paths.dir().clone(),
        ));
        found.fixups.push(sync_dir(self.paths.parent()));
        let recorded_revision = orphan_folders::superblock_revision(superblock.record);
        if recorded_revision.is_some_and(|revision| revision != self.spec.created_revision) {
            found.outcome = RecoveryOutcome::Stale;
        } else {
            found.superblock = superblock;
        }
        found
    }

    /// Reads everything but the superblock. The order matters: `purge.floor` says where the prepare
    /// log begins to count, an unfinished purge decides whether the segments stay, and the
    /// checkpoint may then truncate them.
    fn read_all(&self, found: &mut Recovered) -> Result<(), Unreadable> {
        self.remove_temporary_files(found)?;
        let replacements = scan::read(
            self.disk,
            &self.paths.file(paths::REPLACEMENT_COUNT_FILE),
            0,
            RECORD_BYTES_MAX,
        )?;
        found.folder_replacements = replacements.try_into().map_or(0, u64::from_le_bytes);
        found.receipts = scan::read(self.disk, &self.paths.file(paths::RECEIPTS), 0, u64::MAX)?;
        found.is_install_unfinished = self
            .disk
            .len(&self.paths.file(INSTALL_BEGUN_FILE))?
            .is_some();
        self.read_purge_floor(found)?;
        if self.has_prepare_log() && !found.is_amnesic && !self.has_missed_switch() {
            self.read_log(found)?;
        }
        let is_in_memory = self.node.replica_count > 1 && !self.has_prepare_log();
        let checkpoints = is_in_memory.then(|| self.read_checkpoints()).transpose()?;
        let current = checkpoints
            .as_ref()
            .filter(|_| !found.is_install_unfinished);
        let mut gap_runs = None;
        if self.recover_purge(current, found)? == Data::Kept {
            let table = self.read_segments(found)?;
            self.read_offsets(&table, found)?;
            gap_runs = table.gap_runs;
        }
        checkpoints.map_or(Ok(()), |it| self.restore_checkpoint(it, found))?;
        self.find_gaps(gap_runs.as_deref(), found)
    }

    /// Whether the partition has a prepare log on disk.
    fn has_prepare_log(&self) -> bool {
        self.node.replica_count > 1 && self.spec.options.needs_prepare_log()
    }

    /// Whether the folder's `entries` are those of a replica that keeps its log elsewhere than the
    /// options say. Opening it would ignore the ops that it has acknowledged.
    fn has_other_durability(&self, entries: &[DirEntry]) -> bool {
        let has = |name: &str| entries.iter().any(|entry| entry.name == name);
        let is_logged = has(&prepare_log::directory(self.spec));
        self.node.replica_count > 1
            && self.spec.converted.is_none()
            && is_logged != has(CHECKPOINTS_FILE)
            && is_logged != self.has_prepare_log()
    }

    /// Reads the prepare log. If it is damaged beyond use, or missing although it must exist, the
    /// replica becomes amnesic.
    fn read_log(&self, found: &mut Recovered) -> Result<(), Unreadable> {
        let config = prepare_log::config(self.node, self.limits, self.spec, QueueId(0))?;
        let recorded = found.superblock.record;
        let committed = recorded.map_or(Op::ZERO, |record| record.commit_max);
        // The log is created before the first flush, which precedes the first record in
        // `segments.end`. So such a record proves that the log existed.
        let end = self.paths.file(crate::format::segment_manifest::END_NAME);
        let has_run = found.applied_op() > Op::ZERO || self.disk.len(&end)? > Some(0);
        let name = prepare_log::directory(self.spec);
        let is_missing = self.disk.len(&config.path)?.is_none();
        let reason = match RecoveredLog::read(&config, self.options, self.disk, found.applied_op())
        {
            Ok(_) if is_missing && has_run => "it is missing".to_owned(),
            Ok(log) => {
                found.log = log;
                found.log.set_commit_point(committed);
                return Ok(());
            }
            Err(LogError::Open(OpenError::Disk(error))) if !scan::is_medium_error(&error) => {
                return Err(error.into());
            }
            Err(error) => error.to_string(),
        };
        found.add_quarantine_reason(format!("prepare log {}: {reason}", config.path));
        found.damaged_files.push(name);
        found.is_amnesic = true;
        Ok(())
    }

    /// Returns the offset from which the prepare log has every message that was not known to be in
    /// synced segments. Whatever a power cut left of those messages in the last segment is written
    /// again. A damaged record counts as present, because it is repaired before any later op is
    /// applied.
    ///
    /// If the log has no such message, that is the end of the checkpoint's messages: all that
    /// follows is a placed batch that was never acknowledged. The checkpoint's own batch gives that
    /// end, or else the segment manifest, if it `has_newest_end`.
    fn written_again_from(&self, has_newest_end: bool, found: &Recovered) -> Option<u64> {
        let mut damaged = found.log.damaged_batches(found.applied_op()).next();
        for prepare in found.log.prepares_above(found.applied_op()) {
            let op = prepare.header::<PrepareHeader>().op();
            if damaged.as_ref().is_some_and(|it| it.prepare.op() < op) {
                break;
            } else if Marker::purge_generation(prepare).is_some() {
                damaged = None;
                break;
            } else if let Some(batch) = BatchHeader::of_prepare(prepare) {
                return Some(batch.base_offset);
            }
        }
        if let Some(damaged) = damaged {
            return Some(damaged.batch.base_offset);
        }
        let checkpoint = found.log.prepare_at(found.applied_op());
        match checkpoint.and_then(BatchHeader::of_prepare) {
            Some(batch) => Some(batch.meta().next_offset()),
            None => (has_newest_end && found.log.exists()).then_some(found.manifest.synced.next),
        }
    }

    /// Returns the result for a folder that is too damaged to use. Only a replica with peers can
    /// quarantine it and start empty.
    fn damaged(&self, damage: Unreadable, superblock: LoadedSuperblock) -> Recovered {
        let reason = damage.to_string();
        if self.node.replica_count == 1 {
            return self.refused(reason);
        }
        let outcome = RecoveryOutcome::Quarantine {
            number: self.quarantine_number(),
            reason,
        };
        Recovered {
            superblock,
            ..Recovered::empty(outcome)
        }
    }

    fn unavailable(&self, reason: String) -> Recovered {
        Recovered::empty(RecoveryOutcome::Unavailable { reason })
    }

    fn refused(&self, reason: String) -> Recovered {
        Recovered::empty(RecoveryOutcome::Refused { reason })
    }
}

/// Returns the superblock for a folder whose log is discarded. It keeps the view, but resets the
/// log view. Otherwise the next start would lead or vote with an empty log as if that were the log
/// of its last view.
pub(crate) fn without_data(record: SuperblockRecord) -> SuperblockRecord {
    SuperblockRecord {
        // The deliberate bug keeps the log view.
        log_view: if biplane_vsr::mutated!(EmptyFolderClaimsView) {
            record.log_view
        } else {
            View(0)
        },
        commit_max: Op::ZERO,
        checkpoint_op: Op::ZERO,
        offset_frontier: 0,
        ..record
    }
}

/// Encodes the partition's incarnation for the superblock's `checkpoint_checksum` field. The result
/// is never zero.
pub(crate) fn encode_incarnation(created_revision: u64) -> Checksum {
    Checksum(u128::from(created_revision) | 1 << 127)
}

#[cfg(test)]
mod tests;
