//! Reads of replicated state (chapter 07 sections 7 and 8): any node answers from what it has
//! applied, after it has caught up with what the client has already seen.

use std::collections::BTreeMap;

use biplane_metadata_plane::state::reads::{Counters, Statistics};
use biplane_metadata_plane::state::streams::{Stream, Topic};
use biplane_partition_plane::PartitionStats;
use biplane_wire::request::{ConsumerGroupRequest, StreamRequest, TopicRequest, UserRequest};
use biplane_wire::{ClientCode, Codec as _, ErrorCode, GroupId};

use super::context::Clients;
use super::session::{Bound, Protocol, Request};
use super::system;
use crate::core::shard::{Answer, Question};

/// Counters as this node's partitions have them.
struct Local<'a>(&'a BTreeMap<GroupId, PartitionStats>);

impl Statistics for Local<'_> {
    fn partition(&self, group: GroupId) -> Counters {
        self.0
            .get(&group)
            .map_or_else(Counters::default, |stats| Counters {
                size_bytes: stats.size_bytes,
                messages: stats.messages_count,
                segments: stats.segments_count,
                current_offset: stats.current_offset,
            })
    }
}

fn groups_of<'a>(stream: &'a Stream, topic: &'a Topic) -> impl Iterator<Item = GroupId> + 'a {
    (topic.partitions.iter()).filter_map(|it| GroupId::partition(stream.id, topic.id, it.id))
}

impl Clients<'_> {
    /// Every non-replicated command but polls, offsets and routing.
    pub(super) fn read(
        &mut self,
        request: Request,
        code: ClientCode,
        bound: Bound,
    ) -> Result<(), ErrorCode> {
        use ClientCode::{DescribeOptions, GetClusterMetadata, GetSnapshot, GetStats};
        let reads_state = !matches!(code, GetClusterMetadata | DescribeOptions | GetSnapshot);
        let is_v12 = request.origin.protocol == Protocol::V12;
        if is_v12 && code == GetSnapshot {
            system::may_manage_servers(self.metadata, bound.user)?;
        }
        if reads_state && self.metadata.commit_min() < self.watermark(&request.origin) {
            self.hold(request);
        } else if request.job.is_none() && matches!(code, GetStats | GetSnapshot) {
            let job = self.host_job(code, request.frame.body(), bound.user.id)?;
            self.run_job(request, job);
        } else if request.answer.is_none()
            && let Some(groups) = self.counted_groups(code, request.frame.body())
        {
            self.ask_shard(request, Question::Stats(groups));
        } else {
            let (origin, frame) = (request.origin, request.frame.clone());
            let mut body = self.read_body(request, code, bound)?;
            if is_v12 {
                body = self
                    .new_records(code, frame.body(), body)
                    .or(Err(ErrorCode::Error))?;
            }
            self.succeed(&origin, &body);
        }
        Ok(())
    }

    /// The partitions whose counters the reply shows.
    fn counted_groups(&self, code: ClientCode, body: &[u8]) -> Option<Vec<GroupId>> {
        let streams = self.metadata.state().streams();
        let counted: Vec<&Stream> = match code {
            ClientCode::GetTopic => {
                let target = TopicRequest::decode(body).ok()?;
                let (stream, topic) = streams.topic(&target.stream, &target.topic).ok()?;
                return Some(groups_of(stream, topic).collect());
            }
            ClientCode::GetStream | ClientCode::GetTopics => {
                vec![streams.stream(&StreamRequest::decode(body).ok()?.stream)?]
            }
            ClientCode::GetStreams | ClientCode::GetStats => streams.by_id().values().collect(),
            _ => return None,
        };
        let of_stream = |stream| {
            Stream::topics(stream)
                .values()
                .map(move |topic| (stream, topic))
        };
        let topics = counted.into_iter().flat_map(of_stream);
        Some(
            topics
                .flat_map(|(stream, topic)| groups_of(stream, topic))
                .collect(),
        )
    }

    fn read_body(
        &mut self,
        request: Request,
        code: ClientCode,
        bound: Bound,
    ) -> Result<Vec<u8>, ErrorCode> {
        let (state, user) = (self.metadata.state(), bound.user.id);
        let stats = match request.answer {
            Some(Answer::Stats(stats)) => stats,
            _ => BTreeMap::new(),
        };
        let (local, body) = (Local(&stats), request.frame.body());
        let malformed = |_| ErrorCode::InvalidCommand;
        match code {
            ClientCode::GetClusterMetadata => Ok(self.cluster_metadata(&request.origin)),
            ClientCode::GetStats => self.stats(request.job, stats.values().copied()),
            ClientCode::GetSnapshot => system::archive(request.job),
            ClientCode::GetMe => Ok(self.client_details(request.origin.connection)),
            ClientCode::GetClient => self.read_client(body, user),
            ClientCode::GetClients => self.read_clients(user),
            ClientCode::DescribeOptions => state.describe_options(body),
            ClientCode::GetUser => {
                let target = UserRequest::decode(body).map_err(malformed)?;
                state.read_user(user, &target.user)
            }
            ClientCode::GetUsers => state.read_users(user),
            ClientCode::GetPersonalAccessTokens => Ok(state.read_tokens(user)),
            ClientCode::GetStream => {
                let target = StreamRequest::decode(body).map_err(malformed)?;
                state.read_stream(user, &target.stream, &local)
            }
            ClientCode::GetStreams => state.read_streams(user, &local),
            ClientCode::GetTopic => {
                let target = TopicRequest::decode(body).map_err(malformed)?;
                state.read_topic_details(user, &target, &local)
            }
            ClientCode::GetTopics => {
                let target = StreamRequest::decode(body).map_err(malformed)?;
                state.read_topics(user, &target.stream, &local)
            }
            ClientCode::GetConsumerGroup => {
                let target = ConsumerGroupRequest::decode(body).map_err(malformed)?;
                state.read_group(user, &target)
            }
            ClientCode::GetConsumerGroups => {
                let target = TopicRequest::decode(body).map_err(malformed)?;
                state.read_groups(user, &target)
            }
            ClientCode::SyncConsumerGroup => {
                let target = ConsumerGroupRequest::decode(body).map_err(malformed)?;
                Ok(self.sync_group(bound.client, &target))
            }
            _ => Err(ErrorCode::InvalidCommand),
        }
    }
}
