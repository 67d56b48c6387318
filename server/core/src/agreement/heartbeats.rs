//! Coalesces the heartbeats of idle partitions into the node report.
//!
//! With thousands of partitions, a heartbeat for each would be most of an idle cluster's work. So a
//! node that has many partitions and is *ready* (it has all its data and a quorum) sets `vouches`
//! in its report, which then counts as a heartbeat of every partition that it leads. Its idle
//! partitions send their own heartbeats less often, but only while all linked peers set `vouches`
//! too. An Apache Iggy peer never does, and so still gets every heartbeat.

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::Conditions;
use biplane_vsr::{Config, ReplicaSet};

use super::peers::{FRESH_INTERVALS, Peers};

/// The report intervals for which a node must have been ready before it coalesces. Going back to a
/// heartbeat for each partition wakes every group, so a node whose readiness flaps must not switch
/// often.
const READY_INTERVALS: u64 = 3;

/// Tracks which nodes' reports count as heartbeats.
#[derive(Debug, Default)]
pub(super) struct CoalescedHeartbeats {
    /// The last tick at which this node was not known to be ready.
    unready_at: u64,
    /// The last tick at which readiness was up to date. The check needs every shard, so it is
    /// overdue while a shard's thread hangs.
    checked_at: u64,
    has_many_partitions: bool,
    /// The nodes whose reports count as heartbeats now.
    coalescing: ReplicaSet,
    /// The nodes that have stopped coalescing since the last tick, even if they have resumed. They
    /// may have ceased to lead some partitions in between, so the backups must see the
    /// interruption.
    interrupted: ReplicaSet,
    /// The ticks since the last report of the `interrupted` nodes that counted as a heartbeat.
    ticks_since_interruption: u32,
}

impl CoalescedHeartbeats {
    /// Updates the set of coalescing nodes, and returns whether this node reports `vouches`. It
    /// needs more than `threshold` partitions for that. `is_ready` is `None` while the readiness
    /// check is overdue.
    pub(super) fn update(
        &mut self,
        peers: &Peers,
        metadata: &MetadataPlane,
        threshold: usize,
        is_ready: Option<bool>,
        now: u64,
    ) -> bool {
        let config = metadata.replica().config();
        let interval = config.timers.beat();
        if now.is_multiple_of(interval) {
            self.count_partitions(metadata, threshold);
        }
        let coalesces = self.update_own(is_ready, interval, now);
        self.update_coalescing(coalesces, peers, config);
        coalesces
    }

    fn count_partitions(&mut self, metadata: &MetadataPlane, threshold: usize) {
        let streams = metadata.state().streams().by_id().values();
        let topics = streams.flat_map(|it| it.topics().values());
        self.has_many_partitions = topics
            .flat_map(|it| &it.partitions)
            .nth(threshold)
            .is_some();
    }

    /// Returns whether this node has many partitions and has been ready for long enough.
    fn update_own(&mut self, is_ready: Option<bool>, interval: u64, now: u64) -> bool {
        if is_ready.is_some() {
            self.checked_at = now;
        }
        if is_ready == Some(false) || now > self.checked_at + interval {
            self.unready_at = now;
        }
        self.has_many_partitions && now >= self.unready_at + READY_INTERVALS * interval
    }

    /// Finds the connected peers that coalesce, and adds this node if it and all linked peers do.
    fn update_coalescing(&mut self, coalesces: bool, peers: &Peers, config: &Config) {
        let mut nodes = peers
            .matching(|peer| peer.is_connected() && peer.condition().is_some_and(|it| it.vouches));
        if coalesces && nodes == peers.linked() {
            nodes.insert(config.replica);
        }
        let before = std::mem::replace(&mut self.coalescing, nodes);
        // A linked peer without a condition has sent no report for `FRESH_INTERVALS`. That time
        // counts toward the backups' heartbeat timeout, so that the election is not delayed by it.
        let overdue = peers.linked().minus(peers.with_condition(|_| true));
        let is_late = overdue.iter().any(|it| before.contains(it));
        let age = (u64::from(is_late) * FRESH_INTERVALS * config.timers.beat()) as u32;
        self.interrupted = self.interrupted.union(before.minus(nodes));
        self.ticks_since_interruption = self.ticks_since_interruption.max(age);
    }

    /// Tells the partition planes which nodes coalesce in this tick (`vouching`), and how long ago
    /// those that have stopped were last heard (`vouching_age`). Then forgets the interruptions.
    pub(super) fn fill_conditions(&mut self, conditions: &mut Conditions) {
        conditions.vouching = self.coalescing.minus(std::mem::take(&mut self.interrupted));
        conditions.vouching_age = std::mem::take(&mut self.ticks_since_interruption);
    }
}
