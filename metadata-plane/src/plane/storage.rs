//! Writes the plane's files (prepare log, superblock, snapshot and recovery mark) in an order that
//! is safe against crashes.
//!
//! A checkpoint has three steps, and each is durable before the next begins: the snapshot file
//! replaces the old one, the superblock refers to it, and the log drops the ops that the snapshot
//! covers. The plane can be opened after a crash between any two steps (protocol specification,
//! chapter 04, sections 5.2 and 5.6).
//!
//! Once the superblock refers to a snapshot, a boot trusts that the log's record at the snapshot's
//! op is the committed one. After a state transfer it may be another, so the log erases it before
//! the superblock is written.
//!
//! The folder `metadata/` is *ready* once it exists, with the recovery mark if one is needed.

use std::sync::Arc;

use biplane_journal::{
    DiskCompletion, DiskError, DiskErrorKind, DiskOp, DiskRequest, Identity, LoadedSuperblock,
    Persist, QueueId, Recovered, SuperblockFile, SuperblockRecord, Wal, WalConfig, WalError,
    WalOutput, snapshot_chunks,
};
use biplane_vsr::Input;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::{Checksum, Message, Op, PrepareHeader, View};

use super::config::OpenError;
use super::paths::{folder, snapshot_path};
use super::recovery_mark::{RecoveryMark, RecoveryMarkState};

/// The ids of this plane's disk queues all have this bit, and differ in the lowest bits.
const QUEUES: u64 = 1 << 61;
/// The pause before a failed write of a snapshot is retried.
const SNAPSHOT_RETRY_TICKS: u32 = ticks_from_secs(1) as u32;
/// The token of the disk requests that create the folder and update the recovery mark.
const TOKEN_FOLDER: u64 = 0;

const fn queue(number: u64) -> QueueId {
    QueueId(QUEUES | number)
}

/// Queue of the prepare log.
pub(super) const QUEUE_LOG: QueueId = queue(0);
/// Queue of the superblock.
const QUEUE_SUPERBLOCK: QueueId = queue(1);
/// Queue of the snapshot file.
const QUEUE_SNAPSHOT: QueueId = queue(2);

/// An encoded snapshot that is on disk, or is being written.
#[derive(Clone, Debug)]
pub(crate) struct SavedSnapshot {
    pub(crate) op: Op,
    pub(crate) payload: Arc<[u8]>,
    pub(crate) checksum: Checksum,
}

impl SavedSnapshot {
    pub(crate) fn new(op: Op, payload: Arc<[u8]>) -> Self {
        let checksum = Checksum::of(&payload);
        Self {
            op,
            payload,
            checksum,
        }
    }
}

/// Whether the log's record at the op of a snapshot can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotOpRecord {
    /// The record is the prepare that was committed at that op.
    Committed,
    /// The record may be an old one that never committed, because the snapshot may be a peer's.
    Unverified,
}

/// The current step of a checkpoint.
#[derive(Clone, Debug)]
enum Checkpoint {
    /// The snapshot file is being replaced.
    Writing(SavedSnapshot, SnapshotOpRecord),
    /// The write has failed, and is retried after `ticks`.
    Waiting {
        saved: SavedSnapshot,
        op_record: SnapshotOpRecord,
        ticks: u32,
    },
    /// The log is erasing its records up to and including this op.
    Erasing(Op),
    /// The superblock that refers to the snapshot at this op is being written.
    WritingSuperblock(Op),
}

/// A result of the disk work, which the plane must handle.
#[derive(Debug)]
pub(crate) enum StorageEvent {
    /// An input for the consensus core: the result of an append, a truncation or the write of a
    /// view.
    Core(Input),
    /// The new snapshot file is durable, but the superblock does not refer to it yet.
    SnapshotWritten { op: Op },
    /// The superblock refers to the snapshot, so the log may drop the ops that it covers.
    Checkpointed { op: Op },
    /// The recovery mark has become durable, or has been removed.
    RecoveryMarkChanged(RecoveryMarkState),
    /// The prepare log has failed permanently.
    Failed(WalError),
}

