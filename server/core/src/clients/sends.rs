//! Handles `SendMessages`, the request by which producers write (spec chapter 06 section 4). The
//! handler checks the permission, chooses the partition, keeps the connection's sends in order,
//! reserves disk space, and forwards the frame without reading or copying its messages.

use std::collections::BTreeMap;

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::state::permissions::Action;
use biplane_metadata_plane::state::streams::Topic;
use biplane_partition_plane::{Input, Terms};
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::v12::{Context, Producer, status};
use biplane_wire::{ErrorCode, FrameBuffer, GroupId, Identifier, Op, Partitioning, SendMessages};

use super::pending::Wait;
use super::send_order::Predecessor;
use super::session::{Bound, Protocol, Request, RequestInfo};
use super::step::{Refusal, Served, Step, header_for_plane, require_topology};
use super::{audit_events, resolve};

/// How long a send waits for its partition to open on this node.
const OPEN_TICKS: u64 = ticks_from_secs(3);

/// Returns the stream's id and the topic, if this user may send to it.
pub fn send_target<'a>(
    metadata: &'a MetadataPlane,
    user_id: u32,
    stream: &Identifier<'_>,
    topic: &Identifier<'_>,
) -> Result<(u32, &'a Topic), ErrorCode> {
    // Until the node knows which partitions exist, "not found" could be wrong.
    require_topology(metadata)?;
    let state = metadata.state();
    let found = state.streams().topic(stream, topic);
    let (stream, topic) = found.map_err(|_| ErrorCode::ResourceNotFound)?;
    state.authorize(user_id, Action::Send(stream.id, topic.id))?;
    Ok((stream.id, topic))
}

/// Removes the id and sequence number of an idempotent producer from a 0.12 batch and returns them,
/// which leaves a batch that 0.11 consumers and replicas can read.
fn take_producer(body: &mut [u8]) -> Result<Option<Producer>, u32> {
    let (wanted, start) = SendMessages::decode_metadata(body).map_err(|it| it.code().as_u32())?;
    let names_partition = matches!(wanted.partitioning, Partitioning::PartitionId(_));
    match Producer::take(&mut body[start..]).map_err(|it| it.code().as_u32())? {
        Some(_) if !names_partition => Err(status::PRODUCER_PARTITION_REQUIRED),
        producer => Ok(producer),
    }
}

/// The handler of sends.
#[derive(Default)]
pub(super) struct Sends {
    /// The round-robin counter of each topic, by stream and topic id. It chooses the partition of a
    /// *balanced* send, which leaves that choice to the server.
    balance: BTreeMap<(u32, u32), u32>,
    /// The metadata op at which `balance` was last cleared of deleted topics.
    cleaned_at: Op,
}

impl Sends {
    pub(super) fn send(
        &mut self,
        step: &mut Step<'_>,
        mut request: Request,
        bound: Bound,
    ) -> Served {
        let group = self
            .destination(step, &mut request, bound)
            .map_err(|code| {
                audit_events::refused(step, &request.info, &request.frame, code.into())
            })?;
        let info = &request.info;
        let id = info.connection;
        let number = info.header.request().0;
        let limit = step.tick + info.wait_ticks();
        let deadline = *request.deadline.get_or_insert(limit);
        let session = step.sessions.get_mut(id);
        // The partition accepts this send only if it has accepted the one that it `follows`.
        let follows = match session.map(|session| {
            session
                .send_order
                .assign_partition(number, group, step.tick)
        }) {
            Some(Predecessor::Missing) => {
                keep_early(step, request, group);
                return Ok(());
            }
            Some(Predecessor::Forwarded(token)) => Some(token),
            Some(Predecessor::Nothing) | None => None,
        };
        // The node accepts no more unwritten messages than fit on its disk.
        if !step.disk_space.try_reserve(request.frame.body().len()) {
            return Err(ErrorCode::TransientNotAccepted.into());
        }
        // No other reference to the frame exists, so it becomes mutable without a copy.
        let mut frame = request.frame.into_message().into_unique();
        let mut header = header_for_plane(info, bound, group);
        if info.protocol == Protocol::V12
            && let Some(producer) = take_producer(frame.body_mut()).map_err(Refusal::Status)?
        {
            // The producer's id, epoch and sequence number reach the partition in the checksum
            // field.
            header.set_request_checksum(producer.pack());
        }
        frame.set_header(&header);
        let wait_ticks = deadline.saturating_sub(step.tick);
        let mut context = info.context();
        let expected_end = context.as_mut().and_then(Context::take_expected_end);
        let token = submit_partition(step, *info, context, group, frame, |preconditions| {
            preconditions.expected_end = expected_end;
            preconditions.open_ticks = OPEN_TICKS;
            preconditions.wait_ticks = wait_ticks;
            preconditions.follows = follows;
        });
        if let Some(token) = token.filter(|_| info.is_in_send_order) {
            step.sessions.record_forwarded(id, number, token, step.tick);
        }
        Ok(())
    }

