//! Reads of protocol 0.12 (chapter 12 section 13).
//!
//! ```text
//!   request ─► Waiting ─► Woken ─► Polling ─► reply
//!                 ▲                   │
//!                 └── nothing found ──┘
//! ```
//!
//! A read that waits holds neither its connection nor memory for a reply. It polls in a turn of
//! its connection, like any request, and its rights are checked again then.

use biplane_partition_plane::{Input, PollReply, Recency, Terms, WatchReport};
use biplane_vsr::constants::TICK_MICROS;
use biplane_vsr::mutated;
use biplane_wire::request::{GetConsumerOffset, PollMessages};
use biplane_wire::v12::{Context, DeferredPoll, Fetch, PollHead, ReadLimits, code, status};
use biplane_wire::{
    Codec as _, Consumer, ConsumerKind, ErrorCode, EvictionReason, Identifier, OptionalPartition,
    RequestNumber,
};

use super::context::{Clients, Work, has_metadata};
use super::identity::user_of;
use super::polls::{OPEN_TICKS, default_partition, named, strategy};
use super::read_state::{Demand, Gathered, Phase, Read, Seat, Target, Targets};
use super::reply;
use super::resolve::{self, Ownership};
use super::session::{Bound, Origin, Protocol, Request, Wait};
use crate::core::io::{ConnectionId, Output};
use crate::core::shard;

/// The longest wait; a longer one is shortened.
const WAIT_TICKS_MAX: u64 = 3_000;
/// Reads that wait on one connection.
const READS_MAX: usize = 128;
/// What a waiting read counts against the budget, and each of its targets with its watch.
const READ_BYTES: usize = 1536;
const TARGET_BYTES: usize = 512;
/// Ticks between two checks of the targets that a hold hides.
const HELD_TICKS: u64 = 5;
const TRY_AGAIN: u32 = ErrorCode::TransientNotAccepted.as_u32();

/// A request in the form that all three commands share.
struct Asked<'a> {
    named: GetConsumerOffset<'a>,
    demand: Demand,
    limits: ReadLimits,
    targets: Vec<Target>,
}

fn decode<'a>(origin: &Origin, body: &'a [u8]) -> Result<Asked<'a>, ErrorCode> {
    let malformed = |_| ErrorCode::InvalidCommand;
    let is_fetch = origin.header.code() == code::FETCH;
    let demand = |limits: ReadLimits, count, auto_commit| Demand {
        is_fetch,
        count,
        min_count: limits.min_count,
        bytes_max: limits.max_bytes as usize - if is_fetch { 0 } else { PollHead::SIZE },
        auto_commit,
    };
    let DeferredPoll { poll, limits, .. } = match origin.header.code() {
        code::FETCH => {
            let Fetch {
                consumer,
                stream,
                topic,
                limits,
                count,
                auto_commit,
                targets,
                ..
            } = Fetch::decode(body).map_err(malformed)?;
            let targets = targets.iter().map(|it| {
                let context = Context::new(it.incarnation, it.owner_generation, 0);
                Target::new(
                    it.partition,
                    strategy(it.strategy),
                    it.max_bytes as usize,
                    Some(context),
                )
            });
            return Ok(Asked {
                named: GetConsumerOffset {
                    consumer,
                    stream,
                    topic,
                    partition: OptionalPartition(None),
                },
                demand: demand(limits, count, auto_commit),
                limits,
                targets: targets.collect(),
            });
        }
        code::POLL_DEFERRED => DeferredPoll::decode(body).map_err(malformed)?,
        _ => {
            let at_once = ReadLimits::new(0, 0, u32::MAX, u64::MAX);
            DeferredPoll::new(PollMessages::decode(body).map_err(malformed)?, at_once)
        }
    };
    let partition = poll.partition.0.or(default_partition(&poll.consumer));
    let partition = partition.ok_or(ErrorCode::InvalidIdentifier)?;
    Ok(Asked {
        named: named(&poll),
        demand: demand(limits, poll.count, poll.auto_commit),
        limits,
        targets: vec![Target::new(
            partition,
            strategy(poll.strategy),
            usize::MAX,
            origin.context(),
        )],
    })
}

