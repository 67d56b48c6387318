//! The metrics as Prometheus reads them: the names of chapter 08 section 7, and our own below
//! `biplane_` (docs/reference/metrics.md explains each).
//!
//! The page has Prometheus's text format, as its content type says. Unlike in OpenMetrics, a
//! counter is announced under its whole name, with `_total`.
//!
//! The size is bounded: series by group exist for the groups a report names, series by peer for
//! the nodes of the roster.

mod disk;
mod usage;

use std::fmt::{Display, Write as _};

use crate::core::audit::REASONS;
use crate::core::freeze::FreezeState;
use crate::core::monitor::core_report::GroupReport;
use crate::driver::queries::node_report::{LimitReport, LinkReport, NodeReport, Usage};

/// The shard in labels; this server has one.
const SHARD: &str = "shard=\"0\"";

/// Collects the lines.
#[derive(Default)]
struct Page(String);

impl Page {
    /// Writes the header of a metric family.
    fn family(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.0, "# HELP {name} {help}.\n# TYPE {name} {kind}");
    }

    fn sample(&mut self, name: &str, labels: &str, value: impl Display) {
        let _ = if labels.is_empty() {
            writeln!(self.0, "{name} {value}")
        } else {
            writeln!(self.0, "{name}{{{labels}}} {value}")
        };
    }

    /// `counts` has one bucket more than `bounds`; all times are microseconds.
    fn histogram(&mut self, name: &str, labels: &str, bounds: &[u64], counts: &[u64], sum: u64) {
        let mut until = 0;
        for (bucket, count) in counts.iter().enumerate() {
            until += count;
            let bound = bounds
                .get(bucket)
                .copied()
                .map_or("+Inf".to_owned(), seconds);
            let _ = writeln!(self.0, "{name}_bucket{{{labels},le=\"{bound}\"}} {until}");
        }
        self.sample(&format!("{name}_sum"), labels, seconds(sum));
        self.sample(&format!("{name}_count"), labels, until);
    }

    /// A family with a sample for each row of labels and value. The name decides whether it is a
    /// counter.
    fn series<V: Display>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (String, V)>,
    ) {
        let is_counter = name.ends_with("_total");
        self.family(name, if is_counter { "counter" } else { "gauge" }, help);
        for (labels, value) in rows {
            self.sample(name, &labels, value);
        }
    }

    /// A family of one sample without labels.
    fn single(&mut self, name: &str, help: &str, value: impl Display) {
        self.series(name, help, [(String::new(), value)]);
    }
}

/// A label's value: quotes, backslashes and line ends are escaped.
fn label(name: &str, value: &str) -> String {
    let mut text = format!("{name}=\"");
    for letter in value.chars() {
        match letter {
            '\\' => text.push_str("\\\\"),
            '"' => text.push_str("\\\""),
            '\n' => text.push_str("\\n"),
            other => text.push(other),
        }
    }
    text.push('"');
    text
}

/// Rows that differ in the value of one label.
fn by<V: Copy>(name: &str, rows: &[(&str, V)]) -> Vec<(String, V)> {
    rows.iter().map(|it| (label(name, it.0), it.1)).collect()
}

/// Seconds of a number of microseconds, without an error of rounding.
fn seconds(micros: u64) -> String {
    format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000)
}

/// The family that the ingest route counts.
pub(crate) fn ingest_text(without_key: u64) -> String {
    let mut page = Page::default();
    let help = "Ingested messages for which a key was asked, and none found";
    page.single("biplane_ingest_without_key_total", help, without_key);
    page.0
}

