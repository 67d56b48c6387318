//! The values that the plane reports about one partition: its statistics (chapter 06 section 17),
//! the status of its replica, and the end of its sealed segments. They are plain copies, so that
//! the host can answer clients and operators without access to the group.

use biplane_wire::{Op, ReplicaId, View};

use crate::format::gap_runs::GapRun;
use crate::format::segments::Segments;

/// Statistics of one partition as this node knows it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PartitionStats {
    /// Committed messages that are retained.
    pub messages_count: u64,
    /// Bytes of their batches, batch headers included.
    pub size_bytes: u64,
    /// Segments, the active one included.
    pub segments_count: u32,
    /// Offset of the last committed message; 0 also when there is none.
    pub current_offset: u64,
}

impl PartitionStats {
    /// Subtracts a run of gap batches, which contain no real messages.
    pub(crate) fn leave_out(&mut self, run: &GapRun) {
        self.messages_count = self.messages_count.saturating_sub(run.count());
        self.size_bytes = self.size_bytes.saturating_sub(run.size());
    }

    /// Returns the statistics of the segments, without unflushed messages.
    pub(crate) fn of(segments: &Segments) -> Self {
        Self {
            messages_count: segments.messages(),
            size_bytes: segments.bytes(),
            ..Self::default()
        }
    }
}

/// The state of a group on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupStatus {
    /// The replica's view.
    pub view: View,
    /// The primary of that view.
    pub primary: ReplicaId,
    /// Whether this node is that primary, in status Normal.
    pub is_primary: bool,
    /// Whether this node is a caught-up primary.
    pub caught_up: bool,
    /// Highest op applied here.
    pub commit_min: Op,
    /// Highest op that is known to be committed.
    pub commit_max: Op,
    /// Highest op of the log.
    pub head: Op,
    /// Whether a state transfer is wanted or under way.
    pub transferring: bool,
    /// Offset that the next message gets.
    pub next_offset: u64,
    /// Offset after the last committed message.
    pub committed_next: u64,
    /// Offset after the last message on disk.
    pub flushed_next: u64,
    /// Purge generation applied to the files.
    pub purge_generation: u64,
}

/// A client may ask to delete a number of the oldest sealed segments. This is the offset at which
/// those end, or the reason why there is none (chapter 06 section 15.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SealedEnd {
    /// The segments up to this offset are deleted.
    UpTo(u64),
    /// No segment is sealed, so the request is a no-op.
    Nothing,
    /// No segment is sealed here, but this replica lags. The reply is `TransientNotAccepted`, which
    /// makes the client retry.
    Lagging,
    /// The partition is not served here.
    Unknown,
}
