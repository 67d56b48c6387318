//! Does the disk work that turns a partition folder, as recovery found it, into one that a group
//! can run on (protocol specification, chapter 06, sections 2.2 and 16).
//!
//! That includes creating missing files, and quarantining damaged or stale folders. A group sends
//! nothing before its folder, its first segment and its superblock are durable, because a restart
//! must be able to tell that it has run. A dormant group has no files, and skips this work.

use biplane_journal::{
    DiskCompletion, DiskOp, DiskPath, LoadedSuperblock, SuperblockFile, SuperblockRecord,
};
use biplane_wire::{Op, View};

use crate::config::spec::GroupSpec;
use crate::format::batch::BatchHeader;
use crate::format::checkpoint::CHECKPOINTS_FILE;
use crate::format::paths::{self, Paths};
use crate::format::removal::{self, RemovalReason};
use crate::format::segment_manifest;
use crate::format::segments::Segment;
use crate::node::context::Context;
use crate::node::disk::io_sequence::{IoSequence, Progress};
use crate::node::disk::queues::Queues;
use crate::node::shared_files::rows::DormantViews;
use crate::recovery::conversion::FoundConversion;
use crate::recovery::orphan_folders::Disposal;
use crate::recovery::{Recovered, RecoveryOutcome, without_data};

/// How the replica of an opened group starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartKind {
    /// The partition is being created now.
    NewPartition,
    /// The partition has run on this node before, or may have run on another.
    MayHaveRun,
}

/// A group whose files are being prepared.
pub(crate) struct Opening {
    pub(crate) spec: GroupSpec,
    pub(crate) recovered: Recovered,
    pub(crate) queues: Queues,
    pub(crate) superblock: SuperblockFile,
    pub(crate) start_kind: StartKind,
    /// The group's row in `dormant.superblocks`, if it stays dormant.
    pub(crate) row: Option<DormantViews>,
    /// The tick at which the disk work began.
    pub(crate) began: u64,
    sequence: IoSequence,
}

impl Opening {
    /// Starts the disk work for `spec`, unless the group stays dormant. Returns `None` if the
    /// folder must not be touched. `row` is the group's row in `dormant.superblocks`.
    pub(crate) fn start(
        spec: GroupSpec,
        mut recovered: Recovered,
        row: Option<DormantViews>,
        queues: Queues,
        cx: &mut Context,
    ) -> Option<Self> {
        let paths = Paths::new(spec.group.unpack()?);
        // Untouched means that the disk has nothing of the group, or only the remains of an attempt
        // to create its files.
        let (is_untouched, is_absent) = match recovered.outcome {
            RecoveryOutcome::Refused { .. } | RecoveryOutcome::Unavailable { .. } => return None,
            RecoveryOutcome::Absent => (recovered.offset_floor == 0, true),
            RecoveryOutcome::Stale => (false, true),
            RecoveryOutcome::Usable => (
                row.is_some() && recovered.superblock.record.is_none(),
                false,
            ),
            RecoveryOutcome::Quarantine { .. } => (false, false),
        };
        // A group needs files at once if it replaces a lost folder, cannot rely on
        // `dormant.superblocks`, or reserves the space of its segments in advance.
        let is_dormant = is_untouched
            && folder_replacements(&spec, cx) == 0
            && cx.files.dormant.damage().is_none()
            && !cx.disk.preallocates(spec.group);
        let is_fresh = spec.is_new && is_absent && !(is_dormant && row.is_some());
        let start_kind = if is_fresh {
            StartKind::NewPartition
        } else {
            StartKind::MayHaveRun
        };
        let first = first_record(&spec, start_kind, row, cx);
        // In a cluster, only an op in the log purges. A single node has no log that would tell a
        // new folder of an earlier purge.
        let generation = if cx.has_peers() {
            0
        } else {
            spec.purge_generation
        };
        let (steps, loaded) = if is_dormant {
            recovered = Recovered::empty(RecoveryOutcome::Absent);
            recovered.purge_generation = generation;
            recovered.segments.push(Segment::empty(0));
            recovered.superblock.record = row.map(|_| first);
            (
                Vec::new(),
                LoadedSuperblock {
                    record: Some(first),
                    sequence: 0,
                },
            )
        } else {
            if awaits_owner(&recovered) {
                cx.folder_owners.awaiting_owner_file.push_back(spec.group);
            }
            let records = cx
                .files
                .tail_log
                .recovered_records
                .get((spec.group, spec.created_revision));
            // Add the fixups that save the stranded tail log records in the partition's own files.
            recovered.salvage(records, &paths);
            fixup_steps(&spec, &paths, &mut recovered, row.map(|_| first), cx)
        };
        Some(Self {
            superblock: SuperblockFile::open(paths.dir(), queues.superblock(), &loaded).ok()?,
            began: cx.now,
            sequence: IoSequence::start(queues, steps, cx),
            row: is_dormant.then(|| DormantViews::of(spec.created_revision, &first)),
            spec,
            recovered,
            queues,
            start_kind,
        })
    }

