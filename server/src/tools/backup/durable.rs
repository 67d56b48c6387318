//! Makes a majority of the nodes sync a partition up to the offset that a run is going to copy.
//!
//! A `replicated` topic acknowledges messages that a crash of most nodes can take back. A cluster
//! that has lost a copied message no longer continues its backup, and every later run refuses it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use biplane_metadata_plane::snapshot::Snapshot;
use parking_lot::Mutex;

use super::BackupError;
use super::client::{Client, Failure};
use super::primaries::{Primary, Retry, statuses};
use crate::core::export::{
    Incarnation, PrimaryState, SURVEY_PARTITIONS_MAX, Survey, SurveyQuery, SurveyStatus, SyncGoal,
    SyncState,
};
use crate::tools::words;

/// How often a feed repeats the warning that it copies unsynced messages.
const WARN_EVERY: Duration = Duration::from_secs(60);

static WARNED_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// What the answers to one survey mean for a partition.
#[derive(Debug, PartialEq, Eq)]
enum EndDurability {
    Durable,
    Pending,
    /// The primary or its majority is gone, and the end may be lost with it.
    Outdated,
    /// No majority can sync, for these reasons.
    Impossible(Vec<String>),
}

/// Waits until no crash can take back the ends of the `changed` partitions, or warns that one can.
/// After a failover a partition gets its new primary and end. A deleted or purged one is removed.
pub(super) fn wait_until_synced(
    client: &Client,
    snapshot: &Snapshot,
    primaries: &mut BTreeMap<Incarnation, Primary>,
    mut changed: Vec<Incarnation>,
) -> Result<(), BackupError> {
    let sync_timeout = client.timeout / 2;
    let mut retry = Retry::new(sync_timeout);
    let mut obstacles = BTreeSet::new();
    loop {
        let mut pending = Vec::new();
        let mut outdated = Vec::new();
        for page in changed.chunks(SURVEY_PARTITIONS_MAX) {
            let goal = |partition| SyncGoal::of(&primaries[partition].lead);
            let query = SurveyQuery {
                op: snapshot.op.0,
                partitions: page.to_vec(),
                sync: page.iter().map(goal).collect(),
            };
            let surveys = client.survey_until(&query, |surveys| {
                (0..page.len()).all(|at| is_durable(surveys, at))
            });
            for (at, partition) in page.iter().enumerate() {
                match end_durability(&surveys, at, &primaries[partition]) {
                    EndDurability::Durable => retry.progressed(),
                    EndDurability::Pending => pending.push(*partition),
                    EndDurability::Outdated => outdated.push(*partition),
                    EndDurability::Impossible(reasons) => obstacles.extend(reasons),
                }
            }
        }
        let searching_since = Instant::now();
        let successors = client.primaries(snapshot, &outdated)?;
        retry.extend(searching_since.elapsed());
        for partition in &outdated {
            primaries.remove(partition);
        }
        pending.extend(successors.keys());
        primaries.extend(successors);
        changed = pending;
        if changed.is_empty() {
            break;
        }
        match retry.wait(String::new) {
            Err(BackupError::Stalled(_)) => {
                obstacles.insert(format!("no majority has synced within {sync_timeout:?}"));
                break;
            }
            waited => waited?,
        }
    }
    warn(obstacles);
    Ok(())
}

/// Whether a majority of the roster has synced the partition at index `at` of the query.
fn is_durable(surveys: &[Result<Survey, Failure>], at: usize) -> bool {
    count(surveys, at, SyncState::Synced) > surveys.len() / 2
}

fn count(surveys: &[Result<Survey, Failure>], at: usize, wanted: SyncState) -> usize {
    let is_wanted = |survey: &&Survey| survey.syncs.get(at) == Some(&wanted);
    surveys.iter().flatten().filter(is_wanted).count()
}

fn end_durability(
    surveys: &[Result<Survey, Failure>],
    at: usize,
    primary: &Primary,
) -> EndDurability {
    let fixed = &primary.lead;
    let node_statuses = statuses(surveys, |survey| &survey.partitions[at]);
    let not_later = node_statuses
        .iter()
        .filter(|node| node.is_within(fixed.view));
    // A single node stays in its view across a restart, but counts its ops anew.
    let continues = |lead: &PrimaryState| lead.applied >= fixed.applied && lead.end >= fixed.end;
    let has_primary = match node_statuses[primary.node] {
        SurveyStatus::Leads(lead) => lead.view == fixed.view && continues(lead),
        other => other.is_within(fixed.view),
    };
    let able = count(surveys, at, SyncState::Synced) + count(surveys, at, SyncState::Pending);
    let obstacle = |survey: &Survey| match survey.syncs.get(at) {
        None => Some(format!("node {:?} runs an earlier release", survey.node)),
        Some(SyncState::Failing) => Some(format!(
            "the disk of node {:?} is full, failing or stalled",
            survey.node
        )),
        Some(SyncState::Pending | SyncState::Synced) => None,
    };
    if is_durable(surveys, at) {
        EndDurability::Durable
    } else if !has_primary || not_later.count() <= surveys.len() / 2 {
        EndDurability::Outdated
    } else if able > surveys.len() / 2 {
        EndDurability::Pending
    } else {
        EndDurability::Impossible(surveys.iter().flatten().filter_map(obstacle).collect())
    }
}

fn warn(obstacles: BTreeSet<String>) {
    let mut warned_at = WARNED_AT.lock();
    if !obstacles.is_empty() && warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
        *warned_at = Some(Instant::now());
        words::complain(format_args!(
            "warning: this run copies messages that may not be synced yet: {}. If a crash takes \
             them from the cluster, the next run needs --replace",
            Vec::from_iter(obstacles).join("; ")
        ));
    }
}
