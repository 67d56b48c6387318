//! Serves the reads of protocol 0.12, which may wait for messages (long polls; spec chapter 12
//! section 13). A read puts a watch on each of its partitions, called its targets, and polls them
//! once they report enough messages or its wait ends.
//!
//! ```text
//!   request ─► Waiting ─► Woken ─► Polling ─► reply
//!                 ▲                   │
//!                 └── nothing found ──┘
//! ```
//!
//! A waiting read neither blocks its connection nor reserves memory for a reply. When it wakes, it
//! waits for a *turn* like any request, because a connection serves one at a time, and its
//! permissions are checked again.
//!
//! A *fetch* is a read of several partitions. `groups` and *member* refer to consumer groups. While
//! a partition moves between two members, its target is *hidden*: it looks empty, so that no
//! message goes to both.

mod invariants;

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::{PollReply, Recency, Terms, WatchReport};
use biplane_vsr::constants::{TICK_MICROS, ticks_from_millis, ticks_from_secs};
use biplane_vsr::mutated;
use biplane_wire::request::GetConsumerOffset;
use biplane_wire::v12::{Context, status};
use biplane_wire::{
    Consumer, ConsumerKind, ErrorCode, Identifier, OptionalPartition, RequestNumber,
};

use super::credentials::{is_session_alive, user_of};
use super::groups::ConsumerGroups;
use super::pending::Wait;
use super::polls::{self, PARTITION_OPEN_TICKS};
use super::read_state::{PartialReply, Phase, Read, ReadRequest, Targets, WaitSlot, decode};
use super::reply;
use super::resolve::{self, Ownership, resolve};
use super::session::{Bound, Protocol, Request, RequestInfo};
use super::step::{Served, Step, require_metadata};
use crate::fair_share::FairShare;
use crate::io::{ConnectionId, Output};
use crate::shard;

/// The longest wait of a read; the node shortens a longer one.
const WAIT_TICKS_MAX: u64 = ticks_from_secs(30);
/// The most reads that wait on one connection.
const READS_MAX: usize = 128;
/// The bytes that a waiting read counts against the memory budget.
const READ_BYTES: usize = 1536;
/// The bytes that each of its targets adds, with its watch.
const TARGET_BYTES: usize = 512;
/// The interval at which hidden targets are checked.
const HIDDEN_CHECK_TICKS: u64 = ticks_from_millis(50);
const TRY_AGAIN: u32 = ErrorCode::TransientNotAccepted.as_u32();

/// All unanswered reads of a node, by number.
#[derive(Default)]
pub(super) struct WaitingReads {
    all: BTreeMap<u64, Box<Read>>,
    by_connection: BTreeSet<(ConnectionId, u64)>,
    /// The ticks at which each read stops waiting (`wake_at`) and times out (`deadline`), with its
    /// number.
    timers: BTreeSet<(u64, u64)>,
    /// The waiting reads that have a hidden target.
    with_hidden_targets: BTreeSet<u64>,
    /// The number of the newest read.
    last: u64,
    /// The memory of the reads that may wait, shared so that no user can take all of it.
    memory: FairShare<u32>,
    reply_bytes_max: usize,
}

impl WaitingReads {
    pub(super) fn new(bytes_max: usize, reply_bytes_max: usize) -> Self {
        Self {
            memory: FairShare::new(bytes_max),
            reply_bytes_max,
            ..Self::default()
        }
    }

    fn of(&self, id: ConnectionId) -> impl Iterator<Item = u64> {
        self.by_connection
            .range((id, 0)..=(id, u64::MAX))
            .map(|it| it.1)
    }

