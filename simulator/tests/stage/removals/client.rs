//! The requests of the removal scripts. Stream 0 has the topic that loses something, and stream 1
//! a topic that must stay as it is.

use biplane_simulator::machine::{Answer, Call, PollFrom, Reader};
use biplane_wire::request::{
    ConsumerGroupRequest, CreateConsumerGroup, CreateStream, DeleteSegments, PartitionsRequest,
    StreamRequest, TopicRequest,
};
use biplane_wire::response::PolledMessages;
use biplane_wire::{
    Codec as _, ConsumerKind, GroupId, Identifier, Name, Operation, Options, Partitioning, TlvKind,
    Verify,
};

use crate::requests;
use crate::stage::{FIRST, Stage};

/// A partition of the first topic of a stream: the ids of the stream and the partition.
pub(super) type Partition = (u32, u32);

pub(super) const VICTIMS: [Partition; 2] = [(0, 0), (0, 1)];
pub(super) const SURVIVOR: Partition = (1, 0);
/// Each payload is this text, and then the id of its message in eight digits.
pub(super) const PAYLOAD: &str = "payload ";
/// Milliseconds for which a request waits if a disk may stall.
pub(super) const STALL_TIMEOUT: u64 = 150;
/// The same if all disks work. The first send to a new partition can take almost 200 ms.
pub(super) const TIMEOUT: u64 = 500;

pub(super) fn group_of((stream, partition): Partition) -> GroupId {
    GroupId::partition(stream, 0, partition).expect("small ids")
}

/// Where a request names no stream or partition, it is about the last of [`VICTIMS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    CreateStream(u32),
    CreateTopic(u32),
    CreatePartition,
    CreateGroup(u32),
    JoinGroup,
    Send(Partition),
    /// The consumer, and its offset.
    StoreOffset(Partition, u32, u64),
    StoreGroupOffset(Partition, u64),
    DeleteStream,
    DeleteTopic,
    DeletePartition,
    DeleteGroup,
    /// Deletes the offset of consumer 1.
    DeleteOffset,
    DeleteSegment,
    Purge,
    /// Lets messages expire after a second.
    Expire,
}

impl Request {
    fn group(self) -> GroupId {
        match self {
            Self::Send(partition)
            | Self::StoreOffset(partition, ..)
            | Self::StoreGroupOffset(partition, _) => group_of(partition),
            Self::DeleteOffset => group_of(VICTIMS[1]),
            _ => GroupId::METADATA,
        }
    }

    /// `message` is the id of the message that a send carries.
    fn encode(self, durability: &str, message: u128) -> (Operation, Vec<u8>) {
        let (stream, topic, id) = (FIRST, FIRST, Identifier::Numeric);
        let name = |stream: u32| Name::new(["a", "b"][stream as usize]).expect("a short name");
        let store = |partition, kind, number, offset| {
            let body = requests::store_offset(group_of(partition), kind, number, offset);
            (Operation::StoreConsumerOffset, body)
        };
        let of_topic = TopicRequest { stream, topic }.encode();
        let (count, group) = (1, FIRST);
        let of_partition = PartitionsRequest {
            stream,
            topic,
            count,
        };
        let of_group = ConsumerGroupRequest {
            stream,
            topic,
            group,
        };
        match self {
            Self::CreateStream(stream) => {
                let (name, options) = (name(stream), Options::EMPTY);
                let create = CreateStream { name, options };
                (Operation::CreateStream, create.encode())
            }
            Self::CreateTopic(stream) => {
                let body = requests::create_topic(stream, "a", 2 - stream, durability, "1048576");
                (Operation::CreateTopic, body)
            }
            Self::CreatePartition => (Operation::CreatePartitions, of_partition.encode()),
            Self::CreateGroup(stream) => {
                let create = CreateConsumerGroup {
                    stream: id(stream),
                    topic,
                    name: name(0),
                };
                (Operation::CreateConsumerGroup, create.encode())
            }
            Self::JoinGroup => (Operation::JoinConsumerGroup, of_group.encode()),
            Self::Send((stream, partition)) => {
                let payload = format!("{PAYLOAD}{message:08}{:16}", "");
                let to = Partitioning::PartitionId(partition);
                let body = requests::send(stream, 0, to, message, payload.as_bytes());
                (Operation::SendMessages, body)
            }
            Self::StoreOffset(partition, number, offset) => {
                store(partition, ConsumerKind::Consumer, number, offset)
            }
            Self::StoreGroupOffset(partition, offset) => {
                store(partition, ConsumerKind::Group, 0, offset)
            }
            Self::DeleteStream => (Operation::DeleteStream, StreamRequest { stream }.encode()),
            Self::DeleteTopic => (Operation::DeleteTopic, of_topic),
            Self::DeletePartition => (Operation::DeletePartitions, of_partition.encode()),
            Self::DeleteGroup => (Operation::DeleteConsumerGroup, of_group.encode()),
            Self::DeleteOffset => {
                let body = requests::delete_offset(self.group(), 1);
                (Operation::DeleteConsumerOffset, body)
            }
            Self::DeleteSegment => {
                let delete = DeleteSegments {
                    stream,
                    topic,
                    partition: 1,
                    count,
                };
                (Operation::DeleteSegments, delete.encode())
            }
            Self::Purge => (Operation::PurgeTopic, of_topic),
            Self::Expire => {
                let second = 1_000_000u64.to_le_bytes();
                let body = requests::update_topic("message_expiry", TlvKind::U64, &second);
                (Operation::UpdateTopic, body)
            }
        }
    }

    /// Sends the request, again only while it is refused without effect; whether it has succeeded.
    pub(super) fn submit(
        self,
        stage: &mut Stage,
        durability: &str,
        message: u128,
        timeout: u64,
    ) -> bool {
        let (operation, body) = self.encode(durability, message);
        for _ in 0..timeout / 10 {
            if let Some(node) = stage.leader(self.group())
                && let Some(mut call) = stage.call(node, operation, body.clone())
            {
                if let Call::Request { group, .. } = &mut call {
                    *group = self.group();
                }
                let token = stage.play.call(node, call);
                stage
                    .play
                    .run_while_not(timeout, |play| play.answer(token).is_some());
                match stage.play.answer(token) {
                    Some(Answer::Replied { code: 0, .. }) => return true,
                    None | Some(Answer::Transient { maybe: true, .. }) => return false,
                    Some(Answer::Transient { .. }) => {}
                    Some(_) => _ = stage.logins.remove(&node),
                }
            }
            stage.play.run(10);
        }
        false
    }
}

/// The ids of all messages that a node serves; `None` if it refuses.
pub(super) fn poll(stage: &mut Stage, node: u8, partition: Partition) -> Option<Vec<u128>> {
    let (mut ids, mut from) = (Vec::new(), PollFrom::First);
    loop {
        let (client, _) = stage.login(node)?;
        let reader = Reader { client, user_id: 0 };
        let call = requests::poll(group_of(partition), reader, 9, from, 1_000);
        let token = stage.play.call(node, call);
        let Answer::Polled { status: 0, body } = stage.wait(token)? else {
            return stage.logins.remove(&node).and(None);
        };
        let (polled, known) = (PolledMessages::decode(&body).expect("messages"), ids.len());
        for batch in polled.batches(Verify::Checksums) {
            let batch = batch.expect("a batch");
            ids.extend(batch.frames().map(|frame| frame.header.id()));
            from = PollFrom::Offset(batch.offset_last()? + 1);
        }
        if ids.len() == known {
            return Some(ids);
        }
    }
}
