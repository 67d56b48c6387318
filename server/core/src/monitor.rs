//! Shows the state of the node's core to operators: readiness, status reports, warnings, and log
//! lines about data loss and catching up. The monitor only reads the planes, and never changes
//! them.
//!
//! A node is *ready* if no group lacks data or a primary, and the node itself has no problem such
//! as a full disk (`NodeConditions`).

mod blocked_retention;
mod catch_up;
pub mod consumer_stalls;
pub mod core_report;
mod damage;
mod fences;
pub mod group_page;
mod health;
mod line_limit;
mod losses;
mod planes;
pub mod readiness;
mod skips;
pub mod traffic;
pub mod usage;
mod view_changes;
mod warnings;

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::options::Compression;
use biplane_metadata_plane::state::topology::TopologyChange;
use biplane_partition_plane::{Loss, Skip};
use biplane_wire::{GroupId, View};
use tracing::{info, warn};

pub use self::core_report::{ClientCounts, CoreReport, Totals};
pub use self::health::Health;
pub use self::planes::{Planes, group_number, metadata_leader};
pub(super) use self::readiness::NodeConditions;
pub use self::warnings::OperatorWarning;
use crate::audit::{Actor, Audit, AuditEvent, AuditResult};
use crate::config::Identity;
use crate::disk::DiskReport;
use crate::options::GZIP_NOTICE;

/// The counters and earlier observations from which reports and log lines are made.
#[derive(Debug, Default)]
pub(super) struct Monitor {
    started_micros: u64,
    health: health::ReadinessTracker,
    /// Counts and logs the possible losses of acknowledged messages.
    losses: losses::Losses,
    /// Counts and logs the unread messages that strict retention deletes.
    skips: skips::Skips,
    warnings: warnings::Warnings,
    /// The progress of the replicas that lag behind their primaries.
    catch_ups: catch_up::CatchUps,
    /// The tick at which the progress of lagging groups is checked next.
    catch_ups_due: u64,
    fences: fences::Fences,
    views: view_changes::ViewChangeCounter,
    /// The counts and latencies of the sends and polls of each topic.
    pub(super) traffic: traffic::Traffic,
    /// The audit log, which records who changed what, and who was refused.
    pub(super) audit: Audit,
    /// How long each consumer group has had unread messages without advancing its offsets.
    consumer_stalls: consumer_stalls::ConsumerStalls,
    /// Warnings about consumer offsets that keep retention from deleting unread messages.
    retention_warnings: warnings::Warnings,
    /// The tick at which those offsets are checked next.
    retention_check_due: u64,
}

impl Monitor {
    pub(super) fn new(started_micros: u64) -> Self {
        Self {
            started_micros,
            ..Self::default()
        }
    }

    pub(super) fn started_micros(&self) -> u64 {
        self.started_micros
    }

    pub(super) fn on_tick(&mut self, tick: u64) {
        self.losses.on_tick(tick);
        self.skips.on_tick(tick);
        self.audit.on_tick(tick);
    }

    /// Replaces the current warnings by those that the latest check has found.
    pub(super) fn update_warnings(&mut self, found: Vec<OperatorWarning>, tick: u64) {
        self.warnings.update(found, tick);
    }

    /// Whether the node was ready at the last check.
    pub(super) fn is_ready(&self) -> bool {
        self.health.readiness.is_ready()
    }

    /// Whether all partitions were open at the last check.
    pub(super) fn has_opened_groups(&self) -> bool {
        self.health.readiness.has_opened_groups()
    }

    /// Whether it is time for [`Monitor::check`].
    pub(super) fn is_due(&self, metadata: &MetadataPlane, tick: u64) -> bool {
        self.health.is_due(metadata, tick)
    }

    /// Runs the periodic checks. Returns the node's health if it has changed.
    pub(super) fn check(
        &mut self,
        planes: Planes<'_>,
        node: NodeConditions<'_>,
        tick: u64,
    ) -> Option<Health> {
        if tick >= self.catch_ups_due {
            self.catch_ups_due = (tick + 1).next_multiple_of(catch_up::CHECK_TICKS);
            self.catch_ups.log(planes, tick);
        }
        if tick >= self.retention_check_due {
            self.retention_check_due = tick + planes.retention_check_interval();
            self.retention_warnings
                .update(planes.retention_warnings(), tick);
        }
        self.consumer_stalls.sample(planes, tick);
        self.views
            .record(GroupId::METADATA, planes.metadata.view(), View(0));
        self.health.check(planes, node, tick)
    }

    /// Counts a view change if `view` is a new view of the partition.
    pub(super) fn on_view(&mut self, metadata: &MetadataPlane, group: GroupId, view: View) {
        if let Some((_, partition)) = metadata.state().streams().partition(group) {
            self.views.record(group, view, View(partition.created_view));
        }
    }

    /// Drops the counters of deleted partitions and topics, since their ids may be reused, and logs
    /// a new or changed topic that has the option `gzip`.
    pub(super) fn on_topology_change(&mut self, metadata: &MetadataPlane, change: &TopologyChange) {
        match change {
            TopologyChange::PartitionDeleted { group, .. } => {
                self.views.last.remove(group);
                self.fences.forget(*group);
                self.traffic
                    .on_partition_deleted(metadata.state().streams(), *group);
            }
            // Any stream, topic or partition may have changed, for example by a state transfer.
            TopologyChange::Replaced => {
                let streams = metadata.state().streams();
                self.views
                    .last
                    .retain(|it, _| it.is_metadata() || streams.partition(*it).is_some());
                self.traffic = traffic::Traffic::default();
            }
            TopologyChange::PartitionCreated(spec) if spec.partition == 0 => {
                log_gzip(metadata, spec.stream, spec.topic);
            }
            TopologyChange::TopicUpdated { stream, topic, .. } => {
                log_gzip(metadata, *stream, *topic);
            }
            _ => {}
        }
    }

