//! The checks that a primary makes before a client request becomes a prepare: its format, its size,
//! whether it is a retry, and whether the prepare log has space for it.
//!
//! A request that fails several checks gets the status of the first, so their order follows the
//! specification (chapter 06 sections 4.2 and 4.3). Where the specification drops a request without
//! a reply, this server answers with a status that says what is wrong.
//!
//! - A send's *routing metadata* precedes its batch, and has the stream, the topic, the
//!   partitioning (how to choose the partition) and the message count.

use biplane_wire::{FrameBuffer, HEADER_SIZE, Operation, PartitionKey, RoutedRequestHeader};

use crate::format::batch::{self, BatchHeader};
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::offset_request::OffsetRequest;
use crate::format::status;
use crate::log::dedup::Verdict;
use crate::log::state::LogState;

/// The result of the admission checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AdmissionCheck {
    /// The request may become a prepare.
    Admit,
    /// A request with this number has already committed.
    Duplicate,
    /// The request is refused with this status.
    Refuse(u32),
}

/// Turns the body of a client's `SendMessages` into the body of its prepare, without a copy. It
/// cuts the routing metadata off the front and writes the partition id into the batch. Bodies of
/// other operations stay as they are.
///
/// # Errors
///
/// The status of the first check that fails.
pub(crate) fn convert(request: &mut FrameBuffer, partition: PartitionKey) -> Result<(), u32> {
    let header = *request.header::<RoutedRequestHeader>();
    if header.operation() != Operation::SendMessages {
        return Ok(());
    }
    let id = u64::from(partition.partition);
    if is_converted(request.body(), id) {
        return Ok(());
    }
    let (metadata, announced) = split_metadata(request.body()).ok_or(status::INVALID_COMMAND)?;
    let batch = request
        .body()
        .get(metadata..)
        .ok_or(status::INVALID_COMMAND)?;
    let found = batch::verify(batch).map_err(batch::BatchError::status)?;
    if found.count != announced {
        return Err(status::INVALID_COMMAND);
    }
    // Moves the start of the frame forward, so that the new body begins at the batch.
    request.reframe(metadata);
    let mut moved = header;
    let size = u32::try_from(request.size()).map_err(|_| status::INVALID_COMMAND)?;
    moved.frame.set_size(size);
    request.set_header(&moved);
    request.body_mut()[..8].copy_from_slice(&id.to_le_bytes());
    Ok(())
}

/// Whether the body is a bare batch of this partition, as an earlier [`convert`] leaves it.
fn is_converted(body: &[u8], partition: u64) -> bool {
    let header = BatchHeader::read(body);
    let fits = |header: BatchHeader| {
        header.partition_id == partition && header.length == body.len() as u64
    };
    // The length field of routing metadata can equal the partition id by chance, so also check that
    // the body does not parse as metadata.
    header.is_some_and(fits) && split_metadata(body).is_none() && batch::verify(body).is_ok()
}

/// Returns the length of the routing metadata in front of the batch, and the message count in it.
fn split_metadata(body: &[u8]) -> Option<(usize, u32)> {
    let (length, rest) = body.split_first_chunk::<4>()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    let metadata = rest.get(..length)?;
    let rest = skip_identifier(metadata)?;
    let rest = skip_identifier(rest)?;
    let rest = skip_partitioning(rest)?;
    let count: &[u8; 4] = rest.try_into().ok()?;
    Some((4 + length, u32::from_le_bytes(*count)))
}

/// Skips a stream or topic identifier: a number (kind 1) or a name (kind 2).
fn skip_identifier(bytes: &[u8]) -> Option<&[u8]> {
    let ([kind, len], rest) = bytes.split_first_chunk::<2>()?;
    let (value, rest) = rest.split_at_checked(usize::from(*len))?;
    match (*kind, value.len()) {
        (1, 4) => Some(rest),
        (2, 1..) => std::str::from_utf8(value).ok().map(|_| rest),
        _ => None,
    }
}

/// Skips the partitioning: the server's choice (kind 1), a partition id (2) or a message key (3).
fn skip_partitioning(bytes: &[u8]) -> Option<&[u8]> {
    let ([kind, len], rest) = bytes.split_first_chunk::<2>()?;
    let (value, rest) = rest.split_at_checked(usize::from(*len))?;
    match (*kind, value.len()) {
        (1, 0) | (2, 4) | (3, 1..) => Some(rest),
        _ => None,
    }
}

/// The limits of the prepare log that admission has to check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogSpace {
    /// The size of the largest prepare that the log accepts.
    pub(crate) frame_bytes_max: usize,
    /// The free space in the log.
    pub(crate) free_bytes: u64,
}

impl LogSpace {
    /// Returns the limits for a request that encryption will enlarge by `growth` bytes.
    pub(crate) fn less(self, growth: usize) -> Self {
        Self {
            frame_bytes_max: self.frame_bytes_max.saturating_sub(growth),
            free_bytes: self.free_bytes.saturating_sub(growth as u64),
        }
    }
}

/// Checks a request that has passed [`convert`] for its size, its format and duplicates, and then
/// calls [`check_new`] (checks c to h and l of section 4.3). The caller has verified that this
/// replica is the primary and accepts requests.
pub(crate) fn check(
    state: &LogState,
    header: &RoutedRequestHeader,
    body: &[u8],
    log_space: Option<LogSpace>,
) -> AdmissionCheck {
    let size = HEADER_SIZE + body.len();
    if log_space.is_some_and(|log_space| size > log_space.frame_bytes_max) {
        return AdmissionCheck::Refuse(status::INVALID_MESSAGES_SIZE);
    }
    if OffsetRequest::of(header.operation(), body).is_err() {
        return AdmissionCheck::Refuse(status::INVALID_COMMAND);
    }
    let (client, request) = (header.client().0, header.request().0);
    match state.dedup.check(client, header.user_id(), request) {
        Verdict::New => check_new(state, header, body, log_space),
        Verdict::InFlight => AdmissionCheck::Refuse(status::NOT_COMMITTED),
        Verdict::Duplicate => AdmissionCheck::Duplicate,
    }
}

/// Runs the checks that apply only to a new request. A retry must get its answer even if the log is
/// full.
pub(crate) fn check_new(
    state: &LogState,
    header: &RoutedRequestHeader,
    body: &[u8],
    log_space: Option<LogSpace>,
) -> AdmissionCheck {
    let size = HEADER_SIZE + body.len();
    if log_space.is_some_and(|log_space| size as u64 > log_space.free_bytes) {
        return AdmissionCheck::Refuse(status::NOT_ACCEPTED);
    }
    // A store or delete of a consumer offset is also checked against the stored offsets.
    match state.check_offset_request(header, body) {
        Ok(()) => AdmissionCheck::Admit,
        Err(status) => AdmissionCheck::Refuse(status),
    }
}

/// Returns the key under which a request stores a consumer offset, if it does.
pub(crate) fn stored_key(operation: Operation, body: &[u8]) -> Option<ConsumerKey> {
    stored(operation, body).map(|(key, _)| key)
}

/// Returns the key and the consumer offset that a request stores, if it does.
pub(crate) fn stored(operation: Operation, body: &[u8]) -> Option<(ConsumerKey, u64)> {
    let request = OffsetRequest::of(operation, body).ok()??;
    Some((request.key, request.offset?))
}

#[cfg(test)]
mod tests;
