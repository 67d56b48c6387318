//! Creates and alters a topic for `biplane apply`, in the same way as the `topic` commands. Options
//! are canonical values, by the server's keys.

use biplane_metadata_plane::options::{REQUEST_PARTITIONS_MAX, SEGMENT_BYTES_MAX};
use serde_json::{Map, Value, json};

use super::losses::Losses;
use super::{Limits, Shape, change_once, ensure, path_of};
use crate::core::options::RETENTION_MODE;
use crate::tools::commands::topic_address::TopicAddress;
use crate::tools::connect::{Cluster, Outcome};
use crate::tools::status::table::number;

pub(in crate::tools::commands) const EXPIRY: &str = "message_expiry";
pub(in crate::tools::commands) const SIZE_LIMIT: &str = "max_topic_size";
pub(in crate::tools::commands) const SEGMENT_SIZE: &str = "segment_size";

type Options = Map<String, Value>;

pub(in crate::tools::commands) fn parse_segment_size(text: &str) -> Result<u64, String> {
    super::segment_size(text)
}

/// Returns a value as it would be typed after a flag.
pub(in crate::tools::commands) fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

fn limits(options: &Options) -> Limits {
    Limits {
        retention: options.get(EXPIRY).map(number),
        max_size: options.get(SIZE_LIMIT).map(number),
        retention_mode: options.get(RETENTION_MODE).map(text),
    }
}

fn shape(options: &Options) -> Shape {
    let pairs = options
        .iter()
        .map(|(key, value)| (key.clone(), text(value)));
    // The typed fields take precedence over these texts.
    Shape {
        option: pairs.collect(),
        limits: limits(options),
        segment_size: options.get(SEGMENT_SIZE).map(number),
        ..Shape::default()
    }
}

/// The segment size that a new topic gets, which may derive from its size limit.
pub(in crate::tools::commands) fn segment_size_of_new(options: &Options) -> u64 {
    let sent = shape(options).options();
    sent.get(SEGMENT_SIZE).map_or(SEGMENT_BYTES_MAX, number)
}

/// Says what `patch` and this number of partitions can delete, by the topic's details.
pub(in crate::tools::commands) fn losses(
    topic: &Value,
    partitions: u32,
    patch: &Options,
) -> Option<String> {
    let parts = Losses::of(topic, &limits(patch), partitions.into()).parts;
    (!parts.is_empty()).then(|| format!("this deletes {}", parts.join(", and ")))
}

pub(in crate::tools::commands) fn create(
    cluster: &Cluster,
    address: &TopicAddress,
    partitions: u32,
    options: &Options,
) -> Outcome<()> {
    let shape = Shape {
        partitions: Some(partitions.min(REQUEST_PARTITIONS_MAX)),
        ..shape(options)
    };
    let topic = ensure(cluster, address, &shape)?;
    let topic = topic.ok_or("another client has created it in the meantime")?;
    add_partitions(cluster, address, &topic, partitions)
}

/// Alters the topic whose record is `seen`. The limits come first, so that no partition's share of
/// the size is ever below both the old and the new one.
pub(in crate::tools::commands) fn alter(
    cluster: &Cluster,
    address: &TopicAddress,
    seen: &Value,
    partitions: u32,
    patch: &Options,
) -> Outcome<()> {
    if !patch.is_empty() {
        let body = Value::Object(patch.clone());
        cluster.change(seen, "PUT", &path_of(address, seen), &body)?;
    }
    add_partitions(cluster, address, seen, partitions)
}

/// Adds partitions up to `wanted`, in as many requests as that takes.
fn add_partitions(
    cluster: &Cluster,
    address: &TopicAddress,
    seen: &Value,
    wanted: u32,
) -> Outcome<()> {
    let path = format!("{}/partitions", path_of(address, seen));
    // Each request has the condition that the topic has the partitions that the last one has left.
    let mut expected = json!({
        "id": seen["id"], "created_at": seen["created_at"],
        "partitions_count": seen["partitions_count"],
    });
    loop {
        let before = number(&expected["partitions_count"]);
        let missing = u64::from(wanted).saturating_sub(before);
        let count = missing.min(REQUEST_PARTITIONS_MAX.into());
        if count == 0 {
            return Ok(());
        }
        let request = ("POST", &*path, json!({ "partitions_count": count }));
        let is_done = |now: &Value| now["partitions_count"] == before + count;
        change_once(cluster, address, &expected, request, is_done)?;
        expected["partitions_count"] = (before + count).into();
    }
}
