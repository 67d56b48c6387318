//! The table of `biplane status`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde_json::Value;

use super::width::{tables, wrapped};
use super::{ClusterStatus, NodeStatus};
use crate::config::ConfigSize;
use crate::driver::observe::printable;
use crate::tools::words;

/// The tables and sentences, in 80 columns.
pub(super) fn text(status: &ClusterStatus) -> String {
    let mut out = String::new();
    if status.complete {
        let no_primary = if status.has_asked_all() {
            "none"
        } else {
            "unknown"
        };
        let primary = printable(status.primary.as_deref().unwrap_or(no_primary));
        let cluster = printable(&status.cluster);
        let _ = writeln!(out, "cluster {cluster}   metadata primary {primary}\n");
    }
    nodes(&mut out, status);
    replication(&mut out, status);
    freeze(&mut out, status);
    feature_level(&mut out, status);
    conversion(&mut out, status);
    compression(&mut out, status);
    encryption_keys(&mut out, status);
    reasons(&mut out, status);
    warnings(&mut out, status);
    damage(&mut out, status);
    link_figures(&mut out, status);
    links(&mut out, status);
    work(&mut out, status);
    wrapped(&out)
}

/// Lines of cells, each column as wide as its widest cell.
pub(in crate::tools) fn columns(lines: &[Vec<String>]) -> String {
    let width = |column: usize| lines.iter().map(|it| it[column].chars().count()).max();
    let widths: Vec<usize> = (0..lines[0].len()).filter_map(width).collect();
    let mut out = String::new();
    for line in lines {
        for (cell, width) in line.iter().zip(&widths) {
            let _ = write!(out, "{cell:<width$}  ");
        }
        out.truncate(out.trim_end().len());
        out.push('\n');
    }
    out
}

/// The HTTP API gives exact sizes, such as `78794196 KiB`.
fn size(text: &str) -> String {
    ConfigSize::parse(text).map_or_else(|_| printable(text), |size| words::bytes(size.0))
}

pub(in crate::tools) fn word(value: &Value) -> String {
    printable(value.as_str().unwrap_or("?"))
}

fn name(node: &NodeStatus) -> String {
    if node.name.is_empty() {
        "?".to_owned()
    } else {
        printable(&node.name)
    }
}

fn name_or_address(node: &NodeStatus) -> String {
    if node.name.is_empty() {
        node.address.clone()
    } else {
        name(node)
    }
}

pub(in crate::tools) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(in crate::tools) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

fn dropped(report: &Value) -> u64 {
    let counters = items(&report["counters"]);
    let dropped = counters.filter(|counter| {
        let name = counter[0].as_str();
        name.is_some_and(|name| name.starts_with("dropped_"))
    });
    dropped.map(|counter| number(&counter[1])).sum()
}

/// The state of each node, and why a node has given no report.
fn nodes(out: &mut String, status: &ClusterStatus) {
    let head = ["node", "address", "state", "role", "version", "disk free"];
    let mut lines = vec![head.map(str::to_owned).to_vec()];
    for node in &status.nodes {
        let mut cells = vec![name(node), node.address.clone()];
        match (&node.report, &node.problem) {
            (Some(report), _) => cells.extend(state_cells(node, report)),
            (None, Some(_)) => cells.push("unknown".to_owned()),
            (None, None) => cells.push("no answer".to_owned()),
        }
        cells.resize(head.len(), String::new());
        lines.push(cells);
    }
    out.push_str(&tables(&lines, 1));
    for node in &status.nodes {
        if let Some(problem) = &node.problem {
            let _ = writeln!(out, "\n{}: {}", name_or_address(node), printable(problem));
        }
    }
}

fn state_cells(node: &NodeStatus, report: &Value) -> [String; 4] {
    let metadata = &report["metadata"];
    let state = if node.is_ready() {
        if is_frozen(&report["freeze"]) {
            "frozen"
        } else if report["drained"] == true {
            "drained"
        } else {
            "ready"
        }
    } else {
        "not ready"
    };
    let status = metadata["status"].as_str().unwrap_or("?");
    let role = match (metadata["leads"] == Value::Bool(true), status) {
        (true, _) => "primary",
        (false, "normal") => "backup",
        (false, other) => other,
    };
    let disk = node.disk.as_ref();
    let disk = disk.map_or_else(
        || "?".to_owned(),
        |(free, total)| format!("{} of {}", size(free), size(total)),
    );
    [
        state.to_owned(),
        printable(role),
        word(&report["version"]),
        disk,
    ]
}

