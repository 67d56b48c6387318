//! The node and its host: ping, health, statistics, cluster, clients, options, snapshots.

use biplane_metadata_plane::Freshness;
use biplane_wire::request::{
    ClientRequest, GetClient, GetSnapshot, OptionScope, SnapshotCompression, SnapshotType,
};
use biplane_wire::response::{ClientDetails, ClientRecord, ClusterMetadata, Stats};
use biplane_wire::{ErrorCode, GroupId, ReplicaId};
use serde::{Deserialize, Serialize};

use super::{Served, decode, decode_present};
use crate::core::audit::AuditResult;
use crate::core::monitor::group_page::GroupQuery;
use crate::core::monitor::readiness::Readiness;
use crate::core::monitor::usage::{UsagePage, UsageQuery};
use crate::core::utc;
use crate::core::{Evictee, Steering};
use crate::driver::http::Web;
use crate::driver::http::answer::Answer;
use crate::driver::http::call::{Call, Caller};
use crate::driver::http::metrics;
use crate::driver::http::route::Endpoint;
use crate::driver::http::shapes::{ClientJson, ClusterJson, OptionSpecJson, StatsJson};
use crate::driver::os::clock;
use crate::driver::queries::question::Question;

/// Rows on a page where the caller does not say how many.
const GROUPS_PAGE_DEFAULT: usize = 50;

#[derive(Deserialize)]
struct SnapshotBody {
    #[serde(with = "Compression")]
    compression: SnapshotCompression,
    snapshot_types: Vec<ReportKind>,
}

#[derive(Deserialize)]
#[serde(remote = "SnapshotCompression")]
enum Compression {
    Stored,
    Deflated,
    Bzip2,
    Zstd,
    Lzma,
    Xz,
}

#[derive(Clone, Copy, Deserialize)]
#[repr(u8)]
enum ReportKind {
    FilesystemOverview = SnapshotType::FilesystemOverview as u8,
    ProcessList = SnapshotType::ProcessList as u8,
    ResourceUsage = SnapshotType::ResourceUsage as u8,
    Test = SnapshotType::Test as u8,
    ServerLogs = SnapshotType::ServerLogs as u8,
    ServerConfig = SnapshotType::ServerConfig as u8,
    All = SnapshotType::All as u8,
}

impl Web {
    /// The process answers.
    pub(super) fn live(&self) -> Answer {
        Answer::json(&serde_json::json!({ "status": "live" })).without_view()
    }

    /// The node has the metadata and hears its primary; for load balancers.
    pub(super) fn serving(&self) -> Answer {
        health("serving", &self.status.readiness().for_serving())
    }

    /// The node leads the metadata group with a quorum; for the balancer at `cluster.front`.
    pub(super) fn primary(&self) -> Answer {
        let serving = self.status.readiness().for_serving();
        health("primary", &serving.for_leading(self.status.is_primary()))
    }

    /// The node has all its data and a quorum.
    pub(super) fn ready(&self) -> Answer {
        let readiness = Readiness::clone(&self.status.readiness());
        health("ready", &self.status.explain(readiness))
    }

    /// The node's report, for operators.
    pub(super) async fn status(&self, caller: &Caller) -> Served {
        let account = Some(caller.account);
        let report = self.ask(|answer| Question::Report { account, answer });
        Ok(Answer::json(&report.await?))
    }

    /// A page of the partition groups with who leads them.
    pub(super) async fn status_groups(&self, call: &Call, caller: &Caller) -> Served {
        let head = &call.head;
        let query = GroupQuery {
            name: head.query_value("name").unwrap_or_default().into_owned(),
            primary: head.query_parsed("primary")?,
            troubled: head.query_parsed("troubled")?.unwrap_or(false),
            state_withheld: head.query_parsed("state_withheld")?.unwrap_or(false),
            from: head.query_parsed("from")?.unwrap_or(0),
            count: head.query_parsed("count")?.unwrap_or(GROUPS_PAGE_DEFAULT),
        };
        let account = caller.account;
        let page = self.ask(|answer| Question::Groups {
            account,
            query,
            answer,
        });
        Ok(Answer::json(&page.await?))
    }

    pub(super) async fn status_topics(&self, call: &Call, caller: &Caller) -> Served {
        let query = usage_query(call)?;
        let page = self.ask(|answer| Question::Topics(caller.account, query, answer));
        Ok(usage_answer(page.await?, caller))
    }

