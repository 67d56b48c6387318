//! Stored positions of consumers.

use std::sync::Arc;

use biplane_metadata_plane::Freshness;
use biplane_wire::request::{
    ClientRequest, DeleteConsumerOffset, GetConsumerOffset, StoreConsumerOffset,
};
use biplane_wire::response::ConsumerOffset;
use biplane_wire::{AckLevel, ErrorCode, Identifier, OptionalPartition};
use serde::{Deserialize, Serialize};

use super::messages::{consumer_of, of_kind, unresolved};
use super::{Served, decode_present};
use crate::core::AS_MANAGER;
use crate::driver::http::Web;
use crate::driver::http::answer::{Answer, error_id};
use crate::driver::http::call::{Call, Caller, identifier};
use crate::driver::http::context::ContextJson;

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
    next_offset: u64,
}

#[derive(Serialize)]
struct OffsetJson {
    partition_id: u32,
    current_offset: u64,
    stored_offset: u64,
}

/// A write must name its partition.
fn named(partition: Option<u32>) -> Result<OptionalPartition, Answer> {
    let partition = partition.ok_or_else(|| {
        let refusal = Answer::error(ErrorCode::InvalidIdentifier);
        refusal.about(
            "partition_id",
            "is missing, and must be a partition's number",
        )
    })?;
    Ok(OptionalPartition(Some(partition)))
}

impl Web {
    pub(super) async fn get_offset(&self, call: &Call, caller: &Caller) -> Served {
        let (stream, topic) = (call.identifier(0)?, call.identifier(1)?);
        let named = call.head.query_value("consumer_id");
        let consumer = consumer_of(named.as_deref())?;
        let partition = call.head.query_parsed("partition_id")?.unwrap_or(0);
        let request = ClientRequest::GetConsumerOffset(GetConsumerOffset {
            consumer: of_kind(call.head.query_value("consumer_kind").as_deref(), consumer)?,
            stream,
            topic,
            partition: OptionalPartition(Some(partition)),
        });
        let payload = self.read(call, caller, &request).await;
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
        let request = ClientRequest::StoreConsumerOffset(StoreConsumerOffset {
            consumer: of_kind(body.consumer_kind.as_deref(), consumer)?,
            stream,
            topic,
            partition: named(body.partition_id)?,
            offset: body.offset,
            ack: AckLevel::Quorum,
        });
        self.write_offset(call, caller, &request, body.context)
            .await
    }

    pub(super) async fn delete_offset(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let (stream, topic) = (call.identifier(0)?, call.identifier(1)?);
        let consumer = call.identifier(2)?;
        let partition = call.head.query_parsed("partition_id")?;
        let request = ClientRequest::DeleteConsumerOffset(DeleteConsumerOffset {
            consumer: of_kind(call.head.query_value("consumer_kind").as_deref(), consumer)?,
            stream,
            topic,
            partition: named(partition)?,
            ack: AckLevel::Quorum,
        });
        self.write_offset(call, caller, &request, None).await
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
        let consumer = of_kind(Some("consumer_group"), target.group)?;
        let partition = OptionalPartition(Some(body.partition_id));
        // What is stored is the last offset that was read.
        let request = match body.next_offset.checked_sub(1) {
            Some(offset) => ClientRequest::StoreConsumerOffset(StoreConsumerOffset {
                consumer,
                stream,
                topic,
                partition,
                offset,
                ack,
            }),
            None => ClientRequest::DeleteConsumerOffset(DeleteConsumerOffset {
                consumer,
                stream,
                topic,
                partition,
                ack,
            }),
        };
        let written = self.write_offset(call, caller, &request, Some(context.into()));
        written.await.or_else(|refusal| {
            let code = error_id(&refusal.body).and_then(|id| ErrorCode::from_u32(id as u32));
            match code {
                Some(ErrorCode::ConsumerOffsetNotFound) => Ok(Answer::empty(204)),
                Some(ErrorCode::ConsumerGroupPartitionNotOwned) => {
                    let reason = "The consumer group has members; stop them first";
                    Err(Answer::transport(409, "group_has_members", reason))
                }
                _ => Err(refusal),
            }
        })
    }

    async fn write_offset(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
        request: &ClientRequest<'_>,
        context: Option<ContextJson>,
    ) -> Served {
        let (kind, body) = self.encode(request)?;
        let late = "offset_write_timeout";
        let write = self
            .submit_partition(call, caller, kind.within(context), &body, late)
            .await?;
        write.payload().await?;
        Ok(Answer::empty(204))
    }
}
