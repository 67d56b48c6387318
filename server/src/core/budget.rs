//! The memory budget, and the parts of it that only the core can hold: partition data and polls.
//!
//! The budget is divided into fixed shares. None of them is freed by taking from another, so they
//! cannot deadlock. This module stands in front of the shard and admits, delays or refuses what
//! would take memory there.

mod partitions;
mod polls;

use biplane_partition_plane::{self as plane, PartitionPlane};

use self::partitions::Partitions;
use self::polls::Polls;
use super::clients::Work;
use super::shard::{Input, Output};
use super::{Core, Setup};

/// Largest poll reply, unless the budget asks for less.
const POLL_BYTES_MAX: usize = 48 << 20;
/// Recycled frame memory, unless the budget asks for less.
const RECYCLED_BYTES_MAX: usize = 64 << 20;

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
            recycled: (2 * unit).min(RECYCLED_BYTES_MAX),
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
    pub(crate) pending: usize,
    pub(crate) cached: usize,
    pub(crate) last: usize,
    pub(crate) writes_refused: u64,
    pub(crate) evictions: u64,
    pub(crate) polls_delayed: u64,
    pub(crate) polls_cut: u64,
}

pub(super) struct Budget {
    partitions: Partitions,
    polls: Polls,
}

impl Budget {
    pub(super) fn new(shares: Shares, limits: &plane::Limits) -> Self {
        Self {
            partitions: Partitions::new(shares),
            polls: Polls::new(shares.replies, limits),
        }
    }

    /// Returns the input if the shard may have it now. Refusals go to `out`.
    fn admit(
        &mut self,
        input: Input,
        plane: &mut PartitionPlane,
        out: &mut Vec<Output>,
    ) -> Option<Input> {
        match &input {
            Input::Request {
                token,
                group,
                input: plane::Input::Poll { query, .. },
                ..
            } => {
                let (token, group, source) = (*token, *group, plane.poll_source(*group, query));
                return self.polls.admit((token, group, input), source);
            }
            Input::Request {
                token,
                group,
                input: plane::Input::Submit { request, .. },
                ..
            } if !self.partitions.admits_request(*group, request, plane) => {
                out.push(Output::Unavailable(*token));
                return None;
            }
            Input::Plane(plane::Input::Frame { frame, .. })
                if !self.partitions.admits_frame(frame, plane) =>
            {
                return None;
            }
            Input::Tick { is_disk_full, .. } => {
                self.partitions.tick(*is_disk_full, plane);
                self.polls.tick(out);
            }
            // The id may come back as another topic, with other permissions.
            Input::Close(closed) => self.polls.refuse(|poll| poll.group == *closed, out),
            Input::Replace(..) => self.polls.refuse(|_| true, out),
            _ => {}
        }
        Some(input)
    }

    /// Must see every output of the shard.
    pub(super) fn observe(&mut self, output: &Output) {
        match output {
            Output::Plane(plane::Output::PollReply { token, reply }) => {
                self.polls.answered(*token, reply.body_len);
            }
            Output::Unavailable(token) => self.polls.answered(*token, 0),
            _ => {}
        }
    }

    pub(super) fn set_unwritten(&mut self, bytes: usize) {
        self.polls.unwritten = bytes;
    }
}

impl Core {
    /// Returns an input of the shard unless the budget delays or refuses it.
    pub(super) fn admit(&mut self, input: Input) -> Option<Input> {
        match &mut self.budget {
            Some(budget) => budget.admit(input, self.shard.plane_mut(), &mut self.shard_out),
            None => Some(input),
        }
    }

    /// Queues a poll that has waited for memory; false when none can run.
    pub(super) fn resume_poll(&mut self) -> bool {
        let poll = self.budget.as_mut().and_then(|budget| budget.polls.next());
        poll.map(|poll| self.work.push_back(Work::Shard(poll)))
            .is_some()
    }

    /// What the memory budget asks of the driver.
    pub fn pressure(&self) -> Pressure {
        self.budget
            .as_ref()
            .map_or_else(Pressure::default, |budget| Pressure {
                is_disk_behind: budget.partitions.is_disk_behind(),
                polls_wait: budget.polls.is_waiting(),
            })
    }

    pub(crate) fn memory(&self) -> MemoryReport {
        self.budget
            .as_ref()
            .map_or_else(MemoryReport::default, |budget| MemoryReport {
                polls_delayed: budget.polls.delayed,
                polls_cut: budget.polls.cut,
                ..budget.partitions.report(self.shard.plane())
            })
    }
}