    /// Whether a disk operation has failed and awaits its retry.
    pub(crate) fn is_failing(&self) -> bool {
        self.sequence.is_failing() || self.superblock.failures() > 0
    }

    /// Retries the failed disk operations.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        self.sequence.tick(cx);
        self.superblock.tick(&mut cx.scratch.disk);
        cx.forward_disk_requests();
    }

    /// Handles a completion of one of the group's queues. Returns `true` once the group may be
    /// opened.
    pub(crate) fn on_disk(&mut self, done: &DiskCompletion, cx: &mut Context) -> bool {
        let mut is_ready = false;
        if done.queue == self.queues.superblock() {
            is_ready = self
                .superblock
                .complete(done, &mut cx.scratch.disk)
                .is_some();
        } else if self.sequence.complete(done, "opening a partition", cx) == Progress::Done {
            is_ready = self.superblock.durable().is_some();
            if !is_ready {
                let record = first_record(&self.spec, self.start_kind, None, cx);
                self.superblock.persist(record, &mut cx.scratch.disk);
            }
        }
        cx.forward_disk_requests();
        is_ready
    }
}

/// Whether the folder lacks its `owner` file, which names its partition and the cluster's history.
/// That file is written later, once the disk is known to have free space: after an upgrade all
/// folders lack it, and would use up a full disk's reserve.
fn awaits_owner(recovered: &Recovered) -> bool {
    recovered.outcome == RecoveryOutcome::Usable && recovered.owner.is_none()
}

