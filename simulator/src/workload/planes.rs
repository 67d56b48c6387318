//! The workload of a client of whole nodes: logins, changes of streams and topics, sends, stores of
//! consumer offsets, and polls.
//!
//! Each message has a unique id, made of the client's number and a counter, so that an oracle can
//! tell who wrote a polled message. Like a real client, the workload caches the ids of streams and
//! topics, so some of its requests name one that has been deleted.

mod groups;
mod users;

use biplane_wire::request::{
    CreateStream, CreateTopic, DeleteConsumerOffset, DeleteSegments, PartitionsRequest,
    StoreConsumerOffset, StreamRequest, TopicRequest, UpdateTopic,
};
use biplane_wire::{
    AckLevel, BatchBuilder, ClientId, Codec, Consumer, ConsumerKind, GroupId, Identifier,
    Operation, OptionalPartition, Options as TlvOptions, PartitionKey, TlvBuilder, TlvKind, Verify,
    response::PolledMessages,
};

use self::groups::Membership;
use super::{Step, Workload, client_id};
use crate::machine::{Answer, Call, Directory, PollCall, PollFrom, Reader, group_of};
use crate::options::Options;
use crate::prng::Prng;
use crate::requests;

/// The maximum number of streams in a run without the option `churn`.
const STREAMS: usize = 2;
/// The number of requests after which a client refreshes its cached ids of streams and topics.
const DIRECTORY_EVERY: u64 = 15;
/// A member of a consumer group takes a new client id after this many evictions.
const NEW_ID_EVERY: u32 = 16;

/// The number of consecutive offset stores in a burst. It exceeds the prepares that a replica with
/// tiny limits keeps for repair.
const BURST: u64 = 40;

/// The user as which every client first logs in.
const ROOT_ID: u32 = 0;

/// A client of the planes.
#[derive(Debug)]
pub(crate) struct PlanesWorkload {
    /// Number of the client; part of every message's id.
    index: u32,
    pub(crate) client: ClientId,
    user_id: u32,
    session: Option<u64>,
    /// The call that an eviction interrupted. The client repeats it after its next login.
    interrupted: Option<Call>,
    evictions: u32,
    /// The number of client ids used so far. A login as another user needs a new id.
    lives: u32,
    /// The user as which the client logs in after its next logout.
    next_user: u32,
    membership: Option<Membership>,
    request: u64,
    message: u64,
    directory: Directory,
    directory_at: Option<u64>,
    calls: u64,
    options: Options,
    names: u64,
    /// The broker timestamps of polled batches, which polls by timestamp start from.
    times: Vec<u64>,
    /// The partition of the current burst of offset stores, and how many stores remain.
    burst: Option<(PartitionKey, u64)>,
    /// The partition and the consumer of an auto-commit poll that was refused.
    refused_poll: Option<(GroupId, PollCall)>,
}

/// The number of broker timestamps that a client remembers.
const TIMES: usize = 8;

impl PlanesWorkload {
    /// The workload of the client with this number.
    #[must_use]
    pub(crate) fn new(index: u32, options: &Options) -> Self {
        // Twins are two clients that share an id: the second uses that of the first.
        let twin = options.twins && index % 2 == 1;
        Self {
            index,
            client: client_id(if twin { index - 1 } else { index }),
            user_id: ROOT_ID,
            session: None,
            interrupted: None,
            evictions: 0,
            lives: 0,
            next_user: ROOT_ID,
            membership: None,
            request: 0,
            message: 0,
            directory: Directory::default(),
            directory_at: None,
            calls: 0,
            options: options.clone(),
            times: Vec::new(),
            burst: None,
            refused_poll: None,
            names: u64::from(index) << 32,
        }
    }

    fn register(&self) -> Call {
        Call::Register {
            client: self.client,
            user_id: self.user_id,
        }
    }

