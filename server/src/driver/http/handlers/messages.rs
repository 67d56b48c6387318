//! Polls and sends.

use std::sync::Arc;
use std::time::Duration;

use base64ct::{Base64, Encoding as _};
use biplane_metadata_plane::options::Durability;
use biplane_wire::request::PollMessages;
use biplane_wire::response::{PolledMessages, SendConfirmations};
use biplane_wire::v12::{DeferredPoll, PollHead, ReadLimits};
use biplane_wire::{
    Batch, Batches, ClientCode, Codec as _, Consumer, ConsumerKind, ErrorCode, Identifier,
    MessageFrame, Partitioning, PollingKind, PollingStrategy, SendMessages, SendMetadata, TlvBlock,
    TlvField, Verify,
};
use serde::Serialize;
use trillium_http::Method;

use super::{Served, decode};
use crate::driver::http::Web;
use crate::driver::http::answer::Answer;
use crate::driver::http::ask::Kind;
use crate::driver::http::call::{Call, Caller, identifier};
use crate::driver::http::context::ContextJson;
use crate::driver::http::produce::{self, SendBody};
use crate::driver::http::shapes::kind_name;
use crate::driver::os::runtime;
use crate::driver::threads::bulk;

#[derive(Serialize)]
struct PolledJson<'a> {
    partition_id: u32,
    current_offset: u64,
    count: u32,
    messages: Vec<MessageJson<'a>>,
    context: ContextJson,
}

#[derive(Serialize)]
struct MessageJson<'a> {
    header: HeaderJson,
    payload: String,
    user_headers: UserHeadersJson<'a>,
}

#[derive(Serialize)]
struct HeaderJson {
    checksum: u64,
    id: u128,
    offset: u64,
    timestamp: u64,
    origin_timestamp: u64,
    user_headers_length: u32,
    payload_length: u32,
    reserved: u64,
}

#[derive(Serialize)]
#[serde(untagged)]
enum UserHeadersJson<'a> {
    Read(Vec<UserHeaderJson<'a>>),
    /// Bytes that do not decode as headers, perhaps because the producer has encrypted them.
    Raw(String),
}

#[derive(Serialize)]
struct UserHeaderJson<'a> {
    key: FieldJson<'a>,
    value: FieldJson<'a>,
}

#[derive(Serialize)]
struct FieldJson<'a> {
    kind: &'a str,
    value: String,
}

#[derive(Serialize)]
struct ConfirmationsJson {
    confirmations: Vec<ConfirmationJson>,
}

#[derive(Serialize)]
struct ConfirmationJson {
    stream_id: u32,
    topic_id: u32,
    partition_id: u32,
    base_offset: u64,
}

fn field(field: TlvField<'_>) -> Option<FieldJson<'static>> {
    let sized = field
        .kind
        .value_size()
        .is_none_or(|size| size == field.data.len());
    let text = field.kind.0 != 2 || std::str::from_utf8(field.data).is_ok();
    Some(FieldJson {
        kind: kind_name(field.kind).filter(|_| sized && text)?,
        value: Base64::encode_string(field.data),
    })
}

fn user_headers(bytes: &[u8]) -> UserHeadersJson<'static> {
    let block = TlvBlock::parse(bytes).ok();
    let headers = block.and_then(|block| {
        let pairs = block.pairs().map(|(key, value)| {
            let (key, value) = (field(key)?, field(value)?);
            Some(UserHeaderJson { key, value })
        });
        pairs.collect::<Option<Vec<_>>>()
    });
    match headers {
        Some(headers) => UserHeadersJson::Read(headers),
        None => UserHeadersJson::Raw(Base64::encode_string(bytes)),
    }
}

fn message<'a>(batch: &Batch<'_>, frame: &MessageFrame<'_>) -> MessageJson<'a> {
    let head = batch.header();
    let header = frame.header;
    let delta = u64::from(header.timestamp_delta());
    MessageJson {
        header: HeaderJson {
            checksum: header.checksum(),
            id: header.id(),
            offset: batch.offset_of(frame),
            timestamp: head.base_timestamp(),
            origin_timestamp: head.origin_timestamp().saturating_add(delta),
            user_headers_length: header.user_headers_length(),
            payload_length: header.payload_length(),
            reserved: 0,
        },
        payload: Base64::encode_string(frame.payload),
        user_headers: user_headers(frame.user_headers),
    }
}

