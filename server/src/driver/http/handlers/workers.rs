//! The routes of workers, which consume for a consumer group with leases: `fetch`, `ack`, `extend`
//! and `leases`. The core decides all about the leases. This file draws the receipts, and takes a
//! fetch to the node that leads a partition with unread messages.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64ct::{Base64, Encoding as _};
use biplane_wire::request::GetConsumerOffset;
use biplane_wire::response::PolledMessages;
use biplane_wire::v12::status::HISTORY_UNAVAILABLE;
use biplane_wire::{ClientCode, Consumer, ConsumerKind, ErrorCode, OptionalPartition, Verify};
use serde::Serialize;

use super::Served;
use crate::core::work_requests::{
    Acknowledgement, Action, COUNT_MAX, Fetched, GROUP_HAS_MEMBERS, LEASE_ENDED, LEASE_MAX,
    WAIT_MAX, WorkRequest,
};
use crate::driver::http::Web;
use crate::driver::http::answer::{Answer, error_id};
use crate::driver::http::ask::Kind;
use crate::driver::http::call::{Call, Caller, Head};
use crate::driver::http::route::Endpoint;
use crate::driver::messages::{self, Delivery};

const DEFAULT_WAIT: Duration = Duration::from_secs(20);
const DEFAULT_LEASE: Duration = Duration::from_secs(30);
const DEFAULT_COUNT: u32 = 100;
/// The body of a fetch whose wait has ended.
const NO_MESSAGES: &str = r#"{"messages":[]}"#;
/// The longest payload as a JSON string. A longer one would not fit into a forwarded answer.
const ESCAPED_BYTES_MAX: usize = 88 << 20;

/// Names a lease. Its text is the partition's number, a dash and 32 hexadecimal digits.
#[derive(Clone, Copy)]
struct Receipt {
    partition: u32,
    secret: u128,
}

impl Receipt {
    fn of(call: &Call) -> Result<Self, Answer> {
        let text = call.head.query_value("receipt").unwrap_or_default();
        let parsed = text.split_once('-').and_then(|(partition, secret)| {
            Some(Self {
                partition: partition.parse().ok()?,
                secret: u128::from_str_radix(secret, 16).ok()?,
            })
        });
        parsed.ok_or_else(|| bad_query("`receipt` must be that of a fetch"))
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:032x}", self.partition, self.secret)
    }
}

#[derive(Serialize)]
struct BatchJson<'a> {
    receipt: String,
    attempt: u32,
    messages: Vec<MessageJson<'a>>,
}

#[derive(Serialize)]
struct MessageJson<'a> {
    #[serde(flatten)]
    head: messages::Head,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
}

fn bad_query(reason: &str) -> Answer {
    Answer::transport(400, "bad_query", reason)
}

/// Refuses other parameters than `known`. A misspelled `offset` would acknowledge a whole batch.
fn check_names(call: &Call, known: &[&str]) -> Result<(), Answer> {
    let mut names = form_urlencoded::parse(call.head.query.as_bytes()).map(|(name, _)| name);
    match names.find(|name| !known.contains(&&**name)) {
        Some(name) => Err(bad_query(&format!("This route has no parameter {name:?}"))),
        None => Ok(()),
    }
}

/// Reads a parameter in seconds, which may have a fraction.
fn seconds(call: &Call, name: &str, default: Duration, most: Duration) -> Result<Duration, Answer> {
    let Some(text) = call.head.query_value(name) else {
        return Ok(default);
    };
    let time = text
        .parse()
        .ok()
        .and_then(|it| Duration::try_from_secs_f64(it).ok());
    time.filter(|time| *time <= most)
        .ok_or_else(|| bad_query(&format!("`{name}` must be 0 to {} seconds", most.as_secs())))
}

fn named(call: &Call, partition: Option<u32>) -> Result<GetConsumerOffset<'_>, Answer> {
    let target = call.group()?;
    Ok(GetConsumerOffset {
        consumer: Consumer {
            kind: ConsumerKind::Group,
            id: target.group,
        },
        stream: target.stream,
        topic: target.topic,
        partition: OptionalPartition(partition),
    })
}

fn has_code(answer: &Answer, code: u32) -> bool {
    error_id(&answer.body) == Some(code.into())
}

