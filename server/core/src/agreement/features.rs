//! Decides which [features](table) this node may use, and when the cluster's feature level rises.
//!
//! During a rolling upgrade, a new build must not send or store anything that an older one would
//! misread. Each node reports the highest level that its build knows. The cluster's level rises to
//! the lowest of those, and never falls. Every node stores it in a level record that the nodes
//! merge from each other's reports. The record also lists the nodes that have *joined*, which means
//! that they have had data. That list is *complete* unless a build that does not keep it has taken
//! part. A feature's *gate* is open, closed by a certain node, or undecided.
//!
//! A node's *cap* is the highest level that its setting `node.feature_level_max` allows.

mod table;

use biplane_journal::{DiskCompletion, DiskView};
use biplane_partition_plane::Conditions;
use biplane_vsr::{Config, Quorums};
use tracing::info;

pub(crate) use self::table::Feature;
use self::table::Requirement;
use super::peers::{Peer, Peers, Support};
use super::report::Condition;
use super::small_file::{FileQueue, SmallFile};
use crate::Output;
use crate::boot::migrate;
use crate::clients::FeatureGate;
use crate::cluster_identity::ClusterIdentity;
use crate::level::{Level, LevelRecord, LevelReport};
use crate::monitor::OperatorWarning;

/// The pipeline depth assumed for a peer that has not reported one: the default of Apache Iggy.
const UNREPORTED_DEPTH: u16 = 32;

/// Why a node keeps the cluster's level below that of this build.
#[derive(Clone, Copy)]
enum Obstacle {
    /// The node has no current report, so its build is unknown.
    Unreported,
    /// The node runs an older build, and allows only this level.
    OlderBuild(Level),
    /// The node's `node.feature_level_max` allows only this level.
    Capped(Level),
}

impl Obstacle {
    fn allows(self) -> Level {
        match self {
            Self::Unreported => Level(0),
            Self::OlderBuild(level) | Self::Capped(level) => level,
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Self::Unreported => "has yet to report",
            Self::OlderBuild(_) => "runs an older build",
            Self::Capped(_) => "holds it with node.feature_level_max",
        }
    }

    /// Names the lower of the two limits, since that one holds the level.
    fn of_older_build(build: Level, level_max: Option<Level>) -> Self {
        let cap = level_max.filter(|cap| *cap < build);
        cap.map_or(Self::OlderBuild(build), Self::Capped)
    }

    fn of_cap(level_max: Option<Level>) -> Option<Self> {
        level_max
            .filter(|level| *level < Level::HIGHEST_KNOWN)
            .map(Self::Capped)
    }
}

/// Returns the number of nodes with a current report, this node included.
fn count_heard(peers: &Peers) -> u8 {
    peers.matching(|peer| peer.current_report().is_some()).len() + 1
}

/// Returns the warning about a peer that runs a release before the previous one.
fn unsupported_release(peer: &Peer) -> Option<OperatorWarning> {
    peer.is_unsupported().then(|| OperatorWarning {
        is_serious: true,
        ..OperatorWarning::new(
            "unsupported_release",
            format!(
                "replica {} runs Biplane 0.7.0 or older, with which this release does not \
                 replicate",
                peer.id
            ),
            "stop all nodes and start them on this release, or upgrade all nodes to 0.8.0 first",
        )
    })
}

/// The feature level, and the resulting decision for each feature.
#[derive(Debug)]
pub(super) struct Features {
    /// The merged record. It may be ahead of the one in `record_file`.
    record: LevelRecord,
    record_file: SmallFile<LevelRecord>,
    /// The decision for each feature, cached because requests ask far more often than it changes.
    gates: [FeatureGate; Feature::ALL.len()],
}

impl Features {
    pub(super) fn read(disk: &dyn DiskView) -> Self {
        let stored = LevelRecord::read(disk);
        Self {
            record: stored
                .clone()
                .unwrap_or_else(|| migrate::implied_level_record(disk)),
            record_file: SmallFile::new(
                LevelRecord::path(),
                FileQueue::LevelRecord,
                stored.unwrap_or_default(),
            ),
            gates: [FeatureGate::Undecided; Feature::ALL.len()],
        }
    }

