//! Consumers in groups: join, sync, poll what is assigned, store, leave.
//!
//! A member polls only what it believes to be its own, and learns by refusals that it is not any
//! more. It stores positions late, so that partitions are in flight when others join.

use biplane_wire::request::{ConsumerGroupRequest, CreateConsumerGroup};
use biplane_wire::response::PolledMessages;
use biplane_wire::{
    AckLevel, Codec as _, ConsumerKind, ErrorCode, Identifier, Operation, PartitionKey, Verify,
};

use super::{PlanesWorkload, group_of};
use crate::machine::{Call, GroupAddress, PollCall, PollFrom};
use crate::prng::Prng;
use crate::requests;

pub(super) const NO_MEMBER: u32 = ErrorCode::ConsumerGroupMemberNotFound.as_u32();

/// Membership in a group, as the client believes.
#[derive(Debug)]
pub(super) struct Membership {
    group: GroupAddress,
    /// Partitions it may poll; `None` until it has asked.
    assigned: Option<Vec<u32>>,
    /// The partition polled last and the offset behind what it brought.
    polled: Option<(u32, u64)>,
}

impl PlanesWorkload {
    /// The next thing a group's member, or a client without a group, does.
    pub(super) fn consume_in_group(&mut self, some: PartitionKey, prng: &mut Prng) -> Call {
        let groups = self.directory.groups.clone();
        let Some(membership) = &self.membership else {
            let create = groups.len() < 2 || prng.chance(50_000);
            return match prng.pick(&groups) {
                Some(&group) if !create => self.metadata(
                    Operation::JoinConsumerGroup,
                    requests::consumer_group(group),
                ),
                _ => self.create_group(some, prng),
            };
        };
        let group = membership.group;
        let client = self.client;
        let Some(assigned) = membership.assigned.clone() else {
            return Call::Sync { group, client };
        };
        let polled = membership.polled;
        let (stream, topic, id) = group;
        let key = |partition| PartitionKey {
            stream,
            topic,
            partition,
        };
        let (member, ack) = ((ConsumerKind::Group, id), AckLevel::Quorum);
        let pick = prng.pick(&assigned).copied();
        match (prng.weighted(&[55, 25, 8, 4, 6, 2]), pick, polled) {
            (0, Some(partition), _) => self.poll_in_group(key(partition), id, prng),
            (1, _, Some((partition, next))) => {
                self.write_offset(key(partition), member, Some(next.saturating_sub(1)), ack)
            }
            (3, Some(partition), _) => self.write_offset(key(partition), member, None, ack),
            (4, ..) => self.metadata(
                Operation::LeaveConsumerGroup,
                requests::consumer_group(group),
            ),
            (5, ..) => self.metadata(
                Operation::DeleteConsumerGroup,
                requests::consumer_group(group),
            ),
            // By draw, or because nothing is assigned here: look whether that has changed.
            _ => Call::Sync { group, client },
        }
    }

    fn create_group(&mut self, key: PartitionKey, prng: &mut Prng) -> Call {
        self.directory_at = None;
        let name = format!("g{}", prng.below(4));
        let body = CreateConsumerGroup {
            stream: Identifier::Numeric(key.stream),
            topic: Identifier::Numeric(key.topic),
            name: requests::name(&name),
        };
        self.metadata(Operation::CreateConsumerGroup, body)
    }

    fn poll_in_group(&self, key: PartitionKey, consumer: u32, prng: &mut Prng) -> Call {
        let query = PollCall {
            consumer,
            as_group: true,
            from: PollFrom::Next,
            count: 1 + prng.exponential(6) as u32,
            auto_commit: prng.chance(250_000),
            primary_only: prng.chance(500_000),
        };
        self.poll_call(group_of(key), query)
    }

    /// A node says what is assigned.
    pub(super) fn synced(&mut self, partitions: Option<&[u32]>) {
        match (partitions, &mut self.membership) {
            (Some(partitions), Some(membership)) => {
                membership.assigned = Some(partitions.to_vec());
            }
            // The node may lag; a client of the server joins again as well.
            (None, _) => self.membership = None,
            _ => {}
        }
    }

    /// A node does not know the member, which asks for its partitions again.
    pub(super) fn forget_assignment(&mut self) {
        if let Some(membership) = &mut self.membership {
            membership.assigned = None;
        }
    }

    /// A poll of a group came back.
    pub(super) fn polled(&mut self, call: &Call, body: &[u8]) {
        let Call::Poll { group, query, .. } = call else {
            return;
        };
        let (Some(membership), true) = (&mut self.membership, query.as_group) else {
            return;
        };
        let Ok(answer) = PolledMessages::decode(body) else {
            return;
        };
        if answer.partition == PolledMessages::RESYNC {
            membership.assigned = None;
            return;
        }
        let last = answer
            .batches(Verify::Layout)
            .filter_map(Result::ok)
            .filter_map(|batch| batch.offset_last())
            .last();
        let partition = group.unpack().map(|key| key.partition);
        if let (Some(last), Some(partition)) = (last, partition) {
            membership.polled = Some((partition, last + 1));
        }
    }

    /// A metadata request of a group was answered.
    pub(super) fn replied(&mut self, call: &Call, code: u32) {
        let Call::Request {
            operation, body, ..
        } = call
        else {
            return;
        };
        match operation {
            Operation::JoinConsumerGroup if code == 0 => {
                let joined = ConsumerGroupRequest::decode(body).ok().and_then(|target| {
                    let number = |id| match id {
                        Identifier::Numeric(id) => Some(id),
                        Identifier::Named(_) => None,
                    };
                    Some((
                        number(target.stream)?,
                        number(target.topic)?,
                        number(target.group)?,
                    ))
                });
                self.membership = joined.map(|group| Membership {
                    group,
                    assigned: None,
                    polled: None,
                });
            }
            Operation::JoinConsumerGroup => self.directory_at = None,
            Operation::LeaveConsumerGroup | Operation::DeleteConsumerGroup => {
                self.membership = None;
                self.directory_at = None;
            }
            _ => {}
        }
    }

    /// A request was refused for good: what the client believes of its group may be old.
    pub(super) fn refused(&mut self, call: &Call) {
        let of_group = match call {
            Call::Request { operation, .. } => *operation == Operation::StoreConsumerOffset,
            Call::Poll { query, .. } => query.as_group,
            _ => false,
        };
        if let (true, Some(membership)) = (of_group, &mut self.membership) {
            membership.assigned = None;
            membership.polled = None;
        }
    }
}
