//! Readers, alone and in consumer groups (chapter 12 sections 4 and 5).

use std::collections::BTreeMap;

use biplane_wire::request::StoreConsumerOffset;
use biplane_wire::response::SyncReply;
use biplane_wire::v12::{Context, DeferredPoll, Fetch, FetchEntry, FetchTarget, ReadLimits, code};
use biplane_wire::{AckLevel, ClientCode, Codec as _, GroupId, Operation, PartitionKey};

use super::frames::{Intent, Read, Reply, Request, Target, status};
use super::sdk::{LINK_TIMEOUT, Link, Sdk, Session, State};
use super::writes::Write;
use crate::machine::{GroupAddress, PollCall, PollFrom, group_of};
use crate::requests;
use crate::time::{MICROSECOND, MILLISECOND, SECOND};

/// A member works on what it has read before it stores, so that partitions move meanwhile.
const WORK_PER_MESSAGE: u64 = 10 * MILLISECOND;
const POLL: u32 = ClientCode::PollMessages.as_u32();

struct Reader {
    sdk: Sdk,
    consumer: u32,
    as_group: bool,
    /// The next offset of each partition, and the context of the reply that named it.
    positions: BTreeMap<GroupId, (u64, Context)>,
}

fn encode(read: &Read) -> Vec<u8> {
    let poll = |it: &Target| {
        PollCall {
            from: it.from,
            ..read.query
        }
        .request(it.group)
    };
    let [wait, timeout] = [read.wait, read.wait + 10 * SECOND].map(|it| it / MICROSECOND);
    let limits = ReadLimits::new(wait, read.min_count, read.max_bytes, timeout);
    let target = |it: &Target| {
        FetchTarget::new(
            it.partition,
            poll(it).strategy,
            read.max_bytes,
            it.context.incarnation,
            it.context.owner_generation,
        )
    };
    let first = poll(&read.targets[0]);
    match read.code {
        code::FETCH => {
            Fetch::new(first, limits, read.targets.iter().map(target).collect()).encode()
        }
        code::POLL_DEFERRED => DeferredPoll::new(first, limits).encode(),
        _ => first.encode(),
    }
}

impl Reader {
    fn new(sdk: &Sdk, consumer: u32, as_group: bool) -> Self {
        Self {
            sdk: sdk.clone(),
            consumer,
            as_group,
            positions: BTreeMap::new(),
        }
    }

    /// A read without targets.
    fn draw(&self) -> Read {
        let sdk = &self.sdk;
        let code = sdk.pick(&[
            code::FETCH,
            code::FETCH,
            code::FETCH,
            code::POLL_DEFERRED,
            POLL,
        ]);
        let count = sdk.pick(&[1, 3, 10, 50]);
        let query = PollCall {
            consumer: self.consumer,
            as_group: self.as_group,
            from: match code {
                code::FETCH => PollFrom::Next,
                _ => sdk.pick(&[
                    PollFrom::Next,
                    PollFrom::Next,
                    PollFrom::First,
                    PollFrom::Last,
                ]),
            },
            count,
            auto_commit: sdk.chance(400_000),
            primary_only: true,
        };
        Read {
            code,
            query,
            targets: Vec::new(),
            wait: if code == POLL {
                0
            } else {
                sdk.pick(&[0, 50, 300, 2_000]) * MILLISECOND
            },
            min_count: sdk.pick(&[1, 1, 1, count]),
            max_bytes: if code == POLL {
                u32::MAX
            } else {
                sdk.pick(&[344, 1_000, 1 << 20])
            },
        }
    }

