//! Serves the fetches of *workers*, which consume for a consumer group over HTTP without joining
//! it.
//!
//! A fetch waits at the node that has received it. All workers of a group share one queue, and one
//! watch on the node's own replica of each partition. A partition with unread messages is offered
//! to the oldest worker. If this node leads it, the worker polls it and gets a lease. Otherwise the
//! reply names the partition, and the listener asks its primary with a fetch that waits only for a
//! commit in progress.
//!
//! While the group has members, they own all partitions, and workers get nothing.

mod queue;

use std::collections::{BTreeMap, VecDeque};

use biplane_partition_plane::{
    BodyPart, ConsumerKey, Input, PollQuery, PollReply, Strategy, Terms, WatchReport,
};
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_wire::request::GetConsumerOffset;
use biplane_wire::v12::{Context, status};
use biplane_wire::{Consumer, ConsumerKind, ErrorCode, GroupId, Identifier, OptionalPartition};

use self::queue::{Address, Queue, Worker};
use super::admission::Admission;
use super::credentials::user_of;
use super::groups::rebalance_ticks;
use super::leases::{Lease, Leases, status_of, tick_after};
use super::pending::{Pending, Wait};
use super::resolve::{self, partitions_of_topic};
use super::revoked_sessions::reason_to_end;
use super::session::{Bound, Request, RequestInfo};
use super::step::{Refusal, Served, Step, require_metadata};
use super::work_requests::{
    Action, COUNT_MAX, GROUP_HAS_MEMBERS, LEASE_ENDED, LeaseList, WAIT_MAX, WorkRequest,
};
use super::{receipts, reply};
use crate::fair_share::FairShare;
use crate::invariants::{Leak, first_leak};
use crate::io::ConnectionId;
use crate::shard::{self, Cursor};

/// The most bytes of a batch, unless its first message is larger.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The bytes that a watch counts against the memory budget.
const WATCH_BYTES: usize = 512;
/// The interval at which waits, leases and the metadata are checked.
const CHECK_TICKS: u64 = ticks_from_millis(100);
/// How long a queue outlives its last worker, who is likely to come back.
const IDLE_TICKS: u64 = ticks_from_secs(1);
/// The bit that tells the watches of workers from those of other reads.
const OWN_WATCH: u64 = 1 << 63;

pub(super) fn is_own_watch(token: u64) -> bool {
    token & OWN_WATCH != 0
}

/// A worker whose poll is at its partition. `Pending` keeps its request.
struct Polling {
    worker: Worker,
    address: Address,
    cursor: Cursor,
    incarnation: u64,
}

#[derive(Default)]
pub(super) struct Workers {
    queues: BTreeMap<Address, Queue>,
    /// By the token of the poll.
    polling: BTreeMap<u64, Polling>,
    last_watch: u64,
    /// The memory of the watches, shared so that no user can take all of it.
    memory: FairShare<u32>,
}

fn address_of((group, key): Cursor) -> Option<Address> {
    let (ConsumerKey::Group(id) | ConsumerKey::Consumer(id)) = key;
    group.unpack().map(|key| (key.stream, key.topic, id))
}

/// Returns the partitions of a consumer group and whether it has members, if it exists.
fn survey(step: &Step<'_>, (stream, topic, id): Address) -> Option<(Vec<GroupId>, bool)> {
    let topic = step.metadata.state().streams().topic_by_id(stream, topic)?;
    let has_members = !topic.groups().get(&id.into())?.members().is_empty();
    Some((partitions_of_topic(stream, topic).collect(), has_members))
}

/// Checks that a worker may get messages now. Much may have changed while it waited.
fn check(step: &Step<'_>, (stream, topic, id): Address, worker: &Worker) -> Result<(), ErrorCode> {
    require_metadata(step.metadata)?;
    let is_serving = step.admission() == Admission::Open
        && !step.sessions.is_draining()
        && !step.agreement.cluster_uses_other_key();
    if !is_serving {
        return Err(ErrorCode::TransientNotAccepted);
    }
    let session = step.sessions.get(worker.info.connection);
    if session.is_none_or(|session| reason_to_end(step.metadata, session).is_some()) {
        return Err(ErrorCode::Unauthenticated);
    }
    user_of(step.metadata, worker.user)?;
    let named = GetConsumerOffset {
        consumer: Consumer {
            kind: ConsumerKind::Group,
            id: Identifier::Numeric(id),
        },
        stream: Identifier::Numeric(stream),
        topic: Identifier::Numeric(topic),
        partition: OptionalPartition(None),
    };
    let (_, topic) = resolve::polled_topic(step.metadata, &named, worker.user.id)?;
    resolve::consumer_id(topic, &named.consumer).map(drop)
}

