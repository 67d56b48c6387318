//! `biplane topic`: create, describe, alter, copy, purge and delete.

mod alter;
pub(super) mod conversion;
mod copy;
pub(super) mod declared;
mod description;
mod durability;
mod losses;

use std::process::ExitCode;

use biplane_metadata_plane::options::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, Setting};
use biplane_wire::request::OptionScope;
use biplane_wire::{ErrorCode, TlvField};
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use self::description::{OptionText, description, with_numbers};
use super::list::{self, ListArgs};
use super::topic_address::{TopicAddress, TopicArgs};
use super::{Common, members, values};
use crate::core::options::{
    COMPRESSION, DURABILITY, GZIP_NOTICE, KEEP_UNREAD, RETENTION_MODE, STRICT,
};
use crate::driver::os::runtime::block_on;
use crate::tools::connect::{Cluster, Error, Outcome};
use crate::tools::names::{Intent, Target};
use crate::tools::status::table::{items, number};
use crate::tools::terminal::Consent;
use crate::tools::words;

/// Segments have a multiple of this size.
const SEGMENT_STEP: u64 = 512;
/// Retention deletes whole segments, so a small topic gets at least this many.
const SEGMENTS_MIN: u64 = 4;

#[derive(Subcommand)]
pub(in crate::tools) enum TopicCommand {
    /// Create a topic, and its stream if that is missing
    Create(CreateArgs),
    /// Show the options and the partitions of a topic
    Describe(DescribeArgs),
    /// Change the limits, the durability, the name or the number of partitions of a topic. Lower
    /// limits, strict retention and another number of partitions can delete messages
    Alter(alter::AlterArgs),
    /// Copy the messages, options and groups of a topic from this or another cluster, a backup, or
    /// Apache Iggy. Exit code 0: complete; 1: run it again; 3: the topics do not match
    Copy(Box<copy::CopyArgs>),
    /// Delete a topic with its messages and its consumer groups, unless a group has members
    Delete(DeleteArgs),
    /// Delete all messages of a topic, and keep the topic. Stop its consumers first
    Purge(PurgeArgs),
    /// List the topics that you may see
    List(ListArgs),
}

#[derive(Args, Default)]
struct Limits {
    /// Delete messages after this time, such as 7d, or keep them forever
    #[arg(long, value_name = "TIME", value_parser = values::duration)]
    retention: Option<u64>,
    /// Delete the oldest messages beyond this size, such as 10GB, or unlimited
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    max_size: Option<u64>,
    /// Whether these limits wait for consumers with a stored offset, or also delete the messages
    /// that those have not read [default of a new topic: keep-unread]
    #[arg(long, value_name = "MODE", value_parser = [KEEP_UNREAD, STRICT])]
    retention_mode: Option<String>,
}

#[derive(Args, Default)]
pub(super) struct Shape {
    /// Number of partitions; messages are ordered within each [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    partitions: Option<u32>,
    #[command(flatten)]
    limits: Limits,
    /// When a send is acknowledged: once a majority has it on disk (persisted), or in memory
    /// (replicated), which a crash can lose [default: persisted, or the node setting
    /// partition.default_durability]
    #[arg(long, value_parser = ["replicated", "persisted"])]
    durability: Option<String>,
    /// Size of the files that retention deletes whole, 1MiB to 1GiB [default: 1GiB, or a quarter
    /// of --max-size]
    #[arg(long, value_name = "SIZE", value_parser = segment_size)]
    segment_size: Option<u64>,
    /// Any other option, such as primaries=spread; repeat it for more. compression_algorithm has no
    /// effect: the node setting partition.compress compresses messages
    #[arg(long, value_name = "KEY=VALUE", value_parser = option)]
    option: Vec<(String, String)>,
}

