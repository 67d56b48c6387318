//! The calls of a host, for tests that describe their logs by a `GroupSpec`.

use biplane_journal::DiskView;
use biplane_partition_plane::{
    Conditions, Coordination, DiskPace, GroupSpec, Log, MajorityClock, Output, PartitionPlane,
};
use biplane_vsr::ReplicaSet;

/// No log of a test is created later.
pub const REVISION: u64 = 1_000;

/// Logs up to `refilled_revision` may have run on a disk that the node has lost.
pub fn give(
    plane: &mut PartitionPlane,
    spec: GroupSpec,
    refilled_revision: u64,
    out: &mut Vec<Output>,
) {
    let is_new = spec.is_new;
    let mut log = Log::from(spec);
    log.has_same_disk = log.created_revision > refilled_revision;
    if is_new {
        plane.create(log, out)
    } else {
        plane.rejoin(log, out)
    }
}

pub fn open(
    plane: &mut PartitionPlane,
    spec: GroupSpec,
    disk: &dyn DiskView,
    out: &mut Vec<Output>,
) {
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
