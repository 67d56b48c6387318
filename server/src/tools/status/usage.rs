//! `biplane lag`, `biplane topics` and `biplane release`: consumers and topics, as tables or JSON.

use std::collections::HashMap;
use std::error::Error;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{ArgMatches, Args, FromArgMatches as _, Subcommand};
use serde_json::{Value, json};

use super::table::{columns, items, number, word};
use super::{Access, StatusError, Survey};
use crate::core::monitor::usage::ROWS_MAX;
use crate::driver::os::runtime;
use crate::tools::words;

/// Least time over which `topics` measures rates and latencies.
const SAMPLE_PERIOD: Duration = Duration::from_secs(1);
const REQUESTS: [&str; 2] = ["send", "poll"];

type Outcome<T> = Result<T, Box<dyn Error>>;

#[derive(Subcommand)]
enum Command {
    /// Show how many messages each consumer and consumer group has yet to read
    Lag {
        #[command(flatten)]
        listing: Listing,
        /// List each partition too
        #[arg(long)]
        partitions: bool,
    },
    /// Show the size, message rates and request latencies of topics
    Topics(Listing),
    /// Let retention delete the messages that a stored offset keeps
    Release(Release),
}

#[derive(Args)]
struct Listing {
    /// Only this stream, by name or id
    stream: Option<String>,
    /// Only this topic, by name or id
    topic: Option<String>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    access: Access,
}

#[derive(Args)]
struct Release {
    /// The stream, by name or id
    stream: String,
    /// The topic, by name or id
    topic: String,
    /// Delete the offsets of this consumer (name or id) in the partitions where they block
    /// retention
    #[arg(long, required_unless_present = "group", conflicts_with = "group")]
    consumer: Option<String>,
    /// Delete this consumer group (name or id) with all its offsets; it must have no members
    #[arg(long)]
    group: Option<String>,
    #[command(flatten)]
    access: Access,
}

/// The subcommands, for the binary's parser.
pub fn commands() -> Vec<clap::Command> {
    let all = Command::augment_subcommands(clap::Command::default());
    all.get_subcommands().cloned().collect()
}

/// Runs the subcommand of the whole command line, if it is one of these.
pub fn run(matches: &ArgMatches) -> Option<ExitCode> {
    (matches.subcommand_name()).filter(|it| Command::has_subcommand(it))?;
    let outcome = match Command::from_arg_matches(matches).unwrap_or_else(|error| error.exit()) {
        Command::Lag {
            listing,
            partitions,
        } => runtime::block_on(lag(listing, partitions)),
        Command::Topics(listing) => runtime::block_on(topics(listing)),
        Command::Release(args) => runtime::block_on(release(args)),
    };
    Some(words::exit_code(outcome))
}

/// Reads the rows of some topics.
struct Reader {
    survey: Survey,
    seed: SocketAddr,
    filter: String,
}

impl Reader {
    fn new(access: Access, stream: Option<String>, topic: Option<String>) -> Outcome<Self> {
        let mut filter = form_urlencoded::Serializer::new(String::new());
        filter.extend_pairs(stream.map(|it| ("stream", it)));
        filter.extend_pairs(topic.map(|it| ("topic", it)));
        Ok(Self {
            seed: access.address,
            survey: access.survey()?,
            filter: filter.finish(),
        })
    }

    /// All pages of one node, and how many partitions they leave out.
    async fn rows(&self, node: SocketAddr, list: &str) -> Outcome<(Vec<Value>, u64)> {
        let mut rows = Vec::new();
        loop {
            let (filter, from) = (&self.filter, rows.len());
            let target = format!("/status/{list}&{filter}&from={from}&count={ROWS_MAX}");
            let page = match self.survey.get(node, &target).await {
                Err(StatusError::Refused { status: 404, .. }) if !filter.is_empty() => {
                    return Err(format!("{node} has no such stream or topic").into());
                }
                page => page?,
            };
            rows.extend(items(&page["rows"]).cloned());
            if rows.len() == from || rows.len() as u64 >= number(&page["matched"]) {
                return Ok((rows, number(&page["partitions_unknown"])));
            }
        }
    }

    async fn consumers(&self, with_partitions: bool) -> Outcome<(Vec<Value>, u64)> {
        let partitions = if with_partitions { u32::MAX } else { 0 };
        let list = format!("consumers?partitions={partitions}");
        self.rows(self.seed, &list).await
    }

