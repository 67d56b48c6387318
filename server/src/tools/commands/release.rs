//! `biplane release`: deletes the offsets of a consumer, or a consumer group, that block retention.

use biplane_wire::ErrorCode;
use biplane_wire::checksum::xxh32;
use clap::Args;
use serde_json::{Value, json};

use super::topic_address::TopicArgs;
use super::{Common, values};
use crate::tools::connect::{Cluster, Outcome, of_incarnation};
use crate::tools::names::{Entry, Intent, Kind, Resolver, Target};
use crate::tools::status::table::{items, number};
use crate::tools::terminal::Consent;
use crate::tools::words;

#[derive(Args)]
pub(in crate::tools) struct ReleaseArgs {
    #[command(flatten)]
    topic_address: TopicArgs,
    /// Delete the offsets of this consumer (name or id) in the partitions where they block
    /// retention
    #[arg(long, required_unless_present = "group", conflicts_with = "group")]
    #[arg(value_parser = values::name)]
    consumer: Option<String>,
    /// Delete this consumer group (name or id) with all its offsets; it must have no members
    #[arg(long, value_parser = values::name)]
    group: Option<String>,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    common: Common,
}

/// The row of `biplane lag` for the consumer or group `word`.
fn find<'a>(
    resolver: Resolver<'_>,
    rows: &'a [Value],
    kind: Kind,
    word: &str,
) -> Outcome<(&'a Value, Target)> {
    let kind_name = kind.to_string();
    let rows = Vec::from_iter(rows.iter().filter(|row| row["kind"] == kind_name));
    let entry = |row: &&Value| {
        let id = number(&row["id"]) as u32;
        let name = match kind {
            Kind::Group => row["consumer"].as_str(),
            _ => (id == xxh32(word.as_bytes())).then_some(word),
        };
        Entry {
            id,
            name: name.map(str::to_owned),
        }
    };
    let entries = Vec::from_iter(rows.iter().map(entry));
    let target = resolver.among(kind, word, &entries)?;
    let is_meant = |entry: &Entry| match &target {
        Target::Name(name) => entry.name.as_ref() == Some(name),
        Target::Id(id) | Target::Found { id, .. } => entry.id == *id,
    };
    let missing = || format!("the topic has no {kind} {target}; see `biplane lag`");
    let at = entries.iter().position(is_meant).ok_or_else(missing)?;
    let Entry { id, name } = entries[at].clone();
    let target = name.map_or(Target::Id(id), |name| Target::Found { id, name });
    Ok((rows[at], target))
}

pub(in crate::tools) fn run(args: &ReleaseArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    let resolver = args
        .topic_address
        .numbers
        .resolver(&cluster, Intent::DeleteOrGrant);
    let topic_address = args
        .topic_address
        .resolve(&cluster, Intent::DeleteOrGrant)?;
    let (kind, word) = match &args.group {
        Some(group) => (Kind::Group, group.as_str()),
        None => (Kind::Consumer, args.consumer.as_deref().unwrap_or_default()),
    };
    let figures = topic_address
        .reader(&cluster)
        .consumers(kind == Kind::Consumer)?;
    figures.check_complete()?;
    let (row, name) = find(resolver, &figures.rows, kind, word)?;
    let held = number(&row["held_bytes"]);
    if held == 0 {
        return Err(format!("{kind} {name} does not block retention").into());
    }
    if number(&row["members"]) > 0 {
        return Err(format!("group {name} has members; stop them, or see `biplane evict`").into());
    }
    let path = format!("/streams/{}/topics/{}", row["stream_id"], row["topic_id"]);
    let topic = match cluster.read(&path) {
        // Apache Iggy hides the topic from a user who may only poll it.
        Err(error) if error.has_status(403) => Value::Null,
        record => record?,
    };
    let holding = Vec::from_iter(items(&row["partitions"]).filter(|it| it["held_bytes"] != 0));
    let deleted = match kind {
        Kind::Group => format!("group {name} with all its offsets"),
        _ => {
            let partitions = words::counted(holding.len() as u64, "partition");
            format!("the offsets of consumer {name} in {partitions}")
        }
    };
    let unread = format!("{} that it has not read", words::bytes(held));
    let action = format!("delete {deleted}, and let retention delete {unread}");
    args.consent.require(&cluster, &action)?;
    let id = &row["id"];
    for progress in holding {
        let partition = &progress["partition"];
        let offset = format!("{path}/consumer-offsets/{id}?partition_id={partition}");
        delete_offset(&cluster, &of_incarnation(&topic, &offset))?;
    }
    if kind == Kind::Group {
        cluster.delete(&topic, &format!("{path}/consumer-groups/{id}"))?;
    }
    let json = json!({
        "stream": row["stream"], "topic": row["topic"], "kind": row["kind"], "id": id,
        "consumer": row["consumer"], "released_bytes": held, "group_deleted": kind == Kind::Group,
    });
    args.common.show(&json, || {
        format!("Deleted {deleted}. Retention may now delete {unread}.")
    });
    Ok(())
}

fn delete_offset(cluster: &Cluster, target: &str) -> Outcome<()> {
    cluster.repeat(|| match cluster.ask("DELETE", target, &Value::Null) {
        Err(error) if error.code() == Some(ErrorCode::ConsumerOffsetNotFound) => Ok(()),
        Err(error) if error.has_status(404) => Err("the topic was deleted in the meantime".into()),
        deleted => deleted.map(drop),
    })
}
