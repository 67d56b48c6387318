//! The fields that 0.12 takes from the reserved bytes of headers (chapter 11 section 3).

use zerocopy::IntoBytes as _;

use super::UPDATE_RESOURCE;
use crate::{
    Codec as _, Command, Header as _, Message, Operation, Refusal, ReplyHeader, RequestHeader,
    Typed, decode_client,
};

const OPERATION_AT: usize = 176;
const CONTEXT_AT: usize = 200;
const REPLY_OPERATION_AT: usize = 208;
const MARKER_AT: usize = 220;
const INCARNATION_AT: usize = 224;
/// The bit of an incarnation that marks a conditional write. It is the highest bit of the revision
/// that created the partition, so no partition has it.
const CONDITIONAL: u64 = 1 << 39;

record! {
    /// What a request assumes of its partition.
    #[derive(Copy, Default)]
    pub struct Context {
        /// One creation of the partition.
        incarnation: u64,
        /// One assignment of it to a member of a consumer group; 0 for the current one.
        owner_generation: u64,
        /// The metadata op that the node must have applied.
        metadata_op: u64,
    }
}

impl Context {
    /// That of a request.
    #[must_use]
    pub fn of(request: &RequestHeader) -> Self {
        Self::decode(&request.bytes()[CONTEXT_AT..]).unwrap_or_default()
    }

    /// Makes it that of a request.
    pub fn put(self, request: &mut RequestHeader) {
        let fields = [self.incarnation, self.owner_generation, self.metadata_op];
        let bytes = fields.map(u64::to_le_bytes);
        request.as_mut_bytes()[CONTEXT_AT..][..24].copy_from_slice(bytes.as_flattened());
    }

    /// Makes a send, or a write of an external offset, *conditional*: it is executed only if `end`
    /// is the offset after the partition's last message, and otherwise gets
    /// [`END_MISMATCH`](super::status::END_MISMATCH).
    ///
    /// This is an extension of Biplane (chapter 12 section 12.5). A server without it sees an
    /// unknown incarnation, and refuses the write.
    #[must_use]
    pub const fn expecting_end(self, end: u64) -> Self {
        Self::new(self.incarnation | CONDITIONAL, end, self.metadata_op)
    }

    /// Undoes [`Self::expecting_end`], and returns the end. Any other context stays as it is.
    #[inline]
    pub const fn take_expected_end(&mut self) -> Option<u64> {
        if self.incarnation & CONDITIONAL == 0 {
            return None;
        }
        self.incarnation &= !CONDITIONAL;
        Some(std::mem::replace(&mut self.owner_generation, 0))
    }
}

/// Sets an operation of either protocol, such as [`UPDATE_RESOURCE`].
pub fn set_operation(request: &mut RequestHeader, operation: u8) {
    request.as_mut_bytes()[OPERATION_AT] = operation;
}

/// [`decode_client`] that also passes [`UPDATE_RESOURCE`], which only `operation_byte` shows.
///
/// # Errors
///
/// As [`decode_client`].
pub fn decode_request(message: Message) -> Result<Typed<RequestHeader>, Refusal> {
    let (command, header) = (
        message.command(),
        RequestHeader::over(message.header_bytes()),
    );
    if command != Command::Request || header.operation_byte() != UPDATE_RESOURCE {
        return decode_client(message);
    }
    let mut write = *header;
    write.set_operation(Operation::UpdateStream);
    write
        .validate()
        .map_err(|rule| Refusal::Field { command, rule })?;
    Ok(Typed::checked(message))
}

/// Makes `reply` echo all that a 0.12 client compares with `request`, and sets the marker.
pub fn mark_reply(reply: &mut ReplyHeader, request: &RequestHeader, is_committed: bool) {
    reply.set_client(request.client());
    reply.set_request(request.request());
    reply.set_request_checksum(request.request_checksum());
    let bytes = reply.as_mut_bytes();
    if request.operation_byte() == UPDATE_RESOURCE {
        bytes[REPLY_OPERATION_AT] = UPDATE_RESOURCE;
    }
    bytes[MARKER_AT] = is_committed.into();
    bytes[INCARNATION_AT..][..8].copy_from_slice(&request.bytes()[CONTEXT_AT..][..8]);
}

/// Whether `reply` is the final result of a committed request.
#[must_use]
pub fn is_committed(reply: &ReplyHeader) -> bool {
    reply.bytes()[MARKER_AT] == 1
}
