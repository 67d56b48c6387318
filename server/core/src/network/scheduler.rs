//! Queues the frames for the connection to one peer, and chooses which are written next. Priorities
//! keep bulk data from delaying the frames that elections and commits depend on:
//!
//! ```text
//!   1  metadata   all frames of that group: no partition is found or led without it
//!   2  control    acknowledgements, heartbeats, requests, barriers
//!   3  live       prepares                     ─┬─ half of the bytes each while both wait,
//!      catch-up   repair and state transfer    ─┘  and fair between groups
//! ```
//!
//! The control frames of many groups can fill a narrow link by themselves. On such a *crowded* link
//! they leave half of the bytes to the frames of priority 3 that were queued before them.
//!
//! The frames of priority 3 are the *bulk*. Here a `batch` is the frames of one write, and a link
//! is *stalled* while the connection takes no bytes.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use biplane_vsr::constants::ticks_from_millis;
use biplane_wire::marks::Mark;
use biplane_wire::{
    Command, DoViewChangeHeader, GroupId, Message, PrepareHeader, RepairRangeReplyHeader,
    StartViewChangeHeader, StartViewHeader, StateChunkHeader,
};

use super::control_queue::ControlQueue;
use super::fair_queue::{FairQueue, Waiting};
use super::{Ended, Waits};

/// The most frames of one class that may wait. The heartbeats and view change messages of thousands
/// of groups come in bursts.
const FRAMES_MAX: usize = 16 << 10;
/// Frames up to this size are bounded by their number alone.
const SMALL_BYTES_MAX: usize = 4 << 10;
/// The size at which a write takes no further frame, so that an urgent frame never waits for long.
const WRITE_BYTES: usize = 128 << 10;
/// Repair takes at most one in this many of the queue's bytes.
const REPAIR_SHARE: usize = 4;
/// The time without a written byte after which a link counts as stalled. Nothing is in transit
/// then, so further time does not count as a wait.
const STALL_TICKS: u32 = ticks_from_millis(250) as u32;
/// How long a burst of control frames has the link to itself.
const BURST_TICKS: u32 = ticks_from_millis(250) as u32;
/// The most frames in a write once a burst has lasted longer. The link is narrow, and metadata
/// frames wait for the whole write.
const CROWDED_WRITE_FRAMES: usize = 32;

/// The result of queueing a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Queued {
    /// The frame is queued, or an identical one already was.
    Waiting,
    /// The queue is full.
    Dropped,
}

/// What one direction of a connection has carried.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Moved {
    pub(super) bytes: u64,
    pub(super) frames: u64,
}

impl Moved {
    /// Creates the totals from the bytes so far, and the frames that those have completed.
    pub fn new(bytes: u64, frames: u64) -> Self {
        Self { bytes, frames }
    }
}

/// The load of a connection at one tick.
#[derive(Debug, Clone, Copy)]
pub struct LinkLoad {
    pub(super) sent: Moved,
    pub(super) received: Moved,
    /// The total bytes of all prepares that were taken for a write.
    pub(super) prepare_bytes: u64,
    pub(super) queued_bytes: usize,
    /// The ticks that the oldest live and catch-up frames have waited, or zero in a tick in which
    /// no byte was sent.
    pub(super) waits: Waits,
    /// The wait of the oldest prepare, even in a tick in which no byte was sent.
    pub(super) backlog_ticks: u32,
    /// The wait of the oldest control frame, if such frames are what fills the link.
    pub(super) control_wait_ticks: u32,
}

/// Where a frame of a partition waits.
#[derive(Clone, Copy)]
enum Class {
    Control,
    /// A control frame that stays after its group's prepares, because the receiver would drop them
    /// once it has this frame.
    ViewChange(GroupId),
    Live(GroupId),
    CatchUp(GroupId),
}

impl Class {
    fn of(message: &Message) -> Self {
        match message.command() {
            Command::Prepare => Self::Live(message.header::<PrepareHeader>().group()),
            Command::RepairPrepare => Self::CatchUp(message.header::<PrepareHeader>().group()),
            Command::RangeEvicted | Command::RepairDone => {
                Self::CatchUp(message.header::<RepairRangeReplyHeader>().group())
            }
            Command::StateChunk => match message.header::<StateChunkHeader>() {
                // Barriers, and other frames between nodes that reuse this command, are control
                // frames. The padding that measures a link's bandwidth is not.
                header if header.group().is_metadata() && !Mark::Padding.is_in(header.nonce()) => {
                    Self::Control
                }
                header => Self::CatchUp(header.group()),
            },
            Command::StartViewChange => {
                Self::ViewChange(message.header::<StartViewChangeHeader>().group())
            }
            Command::DoViewChange => {
                Self::ViewChange(message.header::<DoViewChangeHeader>().group())
            }
            Command::StartView => Self::ViewChange(message.header::<StartViewHeader>().group()),
            _ => Self::Control,
        }
    }
}