    fn request(&mut self, group: GroupId, operation: Operation, body: Vec<u8>) -> Call {
        self.request += 1;
        let client = self.client;
        let request = self.request;
        let session = self.session.unwrap_or(0);
        Call::Request {
            group,
            client,
            user_id: self.user_id,
            session,
            request,
            operation,
            body,
        }
    }

    fn metadata<'a>(&mut self, operation: Operation, body: impl Codec<'a>) -> Call {
        self.request(GroupId::METADATA, operation, body.encode())
    }

    /// Draws a name. Half come from a small set, so that creations collide.
    fn name(&mut self, prng: &mut Prng, kind: char) -> String {
        if prng.chance(500_000) {
            return format!("{kind}{}", prng.below(4));
        }
        self.names += 1;
        format!("{kind}-{:x}", self.names)
    }

    fn create_stream(&mut self, prng: &mut Prng) -> Call {
        let name = self.name(prng, 's');
        let name = requests::name(&name);
        let body = CreateStream {
            name,
            options: TlvOptions::EMPTY,
        };
        self.metadata(Operation::CreateStream, body)
    }

    fn create_topic(&mut self, stream: u32, prng: &mut Prng) -> Call {
        let name = self.name(prng, 't');
        let mut options = TlvBuilder::default();
        // About half of the topics have no `persisted` policy, and so no prepare log.
        let persisted_parts = if self.options.variation.has_conversions {
            100_000
        } else {
            300_000
        };
        let policy = |prng: &mut Prng| -> &'static [u8] {
            if prng.chance(persisted_parts) {
                b"persisted"
            } else {
                b"replicated"
            }
        };
        let durability = policy(prng);
        options.option("durability", TlvKind::STRING, durability);
        if durability == b"replicated" {
            options.option("accept_loss_on_crash", TlvKind::BOOL, &[1]);
        }
        options.option("consumer_offset_durability", TlvKind::STRING, policy(prng));
        if prng.chance(500_000) {
            let count = prng.between(1, 8) as u32;
            let bytes = count.to_le_bytes();
            options.option("messages_required_to_save", TlvKind::U32, &bytes);
        }
        if self.options.variation.has_spread && prng.chance(700_000) {
            options.option("primaries", TlvKind::STRING, b"spread");
        }
        if self.options.upkeep {
            options.option("segment_size", TlvKind::U64, &(1u64 << 20).to_le_bytes());
            if prng.chance(300_000) {
                let expiry = prng.between(1_000_000, 10_000_000).to_le_bytes();
                options.option("message_expiry", TlvKind::U64, &expiry);
            }
            if prng.chance(300_000) {
                let size = (prng.between(1, 8) << 20).to_le_bytes();
                options.option("max_topic_size", TlvKind::U64, &size);
            }
            self.draw_retention_mode(&mut options, prng);
        }
        let options = options.into_bytes();
        let body = CreateTopic {
            stream: Identifier::Numeric(stream),
            partitions: prng.between(1, u64::from(self.options.partitions)) as u32,
            name: requests::name(&name),
            options: TlvOptions::parse(&options).expect("options built here"),
        };
        self.metadata(Operation::CreateTopic, body)
    }

    fn send(&mut self, key: PartitionKey, prng: &mut Prng) -> Call {
        let mut batch = BatchBuilder::new();
        let count = 1 + prng.exponential(3).min(16);
        for _ in 0..count {
            self.message += 1;
            let id = u128::from(self.index + 1) << 64 | u128::from(self.message);
            let mut payload = vec![0; 16 + prng.exponential(60) as usize];
            payload[..16].copy_from_slice(&id.to_le_bytes());
            batch
                .push(id, 1 + self.message, &payload, &[])
                .expect("a small batch");
        }
        let batch = batch.finish().expect("a small batch");
        let body = requests::send(key, count as u32, &batch);
        self.request(group_of(key), Operation::SendMessages, body)
    }

    fn store(&mut self, key: PartitionKey, prng: &mut Prng) -> Call {
        let consumer = (ConsumerKind::Consumer, 1 + prng.below(3) as u32);
        let offset = prng.below(1 + self.message * 2);
        self.write_offset(key, consumer, Some(offset), self.ack(prng))
    }

    /// Stores a consumer's offset, or deletes it (`None`).
    fn write_offset(
        &mut self,
        key: PartitionKey,
        (kind, id): (ConsumerKind, u32),
        offset: Option<u64>,
        ack: AckLevel,
    ) -> Call {
        let [id, stream, topic] = [id, key.stream, key.topic].map(Identifier::Numeric);
        let (consumer, partition) = (
            Consumer { kind, id },
            OptionalPartition(Some(key.partition)),
        );
        let Some(offset) = offset else {
            let body = DeleteConsumerOffset {
                consumer,
                stream,
                topic,
                partition,
                ack,
            };
            return self.request(
                group_of(key),
                Operation::DeleteConsumerOffset,
                body.encode(),
            );
        };
        let body = StoreConsumerOffset {
            consumer,
            stream,
            topic,
            partition,
            offset,
            ack,
        };
        self.request(group_of(key), Operation::StoreConsumerOffset, body.encode())
    }

    fn ack(&self, prng: &mut Prng) -> AckLevel {
        if self.options.upkeep && prng.chance(500_000) {
            AckLevel::NoAck
        } else {
            AckLevel::Quorum
        }
    }

    fn forget(&mut self, key: PartitionKey, prng: &mut Prng) -> Call {
        let consumer = (ConsumerKind::Consumer, 1 + prng.below(3) as u32);
        self.write_offset(key, consumer, None, self.ack(prng))
    }

    fn delete_segments(&mut self, key: PartitionKey, prng: &mut Prng) -> Call {
        let body = DeleteSegments {
            stream: Identifier::Numeric(key.stream),
            topic: Identifier::Numeric(key.topic),
            partition: key.partition,
            count: prng.between(1, 3) as u32,
        };
        self.metadata(Operation::DeleteSegments, body)
    }

    /// Sets a retention limit that the run will reach, or one that it cannot reach.
    fn change_retention(&mut self, key: PartitionKey, prng: &mut Prng) -> Call {
        let (option, value) = match prng.below(4) {
            0 => ("message_expiry", prng.between(1_000_000, 10_000_000)),
            1 => ("message_expiry", 30 * 86_400_000_000),
            2 => ("max_topic_size", prng.between(1, 8) << 20),
            _ => ("max_topic_size", 1 << 40),
        };
        let mut options = TlvBuilder::default();
        options.option(option, TlvKind::U64, &value.to_le_bytes());
        self.draw_retention_mode(&mut options, prng);
        self.update_topic(key, &options, prng)
    }

    fn update_topic(&mut self, key: PartitionKey, options: &TlvBuilder, prng: &mut Prng) -> Call {
        let name = self.name(prng, 't');
        let body = UpdateTopic {
            stream: Identifier::Numeric(key.stream),
            topic: Identifier::Numeric(key.topic),
            name: requests::name(&name),
            options: TlvOptions::parse(options.bytes()).expect("options built here"),
        };
        self.metadata(Operation::UpdateTopic, body)
    }

    fn draw_retention_mode(&self, options: &mut TlvBuilder, prng: &mut Prng) {
        if self.options.variation.has_strict_retention && prng.chance(400_000) {
            let mode = ["strict", "strict", "keep-unread"][prng.index(3)];
            options.option("retention_mode", TlvKind::STRING, mode.as_bytes());
        }
    }

    /// Draws a request that only runs with the option `upkeep` make.
    fn tend(&mut self, key: PartitionKey, prng: &mut Prng) -> Call {
        match prng.below(5) {
            0 => self.delete_segments(key, prng),
            2 => self.change_retention(key, prng),
            1 => {
                let known = prng.pick(&self.times).copied();
                let from = PollFrom::Timestamp(known.unwrap_or(0) + prng.below(2));
                self.poll_from(key, from, prng)
            }
            _ => self.forget(key, prng),
        }
    }

    fn poll(&self, key: PartitionKey, prng: &mut Prng) -> Call {
        let from = match prng.below(4) {
            0 => PollFrom::Offset(prng.below(1 + self.message * 2)),
            1 => PollFrom::First,
            2 => PollFrom::Last,
            _ => PollFrom::Next,
        };
        self.poll_from(key, from, prng)
    }

    fn poll_from(&self, key: PartitionKey, from: PollFrom, prng: &mut Prng) -> Call {
        let query = PollCall {
            consumer: 1 + prng.below(3) as u32,
            as_group: false,
            from,
            count: 1 + prng.exponential(10) as u32,
            auto_commit: prng.chance(200_000),
            primary_only: prng.chance(200_000),
        };
        self.poll_call(group_of(key), query)
    }

    fn poll_call(&self, group: GroupId, query: PollCall) -> Call {
        let client = self.client;
        let user_id = self.user_id;
        let reader = Reader { client, user_id };
        Call::Poll {
            group,
            reader,
            query,
        }
    }

    fn administer(&mut self, prng: &mut Prng) -> Call {
        let streams = self.directory.streams.clone();
        let Some(&stream) = prng.pick(&streams) else {
            return self.create_stream(prng);
        };
        let topics: Vec<PartitionKey> = self.directory.partitions.clone();
        let some = prng.pick(&topics).copied();
        let id = Identifier::Numeric;
        match (prng.below(if self.options.churn { 8 } else { 4 }), some) {
            (0, _) if streams.len() < STREAMS || self.options.churn => self.create_stream(prng),
            (choice @ (1 | 6), Some(key)) => {
                let (stream, topic) = (id(key.stream), id(key.topic));
                let body = PartitionsRequest {
                    stream,
                    topic,
                    count: 1,
                };
                match choice {
                    1 => self.metadata(Operation::CreatePartitions, body),
                    _ => self.metadata(Operation::DeletePartitions, body),
                }
            }
            (3, Some(key)) if self.options.purge => {
                let (stream, topic) = (id(key.stream), id(key.topic));
                let body = TopicRequest { stream, topic };
                self.metadata(Operation::PurgeTopic, body)
            }
            (4, Some(key)) => {
                let (stream, topic) = (id(key.stream), id(key.topic));
                let body = TopicRequest { stream, topic };
                self.metadata(Operation::DeleteTopic, body)
            }
            (5, _) => {
                let body = StreamRequest { stream: id(stream) };
                self.metadata(Operation::DeleteStream, body)
            }
            _ => self.create_topic(stream, prng),
        }
    }
}

