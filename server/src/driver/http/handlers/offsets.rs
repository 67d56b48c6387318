//! Stored positions of consumers.

use std::sync::Arc;
use std::time::Duration;

use biplane_metadata_plane::Freshness;
use biplane_wire::request::{
    ClientRequest, DeleteConsumerOffset, GetConsumerOffset, StoreConsumerOffset,
};
use biplane_wire::response::ConsumerOffset;
use biplane_wire::{AckLevel, Consumer, ErrorCode, Identifier, OptionalPartition, v12};
use serde::{Deserialize, Serialize};

use super::messages::{consumer_of, of_kind, unresolved};
use super::{Served, decode_present};
use crate::core::audit::AuditResult;
use crate::core::{AS_MANAGER, BEFORE_START};
use crate::driver::http::Web;
use crate::driver::http::answer::{Answer, error_id};
use crate::driver::http::ask::Kind;
use crate::driver::http::call::{Call, Caller, identifier};
use crate::driver::http::context::ContextJson;
use crate::driver::http::route::Endpoint;

#[derive(Deserialize)]
struct StoreBody {
    #[serde(default)]
    consumer_id: Option<ConsumerBody>,
    #[serde(default)]
    partition_id: Option<u32>,
    offset: u64,
    consumer_kind: Option<String>,
    context: Option<ContextJson>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a numeric id or a name")]
enum ConsumerBody {
    Number(u32),
    Text(String),
}

#[derive(Deserialize)]
struct SeekBody {
    partition_id: u32,
    /// The first offset that the group is to read.
    next_offset: NextOffset,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(
    rename_all = "lowercase",
    expecting = "expected an offset or \"start\""
)]
enum NextOffset {
    /// As 0, but refused by a cluster that would then hold no messages for the group.
    Start,
    #[serde(untagged)]
    At(u64),
}

/// The `consumer_kind` of a request. [`Consumer`] lacks the external group, whose requests differ
/// from those of a group in their first byte.
#[derive(Clone, Copy)]
struct KindName<'a>(Option<&'a str>);

impl KindName<'_> {
    const GROUP: Self = Self(Some("consumer_group"));

    fn is_external(self) -> bool {
        self.0 == Some("external_group")
    }

    fn consumer(self, id: Identifier<'_>) -> Result<Consumer<'_>, Answer> {
        let known = if self.is_external() {
            Self::GROUP
        } else {
            self
        };
        of_kind(known.0, id)
    }

    fn encode(self, web: &Web, request: &ClientRequest<'_>) -> Result<(Kind, Vec<u8>), Answer> {
        let (kind, mut body) = web.encode(request)?;
        if self.is_external() {
            body[0] = v12::EXTERNAL_GROUP;
        }
        Ok((kind, body))
    }
}

fn code_of(refusal: &Answer) -> Option<ErrorCode> {
    error_id(&refusal.body).and_then(|id| ErrorCode::from_u32(id as u32))
}

#[derive(Serialize)]
struct OffsetJson {
    partition_id: u32,
    current_offset: u64,
    stored_offset: u64,
}

/// A write must name its partition.
fn named(call: &Call, partition: Option<u32>) -> Result<OptionalPartition, Answer> {
    let partition = partition.ok_or_else(|| {
        let refusal = Answer::error(ErrorCode::InvalidIdentifier);
        refusal.about(
            "partition_id",
            "is missing, and must be a partition's number",
        )
    })?;
    Ok(call.record_partition(partition))
}

impl Web {
    pub(super) async fn get_offset(&self, call: &Call, caller: &Caller) -> Served {
        let (stream, topic) = (call.identifier(0)?, call.identifier(1)?);
        let named = call.head.query_value("consumer_id");
        let consumer = consumer_of(named.as_deref())?;
        let partition = call.head.query_parsed("partition_id")?.unwrap_or(0);
        let kind_text = call.head.query_value("consumer_kind");
        let kind_name = KindName(kind_text.as_deref());
        let request = ClientRequest::GetConsumerOffset(GetConsumerOffset {
            consumer: kind_name.consumer(consumer)?,
            stream,
            topic,
            partition: OptionalPartition(Some(partition)),
        });
        let (kind, body) = kind_name.encode(self, &request)?;
        let payload = self
            .read_body(call, caller, kind, &body, Duration::ZERO)
            .await;
        let payload = payload.map_err(unresolved)?;
        let offset: ConsumerOffset = decode_present(&payload)?;
        Ok(Answer::json(&OffsetJson {
            partition_id: offset.partition,
            current_offset: offset.current_offset,
            stored_offset: offset.stored_offset,
        }))
    }

