//! The metrics as Prometheus reads them: the names of chapter 08 section 7, and our own below
//! `biplane_` (docs/reference/metrics.md explains each).
//!
//! The size is bounded: series by group exist for the groups a report names, series by peer for
//! the nodes of the roster.

mod usage;

use std::fmt::{Display, Write as _};

use crate::core::monitor::core_report::GroupReport;
use crate::driver::peer::counters::FlowReport;
use crate::driver::queries::node_report::{LimitReport, LinkReport, NodeReport, Usage};
use crate::driver::storage::file_disk::sync_meter::BOUNDS_MICROS;

/// The shard in labels; this server has one.
const SHARD: &str = "shard=\"0\"";

/// Collects the lines.
#[derive(Default)]
struct Page(String);

impl Page {
    /// Says what the samples that follow are.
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

    fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "gauge", help);
        self.sample(name, "", value);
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

/// Seconds of a number of microseconds, without an error of rounding.
fn seconds(micros: u64) -> String {
    format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000)
}

/// The whole page. `requests` is what the HTTP listener has counted.
pub(crate) fn text(report: &NodeReport, usage: &Usage, requests: u64) -> String {
    let mut page = Page::default();
    page.family("http_requests", "counter", "HTTP requests seen");
    page.sample("http_requests_total", "", requests);
    let totals = &report.core.totals;
    page.gauge("streams", "Streams", totals.streams);
    page.gauge("topics", "Topics", totals.topics);
    page.gauge("partitions", "Partitions", totals.partitions);
    page.gauge("segments", "Segments on this node", totals.segments);
    page.gauge("messages", "Messages on this node", totals.messages);
    page.gauge("users", "Users", totals.users);
    page.gauge("clients", "Connected clients of this node", totals.clients);
    let dropped = report.counters.iter();
    let dropped = dropped.filter(|(name, _)| name.starts_with("dropped_"));
    let dropped: u64 = dropped.map(|(_, count)| count).sum();
    page.family(
        "frame_drops",
        "counter",
        "Frames for peers that were dropped",
    );
    page.sample("frame_drops_total", SHARD, dropped);
    node(&mut page, report);
    groups(&mut page, report);
    links(&mut page, report);
    refusals(&mut page, report);
    syncs(&mut page, report);
    limits(&mut page, report);
    usage::write(&mut page, usage);
    page.0.push_str("# EOF\n");
    page.0
}

fn node(page: &mut Page, report: &NodeReport) {
    page.family(
        "biplane_build_info",
        "gauge",
        "1 for the version of this node",
    );
    page.sample("biplane_build_info", &label("version", report.version), 1);
    let name = "biplane_certificate_expiry_timestamp_seconds";
    page.family(name, "gauge", "When the certificate in use expires");
    for (listener, expiry) in &report.certificates {
        page.sample(name, &label("listener", listener), expiry);
    }
    page.gauge(
        "biplane_ready",
        "1 when the node has all its data and a quorum",
        u8::from(report.core.ready),
    );
    page.gauge(
        "biplane_serving",
        "1 when the node has the metadata and hears its primary",
        u8::from(report.core.serving),
    );
    let reasons = report.core.reasons.reasons();
    page.family(
        "biplane_unready",
        "gauge",
        "Groups that are not ready by reason; 1 for a reason of the node",
    );
    for reason in reasons {
        let labels = [label("scope", reason.scope), label("reason", reason.code)];
        page.sample("biplane_unready", &labels.join(","), reason.count);
    }
    page.family("biplane_warnings", "gauge", "Warnings that last, by code");
    for code in [
        "settings_differ",
        "clock_skew",
        "log_ahead",
        "older_peer",
        "retention_blocked",
        "reload_failed",
    ] {
        let warnings = report.core.warnings.iter().filter(|it| it.code == code);
        page.sample(
            "biplane_warnings",
            &label("warning", code),
            warnings.count(),
        );
    }
    page.gauge(
        "biplane_drained",
        "1 while the node is drained",
        u8::from(report.core.drained),
    );
    page.gauge(
        "biplane_partition_groups_led_elsewhere",
        "Partition groups that another node leads than the metadata group",
        report.core.partitions.led_elsewhere,
    );
    page.gauge(
        "biplane_needs_operator",
        "1 while the node will not become ready without an operator",
        u8::from(reasons.iter().any(|reason| reason.needs_operator)),
    );
    page.family(
        "biplane_possible_losses",
        "counter",
        "Losses, or possible losses, of messages that the replicated policy permits",
    );
    page.sample(
        "biplane_possible_losses_total",
        "",
        report.core.possible_losses,
    );
    page.gauge(
        "biplane_uptime_seconds",
        "Time since the start",
        seconds(report.core.run_time),
    );
    page.gauge(
        "biplane_message_bytes",
        "Bytes of messages on this node",
        report.core.totals.bytes,
    );
    page.gauge(
        "biplane_consumer_groups",
        "Consumer groups",
        report.core.totals.consumer_groups,
    );
}

