//! The reply to a poll. Its body is a list of parts that share their bytes with prepares in memory
//! or with a disk read, so that messages reach the socket without being copied.

use std::ops::Range;
use std::sync::Arc;

use biplane_journal::ReadBytes;
use biplane_wire::Message;

/// One part of the body of a poll reply.
#[derive(Debug, Clone)]
pub enum BodyPart {
    /// The whole body of a prepare: one batch.
    Body(Message),
    /// Some of the messages of a batch, as a byte range of a prepare's body.
    BodyRange(Message, Range<usize>),
    /// A rewritten batch header, or the 16-byte prefix with which every poll body begins.
    Bytes(Arc<[u8]>),
    /// Bytes that were read from a segment into a shared buffer.
    Read(ReadBytes),
}

impl BodyPart {
    /// Returns the bytes.
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Body(message) => message.body(),
            Self::BodyRange(message, range) => message.body().get(range.clone()).unwrap_or(&[]),
            Self::Bytes(bytes) => bytes,
            Self::Read(bytes) => bytes.as_bytes(),
        }
    }
}

/// Copies the parts of a poll body into one buffer.
pub fn concat_parts(parts: &[BodyPart]) -> Vec<u8> {
    let slices: Vec<&[u8]> = parts.iter().map(BodyPart::as_bytes).collect();
    slices.concat()
}

/// The reply to a poll.
#[derive(Debug, Clone)]
pub struct PollReply {
    /// 0 on success. Otherwise a status code, and the body is empty.
    pub status: u32,
    /// The body: the prefix (partition id, last committed offset and message count), then batches.
    pub body: Vec<BodyPart>,
    /// Length of the body.
    pub body_len: usize,
    /// The number of messages in the body.
    pub count: u32,
    /// The offset of the last of them.
    pub last_offset: Option<u64>,
    /// The state in which the poll began, if it has found messages.
    pub origin: PollOrigin,
}

/// The state in which a poll began, for [`StoreMode::Acknowledge`](crate::StoreMode::Acknowledge).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PollOrigin {
    /// The replica's view.
    pub view: biplane_wire::View,
    /// The offset after the consumer's stored one, or 0 if it had none.
    pub start: u64,
}

impl PollOrigin {
    pub(crate) fn new(view: biplane_wire::View, stored: Option<u64>) -> Self {
        let start = stored.map_or(0, |stored| stored.saturating_add(1));
        Self { view, start }
    }
}