    /// Handles `PollMessages`, `FetchMessages` and `PollMessagesDeferred`, which is a poll that may
    /// wait.
    pub(super) fn begin(
        &mut self,
        step: &mut Step<'_>,
        groups: &mut ConsumerGroups,
        request: &Request,
        bound: Bound,
    ) -> Served {
        let info = request.info;
        let id = request.info.connection;
        let ReadRequest {
            named,
            mut demand,
            limits,
            targets,
        } = decode(&info, request.frame.body())?;
        let wait = limits.wait_micros.div_ceil(TICK_MICROS).min(WAIT_TICKS_MAX);
        // Only a fetch or a read that may wait needs watches.
        let is_watched = demand.is_fetch || wait > 0;
        let named = by_ids(step.metadata, &named, bound)?;
        // A reply that may pass through another node's HTTP listener has a lower limit. Any other
        // HTTP read first waits until this replica has all writes from before its `Arrival`.
        if let Some(limit) = polls::relay_limit(step.policy, &info, demand.auto_commit) {
            demand.bytes_max = demand.bytes_max.min(limit);
        } else if info.protocol == Protocol::Http
            && let [only] = &targets[..]
            && let partition = Some(only.partition)
            && let Ok(target) = resolve(step.metadata, &named, bound.user.id, None, partition)
            && !step.pass_read_barrier(request, target.group, Recency::Arrival)?
        {
            return Ok(());
        }
        let cost = READ_BYTES + targets.len() * TARGET_BYTES;
        // A read needs a *slot* to wait: memory, and fewer than `READS_MAX` others on its
        // connection.
        let slot = if !is_watched {
            WaitSlot::Unneeded
        } else if self.of(id).count() < READS_MAX && self.memory.take(bound.user.id, cost) {
            WaitSlot::Taken(cost)
        } else {
            WaitSlot::Lacking
        };
        let may_wait = slot != WaitSlot::Lacking && !step.sessions.is_draining();
        let wait = if may_wait { wait } else { 0 };
        self.last += 1;
        let number = self.last;
        let mut read = Box::new(Read {
            number,
            info,
            bound,
            named,
            demand,
            slot,
            targets: Targets::new(targets),
            phase: Phase::Polling,
            // One tick is added, because the current one is partly over.
            wake_at: step.tick + wait + u64::from(wait > 0),
            deadline: step.tick + limits.timeout_micros / TICK_MICROS + 1,
            reply: PartialReply::default(),
        });
        if !is_watched {
            self.poll_targets(step, groups, read);
            return Ok(());
        }
        self.by_connection.insert((id, number));
        self.timers
            .extend([(read.wake_at, number), (read.deadline, number)]);
        if slot != WaitSlot::Lacking {
            // The read now counts in `memory`, so its request's bytes return to the connection.
            let size = std::mem::take(&mut read.info.size);
            step.out.push(Output::Release(id, size));
        }
        for index in 0..read.targets.all.len() {
            match check_target(step, groups, &read, index) {
                Err(status) => read.targets.record_report(index, Err(status)),
                Ok((resolve::Target { group, key, .. }, preconditions, context)) => {
                    // The read keeps this incarnation, because the ids may belong to another topic
                    // by the time that the read wakes.
                    read.targets.all[index].context = Some(context);
                    read.targets.watched.insert(group, index);
                    let query = demand.query(key, read.targets.all[index].strategy, 0);
                    let watch = shard::Input::Watch(number, group, Some((query, preconditions)));
                    step.send_to_shard(watch);
                }
            }
        }
        self.wait(step, read);
        Ok(())
    }

    /// Checks whether a read's hidden targets can be polled again. This needs a timer, since no
    /// watch reports a move that ends by a timeout or because the member has left.
    fn recheck_hidden(&mut self, step: &mut Step<'_>, groups: &mut ConsumerGroups, number: u64) {
        let Some(mut read) = self.all.remove(&number) else {
            return;
        };
        if read.phase == Phase::Waiting {
            for index in read.targets.hidden.clone() {
                match check_target(step, groups, &read, index) {
                    Ok((target, ..)) if is_hidden(groups, &read, index, target) => {
                        self.with_hidden_targets.insert(number);
                    }
                    _ => read.targets.unhide(index),
                }
            }
        }
        self.all.insert(number, read);
        self.wake_if_due(step, number);
    }

    /// Keeps a read until it is due, and lets its connection go on.
    fn wait(&mut self, step: &mut Step<'_>, mut read: Box<Read>) {
        let number = read.number;
        read.phase = Phase::Waiting;
        read.info.blocks_connection = false;
        step.sessions.proceed(read.info.connection);
        if !read.targets.hidden.is_empty() {
            self.with_hidden_targets.insert(number);
        }
        self.all.insert(number, read);
        self.wake_if_due(step, number);
    }