/// Returns the disk operations that make a folder usable, beginning with the fixups that recovery
/// has planned, and the superblock that results. Updates `recovered` to what the folder then
/// contains.
fn fixup_steps(
    spec: &GroupSpec,
    paths: &Paths,
    recovered: &mut Recovered,
    dormant_record: Option<SuperblockRecord>,
    cx: &Context,
) -> (Vec<DiskOp>, LoadedSuperblock) {
    let writes_owner_later = awaits_owner(recovered);
    let mut steps = std::mem::take(&mut recovered.fixups);
    if recovered.outcome == RecoveryOutcome::Stale {
        match recovered.disposal {
            Disposal::Remove => {
                steps.extend(RemovalReason::Deleted.remove_folder(paths, cx.unique_number()))
            }
            Disposal::Quarantine(_) => steps.push(paths::sync_dir(paths.parent())),
        }
    }
    let loaded = &mut recovered.superblock;
    if let RecoveryOutcome::Quarantine { number, .. } = recovered.outcome {
        // Keep the view but reset the log view, or the replica would vote with an empty log as if
        // that were the log of its last view.
        loaded.record = loaded.record.map(without_data);
        loaded.sequence = u64::from(loaded.record.is_some());
        steps.extend(quarantine_steps(paths, number, loaded.record));
    }
    steps.extend(folder_steps(paths));
    if let Some(mut owner) = cx.folder_owners.owner(spec).filter(|_| !writes_owner_later) {
        // A node that does not know its history id yet keeps the one in the folder.
        owner.history_id = owner.history_id.or_else(|| recovered.owner?.history_id);
        steps.extend((recovered.owner != Some(owner)).then(|| owner.write(paths)));
    }
    let has_record = recovered.outcome == RecoveryOutcome::Usable
        && matches!(recovered.conversion, FoundConversion::Intact(_));
    let unrecorded = spec.converted.filter(|_| !has_record);
    steps.extend(unrecorded.map(|record| record.write(paths, spec.created_revision)));
    let folder_replacements = folder_replacements(spec, cx);
    if recovered.folder_replacements != folder_replacements {
        steps.extend(replacement_steps(paths, folder_replacements));
    }
    // A dormant group now needs files, so its views move from its row into a superblock.
    if let (Some(record), None) = (dormant_record, loaded.record) {
        steps.push(paths::superblock_write(paths.dir(), &record, 1));
        loaded.record = Some(record);
        loaded.sequence = 1;
    }
    if recovered.outcome != RecoveryOutcome::Usable && !cx.has_peers() {
        recovered.purge_generation = spec.purge_generation;
        steps.extend(generation_step(
            paths,
            spec.purge_generation,
            spec.created_revision,
        ));
    }
    // A checkpoint without any bytes in its file is the state before the first op. The empty file
    // tells this folder from one of an older release.
    let is_at_start = recovered.checkpoint.is_some() && recovered.checkpoints_len == Some(0);
    if is_at_start && cx.has_peers() && !spec.options.needs_prepare_log() {
        steps.push(paths::write(
            paths.file(CHECKPOINTS_FILE),
            0,
            Vec::new(),
            false,
        ));
    }
    if recovered.segments.is_empty() {
        let start = first_offset(recovered);
        steps.push(segment_manifest::create(paths));
        steps.extend(paths.create_segment(start));
        recovered.segments.push(Segment::empty(start));
    }
    steps.extend(offset_floor_steps(paths, recovered));
    steps.append(&mut recovered.last_fixups);
    (steps, recovered.superblock)
}

/// Returns how often this node has replaced the folder of a partition.
fn folder_replacements(spec: &GroupSpec, cx: &Context) -> u64 {
    let row = cx.files.registry.row(spec.group, spec.created_revision);
    row.filter(|_| cx.has_peers())
        .map_or(0, |row| row.folder_replacements())
}

/// Returns the operations that mark a folder as the replacement of a lost one, by writing the
/// number of replacements to its file `refills`. They first remove the lost folder's kept writes,
/// which must not reach the new prepare log, and the flag file that records their existence.
fn replacement_steps(paths: &Paths, folder_replacements: u64) -> [DiskOp; 6] {
    [
        removal::discard(paths::kept_writes_flag_file(&paths.kept_writes())),
        paths::sync_dir(DiskPath::root()),
        DiskOp::CreateDirs {
            path: paths::kept_writes_dir(),
        },
        RemovalReason::Installed.remove_file(paths.kept_writes()),
        paths::sync_dir(paths::kept_writes_dir()),
        paths::replace(
            paths.file(paths::REPLACEMENT_COUNT_FILE),
            folder_replacements.to_le_bytes(),
        ),
    ]
}

/// Returns the operations that make a single node's segments continue at its offset floor. An empty
/// segment marks where the skipped offsets begin.
fn offset_floor_steps(paths: &Paths, recovered: &mut Recovered) -> Vec<DiskOp> {
    let segments = &mut recovered.segments;
    let floor = recovered.offset_floor;
    let mut steps = Vec::new();
    while let Some(last) = segments.last_mut().filter(|last| last.next < floor) {
        let start = if last.size > 0 { last.next } else { floor };
        last.sealed = true;
        steps.extend(paths.create_segment(start));
        segments.push(Segment::empty(start));
    }
    steps
}

