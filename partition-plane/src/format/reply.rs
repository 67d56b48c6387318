//! Builds the reply frames for writes to a partition: for a committed op, a rejected request, and a
//! retry (spec chapter 06 section 8). Each kind is built only here, so that all code paths answer
//! clients with the same bytes.

use std::collections::VecDeque;

use biplane_wire::{
    ClusterId, Command, HEADER_SIZE, Message, Op, Operation, PartitionKey, PrepareHeader,
    ReplicaId, ReplyHeader, RoutedRequestHeader, View,
};

/// The body for a committed store or delete of a consumer offset: an empty list of results.
const OFFSET_OK: [u8; 4] = [0; 4];
/// The body for a committed send whose offset is not known: an empty list of offsets.
const SEND_WITHOUT_OFFSET: [u8; 4] = [0; 4];

/// The maximum number of buffers in the pool.
const POOL_BUFFERS_MAX: usize = 64;
const SEND_REPLY_BYTES: usize = 24;

/// A pool of buffers for the replies to committed sends. The oldest buffer is reused once its
/// connection has released it. So the one frame that a primary builds for every batch needs no
/// allocation.
#[derive(Debug, Default)]
pub(crate) struct SendReplyPool {
    sent: VecDeque<Message>,
}

impl SendReplyPool {
    fn message(&mut self, mut header: ReplyHeader, body: &[u8; SEND_REPLY_BYTES]) -> Message {
        header.frame.set_size((HEADER_SIZE + body.len()) as u32);
        if let Some(mut oldest) = self.sent.pop_front() {
            // This overwrites the buffer, unless something else still refers to it.
            if oldest.reuse_with(&header, body) {
                self.sent.push_back(oldest.clone());
                return oldest;
            }
            // The connection still uses the buffer.
            self.sent.push_front(oldest);
        }
        let message = Message::from_parts(header, body);
        if self.sent.len() < POOL_BUFFERS_MAX {
            self.sent.push_back(message.clone());
        }
        message
    }
}

/// The header fields that describe the replying replica, in replies that are not built from a
/// prepare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplyingReplica {
    pub(crate) cluster: ClusterId,
    pub(crate) view: View,
    pub(crate) replica: ReplicaId,
    pub(crate) commit_max: Op,
}

/// Builds the reply to a committed op. `base_offset` is the offset that its messages received, or
/// `None` if a purge has discarded them.
pub(crate) fn committed(
    prepare: &PrepareHeader,
    partition: PartitionKey,
    base_offset: Option<u64>,
    pool: &mut SendReplyPool,
) -> Message {
    let mut reply = ReplyHeader::new(Command::Reply);
    reply.frame.set_cluster(prepare.frame.cluster());
    reply.frame.set_view(prepare.frame.view());
    reply.frame.set_release(prepare.frame.release());
    reply.frame.set_replica(prepare.frame.replica());
    reply.set_request_checksum(prepare.request_checksum());
    reply.set_client(prepare.client());
    reply.set_op(prepare.op());
    reply.set_commit(prepare.op());
    reply.set_timestamp(prepare.timestamp());
    reply.set_request(prepare.request());
    reply.set_operation(prepare.operation());
    if prepare.operation() != Operation::SendMessages {
        return Message::from_parts(reply, &OFFSET_OK);
    }
    match base_offset {
        Some(base_offset) => pool.message(reply, &send_reply_body(partition, base_offset)),
        None => Message::from_parts(reply, &SEND_WITHOUT_OFFSET),
    }
}

/// Encodes the body of the reply to a committed send: a count of 1, the partition, and the base
/// offset.
fn send_reply_body(partition: PartitionKey, base_offset: u64) -> [u8; SEND_REPLY_BYTES] {
    let mut body = [0; SEND_REPLY_BYTES];
    let words = [1, partition.stream, partition.topic, partition.partition];
    for (field, word) in body.as_chunks_mut().0.iter_mut().zip(words) {
        *field = word.to_le_bytes();
    }
    body[16..].copy_from_slice(&base_offset.to_le_bytes());
    body
}

/// Starts a reply header with the fields that are copied from the request.
fn header_from_request(request: &RoutedRequestHeader) -> ReplyHeader {
    let mut reply = ReplyHeader::new(Command::Reply);
    reply.set_request_checksum(request.request_checksum());
    reply.set_client(request.client());
    reply.set_timestamp(request.timestamp());
    reply.set_request(request.request());
    reply.set_operation(request.operation());
    reply
}

/// Builds an error reply from a replica.
pub(crate) fn refused(
    request: &RoutedRequestHeader,
    replier: &ReplyingReplica,
    status: u32,
) -> Message {
    let mut reply = header_from_request(request);
    reply.frame.set_cluster(replier.cluster);
    reply.frame.set_view(replier.view);
    reply.frame.set_replica(replier.replica);
    reply.set_op(Op::ZERO);
    reply.set_commit(replier.commit_max);
    reply.set_status(status);
    Message::from_parts(reply, &[])
}

/// Builds an error reply from a node that has no replica of the request's group.
pub(crate) fn refused_without_group(request: &RoutedRequestHeader, status: u32) -> Message {
    let mut reply = header_from_request(request);
    reply.frame.set_cluster(request.frame.cluster());
    reply.frame.set_view(request.frame.view());
    reply.frame.set_replica(request.frame.replica());
    reply.set_status(status);
    Message::from_parts(reply, &[])
}

