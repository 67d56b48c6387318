//! Consumers in groups: join, sync, poll what is assigned, store, leave.
//!
//! A member polls only what it believes to be its own, and learns by refusals that it is not any
//! more. It stores positions late, so that partitions are in flight when others join. Each
//! membership has one [`Habit`].

use std::collections::BTreeMap;

use biplane_wire::request::{ConsumerGroupRequest, CreateConsumerGroup, StoreConsumerOffset};
use biplane_wire::response::PolledMessages;
use biplane_wire::{
    AckLevel, Codec as _, ConsumerKind, ErrorCode, Identifier, Operation, PartitionKey, Verify,
};

use super::{PlanesWorkload, group_of};
use crate::machine::{Call, GroupAddress, PollCall, PollFrom};
use crate::prng::Prng;
use crate::requests;

pub(super) const NO_MEMBER: u32 = ErrorCode::ConsumerGroupMemberNotFound.as_u32();

/// The step of [`Habit::EveryNth`].
const NTH: u64 = 3;

/// How a member stores its offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Habit {
    /// It stores the end of its last batch, and gives up when that is refused.
    Careful,
    /// As the official client by default: it commits on read, and stores what it has handed out
    /// in each partition, owned or not. It repeats a refused store, and one of offset 0, for ever.
    Default,
    /// It stores only multiples of [`NTH`], so it is served its last messages again and again.
    EveryNth,
}

const HABITS: [Habit; 3] = [Habit::Careful, Habit::Default, Habit::EveryNth];

/// Membership in a group, as the client believes.
#[derive(Debug)]
pub(super) struct Membership {
    group: GroupAddress,
    /// Partitions it may poll; `None` until it has asked.
    assigned: Option<Vec<u32>>,
    /// The partition polled last and the offset behind what it brought.
    polled: Option<(u32, u64)>,
    habit: Habit,
    /// By partition: the last offset that it was served, until it has stored that.
    unstored: BTreeMap<u32, u64>,
}

impl Membership {
    /// The partition and the offset that the member would store at its call number `turn`.
    fn due_store(&self, turn: u64) -> Option<(u32, u64)> {
        let latest = self
            .polled
            .map(|(partition, next)| (partition, next.saturating_sub(1)));
        match self.habit {
            Habit::Careful => latest,
            Habit::EveryNth => latest.map(|(partition, last)| (partition, last - last % NTH)),
            Habit::Default => {
                let place = (turn as usize).checked_rem(self.unstored.len())?;
                let (&partition, &last) = self.unstored.iter().nth(place)?;
                // The client's timer can fire before it has handed out the whole batch.
                let is_early = latest == Some((partition, last)) && turn.is_multiple_of(5);
                Some((partition, last.saturating_sub(is_early.into())))
            }
        }
    }

    fn note_stored(&mut self, store: &StoreConsumerOffset<'_>) {
        if store.consumer.kind == ConsumerKind::Group && store.offset != 0 {
            let stored = (store.partition.0, store.offset);
            self.unstored
                .retain(|partition, last| (Some(*partition), *last) != stored);
        }
    }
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
        let habit = membership.habit;
        let due = membership.due_store(self.calls);
        let (stream, topic, id) = group;
        let key = |partition| PartitionKey {
            stream,
            topic,
            partition,
        };
        let (member, ack) = ((ConsumerKind::Group, id), AckLevel::Quorum);
        let pick = prng.pick(&assigned).copied();
        match (prng.weighted(&[55, 25, 8, 4, 6, 2]), pick, due) {
            (0, Some(partition), _) => self.poll_in_group(key(partition), id, habit, prng),
            (1, _, Some((partition, offset))) => {
                self.write_offset(key(partition), member, Some(offset), ack)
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

    fn poll_in_group(
        &self,
        key: PartitionKey,
        consumer: u32,
        habit: Habit,
        prng: &mut Prng,
    ) -> Call {
        let count = 1 + prng.exponential(6) as u32;
        let commits_by_chance = prng.chance(250_000);
        let query = PollCall {
            consumer,
            as_group: true,
            from: PollFrom::Next,
            count,
            auto_commit: match habit {
                Habit::Careful => commits_by_chance,
                Habit::Default => true,
                Habit::EveryNth => false,
            },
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
            membership.unstored.insert(partition, last);
        }
    }

    /// A request of a group was answered.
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
                    habit: HABITS[self.calls as usize % HABITS.len()],
                    unstored: BTreeMap::new(),
                });
            }
            Operation::StoreConsumerOffset if code == 0 => {
                if let (Some(membership), Ok(store)) =
                    (&mut self.membership, StoreConsumerOffset::decode(body))
                {
                    membership.note_stored(&store);
                }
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