/// Returns the first offset of a folder without segments.
///
/// An interrupted install has removed the segments and left only their end offset, the frontier.
/// The batches that the prepare log still has are applied again, so the segments must not begin
/// after them: they would count as applied already.
fn first_offset(recovered: &Recovered) -> u64 {
    let record = recovered.superblock.record;
    let frontier = record.map_or(0, |record| record.offset_frontier);
    let frontier = frontier.max(recovered.offset_floor);
    let mut unapplied = recovered.log.prepares_above(recovered.applied_op());
    let first = unapplied.find_map(BatchHeader::of_prepare);
    first.map_or(frontier, |batch| batch.base_offset.min(frontier))
}

/// Returns the first superblock record of a group without data, with the views of its `row` if it
/// has one.
pub(crate) fn first_record(
    spec: &GroupSpec,
    start_kind: StartKind,
    row: Option<DormantViews>,
    cx: &Context,
) -> SuperblockRecord {
    let created = match start_kind {
        StartKind::NewPartition => spec.created_view,
        StartKind::MayHaveRun => View(0),
    };
    SuperblockRecord {
        view: row.map_or(created, |row| row.view),
        log_view: row.map_or(created, |row| row.log_view),
        // A partition's superblock keeps the revision of its creation in this field.
        checkpoint_checksum: crate::recovery::encode_incarnation(spec.created_revision),
        ..SuperblockRecord::fresh(cx.identity.journal())
    }
}

/// Returns the operations that quarantine a folder, and put an empty one with the same views in its
/// place. A crash at any step leaves one of the two under a name that recovery reads.
fn quarantine_steps(paths: &Paths, number: u64, record: Option<SuperblockRecord>) -> Vec<DiskOp> {
    let dir = paths.dir().clone();
    let next = paths.replacement_dir();
    let sync = || paths::sync_dir(paths.parent());
    let mut steps = vec![
        removal::discard_folder(next.clone()),
        DiskOp::CreateDirs { path: next.clone() },
    ];
    steps.extend(record.map(|record| paths::superblock_write(&next, &record, 1)));
    steps.extend([
        sync(),
        RemovalReason::Damaged.move_away(dir.clone(), paths.quarantine_dir(number)),
        sync(),
    ]);
    steps.extend([removal::rename_temporary(next, dir), sync()]);
    steps
}

/// Returns the operations that create the two subfolders for consumer offsets.
pub(super) fn folder_steps(paths: &Paths) -> [DiskOp; 2] {
    paths
        .offset_folders()
        .map(|path| DiskOp::CreateDirs { path })
}

/// Returns the operations that record the purge generation of a new folder. A partition created
/// after a committed purge has nothing to purge, and without this record a restart would purge its
/// new messages.
pub(crate) fn generation_step(paths: &Paths, generation: u64, revision: u64) -> Vec<DiskOp> {
    if generation == 0 {
        return Vec::new();
    }
    paths.record_purge(generation, Op::ZERO, revision).into()
}

#[cfg(test)]
mod tests {
    use biplane_journal::Identity;
    use biplane_wire::{Checksum, ClusterId, ReplicaId};

    use super::*;

    #[test]
    fn a_superblock_without_data_names_no_log() {
        let record = SuperblockRecord {
            identity: Identity {
                cluster: ClusterId(7),
                replica: ReplicaId(1),
                replica_count: 3,
            },
            view: View(15),
            log_view: View(14),
            commit_max: Op(70),
            checkpoint_op: Op(68),
            offset_frontier: 40,
            checkpoint_checksum: Checksum(9),
        };
        let expected = SuperblockRecord {
            log_view: View(0),
            commit_max: Op::ZERO,
            checkpoint_op: Op::ZERO,
            offset_frontier: 0,
            ..record
        };
        assert_eq!(without_data(record), expected);
    }
}
