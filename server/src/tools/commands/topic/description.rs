//! Shows a topic's details from the HTTP API, as text and as JSON.

use biplane_metadata_plane::options::{SEGMENT_BYTES_MAX, Setting};
use biplane_wire::{TlvField, TlvKind};
use serde_json::{Value, json};

use super::conversion::is_converting;
use super::durability::is_persisted;
use crate::core::options::{COMPRESSION, DURABILITY, GZIP_NOTICE, KEEP_UNREAD, RETENTION_MODE};
use crate::tools::commands::values::{self, UNLIMITED};
use crate::tools::status::table::{columns, items, number, word};
use crate::tools::status::usage::table;
use crate::tools::words;

/// The member that `describe` adds to the details of a converting topic.
pub(super) const CONVERTED: &str = "converted_partitions_count";

/// The options that are shown even if the user has not set them.
const BASIC_OPTIONS: [&str; 5] = [
    "message_expiry",
    "max_topic_size",
    RETENTION_MODE,
    "segment_size",
    "durability",
];

/// An option of a topic in words.
pub(super) struct OptionText<'a> {
    pub(super) label: &'a str,
    /// The value, with a size rounded.
    pub(super) shown: String,
    /// The value in canonical form, for comparisons: `1 KiB` and `1024` give the same text.
    pub(super) exact: String,
}

impl<'a> OptionText<'a> {
    /// `value` is a number, or any text that the option takes.
    pub(super) fn of(key: &'a str, value: &Value) -> Self {
        let text = match value {
            Value::Null if key == RETENTION_MODE => KEEP_UNREAD.to_owned(),
            Value::Null => "not set".to_owned(),
            Value::String(_) => word(value),
            other => other.to_string(),
        };
        let plain = |label, text: String| Self {
            label,
            shown: text.clone(),
            exact: text,
        };
        let size = |label, bytes: u64| Self {
            label,
            shown: words::bytes(bytes),
            exact: bytes.to_string(),
        };
        let setting = match text.parse::<u64>() {
            Ok(amount) => Setting::parse(
                key,
                &TlvField {
                    kind: TlvKind::U64,
                    data: &amount.to_le_bytes(),
                },
            ),
            Err(_) => Setting::parse(key, &TlvField::string(&text)),
        };
        match setting.flatten() {
            Some(Setting::MessageExpiry(time)) => plain("retention", values::duration_text(time)),
            Some(Setting::MaxTopicSize(0 | UNLIMITED)) => plain("max size", "unlimited".to_owned()),
            Some(Setting::MaxTopicSize(bytes)) => size("max size", bytes),
            Some(Setting::SegmentSize(0)) => size("segment size", SEGMENT_BYTES_MAX),
            Some(Setting::SegmentSize(bytes)) => size("segment size", bytes),
            Some(Setting::BytesToSave(bytes)) => size(key, bytes),
            _ if key == RETENTION_MODE => plain("retention mode", text),
            _ => plain(key, text),
        }
    }
}

fn size(record: &Value) -> Option<u64> {
    words::bytes_in(record["size"].as_str()?)
}

/// The topic's details, with a number beside each size that the HTTP API gives as text.
pub(super) fn with_numbers(topic: &Value) -> Value {
    let add_size = |record: &mut Value| record["size_bytes"] = json!(size(record));
    let mut topic = topic.clone();
    add_size(&mut topic);
    let segment_size = word(&topic["options"]["segment_size"]["value"]);
    topic["segment_size_bytes"] = json!(values::size(&segment_size).ok());
    let partitions = topic.get_mut("partitions").and_then(Value::as_array_mut);
    partitions.into_iter().flatten().for_each(add_size);
    topic
}

pub(super) fn description(topic: &Value) -> String {
    let created = words::time(number(&topic["created_at"]));
    let mut lines = vec![
        vec!["name".to_owned(), word(&topic["name"])],
        vec!["id".to_owned(), topic["id"].to_string()],
        vec!["created".to_owned(), created],
        vec!["messages".to_owned(), topic["messages_count"].to_string()],
        vec!["size".to_owned(), words::bytes(size(topic).unwrap_or(0))],
    ];
    let mut options = topic["options"].as_object().cloned().unwrap_or_default();
    // The cluster reports the mode only if it was set.
    options.entry(RETENTION_MODE).or_insert(Value::Null);
    // The SDKs send `replicated` here unasked, but a `persisted` topic syncs its offsets too.
    if is_persisted(topic) {
        options
            .retain(|key, it| key != "consumer_offset_durability" || it["value"] != "replicated");
    }
    if is_converting(topic) {
        let state = match topic.get(CONVERTED) {
            Some(count) => {
                let all = words::counted(number(&topic["partitions_count"]), "partition");
                format!("converting, {count} of {all}")
            }
            None => "converting".to_owned(),
        };
        options.insert(DURABILITY.to_owned(), json!({ "value": state }));
    }
    for (key, option) in &options {
        if BASIC_OPTIONS.contains(&key.as_str()) || option["explicit"] == true {
            let text = OptionText::of(key, &option["value"]);
            lines.push(vec![word(&json!(text.label)), text.shown]);
        }
    }
    let row = |partition: &Value| {
        let is_unused = partition["messages_count"] == 0 && partition["current_offset"] == 0;
        json!({
            "partition": partition["id"],
            "messages": partition["messages_count"],
            "last_offset": (!is_unused).then_some(&partition["current_offset"]),
            "size": size(partition).map(words::bytes),
            "segments": partition["segments_count"],
        })
    };
    let rows: Vec<Value> = items(&topic["partitions"]).map(row).collect();
    let keys = ["partition", "messages", "last_offset", "size", "segments"];
    let mut head = columns(&lines);
    if topic[COMPRESSION] == "gzip" {
        head = format!("{head}{GZIP_NOTICE}\n");
    }
    format!("{head}\n{}", table(&keys, &rows))
}
