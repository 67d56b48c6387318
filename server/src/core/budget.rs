//! The memory budget and its shares.
//!
//! The budget is divided into fixed shares. None of them is freed by taking from another, so they
//! cannot deadlock. The core enforces two of them: `shard/prepares.rs` admits writes, and
//! `shards/polls.rs` admits polls. The shares are the node's: one busy shard may use all of them.

use super::{Core, Setup};

/// Largest poll reply, unless the budget asks for less.
const POLL_BYTES_MAX: usize = 48 << 20;

/// How a budget is divided, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shares {
    /// The budget.
    pub total: usize,
    /// What every connection needs.
    pub connections: usize,
    /// Larger read buffers.
    pub buffers: usize,
    /// Requests from their first byte to their reply.
    pub requests: usize,
    /// Polls under way, and replies until they are written.
    pub replies: usize,
    /// Prepares that are not committed or not flushed.
    pub pending: usize,
    /// Flushed prepares, kept for repair and for readers of the tail.
    pub cache: usize,
    /// The queue to one peer. Queues to several peers share their frames.
    pub to_peer: usize,
    /// Frames of peers that wait for the core.
    pub from_peers: usize,
    /// Memory of frames that waits for the next frame.
    pub recycled: usize,
    /// No share, but the size at which a poll reply ends.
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
    /// Gives the core a memory budget. The driver must then send
    /// [`Input::Unwritten`](super::Input::Unwritten) and follow [`Core::pressure`].
    pub fn limit_memory(&mut self, shares: Shares) {
        self.memory = Some(shares);
        let limits = &mut self.partitions.limits;
        limits.poll_bytes_max = limits.poll_bytes_max.min(shares.poll);
        // A partition whose files cannot be written leaves a part to the others.
        let unflushed = (shares.pending / 4 * 3) as u64;
        limits.unflushed_bytes_max = limits.unflushed_bytes_max.min(unflushed);
        let parked = shares.pending.max(limits.message_bytes_max);
        limits.park_bytes = limits.park_bytes.min(parked);
    }
}

/// What the driver must know after each batch of inputs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pressure {
    /// The driver should read no large request until the disk has caught up.
    pub is_disk_behind: bool,
    /// Polls wait until clients have read their replies.
    pub polls_wait: bool,
}

/// Bytes held, and how often the budget intervened.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MemoryReport {
    pub(crate) waiting: usize,
    pub(crate) pending: usize,
    pub(crate) cached: usize,
    pub(crate) last: usize,
    pub(crate) writes_refused: u64,
    pub(crate) evictions: u64,
    pub(crate) polls_delayed: u64,
    pub(crate) polls_cut: u64,
}

impl Core {
    /// What the memory budget asks of the driver.
    pub fn pressure(&self) -> Pressure {
        let prepares = self.shards.first().prepares();
        Pressure {
            is_disk_behind: prepares.is_some_and(|it| it.is_disk_behind()),
            polls_wait: self.shards.has_waiting_polls(),
        }
    }

    /// Whether the driver should hold back frames of partitions until a shard's job has ended.
    pub fn is_backlogged(&self) -> bool {
        self.shards.is_backlogged()
    }

    /// Of the shards that no job has.
    pub(crate) fn memory(&self) -> MemoryReport {
        let mut report = MemoryReport::default();
        if let Some(polls) = &self.shards.polls {
            (report.polls_delayed, report.polls_cut) = (polls.delayed, polls.cut);
        }
        for shard in self.shards.present() {
            if let Some(prepares) = shard.prepares() {
                prepares.add_to(&mut report, shard.plane());
            }
        }
        report
    }
}
