//! Finds and deletes stored offsets whose consumer group no longer exists. Retention keeps the
//! messages that a consumer with a stored offset has yet to read, so such an offset would block it
//! for ever.
//!
//! A partition misses the deletion of a consumer group while it has no primary, or while its
//! request queue is full.

use biplane_partition_plane::{ConsumerKey, Input};
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::GroupId;

use super::monitor::Planes;

/// The minimum time between two searches.
const SEARCH_TICKS: u64 = ticks_from_secs(5);
/// The next search is delayed by one tick for each this many partitions, which bounds its cost.
const PARTITIONS_PER_TICK: u64 = 4;
/// The most deletes for one partition in one search, so that its queue stays free for clients.
const DELETES_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct OrphanOffsets {
    /// The tick of the next search.
    due: u64,
    /// The partitions that the last search has visited.
    visited: u64,
}

impl OrphanOffsets {
    /// Returns the deletes for the partitions that this node leads, if a search is due.
    pub(super) fn search(&mut self, planes: Planes<'_>, tick: u64) -> Vec<Input> {
        let metadata = planes.metadata;
        // The metadata may be incomplete while the node refills it, or while its log from the boot
        // has deletions that are not known to be committed (the topology is not settled).
        if tick < self.due || metadata.is_recovering() || !metadata.is_topology_settled() {
            return Vec::new();
        }
        let groups = || planes.partitions.groups();
        self.visited = groups().count() as u64;
        self.due = tick + self.pause();
        groups()
            .filter_map(|group| deletes(planes, group))
            .flatten()
            .collect()
    }

    fn pause(&self) -> u64 {
        SEARCH_TICKS + self.visited / PARTITIONS_PER_TICK
    }

    pub(super) fn check_invariants(&self, now: u64) {
        assert!(
            self.due <= now + self.pause(),
            "the next search is at most one pause away"
        );
    }
}

fn deletes(planes: Planes<'_>, group: GroupId) -> Option<impl Iterator<Item = Input>> {
    let plane = planes.partitions.of(group);
    let (topic, _) = planes.metadata.state().streams().partition(group)?;
    // Ids count up from 0, so fewer consumer groups than assigned ids means that one was deleted.
    let has_lost_groups = topic.next_group_id > topic.groups().len() as u64;
    if !has_lost_groups || !plane.replica(group)?.is_primary() {
        return None;
    }
    // The ids of consumer groups are never reused. An id from `next_group_id` on belongs to one
    // whose creation this node has not applied yet.
    let is_deleted = move |id: u64| id < topic.next_group_id && !topic.groups().contains_key(&id);
    let keys = plane.stored_offsets(group).into_iter().map(|(key, _)| key);
    // A consumer group may have further keys, such as for an external offset.
    let orphans = keys
        .filter(move |key| matches!(key.owner(), ConsumerKey::Group(id) if is_deleted(id.into())));
    Some(
        orphans
            .take(DELETES_MAX)
            .map(move |key| Input::ForgetOffset { group, key }),
    )
}
