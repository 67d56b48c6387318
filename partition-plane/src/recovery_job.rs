//! Opening groups without blocking: the plane hands out jobs that read partition folders, and the
//! host runs them where it may block.
//!
//! A job only reads folders of groups that have no other slot, so the plane has no disk work
//! there. It starts none until the result is back: even the removal of a closed group waits.

use biplane_journal::DiskView;
use biplane_wire::{GroupId, ReplicaFrame};

use crate::consumer_offsets::ConsumerKey;
use crate::io::{GroupSpec, Outputs, PollQuery};
use crate::limits::Limits;
use crate::parking::Parked;
use crate::plane::PartitionPlane;
use crate::reconcile::Slot;
use crate::recovery::{self, NodeIdentity, Recovered, Verdict};
use crate::registry::Registry;
use crate::shared_superblock::SharedSuperblock;
use crate::shared_views::SharedViews;

/// Groups in one [`RecoveryJob`] at most: many partitions cost few thread hops, and the first of
/// them start early.
pub const RECOVERY_JOB_GROUPS_MAX: usize = 256;

/// The reads that a batch of groups needs before it can open.
#[derive(Debug)]
#[must_use = "its groups wait for the result"]
pub struct RecoveryJob {
    seed: u64,
    identity: NodeIdentity,
    limits: Limits,
    reads_shared_files: bool,
    specs: Vec<GroupSpec>,
}

/// What a [`RecoveryJob`] read, for [`PartitionPlane::finish_recovery`].
#[derive(Debug)]
#[must_use = "its groups wait for it"]
pub struct RecoveryResult {
    seed: u64,
    shared_files: Option<Box<SharedFiles>>,
    folders: Vec<(GroupSpec, Recovered)>,
}

type SharedFiles = (SharedSuperblock, Registry, SharedViews);

impl RecoveryJob {
    /// Reads the folders. Blocks on the disk and writes nothing.
    pub fn run(self, view: &dyn DiskView) -> RecoveryResult {
        let read = |spec| {
            let recovered = recovery::recover(self.identity, &self.limits, &spec, view);
            (spec, recovered)
        };
        let read_shared = || Box::new(read_shared_files(self.identity, view));
        RecoveryResult {
            seed: self.seed,
            shared_files: self.reads_shared_files.then(read_shared),
            folders: self.specs.into_iter().map(read).collect(),
        }
    }
}

pub(crate) fn read_shared_files(identity: NodeIdentity, view: &dyn DiskView) -> SharedFiles {
    (
        SharedSuperblock::read(identity, view),
        Registry::read(identity, view),
        SharedViews::read(identity, view),
    )
}

/// A group that waits for its job.
pub(crate) struct Reading {
    /// What metadata says now; `None` once the partition is deleted.
    pub(crate) spec: Option<GroupSpec>,
    /// The incarnation that the job reads was closed: its folder is removed, not opened.
    pub(crate) is_closed: bool,
    pub(crate) is_new: bool,
    pub(crate) polls: Vec<(u64, PollQuery)>,
    /// As of `begin_open`: a later refill says nothing about this folder.
    refilled_revision: u64,
}

impl Reading {
    /// Heartbeats of established groups repeat anyway, and at boot they would use up the parking
    /// budget.
    pub(crate) fn parks(&self, frame: &ReplicaFrame) -> bool {
        self.is_new || !matches!(frame, ReplicaFrame::Commit(_))
    }
}

/// A command that arrived while a group waited for its job. It is carried out when the group runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deferred {
    ForgetOffset(ConsumerKey),
    Stop,
    Flush,
}

impl PartitionPlane {
    /// [`PartitionPlane::open_group`] without the disk: a group that is not here yet waits for a
    /// job of [`PartitionPlane::take_recovery_job`].
    pub fn begin_open(&mut self, spec: GroupSpec, out: &mut Outputs) {
        let group = spec.group;
        if self.slots.contains_key(&group) || group.unpack().is_none() {
            // The folder is in use or about to be removed: there is nothing to read.
            let nothing = Recovered::bare(Verdict::Absent);
            return self.act(out, |plane, out| plane.open(spec, nothing, out));
        }
        let reading = Reading {
            spec: Some(spec.clone()),
            is_closed: false,
            is_new: spec.is_new,
            polls: Vec::new(),
            refilled_revision: self.refilled_revision,
        };
        self.slots.insert(group, Slot::Reading(Box::new(reading)));
        self.reading.insert(group);
        self.unread.push_back(spec);
    }