/// The frames that were taken from the queues, and are not written yet.
#[derive(Debug, Default)]
struct Writing {
    frames: u64,
    bytes: usize,
    control_bytes: usize,
    /// The ticks at which the oldest of each kind were queued.
    control_since: Option<u64>,
    live_since: Option<u64>,
    catch_up_since: Option<u64>,
}

/// A burst: the period since the queue of control frames was last empty.
#[derive(Debug, Default)]
struct Burst {
    /// Ticks in which mostly control frames were being written.
    ticks: u32,
    /// The bytes by which control frames are ahead of priority 3, capped at the size of one write.
    bytes_ahead: i64,
}

impl Burst {
    fn is_lasting(&self) -> bool {
        self.ticks >= BURST_TICKS
    }
}

/// The queues of one connection.
#[derive(Debug)]
pub struct Scheduler {
    group_frames_max: usize,
    bytes_max: usize,
    metadata: VecDeque<Message>,
    control: ControlQueue,
    burst: Burst,
    live: FairQueue,
    catch_up: FairQueue,
    /// Bytes by which live frames are ahead of catch-up, while both wait.
    live_bytes_ahead: i64,
    /// The group whose repair response is being queued in full, regardless of the limits.
    exempt_repair: Option<GroupId>,
    writing: Writing,
    /// The bytes of all frames that are not written yet.
    bytes: usize,
    sent: Moved,
    prepare_bytes: u64,
    /// A clock that counts only the ticks in which the link was not stalled.
    clock: u64,
    stalled_ticks: u32,
}

impl Scheduler {
    /// Creates queues for `group_frames_max` frames of each group, and `bytes_max` bytes in all.
    /// One frame may exceed the second limit.
    pub fn new(group_frames_max: usize, bytes_max: usize) -> Self {
        Self {
            group_frames_max,
            bytes_max,
            metadata: VecDeque::new(),
            control: ControlQueue::default(),
            burst: Burst::default(),
            live: FairQueue::default(),
            catch_up: FairQueue::default(),
            live_bytes_ahead: 0,
            exempt_repair: None,
            writing: Writing::default(),
            bytes: 0,
            sent: Moved::default(),
            prepare_bytes: 0,
            clock: 0,
            stalled_ticks: 0,
        }
    }

    /// Queues the frame of an [`Output::SendMetadata`](crate::Output::SendMetadata).
    pub fn push_metadata(&mut self, message: Message) -> Queued {
        if self.metadata.len() >= self.group_frames_max {
            return Queued::Dropped;
        }
        self.bytes += message.size();
        self.metadata.push_back(message);
        Queued::Waiting
    }

    /// Queues the frame of an [`Output::SendPartition`](crate::Output::SendPartition).
    pub fn push_partition(&mut self, message: Message) -> Queued {
        let class = match Class::of(&message) {
            Class::ViewChange(group) if self.live.len_of(group) > 0 => Class::Live(group),
            class => class,
        };
        let is_exempt = self.track_exempt_repair(class, &message);
        if !is_exempt && self.has_duplicate(class, &message) {
            return Queued::Waiting;
        }
        if !is_exempt && !self.has_capacity(class, &message) {
            return Queued::Dropped;
        }
        self.bytes += message.size();
        let since = self.clock;
        match class {
            Class::Control | Class::ViewChange(_) => {
                let replaced = self.control.push(message, since);
                self.bytes -= replaced.map_or(0, |frame| frame.size());
            }
            Class::Live(group) => self.live.push(group, Waiting { message, since }),
            Class::CatchUp(group) => self.catch_up.push(group, Waiting { message, since }),
        }
        Queued::Waiting
    }