#[derive(Args)]
pub(in crate::tools) struct CreateArgs {
    #[command(flatten)]
    topic_address: TopicArgs,
    #[command(flatten)]
    shape: Shape,
    /// Succeed if the topic exists already, and leave it as it is. Fail if its durability is
    /// weaker than the given one, and warn of other options that differ
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
pub(in crate::tools) struct DescribeArgs {
    #[command(flatten)]
    topic_address: TopicArgs,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
pub(in crate::tools) struct DeleteArgs {
    #[command(flatten)]
    topic_address: TopicArgs,
    #[command(flatten)]
    members: members::MemberCheck,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
pub(in crate::tools) struct PurgeArgs {
    #[command(flatten)]
    topic_address: TopicArgs,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    common: Common,
}

fn segment_size(text: &str) -> Result<u64, String> {
    match values::size(text)? {
        size @ SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX => Ok(size - size % SEGMENT_STEP),
        _ => Err("a segment has 1MiB to 1GiB".to_owned()),
    }
}

/// The cluster would say only that some option is wrong.
fn option(text: &str) -> Result<(String, String), String> {
    let (key, value) = values::pair(text)?;
    let mut catalog = crate::core::options::catalog(OptionScope::Topic);
    catalog.retain(|it| it.key != "name");
    let Some(known) = catalog.iter().find(|it| it.key == key) else {
        let keys: Vec<&str> = catalog.iter().map(|it| it.key).collect();
        return Err(format!("the keys are {}", keys.join(", ")));
    };
    match Setting::parse(&key, &TlvField::string(&value)) {
        Some(None) => Err(format!("no value of {key}. {}", known.description)),
        _ => Ok((key, value)),
    }
}

pub(in crate::tools) fn run(command: TopicCommand) -> ExitCode {
    words::exit_code(match command {
        TopicCommand::Create(args) => create(&args),
        TopicCommand::Describe(args) => describe(&args),
        TopicCommand::Alter(args) => alter::run(&args),
        TopicCommand::Copy(args) => return copy::run(&args),
        TopicCommand::Delete(args) => delete(&args),
        TopicCommand::Purge(args) => purge(&args),
        TopicCommand::List(args) => list::topics(&args),
    })
}

fn describe(args: &DescribeArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    let address = &args.topic_address.resolve(&cluster, Intent::Use)?;
    let mut topic = details(&cluster, address)?;
    if let Some(count) = conversion::converted(&cluster, address, &topic) {
        topic[description::CONVERTED] = count.into();
    }
    args.common
        .show(&with_numbers(&topic), || description(&topic));
    Ok(())
}

impl Limits {
    fn options(&self) -> Map<String, Value> {
        let pairs = [
            ("message_expiry", self.retention),
            ("max_topic_size", self.max_size),
        ];
        let given = pairs
            .into_iter()
            .filter_map(|(key, value)| Some((key.into(), value?.into())));
        let mode = self.retention_mode.iter();
        given
            .chain(mode.map(|mode| (RETENTION_MODE.into(), json!(mode))))
            .collect()
    }
}

impl Shape {
    fn options(&self) -> Map<String, Value> {
        let mut options = Map::new();
        options.extend(
            self.option
                .iter()
                .map(|(key, value)| (key.clone(), json!(value))),
        );
        options.extend(self.limits.options());
        options.extend(
            self.durability
                .as_ref()
                .map(|it| (DURABILITY.into(), json!(it))),
        );
        let share = self.limits.max_size.map(|size| size / SEGMENTS_MIN);
        let share =
            share.filter(|it| *it < SEGMENT_BYTES_MAX && !options.contains_key("segment_size"));
        let fitting = share.map(|size| (size - size % SEGMENT_BYTES_MIN).max(SEGMENT_BYTES_MIN));
        if let Some(size) = self.segment_size.or(fitting) {
            options.insert("segment_size".into(), size.into());
        }
        options
    }