/// The counts of each node that has given a report.
fn replication(out: &mut String, status: &ClusterStatus) {
    const COUNTS: [(&str, &str); 6] = [
        ("view", "/metadata/view"),
        ("applied", "/metadata/commit"),
        ("behind", "/metadata/lag"),
        ("groups", "/partitions/groups"),
        ("led", "/partitions/led"),
        ("lagging", "/partitions/lagging"),
    ];
    let head = [&["node"], &COUNTS.map(|(title, _)| title)[..], &["dropped"]].concat();
    let mut lines = vec![Vec::from_iter(head.into_iter().map(str::to_owned))];
    for node in &status.nodes {
        let Some(report) = &node.report else {
            continue;
        };
        let mut cells = vec![name(node)];
        cells.extend(COUNTS.map(|(_, field)| number(node.field(field)).to_string()));
        cells.push(dropped(report).to_string());
        lines.push(cells);
    }
    if lines.len() > 1 {
        let _ = write!(out, "\n{}", tables(&lines, 1));
    }
}

/// A node that gave no report counts as not frozen.
fn is_frozen(freeze: &Value) -> bool {
    freeze["state"]
        .as_str()
        .is_some_and(|state| state != "open")
}

/// Writes the state of a freeze, as the primary reports it, or else any frozen node.
fn freeze(out: &mut String, status: &ClusterStatus) {
    let frozen = status
        .nodes
        .iter()
        .filter(|node| is_frozen(node.field("/freeze")));
    let Some(node) = frozen.max_by_key(|node| status.primary.as_ref() == Some(&node.name)) else {
        return;
    };
    let freeze = node.field("/freeze");
    let _ = writeln!(
        out,
        "\n{}: applications are refused since {}; `biplane freeze --undo` ends that",
        word(&freeze["state"]),
        words::time(number(&freeze["since"]))
    );
    if freeze["waits_for"].is_string() {
        let _ = writeln!(out, "  waiting for {}", word(&freeze["waits_for"]));
    }
}

/// The cluster's level, and what keeps it there.
fn feature_level(out: &mut String, status: &ClusterStatus) {
    let reports = status.nodes.iter().map(|node| node.field("/feature_level"));
    let rank = |report: &&Value| (number(&report["cluster"]), number(&report["build"]));
    let Some(report) = reports.filter(|report| report.is_object()).max_by_key(rank) else {
        return;
    };
    let (cluster, build) = rank(&report);
    let _ = writeln!(out, "\nfeature level {cluster} of {build}");
    for obstacle in items(&report["obstacles"]) {
        let _ = writeln!(out, "  {}", word(obstacle));
    }
}

/// The progress of the running conversions, which every node reports for the whole cluster.
fn conversion(out: &mut String, status: &ClusterStatus) {
    let mut reports = status.nodes.iter().map(|node| node.field("/conversion"));
    let Some(report) = reports.find(|report| report["topics"][0].is_object()) else {
        return;
    };
    let sum = |key| {
        items(&report["topics"])
            .map(|it| number(&it[key]))
            .sum::<u64>()
    };
    let topics = words::counted(items(&report["topics"]).count() as u64, "topic");
    let (done, all) = (
        sum("converted"),
        words::counted(sum("partitions"), "partition"),
    );
    let _ = writeln!(out, "\nconverting {topics} to persisted: {done} of {all}");
    if report["waits_for"].is_string() {
        let _ = writeln!(out, "  waiting for {}", word(&report["waits_for"]));
    }
}

/// The plain, stored and waiting bytes of each node, if any node has the setting or saves space.
fn compression(out: &mut String, status: &ClusterStatus) {
    let head = [
        "node",
        "compression",
        "plain",
        "stored",
        "waiting",
        "kept free",
    ];
    let mut lines = vec![head.map(str::to_owned).to_vec()];
    let mut is_used = false;
    for node in &status.nodes {
        let report = node.field("/compression");
        let Some(is_on) = report["enabled"].as_bool() else {
            continue;
        };
        is_used |= is_on || report["stored_bytes"] != report["plain_bytes"];
        let mut cells = vec![name(node), if is_on { "on" } else { "off" }.to_owned()];
        let fields = ["plain_bytes", "stored_bytes", "waiting_bytes", "room_bytes"];
        cells.extend(fields.map(|field| words::bytes(number(&report[field]))));
        lines.push(cells);
    }
    if is_used {
        let _ = write!(out, "\n{}", tables(&lines, 1));
    }
}