    /// Reads the first of these partitions of a topic, and in a fetch those with the same primary.
    /// The error is the first status.
    async fn read(
        &mut self,
        session: Session,
        mut read: Read,
        partitions: &[PartitionKey],
    ) -> Result<(), u32> {
        let sdk = &self.sdk;
        let mut primary = None;
        for key in partitions
            .iter()
            .take(if read.code == code::FETCH { 4 } else { 1 })
        {
            let group = group_of(*key);
            let route = sdk.route(session, group, sdk.deadline()).await?;
            let (from, context) = match self.positions.get(&group) {
                Some(&(next, context)) if sdk.chance(500_000) => (PollFrom::Offset(next), context),
                Some(&(_, context)) => (read.query.from, context),
                None => (
                    read.query.from,
                    Context::new(route.incarnation, 0, route.metadata_op),
                ),
            };
            if *primary.get_or_insert(route.primary) == route.primary {
                read.targets.push(Target {
                    group,
                    partition: key.partition,
                    from,
                    context,
                });
            }
        }
        let reply = match primary.and_then(|node| sdk.link(session, node)) {
            Some(link) => self.send(session, link, &read).await,
            None => None,
        };
        let Some(entries) = reply.as_ref().and_then(|it| it.entries(&read)) else {
            read.targets.iter().for_each(|it| sdk.drop_route(it.group));
            return Err(status::NOT_ACCEPTED);
        };
        let is_per_target =
            read.code == code::FETCH && reply.as_ref().is_some_and(|it| it.status == 0);
        for (Target { group, .. }, (entry, _)) in read.targets.iter().zip(&entries) {
            match entry.status {
                0 if is_per_target => {
                    _ = self
                        .positions
                        .insert(*group, (entry.next_offset, entry.context))
                }
                0 | status::TOO_MANY_WAITING | status::LEFT_OUT => {}
                status::NOT_ACCEPTED if is_per_target => {}
                status::NOT_ACCEPTED | status::NOT_PRIMARY => sdk.drop_route(*group),
                _ => {
                    self.positions.remove(group);
                    sdk.drop_route(*group);
                }
            }
        }
        let messages: u32 = entries.iter().map(|(entry, _)| entry.messages_count).sum();
        if self.as_group && messages > 0 {
            let done_at = sdk.now() + u64::from(messages) * WORK_PER_MESSAGE;
            sdk.until(done_at, |_| None::<()>).await;
        }
        entries
            .iter()
            .map(|it| it.0.status)
            .find(|code| ![0, status::LEFT_OUT].contains(code))
            .map_or(Ok(()), Err)
    }

    /// The application drops some reads, which are then cancelled.
    async fn send(&self, session: Session, link: Link, read: &Read) -> Option<Reply> {
        let sdk = &self.sdk;
        let context = if read.code == code::FETCH {
            Context::default()
        } else {
            read.targets[0].context
        };
        let mut header = sdk.header(session, Operation::NonReplicated, context);
        header.set_code(read.code);
        let request = Request::new(header, &encode(read), Intent::Read(read.clone()));
        let timeout = if read.wait > 0 && sdk.chance(200_000) {
            sdk.pick(&[0, read.wait / 2])
        } else {
            read.wait + LINK_TIMEOUT
        };
        let reply = sdk.exchange(link, &request, sdk.now() + timeout).await;
        if reply.is_some() || read.code == POLL {
            return reply;
        }
        header.set_code(code::CANCEL);
        Context::default().put(&mut header);
        let cancel = Request::new(header, &[], Intent::Cancel);
        sdk.exchange(
            link,
            &cancel,
            sdk.now()
                + if read.query.auto_commit {
                    LINK_TIMEOUT
                } else {
                    0
                },
        )
        .await
    }

    /// Reads some of these partitions, and at times stores how far it has come.
    async fn consume(
        &mut self,
        session: Session,
        mut partitions: Vec<PartitionKey>,
    ) -> Result<(), u32> {
        self.sdk.with(|it| it.prng.shuffle(&mut partitions));
        self.read(session, self.draw(), &partitions).await?;
        let group = group_of(partitions[0]);
        if let Some(&(next @ 1.., context)) = self
            .positions
            .get(&group)
            .filter(|_| self.sdk.chance(400_000))
        {
            let poll = self.draw().query.request(group);
            let store = StoreConsumerOffset {
                consumer: poll.consumer,
                stream: poll.stream,
                topic: poll.topic,
                partition: poll.partition,
                offset: next - 1,
                ack: AckLevel::Quorum,
            };
            let mut write = Write::new(group, Operation::StoreConsumerOffset, store.encode());
            write.context = Some(context);
            write.abandons = self.sdk.chance(300_000);
            self.sdk.write(&write).await;
        }
        Ok(())
    }
}