    pub(super) async fn status_consumers(&self, call: &Call, caller: &Caller) -> Served {
        let query = usage_query(call)?;
        let page = self.ask(|answer| Question::Consumers(caller.account, query, answer));
        Ok(usage_answer(page.await?, caller))
    }

    pub(super) async fn status_members(&self, caller: &Caller) -> Served {
        let members = self.ask(|answer| Question::Members(caller.account, answer));
        Ok(Answer::json(&members.await?))
    }

    pub(super) async fn evict_client(&self, call: &Call, caller: &Caller) -> Served {
        let evictee = Evictee::parse(call.parameter(0));
        let evictee = evictee.ok_or_else(|| Answer::error(ErrorCode::InvalidClientId))?;
        let evicted = self
            .ask(|answer| Question::Evict(caller.account, evictee, answer))
            .await;
        let audit_result = match &evicted {
            Ok(()) => Some(AuditResult::Done),
            Err(refusal) if refusal.status == 404 => {
                Some(AuditResult::Failed(ErrorCode::ResourceNotFound.name()))
            }
            // The node goes on trying.
            Err(refusal) if refusal.status == 503 && !refusal.is_not_accepted() => {
                Some(AuditResult::Unknown)
            }
            Err(_) => None,
        };
        if let Some(audit_result) = audit_result {
            let detail = format!("client={}", call.parameter(0));
            self.audit(Endpoint::EvictClient, call, caller, detail, audit_result)
                .await;
        }
        evicted.map(|()| Answer::empty(204))
    }

    pub(super) async fn steer(&self, call: &Call, caller: &Caller, steering: Steering) -> Served {
        match self
            .ask(|answer| Question::Steer(caller.at(&call.head), steering, answer))
            .await?
        {
            None => Ok(Answer::empty(204)),
            Some(objection) => Err(Answer::transport(409, "conflict", objection)),
        }
    }

    /// Runs a freeze command, and reports its progress.
    pub(super) async fn freeze(&self, call: &Call, caller: &Caller, steering: Steering) -> Served {
        self.steer(call, caller, steering).await?;
        let account = None;
        let report = self.ask(|answer| Question::Report { account, answer });
        Ok(Answer::json(&report.await?.core.freeze))
    }

    /// The parameter is a replica id.
    pub(super) async fn lead(&self, call: &Call, caller: &Caller) -> Served {
        let node = ReplicaId(u8::try_from(call.number(0)?).unwrap_or(u8::MAX));
        self.steer(call, caller, Steering::Lead(node)).await
    }

    /// The parameters are the ids of a stream, a topic and a partition.
    pub(super) async fn confirm_empty(&self, call: &Call, caller: &Caller) -> Served {
        let group = GroupId::partition(call.number(0)?, call.number(1)?, call.number(2)?);
        let group = group.ok_or_else(|| Answer::text(400, "Invalid URL: an id is too large"))?;
        self.steer(call, caller, Steering::ConfirmEmpty(group))
            .await
    }

    pub(super) async fn metrics(&self, caller: &Caller) -> Served {
        // A scrape needs a token and no permission.
        let account = None;
        let report = self.ask(|answer| Question::Report { account, answer });
        let report = report.await.map_err(|_| Answer::no_answer())?;
        let usage = self.ask(|answer| Question::Usage(caller.account, answer));
        let mut usage = usage.await?;
        if caller.freshness != Freshness::Current {
            usage.withhold_lags();
        }
        let requests = self.requests.load(std::sync::atomic::Ordering::Relaxed);
        let without_key = self
            .ingested_without_key
            .load(std::sync::atomic::Ordering::Relaxed);
        Ok(Answer::of(
            200,
            crate::driver::http::answer::TEXT,
            metrics::text(&report, &usage, requests) + &metrics::ingest_text(without_key),
        ))
    }

    pub(super) async fn stats(&self, call: &Call, caller: &Caller) -> Served {
        let payload = self.read(call, caller, &ClientRequest::GetStats).await?;
        let stats: Stats<'_> = decode(&payload)?;
        Ok(Answer::json(&StatsJson::from(stats)))
    }

    pub(super) async fn cluster_metadata(&self, call: &Call, caller: &Caller) -> Served {
        let request = ClientRequest::GetClusterMetadata;
        let payload = self.read(call, caller, &request).await?;
        let cluster: ClusterMetadata<'_> = decode(&payload)?;
        Ok(Answer::json(&ClusterJson::new(
            cluster,
            &self.identity.roster,
        )))
    }