/// What each node does with each key, and whether the key can be retired.
fn encryption_keys(out: &mut String, status: &ClusterStatus) {
    let mut keys: BTreeMap<String, Vec<(&NodeStatus, &Value)>> = BTreeMap::new();
    for node in &status.nodes {
        for key in items(node.field("/encryption_keys")) {
            keys.entry(word(&key["fingerprint"]))
                .or_default()
                .push((node, key));
        }
    }
    for (fingerprint, reports) in keys {
        let any_says = |field: &str| reports.iter().any(|(_, key)| key[field] == true);
        let need = if any_says("may_be_needed") {
            "retained messages may need it"
        } else if reports.iter().all(|(_, key)| key["role"] == "retired") {
            continue;
        } else if any_says("was_used") {
            "no retained message needs it"
        } else {
            "it has not been used"
        };
        let roles = reports
            .iter()
            .map(|(node, key)| format!("{} {}", name(node), word(&key["role"])));
        let roles = Vec::from_iter(roles).join(", ");
        let _ = writeln!(out, "\nencryption key {fingerprint}\n  {roles}; {need}");
    }
}

/// Why nodes are not ready, and what to do about it.
fn reasons(out: &mut String, status: &ClusterStatus) {
    if !status.is_in_one_view() {
        let _ = writeln!(out, "\nthe nodes are in different metadata views");
    }
    for node in status.nodes.iter().filter(|node| !node.reasons.is_empty()) {
        let _ = writeln!(out, "\n{} is not ready", name_or_address(node));
        for reason in &node.reasons {
            let scope = word(&reason["scope"]);
            let code = word(&reason["code"]);
            let _ = write!(out, "  {scope}");
            if scope == "partitions" {
                let groups = items(&reason["groups"]);
                let groups: Vec<String> = groups.map(word).collect();
                let _ = write!(out, " {}", groups.join(", "));
                let more = number(&reason["count"]).saturating_sub(groups.len() as u64);
                if more > 0 {
                    let _ = write!(out, " and {more} more");
                }
            }
            let _ = writeln!(out, ": {} ({code})", word(&reason["message"]));
            if reason["advice"].is_string() {
                let _ = writeln!(out, "    what to do: {}", word(&reason["advice"]));
            }
        }
    }
}

/// What the nodes warn of, and the partitions that have not followed the metadata primary.
fn warnings(out: &mut String, status: &ClusterStatus) {
    // Offsets and messages are replicated, so every node has the same warnings about them.
    const SHARED: [&str; 2] = ["retention_blocked", "retired_key_needed"];
    let mut shown = BTreeSet::new();
    for node in &status.nodes {
        let elsewhere = number(node.field("/partitions/led_elsewhere"));
        if elsewhere > 0 && status.primary.as_ref() == Some(&node.name) {
            let _ = writeln!(
                out,
                "\npartitions that {} does not lead: {elsewhere}",
                name(node)
            );
        }
        let is_reason = |it: &&Value| {
            node.reasons
                .iter()
                .any(|one| one["message"] == it["message"])
        };
        for warning in node.warnings().filter(|it| !is_reason(it)) {
            let [message, code, advice] =
                ["message", "code", "advice"].map(|it| word(&warning[it]));
            if SHARED.contains(&code.as_str()) && !shown.insert(message.clone()) {
                continue;
            }
            let _ = writeln!(
                out,
                "\n{} warns\n  {message} ({code})\n    what to do: {advice}",
                name(node)
            );
        }
    }
}

/// The damaged messages and files of each node.
fn damage(out: &mut String, status: &ClusterStatus) {
    for node in &status.nodes {
        let count = number(node.field("/damage/count"));
        let Some(ranges) = node
            .field("/damage/ranges")
            .as_array()
            .filter(|_| count > 0)
        else {
            continue;
        };
        let _ = writeln!(out, "\ndamage on {}", name(node));
        for range in ranges {
            let _ = write!(
                out,
                "  {} ({}): ",
                word(&range["name"]),
                word(&range["group"])
            );
            if let Some(first) = range["first_offset"].as_u64() {
                let _ = write!(
                    out,
                    "offsets {first} to {} in ",
                    number(&range["last_offset"])
                );
            }
            let _ = writeln!(out, "{}", word(&range["file"]));
        }
        if count > ranges.len() as u64 {
            let _ = writeln!(out, "  and {} more", count - ranges.len() as u64);
        }
    }
}

