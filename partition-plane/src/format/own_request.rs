//! Builds *own requests*, which the server submits itself, without a client: auto-commits, deletes
//! of consumer offsets, and markers. They go through the log like client requests, so that every
//! replica applies them.

use biplane_wire::{
    ClientId, Command, FrameBuffer, GroupId, HEADER_SIZE, Operation, RequestNumber,
    RoutedRequestHeader,
};

use super::consumer_offsets::ConsumerKey;
use super::offset_request;

/// The client id of all these requests, and not only of auto-commits.
pub(crate) const AUTO_COMMIT_CLIENT: u128 = u128::MAX;
/// The token of these requests, which shows that no client waits for the reply. Hosts do not use
/// this value.
pub(crate) const SERVER_REQUEST_TOKEN: u64 = u64::MAX;

/// Builds a request that stores `offset` under `key`, or deletes the key if there is no offset.
/// `number` is the request number.
pub(crate) fn frame(
    group: GroupId,
    number: u64,
    key: ConsumerKey,
    offset: Option<u64>,
) -> FrameBuffer {
    frame_with_trailer(group, number, key, offset, &[])
}

/// Works like [`frame`], and appends `trailer` to the body.
pub(super) fn frame_with_trailer(
    group: GroupId,
    number: u64,
    key: ConsumerKey,
    offset: Option<u64>,
    trailer: &[u8],
) -> FrameBuffer {
    let partition = group.unpack().expect("only partitions run");
    let mut body = offset_request::encode(key, partition, offset);
    body.extend_from_slice(trailer);
    let size = u32::try_from(HEADER_SIZE + body.len()).expect("an offset body is small");
    let mut header = RoutedRequestHeader::new(Command::Request);
    header.frame.set_size(size);
    header.set_client(ClientId(AUTO_COMMIT_CLIENT));
    header.set_request(RequestNumber(number));
    // There is no session, but the header of a write is invalid with session 0.
    header.set_session(1);
    header.set_operation(match offset {
        Some(_) => Operation::StoreConsumerOffset,
        None => Operation::DeleteConsumerOffset,
    });
    header.set_group(group);
    FrameBuffer::from_parts(&header, &body)
}
