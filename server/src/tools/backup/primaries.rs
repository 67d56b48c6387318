//! Finds, for each group, a primary that has applied all that was acknowledged before the run.
//!
//! It is not enough that a node claims to be the primary. It may have been replaced without
//! knowing, so a majority must be in no later view. And it may not have committed yet what its
//! predecessor acknowledged, so it must have applied the head that its log had when it was first
//! asked.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use biplane_metadata_plane::snapshot::{Snapshot, decode_snapshot};
use biplane_partition_plane::batch::BatchHeader;
use biplane_wire::GroupId;

use super::client::{Client, Failure};
use super::{BackupError, stop};
use crate::core::export::{
    Incarnation, PrimaryState, ReadQuery, SURVEY_PARTITIONS_MAX, Survey, SurveyQuery, SurveyStatus,
};
use crate::tools::archive::chunk::Chunk;
use crate::tools::words;

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How long a majority may take to confirm a freeze that one node has named.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(3);

/// A node and what it has committed.
#[derive(Debug, Clone)]
pub(super) struct Primary {
    pub(super) node: usize,
    pub(super) lead: PrimaryState,
}

impl Primary {
    /// Whether retention explains that the messages below `end` are gone. A partition that a crash
    /// has emptied begins later too, but behind skipped offsets.
    pub(super) fn has_expired_below(&self, end: u64) -> bool {
        let mut skips = self.lead.skips.iter();
        end <= self.lead.first && !skips.any(|skip| skip.start < end && end <= skip.end)
    }

    pub(super) fn is_damaged_at(&self, offset: u64) -> bool {
        self.lead.holes.iter().any(|hole| hole.contains(&offset))
    }

    /// Whether the primary's range of offsets can include the last batch of `chunk`.
    pub(super) fn may_have_end_of(&self, chunk: &Chunk) -> bool {
        let lead = &self.lead;
        let is_skipped = lead
            .skips
            .iter()
            .any(|skip| skip.contains(&chunk.last_batch.0));
        lead.first < chunk.end && chunk.end <= lead.end && !is_skipped
    }
}

/// Pauses between retries, and ends them after a timeout without progress.
pub(super) struct Retry {
    timeout: Duration,
    since: Instant,
    pause: Duration,
}

impl Retry {
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            since: Instant::now(),
            pause: PAUSE_MIN,
        }
    }

    pub(super) fn progressed(&mut self) {
        *self = Self::new(self.timeout);
    }

    /// Extends the timeout by time that was spent on other work.
    pub(super) fn extend(&mut self, time: Duration) {
        self.since += time;
    }

    /// Waits before the next attempt. `trouble` says why the last one failed.
    pub(super) fn wait(&mut self, trouble: impl FnOnce() -> String) -> Result<(), BackupError> {
        stop::check()?;
        if self.since.elapsed() >= self.timeout {
            let timeout = self.timeout;
            let trouble = trouble();
            let text = format!("no progress for {timeout:?}: {trouble}");
            return Err(BackupError::Stalled(text));
        }
        thread::sleep(self.pause);
        self.pause = PAUSE_MAX.min(2 * self.pause);
        Ok(())
    }
}

/// The search for the primary of one group.
#[derive(Default)]
struct Search {
    /// The view of the last primary seen, and its head when it was first seen.
    seen: Option<(u32, u64)>,
}

impl Search {
    /// Finds the primary, given one status from each node of the roster.
    fn find_primary(&mut self, statuses: &[&SurveyStatus]) -> Option<Primary> {
        let leads = statuses.iter().enumerate();
        let leads = leads.filter_map(|(node, status)| match status {
            SurveyStatus::Leads(lead) => Some((node, lead)),
            _ => None,
        });
        let (node, lead) = leads.max_by_key(|(_, lead)| lead.view)?;
        let seen = self.seen.filter(|(view, _)| *view == lead.view);
        let (_, head) = *self.seen.insert(seen.unwrap_or((lead.view, lead.head)));
        let not_later = statuses.iter().filter(|node| node.is_within(lead.view));
        let is_current = not_later.count() > statuses.len() / 2;
        (is_current && lead.applied >= head.min(lead.head)).then(|| Primary {
            node,
            lead: lead.clone(),
        })
    }
}

impl Client {
    /// The id of the complete freeze that a majority is under. A minority may have missed an undo.
    pub(super) fn freeze(&self) -> Option<String> {
        let mut retry = Retry::new(FREEZE_TIMEOUT);
        loop {
            let freezes = self.freezes();
            if let Some(id) = of_majority(&freezes) {
                return Some(id.clone());
            }
            freezes.iter().flatten().next()?;
            retry.wait(String::new).ok()?;
        }
    }

