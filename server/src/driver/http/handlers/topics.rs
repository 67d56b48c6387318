//! Topics, their partitions and segments, and consumer groups.

use std::sync::Arc;

use biplane_wire::request::{
    ClientRequest, CreateConsumerGroup, CreateTopic, DeleteSegments, OptionScope,
    PartitionsRequest, TopicRequest, UpdateTopic,
};
use biplane_wire::response::{
    ConsumerGroupDetails, ConsumerGroupRecord, TopicDetails, TopicRecord,
};
use biplane_wire::v12::Resource;
use biplane_wire::{Counted, ErrorCode, Identifier};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::options::{
    COMPRESSION, EXPIRY, OptionValue, OptionValues, Purpose, SIZE_LIMIT, values_of,
};
use super::patch::old_update;
use super::{Served, decode, decode_present, name, options};
use crate::driver::http::Web;
use crate::driver::http::answer::Answer;
use crate::driver::http::call::{Call, Caller};
use crate::driver::http::shapes::{GroupJson, TopicJson};

/// Partitions that one request may create or delete.
const PARTITIONS_MAX: u32 = 1000;

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum CompressionBody {
    None,
    Gzip,
}

#[derive(Deserialize)]
struct CreateTopicBody {
    name: String,
    partitions_count: u32,
    compression_algorithm: Option<CompressionBody>,
    #[serde(default, deserialize_with = "expiry")]
    message_expiry: Option<OptionValue>,
    #[serde(default, deserialize_with = "size_limit")]
    max_topic_size: Option<OptionValue>,
    #[serde(default)]
    options: OptionValues,
}

#[derive(Deserialize)]
struct UpdateTopicBody {
    name: String,
    #[serde(default)]
    compression_algorithm: Option<CompressionBody>,
    #[serde(default)]
    message_expiry: Option<u64>,
    #[serde(default)]
    max_topic_size: Option<u64>,
    #[serde(default)]
    options: OptionValues,
}

#[derive(Deserialize)]
struct PartitionsBody {
    partitions_count: u32,
}

#[derive(Deserialize)]
struct GroupBody {
    name: String,
}

fn partitions_count(count: u32) -> Result<u32, Answer> {
    let possible = (1..=PARTITIONS_MAX).contains(&count);
    let too_many = || Answer::error(ErrorCode::TooManyPartitions);
    possible.then_some(count).ok_or_else(too_many)
}

fn required<T: std::str::FromStr>(call: &Call, key: &str) -> Result<T, Answer> {
    let value = call.head.query_parsed(key)?;
    value.ok_or_else(|| {
        let text = format!("Failed to deserialize query string: {key} is missing");
        Answer::text(400, &text)
    })
}

fn expiry<'de, D: Deserializer<'de>>(member: D) -> Result<Option<OptionValue>, D::Error> {
    dedicated(EXPIRY, member)
}

fn size_limit<'de, D: Deserializer<'de>>(member: D) -> Result<Option<OptionValue>, D::Error> {
    dedicated(SIZE_LIMIT, member)
}

/// A dedicated field takes all that its option takes, like `7d`.
fn dedicated<'de, D: Deserializer<'de>>(
    key: &str,
    member: D,
) -> Result<Option<OptionValue>, D::Error> {
    match Option::<OptionValue>::deserialize(member) {
        Ok(value) if value.as_ref().is_none_or(|value| value.suits(key)) => Ok(value),
        _ => Err(D::Error::custom(format!("expected {}", values_of(key)))),
    }
}

/// A dedicated field wins over an option of the same key.
fn topic_options(
    compression: Option<CompressionBody>,
    [expiry, size_limit]: [Option<OptionValue>; 2],
    mut options: OptionValues,
) -> OptionValues {
    let compression = compression.map(|compression| match compression {
        CompressionBody::None => OptionValue::Text("none".to_owned()),
        CompressionBody::Gzip => OptionValue::Text("gzip".to_owned()),
    });
    for (key, value) in [
        (COMPRESSION, compression),
        (EXPIRY, expiry),
        (SIZE_LIMIT, size_limit),
    ] {
        options.0.extend(value.map(|value| (key.to_owned(), value)));
    }
    options
}

impl Web {
    pub(super) async fn topics(&self, call: &Call, caller: &Caller) -> Served {
        let request = ClientRequest::GetTopics(call.stream()?);
        let payload = self.read(call, caller, &request).await?;
        let Counted(mut topics): Counted<TopicRecord<'_>> = decode(&payload)?;
        topics.sort_by_key(|topic| topic.id);
        let nodes = self.identity.replica_count();
        let topics: Vec<_> = topics
            .into_iter()
            .map(|topic| TopicJson::new(topic, nodes))
            .collect();
        Ok(Answer::json(&topics))
    }

    pub(super) async fn topic(&self, call: &Call, caller: &Caller) -> Served {
        let request = ClientRequest::GetTopic(call.topic()?);
        let payload = self.read(call, caller, &request).await?;
        let topic: TopicDetails<'_> = decode_present(&payload)?;
        self.topic_details(call, topic).await
    }

