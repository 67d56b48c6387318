//! Reads the metadata folder at boot, finds damage in it, and decides what the replica has lost, so
//! that it never votes or serves as if it still had that data.
//!
//! | Damaged | Loss | Recovery in a cluster |
//! |---|---|---|
//! | records of the log | those ops | the replica repairs them, and never nacks them |
//! | the snapshot | the state | the replica still votes, and serves once it has the state |
//! | a superblock | its view and log view | the replica is amnesic |
//!
//! A damaged file is quarantined by a rename, not deleted. A replica without peers cannot fetch
//! what it has lost, so it refuses to start.

use std::fmt;
use std::ops::RangeInclusive;

use biplane_journal::{
    DiskOp, DiskPath, DiskView, Entry, Identity, LoadedSuperblock, MemoryDisk,
    OpenError as JournalError, Pairing, ReadFileError, Recovered, SUPERBLOCK_BYTES_MAX,
    SuperblockCopy, SuperblockDecodeError, SuperblockError, SuperblockRecord, WalConfig,
    Witnessing, check_pairing, decode_superblock, load_superblock, open_snapshot,
    read_around_damage, read_file, recover_witnessed,
};
use biplane_state_transfer::METADATA_ARTIFACT_BYTES_MAX;
use biplane_wire::{Checksum, Op, xxh3};

use super::config::OpenError;
use super::paths::{MEDIUM_ERROR, folder, snapshot_path};
use super::recovery_mark::MetadataLoss;
use super::storage::{LoadedFiles, QUEUE_LOG, SavedSnapshot};
use crate::snapshot::{Snapshot, decode_snapshot};

/// The most bytes that a snapshot file has beyond its payload.
const TRAILER_BYTES: u64 = 64;

/// The highest head at which a replica without a snapshot keeps its log. The consensus core bounds
/// the distance between its log and its state. Beyond this op, the replica recovers as if its disk
/// were empty.
const STATELESS_OP_MAX: Op = Op(1 << 23);

/// The file that lists the log's records, so that a lost record is noticed.
const WITNESS: &str = "journal.witness";

/// A damaged part of the metadata folder.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileDamage {
    /// The file's path, relative to the data folder.
    pub path: DiskPath,
    /// The ops that are unreadable, if the file is the log.
    pub ops: Option<RangeInclusive<Op>>,
    /// What is wrong.
    pub reason: String,
}

impl fmt::Display for FileDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.reason)
    }
}

/// Lists the damage in the metadata folder of a stopped node, and changes nothing. The remains of
/// an interrupted write do not count as damage.
///
/// # Errors
///
/// A failing disk, or files of another cluster or a newer release.
pub fn find_damage(disk: &dyn DiskView) -> Result<Vec<FileDamage>, OpenError> {
    let Some(record) = copies(disk)?.into_iter().find_map(|copy| copy.record) else {
        // Without a superblock the cluster id is unknown, so the other files cannot be checked.
        let exists = |path: &DiskPath| disk.len(path).is_ok_and(|len| len.is_some());
        let is_used = exists(&folder()?.join(WITNESS)?);
        let mut damage = damaged_copies(&copies(disk)?, None);
        damage.retain(|it| is_used || exists(&it.path));
        return Ok(damage);
    };
    let identity = record.1.identity;
    let log_config = WalConfig::metadata(QUEUE_LOG, identity.cluster, u64::MAX, u32::MAX);
    Ok(FolderContents::read(identity, log_config, disk)?.damage)
}

/// The contents of the metadata folder, and the damage that was found in it.
pub(super) struct FolderContents {
    /// The superblock, the log and the encoded snapshot, with which the storage opens.
    pub(super) files: LoadedFiles,
    /// Whether the superblock refers to (is *paired* with) the snapshot that was found.
    pub(super) pairing: Pairing,
    pub(super) snapshot: Option<Snapshot>,
    pub(super) damage: Vec<FileDamage>,
    pub(super) loss: MetadataLoss,
    /// The files to quarantine. The plane continues without them.
    pub(super) to_quarantine: Vec<DiskPath>,
    /// Why a replica without peers cannot start.
    pub(super) refusal: Option<OpenError>,
}