fn polled_json(polled: PollHead, records: &[u8]) -> Served {
    let mut messages = Vec::new();
    for batch in Batches::new(records, Verify::Layout) {
        let batch = batch.map_err(|_| Answer::error(ErrorCode::Error))?;
        messages.extend(batch.frames().map(|frame| message(&batch, &frame)));
    }
    Ok(Answer::json(&PolledJson {
        partition_id: polled.partition,
        current_offset: polled.current_offset,
        count: polled.messages_count,
        messages,
        context: polled.context.into(),
    }))
}

fn polling_kind(text: &str) -> Option<PollingKind> {
    Some(match text {
        "offset" | "o" => PollingKind::Offset,
        "timestamp" | "t" => PollingKind::Timestamp,
        "first" | "f" => PollingKind::First,
        "last" | "l" => PollingKind::Last,
        "next" | "n" => PollingKind::Next,
        _ => return None,
    })
}

/// The consumer of a query, numeric 1 where none is named.
pub(super) fn consumer_of(named: Option<&str>) -> Result<Identifier<'_>, Answer> {
    named.map_or(Ok(Identifier::Numeric(1)), identifier)
}

/// A consumer of this `consumer_kind`. No HTTP client is a member of a group, so it can only read
/// a group's offsets.
pub(super) fn of_kind<'a>(kind: Option<&str>, id: Identifier<'a>) -> Result<Consumer<'a>, Answer> {
    let kind = match kind {
        None | Some("consumer") => ConsumerKind::Consumer,
        Some("consumer_group") => ConsumerKind::Group,
        Some("external_group") => return Err(Answer::error(ErrorCode::FeatureUnavailable)),
        Some(_) => {
            let refusal = Answer::error(ErrorCode::InvalidCommand);
            let rule = "must be `consumer` or `consumer_group`, or for an offset `external_group`";
            return Err(refusal.about("consumer_kind", rule));
        }
    };
    Ok(Consumer { kind, id })
}

/// What both routes of polls have in their query.
fn poll_query<'a>(
    call: &'a Call,
    named: Option<&'a str>,
) -> Result<(PollMessages<'a>, Option<ContextJson>), Answer> {
    let target = call.topic()?;
    let head = &call.head;
    let poll = PollMessages {
        consumer: of_kind(
            head.query_value("consumer_kind").as_deref(),
            consumer_of(named)?,
        )?,
        stream: target.stream,
        topic: target.topic,
        partition: call.record_partition(head.query_parsed("partition_id")?.unwrap_or(0)),
        strategy: PollingStrategy {
            kind: head
                .query_with("kind", polling_kind)?
                .unwrap_or(PollingKind::Offset),
            value: head.query_parsed("value")?.unwrap_or(0),
        },
        count: head.query_parsed("count")?.unwrap_or(10),
        auto_commit: head.query_parsed("auto_commit")?.unwrap_or(false),
    };
    if poll.consumer.kind == ConsumerKind::Group {
        return Err(Answer::error(ErrorCode::ConsumerGroupPartitionNotOwned));
    }
    Ok((
        poll,
        head.query_with("context", |it| serde_json::from_str(it).ok())?,
    ))
}

/// Reads of a partition answer an unknown stream or topic without saying which.
pub(super) fn unresolved(answer: Answer) -> Answer {
    let id = crate::driver::http::answer::error_id(&answer.body);
    match (answer.status, id) {
        (404, Some(1009 | 2010)) => Answer::not_found(),
        _ => answer,
    }
}

impl Web {
    pub(super) async fn poll(&self, call: &Call, caller: &Caller) -> Served {
        let named = call.head.query_value("consumer_id");
        let (poll, wanted) = poll_query(call, named.as_deref())?;
        // The context is read before the messages, because a later request is refused if its
        // context is too old, but not if it is too new.
        let context = self
            .contexts(call.topic()?, poll.partition.0)
            .await
            .into_values()
            .next();
        let kind = Kind::of(ClientCode::PollMessages).within(wanted);
        let payload = self
            .read_body(call, caller, kind, &poll.encode(), Duration::ZERO)
            .await;
        let payload = payload.map_err(unresolved)?;
        let it: PolledMessages<'_> = decode(&payload)?;
        let head = PollHead::new(
            it.partition,
            it.current_offset,
            it.messages_count,
            context.unwrap_or_default(),
        );
        polled_json(head, it.records)
    }

