//! Decides when `replicated` topics convert to `persisted`, and when a conversion has finished.
//!
//! The partition planes convert the partitions of every topic that the metadata marks. This file
//! lets them begin only while all nodes are healthy. Each node reports its progress, and the
//! metadata primary makes a topic `persisted` once all nodes have converted all of its partitions.
//!
//! The metadata primary also marks the *candidates*, one at a time: topics that are `replicated`
//! although nobody is known to have chosen that. A conversion cannot be undone, so every node first
//! announces it for `partition.conversion_delay`.

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::state::streams::{Stream, Topic};
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_wire::{GroupId, ReplicaId};
use serde::Serialize;
use tracing::info;

use super::features::{Feature, Features};
use super::peers::Peers;
use super::report::{ConversionStatus, TopicProgress};
use crate::clients::FeatureGate;
use crate::monitor::{OperatorWarning, Planes};
use crate::{Core, Output, utc};

/// The most topics in a node report, which has a size limit. Later ones finish after them.
const REPORTED_TOPICS_MAX: usize = 16;
/// The most topics that the announcement names. The log names all, once.
const NAMED_TOPICS_MAX: usize = 10;
/// The time between two looks at all topics: while one converts, and otherwise.
const BUSY_TICKS: u64 = ticks_from_millis(50);
const IDLE_TICKS: u64 = ticks_from_millis(500);
const MICROS_PER_TICK: u64 = 1_000_000 / ticks_from_secs(1);

/// The state of conversions, for `biplane status` and `biplane topic alter`.
#[derive(Debug, Default, Serialize)]
pub struct ConversionReport {
    /// The first converting topics.
    pub topics: Vec<TopicReport>,
    /// What keeps their partitions from converting now.
    pub waits_for: Option<String>,
    /// Why no conversion can be requested.
    pub refusal: Option<String>,
}

/// The progress of one topic.
#[derive(Debug, Serialize)]
pub struct TopicReport {
    pub stream: String,
    pub topic: String,
    pub partitions: usize,
    /// The least number of partitions that any node has converted.
    pub converted: usize,
}

/// The announcement of the automatic conversion.
#[derive(Debug)]
struct Announcement {
    /// The tick from which it may begin, and the time then in microseconds since the epoch.
    due: (u64, u64),
    /// The first candidates by name, and the number of the others.
    topics: String,
}

#[derive(Debug, Default)]
pub(super) struct Conversions {
    next_check: u64,
    announcement: Option<Announcement>,
    /// The first candidate, by the ids of its stream and itself.
    candidate: Option<(u32, u32)>,
}

fn topics(metadata: &MetadataPlane) -> impl Iterator<Item = (&Stream, &Topic)> {
    let streams = metadata.state().streams().by_id().values();
    streams.flat_map(|stream| stream.topics().values().map(move |topic| (stream, topic)))
}

fn measure(planes: Planes<'_>, stream: &Stream, topic: &Topic) -> TopicProgress {
    let partitions = topic.partitions.iter();
    let groups = partitions
        .clone()
        .filter_map(|it| GroupId::partition(stream.id, topic.id, it.id));
    let is_converted = |group: &GroupId| planes.partitions.of(*group).is_persisted(*group);
    TopicProgress {
        stream: stream.id,
        topic: topic.id,
        revision: partitions.map(|it| it.created_revision).max().unwrap_or(0),
        partitions: topic.partitions.len(),
        converted: groups.filter(is_converted).count(),
    }
}

/// Whether any node has `partition.default_durability = "replicated"`.
fn has_opted_out(peers: &Peers) -> bool {
    let of_peers = peers.iter().filter_map(|peer| peer.report.as_ref());
    let mut all = of_peers.chain([peers.own_report()]);
    all.any(|report| !report.settings.persists)
}

/// Returns every node with its current status, this one first.
fn statuses(
    peers: &Peers,
    own: ReplicaId,
) -> impl Iterator<Item = (ReplicaId, Option<&ConversionStatus>)> {
    let of_peers = peers.iter().map(|peer| {
        let report = peer.same_history_report().filter(|_| peer.is_connected());
        (peer.id, report.and_then(|it| it.conversion.as_ref()))
    });
    std::iter::once((own, peers.own_report().conversion.as_ref())).chain(of_peers)
}

