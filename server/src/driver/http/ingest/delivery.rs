//! Brings the batches of one body to their partitions' primaries.
//!
//! Another primary gets all its batches in one request, already built. So a body is expanded and
//! parsed once, and a batch that was refused is repeated without those that were stored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use biplane_wire::response::SendConfirmations;
use biplane_wire::{
    ClientCode, Codec as _, ErrorCode, Partitioning, ReplicaId, SendMessages, SendMetadata,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use super::bad_request;
use super::batches::Part;
use crate::driver::http::Web;
use crate::driver::http::answer::{Answer, error_reason};
use crate::driver::http::ask::Kind;
use crate::driver::http::call::{Call, Caller};
use crate::driver::http::forward::{peer_request, unless_deposed};
use crate::driver::http::handlers::Served;
use crate::driver::http::peer::{PeerOutcome, PeerRequest};
use crate::driver::http::route::Endpoint;
use crate::driver::os::runtime;
use crate::driver::threads::bulk;

/// How long refused batches are repeated. It outlasts an election, and ends before the 10 s after
/// which some webhooks give up.
const BUDGET: Duration = Duration::from_secs(8);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// What became of one batch.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Sent {
    /// Committed from this offset on.
    Stored(u64),
    /// Not stored, so it can be repeated.
    Refused(String),
    /// It may be stored, or a repeat would fail too.
    Failed(String),
}

impl Sent {
    fn of(failure: &Answer) -> Self {
        if failure.is_not_accepted() {
            Self::Refused(error_reason(failure))
        } else {
            Self::Failed(error_reason(failure))
        }
    }
}

/// Each batch follows its partition, its count of messages and its length, as 32-bit little-endian
/// numbers.
fn encode(parts: &[&Part<'_>]) -> Vec<u8> {
    let mut body = Vec::with_capacity(parts.iter().map(|part| 12 + part.batch.len()).sum());
    for part in parts {
        for number in [part.partition, part.count, part.batch.len() as u32] {
            body.extend(number.to_le_bytes());
        }
        body.extend_from_slice(&part.batch);
    }
    body
}

/// The reverse of [`encode`]. The core checks the batches, like those of any client.
fn decode(mut body: &[u8], partitions: usize) -> Option<Vec<Part<'_>>> {
    let mut parts = Vec::new();
    while !body.is_empty() && parts.len() < partitions {
        let mut number = || {
            let bytes = body.split_off(..4)?;
            Some(u32::from_le_bytes(bytes.try_into().ok()?))
        };
        let (partition, count, length) = (number()?, number()?, number()?);
        parts.push(Part {
            partition,
            count,
            batch: body.split_off(..length as usize)?.into(),
        });
    }
    body.is_empty().then_some(parts)
}

/// Error 57 keeps this node from forwarding the whole body, of which parts may be stored.
fn unconfirmed(part: &Part<'_>, why: &str) -> Answer {
    let what = format!("{} has not confirmed its messages: {why}", part.partition);
    Answer::error(ErrorCode::TransientNotCommitted).about("partition", &what)
}