    /// Logs and counts a partition that was taken out of service.
    pub(super) fn on_fenced(&mut self, metadata: &MetadataPlane, group: GroupId, reason: &str) {
        self.fences.record(group, reason);
        let name = planes::group_name(metadata, group);
        warn!(%group, ?name, %reason, "partition fenced");
    }

    pub(super) fn on_loss(&mut self, metadata: &MetadataPlane, loss: &Loss, tick: u64) {
        let name = planes::group_name(metadata, loss.group);
        self.losses.record(loss, &name, tick);
    }

    pub(super) fn on_skips(&mut self, metadata: &MetadataPlane, skips: &[Skip], tick: u64) {
        for skip in skips {
            self.skips.record(skip, metadata, tick);
        }
    }

    /// Logs and counts a possible loss: the cluster continues from an old copy of its data.
    pub(super) fn on_old_copy_used(&mut self) {
        self.losses.record_old_copy_used();
    }

    /// Writes the summaries of the lines that rate limits have suppressed.
    pub(super) fn flush_log(&mut self) {
        self.losses.end_period();
        self.skips.end_period();
        self.audit.flush();
    }

    /// Builds the report. `Core::report` fills in the fields that have defaults here.
    pub(super) fn report(
        &self,
        planes: Planes<'_>,
        identity: &Identity,
        clients: ClientCounts,
        wall_micros: u64,
    ) -> CoreReport {
        let readiness = &*self.health.readiness;
        let (partitions, groups, corrupt_prepares) = planes.partition_reports();
        let stats = planes
            .partitions
            .groups()
            .filter_map(|group| planes.partitions.of(group).stats(group));
        CoreReport {
            node: identity.replica.0,
            name: identity.own().name.clone(),
            cluster: identity.cluster_name.clone(),
            ready: readiness.is_ready(),
            serving: readiness.for_serving().is_ready(),
            reasons: readiness.clone(),
            warnings: [
                &self.warnings.lasting[..],
                &self.retention_warnings.lasting,
                &self.fences.warnings(planes),
            ]
            .concat(),
            view_changes: self.views.changes,
            drained: false,
            freeze: Default::default(),
            feature_level: Default::default(),
            conversion: Default::default(),
            encryption_keys: Vec::new(),
            disk: DiskReport::default(),
            possible_losses: self.losses.total,
            polls_beyond_end: planes
                .partitions
                .planes()
                .map(|plane| plane.polls_beyond_end())
                .sum(),
            skipped_messages: self.skips.messages,
            run_time: wall_micros.saturating_sub(self.started_micros),
            time: wall_micros,
            metadata: planes.metadata_report(),
            catch_up_seconds_left: core_report::seconds_left(&groups, partitions.lagging),
            partitions,
            groups,
            fenced: self.fences.count,
            damage: planes.damage_report(),
            work: planes.partitions.work_counts(),
            totals: Totals::of(planes.metadata, stats, clients.connections),
            clients: ClientCounts {
                refusals: self.audit.refusals(),
                ..clients
            },
            corrupt_prepares,
        }
    }

    pub(super) fn check_invariants(&self, metadata: &MetadataPlane, now: u64) {
        assert!(
            self.catch_ups_due <= now + catch_up::CHECK_TICKS,
            "catching up is checked regularly"
        );
        self.audit.check_invariants(now);
        self.consumer_stalls.check_invariants(now);
        // The metadata plane reports no deleted partitions until its topology is settled.
        if metadata.is_topology_settled() {
            let streams = metadata.state().streams();
            let exists =
                |group: &GroupId| group.is_metadata() || streams.partition(*group).is_some();
            assert!(
                self.views.last.keys().all(exists),
                "a view is forgotten with its partition"
            );
            self.traffic.check_invariants(streams);
        }
    }
}

impl super::Core {
    /// Builds the report that `biplane status`, the metrics and the cluster page show.
    pub fn report(&self, planes: Planes<'_>) -> CoreReport {
        let (identity, clients) = (&self.policy.identity, self.clients.counts(&self.sessions));
        CoreReport {
            drained: self.agreement.is_drained(),
            freeze: self.freeze_report(),
            conversion: self.conversion_report(),
            feature_level: self
                .agreement
                .level_report(self.metadata.replica().config()),
            encryption_keys: self.agreement.key_report(),
            disk: self.backlog.report(),
            ..self
                .monitor
                .report(planes, identity, clients, self.wall_micros)
        }
    }

    /// Logs and counts an audit event for a request that the HTTP listener has executed or refused
    /// itself. `actor` is the request's sender.
    pub fn audit(&mut self, actor: &Actor, event: &AuditEvent, outcome: AuditResult) {
        self.monitor.audit.record(actor, event, outcome, self.tick);
    }

    pub fn consumer_stalls(&self) -> &consumer_stalls::ConsumerStalls {
        &self.monitor.consumer_stalls
    }

    pub fn traffic(&self) -> &traffic::Traffic {
        &self.monitor.traffic
    }
}

/// Logs that a topic's option `gzip` has no effect. The replies to an SDK have no place for that.
fn log_gzip(metadata: &MetadataPlane, stream: u32, topic: u32) {
    if let Some(stream) = metadata.state().streams().by_id().get(&stream)
        && let Some(topic) = stream.topics().get(&topic)
        && topic.settings().compression == Compression::Gzip
    {
        info!(stream = ?stream.name, topic = ?topic.name, "{GZIP_NOTICE}");
    }
}
