//! Stored positions of consumers.

use std::sync::Arc;

use biplane_wire::request::{
    ClientRequest, DeleteConsumerOffset, GetConsumerOffset, StoreConsumerOffset,
};
use biplane_wire::response::ConsumerOffset;
use biplane_wire::{AckLevel, ErrorCode, Identifier, OptionalPartition};
use serde::{Deserialize, Serialize};

use super::messages::{consumer_of, of_kind, unresolved};
use super::{Served, decode_present};
use crate::driver::http::Web;
use crate::driver::http::answer::Answer;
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
