//! The values in which a shard is lent to another thread and comes back, so that a busy node can
//! use several CPUs for its partitions. `ShardJob` owns the shard and its queued inputs, and
//! `ShardDone` returns the shard with its outputs. A shard has one owner at a time, so it needs no
//! lock.

use std::fmt;

use biplane_partition_plane::PartitionPlane;

use super::{Input, Output, Shard};

/// A shard with the inputs that it must process. It shares nothing with the core.
#[must_use = "the groups of the shard stand still until its result is back"]
pub struct ShardJob {
    pub(crate) thread: usize,
    pub(crate) shard: Box<Shard>,
    pub(crate) inputs: Vec<Input>,
}

/// What a [`ShardJob`] yields.
#[must_use = "the groups of the shard stand still until the core has it"]
pub struct ShardDone {
    pub(crate) shard: Box<Shard>,
    pub(crate) outputs: Vec<Output>,
}

impl ShardJob {
    /// Returns the thread that should run the job. Its index is above 0, which is the core's own
    /// thread, and below the thread count that the driver last reported with
    /// [`Input::Threads`](crate::Input::Threads).
    pub fn thread(&self) -> usize {
        self.thread
    }

    /// Returns the shard's partition plane, for inspection.
    pub fn partitions(&self) -> &PartitionPlane {
        self.shard.plane()
    }

    /// Passes each input to the shard, and collects the outputs. It never blocks.
    pub fn run(self) -> ShardDone {
        let (mut shard, mut outputs) = (self.shard, Vec::new());
        for input in self.inputs {
            shard.step(input, &mut outputs);
        }
        ShardDone { shard, outputs }
    }
}

impl fmt::Debug for ShardJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (index, inputs) = (self.shard.index(), self.inputs.len());
        write!(f, "ShardJob(shard {index}, {inputs} inputs)")
    }
}
