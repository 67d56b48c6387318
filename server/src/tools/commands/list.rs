//! The lists of streams, topics and groups: all that this user may see, even with few rights.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Value, json};

use super::{Common, values};
use crate::tools::connect::{Cluster, Outcome};
use crate::tools::names::{Intent, Numbers, Target, stream_records};
use crate::tools::status::table::{items, number};
use crate::tools::status::usage::{Figures, Reader, table};

#[derive(Args)]
pub(in crate::tools) struct ListArgs {
    /// Only this stream, by name or id
    #[arg(value_parser = values::name)]
    stream: Option<String>,
    /// Only this topic, by name or id
    #[arg(value_parser = values::name)]
    topic: Option<String>,
    #[command(flatten)]
    numbers: Numbers,
    #[command(flatten)]
    common: Common,
}

/// Adds up the rows of `topic list`. The streams' own records add those without such a row.
pub(super) fn streams(common: Common) -> Outcome<()> {
    let cluster = common.connect()?;
    let args = ListArgs {
        stream: None,
        topic: None,
        numbers: Numbers::default(),
        common,
    };
    let records = stream_records(&cluster)?;
    let figures = args.figures(&cluster, "topics?")?;
    let mut topics: BTreeMap<u64, Vec<&Value>> = BTreeMap::new();
    for topic in figures.iter().flat_map(|part| &part.rows) {
        topics
            .entry(number(&topic["stream_id"]))
            .or_default()
            .push(topic);
    }
    let mut rows = BTreeMap::new();
    for record in records {
        // A user who may only send sees the topics, but not their figures.
        let figure = (record["topics_count"] == 0).then_some(0);
        let row = json!({
            "stream": record["name"], "topics": record["topics_count"],
            "messages": figure, "bytes": figure,
        });
        rows.insert(number(&record["id"]), row);
    }
    for (id, topics) in topics {
        let sum = |key: &str| topics.iter().map(|topic| number(&topic[key])).sum::<u64>();
        let row = json!({
            "stream": topics[0]["stream"], "topics": topics.len(),
            "messages": sum("messages"), "bytes": sum("bytes"),
        });
        rows.insert(id, row);
    }
    let rows: Vec<Value> = rows.into_values().collect();
    let keys = ["stream", "topics", "messages", "bytes"];
    args.common
        .show(&json!({ "streams": rows }), || table(&keys, &rows));
    figures.iter().try_for_each(Figures::check_complete)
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
        let resolver = self.numbers.resolver(cluster, Intent::Monitor);
        let (stream, topic) = resolver.filter(self.stream.as_deref(), self.topic.as_deref())?;
        match Reader::of(cluster, stream.as_ref(), topic.as_ref()).figures(list) {
            Err(error) if error.has_status(403) && topic.is_none() => {}
            whole => return Ok(vec![whole?]),
        }
        let user = cluster.read("/users/me")?;
        let granted = &user["permissions"]["streams"];
        let is_wanted = |row: &Value| match &stream {
            None => true,
            Some(Target::Name(name)) => row["stream"] == *name,
            Some(Target::Id(id) | Target::Found { id, .. }) => row["stream_id"] == *id,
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