    pub(super) fn gate(&self, feature: Feature) -> FeatureGate {
        self.gates[feature as usize]
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.gate(feature) == FeatureGate::Open
    }

    /// Returns whether the process at the other end of the link to `peer` has the feature.
    pub(super) fn of_peer(peer: &Peer, feature: Feature) -> Support {
        let level = feature.name_and_requirement().1.build_level();
        peer.support(|report| report.knows_level >= level)
    }

    pub(super) fn record(&self) -> &LevelRecord {
        &self.record
    }

    /// Returns the level in use. A level counts once this node has stored it. Level 1 counts at
    /// once, because a slow or full disk must not make a partition reuse offsets.
    pub(super) fn level(&self) -> Level {
        let durable = self.record_file.stored().level;
        durable.max(self.record.level.min(Level::FIRST))
    }

    pub(super) fn record_mut(&mut self) -> &mut LevelRecord {
        &mut self.record
    }

    /// Returns the cluster identity in the durable record.
    pub(super) fn stored_identity(&self) -> Option<ClusterIdentity> {
        self.record_file.stored().identity
    }

    /// Resets the record, when an empty node leaves the history from which it learned it.
    pub(super) fn forget(&mut self, nodes: u8) {
        self.record = LevelRecord::of_new_folder(nodes);
    }

    /// Merges the peers' records, and raises the level as far as all nodes allow.
    pub(super) fn merge_and_raise(&mut self, peers: &Peers, own: Condition, config: &Config) {
        let before = self.record.level;
        self.merge(peers, own, config);
        self.record.level = self
            .record
            .level
            .max(self.highest_allowed_level(peers, own, config));
        if self.record.level > before {
            info!(level = %self.record.level, "the cluster's feature level rises");
        }
    }

    /// Decides on each feature, stores the record, and puts it into this node's report.
    pub(super) fn update(&mut self, peers: &mut Peers, now: u64, out: &mut Vec<Output>) {
        for feature in Feature::ALL {
            self.gates[feature as usize] = self.compute_gate(feature, peers, now);
        }
        let encode = |record: &LevelRecord| Some(record.encode().into_bytes());
        let record_write = self.record_file.store(&self.record, encode, now);
        out.extend(record_write.map(Output::Disk));
        peers.set_level_record(&self.record);
    }

    /// Tells the partition planes which features they may use in this tick.
    pub(super) fn fill_conditions(&self, peers: &Peers, conditions: &mut Conditions) {
        let is_eager =
            |peer: &Peer| Self::of_peer(peer, Feature::EagerTransfers) != Support::Lacking;
        conditions.features.eager_peers = Some(peers.matching(is_eager));
        conditions.features.retention_markers = self.has(Feature::RetentionMarkers);
        conditions.features.fingerprints = self.has(Feature::Fingerprints);
        conditions.features.segment_sums = self.has(Feature::SegmentSums);
        conditions.features.tail_log = self.has(Feature::TailLog);
        conditions.features.file_records = self.has(Feature::FileRecords);
        conditions.features.shared_commits = self.has(Feature::SharedCommits);
        conditions.features.compression = self.has(Feature::Compression);
        conditions.features.large_prepares = self.has(Feature::LargePrepares);
        conditions.features.kept_numbering = self.has(Feature::KeptNumbering);
        conditions.features.placed_batches = self.has(Feature::PlacedBatches);
        let needed = Feature::Conversions.name_and_requirement().1.build_level();
        let older = self.record.builds().filter(|(_, build)| *build < needed);
        conditions.features.peers_without_conversion = older.map(|(node, _)| node).collect();
        // A single node needs no offset jumps. It records on disk how far it may assign offsets,
        // and continues from there after a loss.
        conditions.features.jumps = self.has(Feature::Jumps) && peers.iter().next().is_some();
        conditions.pipeline_depth = if self.has(Feature::DeepPipelines) {
            peers.least_pipeline_depth()
        } else {
            peers.least_pipeline_depth().min(UNREPORTED_DEPTH)
        };
    }

