//! Delays the reply to a purge until each partition has committed its purge marker, the op in its
//! own log at which the purge takes effect.
//!
//! The metadata group commits the purge, and a partition's primary may learn of it later. A send
//! that the primary admits before then precedes the marker and is purged. With an early reply, a
//! client could lose messages that it sent after the purge had succeeded.

use biplane_metadata_plane::state::streams::Streams;
use biplane_wire::request::{StreamRequest, TopicRequest};
use biplane_wire::{Codec as _, ErrorCode, GroupId, Message, Operation, RequestHeader, Typed};

use super::resolve::{partitions_of_stream, partitions_of_topic};
use super::session::{Request, RequestInfo};
use super::step::Step;
use crate::shard::{Answer, Question};

/// Returns the partitions that a purge names, or `None` once their stream or topic is gone.
fn partitions_of(purge: &Typed<RequestHeader>, streams: &Streams) -> Option<Vec<GroupId>> {
    if purge.header().operation() == Operation::PurgeTopic {
        let named = TopicRequest::decode(purge.body()).ok()?;
        let (stream, topic) = streams.topic(&named.stream, &named.topic).ok()?;
        return Some(partitions_of_topic(stream.id, topic).collect());
    }
    let stream = streams.stream(&StreamRequest::decode(purge.body()).ok()?.stream)?;
    Some(partitions_of_stream(stream).collect())
}

pub(super) fn on_purge_committed(
    step: &mut Step<'_>,
    info: &RequestInfo,
    frame: Typed<RequestHeader>,
    reply: Message,
) {
    // A single node has applied the purge by now.
    if step.policy.identity.replica_count() == 1 || biplane_vsr::mutated!(PurgeAnsweredEarly) {
        return step.pass_on(info, reply, true);
    }
    // The request is queued, so that the shards get the purge before they are asked about it.
    step.sessions.queue_until_metadata(Request {
        info: *info,
        // The limit is the same as for a read that waits for the metadata to catch up.
        deadline: Some(step.tick + step.policy.catch_up_ticks),
        withheld_reply: Some(Box::new(reply)),
        ..Request::new(info.connection, frame)
    });
}

/// Asks the shards whether all markers have committed, and replies or waits for the next check.
pub(super) fn await_markers(step: &mut Step<'_>, mut request: Request) {
    let info = request.info;

    match request.shard_answer.take() {
        None => {
            let groups = partitions_of(&request.frame, step.metadata.state().streams());
            step.ask_shard(
                request,
                Question::PurgeCommitted(groups.unwrap_or_default()),
            );
        }
        Some(Answer::PurgeCommitted(true)) => {
            let reply = request
                .withheld_reply
                .expect("only such a request comes here");
            step.pass_on(&info, *reply, true);
        }
        // The client will retry. The client table has the cached reply for that retry, which is
        // then withheld here again.
        Some(_) if request.is_past_deadline(step.tick) => step.reject(
            &info,
            info.header.operation(),
            ErrorCode::TransientNotCommitted,
        ),
        Some(_) => step.sessions.queue_until_metadata(request),
    }
}