/// The other families. `requests` is what the HTTP listener has counted.
pub(crate) fn text(report: &NodeReport, usage: &Usage, requests: u64) -> String {
    let mut page = Page::default();
    page.single("http_requests_total", "HTTP requests seen", requests);
    let totals = &report.core.totals;
    page.single("streams", "Streams", totals.streams);
    page.single("topics", "Topics", totals.topics);
    page.single("partitions", "Partitions", totals.partitions);
    page.single("segments", "Segments on this node", totals.segments);
    page.single("messages", "Messages on this node", totals.messages);
    page.single("users", "Users", totals.users);
    page.single("clients", "Connected clients of this node", totals.clients);
    let dropped = report.counters.iter();
    let dropped = dropped.filter(|(name, _)| name.starts_with("dropped_"));
    let dropped: u64 = dropped.map(|(_, count)| count).sum();
    let help = "Frames for peers that were dropped";
    page.series("frame_drops_total", help, [(SHARD.to_owned(), dropped)]);
    node(&mut page, report);
    groups(&mut page, report);
    links(&mut page, report);
    refusals(&mut page, report);
    disk::write(&mut page, report);
    limits(&mut page, report);
    usage::write(&mut page, usage);
    // A comment in this format. Scripts tell by it that the page is whole.
    page.0.push_str("# EOF\n");
    page.0
}

fn node(page: &mut Page, report: &NodeReport) {
    let version = by("version", &[(report.version, 1)]);
    page.series(
        "biplane_build_info",
        "1 for the version of this node",
        version,
    );
    let certificates = || report.certificates.iter();
    page.series(
        "biplane_certificate_expiry_timestamp_seconds",
        "When the certificate in use, or an issuer above it, expires",
        certificates().map(|(listener, expiry, _)| (label("listener", listener), *expiry)),
    );
    page.series(
        "biplane_certificate_lifetime_seconds",
        "The whole period of validity of the certificate that expires then",
        certificates().map(|(listener, _, lifetime)| (label("listener", listener), *lifetime)),
    );
    page.single(
        "biplane_backup_completed_timestamp_seconds",
        "When a backup was last completed; 0 if not since the start",
        report.backed_up_at / 1_000_000,
    );
    page.single(
        "biplane_ready",
        "1 when the node has all its data and a quorum",
        u8::from(report.core.ready),
    );
    page.single(
        "biplane_serving",
        "1 when the node has the metadata and hears its primary",
        u8::from(report.core.serving),
    );
    let reasons = report.core.reasons.reasons();
    let unready = reasons.iter().map(|reason| {
        let labels = [label("scope", reason.scope), label("reason", reason.code)];
        (labels.join(","), reason.count)
    });
    let help = "Groups that are not ready by reason; 1 for a reason of the node";
    page.series("biplane_unready", help, unready);
    let codes = [
        "settings_differ",
        "disk_operation_fails",
        "partition_unusable",
        "clock_skew",
        "log_ahead",
        "log_files_large",
        "log_file_unwritable",
        "old_key_in_use",
        "retired_key_needed",
        "older_peer",
        "unsupported_release",
        "below_feature_level",
        "feature_level_not_held",
        "compression_waits",
        "compression_fails",
        "compression_lacks_space",
        "retention_blocked",
        "reload_failed",
        "certificate_expired",
        "security_setting_ignored",
        "link_refused",
        "sessions_full",
        "token_expires",
        "slow_link",
        "spread_behind_front",
    ];
    let warnings = codes.map(|code| {
        let warnings = report.core.warnings.iter().filter(|it| it.code == code);
        (label("warning", code), warnings.count())
    });
    page.series("biplane_warnings", "Warnings that last, by code", warnings);
    page.single(
        "biplane_feature_level",
        "The feature level of the cluster",
        report.core.feature_level.cluster.0,
    );
    page.single(
        "biplane_frozen",
        "1 while the node refuses applications because of a freeze",
        u8::from(report.core.freeze.state != FreezeState::Open),
    );
    page.single(
        "biplane_drained",
        "1 while the node is drained",
        u8::from(report.core.drained),
    );
    page.single(
        "biplane_partition_groups_led_elsewhere",
        "Partition groups that another node leads than the metadata group",
        report.core.partitions.led_elsewhere,
    );
    page.single(
        "biplane_needs_operator",
        "1 while the node will not become ready without an operator",
        u8::from(reasons.iter().any(|reason| reason.needs_operator)),
    );
    page.single(
        "biplane_possible_losses_total",
        "Losses, or possible losses, of messages that the replicated policy permits",
        report.core.possible_losses,
    );
    page.single(
        "biplane_polls_beyond_end_total",
        "Polls from an offset beyond the end of a partition, whose consumer will skip messages",
        report.core.polls_beyond_end,
    );
    page.single(
        "biplane_retention_skipped_messages_total",
        "Messages that strict retention has deleted before a consumer read them",
        report.core.skipped_messages,
    );
    page.single(
        "biplane_uptime_seconds",
        "Time since the start",
        seconds(report.core.run_time),
    );
    page.single(
        "biplane_message_bytes",
        "Bytes of messages on this node",
        report.core.totals.bytes,
    );
    page.single(
        "biplane_consumer_groups",
        "Consumer groups",
        report.core.totals.consumer_groups,
    );
}