    /// Whether the cluster is frozen. Unlike [`Self::freeze`], it does not wait for nodes that lag.
    pub(super) fn is_frozen(&self) -> bool {
        let majority_says = |surveys: &[Result<Survey, Failure>], is_frozen: bool| {
            let agrees = |survey: &&Survey| survey.freeze.is_some() == is_frozen;
            surveys.iter().flatten().filter(agrees).count() > surveys.len() / 2
        };
        let surveys = self.survey_until(&SurveyQuery::default(), |surveys| {
            majority_says(surveys, true) || majority_says(surveys, false)
        });
        majority_says(&surveys, true)
    }

    /// Returns the freeze that each node reports.
    fn freezes(&self) -> Vec<Option<String>> {
        let surveys = self.survey(&SurveyQuery::default());
        let freeze = |survey: Result<Survey, Failure>| survey.ok()?.freeze;
        surveys.into_iter().map(freeze).collect()
    }

    /// Returns the current metadata, as bytes and decoded.
    pub(super) fn metadata(&self) -> Result<(Vec<u8>, Snapshot), BackupError> {
        let mut search = Search::default();
        let mut retry = Retry::new(self.timeout);
        loop {
            let surveys = self.survey(&SurveyQuery::default());
            let trouble = match search.find_primary(&statuses(&surveys, |it| &it.metadata)) {
                None => no_primary("the metadata", &surveys),
                Some(primary) => match self.snapshot_of(&primary) {
                    Ok(found) => return Ok(found),
                    Err(trouble) => trouble,
                },
            };
            retry.wait(|| trouble)?;
        }
    }

    fn snapshot_of(&self, primary: &Primary) -> Result<(Vec<u8>, Snapshot), String> {
        let payload = self.metadata_of(primary.node);
        let payload = payload.map_err(|failure| failure.to_string())?;
        let snapshot = decode_snapshot(&payload).map_err(|error| error.to_string())?;
        if snapshot.op.0 >= primary.lead.applied {
            Ok((payload, snapshot))
        } else {
            Err("the metadata primary has restarted".to_owned())
        }
    }

    /// Whether `primary` has the last batch of `chunk`, and so its history. Retention may have
    /// removed that batch since the survey.
    pub(super) fn has_end_of(
        &self,
        chunk: &Chunk,
        partition: Incarnation,
        primary: &Primary,
    ) -> Result<bool, Failure> {
        if !primary.may_have_end_of(chunk) {
            return Ok(false);
        }
        let query = ReadQuery {
            partition,
            view: primary.lead.view,
            from: chunk.last_batch.0,
            bytes: 1,
        };
        let header = BatchHeader::read(&self.batches(primary.node, &query)?);
        let header = header.ok_or(Failure::NoBatch)?;
        Ok((header.base_offset, header.checksum) == chunk.last_batch)
    }

    /// The primaries of these partitions of `snapshot`, without those that were deleted or purged
    /// since.
    pub(super) fn primaries(
        &self,
        snapshot: &Snapshot,
        partitions: &[Incarnation],
    ) -> Result<BTreeMap<Incarnation, Primary>, BackupError> {
        let open = partitions.iter().map(|it| (*it, Search::default()));
        let mut open: BTreeMap<Incarnation, Search> = open.collect();
        let mut found = BTreeMap::new();
        let mut retry = Retry::new(self.timeout);
        loop {
            let mut trouble = None;
            let asked: Vec<Incarnation> = open.keys().copied().collect();
            for page in asked.chunks(SURVEY_PARTITIONS_MAX) {
                let surveys = self.survey(&SurveyQuery {
                    op: snapshot.op.0,
                    partitions: page.to_vec(),
                    sync: Vec::new(),
                });
                for (at, partition) in page.iter().enumerate() {
                    let statuses = statuses(&surveys, |it| &it.partitions[at]);
                    let primary = open.entry(*partition).or_default().find_primary(&statuses);
                    let is_gone = statuses
                        .iter()
                        .any(|it| matches!(it, SurveyStatus::Superseded));
                    if is_gone || primary.is_some() {
                        found.extend(primary.filter(|_| !is_gone).map(|it| (*partition, it)));
                        open.remove(partition);
                        retry.progressed();
                    } else if trouble.is_none() {
                        let name = words::partition(&snapshot.state, GroupId(partition.group));
                        trouble = Some(no_primary(&name, &surveys));
                    }
                }
            }
            match trouble {
                Some(trouble) => retry.wait(|| trouble)?,
                None => return Ok(found),
            }
        }
    }
}

