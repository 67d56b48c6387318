//! Convenience functions for a host that does not speak the client protocol: they build a send
//! request from raw payloads, and extract the payloads from a poll reply.

use biplane_wire::batch::BatchOverflow;
use biplane_wire::{
    BatchBuilder, BatchError, Batches, ClientId, Command, FrameBuffer, GroupId, Identifier,
    Message, Operation, Partitioning, RequestNumber, RoutedRequestHeader, SendMessages,
    SendMetadata, Verify,
};

use super::poll::PREFIX_BYTES;
use super::poll_reply::{PollReply, concat_parts};

/// Builds the request for an [`Input::Submit`](crate::Input::Submit) that appends these payloads.
///
/// Each producer has its own `client` id, other than 0, and numbers its requests from 1. A retry
/// repeats the number and the payloads, and is stored only once.
///
/// # Errors
/// The payloads do not fit into one batch.
pub fn send_request(
    group: GroupId,
    client: ClientId,
    request: RequestNumber,
    payloads: &[impl AsRef<[u8]>],
) -> Result<FrameBuffer, BatchOverflow> {
    let mut batch = BatchBuilder::new();
    for (index, payload) in (0..).zip(payloads) {
        let message_id = u128::from(request.0) << 32 | index;
        batch.push(message_id, 0, payload.as_ref(), &[])?;
    }
    // The plane routes by the group in the header, so these identifiers are placeholders.
    let destination = SendMetadata {
        stream: Identifier::Numeric(0),
        topic: Identifier::Numeric(0),
        partitioning: Partitioning::PartitionId(0),
        messages_count: u32::try_from(batch.len()).unwrap_or(u32::MAX),
    };
    let body = SendMessages::encode(&destination, &batch.finish()?);
    let mut header = RoutedRequestHeader::new(Command::Request);
    header.set_group(group);
    header.set_client(client);
    header.set_session(1);
    header.set_request(request);
    header.set_operation(Operation::SendMessages);
    Ok(Message::from_parts(header, &body).into_unique())
}

impl PollReply {
    /// Returns the offset and a copy of the payload of each message. Check `status` first: an error
    /// reply has no messages.
    ///
    /// # Errors
    /// A batch does not verify.
    pub fn messages(&self) -> Result<Vec<(u64, Vec<u8>)>, BatchError> {
        let body = concat_parts(&self.body);
        // The prefix of the body has the partition id, its last offset and the message count. The
        // batches follow.
        let records = body.get(PREFIX_BYTES..).unwrap_or_default();
        let mut messages = Vec::new();
        for batch in Batches::new(records, Verify::Checksums) {
            let batch = batch?;
            let frames = batch.frames();
            messages.extend(frames.map(|frame| (batch.offset_of(&frame), frame.payload.to_vec())));
        }
        Ok(messages)
    }
}
