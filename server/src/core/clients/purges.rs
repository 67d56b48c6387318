//! The reply to a purge waits until each partition has committed its marker.
//!
//! Metadata commits the purge, and a partition's primary may learn of it later. A send that it
//! takes before then stands below the marker, and is purged.

use biplane_metadata_plane::state::streams::{Streams, Topic};
use biplane_wire::request::{StreamRequest, TopicRequest};
use biplane_wire::{Codec as _, ErrorCode, GroupId, Message, Operation, RequestHeader, Typed};

use super::context::{Clients, Gate};
use super::session::{Origin, Request};
use crate::core::shard::{Answer, Question};

/// The partitions that a purge names; `None` once their stream or topic is gone.
fn partitions_of(purge: &Typed<RequestHeader>, streams: &Streams) -> Option<Vec<GroupId>> {
    let groups = |stream: u32, topic: &Topic| {
        let topic_id = topic.id;
        let partitions = topic.partition_ids().into_iter();
        partitions.filter_map(move |partition| GroupId::partition(stream, topic_id, partition))
    };
    if purge.header().operation() == Operation::PurgeTopic {
        let named = TopicRequest::decode(purge.body()).ok()?;
        let (stream, topic) = streams.topic(&named.stream, &named.topic).ok()?;
        return Some(groups(stream.id, topic).collect());
    }
    let stream = streams.stream(&StreamRequest::decode(purge.body()).ok()?.stream)?;
    let topics = stream.topics().values();
    Some(topics.flat_map(|topic| groups(stream.id, topic)).collect())
}

impl Clients<'_> {
    pub(super) fn on_purge_committed(
        &mut self,
        origin: &Origin,
        frame: Typed<RequestHeader>,
        reply: Message,
    ) {
        // A single node has applied the purge by now, and an older primary may write no marker.
        if self.policy.identity.replica_count() == 1
            || biplane_vsr::mutated!(PurgeAnsweredEarly)
            || matches!(self.purge_markers, Gate::ClosedBy(_))
        {
            return self.pass_on(origin, reply, true);
        }
        // Held, so that the shards get the purge before the question.
        self.sessions.hold(Request {
            origin: *origin,
            deadline: Some(self.tick + self.policy.catch_up_ticks),
            withheld: Some(Box::new(reply)),
            ..Request::new(origin.connection, frame)
        });
    }

    pub(super) fn await_markers(&mut self, mut request: Request) {
        let origin = request.origin;
        let is_late = request
            .deadline
            .is_some_and(|deadline| self.tick >= deadline);
        match request.answer.take() {
            None => {
                let groups = partitions_of(&request.frame, self.metadata.state().streams());
                self.ask_shard(request, Question::Purged(groups.unwrap_or_default()));
            }
            Some(Answer::Purged(true)) => {
                let reply = request.withheld.expect("only such a request comes here");
                self.pass_on(&origin, *reply, true);
            }
            // The client table answers a replay, which then waits here again.
            Some(_) if is_late => self.reject(
                &origin,
                origin.header.operation(),
                ErrorCode::TransientNotCommitted,
            ),
            Some(_) => self.sessions.hold(request),
        }
    }
}