fn groups(page: &mut Page, report: &NodeReport) {
    let all = &report.core.partitions;
    page.family(
        "biplane_partition_groups",
        "gauge",
        "Partition groups on this node by state",
    );
    for (state, count) in [
        ("normal", all.normal),
        ("view_change", all.view_change),
        ("recovering", all.recovering),
    ] {
        page.sample("biplane_partition_groups", &label("state", state), count);
    }
    for (name, help, value) in [
        (
            "biplane_partition_groups_led",
            "Partition groups whose primary is this node",
            all.led,
        ),
        (
            "biplane_partition_groups_transferring",
            "Partition groups with a state transfer",
            all.transferring,
        ),
        (
            "biplane_partition_groups_lagging",
            "Partition groups with committed operations that are not applied here",
            all.lagging,
        ),
        (
            "biplane_partition_lag_operations",
            "Committed operations of all partition groups that are not applied here",
            all.lag,
        ),
        (
            "biplane_partition_view_max",
            "Highest view of a partition group",
            u64::from(all.view_max),
        ),
    ] {
        page.gauge(name, help, value);
    }
    let changes = report.core.view_changes;
    page.family(
        "biplane_view_changes",
        "counter",
        "View changes that this node has seen",
    );
    for (scope, count) in [
        ("metadata", changes.metadata),
        ("partitions", changes.partitions),
    ] {
        page.sample("biplane_view_changes_total", &label("scope", scope), count);
    }
    // A primary whose backups are gone stays in its view, but commits nothing.
    let mut reasons = report.core.reasons.reasons().iter();
    let has_quorum = !reasons.any(|it| it.scope == "metadata" && it.code == "no_quorum");
    let named = || {
        let all = std::iter::once(&report.core.metadata).chain(&report.core.groups);
        all.map(|it| GroupReport {
            leads: it.leads && has_quorum,
            ..it.clone()
        })
    };
    type Field = fn(&GroupReport) -> u64;
    let fields: [(&str, &str, Field); 6] = [
        ("biplane_group_view", "View", |group| group.view.into()),
        (
            "biplane_group_primary",
            "Replica id of the primary",
            |group| group.primary.into(),
        ),
        (
            "biplane_group_leads",
            "1 when this node is the primary and hears a quorum",
            |group| group.leads.into(),
        ),
        ("biplane_group_head_op", "Highest operation", |group| {
            group.head
        }),
        ("biplane_group_commit_op", "Applied operation", |group| {
            group.commit
        }),
        (
            "biplane_group_lag_operations",
            "Committed operations that are not applied here",
            |group| group.lag,
        ),
    ];
    for (name, help, field) in fields {
        page.family(name, "gauge", help);
        for group in named() {
            page.sample(name, &label("group", &group.group), field(&group));
        }
    }
    page.family(
        "biplane_group_state",
        "gauge",
        "1 for the state and the stage of state transfer a group is in",
    );
    for group in named() {
        let labels = [
            label("group", &group.group),
            label("status", group.status),
            label("transfer", group.transfer),
        ];
        page.sample("biplane_group_state", &labels.join(","), 1);
    }
}

/// Labels that name the peer of a link.
fn peer(link: &LinkReport) -> String {
    let node = label("peer", &link.node.to_string());
    format!("{node},{}", label("name", &link.name))
}