/// The round trip, rate and queue of each link that its node has measured.
fn link_figures(out: &mut String, status: &ClusterStatus) {
    let head = ["from", "to", "round trip", "sent", "received", "queued"];
    let mut lines = vec![head.map(str::to_owned).to_vec()];
    for node in &status.nodes {
        for link in items(node.field("/links")) {
            let Some(micros) = link["round_trip_micros"].as_u64() else {
                continue;
            };
            let bytes = |field: &str| words::bytes(number(&link[field]));
            lines.push(vec![
                name(node),
                word(&link["name"]),
                format!("{:.1} ms", micros as f64 / 1e3),
                format!("{}/s", bytes("sent_per_second")),
                format!("{}/s", bytes("received_per_second")),
                bytes("queued_bytes"),
            ]);
        }
    }
    if lines.len() > 1 {
        let _ = write!(out, "\n{}", tables(&lines, 2));
    }
}

/// Links that are down or lost frames, as the node at their end sees them.
fn links(out: &mut String, status: &ClusterStatus) {
    let mut head = true;
    for node in &status.nodes {
        for link in items(node.field("/links")) {
            let lost = losses(link);
            let is_up = link["up"] == Value::Bool(true);
            if is_up && lost.is_empty() {
                continue;
            }
            if head {
                out.push('\n');
                head = false;
            }
            let peer = word(&link["name"]);
            let state = if is_up { "up" } else { "down" };
            let _ = write!(out, "link {} to {peer}: {state}", name(node));
            if !lost.is_empty() {
                let _ = write!(out, "; frames dropped: {}", lost.join(", "));
            }
            out.push('\n');
        }
    }
}

/// Frames for a peer that were dropped, by reason, where there are any.
fn losses(link: &Value) -> Vec<String> {
    let counts = items(&link["dropped"]);
    let counts = counts.filter(|count| number(&count[1]) > 0);
    counts
        .map(|count| {
            let reason = count[0].as_str().unwrap_or("?").replace('_', " ");
            format!("{} {reason}", number(&count[1]))
        })
        .collect()
}

/// Repairs and transfers: how far they are, how long they will take, and what went wrong last
/// where nothing runs.
fn work(out: &mut String, status: &ClusterStatus) {
    let mut head = true;
    for node in &status.nodes {
        for group in std::iter::once(node.field("/metadata")).chain(items(node.field("/groups"))) {
            let lag = number(&group["lag"]);
            let work = &group["work"];
            if lag == 0 && work.is_null() {
                continue;
            }
            if head {
                let _ = writeln!(out, "\nrepairs and transfers");
                head = false;
            }
            let group_name = word(&group["name"]);
            let said = if work.is_null() {
                format!("waiting, {lag} operations behind")
            } else {
                progress(work)
            };
            let _ = write!(out, "  {} {group_name}: {said}", name(node));
            if let Some(trouble) = group["trouble"].as_str() {
                let _ = write!(out, "; last: {}", printable(trouble));
            }
            out.push('\n');
        }
        if let Some(left) = node.field("/catch_up_seconds_left").as_u64() {
            let left = words::span(left);
            let _ = writeln!(out, "  {}: about {left} left in all", name(node));
        }
    }
}

fn progress(work: &Value) -> String {
    let text = |key: &str| work[key].as_str().unwrap_or("?");
    let (done, total) = (number(&work["done"]), number(&work["total"]));
    let part = (done * 100).checked_div(total).unwrap_or(0);
    let kind = text("kind");
    let phase = text("phase");
    let unit = text("unit");
    let peer = number(&work["peer"]);
    let rate = number(&work["per_second"]);
    let left = work["seconds_left"].as_u64().map(words::span);
    let left = left.map_or(String::new(), |left| format!(", about {left} left"));
    format!(
        "{kind} from replica {peer}, {phase}: {part} %, {done} of {total} {unit}, {rate} a \
         second{left}"
    )
}

#[cfg(test)]
mod tests;
