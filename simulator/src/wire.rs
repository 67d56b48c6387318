//! One direction of a link with a rate, a delay and a buffer, fed by the server's own scheduler.
//!
//! ```text
//!   node ─► scheduler ─► buffer ─► so many bytes a second ─► delay ─► [`crate::network`]
//! ```

use std::collections::VecDeque;

use biplane_server_core::network::{Ended, LinkLoad, Moved, Queued, Scheduler};
use biplane_wire::marks::Mark;
use biplane_wire::{Command, Message, decode_replica};

use crate::prng::Prng;
use crate::time::{Nanos, SECOND};

/// The server's defaults of `message_bus.max_batch` and `message_bus.peer_queue_capacity`.
const BATCH_MAX: usize = 256;
const GROUP_FRAMES_MAX: usize = 256;

/// What a link is like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shape {
    /// Its rate.
    pub bytes_per_second: u64,
    /// Its delay in one direction.
    pub delay: Nanos,
    /// Bytes that it takes ahead of what it has sent: those of the kernel and of switches.
    pub buffer_bytes: u64,
}

impl Shape {
    /// A link with the buffer that the server leaves to the kernel.
    #[must_use]
    pub const fn new(bytes_per_second: u64, delay: Nanos) -> Self {
        Self {
            bytes_per_second,
            delay,
            buffer_bytes: 128 << 10,
        }
    }

    fn time_of(self, bytes: u64) -> Nanos {
        (u128::from(bytes) * u128::from(SECOND) / u128::from(self.bytes_per_second)) as Nanos
    }

    fn bytes_in(self, time: Nanos) -> u64 {
        (u128::from(time) * u128::from(self.bytes_per_second) / u128::from(SECOND)) as u64
    }
}

/// Links of one node that are slower than the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Narrow {
    node: u8,
    side: Side,
    slowdown: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    All,
    Inbound,
    Outbound,
    /// Both directions of the link to this peer.
    Towards(u8),
}

impl Narrow {
    pub(crate) fn drawn(replicas: u8, prng: &mut Prng) -> Self {
        let node = prng.index(replicas.into()) as u8;
        let sides = [
            Side::All,
            Side::Inbound,
            Side::Outbound,
            Side::Towards((node + 1) % replicas),
        ];
        Self {
            node,
            side: sides[prng.index(sides.len())],
            slowdown: 1 << prng.between(2, 7),
        }
    }

    /// All links of node 1 are so many times slower.
    pub(crate) fn first_backup(slowdown: u64) -> Option<Self> {
        (slowdown > 1).then_some(Self {
            node: 1,
            side: Side::All,
            slowdown,
        })
    }

    /// By how much the rate of a link is divided.
    pub(crate) fn slowdown(self, link @ (from, to): (u8, u8)) -> u64 {
        let is_narrow = match self.side {
            Side::All => from == self.node || to == self.node,
            Side::Inbound => to == self.node,
            Side::Outbound => from == self.node,
            Side::Towards(peer) => link == (self.node, peer) || link == (peer, self.node),
        };
        if is_narrow { self.slowdown } else { 1 }
    }
}

/// One direction of one connection.
#[derive(Debug)]
pub(crate) struct Wire {
    pub(crate) shape: Shape,
    scheduler: Scheduler,
    /// Frames that the writer has taken, and when the last byte of each arrives.
    under_way: VecDeque<(Nanos, Message)>,
    /// When the last of their bytes has left.
    free_at: Nanos,
    is_writing: bool,
    taken_bytes: u64,
    arrived_frames: u64,
    /// What the receiver knows to have arrived.
    arrived_bytes: u64,
}

impl Wire {
    pub(crate) fn new(shape: Shape, queue_bytes_max: usize) -> Self {
        Self {
            shape,
            scheduler: Scheduler::new(GROUP_FRAMES_MAX, queue_bytes_max),
            under_way: VecDeque::new(),
            free_at: 0,
            is_writing: false,
            taken_bytes: 0,
            arrived_frames: 0,
            arrived_bytes: 0,
        }
    }