impl Web {
    /// Returns the first offset of each part, once all are committed.
    pub(super) async fn deliver(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
        parts: &[Part<'_>],
    ) -> Result<Vec<u64>, Answer> {
        let (started, mut pause) = (Instant::now(), FIRST_PAUSE);
        let mut offsets = BTreeMap::new();
        for round in 0.. {
            let mut open = Vec::from_iter(parts);
            open.retain(|part| !offsets.contains_key(&part.partition));
            let mut asked = Vec::new();
            for part in &open {
                asked.push(self.node_for(call, part.partition, round));
            }
            let nodes = join_all(asked).await;
            let mut shares = BTreeMap::<_, Vec<_>>::new();
            for (node, part) in nodes.into_iter().zip(open) {
                shares.entry(node).or_default().push(part);
            }
            let mut sends = Vec::new();
            for (node, share) in &shares {
                sends.push(self.send_at(*node, call, caller, share));
            }
            let outcomes = join_all(sends).await.concat();
            for (part, sent) in shares.values().flatten().zip(outcomes) {
                match sent {
                    Sent::Stored(offset) => _ = offsets.insert(part.partition, offset),
                    Sent::Refused(_) if started.elapsed() < BUDGET => {}
                    Sent::Refused(why) | Sent::Failed(why) => return Err(unconfirmed(part, &why)),
                }
            }
            if offsets.len() == parts.len() {
                break;
            }
            runtime::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
        Ok(parts.iter().map(|part| offsets[&part.partition]).collect())
    }

    /// The partition's primary. While that is not known, each round tries another node.
    async fn node_for(&self, call: &Call, partition: u32, round: usize) -> ReplicaId {
        if !self.forwards() {
            return self.identity.replica;
        }
        let roster = &self.identity.roster;
        let known = self.primaries_of(call, Some(partition)).await;
        let known = known.and_then(|mut primaries| primaries.pop_first());
        known.unwrap_or(roster[round % roster.len()].replica)
    }

    async fn send_at(
        self: &Arc<Self>,
        node: ReplicaId,
        call: &Call,
        caller: &Caller,
        parts: &[&Part<'_>],
    ) -> Vec<Sent> {
        if node == self.identity.replica {
            return self.send_here(call, caller, parts).await;
        }
        let all = |sent| vec![sent; parts.len()];
        let Some(_place) = self.forwards_in_flight.take(Endpoint::Ingest, caller) else {
            return all(Sent::Refused(
                "Too many requests are being forwarded".into(),
            ));
        };
        let (target, body) = (format!("{}/batches", call.head.path), encode(parts));
        let request = PeerRequest {
            content_type: Some("application/octet-stream"),
            body: &body,
            ..peer_request(&self.tokens, call, &target)
        };
        let watched = Some(parts[0].partition);
        let leads = || async { Some(self.primaries_of(call, watched).await?.contains(&node)) };
        match unless_deposed(self.send_to_peer(node, &request), leads).await {
            PeerOutcome::Answered(answer) if answer.status == 200 => {
                let sent = serde_json::from_slice::<Vec<Sent>>(&answer.body).ok();
                let sent = sent.filter(|sent| sent.len() == parts.len());
                sent.unwrap_or_else(|| all(Sent::Failed("Its primary's answer is invalid".into())))
            }
            PeerOutcome::Answered(answer) if answer.status == 404 && answer.body.is_empty() => all(
                Sent::Failed("Its primary has no such route; upgrade it".into()),
            ),
            // The other node fails as a whole only before it sends a batch.
            PeerOutcome::Answered(answer) => all(Sent::Refused(error_reason(&answer))),
            PeerOutcome::NotConnected | PeerOutcome::Rejected => {
                all(Sent::Refused("Its primary cannot be reached".into()))
            }
            PeerOutcome::Untrusted(why) => all(Sent::Failed(format!(
                "Its primary's certificate is refused ({why}); see http.tls.ca_file"
            ))),
            PeerOutcome::Broken | PeerOutcome::Late => {
                all(Sent::Failed("Its primary has not answered".into()))
            }
        }
    }

    async fn send_here(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
        parts: &[&Part<'_>],
    ) -> Vec<Sent> {
        let mut sends = Vec::new();
        for part in parts {
            sends.push(self.send_part(call, caller, part));
        }
        join_all(sends).await
    }

    async fn send_part(self: &Arc<Self>, call: &Call, caller: &Caller, part: &Part<'_>) -> Sent {
        let submitted = async {
            let metadata = SendMetadata {
                stream: call.identifier(0)?,
                topic: call.identifier(1)?,
                partitioning: Partitioning::PartitionId(part.partition),
                messages_count: part.count,
            };
            let frame = SendMessages::encode(&metadata, &part.batch);
            self.check_size(frame.len())?;
            let kind = Kind::of(ClientCode::SendMessages);
            self.submit_partition(call, caller, kind, &frame, "produce_timeout")
                .await
        };
        let reply = match submitted.await {
            Ok(write) => write.payload().await,
            Err(refusal) => return Sent::Refused(error_reason(&refusal)),
        };
        match reply.as_deref().map(SendConfirmations::decode_exact) {
            Ok(Ok(SendConfirmations(sent))) if !sent.is_empty() => {
                Sent::Stored(sent[0].base_offset)
            }
            Ok(_) => Sent::Failed("The reply names no offset".into()),
            Err(failure) => Sent::of(failure),
        }
    }

    /// Serves the batches that another node forwards. It tries each once, since that node repeats.
    pub(in crate::driver::http) async fn ingest_batches(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
    ) -> Served {
        let target = call.topic()?;
        self.may_send(caller, target.stream, target.topic).await?;
        let partitions = self.contexts(target, None).await.len();
        bulk::leave_loop_for(call.body.len()).await;
        let reason = "The body is not one batch for each of some partitions";
        let parts = decode(&call.body, partitions);
        let parts = parts.ok_or_else(|| bad_request("bad_batches", reason))?;
        let sent = self.send_here(call, caller, &Vec::from_iter(&parts)).await;
        Ok(Answer::json(&sent))
    }
}