    pub(super) async fn store_offset(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let (stream, topic) = (call.identifier(0)?, call.identifier(1)?);
        let body: StoreBody = call.json()?;
        let consumer = match &body.consumer_id {
            None => Identifier::Numeric(1),
            Some(ConsumerBody::Number(id)) => Identifier::Numeric(*id),
            Some(ConsumerBody::Text(text)) => identifier(text)
                .map_err(|refusal| refusal.about("consumer_id", "must have 1 to 255 bytes"))?,
        };
        let kind_name = KindName(body.consumer_kind.as_deref());
        let request = ClientRequest::StoreConsumerOffset(StoreConsumerOffset {
            consumer: kind_name.consumer(consumer)?,
            stream,
            topic,
            partition: named(call, body.partition_id)?,
            offset: body.offset,
            ack: AckLevel::Quorum,
        });
        self.write_offset(
            call,
            caller,
            kind_name.encode(self, &request)?,
            body.context,
        )
        .await
    }

    pub(super) async fn delete_offset(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let (stream, topic) = (call.identifier(0)?, call.identifier(1)?);
        let consumer = call.identifier(2)?;
        let partition = call.head.query_parsed("partition_id")?;
        let kind_text = call.head.query_value("consumer_kind");
        let kind_name = KindName(kind_text.as_deref());
        let request = ClientRequest::DeleteConsumerOffset(DeleteConsumerOffset {
            consumer: kind_name.consumer(consumer)?,
            stream,
            topic,
            partition: named(call, partition)?,
            ack: AckLevel::Quorum,
        });
        let mut context = None;
        if call.head.created_at()?.is_some() {
            let contexts = self.contexts(call.topic()?, partition).await;
            self.check_incarnation(call, caller).await?;
            context = contexts.into_values().next().map(ContextJson::from);
        }
        self.write_offset(call, caller, kind_name.encode(self, &request)?, context)
            .await
    }

    /// Moves a group without members in one partition.
    pub(super) async fn seek_group(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let (target, body) = (call.group()?, call.json::<SeekBody>()?);
        // Old metadata may lack a member.
        if caller.freshness != Freshness::Current {
            return Err(Answer::error(ErrorCode::TransientNotAccepted));
        }
        let contexts = self.contexts(call.topic()?, Some(body.partition_id)).await;
        self.check_incarnation(call, caller).await?;
        let mut context = contexts.into_values().next().unwrap_or_default();
        context.owner_generation = AS_MANAGER;
        let (stream, topic, ack) = (target.stream, target.topic, AckLevel::Quorum);
        let consumer = KindName::GROUP.consumer(target.group)?;
        let partition = call.record_partition(body.partition_id);
        // What is stored is the last offset that was read.
        let offset = match body.next_offset {
            NextOffset::Start | NextOffset::At(0) => BEFORE_START,
            NextOffset::At(next) => next - 1,
        };
        let store = self.encode(&ClientRequest::StoreConsumerOffset(StoreConsumerOffset {
            consumer,
            stream,
            topic,
            partition,
            offset,
            ack,
        }))?;
        let mut written = self
            .write_offset(call, caller, store, Some(context.into()))
            .await;
        // Below level 2 a group stands at the start only by having no offset.
        if body.next_offset == NextOffset::At(0)
            && written.as_ref().err().and_then(code_of) == Some(ErrorCode::FeatureUnavailable)
        {
            let delete =
                self.encode(&ClientRequest::DeleteConsumerOffset(DeleteConsumerOffset {
                    consumer,
                    stream,
                    topic,
                    partition,
                    ack,
                }))?;
            written = self
                .write_offset(call, caller, delete, Some(context.into()))
                .await;
        }
        let answer = written.or_else(|refusal| match code_of(&refusal) {
            Some(ErrorCode::ConsumerOffsetNotFound) => Ok(Answer::empty(204)),
            Some(ErrorCode::ConsumerGroupPartitionNotOwned) => {
                let reason = "The consumer group has members; stop them first";
                Err(Answer::transport(409, "group_has_members", reason))
            }
            _ => Err(refusal),
        })?;
        let next = offset.wrapping_add(1);
        let detail = format!("partition={} next_offset={next}", body.partition_id);
        self.audit(Endpoint::SeekGroup, call, caller, detail, AuditResult::Done)
            .await;
        Ok(answer)
    }

    async fn write_offset(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
        (kind, body): (Kind, Vec<u8>),
        context: Option<ContextJson>,
    ) -> Served {
        let late = "offset_write_timeout";
        let write = self
            .submit_partition(call, caller, kind.within(context), &body, late)
            .await?;
        write.payload().await?;
        Ok(Answer::empty(204))
    }
}
