//! The calls of a host, for tests that describe their logs by a `Spec`.

use biplane_journal::DiskView;
use biplane_partition_plane::{
    Conditions, Coordination, DiskPace, Log, MajorityClock, Output, PartitionPlane, TopicOptions,
};
use biplane_vsr::ReplicaSet;
use biplane_wire::{GroupId, View};

/// No log of a test is created later.
pub const REVISION: u64 = 1_000;

/// A log of a test, and the call by which the host gives it to a plane.
#[derive(Debug, Clone)]
pub struct Spec {
    pub group: GroupId,
    pub created_revision: u64,
    pub created_view: View,
    /// Whether the host calls `create`, and not `rejoin`.
    pub is_new: bool,
    pub options: TopicOptions,
    pub purge_generation: u64,
    pub deleted_up_to: u64,
    pub converts: bool,
}

impl Spec {
    pub fn log(&self) -> Log {
        let mut log = Log::new(self.group, self.created_revision, self.options.clone());
        log.created_view = self.created_view;
        log.purge_generation = self.purge_generation;
        log.deleted_up_to = self.deleted_up_to;
        log.converts = self.converts;
        log
    }
}

/// Logs up to `refilled_revision` may have run on a disk that the node has lost.
pub fn give(plane: &mut PartitionPlane, spec: Spec, refilled_revision: u64, out: &mut Vec<Output>) {
    let is_new = spec.is_new;
    let mut log = spec.log();
    log.has_same_disk = log.created_revision > refilled_revision;
    if is_new {
        plane.create(log, out)
    } else {
        plane.rejoin(log, out)
    }
}

pub fn open(plane: &mut PartitionPlane, spec: Spec, disk: &dyn DiskView, out: &mut Vec<Output>) {
    give(plane, spec, 0, out);
    plane.recover(disk, out);
}

/// Returns the tick conditions of a node that has been given all logs.
pub fn conditions(wall_micros: u64) -> Conditions {
    let topology_revision = REVISION;
    Conditions::new(wall_micros, Coordination::ByPlane { topology_revision })
}

/// Returns the coordination by a host whose read index has confirmed `confirmed_round`.
pub fn by_host(confirmed_round: u64, is_cut_off: bool) -> Coordination {
    Coordination::ByHost {
        clock: MajorityClock::default(),
        disk_pace: DiskPace::KeepsUp,
        is_cut_off,
        linked_elsewhere: ReplicaSet::EMPTY,
        next_round: confirmed_round.saturating_add(1),
        confirmed_round,
    }
}