fn query(key: ConsumerKey, count: u32) -> PollQuery {
    PollQuery {
        key,
        strategy: Strategy::Next,
        count,
        auto_commit: false,
        primary_only: false,
    }
}

impl Workers {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            memory: FairShare::new(bytes_max),
            ..Self::default()
        }
    }

    /// Handles a [`WorkRequest`].
    pub(super) fn serve(
        &mut self,
        step: &mut Step<'_>,
        leases: &mut Leases,
        request: Request,
        bound: Bound,
    ) -> Served {
        let (info, frame) = (request.info, request.frame.clone());
        let WorkRequest { named, action } =
            WorkRequest::decode(frame.body()).ok_or(ErrorCode::InvalidCommand)?;
        let (stream, topic) = resolve::polled_topic(step.metadata, &named, bound.user.id)?;
        let address = (
            stream,
            topic.id,
            resolve::consumer_id(topic, &named.consumer)?,
        );
        match action {
            Action::Fetch {
                secret,
                count,
                wait,
                lease,
            } => {
                let only = named.partition.0.map(|id| {
                    let group = GroupId::partition(stream, topic.id, id);
                    topic
                        .partition(id)
                        .and(group)
                        .ok_or(ErrorCode::PartitionNotFound)
                });
                let worker = Worker {
                    info,
                    user: bound.user,
                    only: only.transpose()?,
                    secret,
                    count: count.clamp(1, COUNT_MAX),
                    lease,
                    deadline: tick_after(step.tick, wait.min(WAIT_MAX)),
                };
                self.queue_for(step, address, bound.user.id)?
                    .workers
                    .push_back(worker);
            }
            Action::Extend { secret, lease } => {
                receipts::extend(step, leases, (request, bound), &named, (secret, lease))?;
            }
            Action::Recheck => {
                let group = named
                    .partition
                    .0
                    .and_then(|id| GroupId::partition(stream, topic.id, id));
                if let Some((queue, group)) = self.queues.get_mut(&address).zip(group)
                    && let Some(partition) = queue.partitions.get_mut(&group)
                {
                    partition.rests_until = 0;
                }
                step.succeed(&info, &[]);
            }
            Action::List => {
                let key = ConsumerKey::Group(address.2);
                let partitions = partitions_of_topic(stream, topic);
                let list = LeaseList {
                    waiting: self.queues.get(&address).map_or(0, |it| it.workers.len()),
                    leases: partitions
                        .filter_map(|it| leases.row((it, key), step.tick))
                        .collect(),
                };
                step.succeed(
                    &info,
                    &serde_json::to_vec(&list).expect("a list has only numbers"),
                );
            }
        }
        self.advance(step, leases, address);
        Ok(())
    }

    /// Returns the queue of a consumer group, with a watch on each of its current partitions.
    fn queue_for(
        &mut self,
        step: &mut Step<'_>,
        address: Address,
        payer: u32,
    ) -> Result<&mut Queue, Refusal> {
        let (groups, _) = survey(step, address).ok_or(ErrorCode::ConsumerGroupIdNotFound)?;
        let known = self.queues.get(&address);
        if !known.is_some_and(|queue| queue.partitions.keys().eq(&groups)) {
            if !self.memory.take(payer, watch_bytes(groups.len())) {
                return Err(Refusal::Status(status::TOO_MANY_WAITING));
            }
            self.last_watch += 1;
            let (watch, key) = (OWN_WATCH | self.last_watch, ConsumerKey::Group(address.2));
            for group in &groups {
                let watched = Some((query(key, 1), Terms::default()));
                step.send_to_shard(shard::Input::Watch(watch, *group, watched));
            }
            let queue = Queue {
                watch,
                key,
                payer,
                workers: self.remove_queue(step, address),
                partitions: groups
                    .into_iter()
                    .map(|it| (it, Default::default()))
                    .collect(),
                last_offered: None,
                used_at: 0,
            };
            self.queues.insert(address, queue);
        }
        let queue = self.queues.get_mut(&address).expect("the queue exists");
        queue.used_at = step.tick;
        Ok(queue)
    }

    /// Ends the watches of a queue, and returns its workers.
    fn remove_queue(&mut self, step: &mut Step<'_>, address: Address) -> VecDeque<Worker> {
        let Some(queue) = self.queues.remove(&address) else {
            return VecDeque::new();
        };
        self.memory
            .give_back(queue.payer, watch_bytes(queue.partitions.len()));
        for group in queue.partitions.keys() {
            step.send_to_shard(shard::Input::Watch(queue.watch, *group, None));
        }
        queue.workers
    }

    /// Offers partitions to the workers of a queue, and answers those whose wait has ended.
    fn advance(&mut self, step: &mut Step<'_>, leases: &mut Leases, address: Address) {
        let Some(queue) = self
            .queues
            .get_mut(&address)
            .filter(|it| !it.workers.is_empty())
        else {
            return;
        };
        let state = step.metadata.state();
        let topic = state.streams().topic_by_id(address.0, address.1);
        let group = topic.and_then(|topic| topic.groups().get(&address.2.into()));
        let has_members = group.is_some_and(|group| !group.members().is_empty());
        while !has_members && let Some((worker, group, leads)) = queue.next_offer(leases, step.tick)
        {
            let cursor = (group, queue.key);
            let incarnation = check(step, address, &worker).and_then(|()| {
                Ok(status_of(state, cursor)
                    .ok_or(ErrorCode::TransientNotAccepted)?
                    .0)
            });
            match incarnation {
                Err(code) => {
                    step.refuse(&worker.info, code);
                    queue.partitions.entry(group).or_default().rests_until = 0;
                }
                Ok(incarnation) if leads => {
                    let token = poll(step, &worker, cursor, incarnation);
                    leases.begin_poll(cursor, token);
                    self.polling.insert(
                        token,
                        Polling {
                            worker,
                            address,
                            cursor,
                            incarnation,
                        },
                    );
                }
                Ok(_) => {
                    let partition = group.unpack().map_or(0, |key| key.partition);
                    step.succeed(&worker.info, &partition.to_le_bytes());
                }
            }
        }
        for worker in queue.take_overdue(step.tick) {
            match check(step, address, &worker) {
                Err(code) => step.refuse(&worker.info, code),
                Ok(()) if has_members => step.refuse(&worker.info, GROUP_HAS_MEMBERS),
                Ok(()) => step.succeed(&worker.info, &[]),
            }
        }
    }

    pub(super) fn on_watched(
        &mut self,
        step: &mut Step<'_>,
        leases: &mut Leases,
        report: WatchReport,
    ) {
        let Some(key) = report.group.unpack() else {
            return;
        };
        let of_topic = (key.stream, key.topic, 0)..=(key.stream, key.topic, u32::MAX);
        let mut queues = self.queues.range_mut(of_topic);
        if let Some((&address, queue)) = queues.find(|(_, queue)| queue.watch == report.token) {
            queue.record_report(report.group, report.found);
            if let Ok(found) = report.found {
                leases.on_view((report.group, queue.key), found.led_view);
            }
            self.advance(step, leases, address);
        }
    }

    pub(super) fn is_polling(&self, token: u64) -> bool {
        self.polling.contains_key(&token)
    }

    /// Handles the answer to a worker's poll. `polled` is `None` if the poll got no memory.
    pub(super) fn on_polled(
        &mut self,
        step: &mut Step<'_>,
        leases: &mut Leases,
        token: u64,
        polled: Option<PollReply>,
    ) {
        let polling = self.polling.remove(&token).expect("a polling worker");
        let Polling {
            worker,
            address,
            cursor,
            incarnation,
        } = polling;
        let info = worker.info;
        let is_wanted =
            leases.end_poll(cursor, token) && step.sessions.get(info.connection).is_some();
        let status = polled.as_ref().map_or(0, |it| it.status);
        let is_lasting = ![
            0,
            ErrorCode::TransientNotAccepted.as_u32(),
            status::HISTORY_UNAVAILABLE,
        ]
        .contains(&status);
        let batch = polled.and_then(|it| Some((it.last_offset?, it)));
        // A partition that has given nothing rests, so that the workers do not spin on it.
        if let Some(queue) = self.queues.get_mut(&address).filter(|_| batch.is_some())
            && let Some(partition) = queue.partitions.get_mut(&cursor.0)
        {
            partition.rests_until = 0;
        }
        if let Some((last, mut polled)) = batch.filter(|_| is_wanted) {
            let mut lease = Lease {
                user: worker.user,
                secret: Some(worker.secret),
                incarnation,
                origin: polled.origin,
                last,
                attempt: 1,
                deadline: 0,
                limit: None,
                is_live: true,
                ack: None,
            };
            lease.extend(step.tick, worker.lease);
            let attempt = leases.grant(cursor, lease).to_le_bytes();
            polled.body.insert(0, BodyPart::Bytes(attempt.into()));
            let (position, length) = (step.reply_position(&info), polled.body_len + attempt.len());
            step.reply(
                &info,
                reply::parts(&info.header, position, polled.body, length),
            );
        } else if is_lasting {
            step.refuse_with(&info, status);
        } else if let Some(queue) = self.queues.get_mut(&address)
            && check(step, address, &worker).is_ok()
        {
            queue.workers.push_front(worker);
        } else {
            step.refuse(&info, ErrorCode::TransientNotAccepted);
        }
        self.advance(step, leases, address);
    }

    /// Handles the reply to a store of an offset, which may be an acknowledgement.
    #[cold]
    pub(super) fn on_stored(
        &mut self,
        step: &mut Step<'_>,
        leases: &mut Leases,
        group: GroupId,
        token: u64,
        status: u32,
    ) {
        let is_refused = [LEASE_ENDED.as_u32(), status::HISTORY_UNAVAILABLE].contains(&status);
        if (status == 0 || is_refused)
            && let Some(address) = leases
                .on_stored(group, token, is_refused)
                .and_then(address_of)
        {
            self.advance(step, leases, address);
        }
    }

    pub(super) fn on_tick(&mut self, step: &mut Step<'_>, leases: &mut Leases) {
        if !step.tick.is_multiple_of(CHECK_TICKS) {
            return;
        }
        leases.expire(
            step.metadata.state(),
            rebalance_ticks(step.policy),
            step.tick,
        );
        let queues = self.queues.iter();
        let states = Vec::from_iter(queues.map(|(address, queue)| {
            let payer = queue.workers.front().map(|worker| worker.user.id);
            (*address, payer, queue.used_at)
        }));
        for (address, payer, used_at) in states {
            // The group may be gone, or have other partitions.
            match payer.map(|payer| self.queue_for(step, address, payer).map(drop)) {
                Some(Ok(())) => self.advance(step, leases, address),
                Some(Err(Refusal::Status(status))) => self.refuse_queue(step, address, status),
                _ if step.tick >= used_at + IDLE_TICKS => _ = self.remove_queue(step, address),
                _ => {}
            }
        }
    }

    fn refuse_queue(&mut self, step: &mut Step<'_>, address: Address, status: u32) {
        for worker in self.remove_queue(step, address) {
            step.refuse_with(&worker.info, status);
        }
    }

    pub(super) fn refuse_all(&mut self, step: &mut Step<'_>) {
        while let Some(&address) = self.queues.keys().next() {
            self.refuse_queue(step, address, ErrorCode::TransientNotAccepted.as_u32());
        }
    }

    /// Forgets the fetch of a connection that has closed.
    pub(super) fn on_closed(&mut self, step: &mut Step<'_>, id: ConnectionId) {
        for queue in self.queues.values_mut() {
            if let Some(index) = queue.workers.iter().position(|it| it.info.connection == id)
                && let Some(worker) = queue.workers.remove(index)
            {
                return step.refuse(&worker.info, ErrorCode::TransientNotAccepted);
            }
        }
    }

    fn waiting(&self) -> impl Iterator<Item = &Worker> {
        self.queues.values().flat_map(|queue| &queue.workers)
    }

    /// Returns the requests that are kept here.
    pub(super) fn kept_requests(&self) -> impl Iterator<Item = &RequestInfo> {
        self.waiting().map(|worker| &worker.info)
    }

    pub(super) fn check_invariants(&self, leases: &Leases, pending: &Pending, now: u64) {
        leases.check_invariants(|token| self.is_polling(token), now);
        let has_poll = |token: &u64| pending.contains(*token);
        assert!(
            self.polling.keys().all(has_poll),
            "a polling worker has a token"
        );
        for worker in self.waiting() {
            assert!(
                worker.deadline <= tick_after(now, WAIT_MAX),
                "a worker waits no longer than its limit"
            );
        }
        let queues = self.queues.values();
        self.memory
            .check_invariants(queues.map(|it| (it.payer, watch_bytes(it.partitions.len()))));
    }

    /// Names what is still kept for clients, which is a leak once all clients are gone. Leases and
    /// idle queues end by their timers.
    pub(super) fn find_leak(&self) -> Leak {
        first_leak([("a worker", self.waiting().count() + self.polling.len())])
    }
}

/// Returns the memory of a queue with this many partitions.
fn watch_bytes(partitions: usize) -> usize {
    (partitions + 1) * WATCH_BYTES
}

/// Polls a partition that this node leads for a worker, and returns the poll's token.
fn poll(step: &mut Step<'_>, worker: &Worker, (group, key): Cursor, incarnation: u64) -> u64 {
    let context = Some(Context::new(incarnation, 0, 0));
    let mut terms = resolve::preconditions(step, &worker.info, group, context, 0)
        .expect("the incarnation is the current one");
    terms.needs_primary = true;
    terms.bytes_max = Some(BATCH_BYTES_MAX);
    let query = query(key, worker.count);
    let input = |token| Input::Poll {
        token,
        group,
        query,
    };
    step.send_to_partition(Wait::Partition(worker.info, group), group, terms, input)
}