/// The files of the plane.
pub(crate) struct Storage {
    wal: Wal,
    superblock: SuperblockFile,
    /// The record that the superblock must contain. The durable one may be older.
    record: SuperblockRecord,
    /// The recovery mark. The superblock is not written until the folder exists, with the mark if
    /// one is needed.
    recovery_mark: RecoveryMark,
    checkpoint: Option<Checkpoint>,
    saved: Option<SavedSnapshot>,
    /// The token of the last write of a snapshot.
    token: u64,
    /// The ticks for which the durable superblock has differed from `record`.
    superblock_stuck_ticks: u32,
    /// Whether the last write of the superblock or the mark failed for lack of space.
    lacks_space: bool,
    /// The ticks for which the log has waited for free space.
    log_full_ticks: u32,
    /// The ops up to this one have been dropped from the log.
    dropped_through: Op,
    log_slots: u64,
    log_outputs: Vec<WalOutput>,
    events: Vec<StorageEvent>,
}

/// The files as they were read at boot.
pub(super) struct LoadedFiles {
    /// The owner of the folder: cluster, replica and replica count.
    pub(super) identity: Identity,
    pub(super) superblock: LoadedSuperblock,
    /// Whether `superblock` differs from what is on disk, and so must be written again.
    pub(super) is_superblock_outdated: bool,
    /// The contents of the log file.
    pub(super) log: Recovered,
    pub(super) log_config: WalConfig,
    pub(super) saved: Option<SavedSnapshot>,
}

impl Storage {
    pub(super) fn open(
        found: &LoadedFiles,
        op_record: SnapshotOpRecord,
        mark: RecoveryMark,
        disk: &mut Vec<DiskRequest>,
    ) -> Result<Self, OpenError> {
        let mut log_outputs = Vec::new();
        let wal = Wal::open(found.log_config.clone(), &found.log, &mut log_outputs);
        let mut loaded = found.superblock;
        loaded.record.take_if(|_| found.is_superblock_outdated);
        let superblock = SuperblockFile::open(&folder()?, QUEUE_SUPERBLOCK, &loaded)?;
        let fresh = || SuperblockRecord::fresh(found.identity);
        let mut record = found.superblock.record.unwrap_or_else(fresh);
        if let Some(saved) = &found.saved {
            record.commit_max = record.commit_max.max(saved.op);
        }
        let mut storage = Self {
            wal,
            superblock,
            record,
            recovery_mark: mark,
            lacks_space: false,
            checkpoint: None,
            saved: found.saved.clone(),
            token: TOKEN_FOLDER,
            superblock_stuck_ticks: 0,
            log_full_ticks: 0,
            dropped_through: found.log.floor.previous().unwrap_or(Op::ZERO),
            log_slots: found.log_config.slots_max,
            log_outputs,
            events: Vec::new(),
        };
        // Finish a checkpoint that a crash interrupted after the snapshot was written.
        match (&found.saved, op_record) {
            (None, _) => {}
            (Some(_), SnapshotOpRecord::Committed) => storage.reference_saved_snapshot(),
            (Some(saved), SnapshotOpRecord::Unverified) => storage.erase_through(saved.op),
        }
        storage.submit_mark_step(disk);
        storage.collect(disk);
        Ok(storage)
    }

    /// Whether replication waits for the requests of this queue.
    pub(super) fn is_urgent(queue: QueueId) -> bool {
        [QUEUE_LOG, QUEUE_SUPERBLOCK].contains(&queue)
    }

    pub(super) fn owns(queue: QueueId) -> bool {
        [QUEUE_LOG, QUEUE_SUPERBLOCK, QUEUE_SNAPSHOT].contains(&queue)
    }

    /// The newest snapshot that is on disk.
    pub(crate) fn snapshot_on_disk(&self) -> Option<&SavedSnapshot> {
        self.saved.as_ref()
    }