fn is_delete_segments(call: &Call) -> bool {
    matches!(call, Call::Request { operation, .. } if *operation == Operation::DeleteSegments)
}

impl Workload for PlanesWorkload {
    fn next(&mut self, prng: &mut Prng) -> Call {
        self.calls += 1;
        if self.session.is_none() {
            return self.register();
        }
        let stale = self
            .directory_at
            .is_none_or(|at| self.calls - at >= DIRECTORY_EVERY);
        if stale {
            return Call::Directory;
        }
        let partitions = self.directory.partitions.clone();
        let Some(&key) = prng.pick(&partitions) else {
            self.directory_at = None;
            return self.administer(prng);
        };
        if let Some((group, mut query)) = self.refused_poll.take() {
            query.from = PollFrom::Next;
            query.auto_commit = false;
            return self.poll_call(group, query);
        }
        if prng.chance(2_000) {
            self.burst = Some((key, BURST));
        }
        if let Some((key, left)) = self.burst.take().filter(|(_, left)| *left > 0) {
            self.burst = Some((key, left - 1));
            let consumer = (ConsumerKind::Consumer, 1 + prng.below(3) as u32);
            // Low offsets exist in most partitions; others are refused before the log.
            return self.write_offset(key, consumer, Some(prng.below(4)), AckLevel::Quorum);
        }
        if self.options.variation.has_conversions && prng.chance(30_000) {
            let mut options = TlvBuilder::default();
            options.option("durability", TlvKind::STRING, b"persisted");
            return self.update_topic(key, &options, prng);
        }
        if self.options.upkeep && prng.chance(100_000) {
            return self.tend(key, prng);
        }
        let administer = if self.options.churn || self.options.purge {
            15
        } else {
            3
        };
        let groups = if self.options.groups { 25 } else { 0 };
        let users = if self.options.users { 6 } else { 0 };
        match prng.weighted(&[60, 10, 25, groups, users, administer]) {
            0 => self.send(key, prng),
            1 => self.store(key, prng),
            2 => self.poll(key, prng),
            3 => self.consume_in_group(key, prng),
            4 => self.manage_users(prng),
            _ => {
                self.directory_at = None;
                self.administer(prng)
            }
        }
    }