    fn wake_if_due(&mut self, step: &mut Step<'_>, number: u64) {
        if let Some(read) = self.all.get_mut(&number)
            && read.phase == Phase::Waiting
            && let is_early = step.tick < read.wake_at
            && let min_count = if is_early { read.demand.min_count } else { 0 }
            && read.targets.is_due(min_count)
        {
            read.phase = Phase::Woken;
            step.sessions.wake(read.info.connection, number);
        }
    }

    pub(super) fn on_watched(&mut self, step: &mut Step<'_>, report: WatchReport) {
        if let Some(read) = self.all.get_mut(&report.token) {
            read.targets
                .record_report(read.targets.watched[&report.group], report.found);
            self.wake_if_due(step, report.token);
        }
    }

    pub(super) fn on_tick(&mut self, step: &mut Step<'_>, groups: &mut ConsumerGroups) {
        if step.tick.is_multiple_of(HIDDEN_CHECK_TICKS) {
            for number in std::mem::take(&mut self.with_hidden_targets) {
                self.recheck_hidden(step, groups, number);
            }
        }
        while let Some(&(tick, number)) = self.timers.first()
            && tick <= step.tick
        {
            self.timers.pop_first();
            match self.all.get(&number) {
                Some(read) if read.deadline <= step.tick => self.give_up(step, number),
                _ => self.wake_if_due(step, number),
            }
        }
    }

    /// Polls for a woken read, which now has its connection's turn. If its session has ended,
    /// returns the request, whose client must then be evicted.
    #[must_use]
    pub(super) fn on_turn(
        &mut self,
        step: &mut Step<'_>,
        groups: &mut ConsumerGroups,
        number: u64,
    ) -> Option<RequestInfo> {
        let read = self.all.remove(&number);
        let mut read = read.expect("an ended read gives its turn up");
        read.phase = Phase::Polling;
        read.targets.begin_turn();
        read.info.blocks_connection = true;
        let has_session = read.info.protocol == Protocol::V12 && !step.metadata.is_recovering();
        if has_session && !is_session_alive(step, read.bound) {
            self.forget(step, &read);
            return Some(read.info);
        }
        self.poll_targets(step, groups, read);
        None
    }

    /// Handles a partition's answer to a read's poll. `polled` is `None` if the poll got no memory.
    pub(super) fn on_polled(
        &mut self,
        step: &mut Step<'_>,
        groups: &mut ConsumerGroups,
        number: u64,
        polled: Option<PollReply>,
    ) {
        let mut read = self.all.remove(&number).expect("a read outlives its poll");
        match polled {
            // The reply ends with the messages that it already has.
            None if read.reply.count > 0 => read.demand.count = read.reply.count,
            None => read.reply.add(PollReply::refused(TRY_AGAIN)),
            Some(polled) => read.reply.add(polled),
        }
        self.poll_targets(step, groups, read);
    }