    /// Removes and returns the events since the last call, in order.
    pub(crate) fn take_events(&mut self) -> Vec<StorageEvent> {
        std::mem::take(&mut self.events)
    }

    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// The number of ops that fit into the log above its head.
    pub(crate) fn free_slots(&self) -> u64 {
        self.wal.free_slots()
    }

    /// The highest op that fits into the log before the next checkpoint.
    pub(crate) fn op_limit(&self) -> Op {
        Op(self.dropped_through.0.saturating_add(self.log_slots))
    }

    /// Whether a checkpoint is under way, or the folder is not ready for one.
    pub(crate) fn is_checkpointing(&self) -> bool {
        self.checkpoint.is_some() || !self.recovery_mark.is_folder_ready()
    }

    /// Whether the records that the log had at boot are synced and listed in the witness. They must
    /// not be acknowledged before that.
    pub(crate) fn is_boot_log_synced(&self) -> bool {
        self.wal.is_open()
    }

    pub(crate) fn append(&mut self, prepare: Message, disk: &mut Vec<DiskRequest>) {
        let header = *prepare.header::<PrepareHeader>();
        let (op, checksum) = (header.op(), header.frame.checksum());
        if self.wal.append(prepare, &mut self.log_outputs).is_err() {
            self.notify_core(Input::AppendFailed { op, checksum });
        }
        self.collect(disk);
    }

    pub(crate) fn truncate(&mut self, from: Op, disk: &mut Vec<DiskRequest>) {
        self.wal.truncate(from, &mut self.log_outputs);
        self.collect(disk);
    }

    pub(crate) fn persist_view(
        &mut self,
        view: View,
        log_view: View,
        commit_max: Op,
        disk: &mut Vec<DiskRequest>,
    ) {
        self.record.view = view;
        self.record.log_view = log_view;
        self.record.commit_max = self.record.commit_max.max(commit_max);
        self.persist(disk);
    }

    /// Writes the superblock. If the folder is not ready yet, `on_mark_step` calls this again.
    fn persist(&mut self, disk: &mut Vec<DiskRequest>) {
        if !self.recovery_mark.is_folder_ready() {
            return;
        }
        let record = self.record;
        if self.superblock.persist(record, disk) == Persist::AlreadyDurable {
            self.on_superblock(&record);
        }
    }

    /// Begins a checkpoint. None may be running.
    pub(crate) fn begin_checkpoint(
        &mut self,
        saved: SavedSnapshot,
        op_record: SnapshotOpRecord,
        disk: &mut Vec<DiskRequest>,
    ) {
        assert!(self.checkpoint.is_none(), "one checkpoint at a time");
        self.write_snapshot(saved, op_record, disk);
    }

    fn write_snapshot(
        &mut self,
        saved: SavedSnapshot,
        op_record: SnapshotOpRecord,
        disk: &mut Vec<DiskRequest>,
    ) {
        self.token += 1;
        let path = snapshot_path().expect("the path is legal");
        let data = snapshot_chunks(saved.payload.clone());
        let op = DiskOp::Replace { path, data };
        disk.push(DiskRequest {
            queue: QUEUE_SNAPSHOT,
            token: self.token,
            op,
        });
        self.checkpoint = Some(Checkpoint::Writing(saved, op_record));
    }

    /// Passes a disk completion to the file that it belongs to.
    pub(crate) fn complete(&mut self, completion: DiskCompletion, disk: &mut Vec<DiskRequest>) {
        let is_mark = completion.queue == QUEUE_SNAPSHOT && completion.token == TOKEN_FOLDER;
        if completion.queue == QUEUE_SUPERBLOCK || is_mark {
            let error = completion.result.as_ref().err();
            self.lacks_space = error.is_some_and(|error| error.kind == DiskErrorKind::NoSpace);
        }
        if completion.queue == QUEUE_LOG {
            if let Err(error) = self.wal.complete(completion, &mut self.log_outputs) {
                self.events.push(StorageEvent::Failed(error));
            }
        } else if completion.queue == QUEUE_SUPERBLOCK {
            if let Some(durable) = self.superblock.complete(&completion, disk) {
                self.on_superblock(&durable);
            }
        } else if is_mark {
            self.on_mark_step(&completion, disk);
        } else if completion.token == self.token {
            self.on_snapshot(&completion, disk);
        }
        self.collect(disk);
    }

