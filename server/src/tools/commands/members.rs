//! The warning before a purge or a deletion. Offsets begin at 0 again afterwards, and an official
//! client that keeps running drops the offsets that it has seen.

use serde_json::Value;

use super::place::segment;
use crate::tools::connect::Cluster;
use crate::tools::status::table::{items, number};
use crate::tools::words;

/// The most members or groups that the warning names.
const NAMED_MAX: usize = 20;
/// The most topics whose groups are read, at one request each.
const TOPICS_MAX: usize = 100;

/// Tells the user to stop the consumers of `topics`, and names the members that the user may see.
pub(super) fn warn(cluster: &Cluster, stream: &str, topics: &[&Value]) {
    if topics.is_empty() {
        return;
    }
    words::complain(
        "stop the consumers first: offsets begin at 0 again after a purge or in a new topic, and a \
         running consumer skips those that it has seen",
    );
    let path = format!("/streams/{}", segment(stream));
    let lines = members(cluster, &path, topics).unwrap_or_else(|| groups(cluster, &path, topics));
    for line in lines.iter().take(NAMED_MAX) {
        words::complain(line);
    }
    if lines.len() > NAMED_MAX {
        words::complain(format_args!("and {} more", lines.len() - NAMED_MAX));
    }
}

/// A line for each member; `None` if the user may not list clients.
fn members(cluster: &Cluster, stream_path: &str, topics: &[&Value]) -> Option<Vec<String>> {
    let rows = cluster.read("/status/members").ok()?;
    // The rows have names, and the user may have given an id.
    let stream = cluster.read(stream_path).ok()?;
    let is_affected = |row: &&Value| {
        row["stream"] == stream["name"] && topics.iter().any(|topic| topic["name"] == row["topic"])
    };
    let describe = |row: &Value| {
        let client = row["client"].as_str().unwrap_or_default();
        format!(
            "group {} of topic {} has a live member: client {client} of user {}",
            row["consumer_group"], row["topic"], row["user"]
        )
    };
    Some(items(&rows).filter(is_affected).map(describe).collect())
}

/// A line for each group with members that the user may read.
fn groups(cluster: &Cluster, stream_path: &str, topics: &[&Value]) -> Vec<String> {
    let mut lines = Vec::new();
    for topic in topics.iter().take(TOPICS_MAX) {
        let path = format!("{stream_path}/topics/{}/consumer-groups", topic["id"]);
        let Ok(groups) = cluster.read(&path) else {
            break;
        };
        for group in items(&groups).filter(|group| group["members_count"] != 0) {
            let members = words::counted(number(&group["members_count"]), "live member");
            lines.push(format!(
                "group {} of topic {} has {members}",
                group["name"], topic["name"]
            ));
        }
    }
    lines
}