    /// Figures that leave partitions out are printed, but are no success.
    fn check_complete(&self, unknown: u64) -> Outcome<()> {
        let (seed, partitions) = (self.seed, words::counted(unknown, "partition"));
        match unknown {
            0 => Ok(()),
            _ => Err(format!("{seed} lacks the data of {partitions}; ask another node").into()),
        }
    }
}

/// A table with these fields of the rows.
fn table(keys: &[&str], rows: &[Value]) -> String {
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

async fn lag(args: Listing, with_partitions: bool) -> Outcome<()> {
    let reader = Reader::new(args.access, args.stream, args.topic)?;
    let (mut rows, unknown) = reader.consumers(with_partitions).await?;
    rows.sort_by_key(|row| std::cmp::Reverse(number(&row["lag"])));
    if args.json {
        println!("{}", json!({ "consumers": rows }));
        return reader.check_complete(unknown);
    }
    let mut keys = vec!["stream", "topic", "kind", "consumer", "members"];
    let mut lines = Vec::new();
    for row in &rows {
        lines.push(row.clone());
        for mut line in items(&row["partitions"]).cloned() {
            keys.iter().for_each(|key| line[key] = row[key].clone());
            lines.push(line);
        }
    }
    if with_partitions {
        keys.extend(["partition", "stored_offset", "current_offset"]);
    }
    keys.extend(["lag", "held_bytes"]);
    print!("{}", table(&keys, &lines));
    reader.check_complete(unknown)
}

/// Each node counts the requests that it serves, so all are asked, twice.
async fn topics(args: Listing) -> Outcome<()> {
    let reader = &Reader::new(args.access, args.stream, args.topic)?;
    let (mut rows, unknown) = reader.rows(reader.seed, "topics?").await?;
    let id = |row: &Value| (number(&row["stream_id"]), number(&row["topic_id"]));
    let sample = |(node, _)| async move {
        let began = Instant::now();
        let (before, _) = reader.rows(node, "topics?").await?;
        runtime::sleep(SAMPLE_PERIOD).await;
        let seconds = began.elapsed().as_secs_f64();
        let (after, _) = reader.rows(node, "topics?").await?;
        let by_id = |rows: Vec<Value>| rows.into_iter().map(|it| (id(&it), it)).collect();
        Outcome::<([HashMap<_, _>; 2], _)>::Ok(([before, after].map(by_id), seconds))
    };
    let nodes = reader.survey.reports().await?.into_iter();
    let samples = futures::future::try_join_all(nodes.map(sample)).await?;
    for row in &mut rows {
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
    match args.json {
        true => println!("{}", json!({ "topics": rows })),
        false => print!("{}", table(&Vec::from_iter(keys.split(' ')), &rows)),
    }
    reader.check_complete(unknown)
}

async fn release(args: Release) -> Outcome<()> {
    let reader = Reader::new(args.access, Some(args.stream), Some(args.topic))?;
    let (rows, unknown) = reader.consumers(args.consumer.is_some()).await?;
    reader.check_complete(unknown)?;
    let (kind, name) = match args.group {
        Some(group) => ("group", group),
        None => ("consumer", args.consumer.unwrap_or_default()),
    };
    let is_meant = |row: &&Value| match name.parse::<u32>() {
        Ok(id) => row["id"] == id,
        Err(_) if kind == "group" => row["consumer"] == *name,
        Err(_) => row["id"] == biplane_wire::checksum::xxh32(name.as_bytes()),
    };
    let row = rows.iter().filter(|row| row["kind"] == kind).find(is_meant);
    let row = row.ok_or(format!("the topic has no {kind} {name}; see `biplane lag`"))?;
    let (id, held) = (&row["id"], number(&row["held_bytes"]));
    if held == 0 {
        return Err(format!("{kind} {name} does not block retention").into());
    }
    if number(&row["members"]) > 0 {
        return Err(format!("group {name} has members; stop them, or see `biplane evict`").into());
    }
    let holding = items(&row["partitions"]).filter(|it| it["held_bytes"] != 0);
    let offset = |it: &Value| format!("consumer-offsets/{id}?partition_id={}", it["partition"]);
    let group = (kind == "group").then(|| format!("consumer-groups/{id}"));
    let (stream, topic) = (&row["stream_id"], &row["topic_id"]);
    for what in holding.map(offset).chain(group) {
        let target = format!("/streams/{stream}/topics/{topic}/{what}");
        reader.survey.call(reader.seed, "DELETE", &target).await?;
    }
    words::say(format!(
        "{kind} {name} no longer keeps {}",
        words::bytes(held)
    ));
    Ok(())
}