    fn on_mark_step(&mut self, completion: &DiskCompletion, disk: &mut Vec<DiskRequest>) {
        let before = self.recovery_mark.state();
        let was_prepared = self.recovery_mark.is_folder_ready();
        self.recovery_mark
            .complete(completion.result.as_ref().err());
        if self.recovery_mark.state() != before {
            self.events.push(StorageEvent::RecoveryMarkChanged(
                self.recovery_mark.state(),
            ));
        }
        if !was_prepared {
            self.persist(disk);
        }
        // Continue only after a success. The next tick retries a failed step, which avoids a busy
        // loop.
        if completion.result.is_ok() {
            self.submit_mark_step(disk);
        }
    }

    /// Submits the next pending disk request of the recovery mark.
    fn submit_mark_step(&mut self, disk: &mut Vec<DiskRequest>) {
        disk.extend(self.recovery_mark.next_step(QUEUE_SNAPSHOT, TOKEN_FOLDER));
    }

    pub(super) fn recovery_mark(&self) -> &RecoveryMark {
        &self.recovery_mark
    }

    /// Adds to the recovery mark the peers that this node saw empty during a first boot. The next
    /// tick writes them.
    pub(super) fn record_first_boot_peers(&mut self, peers: biplane_vsr::ReplicaSet) {
        self.recovery_mark.record_first_boot_peers(peers);
    }

    /// Removes the mark, because the recovery has ended. It first stores `revision`, the topology
    /// revision up to which this node may have run partitions before its loss.
    pub(super) fn clear_recovery_mark(&mut self, revision: u64, disk: &mut Vec<DiskRequest>) {
        self.recovery_mark.clear(revision);
        self.submit_mark_step(disk);
    }

    /// Continues a checkpoint after the write of the snapshot file has completed.
    fn on_snapshot(&mut self, completion: &DiskCompletion, disk: &mut Vec<DiskRequest>) {
        let Some(Checkpoint::Writing(saved, op_record)) = self.checkpoint.take() else {
            return;
        };
        if completion.result.is_err() {
            self.checkpoint = Some(Checkpoint::Waiting {
                saved,
                op_record,
                ticks: SNAPSHOT_RETRY_TICKS,
            });
            return;
        }
        let op = saved.op;
        self.record.commit_max = self.record.commit_max.max(op);
        self.saved = Some(saved);
        self.events.push(StorageEvent::SnapshotWritten { op });
        match op_record {
            SnapshotOpRecord::Committed => self.begin_superblock_update(op, disk),
            SnapshotOpRecord::Unverified => self.erase_through(op),
        }
    }

    fn erase_through(&mut self, op: Op) {
        self.checkpoint = Some(Checkpoint::Erasing(op));
        // The metadata log rewrites its file at every drain, so the record really leaves the disk.
        self.wal.drain(op.next(), &mut self.log_outputs);
        self.dropped_through = self.dropped_through.max(op);
    }

    /// Whether the log has dropped its record of `op`.
    pub(super) fn has_erased(&self, op: Op) -> bool {
        self.dropped_through >= op
    }

    fn on_drained(&mut self, kept: Op, disk: &mut Vec<DiskRequest>) {
        if let Some(Checkpoint::Erasing(op)) = self.checkpoint
            && op < kept
        {
            self.begin_superblock_update(op, disk);
        }
    }

    fn begin_superblock_update(&mut self, op: Op, disk: &mut Vec<DiskRequest>) {
        self.checkpoint = Some(Checkpoint::WritingSuperblock(op));
        self.reference_saved_snapshot();
        self.persist(disk);
    }

    /// Makes the next superblock refer to the snapshot that is on disk.
    fn reference_saved_snapshot(&mut self) {
        if let Some(saved) = &self.saved {
            self.record.checkpoint_op = saved.op;
            self.record.checkpoint_checksum = saved.checksum;
        }
    }

