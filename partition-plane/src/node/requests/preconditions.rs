//! The preconditions and limits that a host can attach to a client's request.
//!
//! The host knows the client's session and protocol, and the plane does not. So the host states
//! here how long a request may wait, what must be true for it to run, and how large its reply may
//! be.

use crate::format::poll_reply::PollOrigin;

/// The preconditions and limits of one request, for
/// [`PartitionPlane::serve`](crate::PartitionPlane::serve). The name is unrelated to Raft's terms.
/// The default sets none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Terms {
    /// The number of ticks for which the request waits for its group to open.
    pub open_ticks: u64,
    /// The number of ticks for which a write waits for capacity in a full queue. The host bounds
    /// the memory of such writes, also while their group opens.
    pub wait_ticks: u64,
    /// The host's token for a write that must enter the log first. If that write is not admitted,
    /// neither is this one. A host that sets this must never reuse a token.
    pub follows: Option<u64>,
    /// Whether the host knows that the write is new: no node has admitted an earlier attempt of it.
    /// It is then executed even if writes with higher request numbers from the same login have
    /// been.
    pub is_unadmitted: bool,
    /// The expected revision that created the partition, and its expected purge generation. The
    /// request is refused if either differs.
    pub incarnation: Option<(u64, u64)>,
    /// Whether only a primary that is in contact with a quorum may answer.
    pub needs_primary: bool,
    /// For a send of client protocol 0.12, a tick before which no node can have seen it. If the
    /// replica has forgotten no receipt since that tick, a missing receipt proves that the send is
    /// new. Without a tick, the send is executed only if a receipt shows that it is new.
    pub created_after: Option<u64>,
    /// The most bytes of messages that a poll returns. It ends inside a batch if necessary.
    pub bytes_max: Option<usize>,
    /// Whether the poll's messages are added to a reply that already has some, so that not even its
    /// first message may exceed `bytes_max`.
    pub is_addition: bool,
    /// The number of ticks after which a poll is answered with the messages that it has so far.
    pub poll_ticks: Option<u64>,
    /// What a request to store a consumer offset may change.
    pub store: StoreMode,
    /// Makes a write conditional: it is executed only if this is the offset after the partition's
    /// last message, and otherwise gets [`END_MISMATCH`](biplane_wire::v12::status::END_MISMATCH).
    /// The write waits while other sends are in flight. A retry gets the first attempt's answer.
    pub expected_end: Option<u64>,
}

/// How the primary treats a *store*, a request that sets a consumer offset. The *committed offset*
/// is the consumer offset that the committed ops have set.
///
/// The host chooses the mode by what it knows about the client. The primary compares the offsets,
/// because only it knows the stores that have not committed yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreMode {
    /// The store replaces the offset, also with a lower one.
    #[default]
    Overwrite,
    /// The store never lowers the offset. At or below the committed offset it succeeds without an
    /// op.
    Raise,
    /// The store creates no op. It succeeds at or below the committed offset, and otherwise fails
    /// with `NOT_OWNED` (5009): the member of the consumer group does not own the partition.
    Confirm,
    /// The store succeeds without an op.
    Discard,
    /// The store acknowledges messages of the poll with this origin. It waits for the offset's
    /// writes in flight, and then works like `Raise`. It fails with `NOT_OWNED` (5009) if the view
    /// has changed or the offset lies before the poll's start, since it might then undo a rewind.
    Acknowledge(PollOrigin),
}