fn groups(page: &mut Page, report: &NodeReport) {
    let all = &report.core.partitions;
    let states = [
        ("normal", all.normal),
        ("view_change", all.view_change),
        ("recovering", all.recovering),
    ];
    let help = "Partition groups on this node by state";
    page.series("biplane_partition_groups", help, by("state", &states));
    page.single(
        "biplane_partition_groups_led",
        "Partition groups whose primary is this node",
        all.led,
    );
    page.single(
        "biplane_partition_groups_transferring",
        "Partition groups with a state transfer",
        all.transferring,
    );
    page.single(
        "biplane_partition_groups_lagging",
        "Partition groups with committed operations that are not applied here",
        all.lagging,
    );
    page.single(
        "biplane_partition_lag_operations",
        "Committed operations of all partition groups that are not applied here",
        all.lag,
    );
    page.single(
        "biplane_partition_view_max",
        "Highest view of a partition group",
        all.view_max,
    );
    let changes = report.core.view_changes;
    let scopes = [
        ("metadata", changes.metadata),
        ("partitions", changes.partitions),
    ];
    let help = "View changes that this node has seen";
    page.series("biplane_view_changes_total", help, by("scope", &scopes));
    // A primary whose backups are gone stays in its view, but commits nothing.
    let mut reasons = report.core.reasons.reasons().iter();
    let has_quorum = !reasons.any(|it| it.scope == "metadata" && it.code == "no_quorum");
    let named = std::iter::once(&report.core.metadata).chain(&report.core.groups);
    let mut each = |name, help, field: &dyn Fn(&GroupReport) -> u64| {
        let rows = named
            .clone()
            .map(|it| (label("group", &it.group), field(it)));
        page.series(name, help, rows);
    };
    each("biplane_group_view", "View", &|it| it.view.into());
    let help = "Replica id of the primary";
    each("biplane_group_primary", help, &|it| it.primary.into());
    let help = "1 when this node is the primary and hears a quorum";
    each("biplane_group_leads", help, &|it| {
        (it.leads && has_quorum).into()
    });
    each("biplane_group_head_op", "Highest operation", &|it| it.head);
    each("biplane_group_commit_op", "Applied operation", &|it| {
        it.commit
    });
    let help = "Committed operations that are not applied here";
    each("biplane_group_lag_operations", help, &|it| it.lag);
    let states = named.map(|group| {
        let labels = [
            label("group", &group.group),
            label("status", group.status),
            label("transfer", group.transfer),
        ];
        (labels.join(","), 1)
    });
    let help = "1 for the state and the stage of state transfer a group is in";
    page.series("biplane_group_state", help, states);
}

/// Labels that name the peer of a link.
fn peer(link: &LinkReport) -> String {
    let node = label("peer", &link.node.to_string());
    format!("{node},{}", label("name", &link.name))
}