/// Polls the last message of a partition, without moving a consumer. The error is a status.
pub(super) async fn read_last(sdk: &Sdk, key: PartitionKey) -> Result<FetchEntry, u32> {
    let session = sdk.session().ok_or(status::NOT_ACCEPTED)?;
    let group = group_of(key);
    let route = sdk.route(session, group, sdk.deadline()).await?;
    let from = PollFrom::Last;
    let target = Target {
        group,
        partition: key.partition,
        from,
        context: Context::new(route.incarnation, 0, route.metadata_op),
    };
    let reader = Reader::new(sdk, 4, false);
    let read = Read {
        code: POLL,
        query: PollCall {
            from,
            count: 1,
            auto_commit: false,
            ..reader.draw().query
        },
        targets: vec![target],
        wait: 0,
        min_count: 1,
        max_bytes: u32::MAX,
    };
    let reply = match sdk.link(session, route.primary) {
        Some(link) => reader.send(session, link, &read).await,
        None => None,
    };
    match reply.and_then(|it| Some(it.entries(&read)?.first()?.0)) {
        Some(entry) if entry.status == 0 => Ok(entry),
        refusal => {
            sdk.drop_route(group);
            Err(refusal.map_or(status::NOT_ACCEPTED, |entry| entry.status))
        }
    }
}

pub(super) async fn read_alone(sdk: Sdk) {
    // Clients of protocol 0.11 use the consumer numbers up to 3 too.
    let mut reader = Reader::new(&sdk, sdk.pick(&[3, 4]), false);
    while sdk.think("reads").await {
        if let Some((session, key)) = sdk.session().zip(sdk.with(State::draw_partition)) {
            let mut partitions = sdk.with(|it| it.directory.partitions.clone());
            partitions.retain(|it| (it.stream, it.topic) == (key.stream, key.topic));
            let _ = reader.consume(session, partitions).await;
        }
    }
    sdk.finish("reads", async |key| {
        let mut read = Read {
            code: code::FETCH,
            wait: 0,
            ..reader.draw()
        };
        read.query.from = PollFrom::Next;
        read.query.auto_commit = false;
        let Some(session) = sdk.session() else {
            return false;
        };
        reader
            .read(session, read, &[key])
            .await
            .err()
            .is_none_or(status::is_out_of_reach)
    })
    .await;
}

pub(super) async fn read_in_groups(sdk: Sdk) {
    const TASK: &str = "writes of metadata";
    while sdk.think(TASK).await {
        if let Some(group) = sdk.with(|it| it.prng.pick(&it.directory.groups).copied()) {
            let body = requests::consumer_group(group).encode();
            let write = |operation| Write::new(GroupId::METADATA, operation, body.clone());
            sdk.write(&write(Operation::JoinConsumerGroup)).await;
            if read_as_member(&sdk, TASK, group, &body).await.is_some() {
                sdk.write(&write(Operation::LeaveConsumerGroup)).await;
            }
        }
    }
    sdk.finish(TASK, async |_| match sdk.session() {
        Some(it) => {
            sdk.unblock(it, (it.epoch, GroupId::METADATA, 0), sdk.deadline())
                .await
        }
        None => false,
    })
    .await;
}

/// `Some` when the member wants to leave.
async fn read_as_member(
    sdk: &Sdk,
    task: &'static str,
    (stream, topic, id): GroupAddress,
    body: &[u8],
) -> Option<()> {
    let session = sdk.session()?;
    let mut reader = Reader::new(sdk, id, true);
    while !sdk.chance(200_000) {
        let leader = sdk.leader(session, sdk.deadline()).await?;
        let reply = sdk
            .ask(
                session,
                leader,
                ClientCode::SyncConsumerGroup.as_u32(),
                body,
                sdk.deadline(),
            )
            .await?;
        let assigned = SyncReply::decode(&reply.payload).ok()?.partitions;
        let sync_at = sdk.now() + SECOND;
        while sdk.now() < sync_at {
            sdk.think(task).await.then_some(())?;
            let partitions = assigned.iter().map(|&partition| PartitionKey {
                stream,
                topic,
                partition,
            });
            if reader.consume(session, partitions.collect()).await == Err(status::NOT_OWNED) {
                break;
            }
        }
    }
    Some(())
}
