//! The route that takes a raw body. The receiving node checks the whole body and builds one batch
//! for each partition, before it sends any.

mod batches;
mod coding;
mod delivery;
mod query;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::json;

use self::batches::Batches;
use self::coding::Coding;
use self::query::Query;
use super::Web;
use super::answer::Answer;
use super::call::{Call, Caller};
use super::handlers::Served;
use super::listener::BODY_COPIES;
use crate::driver::limits::{SMALL_REQUEST_MAX, count};
use crate::driver::threads::bulk;

/// A batch is in memory as it was built, and as a frame or a forwarded body.
const BATCH_COPIES: usize = 2;

fn bad_request(code: &str, reason: &str) -> Answer {
    Answer::transport(400, code, reason)
}

fn too_large(reason: &str) -> Answer {
    Answer::transport(413, "payload_too_large", reason)
}

impl Web {
    pub(super) async fn ingest(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let target = call.topic()?;
        self.may_send(caller, target.stream, target.topic).await?;
        let query = Query::of(&call.head)?;
        let coding = Coding::of(call.head.content_encoding.as_deref())?;
        let partitions = Vec::from_iter(self.contexts(target, None).await.into_keys());
        if partitions.is_empty() {
            let reason = "The topic has no partition that this node knows";
            return Err(Answer::transport(503, "no_partitions", reason));
        }
        match coding {
            Coding::Identity => bulk::leave_loop_for(call.body.len()).await,
            Coding::Gzip | Coding::Zstd => bulk::leave_loop().await,
        }
        // Nothing yields from here to the reservation, so only one expanded body is uncounted.
        let built = self.build_batches(call, &query, coding, &partitions);
        let batches = built.inspect_err(|refusal| {
            if refusal.status == 413 {
                count(&self.limits.counts.http_ingest_size);
            }
        })?;
        let counted = call.body.len() * (BODY_COPIES - 1);
        let _memory = match (batches.bytes * BATCH_COPIES).saturating_sub(counted) {
            0..=SMALL_REQUEST_MAX => None,
            more => {
                let busy = || Answer::transport(503, "server_busy", "No memory is free");
                Some(self.limits.try_admit_more(more).ok_or_else(busy)?)
            }
        };
        let offsets = self.deliver(call, caller, &batches.parts).await?;
        self.ingested_without_key
            .fetch_add(batches.without_key, Ordering::Relaxed);
        let stored = batches.parts.iter().zip(offsets).map(|(part, offset)| {
            json!({ "partition": part.partition, "offset": offset, "count": part.count })
        });
        Ok(Answer::json(&json!({
            "messages": batches.parts.iter().map(|part| part.count).sum::<u32>(),
            "without_key": batches.without_key,
            "partitions": Vec::from_iter(stored),
        })))
    }

    fn build_batches(
        &self,
        call: &Call,
        query: &Query,
        coding: Coding,
        partitions: &[u32],
    ) -> Result<Batches, Answer> {
        let body = coding.expand(&call.body, self.limits.http_ingest_max)?;
        Batches::build(&body, query, partitions, self.message_size_max as usize)
    }
}
