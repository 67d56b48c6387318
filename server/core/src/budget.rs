//! Divides the node's memory budget into fixed shares, so that no load can exhaust its memory.
//!
//! No share needs memory from another in order to free its own, so they cannot deadlock. The core
//! enforces the shares for prepares when it passes a write to a shard, and the share for replies
//! when it starts a poll. The shares belong to the whole node, so one busy shard may use all of
//! them.

use super::{Core, Setup};

/// The size of the largest poll reply, unless the budget allows less.
const POLL_BYTES_MAX: usize = 48 << 20;

/// How a budget is divided, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shares {
    /// The whole budget.
    pub total: usize,
    /// The fixed memory of all connections.
    pub connections: usize,
    /// The connections' read buffers, where they have grown beyond their fixed size.
    pub buffers: usize,
    /// Requests from their first byte to their reply.
    pub requests: usize,
    /// Polls in progress, and replies until they are written.
    pub replies: usize,
    /// Prepares that are not committed or not flushed.
    pub pending: usize,
    /// Flushed prepares that are kept for repair and for polls of recent messages.
    pub cache: usize,
    /// The queue of frames to one peer. Queues to several peers share their frames.
    pub to_peer: usize,
    /// Frames of peers that wait for the core.
    pub from_peers: usize,
    /// Freed frame buffers that are kept for reuse.
    pub recycled: usize,
    /// The size at which a poll reply ends. This is a limit and not a share.
    pub poll: usize,
}

impl Shares {
    /// Divides `total` bytes.
    pub fn of(total: usize) -> Self {
        let unit = total / 32;
        Self {
            total,
            connections: 4 * unit,
            buffers: unit,
            requests: 4 * unit,
            replies: 4 * unit,
            pending: 8 * unit,
            cache: 4 * unit,
            to_peer: 4 * unit,
            from_peers: unit,
            recycled: 2 * unit,
            poll: (unit / 2).min(POLL_BYTES_MAX),
        }
    }
}

impl Setup {
    /// Gives the core a memory budget. The driver must then report the bytes of unread replies with
    /// [`Input::Unwritten`](super::Input::Unwritten), and follow [`Core::pressure`].
    pub fn limit_memory(&mut self, shares: Shares) {
        self.memory = Some(shares);
        let limits = &mut self.partitions.limits;
        limits.poll_bytes_max = limits.poll_bytes_max.min(shares.poll);
        // A partition whose files cannot be written must leave part of the share to the others.
        let unflushed = (shares.pending / 4 * 3) as u64;
        limits.unflushed_bytes_max = limits.unflushed_bytes_max.min(unflushed);
        let parked = shares.pending.max(limits.message_bytes_max);
        limits.park_bytes = limits.park_bytes.min(parked);
        // State transfers are rare, so they use the margin beside the budget instead of a share.
        self.partition_options.transfer_memory_bytes = shares.total / 4;
    }
}

/// The backpressure that the driver must apply. The driver reads it each time that it has passed
/// its waiting inputs to the core.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pressure {
    /// The driver should read no large request until the disk has caught up.
    pub is_disk_behind: bool,
    /// Polls wait until clients have read their replies.
    pub polls_wait: bool,
}

/// The bytes in memory, and how often the budget has intervened.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemoryReport {
    /// Writes that wait for admission to a partition.
    pub(crate) waiting: usize,
    /// Prepares that are not committed or not flushed.
    pub pending: usize,
    /// Flushed prepares that are kept for repair and for polls of recent messages.
    pub cached: usize,
    /// The last batch of each partition, which an election needs and eviction cannot free.
    pub last_batches: usize,
    /// The writes that were refused for lack of memory.
    pub writes_refused: u64,
    pub evictions: u64,
    /// The polls that have waited for memory, and those whose replies were shortened.
    pub polls_delayed: u64,
    pub polls_truncated: u64,
}

impl Core {
    /// Returns the backpressure that the memory budget asks of the driver.
    pub fn pressure(&self) -> Pressure {
        let prepare_budget = self.shards.first().prepare_budget();
        Pressure {
            is_disk_behind: prepare_budget.is_some_and(|it| it.is_disk_behind()),
            polls_wait: self.shards.has_waiting_polls(),
        }
    }

    /// Whether so many frames wait for lent shards that the driver should pass on no more frames of
    /// partitions.
    pub fn is_backlogged(&self) -> bool {
        self.shards.is_backlogged()
    }

    /// Returns the memory use of the shards that are not lent to another thread.
    pub fn memory(&self) -> MemoryReport {
        let mut report = MemoryReport::default();
        if let Some(polls) = &self.shards.polls {
            (report.polls_delayed, report.polls_truncated) =
                (polls.delayed, polls.truncated_replies);
        }
        for shard in self.shards.not_lent() {
            if let Some(prepare_budget) = shard.prepare_budget() {
                prepare_budget.add_to(&mut report, shard.plane());
            }
        }
        report
    }
}
