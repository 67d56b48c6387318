//! The status codes in this plane's replies. The numbers are those of Apache Iggy's client protocol
//! (spec chapter 06 section 21), except for [`BEFORE_HORIZON`].

/// The body does not decode.
pub const INVALID_COMMAND: u32 = 3;
/// `TransientNotCommitted`: the same request is in flight, or its outcome is not known yet.
pub const NOT_COMMITTED: u32 = 57;
/// `TransientNotAccepted`: the request had no effect. The client may retry it, on this node or
/// another.
pub const NOT_ACCEPTED: u32 = 58;
/// The node failed to encrypt the messages for storage.
pub const CANNOT_ENCRYPT: u32 = 71;
/// A stored message does not decrypt.
pub const CANNOT_DECRYPT: u32 = 72;
/// No offset is stored for this consumer or consumer group.
pub const OFFSET_NOT_FOUND: u32 = 3021;
/// The partition already has the maximum number of consumer offsets.
pub const TOO_MANY_OFFSETS: u32 = 3024;
/// A message checksum is wrong.
pub const INVALID_MESSAGE_CHECKSUM: u32 = 4027;
/// The batch is too large for the prepare log or, once encrypted, for a frame.
pub const INVALID_MESSAGES_SIZE: u32 = 4036;
/// The batch checksum is wrong.
pub const INVALID_BATCH_CHECKSUM: u32 = 4039;
/// The offset lies beyond the partition's last one.
pub const INVALID_OFFSET: u32 = 4100;
/// The member of a consumer group does not own the partition.
pub(crate) const NOT_OWNED: u32 = 5009;
/// The send may be a retry that the replica can no longer recognise: it may have been created
/// before the *horizon*, the last time at which the replica forgot a receipt. The host gives the
/// earliest possible time of creation in [`Terms::created_after`](crate::Terms::created_after). The
/// client must reconnect. This code is only for the host, and is not part of the client protocol.
pub const BEFORE_HORIZON: u32 = u32::MAX;