    /// Returns whether the frame belongs to a repair response that may exceed the limits, as one
    /// large frame may. Such a response begins with `RangeEvicted`, which says that the first ops
    /// are gone. Apache Iggy can use the rest only if none of it is missing.
    fn track_exempt_repair(&mut self, class: Class, message: &Message) -> bool {
        let Class::CatchUp(group) = class else {
            return false;
        };
        if message.command() == Command::RangeEvicted {
            let has_capacity = self.catch_up.len_of(group) == 0
                && self.catch_up.len() < FRAMES_MAX
                && self.catch_up.bytes() < self.bytes_max / REPAIR_SHARE;
            self.exempt_repair = has_capacity.then_some(group);
        }
        let is_exempt = self.exempt_repair == Some(group);
        self.exempt_repair
            .take_if(|_| message.command() == Command::RepairDone);
        is_exempt
    }

    fn has_duplicate(&self, class: Class, message: &Message) -> bool {
        match class {
            _ if message.size() <= SMALL_BYTES_MAX => false,
            Class::Live(group) => self.live.contains(group, message),
            // A full repair response is too long to search, and leaves no capacity anyway.
            Class::CatchUp(group) if self.catch_up.len_of(group) > self.group_frames_max => false,
            Class::CatchUp(group) => self.catch_up.contains(group, message),
            Class::Control | Class::ViewChange(_) => false,
        }
    }

    fn has_capacity(&self, class: Class, message: &Message) -> bool {
        let fits = message.size() <= SMALL_BYTES_MAX || self.bytes < self.bytes_max;
        let has_slot = |queue: &FairQueue, group| {
            queue.len() < FRAMES_MAX && queue.len_of(group) < self.group_frames_max
        };
        match class {
            // The prepares of its view must not arrive without the `StartView`, so it gets extra
            // capacity.
            Class::Live(_) if message.command() == Command::StartView => {
                self.live.len() < 2 * FRAMES_MAX
            }
            Class::Live(group) => self.bytes < self.bytes_max && has_slot(&self.live, group),
            // A link that prepares have filled still serves a peer that is behind.
            Class::CatchUp(_) if self.catch_up.is_empty() => true,
            Class::CatchUp(group) => {
                let exceeds_share = message.command() == Command::RepairPrepare
                    && self.catch_up.bytes() >= self.bytes_max / REPAIR_SHARE;
                fits && !exceeds_share && has_slot(&self.catch_up, group)
            }
            Class::Control | Class::ViewChange(_) => fits && self.control.len() < FRAMES_MAX,
        }
    }

    /// Carries out an [`Output::Withdraw`](crate::Output::Withdraw), for the deleted
    /// partitions that `ended` names. The barrier frame that follows a deletion overtakes all but
    /// control frames, so the other frames of these partitions are dropped.
    pub fn withdraw(&mut self, ended: &Ended) {
        self.bytes -= self.live.drop_deleted(ended) + self.catch_up.drop_deleted(ended);
        self.control.stop_replacing();
    }

    /// Appends the frames of the next write to `batch`, which then has at most `frames_max`. Call
    /// [`Self::written`] once the connection has taken them.
    pub fn take(&mut self, batch: &mut Vec<Message>, frames_max: usize) {
        let frames_max = if self.burst.is_lasting() {
            frames_max.min(batch.len() + CROWDED_WRITE_FRAMES)
        } else {
            frames_max
        };
        while batch.len() < frames_max
            && self.writing.bytes < WRITE_BYTES
            && let Some(message) = self.next()
        {
            self.writing.frames += 1;
            self.writing.bytes += message.size();
            batch.push(message);
        }
    }

    fn next(&mut self) -> Option<Message> {
        if let Some(message) = self.metadata.pop_front() {
            return Some(message);
        }
        let Some(since) = self.control.oldest() else {
            self.burst = Burst::default();
            return self.take_bulk(u64::MAX);
        };
        // Only frames that are older than the first control frame may go first, because no later
        // frame may overtake a barrier or a `StartView`.
        if self.burst.is_lasting()
            && self.burst.bytes_ahead > 0
            && let Some(message) = self.take_bulk(since)
        {
            self.burst.bytes_ahead -= message.size() as i64;
            return Some(message);
        }
        let message = self.control.pop()?;
        self.burst.bytes_ahead =
            (self.burst.bytes_ahead + message.size() as i64).min(WRITE_BYTES as i64);
        self.writing.control_bytes += message.size();
        self.writing.control_since.get_or_insert(since);
        Some(message)
    }

