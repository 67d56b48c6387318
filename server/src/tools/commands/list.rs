//! `topic list` and `group list`: all that this user may see, however few their rights are.

use clap::Args;
use serde_json::{Value, json};

use super::{Common, values};
use crate::tools::connect::{Cluster, Outcome};
use crate::tools::status::table::items;
use crate::tools::status::usage::{Figures, Reader, table};

#[derive(Args)]
pub(super) struct ListArgs {
    /// Only this stream, by name or id
    #[arg(value_parser = values::name)]
    stream: Option<String>,
    /// Only this topic, by name or id
    #[arg(value_parser = values::name)]
    topic: Option<String>,
    #[command(flatten)]
    common: Common,
}

pub(super) fn topics(args: &ListArgs) -> Outcome<()> {
    let keys = ["stream", "topic", "partitions", "messages", "bytes"];
    args.show("topics", "topics?", &keys, |row| Some(row.clone()))
}

pub(super) fn groups(args: &ListArgs) -> Outcome<()> {
    let keys = ["stream", "topic", "group", "members", "lag"];
    args.show("groups", "consumers?partitions=0", &keys, |row| {
        let mut group = row.clone();
        group["group"] = row["consumer"].clone();
        (row["kind"] == "group").then_some(group)
    })
}

impl ListArgs {
    fn show(
        &self,
        title: &str,
        list: &str,
        keys: &[&str],
        pick: impl Fn(&Value) -> Option<Value>,
    ) -> Outcome<()> {
        let figures = self.figures(&self.common.connect()?, list)?;
        let narrow = |row: Value| keys.iter().map(|key| (*key, row[key].clone())).collect();
        let rows: Vec<Value> = figures
            .iter()
            .flat_map(|part| &part.rows)
            .filter_map(pick)
            .map(narrow)
            .collect();
        self.common
            .show(&json!({ title: rows }), || table(keys, &rows));
        figures.iter().try_for_each(Figures::check_complete)
    }

    /// The nodes list only for a user who may see everything. Others ask topic by topic.
    fn figures(&self, cluster: &Cluster, list: &str) -> Outcome<Vec<Figures>> {
        match Reader::new(cluster, self.stream.as_deref(), self.topic.as_deref()).figures(list) {
            Err(error) if error.has_status(403) && self.topic.is_none() => {}
            whole => return Ok(vec![whole?]),
        }
        let user = cluster.read("/users/me")?;
        let granted = &user["permissions"]["streams"];
        let is_wanted = |row: &Value| {
            self.stream
                .as_ref()
                .is_none_or(|name| match name.parse::<u32>() {
                    Ok(id) => row["stream_id"] == id,
                    Err(_) => row["stream"] == *name,
                })
        };
        let mut parts = Vec::new();
        for stream in ids(cluster, "/streams", granted)? {
            let path = format!("/streams/{stream}/topics");
            for topic in ids(cluster, &path, &granted[&stream]["topics"])? {
                match Reader::new(cluster, Some(&stream), Some(&topic)).figures(list) {
                    Err(error) if error.has_status(403) => {}
                    part => parts.push(part?),
                }
            }
        }
        parts.retain(|part| part.rows.iter().all(is_wanted));
        Ok(parts)
    }
}

/// Those that `path` lists, or if that is forbidden, those that the user's permissions name.
fn ids(cluster: &Cluster, path: &str, granted: &Value) -> Outcome<Vec<String>> {
    match cluster.read(path) {
        Err(error) if error.has_status(403) => Ok(granted
            .as_object()
            .into_iter()
            .flat_map(|by_id| by_id.keys().cloned())
            .collect()),
        Err(error) if error.has_status(404) => Ok(Vec::new()),
        listed => Ok(items(&listed?)
            .map(|record| record["id"].to_string())
            .collect()),
    }
}