    /// Chooses the partition of a send, and checks the user's permission.
    fn destination(
        &mut self,
        step: &Step<'_>,
        request: &mut Request,
        bound: Bound,
    ) -> Result<GroupId, ErrorCode> {
        // Protocol 0.11 has one error code for everything that is not found.
        let is_v12 = request.info.protocol == Protocol::V12;
        let for_protocol = |code| {
            if is_v12 {
                code
            } else {
                ErrorCode::ResourceNotFound
            }
        };
        let (wanted, _) = SendMessages::decode_metadata(request.frame.body())
            .map_err(|it| for_protocol(it.code()))?;
        request.info.message_count = wanted.messages_count;
        let (stream, topic) =
            match send_target(step.metadata, bound.user.id, &wanted.stream, &wanted.topic) {
                Err(code @ ErrorCode::ResourceNotFound) => {
                    let streams = step.metadata.state().streams();
                    let found = streams.topic(&wanted.stream, &wanted.topic);
                    return Err(found.err().map_or(code, for_protocol));
                }
                found => found?,
            };
        let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        let nth = |index: Option<u32>| topic.partitions.get(index? as usize);
        let partition = match wanted.partitioning {
            Partitioning::PartitionId(id) => topic.partition(id),
            Partitioning::MessagesKey(key) => nth(Partitioning::key_index(key, count)),
            // A retry must reach the partition of its first attempt, so the request number chooses
            // it.
            Partitioning::Balanced if is_v12 => {
                nth((request.info.header.request().0 as u32).checked_rem(count))
            }
            Partitioning::Balanced => {
                let earlier = earlier_partition(step, &request.info);
                earlier.and_then(|id| topic.partition(id)).or_else(|| {
                    let turn = self.balance.entry((stream, topic.id)).or_insert(0);
                    let index = turn.checked_rem(count);
                    *turn = turn.wrapping_add(1);
                    nth(index)
                })
            }
        };
        partition
            .and_then(|partition| GroupId::partition(stream, topic.id, partition.id))
            .ok_or(for_protocol(ErrorCode::PartitionNotFound))
    }

    pub(super) fn forget_deleted(&mut self, metadata: &MetadataPlane) {
        let applied = metadata.commit_min();
        if std::mem::replace(&mut self.cleaned_at, applied) != applied {
            let streams = metadata.state().streams();
            self.balance
                .retain(|&(stream, topic), _| streams.topic_by_id(stream, topic).is_some());
        }
    }

    pub(super) fn check_invariants(&self, metadata: &MetadataPlane) {
        let streams = metadata.state().streams();
        let exists = |&(stream, topic): &(u32, u32)| streams.topic_by_id(stream, topic).is_some();
        assert!(
            self.cleaned_at != metadata.commit_min() || self.balance.keys().all(exists),
            "a round robin is forgotten with its topic"
        );
    }
}

/// Buffers an early send until the one before it has reached the partition, or refuses it.
fn keep_early(step: &mut Step<'_>, mut request: Request, group: GroupId) {
    let_connection_proceed(step, &mut request.info);
    let info = request.info;
    if request.is_past_deadline(step.tick) || refuses_sends(step, group) {
        step.refuse(&info, ErrorCode::TransientNotAccepted);
    } else if !(info.is_in_send_order && step.sessions.early_sends().keep(request, step.out)) {
        let code = if info.was_never_accepted() {
            ErrorCode::TransientNotAccepted
        } else {
            ErrorCode::TransientNotCommitted
        };
        step.refuse(&info, code);
    }
}

/// Whether the local replica would refuse a send at once, for example because another node leads.
fn refuses_sends(step: &Step<'_>, group: GroupId) -> bool {
    let plane = step.shards.plane_of(group);
    plane.is_some_and(|plane| plane.turns_sends_away(group))
}

/// Lets the connection serve its next request before this one has its reply.
fn let_connection_proceed(step: &mut Step<'_>, info: &mut RequestInfo) {
    if std::mem::take(&mut info.blocks_connection) {
        step.sessions.proceed(info.connection);
    }
}

/// Forwards a write to its partition, and lets its connection continue meanwhile. `adjust` adds to
/// the write's preconditions. Returns the write's token, or `None` if it was refused.
pub(super) fn submit_partition(
    step: &mut Step<'_>,
    mut info: RequestInfo,
    context: Option<Context>,
    group: GroupId,
    request: FrameBuffer,
    adjust: impl FnOnce(&mut Terms),
) -> Option<u64> {
    let_connection_proceed(step, &mut info);
    let preconditions = resolve::preconditions(step, &info, group, context, 0);
    let mut preconditions = preconditions
        .map_err(|status| step.refuse_with(&info, status))
        .ok()?;
    // If no node has accepted an earlier attempt, the write is certainly new. It is then executed
    // even after later writes of the same login.
    preconditions.is_unadmitted = info.was_never_accepted();
    adjust(&mut preconditions);
    let input = |token| Input::Submit {
        token,
        group,
        request,
    };
    Some(step.send_to_partition(Wait::Partition(info, group), group, preconditions, input))
}

/// Returns the partition that the retry of a balanced send must keep, because an earlier attempt
/// may be stored there or later sends wait for it.
fn earlier_partition(step: &Step<'_>, info: &RequestInfo) -> Option<u32> {
    let send_order = &step.sessions.get(info.connection)?.send_order;
    let group = send_order.group_of(info.header.request().0)?;
    let may_move = info.was_never_accepted() && refuses_sends(step, group);
    Some(group.unpack().filter(|_| !may_move)?.partition)
}