/// Builds the reply to a retried send whose batch is already at `op` and `base_offset`.
pub(crate) fn duplicate_with_offset(
    request: &RoutedRequestHeader,
    replier: &ReplyingReplica,
    partition: PartitionKey,
    op: Op,
    base_offset: u64,
) -> Message {
    let reply = duplicate(
        request,
        &ReplyingReplica {
            commit_max: op,
            ..*replier
        },
    );
    Message::from_parts(
        *reply.header::<ReplyHeader>(),
        &send_reply_body(partition, base_offset),
    )
}

/// Builds the reply to a request that has already committed. For a send it names no offset.
pub(crate) fn duplicate(request: &RoutedRequestHeader, replier: &ReplyingReplica) -> Message {
    let mut reply = header_from_request(request);
    reply.frame.set_cluster(replier.cluster);
    reply.frame.set_view(replier.view);
    reply.frame.set_replica(replier.replica);
    reply.set_op(replier.commit_max);
    reply.set_commit(replier.commit_max);
    match request.operation() {
        Operation::SendMessages => Message::from_parts(reply, &SEND_WITHOUT_OFFSET),
        _ => Message::from_parts(reply, &OFFSET_OK),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::testing::PARTITION;
    use biplane_wire::{ClientId, GroupId, RequestNumber};

    const CLUSTER: ClusterId = ClusterId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);

    #[test]
    fn reply_to_a_send_matches_the_test_vector() {
        let mut prepare = PrepareHeader::new(Command::Prepare);
        prepare.frame.set_cluster(CLUSTER);
        prepare.set_client(ClientId(0x77));
        prepare.set_op(Op(1));
        prepare.set_timestamp(1_700_000_000_123_456);
        prepare.set_request(RequestNumber(9));
        prepare.set_operation(Operation::SendMessages);
        prepare.set_group(GroupId::partition(1, 2, 3).unwrap());
        let reply = committed(
            &prepare,
            PARTITION,
            Some(100),
            &mut SendReplyPool::default(),
        );
        assert_eq!(reply.size(), 280);
        assert_eq!(
            hex::encode(reply.body()),
            "010000000100000002000000030000006400000000000000"
        );
        let bytes = reply.to_vec();
        assert_eq!(
            hex::encode(&bytes[32..64]),
            "100f0e0d0c0b0a09080706050403020118010000000000000000000008000000"
        );
        assert_eq!(
            hex::encode(&bytes[160..224]),
            concat!(
                "7700000000000000000000000000000001000000000000000100000000000000",
                "40222018240a06000900000000000000a0000000000000000000000000000000"
            )
        );
        assert!(
            bytes[..32]
                .iter()
                .chain(&bytes[64..160])
                .all(|byte| *byte == 0)
        );
        let purged = committed(&prepare, PARTITION, None, &mut SendReplyPool::default());
        assert_eq!(purged.body(), [0; 4]);
    }

    #[test]
    fn refusal_of_a_store_matches_the_test_vector() {
        let mut request = RoutedRequestHeader::new(Command::Request);
        request.set_client(ClientId(0x77));
        request.set_request(RequestNumber(10));
        request.set_operation(Operation::StoreConsumerOffset);
        let replier = ReplyingReplica {
            cluster: CLUSTER,
            view: View(0),
            replica: ReplicaId(0),
            commit_max: Op(1),
        };
        let bytes = refused(&request, &replier, 4100).to_vec();
        assert_eq!(
            hex::encode(&bytes[32..64]),
            "100f0e0d0c0b0a09080706050403020100010000000000000000000008000000"
        );
        assert_eq!(
            hex::encode(&bytes[160..224]),
            concat!(
                "7700000000000000000000000000000000000000000000000100000000000000",
                "00000000000000000a00000000000000a1000000000000000410000000000000"
            )
        );
        assert_eq!(bytes.len(), 256);
    }

    #[test]
    fn duplicates_have_the_body_of_their_operation() {
        let mut request = RoutedRequestHeader::new(Command::Request);
        let replier = ReplyingReplica {
            cluster: CLUSTER,
            view: View(2),
            replica: ReplicaId(1),
            commit_max: Op(7),
        };
        for (operation, body) in [
            (Operation::SendMessages, vec![0; 4]),
            (Operation::DeleteConsumerOffset, vec![0; 4]),
        ] {
            request.set_operation(operation);
            let reply = duplicate(&request, &replier);
            assert_eq!(reply.body(), body);
            assert_eq!(reply.header::<ReplyHeader>().op(), Op(7));
            assert_eq!(reply.header::<ReplyHeader>().status(), 0);
        }
    }

    #[test]
    fn a_pooled_buffer_is_reused_only_after_it_is_released() {
        let mut prepare = PrepareHeader::new(Command::Prepare);
        prepare.set_operation(Operation::SendMessages);
        let mut pool = SendReplyPool::default();
        let mut make = |op: u64| {
            prepare.set_op(Op(op));
            committed(&prepare, PARTITION, Some(op), &mut pool)
        };
        let first = make(1);
        let address = first.body().as_ptr();
        let second = make(2);
        assert_ne!(second.body().as_ptr(), address);
        assert_eq!(first.body(), send_reply_body(PARTITION, 1));
        drop(first);
        let third = make(3);
        assert_eq!(third.body().as_ptr(), address);
        assert_eq!(third.body(), send_reply_body(PARTITION, 3));
        assert_eq!(third.header::<ReplyHeader>().op(), Op(3));
        assert_eq!(second.body(), send_reply_body(PARTITION, 2));
    }
}
