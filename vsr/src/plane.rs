//! The [`Plane`] trait: the callbacks through which a replica consults the application above it.
//!
//! The replica orders prepares and does not interpret them. So it asks the plane how durably a
//! prepare must be stored, what the primary writes into its body, and whether a backup may accept
//! it. Every method returns at once, and none may call back into the replica.

use biplane_wire::{FrameBuffer, GroupId, Message, Op, PrepareHeader};

/// Where a prepare must be stored before this replica may acknowledge it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// In memory.
    Memory,
    /// On stable storage.
    Disk,
}

/// Where a prepare that enters the log comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The primary of the current view sent it, and it is the next op.
    Live,
    /// It comes from a peer's journal, or from the primary to fill a hole. It may be out of order.
    Repair,
    /// It was in this log, a truncation at a lower op removed it, and it is being put back.
    Restored,
}

/// The plane's decision about the request at the front of the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promotion {
    /// Prepare it.
    Prepare,
    /// Keep it queued for now, with all requests after it.
    Wait,
    /// Reject it with this status code.
    Deny(u32),
    /// Drop it without a reply.
    Drop,
}

/// The application that a replica serves: the metadata plane, or one partition.
pub trait Plane {
    /// Returns how durably this prepare must be stored before it is acknowledged. The result may
    /// depend only on the prepare and the topic's policy, and may change only with
    /// [`Replica::make_log_durable`](crate::Replica::make_log_durable).
    fn durability(&self, prepare: &PrepareHeader) -> Durability;

    /// Lets the plane write into the body of a new prepare on the primary, as a partition does with
    /// a batch's offset and timestamp. The header's op, timestamp, parent and commit are final; the
    /// checksums are computed afterwards.
    fn stamp(&mut self, header: &PrepareHeader, body: &mut [u8]);

    /// Checks whether this prepare may enter the log. If so, the plane updates what it tracks about
    /// the log, such as the next offset.
    ///
    /// # Errors
    ///
    /// The reason for dropping the prepare. The replica logs it at debug level, because only the
    /// plane knows whether a refusal is unusual.
    fn accept(&mut self, prepare: &Message, source: Source) -> Result<(), &'static str>;

    /// Reports that every entry from `from` on was removed from the log. `removed` has their
    /// prepares in ascending order. None of them was applied.
    fn truncated(&mut self, from: Op, removed: &[Message]);

    /// Decides whether the first of the requests that wait for capacity in the pipeline becomes an
    /// op.
    fn promote(&mut self, request: &FrameBuffer) -> Promotion;

    /// Whether acknowledgements may be sent now. The replica withholds them until this is true.
    fn may_acknowledge(&self) -> bool {
        true
    }

    /// Whether `op` may be acknowledged now, given [`Plane::may_acknowledge`]. `false` withholds
    /// the acknowledgements of later ops too.
    fn may_acknowledge_op(&self, _op: Op) -> bool {
        true
    }

    /// Returns the request with which a view begins if it may have lost acknowledged ops, such as
    /// an offset jump. The view's `StartView` includes that op, so no replica becomes a member
    /// without it.
    fn after_loss(&self, _group: GroupId) -> Option<FrameBuffer> {
        None
    }

    /// Returns how far the plane's state reaches, in the plane's own unit (an offset, for a
    /// partition), or 0 if it has none. An election by position uses it to rank replicas that have
    /// state but no position.
    fn extent(&self) -> u64 {
        0
    }

    /// Returns a request of `group` that changes nothing. If this replica is elected with state
    /// that has no position, it builds a prepare header from the request and treats the state as
    /// the result of that op.
    fn no_op(&self, _group: GroupId) -> Option<FrameBuffer> {
        None
    }
}