    /// Polls the next target that has messages, or replies.
    fn poll_targets(
        &mut self,
        step: &mut Step<'_>,
        groups: &mut ConsumerGroups,
        mut read: Box<Read>,
    ) {
        let demand = read.demand;
        let id = read.info.connection;
        // The connection is closed, so a poll might store an offset for messages that no client
        // receives.
        if step.sessions.get(id).is_none() {
            return self.forget(step, &read);
        }
        let bytes_max = demand.bytes_max.min(self.reply_bytes_max);
        let bytes_left = bytes_max.saturating_sub(read.reply.bytes);
        let is_complete =
            bytes_left == 0 || read.reply.count >= demand.count || step.tick >= read.deadline;
        for index in read.reply.entries.len()..read.targets.all.len() {
            if read.targets.hidden.contains(&index) {
                read.targets.unhide(index);
            }
            let is_polled = read.targets.take_ready(index) && !is_complete || !demand.is_fetch;
            let asked = &read.targets.all[index];
            let checked =
                check_target(step, groups, &read, index).and_then(|it| match asked.found {
                    // Unlike a fetch, a poll gets its status from the partition and not from the
                    // watch. It never gets `NOT_PRIMARY`, which sends a client to another node.
                    _ if !demand.is_fetch => Ok(it),
                    Some(Err(status::NOT_PRIMARY)) if mutated!(MultiPollKeepsRoute) => {
                        Err(TRY_AGAIN)
                    }
                    Some(Err(status)) => Err(status),
                    _ => Ok(it),
                });
            read.reply
                .begin(asked, checked.map(|(.., context)| context));
            if checked.is_ok_and(|(target, ..)| is_hidden(groups, &read, index, target)) {
                read.targets.hidden.insert(index);
            } else if let Some((resolve::Target { group, key, .. }, mut preconditions, _)) =
                checked.ok().filter(|_| is_polled)
            {
                preconditions.bytes_max = Some(bytes_left.min(asked.bytes_max));
                // If the reply already has messages, not even the poll's first one may exceed the
                // limit.
                preconditions.is_addition = read.reply.count > 0;
                preconditions.poll_ticks = Some(read.deadline.saturating_sub(step.tick));
                let query = demand.query(key, asked.strategy, read.reply.count);
                let member = read.bound.client;
                let number = read.number;
                self.all.insert(number, read);
                return groups.forward_poll(
                    step,
                    Wait::Read(number),
                    group,
                    preconditions,
                    member,
                    query,
                );
            }
        }
        let mut reply = std::mem::take(&mut read.reply);
        // The reply can be empty, if retention, a gap or another reader has taken what the watch
        // saw, or if the watch's error has passed. The read then waits again.
        let must_reconnect = read.info.protocol == Protocol::V12 && step.sessions.is_closing(id);
        let is_ending =
            must_reconnect || step.sessions.is_draining() || step.admission().is_frozen();
        let may_wait = step.tick < read.wake_at && !is_ending;
        if may_wait && reply.is_empty() && read.targets.are_watched() {
            return self.wait(step, read);
        }
        self.forget(step, &read);
        if read.slot == WaitSlot::Lacking && reply.is_empty() {
            return step.refuse_with(&read.info, status::TOO_MANY_WAITING);
        }
        if demand.is_fetch {
            reply.leave_out(&read.targets.hidden);
        }
        let info = &read.info;
        match reply.into_body(demand.is_fetch) {
            Ok((body, length)) => {
                let frame = reply::parts(&info.header, step.reply_position(info), body, length);
                step.reply(info, frame);
            }
            Err(status) => step.refuse_with(info, status),
        }
    }

    /// Handles `CancelDeferredRequest`, which cancels a waiting read and gets no reply.
    pub(super) fn cancel(&mut self, step: &mut Step<'_>, info: &RequestInfo) {
        self.end_waiting_reads(step, info.connection, Some(info.header.request()));
        step.finish(info, None);
    }

    /// Refuses the reads that wait on a connection, or `only` that request.
    pub(super) fn end_waiting_reads(
        &mut self,
        step: &mut Step<'_>,
        id: ConnectionId,
        only: Option<RequestNumber>,
    ) {
        for number in self.of(id).collect::<Vec<_>>() {
            let request = self.all.get(&number).map(|it| it.info.header.request());
            if only.is_none() || only == request {
                self.give_up(step, number);
            }
        }
    }

    pub(super) fn refuse_all(&mut self, step: &mut Step<'_>) {
        for number in self.all.keys().copied().collect::<Vec<_>>() {
            self.give_up(step, number);
        }
    }

    /// Refuses a read, unless it is polling. A refusal promises that no offset was stored, and a
    /// poll may store one.
    fn give_up(&mut self, step: &mut Step<'_>, number: u64) {
        let waits = self
            .all
            .get(&number)
            .is_some_and(|it| it.phase != Phase::Polling);
        if waits && let Some(read) = self.all.remove(&number) {
            step.sessions.cancel_turn(read.info.connection, number);
            self.forget(step, &read);
            step.refuse_with(&read.info, TRY_AGAIN);
        }
    }