impl Clients<'_> {
    /// PollMessages, PollMessagesDeferred and FetchMessages.
    pub(super) fn begin_read(&mut self, request: &Request, bound: Bound) -> Result<(), ErrorCode> {
        let (origin, id) = (request.origin, request.origin.connection);
        let Asked {
            named,
            mut demand,
            limits,
            targets,
        } = decode(&origin, request.frame.body())?;
        let wait = limits.wait_micros.div_ceil(TICK_MICROS).min(WAIT_TICKS_MAX);
        let is_watched = demand.is_fetch || wait > 0;
        let named = self.by_ids(&named, bound)?;
        if let Some(limit) = self.relay_limit(&origin, demand.auto_commit) {
            demand.bytes_max = demand.bytes_max.min(limit);
        } else if origin.protocol == Protocol::Http
            && let [only] = &targets[..]
            && let Ok(target) = self.resolve(&named, bound.user.id, None, Some(only.partition))
            && !self.pass_barrier(request, target.group, Recency::Arrival)?
        {
            return Ok(());
        }
        let cost = READ_BYTES + targets.len() * TARGET_BYTES;
        let reads = &mut *self.reads;
        let seat = if !is_watched {
            Seat::Unneeded
        } else if reads.of(id).count() < READS_MAX && reads.memory.take(bound.user.id, cost) {
            Seat::Taken(cost)
        } else {
            Seat::Lacking
        };
        let wait = if seat == Seat::Lacking || self.sessions.is_draining {
            0
        } else {
            wait
        };
        let mut read = Box::new(Read {
            origin,
            bound,
            named,
            demand,
            seat,
            targets: Targets::new(targets),
            phase: Phase::Polling,
            // The present tick is partly over.
            wake_at: self.tick + wait + u64::from(wait > 0),
            deadline: self.tick + limits.timeout_micros / TICK_MICROS + 1,
            reply: Gathered::default(),
        });
        reads.last += 1;
        let number = reads.last;
        if !is_watched {
            self.poll_targets(number, read);
            return Ok(());
        }
        reads.by_connection.insert((id, number));
        reads
            .timers
            .extend([(read.wake_at, number), (read.deadline, number)]);
        if seat != Seat::Lacking {
            let size = std::mem::take(&mut read.origin.size);
            self.out.push(Output::Release(id, size));
        }
        for index in 0..read.targets.all.len() {
            match self.check_target(&read, index) {
                Err(status) => read.targets.note(index, Err(status)),
                Ok((resolve::Target { group, key, .. }, terms, context)) => {
                    // The ids may be another topic's by the time that the read wakes.
                    read.targets.all[index].context = Some(context);
                    read.targets.watched.insert(group, index);
                    let query = demand.query(key, read.targets.all[index].strategy, 0);
                    let watch = shard::Input::Watch(number, group, Some((query, terms)));
                    self.work.push_back(Work::Shard(watch));
                }
            }
        }
        self.wait(number, read);
        Ok(())
    }

    fn by_ids(
        &self,
        named: &GetConsumerOffset<'_>,
        bound: Bound,
    ) -> Result<GetConsumerOffset<'static>, ErrorCode> {
        let (stream, topic) = self.polled_topic(named, bound.user.id)?;
        let id = Identifier::Numeric(resolve::consumer_id(topic, &named.consumer)?);
        Ok(GetConsumerOffset {
            consumer: Consumer {
                kind: named.consumer.kind,
                id,
            },
            stream: Identifier::Numeric(stream),
            topic: Identifier::Numeric(topic.id),
            partition: OptionalPartition(None),
        })
    }

    /// Rights, ownership and incarnation as of now, and the context that the reply names.
    fn check_target(
        &mut self,
        read: &Read,
        index: usize,
    ) -> Result<(resolve::Target, Terms, Context), u32> {
        let (bound, asked) = (read.bound, &read.targets.all[index]);
        if self.is_outvoted || has_metadata(self.metadata).is_err() {
            // With 58 for a target its reader would stay on this node.
            return Err(if read.demand.is_fetch {
                status::NOT_PRIMARY
            } else {
                TRY_AGAIN
            });
        }
        let target = user_of(self.metadata, bound.user)
            .and_then(|_| {
                self.resolve(
                    &read.named,
                    bound.user.id,
                    Some(bound.client),
                    Some(asked.partition),
                )
            })
            .map_err(ErrorCode::as_u32)?;
        self.follow_assignments();
        let holds = &self.sessions.holds;
        let is_assigned = target.ownership == Ownership::Full
            || holds.delays_notice(target.cursor(), bound.client, self.tick)
                && read.demand.is_fetch;
        if !is_assigned || !target.has_generation(asked.context, bound) {
            return Err(ErrorCode::ConsumerGroupPartitionNotOwned.as_u32());
        }
        let has_position = asked
            .context
            .is_some_and(|context| context.owner_generation != 0);
        let mut terms = match self.terms(&read.origin, target.group, asked.context, OPEN_TICKS) {
            // A member would stop reading the partition, and keep it from the others. This status
            // has it drop its position.
            Err(status::HISTORY_UNAVAILABLE) if has_position => {
                return Err(ErrorCode::ConsumerGroupPartitionNotOwned.as_u32());
            }
            terms => terms?,
        };
        // Over HTTP any node serves reads, but only the primary can store an offset.
        terms.needs_primary |= read.demand.auto_commit;
        let partition = self.metadata.state().streams().partition(target.group);
        let context = Context::new(
            partition.map_or(0, |(_, it)| resolve::incarnation(it)),
            if read.named.consumer.kind == ConsumerKind::Group {
                bound.epoch
            } else {
                0
            },
            self.metadata.commit_min().0,
        );
        Ok((target, terms, context))
    }

    /// Whether a target that has passed its checks must look empty, because its partition moves.
    fn is_hidden(&self, read: &Read, index: usize, target: resolve::Target) -> bool {
        let strategy = read.targets.all[index].strategy;
        let holds = &self.sessions.holds;
        target.ownership != Ownership::Full
            || holds.blocks(target.cursor(), read.bound.client, strategy)
    }

    /// No watch reports that a hold has ended by its limit, or with its member.
    fn review_hidden(&mut self, number: u64) {
        let Some(mut read) = self.reads.all.remove(&number) else {
            return;
        };
        if read.phase == Phase::Waiting {
            for index in read.targets.hidden.clone() {
                match self.check_target(&read, index) {
                    Ok((target, ..)) if self.is_hidden(&read, index, target) => {
                        self.reads.held.insert(number);
                    }
                    _ => read.targets.reveal(index),
                }
            }
        }
        self.reads.all.insert(number, read);
        self.wake_if_due(number);
    }

    /// Lets the connection go on.
    fn wait(&mut self, number: u64, mut read: Box<Read>) {
        (read.phase, read.origin.is_ordered) = (Phase::Waiting, false);
        self.sessions.proceed(read.origin.connection);
        if !read.targets.hidden.is_empty() {
            self.reads.held.insert(number);
        }
        self.reads.all.insert(number, read);
        self.wake_if_due(number);
    }

    fn wake_if_due(&mut self, number: u64) {
        if let Some(read) = self.reads.all.get_mut(&number)
            && read.phase == Phase::Waiting
            && read.targets.is_due(if self.tick < read.wake_at {
                read.demand.min_count
            } else {
                0
            })
        {
            read.phase = Phase::Woken;
            self.sessions.wake(read.origin.connection, number);
        }
    }

    pub(super) fn on_watched(&mut self, report: WatchReport) {
        if let Some(read) = self.reads.all.get_mut(&report.token) {
            read.targets
                .note(read.targets.watched[&report.group], report.found);
            self.wake_if_due(report.token);
        }
    }

    pub(super) fn tick_reads(&mut self) {
        if self.tick.is_multiple_of(HELD_TICKS) {
            for number in std::mem::take(&mut self.reads.held) {
                self.review_hidden(number);
            }
        }
        while let Some(&(tick, number)) = self.reads.timers.first()
            && tick <= self.tick
        {
            self.reads.timers.pop_first();
            match self.reads.all.get(&number) {
                Some(read) if read.deadline <= self.tick => self.give_up(number),
                _ => self.wake_if_due(number),
            }
        }
    }

    /// A woken read has the turn of its connection.
    pub(super) fn on_turn(&mut self, number: u64) {
        let mut read = self
            .reads
            .all
            .remove(&number)
            .expect("an ended read gives its turn up");
        (read.phase, read.origin.is_ordered) = (Phase::Polling, true);
        let has_session = read.origin.protocol == Protocol::V12 && !self.metadata.is_recovering();
        if has_session && !self.is_alive(read.bound) {
            self.forget(number, &read);
            return self.evict_client(&read.origin, EvictionReason::NoSession);
        }
        self.poll_targets(number, read);
    }

    /// `None` when the poll got no memory.
    pub(super) fn on_target_polled(&mut self, number: u64, polled: Option<PollReply>) {
        let mut read = self
            .reads
            .all
            .remove(&number)
            .expect("a read outlives its poll");
        match polled {
            None if read.reply.count > 0 => read.demand.count = read.reply.count,
            _ => read
                .reply
                .add(polled.unwrap_or(PollReply::refused(TRY_AGAIN))),
        }
        self.poll_targets(number, read);
    }

    /// Polls the next target that has messages, or replies.
    fn poll_targets(&mut self, number: u64, mut read: Box<Read>) {
        let (demand, id) = (read.demand, read.origin.connection);
        // A poll might store an offset for messages that nobody receives.
        if self.sessions.get(id).is_none() {
            return self.forget(number, &read);
        }
        let room = demand
            .bytes_max
            .min(self.reads.reply_bytes_max)
            .saturating_sub(read.reply.bytes);
        let is_complete =
            room == 0 || read.reply.count >= demand.count || self.tick >= read.deadline;
        for index in read.reply.entries.len()..read.targets.all.len() {
            if read.targets.hidden.contains(&index) {
                read.targets.reveal(index);
            }
            let is_polled = read.targets.take_ready(index) && !is_complete || !demand.is_fetch;
            let asked = &read.targets.all[index];
            let checked = self
                .check_target(&read, index)
                .and_then(|it| match asked.found {
                    // A poll learns its own status, which is never 89.
                    _ if !demand.is_fetch => Ok(it),
                    Some(Err(status::NOT_PRIMARY)) if mutated!(FetchTargetKeepsRoute) => {
                        Err(TRY_AGAIN)
                    }
                    Some(Err(status)) => Err(status),
                    _ => Ok(it),
                });
            read.reply
                .begin(asked, checked.map(|(.., context)| context));
            if checked.is_ok_and(|(target, ..)| self.is_hidden(&read, index, target)) {
                read.targets.hidden.insert(index);
            } else if let Some((resolve::Target { group, key, .. }, mut terms, _)) =
                checked.ok().filter(|_| is_polled)
            {
                terms.bytes_max = Some(room.min(asked.bytes_max));
                terms.is_addition = read.reply.count > 0;
                terms.poll_ticks = Some(read.deadline.saturating_sub(self.tick));
                let query = demand.query(key, asked.strategy, read.reply.count);
                let member = read.bound.client;
                self.reads.all.insert(number, read);
                let input = |token| Input::Poll {
                    token,
                    group,
                    query,
                };
                let token = self.tell_partition(Wait::Read(number), group, terms, input);
                let state = self.metadata.state();
                return self
                    .sessions
                    .holds
                    .note_poll(token, group, member, &query, state);
            }
        }
        let mut reply = std::mem::take(&mut read.reply);
        // Retention, a gap or another reader has taken what the watch saw.
        let is_renewed = read.origin.protocol == Protocol::V12 && self.sessions.is_closing(id);
        let is_ending = is_renewed || self.sessions.is_draining || self.admission.is_closed();
        let may_wait = self.tick < read.wake_at && !is_ending;
        if may_wait && reply.is_empty() && !read.targets.has_error() {
            return self.wait(number, read);
        }
        self.forget(number, &read);
        if read.seat == Seat::Lacking && reply.is_empty() {
            return self.refuse_with(&read.origin, status::TOO_MANY_WAITING);
        }
        if demand.is_fetch {
            reply.leave_out(&read.targets.hidden);
        }
        let (origin, header) = (&read.origin, &read.origin.header);
        match reply.into_body(demand.is_fetch) {
            Ok((body, length)) => {
                let position = self.position(origin);
                self.reply(
                    origin,
                    reply::parts(header, header.client(), position, body, length),
                );
            }
            Err(status) => self.refuse_with(origin, status),
        }
    }

    /// CancelDeferredRequest, which gets no reply.
    pub(super) fn cancel(&mut self, origin: &Origin) {
        self.end_waiting_reads(origin.connection, Some(origin.header.request()));
        self.sessions.finish(origin, None, self.out);
    }

    /// Refuses the reads that wait on a connection, or `only` that request.
    pub(super) fn end_waiting_reads(&mut self, id: ConnectionId, only: Option<RequestNumber>) {
        for number in self.reads.of(id).collect::<Vec<_>>() {
            let request = self
                .reads
                .all
                .get(&number)
                .map(|it| it.origin.header.request());
            if only.is_none() || only == request {
                self.give_up(number);
            }
        }
    }

    /// The node is about to disconnect: it answers what it has read, and refuses all else.
    pub(in crate::core) fn begin_drain(&mut self) {
        self.sessions.is_draining = true;
        self.end_all_waiting_reads();
        self.send_delayed();
    }

    pub(in crate::core) fn end_all_waiting_reads(&mut self) {
        for number in self.reads.all.keys().copied().collect::<Vec<_>>() {
            self.give_up(number);
        }
    }

    /// Refuses a read, unless it polls: the refusal says that it has stored no offset.
    fn give_up(&mut self, number: u64) {
        let waits = (self.reads.all.get(&number)).is_some_and(|it| it.phase != Phase::Polling);
        if waits && let Some(read) = self.reads.all.remove(&number) {
            self.sessions.give_turn_up(read.origin.connection, number);
            self.forget(number, &read);
            self.refuse_with(&read.origin, TRY_AGAIN);
        }
    }

    fn forget(&mut self, number: u64, read: &Read) {
        if let Seat::Taken(cost) = read.seat {
            self.reads.memory.give_back(read.bound.user.id, cost);
        }
        self.reads
            .by_connection
            .remove(&(read.origin.connection, number));
        self.reads.timers.remove(&(read.wake_at, number));
        self.reads.timers.remove(&(read.deadline, number));
        let ends = read
            .targets
            .watched
            .keys()
            .map(|it| shard::Input::Watch(number, *it, None));
        self.work.extend(ends.map(Work::Shard));
    }
}