    /// The frame tells which of the core's two outputs it was.
    pub(crate) fn push(&mut self, message: Message) -> Queued {
        let group = decode_replica(message.clone())
            .ok()
            .and_then(|frame| frame.route());
        let mark = Mark::of(message.header_bytes());
        // Barriers and receipts have no body.
        let is_of_link = message.command() == Command::StateChunk
            && (message.body().is_empty() || mark == Some(Mark::Padding));
        if group.is_some_and(|group| group.is_metadata()) && !is_of_link {
            self.scheduler.push_metadata(message)
        } else {
            self.scheduler.push_partition(message)
        }
    }

    pub(crate) fn withdraw(&mut self, ended: &Ended) {
        self.scheduler.withdraw(ended);
    }

    /// The writer takes frames while the buffer has capacity.
    pub(crate) fn write(&mut self, now: Nanos) {
        let mut batch = Vec::new();
        while self.written_at() <= now {
            self.scheduler.written();
            self.scheduler.take(&mut batch, BATCH_MAX);
            self.is_writing = !batch.is_empty();
            if !self.is_writing {
                return;
            }
            for message in batch.drain(..) {
                let size = message.size() as u64;
                self.taken_bytes += size;
                self.free_at = self.free_at.max(now) + self.shape.time_of(size);
                self.under_way
                    .push_back((self.free_at + self.shape.delay, message));
            }
        }
    }

    /// When the buffer has taken the last write.
    fn written_at(&self) -> Nanos {
        self.free_at
            .saturating_sub(self.shape.time_of(self.shape.buffer_bytes))
    }

    /// The next frame that has arrived by `now`.
    pub(crate) fn arrival(&mut self, now: Nanos) -> Option<Message> {
        self.under_way.front().filter(|(due, _)| *due <= now)?;
        let (_, message) = self.under_way.pop_front()?;
        self.arrived_frames += 1;
        Some(message)
    }

    /// When something happens next.
    pub(crate) fn next_due(&self, now: Nanos) -> Option<Nanos> {
        let written = Some(self.written_at()).filter(|due| self.is_writing && *due > now);
        let arrival = self.under_way.front().map(|(due, _)| *due);
        written.into_iter().chain(arrival).min()
    }

    /// Bytes that have left by `now`.
    pub(crate) fn carried(&self, now: Nanos) -> u64 {
        let backlog = self.shape.bytes_in(self.free_at.saturating_sub(now));
        self.taken_bytes.saturating_sub(backlog)
    }

    /// What the receiver has read by `now`. While the link is blocked it reads no further byte.
    pub(crate) fn received(&mut self, now: Nanos, passage: Passage) -> Moved {
        if passage == Passage::Open && !self.under_way.is_empty() {
            let arrived = self.carried(now.saturating_sub(self.shape.delay));
            self.arrived_bytes = self.arrived_bytes.max(arrived);
        }
        Moved::new(self.arrived_bytes, self.arrived_frames)
    }

    /// A tick of the sender, which has `received` so much from the other direction.
    pub(crate) fn tick(&mut self, now: Nanos, received: Moved) -> LinkLoad {
        let buffered = self.carried(now) + self.shape.buffer_bytes;
        self.scheduler
            .tick(buffered.min(self.taken_bytes), received)
    }
}

/// Whether bytes get from the sender's process to the receiver's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Passage {
    Open,
    Blocked,
}

#[cfg(test)]
mod tests {
    use biplane_wire::{HEADER_SIZE, PrepareHeader};

    use super::*;
    use crate::time::MILLISECOND;

    #[test]
    fn a_frame_arrives_after_its_bytes_and_the_delay_and_the_next_waits_for_the_buffer() {
        let mut wire = Wire::new(Shape::new(1_000_000, 5 * MILLISECOND), usize::MAX);
        for bytes in [1_000_000, 500_000] {
            let header = PrepareHeader::new(Command::Prepare);
            wire.push(Message::from_parts(header, &vec![0; bytes - HEADER_SIZE]));
        }
        wire.write(0);
        assert_eq!(wire.carried(SECOND / 4), 250_000);
        let mut arrivals = Vec::new();
        let mut now = 0;
        while let Some(due) = wire.next_due(now) {
            now = due;
            wire.write(now);
            arrivals.extend(wire.arrival(now).map(|_| now / MILLISECOND));
        }
        assert_eq!(arrivals, [1_005, 1_505]);
    }
}
