//! What partitions may rely on other nodes for: to lead their share of a spread topic, and to
//! vouch for their primaries.
//!
//! A node with many partitions *vouches* while it is ready. Its report then counts as a heartbeat
//! of every group that it leads. Idle groups make their own heartbeats rare only while all
//! connected peers vouch too, so a peer that sends no reports gets every one.

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::Conditions;
use biplane_vsr::{Config, ReplicaSet};

use super::peers::{FRESH_INTERVALS, Peers};

/// How long a node must have been ready before it vouches. Each end of that visits every group.
const READY_INTERVALS: u64 = 3;

#[derive(Debug, Default)]
pub(super) struct CoalescedHeartbeats {
    /// Ticks at which each peer was last unfit, and this node last unready.
    unready_at: u64,
    /// Readiness was current at this tick. It is not while the thread of a shard hangs.
    checked_at: u64,
    has_many_partitions: bool,
    coalescing: ReplicaSet,
    /// The nodes that have stopped vouching since the last tick, also if they do again: they may
    /// have lost their lead meanwhile.
    lapsed: ReplicaSet,
    /// Ticks since those last vouched.
    lapse_age: u32,
}

impl CoalescedHeartbeats {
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

    /// Whether this node vouches. `is_ready` is `None` while the check of readiness is overdue.
    fn update_own(&mut self, is_ready: Option<bool>, interval: u64, now: u64) -> bool {
        if is_ready.is_some() {
            self.checked_at = now;
        }
        if is_ready == Some(false) || now > self.checked_at + interval {
            self.unready_at = now;
        }
        self.has_many_partitions && now >= self.unready_at + READY_INTERVALS * interval
    }

    /// Finds the nodes that vouch. The shards hear the peers in `admitted`.
    fn update_coalescing(&mut self, coalesces: bool, peers: &Peers, config: &Config) {
        let mut nodes = peers
            .matching(|peer| peer.is_connected() && peer.condition().is_some_and(|it| it.vouches));
        if coalesces && nodes == peers.linked() {
            nodes.insert(config.replica);
        }
        let before = std::mem::replace(&mut self.coalescing, nodes);
        // A peer that is connected and has no condition fell silent a while ago.
        let overdue = peers.linked().minus(peers.with_condition(|_| true));
        let is_late = overdue.iter().any(|it| before.contains(it));
        let age = (u64::from(is_late) * FRESH_INTERVALS * config.timers.beat()) as u32;
        self.lapsed = self.lapsed.union(before.minus(nodes));
        self.lapse_age = self.lapse_age.max(age);
    }

    /// Adds its part to the conditions of a tick.
    pub(super) fn fill_conditions(&mut self, conditions: &mut Conditions) {
        conditions.vouching = self.coalescing.minus(std::mem::take(&mut self.lapsed));
        conditions.vouching_age = std::mem::take(&mut self.lapse_age);
    }
}