    pub(super) async fn poll_deferred(&self, call: &Call, caller: &Caller) -> Served {
        let named = call.head.query_value("consumer_id");
        let head = &call.head;
        let (poll, wanted) = poll_query(call, named.as_deref())?;
        if poll.auto_commit && head.method != Method::Post {
            return Err(Answer::text(400, "A poll with auto_commit=true needs POST"));
        }
        let wait: u64 = head.query_parsed("wait_us")?.unwrap_or(1_000_000);
        let limits = ReadLimits::new(
            wait,
            head.query_parsed("min_count")?.unwrap_or(1),
            head.query_parsed("max_bytes")?.unwrap_or(1 << 20),
            head.query_parsed("request_timeout_us")?
                .unwrap_or(wait.saturating_add(10_000_000)),
        );
        let kind = Kind::DEFERRED.within(wanted);
        let body = DeferredPoll::new(poll, limits).encode();
        let payload = self
            .read_body(call, caller, kind, &body, Duration::from_micros(wait))
            .await?;
        let (head, records) = payload.split_at_checked(PollHead::SIZE).unwrap_or_default();
        polled_json(decode(head)?, records)
    }

    pub(super) async fn send(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let (stream, topic) = (call.identifier(0)?, call.identifier(1)?);
        let is_unconfirmed = call.head.query_with("ack", |text| match text {
            "replicated" => Some(false),
            "none" => Some(true),
            _ => None,
        })?;
        // The permission is checked first, so that its error does not depend on the body.
        let durability = self.may_send(caller, stream, topic).await?;
        bulk::leave_loop_for(call.body.len()).await;
        let body: SendBody = call.json()?;
        let partitioning = produce::partitioning(&body.partitioning)?;
        if let Partitioning::PartitionId(partition) = partitioning {
            call.record_partition(partition);
        }
        let batch = produce::batch(&body.messages)?;
        let metadata = SendMetadata {
            stream,
            topic,
            partitioning,
            messages_count: u32::try_from(body.messages.len())
                .map_err(|_| Answer::error(ErrorCode::TooManyMessages))?,
        };
        let frame = SendMessages::encode(&metadata, &batch);
        self.check_size(frame.len())?;
        let late = "produce_timeout";
        let kind = Kind::of(ClientCode::SendMessages).within(body.context);
        let write = self
            .submit_partition(call, caller, kind, &frame, late)
            .await?;
        if is_unconfirmed == Some(true) {
            runtime::spawn(write.payload());
            return Ok(Answer::empty(202).with("iggy-durability", "none"));
        }
        let payload = write.payload().await?;
        let SendConfirmations(sent) = decode(&payload)?;
        let confirmations = sent.into_iter().map(|one| ConfirmationJson {
            stream_id: one.stream,
            topic_id: one.topic,
            partition_id: one.partition,
            base_offset: one.base_offset,
        });
        let answer = Answer::json(&ConfirmationsJson {
            confirmations: confirmations.collect(),
        });
        let promise = match durability {
            Durability::Replicated => "replicated",
            Durability::Persisted => "persisted",
        };
        Ok(Answer {
            status: 201,
            ..answer
        }
        .with("iggy-durability", promise))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_that_are_none_are_shown_as_they_are() {
        let text = |bytes: &[u8]| serde_json::to_string(&user_headers(bytes)).unwrap();
        assert_eq!(text(&[]), "[]");
        assert_eq!(text(&[1, 2, 3]), "\"AQID\"");
        let mut block = biplane_wire::TlvBuilder::new();
        block.push(
            TlvField::string("n"),
            TlvField {
                kind: biplane_wire::TlvKind::U64,
                data: &5u64.to_le_bytes(),
            },
        );
        assert_eq!(
            text(block.bytes()),
            concat!(
                r#"[{"key":{"kind":"string","value":"bg=="},"#,
                r#""value":{"kind":"uint64","value":"BQAAAAAAAAA="}}]"#
            )
        );
    }
}