/// Counts by peer and reason.
type ByReason = fn(&LinkReport) -> &[(&'static str, u64)];

fn links(page: &mut Page, report: &NodeReport) {
    page.family("biplane_link_up", "gauge", "1 when the peer is connected");
    for link in &report.links {
        page.sample("biplane_link_up", &peer(link), u8::from(link.up));
    }
    let name = "biplane_link_queued_frames";
    page.family(name, "gauge", "Frames that wait to be written to the peer");
    for link in &report.links {
        page.sample(name, &peer(link), link.queued);
    }
    let families: [(&str, &str, ByReason); 2] = [
        (
            "biplane_link_frames_dropped",
            "Frames for the peer that were dropped, by reason",
            |link| &link.dropped,
        ),
        (
            "biplane_link_frames_refused",
            "Frames of the peer that were discarded, by reason",
            |link| &link.refused,
        ),
    ];
    for (name, help, counts) in families {
        page.family(name, "counter", help);
        for link in &report.links {
            for (reason, count) in counts(link) {
                let labels = format!("{},{}", peer(link), label("reason", reason));
                page.sample(&format!("{name}_total"), &labels, count);
            }
        }
    }
    flows(page, report);
    page.family(
        "biplane_mesh_events",
        "counter",
        "Events on the links to other nodes, by kind",
    );
    for (name, count) in &report.counters {
        let labels = label("kind", name);
        page.sample("biplane_mesh_events_total", &labels, count);
    }
}

fn flows(page: &mut Page, report: &NodeReport) {
    type Field = fn(&FlowReport) -> u64;
    let families: [(&str, &str, Field); 2] = [
        (
            "biplane_link_frames",
            "Frames exchanged with the peer, by purpose",
            |flow| flow.frames,
        ),
        (
            "biplane_link_bytes",
            "Bytes exchanged with the peer, by purpose",
            |flow| flow.bytes,
        ),
    ];
    for (name, help, field) in families {
        page.family(name, "counter", help);
        for link in &report.links {
            for (direction, flows) in [("sent", &link.sent), ("received", &link.received)] {
                for flow in flows {
                    let (direction, traffic) = (
                        label("direction", direction),
                        label("traffic", flow.traffic),
                    );
                    let labels = format!("{},{direction},{traffic}", peer(link));
                    page.sample(&format!("{name}_total"), &labels, field(flow));
                }
            }
        }
    }
}

fn refusals(page: &mut Page, report: &NodeReport) {
    page.family(
        "biplane_seal_failures",
        "counter",
        "Checksum mismatches, by kind of data",
    );
    for (kind, count) in &report.seal_failures {
        page.sample("biplane_seal_failures_total", &label("kind", kind), count);
    }
    page.family(
        "biplane_client_frames_refused",
        "counter",
        "Client frames that are not valid requests, by reason",
    );
    for (reason, count) in &report.refused {
        let labels = label("reason", reason);
        page.sample("biplane_client_frames_refused_total", &labels, count);
    }
    page.family(
        "biplane_partitions_fenced",
        "counter",
        "Partitions whose files could not be used",
    );
    page.sample("biplane_partitions_fenced_total", "", report.core.fenced);
    let damage = &report.core.damage;
    let help = "Damaged ranges and files that are not repaired yet";
    page.gauge("biplane_damaged_ranges", help, damage.count);
    for (name, help, value) in [
        (
            "damage_found",
            "Damaged ranges and files that were found",
            damage.found,
        ),
        (
            "damage_repaired",
            "Damaged ranges and files that were repaired",
            damage.repaired,
        ),
        (
            "scrub_bytes",
            "Bytes that the scrub has read",
            damage.scrub_bytes,
        ),
        (
            "scrub_passes",
            "Complete passes of the scrub",
            damage.scrub_passes,
        ),
    ] {
        page.family(&format!("biplane_{name}"), "counter", help);
        page.sample(&format!("biplane_{name}_total"), "", value);
    }
}

fn limits(page: &mut Page, report: &NodeReport) {
    type Field = fn(&LimitReport) -> Option<u64>;
    let families: [(&str, &str, &str, Field); 3] = [
        ("biplane_limit", "gauge", "A limit of this node", |it| {
            it.max
        }),
        (
            "biplane_limit_used",
            "gauge",
            "How much of a limit is in use",
            |it| it.used,
        ),
        (
            "biplane_limit_reached",
            "counter",
            "How often a limit refused, delayed or dropped something",
            |it| it.reached,
        ),
    ];
    for (name, kind, help, field) in families {
        page.family(name, kind, help);
        let suffix = if kind == "counter" { "_total" } else { "" };
        for limit in &report.limits {
            if let Some(value) = field(limit) {
                page.sample(
                    &format!("{name}{suffix}"),
                    &label("limit", limit.name),
                    value,
                );
            }
        }
    }
}

fn syncs(page: &mut Page, report: &NodeReport) {
    let name = "biplane_disk_sync_seconds";
    page.family(name, "histogram", "Latency of disk syncs, by kind of data");
    for times in &report.syncs {
        let of = label("of", times.of);
        page.histogram(name, &of, &BOUNDS_MICROS, &times.counts, times.micros);
    }
}

#[cfg(test)]
mod tests;
