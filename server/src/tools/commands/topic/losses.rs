//! Predicts what `topic alter` deletes, and which consumers it affects.
//!
//! Retention removes whole segments, and a size limit removes one only when the later segments of
//! its partition fill the share that the other partitions leave it. So a partition with one segment
//! loses nothing until that much more has arrived, and any other may lose less than its excess.

use biplane_partition_plane::trim_size;
use serde_json::Value;

use super::Limits;
use crate::core::options::{RETENTION_MODE, STRICT};
use crate::tools::commands::checkpoint_group::belongs_to_copy;
use crate::tools::commands::topic_address::TopicAddress;
use crate::tools::commands::values::{self, UNLIMITED};
use crate::tools::connect::Cluster;
use crate::tools::status::table::{items, number, word};
use crate::tools::words;

/// The most consumers that are named.
const NAMED_MAX: usize = 20;

#[derive(Default)]
pub(super) struct Losses {
    /// Phrases for the prompt, each of which follows the word "delete".
    pub(super) parts: Vec<String>,
    /// Retention deletes some of them, so consumers matter.
    is_by_retention: bool,
    /// After the change, retention does not wait for consumers.
    is_strict: bool,
    /// A partition exceeds its share, and stays as it is while no messages arrive.
    has_idle_excess: bool,
}

fn size(partition: &Value) -> u64 {
    words::bytes_in(&word(&partition["size"])).unwrap_or(0)
}

fn total(partitions: &[&Value]) -> String {
    words::bytes(partitions.iter().copied().map(size).sum())
}

impl Losses {
    /// What new `limits` delete, if the topic has `after` partitions.
    pub(super) fn of(topic: &Value, limits: &Limits, after: u64) -> Self {
        let before = number(&topic["partitions_count"]);
        let present = |key: &str| {
            Some(number(&topic[key]))
                .filter(|limit| *limit != 0)
                .unwrap_or(UNLIMITED)
        };
        let partitions = Vec::from_iter(items(&topic["partitions"]));
        let (kept, removed) = partitions.split_at(partitions.len().min(after as usize));
        let mut losses = Self::default();
        if after < before {
            let last = words::counted(before - after, "partition");
            let part = format!("{} in the last {last}", total(removed));
            losses.parts.push(part);
        }
        let expiry = limits.retention;
        if let Some(age) = expiry.filter(|age| *age < present("message_expiry")) {
            losses.is_by_retention = true;
            losses.parts.push(format!(
                "all that is older than {} among the {}",
                values::duration_text(age),
                total(kept)
            ));
        }
        if let Some(limit) = limits.max_size.filter(|it| *it < present("max_topic_size")) {
            losses.add_size_limit(kept, limit);
        }
        let was_strict = topic["options"][RETENTION_MODE]["value"] == STRICT;
        let mode = limits.retention_mode.as_deref();
        losses.is_strict = mode.map_or(was_strict, |mode| mode == STRICT);
        if losses.is_strict && !was_strict {
            losses.is_by_retention = true;
            let part = "messages beyond its limits even if a consumer has not read them";
            losses.parts.push(part.to_owned());
        }
        losses
    }

    fn add_size_limit(&mut self, partitions: &[&Value], limit: u64) {
        let sizes = partitions.iter().copied().map(size).collect();
        let share = trim_size(sizes, limit).unwrap_or(limit);
        let mut excess = 0;
        let mut in_single_segments = 0;
        for partition in partitions.iter().filter(|it| size(it) > share) {
            match number(&partition["segments_count"]) {
                0 | 1 => in_single_segments += size(partition),
                _ => excess += size(partition) - share,
            }
        }
        self.is_by_retention = true;
        self.has_idle_excess = in_single_segments > 0;
        let share = words::bytes(share);
        let at_once = format!(
            "up to {} beyond the {share} left to each partition",
            words::bytes(excess)
        );
        let later = words::bytes(in_single_segments);
        let nothing = if self.parts.is_empty() {
            "nothing"
        } else {
            "nothing else"
        };
        self.parts.push(match (excess, in_single_segments) {
            (0, 0) => format!("{nothing} until the topic exceeds {share}"),
            (0, _) => format!(
                "{nothing} until {share} more arrive in a partition, and then its older messages \
                 ({later} in all)"
            ),
            (_, 0) => at_once,
            _ => format!("{at_once}, and another {later} once {share} more arrive in each"),
        });
    }

    /// Tells the user what delays these deletions, or which consumers will not delay them.
    pub(super) fn explain_delays(&self, cluster: &Cluster, topic_address: &TopicAddress) {
        if self.has_idle_excess {
            words::complain(
                "a size limit never deletes a partition's only segment; to empty an idle \
                 partition, set --retention for a while",
            );
        }
        if !self.is_by_retention {
            return;
        }
        let blocks = |partition: &Value| {
            let has_position = partition["stored_offset"].is_u64() || partition["at_start"] == true;
            has_position && number(&partition["lag"]) > 0 || number(&partition["held_bytes"]) > 0
        };
        name_consumers(cluster, topic_address, |row, who, unread| {
            let line = match (self.is_strict, number(&row["held_bytes"])) {
                (false, _) => format!(
                    "retention waits for {who}, which has {unread} to read; see `biplane release`"
                ),
                (true, 0) => {
                    format!("retention will not wait for {who}, which has {unread} to read")
                }
                (true, held) => format!(
                    "retention will not wait for {who}, which has {unread} to read; {} of them \
                     are beyond the limits already",
                    words::bytes(held)
                ),
            };
            items(&row["partitions"]).any(blocks).then_some(line)
        });
    }
}

/// Names the consumers that may get a key's messages out of order once the key has moved.
pub(super) fn explain_backlogs(cluster: &Cluster, topic_address: &TopicAddress) {
    name_consumers(cluster, topic_address, |row, who, unread| {
        let is_copy = row["consumer"].as_str().is_some_and(belongs_to_copy);
        (number(&row["lag"]) > 0 && !is_copy).then(|| {
            format!(
                "{who} has {unread} to read, and may get later messages of their keys first; to \
                 keep the order, stop the producers until `biplane lag` shows 0"
            )
        })
    });
}

/// Prints the lines that `describe` makes of each consumer's row, name and unread messages.
fn name_consumers(
    cluster: &Cluster,
    topic_address: &TopicAddress,
    describe: impl Fn(&Value, &str, &str) -> Option<String>,
) {
    // An unavailable partition must not keep the topic from being changed.
    let Ok(figures) = topic_address.reader(cluster).consumers(true) else {
        return words::complain("the consumers' positions are unknown; see `biplane lag`");
    };
    let line = |row: &Value| {
        let who = match row["kind"].as_str() {
            Some("group") => format!("group {}", row["consumer"]),
            _ => format!("consumer {}", row["id"]),
        };
        describe(row, &who, &words::messages(number(&row["lag"])))
    };
    let lines = Vec::from_iter(figures.rows.iter().filter_map(line));
    lines.iter().take(NAMED_MAX).for_each(words::complain);
    if lines.len() > NAMED_MAX {
        words::complain(format_args!("and {} more", lines.len() - NAMED_MAX));
    }
}
