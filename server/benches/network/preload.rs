//! Fills a topic before a row begins.

use std::time::{Duration, Instant};

use crate::cluster::{Cluster, TOPIC};
use crate::producer::Batch;
use crate::support::wait_until;

const PRELOAD_LIMIT: Duration = Duration::from_secs(120);

/// What a topic holds when a row begins.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Preload {
    pub(crate) partitions: u32,
    /// The number of batches in each partition.
    pub(crate) batches: u32,
    pub(crate) batch: Batch,
}

impl Preload {
    pub(crate) fn bytes(self) -> u64 {
        u64::from(self.partitions * self.batches) * self.batch.bytes()
    }

    pub(crate) fn send(self, cluster: &dyn Cluster) {
        let mut producer = cluster.producer(TOPIC, self.batch);
        let deadline = Instant::now() + PRELOAD_LIMIT;
        for turn in 0..self.partitions * self.batches {
            let left = deadline.checked_duration_since(Instant::now());
            let left = left.expect("the preload ends in time");
            wait_until("a send of the preload", left, || {
                let outcome = producer.attempt(turn % self.partitions);
                outcome.map_err(|setback| format!("{setback:?}"))
            });
        }
    }
}