    fn forget(&mut self, step: &mut Step<'_>, read: &Read) {
        let number = read.number;
        if let WaitSlot::Taken(cost) = read.slot {
            self.memory.give_back(read.bound.user.id, cost);
        }
        self.by_connection.remove(&(read.info.connection, number));
        self.timers.remove(&(read.wake_at, number));
        self.timers.remove(&(read.deadline, number));
        for group in read.targets.watched.keys() {
            step.send_to_shard(shard::Input::Watch(number, *group, None));
        }
    }
}

/// Replaces the names of a read's stream, topic and consumer by their numeric ids.
fn by_ids(
    metadata: &MetadataPlane,
    named: &GetConsumerOffset<'_>,
    bound: Bound,
) -> Result<GetConsumerOffset<'static>, ErrorCode> {
    let (stream, topic) = resolve::polled_topic(metadata, named, bound.user.id)?;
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

/// Checks a target's permissions, ownership and incarnation as of now. Returns the partition, the
/// preconditions of its poll, and the context for the reply.
fn check_target(
    step: &mut Step<'_>,
    groups: &mut ConsumerGroups,
    read: &Read,
    index: usize,
) -> Result<(resolve::Target, Terms, Context), u32> {
    let bound = read.bound;
    let asked = &read.targets.all[index];
    // A node whose encryption key differs from the cluster's serves no messages.
    if step.agreement.cluster_uses_other_key() || require_metadata(step.metadata).is_err() {
        // After `TransientNotAccepted` for one target of a fetch, the client would stay on this
        // node.
        return Err(if read.demand.is_fetch {
            status::NOT_PRIMARY
        } else {
            TRY_AGAIN
        });
    }
    user_of(step.metadata, bound.user).map_err(ErrorCode::as_u32)?;
    let member = Some(bound.client);
    let partition = Some(asked.partition);
    let target = resolve(step.metadata, &read.named, bound.user.id, member, partition)
        .map_err(ErrorCode::as_u32)?;
    groups.refresh_assignments(step);
    let in_flight = groups.in_flight();
    // A member that has lost the partition but must not learn that yet passes too, and its target
    // is then hidden.
    let is_assigned = target.ownership == Ownership::Full
        || in_flight.hides_reassignment(target.cursor(), bound.client, step.tick)
            && read.demand.is_fetch;
    if !is_assigned || !target.has_valid_owner_generation(asked.context, bound) {
        return Err(ErrorCode::ConsumerGroupPartitionNotOwned.as_u32());
    }
    // A member that names its assignment, by an owner generation, already has a *position*: the
    // offset that it reads next.
    let has_position = asked
        .context
        .is_some_and(|context| context.owner_generation != 0);
    let mut preconditions = match resolve::preconditions(
        step,
        &read.info,
        target.group,
        asked.context,
        PARTITION_OPEN_TICKS,
    ) {
        // This status says that the partition has another incarnation. After it, a member would
        // stop reading the partition but still own it. The status below makes it forget its offset
        // instead.
        Err(status::HISTORY_UNAVAILABLE) if has_position => {
            return Err(ErrorCode::ConsumerGroupPartitionNotOwned.as_u32());
        }
        preconditions => preconditions?,
    };
    // Over HTTP any node serves reads, but only the primary can store an offset.
    preconditions.needs_primary |= read.demand.auto_commit;
    let partition = step.metadata.state().streams().partition(target.group);
    let incarnation = partition.map_or(0, |(_, partition)| partition.incarnation());
    let is_member = read.named.consumer.kind == ConsumerKind::Group;
    let generation = if is_member { bound.epoch } else { 0 };
    let context = Context::new(incarnation, generation, step.metadata.commit_min().0);
    Ok((target, preconditions, context))
}

/// Whether a target that has passed its checks must look empty, because its partition is moving
/// between members.
fn is_hidden(groups: &ConsumerGroups, read: &Read, index: usize, target: resolve::Target) -> bool {
    let strategy = read.targets.all[index].strategy;
    target.ownership != Ownership::Full
        || groups.is_served_to_another(target.cursor(), read.bound.client, strategy)
}
