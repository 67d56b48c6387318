//! Requests that the server submits itself: auto-commits, deletes of offsets, and markers.

use biplane_wire::{
    ClientId, Command, FrameBuffer, GroupId, HEADER_SIZE, Operation, RequestNumber,
    RoutedRequestHeader,
};

use super::consumer_offsets::ConsumerKey;
use super::offset_request;

/// The client id of stores that a poll with auto-commit submits.
pub const AUTO_COMMIT_CLIENT: u128 = u128::MAX;
/// Token of these requests; drivers do not use it.
pub(crate) const OWN_TOKEN: u64 = u64::MAX;

/// A store of `offset` under `key` or, without an offset, a delete.
pub(crate) fn frame(
    group: GroupId,
    number: u64,
    key: ConsumerKey,
    offset: Option<u64>,
) -> FrameBuffer {
    let partition = group.unpack().expect("only partitions run");
    let body = offset_request::encode(key, partition, offset);
    let size = u32::try_from(HEADER_SIZE + body.len()).expect("an offset body is small");
    let mut header = RoutedRequestHeader::new(Command::Request);
    header.frame.set_size(size);
    header.set_client(ClientId(AUTO_COMMIT_CLIENT));
    header.set_request(RequestNumber(number));
    header.set_session(1);
    header.set_operation(match offset {
        Some(_) => Operation::StoreConsumerOffset,
        None => Operation::DeleteConsumerOffset,
    });
    header.set_group(group);
    FrameBuffer::from_parts(&header, &body)
}
