//! The other threads of a node: they keep the jobs of shards for a while.
//!
//! A job shares nothing with the core, so only the moment of its return matters. It runs at that
//! moment; a crash before then loses all that it would have said.

use biplane_partition_plane::PartitionPlane;
use biplane_server_core::{Input, Setup, ShardJob};
use biplane_wire::GroupId;

use super::PlanesNode;
use super::draws::Draws;
use crate::options::Sharding;

/// Shards of a node at most, unless the run names a number.
const SHARDS_MAX: u64 = 4;
/// Chance that the load changes at a tick, in parts of a million.
const CHANGE_PARTS: u32 = 10_000;

pub(super) struct Threads {
    prng: Draws,
    shards: usize,
    offered: usize,
    jobs: Vec<ShardJob>,
    /// Chance that a job is back before the node's next input.
    prompt_parts: u32,
    /// The current value of that chance. A tick gives jobs time to finish.
    parts: u32,
}

impl Threads {
    pub(super) fn new(sharding: Sharding, seed: u64, setup: &mut Setup) -> Self {
        let mut prng = Draws(seed);
        setup.shards = match sharding {
            Sharding::Fixed(count) => count,
            Sharding::Drawn => prng.between(1, SHARDS_MAX) as usize,
        };
        let mut prompt_parts = 0;
        if setup.shards > 1 {
            // Either every input goes to a shard's thread, or only those that have piled up.
            setup.shard_job_bytes_min = [1, 1, 1, 3 << 10, 5 << 10][prng.index(5)];
            prompt_parts = prng.between(200_000, 900_000) as u32;
        }
        Self {
            shards: setup.shards,
            offered: setup.shards,
            jobs: Vec::new(),
            prompt_parts,
            parts: 0,
            prng,
        }
    }

    /// What the driver tells the core before each tick.
    pub(super) fn on_tick(&mut self) -> Input {
        self.parts = 900_000;
        if self.shards > 1 && self.prng.chance(CHANGE_PARTS) {
            self.offered = self.prng.between(1, self.shards as u64 + 2) as usize;
        }
        Input::Threads(self.offered.min(self.shards))
    }

    pub(super) fn begin_step(&mut self) {
        self.parts = self.prompt_parts;
    }

    pub(super) fn start(&mut self, job: ShardJob) {
        self.jobs.push(job);
    }

    /// A job that ends now, in any order.
    pub(super) fn finish(&mut self) -> Option<Input> {
        if self.jobs.is_empty() || !self.prng.chance(self.parts) {
            return None;
        }
        let job = self.jobs.swap_remove(self.prng.index(self.jobs.len()));
        Some(Input::ShardDone(job.run()))
    }

    pub(super) fn planes(&self) -> impl Iterator<Item = &PartitionPlane> {
        self.jobs.iter().map(ShardJob::partitions)
    }
}

impl PlanesNode {
    /// The partition planes, here and on other threads.
    pub(super) fn planes(&self) -> impl Iterator<Item = &PartitionPlane> {
        self.core.partition_planes().chain(self.threads.planes())
    }

    /// The plane in which a group runs; any other knows nothing of it.
    pub(super) fn plane(&self, group: GroupId) -> &PartitionPlane {
        let away = || self.threads.planes().find(|it| it.replica(group).is_some());
        let found = self.core.partition_plane(group).or_else(away);
        found.unwrap_or(self.core.partitions())
    }
}
