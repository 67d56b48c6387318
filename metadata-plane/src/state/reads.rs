//! Builds the replies to metadata reads from the locally applied state.
//!
//! Each function answers one read command. It checks the user's permission, but reports a missing
//! target as absent to every user. The host supplies the counters of its partitions, such as sizes
//! and message counts, through [`Statistics`] (protocol specification, chapter 05, sections 8.2 and
//! 11).
//!
//! A *header* here is the record of a stream, topic, user or consumer group without its children.

use biplane_wire::request::{ConsumerGroupRequest, DescribeOptions, OptionScope, TopicRequest};
use biplane_wire::response::{OptionSpec, PersonalAccessTokenRecord, SyncReply};
use biplane_wire::{
    Bytes32, ClientId, Codec, Counted, ErrorCode, GroupId, Identifier, Name, Text32,
};

use super::permissions::{Action, Rules};
use super::streams::{Stream, Topic};
use super::{MetadataState, replies};
use crate::options::{Durability, describe_topic_options_with};

pub use super::replies::Counters;

/// The source of the counters of this node's partitions.
pub trait Statistics {
    /// Returns the counters of one partition, or zeros if it is not open on this node.
    fn partition(&self, group: GroupId) -> Counters;
}

/// No counters: every partition reads as empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoStatistics;

impl Statistics for NoStatistics {
    fn partition(&self, _group: GroupId) -> Counters {
        Counters::default()
    }
}

fn partition_counters(
    statistics: &dyn Statistics,
    stream: u32,
    topic: u32,
    partition: u32,
) -> Counters {
    GroupId::partition(stream, topic, partition)
        .map_or_else(Counters::default, |group| statistics.partition(group))
}

fn topic_counters(statistics: &dyn Statistics, stream: u32, topic: &Topic) -> Counters {
    let mut sum = Counters::default();
    for partition in &topic.partitions {
        let counters = partition_counters(statistics, stream, topic.id, partition.id);
        sum.add(counters);
    }
    sum
}

fn stream_counters(statistics: &dyn Statistics, stream: &Stream) -> Counters {
    let mut sum = Counters::default();
    for topic in stream.topics().values() {
        let counters = topic_counters(statistics, stream.id, topic);
        sum.add(counters);
    }
    sum
}