    pub(super) async fn clients(&self, call: &Call, caller: &Caller) -> Served {
        let payload = self.read(call, caller, &ClientRequest::GetClients).await?;
        let mut clients: Vec<ClientRecord<'_>> = decode(&payload)?;
        clients.sort_by_key(|client| client.client_id);
        let clients: Vec<_> = clients.into_iter().map(ClientJson::from).collect();
        Ok(Answer::json(&clients))
    }

    pub(super) async fn client(&self, call: &Call, caller: &Caller) -> Served {
        let client_id = call.number(0)?;
        let request = ClientRequest::GetClient(GetClient { client_id });
        let payload = self.read(call, caller, &request).await?;
        let client: ClientDetails<'_> = decode_present(&payload)?;
        Ok(Answer::json(&ClientJson::from(client)))
    }

    pub(super) fn options(&self, call: &Call) -> Served {
        let scope = match call.parameter(0) {
            "topic" => OptionScope::Topic,
            "stream" => OptionScope::Stream,
            "user" => OptionScope::User,
            _ => return Err(Answer::error(ErrorCode::InvalidCommand)),
        };
        let nodes = self.identity.replica_count();
        let catalog = crate::core::options::describe(scope, nodes, self.default_durability);
        let options: Vec<_> = catalog.iter().map(OptionSpecJson::from).collect();
        Ok(Answer::json(&options))
    }

    pub(super) async fn snapshot(&self, call: &Call, caller: &Caller) -> Served {
        let body: SnapshotBody = call.json()?;
        let kinds = body.snapshot_types.into_iter();
        let kinds: Vec<u8> = kinds.map(|kind| kind as u8).collect();
        let wanted = GetSnapshot::new(body.compression, &kinds).map_err(|_| {
            let refusal = Answer::error(ErrorCode::InvalidCommand);
            refusal.about(
                "snapshot_types",
                "must be `All` alone, or up to 255 other types",
            )
        })?;
        let request = ClientRequest::GetSnapshot(wanted);
        let archive = self.read(call, caller, &request).await?;
        let name = format!("iggy_snapshot_{}.zip", stamp(clock::wall_micros()));
        let disposition = format!("attachment; filename=\"{name}\"");
        Ok(Answer::of(200, "application/zip", archive).with("content-disposition", disposition))
    }
}

fn usage_answer(mut page: UsagePage<impl Serialize>, caller: &Caller) -> Answer {
    page.stale |= caller.freshness != Freshness::Current;
    Answer::json(&page)
}

fn usage_query(call: &Call) -> Result<Box<UsageQuery>, Answer> {
    let head = &call.head;
    Ok(Box::new(UsageQuery {
        stream: head.query_parsed("stream")?,
        topic: head.query_parsed("topic")?,
        name: head.query_parsed("name")?.unwrap_or_default(),
        top: head.query_parsed("top")?.unwrap_or(false),
        from: head.query_parsed("from")?.unwrap_or(0),
        count: head.query_parsed("count")?.unwrap_or(GROUPS_PAGE_DEFAULT),
        partitions: head.query_parsed("partitions")?.unwrap_or(0),
    }))
}

/// 200, or 503 with the fields of every error and the reasons.
fn health(state: &str, readiness: &Readiness) -> Answer {
    if readiness.is_ready() {
        return Answer::json(&serde_json::json!({ "status": state })).without_view();
    }
    let body = serde_json::json!({
        "id": 503,
        "code": format!("not_{state}"),
        "reason": format!("The node is not {state}: {readiness}"),
        "field": null,
        "reasons": readiness,
    });
    let answer = Answer {
        status: 503,
        ..Answer::json(&body)
    };
    answer.with("retry-after", "1")
}

/// `YYYYMMDD_HHMMSS` of a time in microseconds since the epoch. In UTC: the zone of the host is
/// not known here.
fn stamp(micros: u64) -> String {
    utc::format(micros, "%Y%m%d_%H%M%S")
}

#[cfg(test)]
mod tests {
    use super::stamp;

    #[test]
    fn times_as_file_names() {
        for (seconds, text) in [
            (0, "19700101_000000"),
            (951_827_696, "20000229_123456"),
            (1_700_000_000, "20231114_221320"),
            (1_709_251_199, "20240229_235959"),
            (4_102_444_800, "21000101_000000"),
        ] {
            assert_eq!(stamp(seconds * 1_000_000), text);
        }
    }
}