impl FolderContents {
    /// Reads all files. Damage is recorded in the result; an error means that the node must not
    /// start.
    pub(super) fn read(
        identity: Identity,
        log_config: WalConfig,
        disk: &dyn DiskView,
    ) -> Result<Self, OpenError> {
        let mut this = Self {
            files: LoadedFiles {
                identity,
                superblock: LoadedSuperblock {
                    record: None,
                    sequence: 0,
                },
                is_superblock_outdated: false,
                log: read_log(&log_config, &MemoryDisk::new(), Op::ZERO)?,
                log_config,
                saved: None,
            },
            pairing: Pairing::Empty,
            snapshot: None,
            damage: Vec::new(),
            loss: MetadataLoss::Nothing,
            to_quarantine: Vec::new(),
            refusal: None,
        };
        // The order matters: the snapshot is checked against the superblock, and the log is read
        // from the snapshot's op on.
        this.read_superblock(disk)?;
        this.read_snapshot(disk)?;
        this.read_log(disk)?;
        this.to_quarantine
            .retain(|path| disk.len(path).is_ok_and(|len| len.is_some()));
        Ok(this)
    }

    /// Whether the folder has no superblock, no log and no snapshot.
    pub(super) fn is_empty(&self) -> bool {
        self.files.superblock.record.is_none() && !self.has_data()
    }

    pub(super) fn has_data(&self) -> bool {
        !self.files.log.is_empty() || self.snapshot.is_some()
    }

    /// The last op that the snapshot covers, or 0 without a snapshot.
    pub(super) fn snapshot_op(&self) -> Op {
        self.files.saved.as_ref().map_or(Op::ZERO, |saved| saved.op)
    }

    fn read_superblock(&mut self, disk: &dyn DiskView) -> Result<(), OpenError> {
        let expected = self.files.identity;
        let error = match load_superblock(disk, &folder()?, &expected) {
            Ok(loaded) => {
                self.files.superblock = loaded;
                return Ok(());
            }
            Err(error) => error,
        };
        if matches!(&error, SuperblockError::Disk(error) if error.kind != MEDIUM_ERROR) {
            return Err(error.into());
        }
        let copies = copies(disk)?;
        let records = copies.iter().filter_map(|copy| copy.record);
        let survivor = records.max_by_key(|it| it.0).map(|(_, record)| record);
        if let Some(found) = survivor.map(|it| it.identity).filter(|it| *it != expected) {
            return Err(SuperblockError::IdentityMismatch { expected, found }.into());
        }
        // The damaged copy may have had a later view than the surviving one. So the replica uses
        // the survivor, but still becomes amnesic.
        self.files.superblock.record = survivor;
        self.damage.extend(damaged_copies(&copies, Some(&error)));
        self.to_quarantine.extend(copies.map(|copy| copy.path));
        self.record_loss(MetadataLoss::AcknowledgedOps, error.into());
        Ok(())
    }

