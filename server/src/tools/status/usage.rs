//! `biplane lag` and `biplane topics`: consumers and topics, as tables or JSON.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::{Value, json};

use super::table::{columns, items, number, word};
use crate::core::monitor::usage::ROWS_MAX;
use crate::driver::os::runtime;
use crate::tools::connect::{Access, Cluster, Error, Node, Outcome};
use crate::tools::names::{Intent, Numbers, Target};
use crate::tools::{terminal, words};

/// Least time over which `topics` measures rates and latencies.
const SAMPLE_PERIOD: Duration = Duration::from_secs(1);
const REQUESTS: [&str; 2] = ["send", "poll"];

#[derive(Args)]
pub(in crate::tools) struct Listing {
    /// Only this stream, by name or id
    stream: Option<String>,
    /// Only this topic, by name or id
    topic: Option<String>,
    #[command(flatten)]
    numbers: Numbers,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    access: Access,
}

impl Listing {
    fn reader<'a>(&self, cluster: &'a Cluster) -> Outcome<Reader<'a>> {
        let resolver = self.numbers.resolver(cluster, Intent::Monitor);
        let (stream, topic) = resolver.filter(self.stream.as_deref(), self.topic.as_deref())?;
        Ok(Reader::of(cluster, stream.as_ref(), topic.as_ref()))
    }
}

/// Reads the rows of some topics.
pub(in crate::tools) struct Reader<'a> {
    cluster: &'a Cluster,
    filter: String,
}

/// The rows of one node.
pub(in crate::tools) struct Figures {
    pub(in crate::tools) rows: Vec<Value>,
    node: String,
    /// The number of partitions that the rows leave out.
    unknown: u64,
    is_stale: bool,
}

impl Figures {
    /// Figures that leave partitions out may be printed, but are no success.
    pub(in crate::tools) fn check_complete(&self) -> Outcome<()> {
        let node = &self.node;
        let partitions = words::counted(self.unknown, "partition");
        match self.unknown {
            0 => Ok(()),
            _ => Err(
                format!("node {node:?} lacks the data of {partitions}; see `biplane status`")
                    .into(),
            ),
        }
    }

    /// Fails unless the figures are exact, so that [`Cluster::at_current_node`] tries another node.
    pub(in crate::tools) fn exact(self) -> Outcome<Self> {
        if self.is_stale || self.unknown > 0 {
            Err(Error::Stale(self.node))
        } else {
            Ok(self)
        }
    }
}

impl<'a> Reader<'a> {
    pub(in crate::tools) fn of(
        cluster: &'a Cluster,
        stream: Option<&Target>,
        topic: Option<&Target>,
    ) -> Self {
        let [stream, topic] = [stream, topic].map(|target| target.map(Target::key));
        Self::new(cluster, stream.as_deref(), topic.as_deref())
    }

    /// A number is an id here.
    pub(in crate::tools) fn new(
        cluster: &'a Cluster,
        stream: Option<&str>,
        topic: Option<&str>,
    ) -> Self {
        let mut filter = form_urlencoded::Serializer::new(String::new());
        filter.extend_pairs(stream.map(|it| ("stream", it)));
        filter.extend_pairs(topic.map(|it| ("topic", it)));
        Self {
            cluster,
            filter: filter.finish(),
        }
    }

    /// All pages of one node.
    pub(in crate::tools) async fn figures_of(&self, node: &Node, list: &str) -> Outcome<Figures> {
        let mut rows = Vec::new();
        let mut is_stale = false;
        loop {
            let filter = &self.filter;
            let from = rows.len();
            let target = format!("/status/{list}&{filter}&from={from}&count={ROWS_MAX}");
            let page = match self.cluster.get(node, &target).await {
                Err(error) if error.has_status(404) && !filter.is_empty() => {
                    return Err("the cluster has no such stream or topic".into());
                }
                page => page?,
            };
            is_stale |= page["stale"] == true;
            rows.extend(items(&page["rows"]).cloned());
            if rows.len() == from || rows.len() as u64 >= number(&page["matched"]) {
                return Ok(Figures {
                    rows,
                    node: node.name.clone(),
                    unknown: number(&page["partitions_unknown"]),
                    is_stale,
                });
            }
        }
    }

    /// Returns the figures of a current node, if possible of one that has all partitions.
    pub(in crate::tools) fn figures(&self, list: &str) -> Outcome<Figures> {
        let partial = RefCell::new(None);
        let exact = self.cluster.at_current_node(|node| {
            let figures = runtime::block_on(self.figures_of(node, list))?;
            if figures.is_stale || figures.unknown == 0 {
                return figures.exact();
            }
            partial.replace(Some(figures));
            Err(Error::Stale(node.name.clone()))
        });
        exact.or_else(|error| partial.take().ok_or(error))
    }