impl MetadataState {
    fn rules_of(&self, user_id: u32) -> Result<Rules<'_>, ErrorCode> {
        let granted = self.users.permissions(user_id);
        granted.map(Rules).ok_or(ErrorCode::Unauthorized)
    }

    /// Answers GetStream (200) with the stream's header and its topics' headers, or with an empty
    /// body if the stream is missing. Lists and counts only the topics that the user may look up.
    ///
    /// # Errors
    ///
    /// `Unauthorized`.
    pub fn read_stream(
        &self,
        user_id: u32,
        stream: &Identifier<'_>,
        statistics: &dyn Statistics,
    ) -> Result<Vec<u8>, ErrorCode> {
        let mut out = Vec::new();
        let Some(stream) = self.streams.stream(stream) else {
            return Ok(out);
        };
        let rules = self.rules_of(user_id)?;
        let topics = || stream.topics().values();
        if !rules.looks_up_stream(stream.id, topics().map(|topic| topic.id)) {
            return Err(ErrorCode::Unauthorized);
        }
        let shown: Vec<(&Topic, Counters)> = topics()
            .filter(|topic| rules.looks_up_topic(stream.id, topic.id))
            .map(|topic| (topic, topic_counters(statistics, stream.id, topic)))
            .collect();
        let mut sum = Counters::default();
        for (_, counters) in &shown {
            sum.add(*counters);
        }
        replies::put_stream(&mut out, stream, shown.len(), sum);
        for (topic, counters) in shown {
            replies::put_topic(&mut out, topic, counters);
        }
        Ok(out)
    }

    /// Answers GetStreams (201) with all stream headers, without a count.
    ///
    /// # Errors
    ///
    /// `Unauthorized`.
    pub fn read_streams(
        &self,
        user_id: u32,
        statistics: &dyn Statistics,
    ) -> Result<Vec<u8>, ErrorCode> {
        self.authorize(user_id, Action::ListStreams)?;
        let mut out = Vec::new();
        for stream in self.streams.by_id().values() {
            let counters = stream_counters(statistics, stream);
            replies::put_stream(&mut out, stream, stream.topics().len(), counters);
        }
        Ok(out)
    }

    /// Answers GetTopic (300) with the topic's header and partitions, or with an empty body if the
    /// stream or topic is missing.
    ///
    /// # Errors
    ///
    /// `Unauthorized`.
    pub fn read_topic_details(
        &self,
        user_id: u32,
        target: &TopicRequest<'_>,
        statistics: &dyn Statistics,
    ) -> Result<Vec<u8>, ErrorCode> {
        let mut out = Vec::new();
        let Ok((stream, topic)) = self.streams.topic(&target.stream, &target.topic) else {
            return Ok(out);
        };
        if !self.rules_of(user_id)?.looks_up_topic(stream.id, topic.id) {
            return Err(ErrorCode::Unauthorized);
        }
        replies::put_topic(
            &mut out,
            topic,
            topic_counters(statistics, stream.id, topic),
        );
        for partition in &topic.partitions {
            let counters = partition_counters(statistics, stream.id, topic.id, partition.id);
            replies::put_partition(&mut out, partition, counters);
        }
        Ok(out)
    }

    /// Answers GetTopics (301) with a count and the topic headers. The count is 0 if the stream is
    /// missing.
    ///
    /// # Errors
    ///
    /// `Unauthorized`.
    pub fn read_topics(
        &self,
        user_id: u32,
        stream: &Identifier<'_>,
        statistics: &dyn Statistics,
    ) -> Result<Vec<u8>, ErrorCode> {
        let Some(stream) = self.streams.stream(stream) else {
            return Ok(0_u32.to_le_bytes().to_vec());
        };
        self.authorize(user_id, Action::ListTopics(stream.id))?;
        let count = u32::try_from(stream.topics().len()).unwrap_or(u32::MAX);
        let mut out = count.to_le_bytes().to_vec();
        for topic in stream.topics().values() {
            let counters = topic_counters(statistics, stream.id, topic);
            replies::put_topic(&mut out, topic, counters);
        }
        Ok(out)
    }

    /// Answers GetUser (31) with the user and its permissions, or with an empty body if the user is
    /// missing. Users may always read their own record.
    ///
    /// # Errors
    ///
    /// `Unauthorized`.
    pub fn read_user(&self, user_id: u32, user: &Identifier<'_>) -> Result<Vec<u8>, ErrorCode> {
        let mut out = Vec::new();
        let Some(user) = self.users.user(user) else {
            return Ok(out);
        };
        if user.id != user_id {
            self.authorize(user_id, Action::ReadUsers)?;
        }
        replies::put_user_details(&mut out, user);
        Ok(out)
    }

    /// Answers GetUsers (32) with all user headers, without a count.
    ///
    /// # Errors
    ///
    /// `Unauthorized`.
    pub fn read_users(&self, user_id: u32) -> Result<Vec<u8>, ErrorCode> {
        self.authorize(user_id, Action::ReadUsers)?;
        let mut out = Vec::new();
        for user in self.users.by_id().values() {
            replies::put_user(&mut out, user);
        }
        Ok(out)
    }

    /// Answers GetPersonalAccessTokens (41) with the name and expiry of each of the user's access
    /// tokens. An expiry of 0 means never.
    pub fn read_tokens(&self, user_id: u32) -> Vec<u8> {
        let mut out = Vec::new();
        for (name, token) in self.users.tokens_of(user_id) {
            let name = Name::new(name).expect("names of the state have 1 to 255 bytes");
            PersonalAccessTokenRecord {
                name,
                expiry_at: token.expiry.unwrap_or(0),
            }
            .write(&mut out);
        }
        out
    }

    /// Answers GetConsumerGroup (600) with the group and its members, or with an empty body if the
    /// group is missing.
    ///
    /// # Errors
    ///
    /// `StreamIdNotFound`, `TopicIdNotFound` or `Unauthorized`.
    pub fn read_group(
        &self,
        user_id: u32,
        target: &ConsumerGroupRequest<'_>,
    ) -> Result<Vec<u8>, ErrorCode> {
        let (stream, topic) = self.streams.topic(&target.stream, &target.topic)?;
        self.authorize(user_id, Action::ReadTopic(stream.id, topic.id))?;
        let mut out = Vec::new();
        if let Some(group) = topic.group(&target.group) {
            replies::put_group_details(&mut out, topic, group);
        }
        Ok(out)
    }

    /// Answers GetConsumerGroups (601) with all group headers of a topic, without a count.
    ///
    /// # Errors
    ///
    /// `StreamIdNotFound`, `TopicIdNotFound` or `Unauthorized`.
    pub fn read_groups(
        &self,
        user_id: u32,
        target: &TopicRequest<'_>,
    ) -> Result<Vec<u8>, ErrorCode> {
        let (stream, topic) = self.streams.topic(&target.stream, &target.topic)?;
        self.authorize(user_id, Action::ReadTopic(stream.id, topic.id))?;
        let mut out = Vec::new();
        for group in topic.groups().values() {
            replies::put_group(&mut out, topic, group);
        }
        Ok(out)
    }

    /// Answers SyncConsumerGroup (606) with the group's generation, which counts changes of its
    /// assignment, and the partitions that the client may poll. The body is empty if the client is
    /// not a member, or the group is missing. Needs no permission.
    pub fn sync_group(&self, client: ClientId, target: &ConsumerGroupRequest<'_>) -> Vec<u8> {
        let member = self
            .streams
            .topic(&target.stream, &target.topic)
            .ok()
            .and_then(|(_, topic)| {
                let group = topic.group(&target.group)?;
                group
                    .member_of(client)
                    .map(|(_, member)| (group.generation, member))
            });
        member.map_or_else(Vec::new, |(generation, member)| {
            SyncReply {
                generation,
                partitions: member.pollable().collect(),
            }
            .encode()
        })
    }

    /// Answers DescribeOptions (13) with the options of a *scope*, which is a kind of resource: 1
    /// topic, 2 stream, 3 user.
    ///
    /// # Errors
    ///
    /// `InvalidCommand` for another scope or an empty body.
    pub fn describe_options(&self, body: &[u8]) -> Result<Vec<u8>, ErrorCode> {
        self.describe_options_with(Durability::Persisted, body)
    }

    /// Like [`Self::describe_options`], for a host whose new topics have `default_durability`.
    ///
    /// # Errors
    ///
    /// As [`Self::describe_options`].
    pub fn describe_options_with(
        &self,
        default_durability: Durability,
        body: &[u8],
    ) -> Result<Vec<u8>, ErrorCode> {
        let request = DescribeOptions::decode(body).map_err(|_| ErrorCode::InvalidCommand)?;
        let descriptions = match request.scope {
            OptionScope::Topic => describe_topic_options_with(default_durability),
            OptionScope::Stream | OptionScope::User => Vec::new(),
        };
        let specs = descriptions.iter().map(|entry| OptionSpec {
            key: Name::new(entry.key).expect("keys of the catalogue are names"),
            kind: entry.kind.0,
            default: Bytes32(&entry.default),
            description: Text32(entry.description),
        });
        Ok(Counted(specs.collect()).encode())
    }
}
