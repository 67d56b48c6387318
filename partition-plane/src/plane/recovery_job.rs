//! Opens groups without blocking the plane. The plane hands out *recovery jobs* that read partition
//! folders, and the host runs them on a thread that may block.
//!
//! A job reads only the folders of groups that are not running, so no write can race with it. The
//! plane starts no disk work on such a folder until the result is back, not even its removal.

use biplane_journal::DiskView;
use biplane_wire::GroupId;

use super::PartitionPlane;
use super::slots::{Reading, Slot};
use super::sweep::{Sweep, SweepResult};
use crate::config::limits::Limits;
use crate::config::options::RecoveryOptions;
use crate::config::spec::{GroupSpec, NodeIdentity};
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::owner::OwnerRecord;
use crate::group::Group;
use crate::node::io::Outputs;
use crate::node::shared_files::bundle::SharedFiles;
use crate::recovery::torn_folders::QuarantineScanner;
use crate::recovery::{self, Recovered, RecoveryOutcome};

/// The maximum number of groups in one [`RecoveryJob`]. Batching saves thread switches, and the
/// limit lets the first groups start early.
pub const RECOVERY_JOB_GROUPS_MAX: usize = 256;

/// The reads that a number of groups need before they can open.
#[derive(Debug)]
#[must_use = "its groups wait for the result"]
pub struct RecoveryJob {
    seed: u64,
    identity: NodeIdentity,
    limits: Limits,
    options: RecoveryOptions,
    reads_shared_files: bool,
    /// Each group, with the cluster history and creation time that the `owner` file in its folder
    /// must name.
    specs: Vec<(GroupSpec, Option<OwnerRecord>)>,
    /// A search for folders that belong to no partition.
    sweep: Option<Sweep>,
}

/// What a [`RecoveryJob`] read, for [`PartitionPlane::finish_recovery`].
#[derive(Debug)]
#[must_use = "its groups wait for it"]
pub struct RecoveryResult {
    seed: u64,
    shared_files: Option<Box<SharedFiles>>,
    folders: Vec<(GroupSpec, Recovered)>,
    /// The folders that belong to no partition, if the job searched for them.
    sweep_result: Option<SweepResult>,
}

impl RecoveryJob {
    /// Reads the folders. Blocks on the disk and writes nothing.
    pub fn run(mut self, view: &dyn DiskView) -> RecoveryResult {
        let read_shared = || Box::new(SharedFiles::read(self.identity, view));
        let shared_files = self.reads_shared_files.then(read_shared);
        if let Some(files) = &shared_files {
            self.options.is_tail_log_damaged = files.tail_log.is_damaged();
        }
        let mut scanner = QuarantineScanner::default();
        let read = |(spec, owner): (GroupSpec, _)| {
            let settings = (&self.limits, &self.options);
            let mut recovered = recovery::recover_with(self.identity, settings, &spec, owner, view);
            if let Some(key) = spec.group.unpack()
                && recovered.outcome == RecoveryOutcome::Usable
            {
                recovered.torn_folders = scanner.torn_folders(key, &recovered, view);
            }
            (spec, recovered)
        };
        RecoveryResult {
            seed: self.seed,
            shared_files,
            folders: self.specs.into_iter().map(read).collect(),
            sweep_result: self.sweep.map(|sweep| sweep.run(self.identity, view)),
        }
    }
}

/// A command that is kept while its group waits for a recovery job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PendingCommand {
    /// Delete the offset of a consumer or consumer group that no longer exists.
    ForgetOffset(ConsumerKey),
    /// Hand the primary role to another replica.
    Stop,
    /// Flush everything that is only in memory.
    Flush,
}

impl PartitionPlane {
    /// Opens a group, after a recovery job if its folder has to be read.
    pub(super) fn queue_open(&mut self, spec: GroupSpec, out: &mut Outputs) {
        let group = spec.group;
        if self.slots.contains_key(&group) || group.unpack().is_none() {
            // The folder is in use or about to be removed: there is nothing to read.
            let nothing = Recovered::empty(RecoveryOutcome::Absent);
            return self.with_outputs(out, |plane| plane.open(spec, nothing));
        }
        self.queue_reading(spec);
    }

    /// Gives a group a `Reading` slot, and queues it for the next job.
    pub(super) fn queue_reading(&mut self, spec: GroupSpec) {
        let group = spec.group;
        let reading = Reading {
            spec: Some(spec.clone()),
            is_closed: false,
            is_new: spec.is_new,
            began: self.cx.now,
            // Partitions created up to this revision may have run here before a loss of data.
            may_have_run_through: self.loss_detector.may_have_run_through,
        };
        self.slots.insert(group, Slot::Reading(Box::new(reading)));
        self.reading_folders.insert(group);
        self.awaiting_job.push_back(spec);
    }