/// Whether these answers show a freeze, and the primaries of the metadata and of all `partitions`.
pub(super) fn are_enough(surveys: &[Result<Survey, Failure>], partitions: usize) -> bool {
    let freeze = |survey: &Result<Survey, Failure>| survey.as_ref().ok()?.freeze.clone();
    let freezes: Vec<_> = surveys.iter().map(freeze).collect();
    let has_primary = |group: Vec<&SurveyStatus>| Search::default().find_primary(&group).is_some();
    of_majority(&freezes).is_some()
        && has_primary(statuses(surveys, |survey| &survey.metadata))
        && (0..partitions).all(|at| has_primary(statuses(surveys, |node| &node.partitions[at])))
}

fn of_majority(freezes: &[Option<String>]) -> Option<&String> {
    let ids = || freezes.iter().flatten();
    ids().find(|id| ids().filter(|other| other == id).count() > freezes.len() / 2)
}

pub(super) fn statuses<'a>(
    surveys: &'a [Result<Survey, Failure>],
    pick: impl Fn(&'a Survey) -> &'a SurveyStatus,
) -> Vec<&'a SurveyStatus> {
    let surveys = surveys.iter().map(Result::as_ref);
    surveys
        .map(|survey| survey.map_or(&SurveyStatus::Unknown, &pick))
        .collect()
}

fn no_primary(group: &str, surveys: &[Result<Survey, Failure>]) -> String {
    let failures = surveys.iter().filter_map(|it| it.as_ref().err());
    let start = format!("{group} has no primary with all its data that a majority confirms");
    failures.fold(start, |text, failure| format!("{text}; {failure}"))
}

#[cfg(test)]
mod tests {
    use super::SurveyStatus::{InView, Unknown};
    use super::*;

    fn leads(view: u32, applied: u64, head: u64) -> SurveyStatus {
        SurveyStatus::Leads(PrimaryState {
            view,
            head,
            applied,
            ..PrimaryState::default()
        })
    }

    #[test]
    fn a_primary_counts_only_with_a_majority_in_no_later_view() {
        let node =
            |statuses: [&SurveyStatus; 3]| Some(Search::default().find_primary(&statuses)?.node);
        let old = leads(3, 9, 9);
        assert_eq!(node([&old, &InView(3), &Unknown]), Some(0));
        assert_eq!(node([&old, &Unknown, &Unknown]), None);
        assert_eq!(node([&old, &Unknown, &InView(4)]), None);
        assert_eq!(node([&old, &leads(4, 12, 12), &InView(4)]), Some(1));
    }

    #[test]
    fn a_freeze_counts_only_with_a_majority_of_the_roster() {
        let id = |ids: [Option<&str>; 3]| of_majority(&ids.map(|id| id.map(String::from))).cloned();
        assert_eq!(id([Some("a"), None, None]), None);
        assert_eq!(id([Some("a"), Some("b"), None]), None);
        assert_eq!(id([Some("a"), Some("b"), Some("b")]).as_deref(), Some("b"));
    }

    #[test]
    fn a_silent_node_is_waited_for_unless_a_frozen_majority_has_all_primaries() {
        let answer = |freeze: Option<&str>, metadata, partition| {
            Ok(Survey {
                cluster: String::new(),
                node: String::new(),
                key_fingerprint: None,
                used_keys: Default::default(),
                restore: None,
                history: None,
                first_root: None,
                freeze: freeze.map(String::from),
                metadata,
                partitions: vec![partition],
                syncs: Vec::new(),
            })
        };
        let suffice = |freeze, metadata, partition| {
            let first = answer(freeze, metadata, partition);
            let second = answer(freeze, InView(1), InView(1));
            are_enough(&[first, second, Err(Failure::NoAnswer(String::new()))], 1)
        };
        assert!(suffice(Some("a"), leads(1, 4, 4), leads(1, 9, 9)));
        assert!(!suffice(None, leads(1, 4, 4), leads(1, 9, 9)));
        assert!(!suffice(Some("a"), InView(1), leads(1, 9, 9)));
        assert!(!suffice(Some("a"), leads(1, 4, 4), InView(1)));
    }

    #[test]
    fn a_busy_primary_counts_once_it_has_applied_the_head_it_had_in_its_view() {
        let mut search = Search::default();
        assert!(search.find_primary(&[&leads(1, 5, 8)]).is_none());
        assert!(search.find_primary(&[&leads(1, 7, 11)]).is_none());
        assert!(search.find_primary(&[&leads(2, 8, 12)]).is_none());
        assert!(search.find_primary(&[&leads(2, 12, 20)]).is_some());
    }
}