    /// The next batch of folders to read. Jobs may run at the same time and finish in any order;
    /// the host must finish each one.
    pub fn take_recovery_job(&mut self) -> Option<RecoveryJob> {
        let count = self.unread.len().min(RECOVERY_JOB_GROUPS_MAX);
        (count > 0).then(|| RecoveryJob {
            seed: self.seed,
            identity: self.node.identity,
            limits: self.node.limits.clone(),
            reads_shared_files: !self.shared.is_loaded(),
            specs: self.unread.drain(..count).collect(),
        })
    }

    /// Opens the groups of a job. The result of another plane's job is discarded.
    pub fn finish_recovery(&mut self, result: RecoveryResult, out: &mut Outputs) {
        if result.seed != self.seed {
            return;
        }
        if let Some(files) = result.shared_files.filter(|_| !self.shared.is_loaded()) {
            self.adopt_shared_files(*files);
        }
        self.act(out, |plane, out| {
            for (spec, recovered) in result.folders {
                plane.finish_reading(spec, recovered, out);
            }
        });
    }

    pub(crate) fn adopt_shared_files(&mut self, (shared, registry, views): SharedFiles) {
        self.shared.adopt(shared);
        self.registry.adopt(registry);
        self.views.adopt(views);
        if let Some(reason) = self.registry.discard_damage() {
            // Any partition may have been marked in it.
            tracing::error!(%reason, "the registry is damaged; partitions recover from the peers");
            self.has_lost_registry = true;
        }
        if let Some(reason) = self.views.discard_damage() {
            tracing::error!(%reason, "views are lost; partitions recover from the peers");
            self.has_lost_views = true;
        }
    }

    fn finish_reading(&mut self, spec: GroupSpec, mut recovered: Recovered, out: &mut Outputs) {
        let group = spec.group;
        if !self.reading.remove(&group) {
            return;
        }
        let Some(Slot::Reading(reading)) = self.slots.remove(&group) else {
            return;
        };
        if reading.is_closed {
            let is_absent = recovered.verdict == Verdict::Absent;
            return self.remove_unopened(&spec, is_absent, reading.spec);
        }
        // Held back until the update is applied: a purge must not take what was sent after it.
        let parked = self.parking.take(group);
        let update = reading.spec.filter(|latest| *latest != spec);
        recovered.refilled_revision = Some(reading.refilled_revision);
        self.begin_opening(spec, recovered, out);
        if let Some(spec) = update {
            self.update(spec, out);
        }
        for (token, query) in reading.polls {
            self.poll(token, group, query, out);
        }
        let is_opening = self.unsettled.contains(&group);
        for parked in parked {
            match parked {
                Parked::Request { token, request, .. } => self.submit(token, group, request, out),
                frame if is_opening => drop(self.parking.park(group, frame, &self.node.limits)),
                Parked::Frame { from, frame } => self.frame(from, frame, out),
            }
        }
    }

    /// Keeps a command for a group that waits for its job.
    pub(crate) fn defer(&mut self, group: GroupId, command: Deferred) {
        if self.reading.contains(&group) {
            let commands = self.deferred.entry(group).or_default();
            if !commands.contains(&command) {
                commands.push(command);
            }
        }
    }

    pub(crate) fn defer_for_all(&mut self, command: Deferred) {
        for group in self.reading.clone() {
            self.defer(group, command);
        }
    }

    pub(crate) fn run_deferred(&mut self, id: GroupId, out: &mut Outputs) {
        for command in self.deferred.remove(&id).unwrap_or_default() {
            match command {
                Deferred::ForgetOffset(key) => {
                    self.visit(id, out, |group, context| group.forget_offset(key, context));
                }
                Deferred::Stop => self.hand_over(id, out),
                Deferred::Flush => {
                    self.visit(id, out, |group, context| group.flush_all(context));
                }
            }
        }
    }
}