/// Converts the core's refusal of a receipt.
fn receipt_refusal(answer: Answer) -> Answer {
    if has_code(&answer, LEASE_ENDED.as_u32()) || has_code(&answer, HISTORY_UNAVAILABLE) {
        let reason = "The lease has ended, and its messages may come again; fetch the next batch";
        Answer::transport(409, "lease_ended", reason)
    } else if has_code(&answer, ErrorCode::InvalidOffset.as_u32()) {
        bad_query("`offset` must not lie beyond the batch")
    } else {
        answer
    }
}

fn as_text(payload: &[u8]) -> Option<&str> {
    let escapes = || {
        payload
            .iter()
            .filter(|byte| matches!(byte, ..0x20 | b'"' | b'\\'))
            .count()
    };
    let fits = payload.len() <= ESCAPED_BYTES_MAX / 6
        || payload.len() + 5 * escapes() <= ESCAPED_BYTES_MAX;
    str::from_utf8(payload).ok().filter(|_| fits)
}

fn batch_json(secret: u128, attempt: u32, polled: &PolledMessages<'_>) -> Served {
    let partition = polled.partition;
    let mut messages = Vec::new();
    for batch in polled.batches(Verify::Layout) {
        let batch = batch.map_err(|_| Answer::error(ErrorCode::Error))?;
        for frame in batch.frames() {
            let payload = as_text(frame.payload);
            let delta = frame.header.timestamp_delta().into();
            messages.push(MessageJson {
                payload,
                payload_base64: payload
                    .is_none()
                    .then(|| Base64::encode_string(frame.payload)),
                head: messages::Head::of(&Delivery {
                    partition,
                    offset: batch.offset_of(&frame),
                    timestamp: batch.header().base_timestamp(),
                    origin_timestamp: batch.header().origin_timestamp().saturating_add(delta),
                    frame,
                }),
            });
        }
    }
    let receipt = Receipt { partition, secret }.to_string();
    Ok(Answer::json(&BatchJson {
        receipt,
        attempt,
        messages,
    }))
}

/// Returns the request that gives back the batch in the `answer` to a `fetch`, if it has one.
pub(in crate::driver::http) fn give_back(fetch: &Head, answer: &Answer) -> Option<Head> {
    #[derive(serde::Deserialize)]
    struct Leased<'a> {
        receipt: &'a str,
    }
    let Leased { receipt } = serde_json::from_slice(&answer.body).ok()?;
    Some(Head {
        path: format!("{}/extend", fetch.path.strip_suffix("/fetch")?),
        query: format!("receipt={receipt}&lease=0"),
        ..fetch.clone()
    })
}

impl Web {
    async fn ask_as_worker(
        &self,
        call: &Call,
        caller: &Caller,
        partition: Option<u32>,
        action: Action,
    ) -> Result<Vec<u8>, Answer> {
        let wait = match action {
            Action::Fetch { wait, .. } => wait,
            _ => Duration::ZERO,
        };
        let named = named(call, partition)?;
        let body = WorkRequest { named, action }.encode();
        self.read_body(call, caller, Kind::WORK, &body, wait).await
    }