    fn on_superblock(&mut self, durable: &SuperblockRecord) {
        self.notify_core(Input::ViewPersisted {
            view: durable.view,
            log_view: durable.log_view,
            commit_max: durable.commit_max,
        });
        if let Some(Checkpoint::WritingSuperblock(op)) = self.checkpoint
            && durable.checkpoint_op == op
        {
            self.checkpoint = None;
            self.events.push(StorageEvent::Checkpointed { op });
        }
    }

    /// Lets the log drop the ops below `keep`.
    pub(crate) fn drain(&mut self, keep: Op, disk: &mut Vec<DiskRequest>) {
        self.wal.drain(keep, &mut self.log_outputs);
        self.dropped_through = self
            .dropped_through
            .max(keep.previous().unwrap_or(Op::ZERO));
        self.collect(disk);
    }

    pub(crate) fn tick(&mut self, disk: &mut Vec<DiskRequest>) {
        self.submit_mark_step(disk);
        self.superblock.tick(disk);
        self.wal.tick(&mut self.log_outputs);
        self.collect(disk);
        self.log_full_ticks = match self.wal.no_room() {
            Some(_) => self.log_full_ticks.saturating_add(1),
            None => 0,
        };
        // The plane halts if the superblock stays stuck for too long. A full disk does not count as
        // stuck, because ending the process would not free any space.
        let is_up_to_date = self.superblock.durable() == Some(&self.record);
        self.superblock_stuck_ticks = if is_up_to_date || self.lacks_space {
            0
        } else {
            self.superblock_stuck_ticks.saturating_add(1)
        };
        if let Some(Checkpoint::Waiting { ticks, .. }) = &mut self.checkpoint {
            *ticks = ticks.saturating_sub(1);
            if *ticks == 0
                && let Some(Checkpoint::Waiting {
                    saved, op_record, ..
                }) = self.checkpoint.take()
            {
                self.write_snapshot(saved, op_record, disk);
            }
        }
    }

    /// The ticks for which a write of the superblock has been pending.
    pub(crate) fn superblock_stuck_ticks(&self) -> u32 {
        self.superblock_stuck_ticks
    }

    /// Returns the disk's error while the log waits for free space.
    pub(crate) fn disk_full_error(&self) -> Option<&DiskError> {
        self.wal.no_room()
    }

    /// Whether a write of the log, the superblock or the mark has failed for lack of space.
    /// Acknowledgements and elections wait for those writes.
    pub(crate) fn is_full(&self) -> bool {
        self.lacks_space || self.disk_full_error().is_some()
    }

    /// The ticks for which the log has waited for free space.
    pub(crate) fn log_full_ticks(&self) -> u32 {
        self.log_full_ticks
    }

    /// Converts the log's outputs into disk requests and events.
    fn collect(&mut self, disk: &mut Vec<DiskRequest>) {
        // The log's writes wait for the mark and the first superblock. A lost log must not be
        // recreated before the mark records the loss. And a boot that finds a witness but no
        // superblock concludes that the superblock was lost, so the witness must not come first.
        if !self.recovery_mark.is_folder_ready() || self.superblock.durable().is_none() {
            return;
        }
        for output in std::mem::take(&mut self.log_outputs) {
            match output {
                WalOutput::Disk(request) => disk.push(request),
                WalOutput::Durable { op, checksum } => {
                    self.notify_core(Input::Appended { op, checksum })
                }
                WalOutput::Truncated { from } => self.notify_core(Input::Truncated { from }),
                WalOutput::Drained { checkpoint } => self.on_drained(checkpoint, disk),
            }
        }
    }

    fn notify_core(&mut self, input: Input) {
        self.events.push(StorageEvent::Core(input));
    }

    pub(crate) fn check_invariants(&self) {
        self.wal.check_invariants();
        assert!(
            self.record.log_view <= self.record.view,
            "a log view is a view that was"
        );
        if let Some(saved) = &self.saved {
            assert!(
                saved.op <= self.record.commit_max,
                "a snapshot holds committed ops"
            );
        }
    }
}