    pub(in crate::tools) fn consumers(&self, with_partitions: bool) -> Outcome<Figures> {
        let partitions = if with_partitions { u32::MAX } else { 0 };
        self.figures(&format!("consumers?partitions={partitions}"))
    }
}

/// A table with these fields of the rows.
pub(in crate::tools) fn table(keys: &[&str], rows: &[Value]) -> String {
    let cell = |row: &Value, key: &str| match &row[key] {
        Value::Null => "-".to_owned(),
        text @ Value::String(_) => word(text),
        size if key.ends_with("bytes") => words::bytes(number(size)),
        other => other.to_string(),
    };
    let mut lines = vec![keys.iter().map(|key| key.replace('_', " ")).collect()];
    let line = |row| keys.iter().map(|key| cell(row, key)).collect();
    lines.extend(rows.iter().map(line));
    columns(&lines)
}

pub(in crate::tools) fn lag(args: Listing, with_partitions: bool) -> Outcome<()> {
    let cluster = Cluster::connect(&args.access)?;
    let reader = args.reader(&cluster)?;
    let mut figures = reader.consumers(with_partitions)?;
    figures
        .rows
        .sort_by_key(|row| std::cmp::Reverse(number(&row["lag"])));
    if args.json {
        println!("{}", terminal::json(&json!({ "consumers": figures.rows })));
        return figures.check_complete();
    }
    let mut keys = vec!["stream", "topic", "kind", "consumer", "members"];
    let mut lines = Vec::new();
    for row in &figures.rows {
        lines.push(row.clone());
        for mut line in items(&row["partitions"]).cloned() {
            keys.iter().for_each(|key| line[key] = row[key].clone());
            lines.push(line);
        }
    }
    if with_partitions {
        keys.extend(["partition", "stored_offset", "current_offset"]);
    }
    if lines.iter().any(|line| line["external_offset"].is_u64()) {
        keys.push("external_offset");
    }
    keys.extend(["lag", "held_bytes", "stalled_seconds"]);
    print!("{}", table(&keys, &lines));
    figures.check_complete()
}

/// Each node counts the requests that it serves, so all are asked, twice.
pub(in crate::tools) fn topics(args: Listing) -> Outcome<()> {
    let cluster = Cluster::connect(&args.access)?;
    let reader = &args.reader(&cluster)?;
    let mut figures = reader.figures("topics?")?;
    let id = |row: &Value| (number(&row["stream_id"]), number(&row["topic_id"]));
    let sample = async |node| {
        let before = reader.figures_of(node, "topics?").await?;
        let began = Instant::now();
        runtime::sleep(SAMPLE_PERIOD).await;
        let after = reader.figures_of(node, "topics?").await?;
        let seconds = began.elapsed().as_secs_f64();
        let by_id = |of: Figures| of.rows.into_iter().map(|it| (id(&it), it)).collect();
        Outcome::<([HashMap<_, _>; 2], _)>::Ok(([before, after].map(by_id), seconds))
    };
    let list = cluster.list();
    let samples = runtime::block_on(futures::future::join_all(list.nodes.iter().map(sample)));
    let silent = list
        .nodes
        .iter()
        .zip(&samples)
        .filter(|(_, sample)| sample.is_err());
    let missing: Vec<&str> = silent.map(|(node, _)| node.name.as_str()).collect();
    let samples: Vec<_> = samples.into_iter().flatten().collect();
    for row in &mut figures.rows {
        let topic = id(row);
        for request in REQUESTS {
            let per_second = |field: &str| {
                let rates = samples.iter().filter_map(|([before, after], seconds)| {
                    let count = |row: &Value| number(&row[request][field]);
                    let more = count(after.get(&topic)?).checked_sub(count(before.get(&topic)?))?;
                    Some(more as f64 / seconds)
                });
                rates.fold(0.0, |sum, rate| sum + rate)
            };
            // Without a request this is no number, which JSON writes as null.
            let mean = (per_second("micros") / per_second("requests")).round() / 1e3;
            row[format!("{request}_rate")] = json!((per_second("messages") * 10.0).round() / 10.0);
            row[format!("{request}_ms")] = json!(mean);
            row.as_object_mut().and_then(|it| it.remove(request));
        }
    }
    let keys = "stream topic partitions messages bytes send_rate send_ms poll_rate poll_ms";
    let rows = &figures.rows;
    if args.json {
        println!(
            "{}",
            terminal::json(&json!({ "topics": rows, "missing_nodes": missing }))
        )
    } else {
        print!("{}", table(&Vec::from_iter(keys.split(' ')), rows))
    }
    if !missing.is_empty() {
        words::complain(format_args!(
            "rates and latencies leave out the nodes that gave no figures: {}",
            missing.join(", ")
        ));
    }
    figures.check_complete()
}