    #[inline]
    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) {
        self.record_file.on_completion(done, now);
    }

    fn merge(&mut self, peers: &Peers, own: Condition, config: &Config) {
        let nodes = config.replica_count;
        let without_record = LevelRecord::of_older_build(Level(0));
        let reports = peers.iter().filter_map(Peer::same_history_report);
        for report in reports.filter(|report| report.settings.nodes == nodes) {
            self.record
                .merge(report.levels.as_ref().unwrap_or(&without_record), nodes);
        }
        // Direct observations come last, so that they override what peers have passed on.
        for peer in peers.iter() {
            if let Some(report) = peer.current_report() {
                self.record.record_build(peer.id, report.knows_level);
            } else if peer.is_older() {
                self.record.merge(&without_record, nodes);
                self.record.record_build(peer.id, Level(0));
            }
        }
        self.record
            .record_build(config.replica, Level::HIGHEST_KNOWN);
        if own.has_data {
            self.record.record_joined(config.replica);
        }
    }

    /// Returns the highest level that all nodes allow now.
    fn highest_allowed_level(&self, peers: &Peers, own: Condition, config: &Config) -> Level {
        // The record of a new data folder says that no other node has ever joined. The node must
        // hear a majority to learn whether its cluster is new too.
        let heard = count_heard(peers);
        let has_majority = heard >= Quorums::new(config.replica_count).view_change;
        if heard < config.replica_count && !(own.is_member && has_majority) {
            return Level(0);
        }
        let own_cap = Obstacle::of_cap(peers.settings().level_max);
        let obstacles = peers.iter().filter_map(|peer| self.obstacle(peer));
        let allowed = obstacles.chain(own_cap).map(Obstacle::allows).min();
        let allowed = allowed.unwrap_or(Level::HIGHEST_KNOWN);
        // A complete record shows that only builds that keep it have taken part, and they all know
        // level 1.
        if self.record.is_complete() {
            allowed.max(Level::FIRST)
        } else {
            allowed
        }
    }

    /// Returns why `peer` keeps the level down. An absent node that has never joined does not,
    /// unless its last report had a cap.
    fn obstacle(&self, peer: &Peer) -> Option<Obstacle> {
        match peer.current_report() {
            Some(report) if report.knows_level < Level::HIGHEST_KNOWN => Some(
                Obstacle::of_older_build(report.knows_level, report.settings.level_max),
            ),
            None if peer.is_older() => Some(Obstacle::OlderBuild(Level(0))),
            None if peer.is_linked() || self.record.may_have_joined(peer.id) => {
                Some(Obstacle::Unreported)
            }
            _ => Obstacle::of_cap(peer.report.as_ref()?.settings.level_max),
        }
    }

    /// Decides on one feature. It is closed if some node is known to lack it, open if its
    /// requirement is met, and otherwise undecided.
    fn compute_gate(&self, feature: Feature, peers: &Peers, now: u64) -> FeatureGate {
        let having = |wanted| peers.matching(|peer| Self::of_peer(peer, feature) == wanted);
        let (lacking, is_decided) = match feature.name_and_requirement().1 {
            Requirement::Level(level) => {
                let older = self.record.builds().find(|(_, build)| *build < level);
                (older.map(|(node, _)| node), self.level() >= level)
            }
            Requirement::Roster => (None, peers.iter().all(|peer| peer.report.is_some())),
            Requirement::Majority => (
                having(Support::Lacking).iter().next(),
                // This node has the feature too, so a tie among the peers is a majority.
                having(Support::Present).len() >= having(Support::Unknown).len(),
            ),
            Requirement::Connected | Requirement::Link => (
                having(Support::Lacking).iter().last(),
                !peers.iter().any(|peer| peer.is_first_report_pending(now)),
            ),
        };
        match lacking {
            Some(node) => FeatureGate::ClosedBy(node),
            None if is_decided => FeatureGate::Open,
            None => FeatureGate::Undecided,
        }
    }

    /// Returns the level, and what keeps it from rising, for `biplane status`.
    pub(super) fn report(&self, peers: &Peers, config: &Config) -> LevelReport {
        let own = (config.replica, Obstacle::of_cap(peers.settings().level_max));
        let of_peers = peers.iter().map(|peer| (peer.id, self.obstacle(peer)));
        let mut obstacles: Vec<String> = of_peers
            .chain([own])
            .filter(|_| self.level() < Level::HIGHEST_KNOWN)
            .filter_map(|(node, obstacle)| Some(format!("replica {node} {}", obstacle?.describe())))
            .collect();
        obstacles.sort();
        LevelReport {
            cluster: self.level(),
            build: Level::HIGHEST_KNOWN,
            obstacles,
        }
    }

    /// Returns the warning of a node whose `partition.compress` cannot take effect yet.
    fn compression_warning(&self, peers: &Peers) -> Option<OperatorWarning> {
        if !peers.settings().compresses {
            return None;
        }
        let reason = match self.gate(Feature::Compression) {
            FeatureGate::Open => return None,
            FeatureGate::ClosedBy(node) => format!("replica {node} runs an older build"),
            FeatureGate::Undecided => format!("the cluster is at level {}", self.level()),
        };
        Some(OperatorWarning::new(
            "compression_waits",
            format!(
                "partition.compress needs feature level 5, and {reason}: nothing is compressed"
            ),
            "if this lasts, upgrade and start all nodes",
        ))
    }

    /// Returns warnings about nodes whose older builds turn features off, about a cap that was set
    /// after the level had risen above it, and about a setting that waits for the level.
    pub(super) fn warnings(&self, peers: &Peers) -> Vec<OperatorWarning> {
        let level = self.level();
        let mut warnings = Vec::from_iter(self.compression_warning(peers));
        warnings.extend(peers.iter().filter_map(unsupported_release));
        if let FeatureGate::ClosedBy(peer) = self.gate(Feature::ClientProtocol12) {
            let message =
                format!("replica {peer} does not serve client protocol 0.12, so no node does");
            warnings.push(OperatorWarning::new(
                "older_peer",
                message,
                "upgrade that node",
            ));
        }
        for (node, build) in self.record.builds().filter(|(_, build)| *build < level) {
            let suspended =
                Feature::ALL
                    .iter()
                    .filter_map(|feature| match feature.name_and_requirement() {
                        (name, Requirement::Level(needed)) if build < needed && needed <= level => {
                            Some(name)
                        }
                        _ => None,
                    });
            let message = format!(
                "replica {node} runs a build of feature level {build}, below the cluster's \
                 {level}, which suspends {}",
                Vec::from_iter(suspended).join(", ")
            );
            let advice = "upgrade that node; an older build is supported only on a folder that \
                          it started empty";
            warnings.push(OperatorWarning::new("below_feature_level", message, advice));
        }
        if let Some(level_max) = peers.settings().level_max.filter(|max| *max < level) {
            let message = format!(
                "node.feature_level_max is {level_max}, but the cluster has risen to {level}"
            );
            let advice = "remove the key; a level never falls";
            warnings.push(OperatorWarning::new(
                "feature_level_not_held",
                message,
                advice,
            ));
        }
        warnings
    }

    pub(super) fn check_invariants(&self) {
        for feature in Feature::ALL {
            if let Requirement::Level(level) = feature.name_and_requirement().1
                && self.has(feature)
            {
                assert!(
                    level <= self.record.level.max(self.level()),
                    "a feature waits for its level"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_build_is_named_unless_its_cap_is_lower() {
        for (cap, allowed, cause) in [
            (None, 5, "older build"),
            (Some(5), 5, "older build"),
            (Some(4), 4, "feature_level_max"),
        ] {
            let obstacle = Obstacle::of_older_build(Level(5), cap.map(Level));
            assert_eq!(obstacle.allows(), Level(allowed));
            assert!(obstacle.describe().contains(cause), "{cap:?}");
        }
    }
}
