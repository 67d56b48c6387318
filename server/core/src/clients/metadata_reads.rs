//! Answers requests that read metadata or statistics, such as `GetTopic` (spec chapter 07 sections
//! 7 and 8). Any node answers from the state that it has applied. It first catches up with what the
//! connection has already seen, so that a client reads its own writes.

use std::collections::BTreeMap;

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::state::reads::{Counters, Statistics};
use biplane_partition_plane::PartitionStats;
use biplane_wire::request::{ConsumerGroupRequest, StreamRequest, TopicRequest, UserRequest};
use biplane_wire::{ClientCode, Codec as _, ErrorCode, GroupId, Operation};

use super::groups::ConsumerGroups;
use super::resolve::{partitions_of_stream, partitions_of_topic};
use super::session::{Bound, Protocol, Request};
use super::step::{Served, Step};
use super::{audit_events, on_behalf, system, v12_records};
use crate::audit::AuditResult;
use crate::shard::{Answer, Question};

/// The counters of this node's own partition replicas.
struct LocalStatistics<'a>(&'a BTreeMap<GroupId, PartitionStats>);

impl Statistics for LocalStatistics<'_> {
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

/// Handles every command that needs no op, except polls, reads of consumer offsets, and lookups of
/// a partition's primary. A request that needs a job or partition counters is suspended, and comes
/// back here with the result.
pub(super) fn read(
    step: &mut Step<'_>,
    groups: &mut ConsumerGroups,
    request: Request,
    code: ClientCode,
    bound: Bound,
) -> Served {
    use ClientCode::{DescribeOptions, GetClusterMetadata, GetSnapshot, GetStats};
    let reads_state = !matches!(code, GetClusterMetadata | DescribeOptions | GetSnapshot);
    let is_v12 = request.info.protocol == Protocol::V12;
    if is_v12 && code == GetSnapshot {
        system::may_manage_servers(step.metadata, bound.user)?;
    }
    if reads_state && step.metadata.commit_min() < step.sessions.watermark(request.info.connection)
    {
        step.queue_until_metadata(request);
    } else if request.job_result.is_none() && matches!(code, GetStats | GetSnapshot) {
        let job = system::host_job(step.metadata, code, request.frame.body(), bound.user.id)?;
        step.run_job(request, job);
    } else if request.shard_answer.is_none()
        && let Some(groups) = counted_groups(step.metadata, code, request.frame.body())
    {
        step.ask_shard(request, Question::Stats(groups));
    } else {
        let info = request.info;
        let frame = request.frame.clone();
        let mut body = read_body(step, groups, request, code, bound)?;
        if is_v12 {
            // The body is built in the 0.11 format, and converted here.
            body =
                v12_records::convert_records(step.metadata, step.policy, code, frame.body(), body)
                    .or(Err(ErrorCode::Error))?;
        }
        if code == GetSnapshot {
            audit_events::record(step, &info, "get_snapshot", AuditResult::Done);
        }
        step.succeed(&info, &body);
    }
    Ok(())
}

/// Returns the partitions whose counters the reply shows.
fn counted_groups(metadata: &MetadataPlane, code: ClientCode, body: &[u8]) -> Option<Vec<GroupId>> {
    let streams = metadata.state().streams();
    Some(match code {
        ClientCode::GetTopic => {
            let target = TopicRequest::decode(body).ok()?;
            let (stream, topic) = streams.topic(&target.stream, &target.topic).ok()?;
            partitions_of_topic(stream.id, topic).collect()
        }
        ClientCode::GetStream | ClientCode::GetTopics => {
            partitions_of_stream(streams.stream(&StreamRequest::decode(body).ok()?.stream)?)
                .collect()
        }
        ClientCode::GetStreams | ClientCode::GetStats => streams
            .by_id()
            .values()
            .flat_map(partitions_of_stream)
            .collect(),
        _ => return None,
    })
}

fn read_body(
    step: &mut Step<'_>,
    groups: &mut ConsumerGroups,
    request: Request,
    code: ClientCode,
    bound: Bound,
) -> Result<Vec<u8>, ErrorCode> {
    let state = step.metadata.state();
    let user = bound.user.id;
    let stats = match request.shard_answer {
        Some(Answer::Stats(stats)) => stats,
        _ => BTreeMap::new(),
    };
    let local = LocalStatistics(&stats);
    let body = request.frame.body();
    let malformed = |_| ErrorCode::InvalidCommand;
    match code {
        ClientCode::GetClusterMetadata => Ok(system::cluster_metadata(step, &request.info)),
        ClientCode::GetStats => system::stats(step, request.job_result, stats.values().copied()),
        ClientCode::GetSnapshot => system::archive(request.job_result),
        ClientCode::GetMe => Ok(system::client_details(step, request.info.connection)),
        ClientCode::GetClient => system::read_client(step, body, user),
        ClientCode::GetClients => system::read_clients(step, user),
        ClientCode::DescribeOptions => {
            state.describe_options_with(step.metadata.default_durability(), body)
        }
        ClientCode::GetUser => {
            let target = UserRequest::decode(body).map_err(malformed)?;
            state.read_user(user, &target.user)
        }
        ClientCode::GetUsers => state.read_users(user),
        ClientCode::GetPersonalAccessTokens => {
            // An administrator may list the tokens of another user.
            let owner = match on_behalf::target_user(&request.info, body) {
                Some(target_user) => {
                    on_behalf::authorize(state, user, Operation::NonReplicated, target_user)?
                }
                None => user,
            };
            Ok(state.read_tokens(owner))
        }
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
            Ok(groups.sync_group(step, bound.client, &target))
        }
        _ => Err(ErrorCode::InvalidCommand),
    }
}
