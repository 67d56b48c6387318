//! The members of consumer groups: who they are, the warning before a purge, and the refusal of a
//! deletion. Offsets may begin at 0 again after those, and a running official client drops those it
//! has seen.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::tools::connect::{Cluster, Outcome};
use crate::tools::names::Target;
use crate::tools::status::table::{items, number};
use crate::tools::words;

/// The most members or groups that the warning names.
const NAMED_MAX: usize = 20;

// A doc comment would become the help of each command that has this.
#[derive(clap::Args)]
pub(super) struct MemberCheck {
    /// Delete even if a consumer group has members. They may skip the first messages of a new topic
    /// with the same name
    #[arg(long)]
    allow_members: bool,
}

impl MemberCheck {
    /// Deletes the stream or topic whose record is `seen`. The node checks for members too.
    pub(super) fn delete(&self, cluster: &Cluster, seen: &Value, path: &str) -> Outcome<()> {
        let query = if self.allow_members {
            "?allow_members=true"
        } else {
            ""
        };
        cluster.delete(seen, &format!("{path}{query}"))
    }

    /// Succeeds if `topics` may be deleted, and `consent` succeeds.
    pub(super) fn require(
        &self,
        cluster: &Cluster,
        stream: &Target,
        topics: &[&Value],
        consent: impl FnOnce() -> Outcome<()>,
    ) -> Outcome<()> {
        if self.allow_members {
            warn(cluster, stream, topics);
            return consent();
        }
        let refuse_members = || -> Outcome<()> {
            let lines = live(cluster, stream, topics)?;
            if lines.is_empty() {
                return Ok(());
            }
            advise(&lines);
            Err(
                "nothing was changed: a group has members; stop them, or pass --allow-members"
                    .into(),
            )
        };
        refuse_members()?;
        if !topics.is_empty() {
            // Consumers outside a group cannot be seen.
            advise(&[]);
        }
        consent()?;
        // A consumer may have joined while the question waited.
        refuse_members()
    }
}

/// Lists all group members; `None` if the user lacks the permission. That is checked first, because
/// a refused request would count towards an alert.
fn all_members(cluster: &Cluster) -> Option<Value> {
    let user = cluster.read("/users/me").ok()?;
    let rights = &user["permissions"]["global"];
    let may_list = rights["read_servers"] == true || rights["manage_servers"] == true;
    may_list.then(|| cluster.read("/status/members").ok())?
}

/// User and address of each member of the group with these names of stream, topic and group; none
/// without `read_servers`. Only the node of a connection knows its address.
pub(super) fn of_group(cluster: &Cluster, names: [&Value; 3]) -> Vec<Value> {
    let Some(current) = all_members(cluster) else {
        return Vec::new();
    };
    let is_meant = |row: &&Value| [&row["stream"], &row["topic"], &row["consumer_group"]] == names;
    let mut members = Vec::from_iter(items(&current).filter(is_meant));
    members.sort_by_key(|row| number(&row["member"]));
    let others = if members.iter().any(|row| row["address"].is_null()) {
        cluster.get_from_all("/status/members")
    } else {
        Vec::new()
    };
    let rows = others.iter().chain([&current]).flat_map(items);
    let addresses: BTreeMap<_, _> = rows
        .filter_map(|row| row["client"].as_str().zip(row["address"].as_str()))
        .collect();
    let shown = |row: &Value| {
        let address = row["client"]
            .as_str()
            .and_then(|client| addresses.get(client));
        json!({
            "member": row["member"], "user": row["user"], "address": address,
            "client": row["client"],
        })
    };
    members.into_iter().map(shown).collect()
}

/// Tells the user to stop the consumers of `topics`, and names the members that the user may see.
pub(super) fn warn(cluster: &Cluster, stream: &Target, topics: &[&Value]) {
    if !topics.is_empty() {
        advise(&live(cluster, stream, topics).unwrap_or_default());
    }
}

fn advise(lines: &[String]) {
    words::complain(
        "stop the consumers first: offsets begin at 0 again in a new topic, and in a purged \
         partition without a stored offset, and a running consumer skips those that it has seen",
    );
    for line in lines.iter().take(NAMED_MAX) {
        words::complain(line);
    }
    if lines.len() > NAMED_MAX {
        words::complain(format_args!("and {} more", lines.len() - NAMED_MAX));
    }
}

/// A line for each member of a group of `topics`, or else for each such group with members.
fn live(cluster: &Cluster, stream: &Target, topics: &[&Value]) -> Outcome<Vec<String>> {
    let path = format!("/streams/{}", stream.segment());
    members(cluster, &path, topics).map_or_else(|| groups(cluster, &path, topics), Ok)
}

/// A line for each member; `None` if the user may not list clients.
fn members(cluster: &Cluster, stream_path: &str, topics: &[&Value]) -> Option<Vec<String>> {
    let rows = all_members(cluster)?;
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
fn groups(cluster: &Cluster, stream_path: &str, topics: &[&Value]) -> Outcome<Vec<String>> {
    let mut lines = Vec::new();
    for topic in topics {
        let path = format!("{stream_path}/topics/{}/consumer-groups", topic["id"]);
        let groups = match cluster.read(&path) {
            // This user may not delete the topic either.
            Err(error) if error.has_status(403) => break,
            Err(error) if error.has_status(404) || error.is_missing_topic() => continue,
            groups => groups?,
        };
        for group in items(&groups).filter(|group| group["members_count"] != 0) {
            let members = words::counted(number(&group["members_count"]), "live member");
            lines.push(format!(
                "group {} of topic {} has {members}",
                group["name"], topic["name"]
            ));
        }
    }
    Ok(lines)
}
