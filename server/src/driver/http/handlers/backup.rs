//! The routes that `biplane backup` reads. Each node answers for itself, and only to
//! administrators.

use std::sync::atomic::Ordering;
use std::time::Duration;

use biplane_partition_plane::BodyPart;

use super::Served;
use crate::core::Export;
use crate::core::audit::AuditResult;
use crate::core::export::{Query, Reply, SurveyQuery};
use crate::driver::http::Web;
use crate::driver::http::answer::Answer;
use crate::driver::http::call::{Call, Caller};
use crate::driver::http::route::Endpoint;
use crate::driver::os::clock;
use crate::driver::queries::question::Question;
use crate::driver::threads::bulk;

/// Longer than a poll waits for the disk.
const EXPORT_LIMIT: Duration = Duration::from_secs(20);
const BYTES: &str = "application/octet-stream";

impl Web {
    /// Records for the metrics that a backup is complete. An empty survey checks the caller's
    /// rights.
    pub(super) async fn record_backup(&self, call: &Call, caller: &Caller) -> Served {
        let survey = SurveyQuery::default();
        let answer = self.export(call, caller, Query::Survey(survey)).await?;
        self.status
            .backed_up_at
            .store(clock::wall_micros(), Ordering::Relaxed);
        Ok(answer)
    }

    pub(super) async fn export(&self, call: &Call, caller: &Caller, query: Query) -> Served {
        let account = caller.account;
        let ask = |answer| Question::Export(Export { account, query }, answer);
        let exported = self.question(EXPORT_LIMIT, ask).await;
        let reply = exported.ok_or_else(Answer::no_answer)?.0;
        let audit = |endpoint, bytes: usize| {
            let result = AuditResult::Exported(bytes as u64);
            self.audit(endpoint, call, caller, String::new(), result)
        };
        let answer = match reply.map_err(Answer::error)? {
            Reply::Metadata(payload) => {
                audit(Endpoint::BackupMetadata, payload.len()).await;
                Answer::of(200, BYTES, payload)
            }
            // It has no message and no password hash, so it gets no audit line.
            Reply::Survey(mut survey) => {
                bulk::leave_loop().await;
                survey.restore = self.status.restore.lock().as_deref().map(Box::from);
                Answer::json(&survey)
            }
            Reply::Batches(parts) => {
                let slices: Vec<&[u8]> = parts.iter().map(BodyPart::as_bytes).collect();
                let bytes = slices.iter().map(|slice| slice.len()).sum();
                call.keep(self.limits.account_reply(bytes));
                audit(Endpoint::BackupBatches, bytes).await;
                bulk::leave_loop_for(bytes).await;
                Answer::of(200, BYTES, slices.concat())
            }
        };
        Ok(answer.with("cache-control", "no-store"))
    }
}