    fn outcome(&mut self, call: &Call, answer: &Answer) -> Step {
        if let (Answer::Polled { status: 0, body }, true) = (answer, self.options.upkeep) {
            self.remember_time(body);
        }
        match answer {
            Answer::Registered { session, watermark } => {
                self.session = Some(*session);
                self.request = self.request.max(*watermark);
                let mut interrupted = self.interrupted.take();
                if let Some(Call::Request { session: old, .. }) = &mut interrupted {
                    *old = *session;
                }
                interrupted.map_or(Step::Done, Step::Replace)
            }
            Answer::Synced(partitions) => {
                self.synced(partitions.as_deref());
                Step::Done
            }
            Answer::Directory(directory) => {
                self.directory = directory.clone();
                self.directory_at = Some(self.calls);
                Step::Done
            }
            Answer::Evicted(_) => {
                self.session = None;
                self.evicted(call)
            }
            Answer::LoggedOut => {
                self.session = None;
                self.become_another();
                Step::Done
            }
            // The metadata primary may be a backup of the partition and have no sealed segment.
            // That node refuses the request however often it is asked.
            Answer::Transient { maybe: false, .. } if is_delete_segments(call) => Step::Done,
            Answer::Transient { .. } => {
                self.directory_at = None;
                Step::Retry
            }
            Answer::Refused(_) => {
                self.refused(call);
                Step::Done
            }
            Answer::Replied { code, .. } => {
                self.replied(call, *code);
                Step::Done
            }
            Answer::Polled {
                status: groups::NO_MEMBER,
                ..
            } => {
                self.forget_assignment();
                Step::Done
            }
            Answer::Polled { status, body } => {
                if let Call::Poll { group, query, .. } = *call
                    && query.auto_commit
                    && *status != 0
                {
                    self.refused_poll = Some((group, query));
                }
                self.polled(call, body);
                Step::Done
            }
        }
    }
}

impl PlanesWorkload {
    /// A session belongs to a connection, so the client logs in at each node that it moves to.
    fn evicted(&mut self, call: &Call) -> Step {
        self.evictions += 1;
        match call {
            // The user is gone.
            Call::Register { .. } => {
                self.interrupted = None;
                self.next_user = ROOT_ID;
                self.change_id();
                return Step::Done;
            }
            // The other client with this id may have used the request number meanwhile.
            Call::Request { group, .. } if self.options.twins && group.is_metadata() => {
                return Step::Done;
            }
            // The official SDKs also take a new id, which leaves the old member in its group.
            _ if self.membership.is_some() && self.evictions.is_multiple_of(NEW_ID_EVERY) => {
                self.next_user = self.user_id;
                self.change_id();
                return Step::Done;
            }
            _ => self.interrupted = Some(call.clone()),
        }
        Step::Replace(self.register())
    }

    fn remember_time(&mut self, body: &[u8]) {
        let Ok(answer) = PolledMessages::decode(body) else {
            return;
        };
        let Some(Ok(batch)) = answer.batches(Verify::Layout).next() else {
            return;
        };
        if self.times.len() == TIMES {
            self.times.remove(0);
        }
        self.times.push(batch.header().base_timestamp());
    }
}
