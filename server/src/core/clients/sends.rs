//! SendMessages (chapter 06 section 4): finds the partition and forwards the frame as it came,
//! without reading a byte of the messages.

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::state::permissions::Action;
use biplane_metadata_plane::state::streams::Topic;
use biplane_partition_plane::Input;
use biplane_wire::v12::{Producer, status};
use biplane_wire::{ErrorCode, FrameBuffer, GroupId, Identifier, Partitioning, SendMessages};

use super::context::{Clients, has_topology, routed};
use super::session::{Bound, Origin, Protocol, Request};

/// Ticks for which a send waits for its partition to open on this node.
const OPEN_TICKS: u64 = 300;

/// The stream's id and the topic, if this user may send to it.
pub(crate) fn send_target<'a>(
    metadata: &'a MetadataPlane,
    user_id: u32,
    stream: &Identifier<'_>,
    topic: &Identifier<'_>,
) -> Result<(u32, &'a Topic), ErrorCode> {
    has_topology(metadata)?;
    let state = metadata.state();
    let found = state.streams().topic(stream, topic);
    let (stream, topic) = found.map_err(|_| ErrorCode::ResourceNotFound)?;
    state.authorize(user_id, Action::Send(stream.id, topic.id))?;
    Ok((stream.id, topic))
}

/// Leaves a batch that 0.11 consumers and replicas can read.
fn take_producer(body: &mut [u8]) -> Result<Option<Producer>, u32> {
    let (wanted, start) = SendMessages::decode_metadata(body).map_err(|it| it.code().as_u32())?;
    let names_partition = matches!(wanted.partitioning, Partitioning::PartitionId(_));
    match Producer::take(&mut body[start..]).map_err(|it| it.code().as_u32())? {
        Some(_) if !names_partition => Err(status::PRODUCER_PARTITION_REQUIRED),
        producer => Ok(producer),
    }
}

impl Clients<'_> {
    pub(super) fn send_messages(&mut self, mut request: Request, bound: Bound) {
        match self.destination(&mut request, bound) {
            Ok(_) if !self.room.take(request.frame.body().len()) => {
                self.refuse(&request.origin, ErrorCode::TransientNotAccepted);
            }
            Ok(group) => {
                // The connection's reader gave the frame away, so this moves it without a copy.
                let mut frame = request.frame.into_message().into_unique();
                let mut header = routed(&request.origin, bound, group);
                if request.origin.protocol == Protocol::V12 {
                    match take_producer(frame.body_mut()) {
                        Ok(None) => {}
                        Ok(Some(producer)) => header.set_request_checksum(producer.pack()),
                        Err(status) => return self.refuse_with(&request.origin, status),
                    }
                }
                frame.set_header(&header);
                self.submit_partition(request.origin, group, OPEN_TICKS, frame);
            }
            Err(code) => self.refuse(&request.origin, code),
        }
    }

    /// Forwards a partition write; its connection goes on meanwhile.
    pub(super) fn submit_partition(
        &mut self,
        mut origin: Origin,
        group: GroupId,
        open_ticks: u64,
        request: FrameBuffer,
    ) -> Option<u64> {
        origin.is_ordered = false;
        self.sessions.proceed(origin.connection);
        let input = |token| Input::Submit {
            token,
            group,
            request,
        };
        self.forward(origin, group, open_ticks, input)
    }

    fn destination(&mut self, request: &mut Request, bound: Bound) -> Result<GroupId, ErrorCode> {
        // 0.11 has one code for all that it cannot find.
        let is_v12 = request.origin.protocol == Protocol::V12;
        let told = |code| {
            if is_v12 {
                code
            } else {
                ErrorCode::ResourceNotFound
            }
        };
        let (wanted, _) =
            SendMessages::decode_metadata(request.frame.body()).map_err(|it| told(it.code()))?;
        request.origin.messages = wanted.messages_count;
        let (stream, topic) =
            match send_target(self.metadata, bound.user.id, &wanted.stream, &wanted.topic) {
                Err(code @ ErrorCode::ResourceNotFound) => {
                    let found = self
                        .metadata
                        .state()
                        .streams()
                        .topic(&wanted.stream, &wanted.topic);
                    return Err(found.err().map_or(code, told));
                }
                found => found?,
            };
        let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        let nth = |index: Option<u32>| topic.partitions.get(index? as usize);
        let partition = match wanted.partitioning {
            Partitioning::PartitionId(id) => topic.partition(id),
            Partitioning::MessagesKey(key) => nth(Partitioning::key_index(key, count)),
            // A replay must find the partition of its first attempt.
            Partitioning::Balanced if is_v12 => {
                nth((request.origin.header.request().0 as u32).checked_rem(count))
            }
            Partitioning::Balanced => {
                let turn = self.sessions.balance.entry((stream, topic.id)).or_insert(0);
                let index = turn.checked_rem(count);
                *turn = turn.wrapping_add(1);
                nth(index)
            }
        };
        partition
            .and_then(|partition| GroupId::partition(stream, topic.id, partition.id))
            .ok_or(told(ErrorCode::PartitionNotFound))
    }
}