    /// Takes the next frame of priority 3, if it was queued before the tick `before`.
    fn take_bulk(&mut self, before: u64) -> Option<Message> {
        let (waiting, kind) = self.next_bulk(before)?;
        let since = match kind {
            BulkKind::Live => {
                self.prepare_bytes += waiting.message.size() as u64;
                &mut self.writing.live_since
            }
            BulkKind::CatchUp => &mut self.writing.catch_up_since,
        };
        *since = Some(since.map_or(waiting.since, |known| known.min(waiting.since)));
        Some(waiting.message)
    }

    fn next_bulk(&mut self, before: u64) -> Option<(Waiting, BulkKind)> {
        if self.live.is_empty() && self.catch_up.is_empty() {
            return None;
        }
        let is_shared = !self.live.is_empty() && !self.catch_up.is_empty();
        let is_live_due = !self.live.is_empty() && (!is_shared || self.live_bytes_ahead <= 0);
        let (queue, kind) = if is_live_due {
            (&mut self.live, BulkKind::Live)
        } else {
            (&mut self.catch_up, BulkKind::CatchUp)
        };
        if before < u64::MAX {
            queue.peek().filter(|next| next.since < before)?;
        }
        let waiting = queue.pop()?;
        let size = waiting.message.size() as i64;
        // A kind that has the link to itself makes up its deficit, but builds no credit.
        self.live_bytes_ahead = match (kind, is_shared) {
            (BulkKind::Live, true) => self.live_bytes_ahead + size,
            (BulkKind::CatchUp, true) => self.live_bytes_ahead - size,
            (BulkKind::Live, false) => self
                .live_bytes_ahead
                .max((self.live_bytes_ahead + size).min(0)),
            (BulkKind::CatchUp, false) => self
                .live_bytes_ahead
                .min((self.live_bytes_ahead - size).max(0)),
        };
        Some((waiting, kind))
    }

    /// Records that the connection has taken all frames of the last [`Self::take`].
    pub fn written(&mut self) {
        let written = std::mem::take(&mut self.writing);
        self.bytes -= written.bytes;
        self.sent.frames += written.frames;
    }

    /// Advances one tick. `sent_bytes` is what the connection has taken since it began. The result
    /// is for [`Input::LinkLoad`](crate::Input::LinkLoad).
    pub fn tick(&mut self, sent_bytes: u64, received: Moved) -> LinkLoad {
        let has_moved = std::mem::replace(&mut self.sent.bytes, sent_bytes) != sent_bytes;
        self.stalled_ticks = if has_moved || self.bytes == 0 {
            0
        } else {
            self.stalled_ticks.saturating_add(1)
        };
        self.clock += u64::from(self.stalled_ticks < STALL_TICKS);
        let waits = self.waits();
        let writes_control = self.writing.control_bytes > self.writing.bytes / 2;
        if writes_control && self.stalled_ticks < STALL_TICKS {
            self.burst.ticks = self.burst.ticks.saturating_add(1);
        }
        let is_crowded = has_moved && (writes_control || self.burst.is_lasting());
        LinkLoad {
            control_wait_ticks: if is_crowded {
                self.waited([self.writing.control_since, self.control.oldest()])
            } else {
                0
            },
            backlog_ticks: waits.live,
            sent: self.sent,
            received,
            prepare_bytes: self.prepare_bytes,
            queued_bytes: self.bytes,
            waits: if has_moved { waits } else { Waits::default() },
        }
    }

    /// Returns the time since the earlier of two ticks, or 0 if there is none.
    fn waited(&self, ticks: [Option<u64>; 2]) -> u32 {
        let oldest = ticks.into_iter().flatten().min().unwrap_or(self.clock);
        u32::try_from(self.clock - oldest).unwrap_or(u32::MAX)
    }

    fn waits(&self) -> Waits {
        Waits {
            live: self.waited([self.writing.live_since, self.live.oldest()]),
            catch_up: self.waited([self.writing.catch_up_since, self.catch_up.oldest()]),
        }
    }

    /// Returns the number of frames that wait to be taken.
    pub fn frames(&self) -> usize {
        self.metadata.len() + self.control.len() + self.live.len() + self.catch_up.len()
    }

    /// Returns the bytes of the frames that are not written yet.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The two kinds of frames that share the link by bytes.
#[derive(Clone, Copy)]
enum BulkKind {
    Live,
    CatchUp,
}