/// Returns the least number of the topic's partitions that any node has converted, if every node
/// has reported on the same partitions.
fn least_converted(peers: &Peers, own: ReplicaId, topic: &TopicProgress) -> Option<usize> {
    let is_same = |other: &&TopicProgress| {
        let converted = topic.converted;
        TopicProgress {
            converted,
            ..**other
        } == *topic
    };
    let of_node = |(_, status): (_, Option<&ConversionStatus>)| {
        Some(status?.topics.iter().find(is_same)?.converted)
    };
    statuses(peers, own).map(of_node).min()?
}

/// Returns the first node that keeps conversions from beginning, and what it has to do.
fn obstacle(peers: &Peers, own: ReplicaId) -> Option<(ReplicaId, &'static str)> {
    statuses(peers, own).find_map(|(node, status)| match status {
        None => Some((node, "to report")),
        Some(it) if !it.has_room => Some((node, "to have more free space or inodes")),
        Some(it) if !it.is_ready => Some((node, "to be ready and not frozen")),
        Some(_) => None,
    })
}

impl Conversions {
    /// Looks at the topics again on the next check.
    pub(super) fn on_topology_change(&mut self) {
        self.next_check = 0;
    }

    /// Whether the partition planes may begin to convert a partition.
    pub(super) fn may_begin(peers: &Peers, features: &Features, own: ReplicaId) -> bool {
        features.has(Feature::Conversions) && obstacle(peers, own).is_none()
    }

    /// Finds the candidates. The delay begins when there are some, and ends when there are none.
    fn find_candidates(&mut self, metadata: &MetadataPlane, is_wanted: bool, due: (u64, u64)) {
        let candidates = || {
            let all = is_wanted.then(|| topics(metadata)).into_iter().flatten();
            all.filter(|(_, topic)| topic.options.is_replicated_by_default())
        };
        self.candidate = candidates()
            .next()
            .map(|(stream, topic)| (stream.id, topic.id));
        if self.candidate.is_none() {
            return self.announcement = None;
        }
        let names =
            || candidates().map(|(stream, topic)| format!("{}/{}", stream.name, topic.name));
        let announcement = self.announcement.get_or_insert_with(|| {
            let (topics, from) = (Vec::from_iter(names()), utc::text(due.1));
            info!(?topics, from, "replicated topics will convert to persisted");
            let topics = String::new();
            Announcement { due, topics }
        });
        let named = Vec::from_iter(names().take(NAMED_TOPICS_MAX).map(|it| format!("{it:?}")));
        announcement.topics = match candidates().count() - named.len() {
            0 => named.join(", "),
            more => format!("{} and {more} more", named.join(", ")),
        };
    }

    pub(super) fn warning(&self) -> Option<OperatorWarning> {
        let Announcement { due, topics } = self.announcement.as_ref()?;
        let from = utc::text(due.1);
        Some(OperatorWarning::new(
            "conversion_scheduled",
            format!("from {from} on, these replicated topics convert to persisted: {topics}"),
            "a conversion cannot be undone; to keep a topic, run `biplane topic alter --durability \
             replicated` on it; to keep all, set partition.default_durability = \"replicated\"",
        ))
    }
}