    /// Returns the next job. Jobs may run concurrently and finish in any order, but the host must
    /// finish each one.
    pub fn take_recovery_job(&mut self) -> Option<RecoveryJob> {
        let count = self.awaiting_job.len().min(RECOVERY_JOB_GROUPS_MAX);
        let with_owner = |spec| {
            let owner = self.cx.folder_owners.expected_owner(&spec);
            (spec, owner)
        };
        (count > 0 || self.sweep.is_some()).then(|| RecoveryJob {
            seed: self.cx.seed,
            identity: self.cx.identity,
            limits: self.cx.limits.clone(),
            options: RecoveryOptions {
                is_tail_log_damaged: self.cx.files.tail_log.is_damaged(),
                ..self.cx.options.clone()
            },
            reads_shared_files: !self.cx.files.is_loaded(),
            specs: self.awaiting_job.drain(..count).map(with_owner).collect(),
            sweep: self.sweep.take(),
        })
    }

    /// Opens the groups of a job. The result of another plane's job is discarded.
    pub fn finish_recovery(&mut self, result: RecoveryResult, out: &mut Outputs) {
        if result.seed != self.cx.seed {
            return;
        }
        if let Some(files) = result.shared_files {
            self.loss_detector.load_shared_files(*files, &mut self.cx);
        }
        // `with_outputs` starts the writes of the shared files when it ends, so all groups of the
        // job share those writes.
        self.with_outputs(out, |plane| {
            for (spec, recovered) in result.folders {
                plane.finish_reading(spec, recovered);
            }
            if let Some(swept) = result.sweep_result {
                plane.finish_sweep(swept);
            }
        });
    }

    fn finish_reading(&mut self, spec: GroupSpec, mut recovered: Recovered) {
        let group = spec.group;
        if self.rereading.remove(&group) {
            return self.finish_retry(&spec, recovered);
        }
        let waits = self.reading_folders.remove(&group);
        let Some(Some(Slot::Reading(reading))) = waits.then(|| self.slots.remove(&group)) else {
            return;
        };
        if reading.is_closed {
            // The partition was closed during the job. A folder that the registry lacks may be left
            // from an interrupted removal, and is then marked as stale.
            self.cx.files.mark_leftovers_stale(&spec, &mut recovered);
            self.cx.files.remove_rows(group, spec.created_revision);
            let is_absent = recovered.outcome == RecoveryOutcome::Absent;
            self.begin_closing(group, (None, is_absent), reading.spec, None);
            return self.set_disposal(group, recovered.disposal);
        }
        // The spec may have changed during the job. Parked requests wait until that update is
        // applied, because a purge in it would remove messages that were sent after it.
        let parked = self.parking.take(group);
        let commands_kept = self.pending_commands.remove(&group);
        let update = reading.spec.filter(|latest| *latest != spec);
        // Partitions created up to this revision may have run here before a loss of data.
        recovered.data_loss_revision = Some(reading.may_have_run_through);
        self.begin_opening(spec, recovered);
        if let Some(spec) = update {
            self.update_spec(spec);
        }
        self.parking.put_back(group, parked);
        self.pending_commands
            .extend(commands_kept.map(|it| (group, it)));
        if !self.opening_or_closing.contains(&group) {
            self.release_waiting(group);
        }
    }

    /// Replays the commands, requests and frames that waited for a group which now runs or was
    /// refused.
    pub(super) fn release_waiting(&mut self, group: GroupId) {
        for command in self.pending_commands.remove(&group).unwrap_or_default() {
            self.run_or_keep_command(group, command);
        }
        self.release_parked(group);
    }

    /// Rejects the requests that were parked for a group, and drops its pending commands.
    pub(super) fn refuse_waiting(&mut self, group: GroupId) {
        for parked in self.parking.take(group) {
            parked.refuse(&mut self.cx.out);
        }
        self.pending_commands.remove(&group);
    }

    /// Executes a command, or keeps it if the group waits for its recovery job.
    pub(super) fn run_or_keep_command(&mut self, id: GroupId, command: PendingCommand) {
        match command {
            _ if self.reading_folders.contains(&id) => {
                let commands = self.pending_commands.entry(id).or_default();
                commands.extend((!commands.contains(&command)).then_some(command));
            }
            PendingCommand::ForgetOffset(key) => {
                self.call_group(id, |group, cx| group.forget_offset(key, cx));
            }
            PendingCommand::Stop => self.hand_over(id),
            PendingCommand::Flush => {
                self.call_group(id, Group::flush_all);
            }
        }
    }
}
