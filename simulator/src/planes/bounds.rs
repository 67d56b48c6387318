//! The limits of partitions for O15. The figures are those of `docs/reference/limits.md`, and not
//! the plane's own constants.

use biplane_partition_plane::PartitionPlane;

use crate::machine::{Bound, core_bounds};
use crate::time::{SECOND, TICK};

/// The places for sends, and those for offset writes, in depths of the pipeline.
const ADMITTED_DEPTHS: u64 = 3;
/// The longest wait of a write for a place.
const WAIT_TICKS: u64 = 20 * SECOND / TICK;
/// Capacity for the markers that precede no send, such as those of a purge or of retention.
const MARKERS: u64 = 8;

pub(super) fn of_partitions(plane: &PartitionPlane, out: &mut Vec<Bound>) {
    let limits = plane.limits();
    let places = ADMITTED_DEPTHS * limits.prepare_queue_depth as u64;
    for (group, queue) in plane.queue_uses() {
        let replica = plane.replica(group).expect("the group runs");
        core_bounds(group, replica, out);
        let mut bound = |what, is, most| out.push(Bound::new(group, what, is, most));
        bound("sends admitted", queue.sends, places);
        bound("offset writes admitted", queue.offset_writes, places);
        bound("ticks of waiting", queue.waited_ticks as usize, WAIT_TICKS);
        bound("writes waiting past their deadline", queue.overdue, 0);
        let keys = plane.stored_offsets(group).len();
        // A roll may precede each send, and each consumer may have an auto-commit and a delete.
        let own_ops = places + 2 * keys as u64 + MARKERS;
        let queued = replica.status().requests_queued;
        bound("writes and own ops queued", queued, 2 * places + own_ops);
        // Consumers and groups are counted apart, and stores in flight are let through.
        let most = 2 * (limits.consumer_offsets_max as u64 + 128);
        bound("stored positions", keys, most);
    }
}