    fn read_snapshot(&mut self, disk: &dyn DiskView) -> Result<(), OpenError> {
        let path = snapshot_path()?;
        let error = match self.load_snapshot(disk, &path)? {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        if let Some(record) = &mut self.files.superblock.record {
            record.checkpoint_op = Op::ZERO;
            record.checkpoint_checksum = Checksum::ZERO;
        }
        self.record_damage(path.clone(), None, error.to_string());
        self.to_quarantine.push(path);
        self.record_loss(MetadataLoss::State, error);
        Ok(())
    }

    /// Loads the snapshot and checks it against the superblock. The inner error reports damage, and
    /// the outer one any other failure.
    fn load_snapshot(
        &mut self,
        disk: &dyn DiskView,
        path: &DiskPath,
    ) -> Result<Result<(), OpenError>, OpenError> {
        let bytes = match read_file(disk, path, METADATA_ARTIFACT_BYTES_MAX + TRAILER_BYTES) {
            Err(ReadFileError::Disk(error)) if error.kind == MEDIUM_ERROR => {
                return Ok(Err(ReadFileError::Disk(error).into()));
            }
            read => read?,
        };
        let mut found = None;
        if let Some(bytes) = bytes {
            let file = match open_snapshot(&bytes) {
                Ok(file) => file,
                Err(error) => return Ok(Err(error.into())),
            };
            let decoded = match decode_snapshot(file.payload.as_bytes()) {
                // If the file has a valid checksum, a decoding error is not damage: the writer may
                // be a newer release.
                Err(error) if !file.sealed => return Ok(Err(error.into())),
                decoded => decoded?,
            };
            let saved = SavedSnapshot::new(decoded.op, file.payload.as_bytes().into());
            found = Some((saved, decoded));
        }
        let named = found.as_ref().map(|(saved, _)| (saved.op, saved.checksum));
        let paired = check_pairing(self.files.superblock.record.as_ref(), named);
        Ok(paired.map_err(OpenError::from).map(|pairing| {
            self.pairing = pairing;
            (self.files.saved, self.snapshot) = found.unzip();
        }))
    }

    fn read_log(&mut self, disk: &dyn DiskView) -> Result<(), OpenError> {
        let path = self.files.log_config.path.clone();
        let mut log = read_log(&self.files.log_config, disk, self.snapshot_op())?;
        let recorded = self.files.superblock.record;
        // Unreadable bytes may hide acknowledged ops just above the recorded commit point, so
        // `heed_commit` marks those ops as damaged.
        log.heed_commit(recorded.map_or(Op::ZERO, |record| record.commit_max));
        // The log is first written after the first superblock. So a witness without a superblock
        // means that the superblock was lost, and that this is no first boot.
        if log.has_witness() && recorded.is_none() && self.loss < MetadataLoss::AcknowledgedOps {
            self.damage.extend(damaged_copies(&copies(disk)?, None));
            self.loss = MetadataLoss::AcknowledgedOps;
        }
        if log.has_witness() && !log.existed {
            self.record_damage(path.clone(), None, "the file is missing".to_owned());
        }
        for ops in damaged_ops(&log) {
            let reason = match (ops.start().0, ops.end().0) {
                (first, last) if first == last => format!("op {first} cannot be read"),
                (first, last) => format!("ops {first} to {last} cannot be read"),
            };
            self.record_damage(path.clone(), Some(ops), reason);
        }
        if self.snapshot.is_none() && log.head() > STATELESS_OP_MAX {
            self.to_quarantine.extend([folder()?.join(WITNESS)?, path]);
            self.loss = MetadataLoss::AcknowledgedOps;
        } else {
            self.files.log = log;
        }
        Ok(())
    }

    /// Drops the log from its first damaged op on, for a replica without peers whose operator
    /// accepts the loss. Returns the disk ops, which keep a copy of the old log under `suffix`.
    pub(super) fn drop_damaged_ops(
        &mut self,
        disk: &dyn DiskView,
        suffix: &str,
    ) -> Result<Vec<DiskOp>, OpenError> {
        let snapshot_op = self.snapshot_op();
        let config = &self.files.log_config;
        // This is the last op up to which all records are intact and chained.
        let head = self.files.log.contiguous_head();
        if head >= self.files.log.head() {
            return Ok(Vec::new());
        }
        let lost = self.files.log.head().0 - head.0;
        tracing::warn!(
            kept = head.0,
            lost,
            "force-lead: discarding the last metadata ops"
        );
        let kept = self.files.log.entries.iter().filter(|it| it.op() <= head);
        let kept = kept.filter_map(Entry::message).flat_map(|it| it.to_vec());
        let kept: Vec<u8> = kept.collect();
        let mut left = MemoryDisk::new();
        left.put(&config.path, &kept);
        let old = read_around_damage(disk, &config.path).map_err(JournalError::from)?;
        let replace = |path, bytes: Vec<u8>| DiskOp::Replace {
            path,
            data: vec![bytes.into()],
        };
        // Clear the witness last: a crash before that leaves a log that the next start still
        // refuses.
        let steps = vec![
            replace(config.path.with_suffix(suffix)?, old.unwrap_or_default()),
            replace(config.path.clone(), kept),
            replace(folder()?.join(WITNESS)?, Vec::new()),
        ];
        self.files.log = read_log(config, &left, snapshot_op)?;
        if let Some(record) = &mut self.files.superblock.record {
            record.commit_max = record.commit_max.min(head);
            self.files.is_superblock_outdated = true;
        }
        Ok(steps)
    }

    fn record_damage(&mut self, path: DiskPath, ops: Option<RangeInclusive<Op>>, reason: String) {
        self.damage.push(FileDamage { path, ops, reason });
    }

    /// Records a loss, and the error with which a replica without peers refuses to start.
    fn record_loss(&mut self, loss: MetadataLoss, refusal: OpenError) {
        self.loss = self.loss.max(loss);
        self.refusal.get_or_insert(refusal);
        self.files.is_superblock_outdated = true;
    }
}

fn read_log(
    config: &WalConfig,
    disk: &dyn DiskView,
    snapshot_op: Op,
) -> Result<Recovered, OpenError> {
    // A record that the witness does not list was never acknowledged.
    Ok(recover_witnessed(
        config,
        Witnessing::Strict,
        disk,
        snapshot_op,
    )?)
}

/// Returns the ranges of unreadable ops above the snapshot.
fn damaged_ops(log: &Recovered) -> Vec<RangeInclusive<Op>> {
    let mut runs: Vec<RangeInclusive<Op>> = Vec::new();
    let damaged = log.entries.iter().filter(|it| it.message().is_none());
    // `floor` is the snapshot's op. Its record is not needed, because the snapshot has its effect.
    for op in damaged.map(Entry::op).filter(|op| *op > log.floor) {
        match runs.last_mut() {
            Some(run) if run.end().next() == op => *run = *run.start()..=op,
            _ => runs.push(op..=op),
        }
    }
    runs
}

/// One of the two superblock files, with its sequence number and record if it is intact.
struct SuperblockCopyFile {
    path: DiskPath,
    record: Option<(u64, SuperblockRecord)>,
}

/// Reads each of the two superblock files on its own.
fn copies(disk: &dyn DiskView) -> Result<[SuperblockCopyFile; 2], OpenError> {
    let read = |copy: SuperblockCopy| -> Result<SuperblockCopyFile, OpenError> {
        let path = folder()?.join(copy.name())?;
        let bytes = match read_file(disk, &path, SUPERBLOCK_BYTES_MAX as u64) {
            Err(ReadFileError::Disk(error)) if error.kind != MEDIUM_ERROR => {
                return Err(SuperblockError::Disk(error).into());
            }
            read => read.ok().flatten(),
        };
        let bytes = bytes.as_ref().map_or(&[][..], |it| it.as_bytes());
        let with_checksum = bytes.split_last_chunk();
        let has_valid_checksum =
            with_checksum.is_some_and(|(rest, checksum)| xxh3(rest).to_le_bytes() == *checksum);
        match decode_superblock(bytes) {
            // The checksum is valid, so the unknown version comes from a newer release and not from
            // damage.
            Err(error @ SuperblockDecodeError::Version(_)) if has_valid_checksum => {
                Err(SuperblockError::Unverifiable { copy, error }.into())
            }
            decoded => Ok(SuperblockCopyFile {
                path,
                record: decoded.ok(),
            }),
        }
    };
    Ok([read(SuperblockCopy::A)?, read(SuperblockCopy::B)?])
}

/// Lists the unreadable superblock files. If both are readable, `error` means that they contradict
/// each other, and both are listed.
fn damaged_copies(
    copies: &[SuperblockCopyFile; 2],
    error: Option<&SuperblockError>,
) -> Vec<FileDamage> {
    let are_readable = copies.iter().all(|copy| copy.record.is_some());
    let reason = error.filter(|_| are_readable).map(ToString::to_string);
    let reason = reason.unwrap_or_else(|| "the file is damaged or missing".to_owned());
    let damaged = copies
        .iter()
        .filter(|it| are_readable || it.record.is_none());
    let damage = |copy: &SuperblockCopyFile| FileDamage {
        path: copy.path.clone(),
        ops: None,
        reason: reason.clone(),
    };
    damaged.map(damage).collect()
}
