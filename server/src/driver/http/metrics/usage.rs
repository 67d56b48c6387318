//! The series by topic and by consumer. Users choose their number and the length of their labels,
//! so each section takes the largest topics or the greatest lags until its bytes are used up.

use std::collections::BTreeMap;

use super::{Page, by, label};
use crate::core::monitor::traffic::{LATENCY_BOUNDS_MICROS, Requests};
use crate::core::monitor::usage::{ConsumerRow, TopicName, TopicRow};
use crate::driver::queries::node_report::Usage;

/// Bytes of each of the four sections.
const SECTION_BYTES_MAX: usize = 400_000;
/// The stalls get a quarter of a section's bytes, the longest first.
const STALL_WEIGHT: usize = 4;
/// A line without the labels of its row: name, bucket and value.
const LINE_BYTES_MAX: usize = 76;

/// The first rows that fit, if each has its labels on `lines` lines.
fn fitting<T>(rows: impl Iterator<Item = (String, T)>, lines: usize) -> Vec<(String, T)> {
    let mut bytes = 0;
    let fits = |(labels, _): &(String, T)| {
        bytes += lines * (labels.len() + LINE_BYTES_MAX);
        bytes <= SECTION_BYTES_MAX
    };
    rows.take_while(fits).collect()
}

fn topic_labels(of: &TopicName) -> String {
    [label("stream", &of.stream), label("topic", &of.topic)].join(",")
}

fn consumer_labels(row: &ConsumerRow) -> String {
    let (kind, consumer) = (label("kind", row.kind), label("consumer", &row.consumer));
    format!("{},{kind},{consumer}", topic_labels(&row.of))
}

pub(super) fn write(page: &mut Page, usage: &Usage) {
    let help = "The greatest lag of a consumer or consumer group in a topic";
    if let Some(lag) = usage.lag_max {
        page.single("biplane_consumer_lag_max_messages", help, lag);
        let help = "The longest time for which a group has had unread messages without moving";
        page.single(
            "biplane_consumer_stalled_max_seconds",
            help,
            usage.stalled_seconds_max,
        );
    }
    let shown = topics(page, &usage.topics.rows);
    let omitted = [
        ("topics", usage.topics.matched - shown),
        ("latencies", latencies(page, &usage.topics.rows)),
        (
            "consumers",
            usage.consumers.matched - consumers(page, &usage.consumers.rows),
        ),
    ];
    let help = "What has no series, for lack of space, of current data or of read_servers";
    page.series("biplane_omitted", help, by("of", &omitted));
    // A new token may have the name of an expired one that is still in use. The earlier one counts.
    let expiries = usage.tokens.iter().rev().map(|it| {
        let labels = [label("user", &it.user), label("token", &it.name)];
        (labels.join(","), it.expiry / 1_000_000)
    });
    page.series(
        "biplane_token_expiry_timestamp_seconds",
        "When an access token that a client of this node uses expires",
        BTreeMap::from_iter(expiries),
    );
}

/// Returns how many are shown.
fn topics(page: &mut Page, rows: &[TopicRow]) -> usize {
    type Field = fn(&TopicRow) -> u64;
    let families: [(&str, &str, Field); 4] = [
        ("bytes", "Retained bytes", |it| it.bytes),
        ("messages", "Retained messages", |it| it.messages),
        (
            "sent_messages_total",
            "Messages that this node has acknowledged",
            |it| it.traffic.send.messages,
        ),
        (
            "polled_messages_total",
            "Messages that this node has delivered",
            |it| it.traffic.poll.messages,
        ),
    ];
    let rows = rows.iter().map(|it| (topic_labels(&it.of), it));
    let rows = fitting(rows, families.len());
    for (name, help, field) in families {
        let rows = rows.iter().map(|(labels, it)| (labels.clone(), field(it)));
        page.series(&format!("biplane_topic_{name}"), help, rows);
    }
    rows.len()
}

/// Returns how many histograms are omitted.
fn latencies(page: &mut Page, rows: &[TopicRow]) -> usize {
    let used = rows
        .iter()
        .flat_map(|it| [(it, "send", it.traffic.send), (it, "poll", it.traffic.poll)])
        .filter(|(.., counts)| counts.requests > 0);
    let labelled = |(row, request, counts): (&TopicRow, _, Requests)| {
        let labels = [topic_labels(&row.of), label("request", request)];
        (labels.join(","), counts)
    };
    let shown = fitting(used.clone().map(labelled), LATENCY_BOUNDS_MICROS.len() + 3);
    let name = "biplane_topic_request_seconds";
    page.family(name, "histogram", "Latency of successful sends and polls");
    for (labels, it) in &shown {
        page.histogram(name, labels, &LATENCY_BOUNDS_MICROS, &it.buckets, it.micros);
    }
    used.count() - shown.len()
}

/// Returns how many are shown.
fn consumers(page: &mut Page, rows: &[ConsumerRow]) -> usize {
    let rows = fitting(rows.iter().map(|it| (consumer_labels(it), it)), 1);
    let help = "Retained messages behind the stored offsets";
    let lags = rows.iter().map(|(labels, it)| (labels.clone(), it.lag));
    page.series("biplane_consumer_lag_messages", help, lags);
    let partitions = rows.iter().flat_map(|(labels, row)| {
        let partitions = row.partitions.iter();
        partitions.map(move |it| (format!("{labels},partition=\"{}\"", it.partition), it.lag))
    });
    let name = "biplane_consumer_partition_lag_messages";
    page.series(name, help, fitting(partitions, 1));
    let mut stalls: Vec<_> = rows
        .iter()
        .filter_map(|(labels, row)| Some((labels.clone(), row.stalled_seconds?)))
        .collect();
    stalls.sort_by_key(|(_, seconds)| std::cmp::Reverse(*seconds));
    let help = "Time for which a group has had unread messages in a partition without moving";
    page.series(
        "biplane_consumer_stalled_seconds",
        help,
        fitting(stalls.into_iter(), STALL_WEIGHT),
    );
    rows.len()
}