fn links(page: &mut Page, report: &NodeReport) {
    let links = || report.links.iter();
    let up = links().map(|it| (peer(it), u8::from(it.up)));
    page.series("biplane_link_up", "1 when the peer is connected", up);
    let queued = links().map(|it| (peer(it), it.queued));
    let help = "Frames that wait to be written to the peer";
    page.series("biplane_link_queued_frames", help, queued);
    let queued = links().map(|link| (peer(link), link.figures.queued_bytes));
    let help = "Bytes that wait to be written to the peer";
    page.series("biplane_link_queued_bytes", help, queued);
    let round_trips =
        links().filter_map(|link| Some((peer(link), seconds(link.figures.round_trip_micros?))));
    let help = "The round trip to the peer, with the queues on the way";
    page.series("biplane_link_round_trip_seconds", help, round_trips);
    let left = report.core.catch_up_seconds_left.unwrap_or(0);
    let help = "The estimated time that repairs and state transfers still need";
    page.single("biplane_catch_up_seconds_left", help, left);

    let (mut dropped, mut refused, mut frames, mut bytes) = (vec![], vec![], vec![], vec![]);
    for link in links() {
        let of_peer = |(labels, count): (String, u64)| (format!("{},{labels}", peer(link)), count);
        dropped.extend(by("reason", &link.dropped).into_iter().map(of_peer));
        refused.extend(by("reason", &link.refused).into_iter().map(of_peer));
        for (direction, flows) in [("sent", &link.sent), ("received", &link.received)] {
            for flow in flows {
                let labels = [
                    label("direction", direction),
                    label("traffic", flow.traffic),
                ];
                frames.push(of_peer((labels.join(","), flow.frames)));
                bytes.push(of_peer((labels.join(","), flow.bytes)));
            }
        }
    }
    let help = "Frames for the peer that were dropped, by reason";
    page.series("biplane_link_frames_dropped_total", help, dropped);
    let help = "Frames of the peer that were discarded, by reason";
    page.series("biplane_link_frames_refused_total", help, refused);
    let help = "Frames exchanged with the peer, by purpose";
    page.series("biplane_link_frames_total", help, frames);
    let help = "Bytes exchanged with the peer, by purpose";
    page.series("biplane_link_bytes_total", help, bytes);
    page.series(
        "biplane_mesh_events_total",
        "Events on the links to other nodes, by kind",
        by("kind", &report.counters),
    );
}

fn refusals(page: &mut Page, report: &NodeReport) {
    let reasons = REASONS.iter().map(|reason| label("reason", reason));
    page.series(
        "biplane_access_refused_total",
        "Logins and requests that were refused for a credential or a right, by reason",
        reasons.zip(report.core.clients.refusals),
    );
    page.series(
        "biplane_seal_failures_total",
        "Checksum mismatches, by kind of data",
        by("kind", &report.seal_failures),
    );
    page.series(
        "biplane_client_frames_refused_total",
        "Client frames that are not valid requests, by reason",
        by("reason", &report.refused),
    );
    let help = "Partitions whose files could not be used";
    page.single("biplane_partitions_fenced_total", help, report.core.fenced);
    let damage = &report.core.damage;
    let help = "Damaged ranges and files that are not repaired yet";
    page.single("biplane_damaged_ranges", help, damage.count);
    page.single(
        "biplane_damage_found_total",
        "Damaged ranges and files that were found",
        damage.found,
    );
    page.single(
        "biplane_damage_repaired_total",
        "Damaged ranges and files that were repaired",
        damage.repaired,
    );
    page.single(
        "biplane_scrub_bytes_total",
        "Bytes that the scrub has read",
        damage.scrub_bytes,
    );
    page.single(
        "biplane_scrub_passes_total",
        "Complete passes of the scrub",
        damage.scrub_passes,
    );
    let work = report.core.work;
    let help = "Inputs and ticks that partitions have handled";
    page.single("biplane_partition_visits_total", help, work.group_visits);
    let help = "Visits after which a partition ran all of its state machines";
    page.single("biplane_partition_settles_total", help, work.settles);
}

fn limits(page: &mut Page, report: &NodeReport) {
    let mut each = |name, help, field: fn(&LimitReport) -> Option<u64>| {
        let row = |it: &LimitReport| Some((label("limit", it.name), field(it)?));
        page.series(name, help, report.limits.iter().filter_map(row));
    };
    each("biplane_limit", "A limit of this node", |it| it.max);
    let help = "How much of a limit is in use";
    each("biplane_limit_used", help, |it| it.used);
    let help = "How often a limit refused, delayed or dropped something";
    each("biplane_limit_reached_total", help, |it| it.reached);
}

#[cfg(test)]
mod tests;