    pub(super) async fn fetch(&self, call: &Call, caller: &Caller) -> Served {
        // Only another node names a partition.
        let names = ["wait", "lease", "count", "partition"];
        check_names(call, &names[..if call.head.forwarded { 4 } else { 3 }])?;
        let only = call.head.query_parsed("partition")?;
        let deadline = Instant::now() + seconds(call, "wait", DEFAULT_WAIT, WAIT_MAX)?;
        let lease = seconds(call, "lease", DEFAULT_LEASE, LEASE_MAX)?;
        if lease.is_zero() {
            return Err(bad_query("`lease` must be above 0 for a fetch"));
        }
        let count = call.head.query_parsed("count")?.unwrap_or(DEFAULT_COUNT);
        if !(1..=COUNT_MAX).contains(&count) {
            return Err(bad_query(&format!("`count` must be 1 to {COUNT_MAX}")));
        }
        let mut secret = [0; 16];
        getrandom::fill(&mut secret).map_err(|_| Answer::no_answer())?;
        let secret = u128::from_le_bytes(secret);
        let mut outcome = Answer::of(200, "application/json", NO_MESSAGES);
        loop {
            let wait = deadline.saturating_duration_since(Instant::now());
            let action = Action::Fetch {
                secret,
                count,
                wait,
                lease,
            };
            let reply = match self.ask_as_worker(call, caller, only, action).await {
                Err(refusal) if has_code(&refusal, GROUP_HAS_MEMBERS.as_u32()) => {
                    let reason = "The consumer group has members, which own all partitions";
                    return Err(Answer::transport(503, "group_has_members", reason));
                }
                reply => reply?,
            };
            let partition = match Fetched::decode(&reply).ok_or_else(Answer::no_answer)? {
                Fetched::Nothing => return Ok(outcome),
                Fetched::Batch { attempt, polled } => return batch_json(secret, attempt, &polled),
                Fetched::Elsewhere(partition) => partition,
            };
            let answer = self
                .fetch_elsewhere(call, caller, partition, (count, lease))
                .await;
            if answer.status == 200 && answer.body != NO_MESSAGES.as_bytes() {
                return Ok(answer);
            } else if answer.status != 200 {
                // Another partition may have a batch. If none has, the worker learns of this.
                outcome = answer;
            }
            // Each partition is offered once a second, which slow answers could make endless.
            if Instant::now() > deadline + Duration::from_secs(1) {
                return Ok(outcome);
            }
        }
    }

    /// Fetches from a partition that another node leads. That node waits only for a commit in
    /// progress, since few requests may be forwarded at once.
    async fn fetch_elsewhere(
        &self,
        call: &Call,
        caller: &Caller,
        partition: u32,
        (count, lease): (u32, Duration),
    ) -> Answer {
        let refusal = Answer::error(ErrorCode::TransientNotAccepted);
        if !self.forwards() || call.head.forwarded {
            return refusal;
        }
        let lease = lease.as_secs_f64();
        let query = format!("wait=0&lease={lease}&count={count}&partition={partition}");
        let forwarded = Call {
            head: Head {
                query,
                ..call.head.clone()
            },
            parameters: call.parameters.clone(),
            body: Vec::new(),
            reply_memory: parking_lot::Mutex::default(),
            partition: partition.into(),
        };
        self.to_partition(Endpoint::Fetch, &forwarded, caller, refusal)
            .await
    }

    pub(super) async fn acknowledge(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        check_names(call, &["receipt", "offset"])?;
        let Receipt { partition, secret } = Receipt::of(call)?;
        let named = named(call, call.record_partition(partition).0)?;
        let offset: Option<u64> = call.head.query_parsed("offset")?;
        // The highest number stands for no offset in the core's request.
        let offset = offset.map(|offset| offset.min(u64::MAX - 1));
        let body = Acknowledgement {
            named,
            offset,
            secret,
        }
        .encode();
        let kind = Kind::of(ClientCode::StoreConsumerOffset);
        let write = self.submit_partition(call, caller, kind, &body, "offset_write_timeout");
        write.await?.payload().await.map_err(receipt_refusal)?;
        Ok(Answer::empty(204))
    }

    pub(super) async fn extend_lease(&self, call: &Call, caller: &Caller) -> Served {
        check_names(call, &["receipt", "lease"])?;
        let Receipt { partition, secret } = Receipt::of(call)?;
        let lease = seconds(call, "lease", DEFAULT_LEASE, LEASE_MAX)?;
        let (partition, action) = (
            call.record_partition(partition).0,
            Action::Extend { secret, lease },
        );
        let extended = self.ask_as_worker(call, caller, partition, action).await;
        extended
            .map(|_| Answer::empty(204))
            .map_err(receipt_refusal)
    }

    /// Tells the core that the primary has answered for a receipt, so the partition may be free.
    /// The node's own replica would show that only with the primary's next frame.
    pub(in crate::driver::http) async fn recheck(&self, call: &Call, caller: &Caller) {
        let partition = call.partition.get().copied();
        // Without it the partition is offered again a second later.
        let _ = self
            .ask_as_worker(call, caller, partition, Action::Recheck)
            .await;
    }

    pub(super) async fn leases(&self, call: &Call, caller: &Caller) -> Served {
        check_names(call, &[])?;
        let list = self.ask_as_worker(call, caller, None, Action::List).await?;
        Ok(Answer::of(200, "application/json", list))
    }
}