    /// A sentence for each value that the user gave, and that `topic` does not have.
    fn differences(&self, topic: &Value) -> Vec<String> {
        let mut differences = Vec::new();
        let count = &topic["partitions_count"];
        if let Some(wanted) = self.partitions.filter(|wanted| *count != *wanted) {
            differences.push(format!(
                "it has {}, not {wanted}",
                words::counted(number(count), "partition")
            ));
        }
        let mut given = self.options();
        if self.segment_size.is_none() && self.option.iter().all(|(key, _)| key != "segment_size") {
            // It was derived from --max-size.
            given.remove("segment_size");
        }
        for (key, wanted) in &given {
            let wanted = OptionText::of(key, wanted);
            let present = topic.get(key).unwrap_or(&topic["options"][key]["value"]);
            let OptionText {
                label,
                shown,
                exact,
            } = OptionText::of(key, present);
            if shown != wanted.shown {
                differences.push(format!("{label} is {shown}, not {}", wanted.shown));
            } else if exact != wanted.exact {
                differences.push(format!("{label} is {exact} bytes, not {}", wanted.exact));
            }
        }
        differences
    }
}

/// Creates the topic and its stream. `None` if the topic exists already.
pub(super) fn ensure(
    cluster: &Cluster,
    topic_address: &TopicAddress,
    shape: &Shape,
) -> Outcome<Option<Value>> {
    if matches!(topic_address.topic, Target::Found { .. }) {
        return Ok(None);
    }
    let name = values::new_name(&topic_address.topic.word())?;
    let topics = topic_address.topics_path();
    // After a lost answer, a topic counts as created only if it was missing before.
    let is_missing = |error: &Error| error.has_status(404) || error.has_status(403);
    let was_missing = cluster
        .read(&topic_address.path())
        .is_err_and(|error| is_missing(&error));
    let check = |_: &Error| match cluster.read(&topic_address.path()) {
        Err(error) if is_missing(&error) => Ok(None),
        found => found.map(|topic| was_missing.then_some(topic)),
    };
    let request = |options: &Map<String, Value>| {
        let body = json!({
            "name": name,
            "partitions_count": shape.partitions.unwrap_or(1),
            "options": options,
        });
        cluster.settle(|| cluster.ask("POST", &topics, &body), |_| false, check)
    };
    let create = || durability::create_with(cluster, shape.options(), request);
    let mut created = create();
    let lacks_stream = |code| {
        matches!(
            code,
            Some(ErrorCode::StreamIdNotFound | ErrorCode::StreamNameNotFound)
        )
    };
    if created
        .as_ref()
        .is_err_and(|error| lacks_stream(error.code()))
    {
        let stream = json!({ "name": values::new_name(&topic_address.stream.word())? });
        created = match cluster.repeat(|| cluster.ask("POST", "/streams", &stream)) {
            Err(error) if error.code() != Some(ErrorCode::StreamNameAlreadyExists) => Err(error),
            _ => create(),
        };
    }
    match created {
        Err(error) if error.code() == Some(ErrorCode::TopicNameAlreadyExists) => Ok(None),
        created => created
            .map(Some)
            .map_err(|error| topic_address.explain(error, "create")),
    }
}

fn create(args: &CreateArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    let topic_address = &args.topic_address.resolve(&cluster, Intent::Use)?;
    let (topic, sentence) = match ensure(&cluster, topic_address, &args.shape)? {
        Some(topic) => (topic, format!("Created {topic_address}.")),
        None if args.if_not_exists => {
            let topic = details(&cluster, topic_address)?;
            if let Some(key) = durability::weaker_option(&args.shape.options(), &topic) {
                return Err(format!(
                    "{topic_address} exists, but its {key} is not persisted; `biplane topic alter \
                     --durability persisted` converts it"
                )
                .into());
            }
            for difference in args.shape.differences(&topic) {
                words::complain(format_args!("the existing topic differs: {difference}"));
            }
            (topic, format!("The {topic_address} exists."))
        }
        None => {
            return Err(
                format!("{topic_address} exists already; --if-not-exists allows that").into(),
            );
        }
    };
    if topic[COMPRESSION] == "gzip" {
        words::complain(GZIP_NOTICE);
    }
    args.common.show(&with_numbers(&topic), || sentence);
    Ok(())
}

/// The topic with its partitions, from a node whose counts are current.
pub(super) fn details(cluster: &Cluster, topic_address: &TopicAddress) -> Outcome<Value> {
    let found = cluster.at_current_node(|node| {
        let topic = block_on(cluster.get(node, &topic_address.path()))?;
        block_on(topic_address.reader(cluster).figures_of(node, "topics?"))?.exact()?;
        Ok(topic)
    });
    found.map_err(|error| topic_address.explain(error, "read"))
}

/// Reads the topic without its counts, so that an unavailable partition does not prevent a change.
fn record(cluster: &Cluster, topic_address: &TopicAddress) -> Outcome<Value> {
    cluster
        .read(&topic_address.path())
        .map_err(|error| topic_address.explain(error, "manage"))
}

/// Returns the topic's path by id, which a rename does not change.
fn path_of(topic_address: &TopicAddress, topic: &Value) -> String {
    format!("{}/{}", topic_address.topics_path(), topic["id"])
}

/// Purges or resizes the topic only while its partitions are as `seen`, so that a repeat after a
/// lost answer changes nothing. `is_done` tells by the topic's record that the change was made.
fn change_once(
    cluster: &Cluster,
    topic_address: &TopicAddress,
    seen: &Value,
    (method, target, body): (&'static str, &str, Value),
    is_done: impl Fn(&Value) -> bool,
) -> Outcome<()> {
    let joint = if target.contains('?') { '&' } else { '?' };
    let mut target = format!(
        "{target}{joint}if_partitions_count={}",
        seen["partitions_count"]
    );
    if let Some(last @ 1..) = items(&seen["partitions"]).last().map(incarnation) {
        target = format!("{target}&if_incarnation={last}");
    }
    let check = |error: &Error| {
        let now = cluster.read(&path_of(topic_address, seen))?;
        if now["created_at"] == seen["created_at"] && is_done(&now) {
            return Ok(Some(()));
        }
        // Apache Iggy, which lacks this ability too, ignores the conditions.
        let older = || cluster.nodes_without(|node| node.ends_token_sessions);
        if matches!(error, Error::Uncertain(_)) && !older().is_empty() {
            return Err("a repeat could take effect twice".into());
        }
        Ok(None)
    };
    let attempt = || cluster.change(seen, method, &target, &body).map(drop);
    match cluster.settle(attempt, |error| error.has_status(409), check) {
        Err(error) if error.has_status(409) => {
            Err("the topic was altered in the meantime; look before you repeat".into())
        }
        changed => changed,
    }
}

/// Returns the partition's incarnation, which each purge changes; 0 if the node does not report it.
fn incarnation(partition: &Value) -> u64 {
    number(&partition["context"]["incarnation"])
}

fn delete(args: &DeleteArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    let topic_address = &args
        .topic_address
        .resolve(&cluster, Intent::DeleteOrGrant)?;
    let topic = record(&cluster, topic_address)?;
    let topic_address = &named(topic_address, &topic);
    let messages = words::messages(number(&topic["messages_count"]));
    let action = format!("delete {topic_address} and its consumer groups, with {messages}");
    let path = path_of(topic_address, &topic);
    let consent = || args.consent.require_for(&cluster, &path, &topic, &action);
    args.members
        .require(&cluster, &topic_address.stream, &[&topic], consent)?;
    let deleted = args.members.delete(&cluster, &topic, &path);
    deleted.map_err(|error| topic_address.explain(error, "manage"))?;
    let json =
        json!({ "stream": topic_address.stream.word(), "topic": topic["name"], "deleted": true });
    args.common.show(&json, || {
        format!("Deleted {topic_address} and its consumer groups, with {messages}.")
    });
    Ok(())
}

fn purge(args: &PurgeArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    let topic_address = &args
        .topic_address
        .resolve(&cluster, Intent::DeleteOrGrant)?;
    let topic = record(&cluster, topic_address)?;
    let topic_address = &named(topic_address, &topic);
    let path = path_of(topic_address, &topic);
    let messages = words::messages(number(&topic["messages_count"]));
    let action = format!("delete the {messages} of {topic_address} (only a backup undoes that)");
    members::warn(&cluster, &topic_address.stream, &[&topic]);
    args.consent.require_for(&cluster, &path, &topic, &action)?;
    // A purge by another client while the prompt was open must not be mistaken for this one.
    let latest = cluster.read(&path).ok();
    let seen = latest
        .as_ref()
        .filter(|now| now["created_at"] == topic["created_at"])
        .unwrap_or(&topic);
    let is_done = |now: &Value| {
        let [before, after] = [seen, now].map(|record| &record["partitions"][0]);
        before["created_at"] == after["created_at"] && incarnation(before) != incarnation(after)
    };
    let target = format!("{path}/purge");
    let purged = change_once(
        &cluster,
        topic_address,
        seen,
        ("DELETE", &target, Value::Null),
        is_done,
    );
    purged.map_err(|error| topic_address.explain(error, "manage"))?;
    let json =
        json!({ "stream": topic_address.stream.word(), "topic": topic["name"], "purged": true });
    args.common.show(&json, || {
        format!("Purged {topic_address}, which deleted {messages}.")
    });
    Ok(())
}

/// Returns the address with the topic's name, since the user may have given an id.
fn named(topic_address: &TopicAddress, topic: &Value) -> TopicAddress {
    TopicAddress {
        stream: topic_address.stream.clone(),
        topic: Target::Found {
            id: number(&topic["id"]) as u32,
            name: topic["name"].as_str().unwrap_or_default().to_owned(),
        },
    }
}