impl Core {
    /// Measures this node's progress for its report. On the metadata primary, it then finishes one
    /// conversion or begins the next. It runs with the check of readiness.
    pub(crate) fn check_conversions(&mut self, out: &mut Vec<Output>) {
        let it = &mut self.agreement;
        let planes = Planes::of(&self.metadata, &self.shards);
        let Some(planes) = planes.filter(|_| self.tick >= it.conversions.next_check) else {
            return;
        };
        let is_wanted = it.features.has(Feature::Conversions) && !has_opted_out(&it.peers);
        let delay = self.policy.conversion_delay_ticks;
        let due = (
            self.tick + delay,
            self.wall_micros + delay * MICROS_PER_TICK,
        );
        it.conversions
            .find_candidates(planes.metadata, is_wanted, due);
        let converting = topics(planes.metadata).filter(|(_, topic)| topic.options.is_converting());
        let converting = converting.take(REPORTED_TOPICS_MAX);
        let announcement = it.conversions.announcement.as_ref();
        let status = ConversionStatus {
            is_ready: self.monitor.is_ready() && !it.freezing.admission().is_frozen(),
            has_room: self.has_spare_inodes
                && planes
                    .partitions
                    .planes()
                    .all(|plane| plane.has_room_to_convert()),
            is_due: announcement.is_some_and(|it| self.tick >= it.due.0),
            topics: Vec::from_iter(converting.map(|it| measure(planes, it.0, it.1))),
        };
        let is_busy = status.is_due || !status.topics.is_empty();
        it.conversions.next_check = self.tick + if is_busy { BUSY_TICKS } else { IDLE_TICKS };
        let is_reported = is_busy || announcement.is_some();
        it.peers.set_conversion(is_reported.then_some(status));
        if is_busy && self.metadata.replica().is_primary() {
            self.advance_conversions();
            self.route_metadata(out);
            self.run(out);
        }
    }

    fn advance_conversions(&mut self) {
        let (it, own) = (&self.agreement, self.policy.identity.replica);
        let (peers, out) = (&it.peers, &mut self.metadata_out);
        // A freeze promises that the metadata no longer changes.
        let may_change =
            !it.freezing.admission().is_frozen() && it.has_feature(Feature::Conversions);
        let Some(status) = peers
            .own_report()
            .conversion
            .as_ref()
            .filter(|_| may_change)
        else {
            return;
        };
        let is_finished =
            |it: &&TopicProgress| least_converted(peers, own, it) == Some(it.partitions);
        if let Some(&TopicProgress { stream, topic, .. }) = status.topics.iter().find(is_finished) {
            if self.metadata.finish_conversion(stream, topic, out) {
                info!(
                    stream,
                    topic, "all nodes have converted the topic to persisted"
                );
            }
        } else if let Some((stream, topic)) = it.conversions.candidate
            && status.topics.is_empty()
            && obstacle(peers, own).is_none()
            && statuses(peers, own).all(|(_, status)| status.is_some_and(|it| it.is_due))
            && self.metadata.begin_conversion(stream, topic, out)
        {
            info!(stream, topic, "converting the topic to persisted");
        }
    }

    pub(crate) fn conversion_report(&self) -> ConversionReport {
        let (it, own) = (&self.agreement, self.policy.identity.replica);
        let streams = self.metadata.state().streams();
        let named = |progress: &TopicProgress| {
            let stream = streams.by_id().get(&progress.stream)?;
            Some(TopicReport {
                stream: stream.name.clone(),
                topic: stream.topics().get(&progress.topic)?.name.clone(),
                partitions: progress.partitions,
                converted: least_converted(&it.peers, own, progress).unwrap_or(progress.converted),
            })
        };
        let status = it.peers.own_report().conversion.iter();
        let topics = Vec::from_iter(status.flat_map(|it| &it.topics).filter_map(named));
        let older = |node| format!("replica {node} runs Apache Iggy or an older release");
        let too_low = || {
            let level = it.level_report(self.metadata.replica().config());
            let causes = level.obstacles.iter().map(|cause| format!("; {cause}"));
            format!(
                "a conversion needs feature level 6, and the cluster is at level {}{}",
                level.cluster,
                String::from_iter(causes)
            )
        };
        let gate = it.feature_gate(Feature::Conversions);
        let waits_for = match gate {
            FeatureGate::ClosedBy(node) => Some((node, "to be upgraded")),
            FeatureGate::Open | FeatureGate::Undecided => obstacle(&it.peers, own),
        };
        ConversionReport {
            waits_for: waits_for
                .filter(|_| !topics.is_empty())
                .map(|(node, what)| format!("replica {node} {what}")),
            refusal: match gate {
                FeatureGate::Open => None,
                FeatureGate::ClosedBy(node) => Some(older(node)),
                FeatureGate::Undecided => Some(too_low()),
            },
            topics,
        }
    }
}