    /// For a partition write, after its context was looked up: if the topic is still the one that
    /// the request means, that context is its own, and no successor takes the write.
    pub(super) async fn check_incarnation(
        &self,
        call: &Call,
        caller: &Caller,
    ) -> Result<(), Answer> {
        let Some(created_at) = call.head.created_at()? else {
            return Ok(());
        };
        let request = ClientRequest::GetTopic(call.topic()?);
        let payload = self.read(call, caller, &request).await?;
        if decode_present::<TopicDetails<'_>>(&payload)?
            .topic
            .created_at
            == created_at
        {
            Ok(())
        } else {
            Err(Answer::error(ErrorCode::TopicIdNotFound))
        }
    }

    async fn topic_details(&self, call: &Call, details: TopicDetails<'_>) -> Served {
        let (stream, topic) = (call.identifier(0)?, Identifier::Numeric(details.topic.id));
        let contexts = self.contexts(TopicRequest { stream, topic }, None).await;
        Ok(Answer::json(&TopicJson::detailed(
            details,
            &contexts,
            self.identity.replica_count(),
        )))
    }

    pub(super) async fn create_topic(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let stream = call.identifier(0)?;
        let body: CreateTopicBody = call.json()?;
        if body.partitions_count > PARTITIONS_MAX {
            return Err(Answer::error(ErrorCode::TooManyPartitions));
        }
        // Here `none` and 0 say nothing.
        let gzip = body
            .compression_algorithm
            .filter(|it| matches!(it, CompressionBody::Gzip));
        let sizes = [body.message_expiry, body.max_topic_size]
            .map(|size| size.filter(|size| !matches!(size, OptionValue::Number(0))));
        let mut given = topic_options(gzip, sizes, body.options);
        given.adopt_misplaced(call)?;
        let block = given.block()?;
        let request = ClientRequest::CreateTopic(CreateTopic {
            stream,
            partitions: body.partitions_count,
            name: name(&body.name, ErrorCode::InvalidTopicName)?,
            options: options(&block)?,
        });
        let explain = |refusal| given.explain(OptionScope::Topic, Purpose::Creation, refusal);
        let payload = self.write(call, caller, &request).await.map_err(explain)?;
        let topic: TopicDetails<'_> = decode(&payload)?;
        self.topic_details(call, topic).await
    }

    pub(super) async fn update_topic(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let (stream, topic) = (call.identifier(0)?, call.identifier(1)?);
        let Some(body) = old_update::<UpdateTopicBody>(call)? else {
            return self
                .patch(call, caller, Resource::Topic(stream, topic))
                .await;
        };
        let sizes = [body.message_expiry, body.max_topic_size];
        let sizes = sizes.map(|size| size.map(OptionValue::Number));
        let given = topic_options(body.compression_algorithm, sizes, body.options);
        let block = given.block()?;
        let request = ClientRequest::UpdateTopic(UpdateTopic {
            stream,
            topic,
            name: name(&body.name, ErrorCode::InvalidTopicName)?,
            options: options(&block)?,
        });
        let explain = |refusal| given.explain(OptionScope::Topic, Purpose::Update, refusal);
        self.commit(call, caller, request).await.map_err(explain)
    }

    pub(super) async fn create_partitions(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
    ) -> Served {
        let (stream, topic) = (call.identifier(0)?, call.identifier(1)?);
        let body: PartitionsBody = call.json()?;
        let request = ClientRequest::CreatePartitions(PartitionsRequest {
            stream,
            topic,
            count: partitions_count(body.partitions_count)?,
        });
        self.write(call, caller, &request).await?;
        Ok(Answer::empty(200))
    }

    pub(super) async fn delete_partitions(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
    ) -> Served {
        let (stream, topic) = (call.identifier(0)?, call.identifier(1)?);
        let count = partitions_count(required(call, "partitions_count")?)?;
        let request = ClientRequest::DeletePartitions(PartitionsRequest {
            stream,
            topic,
            count,
        });
        self.commit(call, caller, request).await
    }

    pub(super) async fn delete_segments(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let (stream, topic) = (call.identifier(0)?, call.identifier(1)?);
        let partition = call.number(2)?;
        let count = required(call, "segments_count")?;
        let request = ClientRequest::DeleteSegments(DeleteSegments {
            stream,
            topic,
            partition,
            count,
        });
        self.commit(call, caller, request).await
    }

    pub(super) async fn groups(&self, call: &Call, caller: &Caller) -> Served {
        let request = ClientRequest::GetConsumerGroups(call.topic()?);
        let payload = self.read(call, caller, &request).await?;
        let mut groups: Vec<ConsumerGroupRecord<'_>> = decode(&payload)?;
        groups.sort_by_key(|group| group.id);
        let groups: Vec<_> = groups.into_iter().map(GroupJson::from).collect();
        Ok(Answer::json(&groups))
    }

    pub(super) async fn group(&self, call: &Call, caller: &Caller) -> Served {
        let request = ClientRequest::GetConsumerGroup(call.group()?);
        let payload = self.read(call, caller, &request).await?;
        let group: ConsumerGroupDetails<'_> = decode_present(&payload)?;
        Ok(Answer::json(&GroupJson::from(group)))
    }

    pub(super) async fn create_group(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let (stream, topic) = (call.identifier(0)?, call.identifier(1)?);
        let body: GroupBody = call.json()?;
        let request = ClientRequest::CreateConsumerGroup(CreateConsumerGroup {
            stream,
            topic,
            name: name(&body.name, ErrorCode::InvalidConsumerGroupName)?,
        });
        let payload = self.write(call, caller, &request).await?;
        let group: ConsumerGroupDetails<'_> = decode(&payload)?;
        Ok(Answer::json(&GroupJson::from(group)))
    }
}
