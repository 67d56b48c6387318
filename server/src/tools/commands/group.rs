//! `biplane group`: creates a consumer group, and shows and moves its offsets.
//!
//! The nodes decide whether a seek is allowed. The checks here only spare the user a question.

mod apply;
mod create;
mod retention;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Value, json};

use super::list::{self, ListArgs};
use super::topic_address::{TopicAddress, TopicArgs};
use super::values::{self, Destination, Position, Timestamps};
use super::{Common, consume, copied, distance, members};
use crate::driver::os::runtime::block_on;
use crate::tools::connect::{Cluster, Error, Node, Outcome, Session};
use crate::tools::names::{Intent, Target};
use crate::tools::status::table::{columns, items, number, word};
use crate::tools::status::usage::table;
use crate::tools::terminal::Consent;
use crate::tools::words;

#[derive(Subcommand)]
pub(in crate::tools) enum GroupCommand {
    /// Create a group, which begins at the oldest message unless you move it
    Create(create::CreateArgs),
    /// Show the members or workers of a group, and its position and lag in each partition
    Describe(GroupArgs),
    /// Move a group without members, so that it reads messages again or skips them. It needs the
    /// right to manage the topic
    Seek(SeekArgs),
    /// List the groups that you may see
    List(ListArgs),
    /// Delete a group without members, and its offsets
    Delete(DeleteArgs),
}

#[derive(Args)]
pub(in crate::tools) struct DeleteArgs {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    of: GroupArgs,
}

#[derive(Args)]
pub(in crate::tools) struct GroupArgs {
    #[command(flatten)]
    topic_address: TopicArgs,
    /// The consumer group, by name or id
    #[arg(value_parser = values::name)]
    group: String,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
pub(in crate::tools) struct SeekArgs {
    /// What the group reads next: start, end, an offset, an age such as 2h, or a time such as
    /// 2026-01-31T09:00:00Z; +N and -N count from where it stands
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    to: Destination,
    /// Which timestamps a time means [default: the server's, but none among copied messages]
    #[arg(long, value_name = "KIND")]
    timestamps: Option<Timestamps>,
    /// Only these partitions, with commas
    #[arg(long, value_delimiter = ',')]
    partition: Vec<u64>,
    /// Only show the change
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    of: GroupArgs,
}

#[derive(Serialize)]
struct Group {
    stream: Value,
    topic: Value,
    group: Value,
    id: u64,
    members: u64,
    lag: u64,
    /// The sum over the partitions.
    passed_over: u64,
    stalled_seconds: Option<u64>,
    partitions: Vec<PartitionProgress>,
    /// The topic's path, by ids, so that a seek does not hit a group that has taken the name since.
    #[serde(skip)]
    topic_path: String,
    #[serde(skip)]
    stream_id: u64,
    /// The topic's record, which is read before the group. Within one incarnation of a topic, no
    /// group id is used again.
    #[serde(skip)]
    topic_record: Value,
    /// The topic's record of [copied] messages, by partition.
    #[serde(skip)]
    copied: BTreeMap<u64, u64>,
}

impl Group {
    fn has_external_offsets(&self) -> bool {
        self.partitions
            .iter()
            .any(|progress| progress.external_offset.is_some())
    }
}

#[derive(Serialize)]
struct PartitionProgress {
    partition: u64,
    /// The first offset that the group has not read.
    next_offset: u64,
    /// The offset behind the last message.
    end_offset: u64,
    lag: u64,
    /// The offsets from `next_offset` on that were deleted before the group read them.
    passed_over: u64,
    member: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    external_offset: Option<u64>,
}

#[derive(Serialize)]
struct Move {
    partition: u64,
    from: u64,
    to: u64,
    end_offset: u64,
}

pub(in crate::tools) fn run(command: GroupCommand) -> Outcome<()> {
    match command {
        GroupCommand::Create(args) => create::run(&args),
        GroupCommand::Describe(args) => describe(&args),
        GroupCommand::Seek(args) => seek(&args),
        GroupCommand::List(args) => list::groups(&args),
        GroupCommand::Delete(args) => delete(&args),
    }
}

fn rows(all: &[impl Serialize]) -> Vec<Value> {
    all.iter().map(|row| json!(row)).collect()
}

fn copied_records(consumers: &[Value]) -> BTreeMap<u64, u64> {
    let is_record = |row: &&Value| row["kind"] == "group" && row["consumer"] == copied::GROUP;
    let rows = consumers.iter().filter(is_record);
    rows.flat_map(|row| items(&row["partitions"]))
        .filter_map(|it| Some((number(&it["partition"]), it["external_offset"].as_u64()?)))
        .collect()
}

impl Group {
    fn path(&self) -> String {
        format!("{}/consumer-groups/{}", self.topic_path, self.id)
    }
}

impl GroupArgs {
    fn resolve(&self, cluster: &Cluster, intent: Intent) -> Outcome<GroupAddress> {
        let topic_address = self.topic_address.resolve(cluster, intent)?;
        let resolver = self.topic_address.numbers.resolver(cluster, intent);
        let group = resolver.group(&topic_address.stream, &topic_address.topic, &self.group)?;
        Ok(GroupAddress {
            topic_address,
            group,
        })
    }
}

struct GroupAddress {
    topic_address: TopicAddress,
    group: Target,
}

impl GroupAddress {
    fn has_members(&self) -> Error {
        let advice = "stop them first; `biplane evict` ends a member that was killed";
        format!("group {} has members: {advice}", self.group).into()
    }

    /// Succeeds if the user agrees, and `group` is then still the same and has no members.
    fn confirm(
        &self,
        cluster: &Cluster,
        consent: &Consent,
        group: &Group,
        action: &str,
    ) -> Outcome<()> {
        consent.require_for(cluster, &group.topic_path, &group.topic_record, action)?;
        match cluster.read(&group.path()) {
            Ok(now) if now["name"] == group.group => {
                if now["members_count"] == 0 {
                    Ok(())
                } else {
                    Err(self.has_members())
                }
            }
            Err(error) if !error.has_status(404) => Err(error),
            _ => Err("nothing was changed: the group is gone".into()),
        }
    }

    fn read(&self, cluster: &Cluster, node: &Node) -> Outcome<Group> {
        let topic_address = &self.topic_address;
        let name = &self.group;
        let topic_record = block_on(cluster.get(node, &topic_address.path()))?;
        let list = format!("consumers?partitions={}", u32::MAX);
        let figures = block_on(topic_address.reader(cluster).figures_of(node, &list))?.exact()?;
        let missing = || format!("{topic_address} has no group {name}; see `biplane group list`");
        let target = format!(
            "{}/consumer-groups/{}",
            topic_address.path(),
            name.segment()
        );
        let record = match block_on(cluster.get(node, &target)) {
            Err(error) if error.has_status(404) => return Err(missing().into()),
            record => record?,
        };
        let is_meant = |row: &&Value| row["kind"] == "group" && row["id"] == record["id"];
        let row = figures.rows.iter().find(is_meant).ok_or_else(missing)?;
        let progress_of = |it: &Value| {
            let stored = it["stored_offset"].as_u64();
            let has_message = |partition: &Value| {
                partition["id"] == it["partition"] && number(&partition["messages_count"]) > 0
            };
            let is_read_elsewhere = || {
                it["external_offset"].is_u64()
                    && items(&topic_record["partitions"]).any(has_message)
            };
            // The last offset is 0 in an empty partition too.
            let is_unused = it["current_offset"] == 0
                && it["lag"] == 0
                && stored.is_none()
                && !is_read_elsewhere();
            let owns =
                |member: &&Value| items(&member["partitions"]).any(|id| *id == it["partition"]);
            PartitionProgress {
                partition: number(&it["partition"]),
                next_offset: stored.map_or(0, |offset| offset + 1),
                end_offset: if is_unused {
                    0
                } else {
                    number(&it["current_offset"]) + 1
                },
                lag: number(&it["lag"]),
                passed_over: number(&it["passed_over"]),
                external_offset: it["external_offset"].as_u64(),
                member: items(&record["members"])
                    .find(owns)
                    .map(|it| number(&it["id"])),
            }
        };
        let mut partitions: Vec<PartitionProgress> =
            items(&row["partitions"]).map(progress_of).collect();
        partitions.sort_by_key(|it| it.partition);
        Ok(Group {
            stream: row["stream"].clone(),
            topic: row["topic"].clone(),
            group: row["consumer"].clone(),
            id: number(&row["id"]),
            members: number(&record["members_count"]),
            lag: number(&row["lag"]),
            passed_over: partitions.iter().map(|it| it.passed_over).sum(),
            stalled_seconds: row["stalled_seconds"].as_u64(),
            partitions,
            topic_record,
            copied: copied_records(&figures.rows),
            stream_id: number(&row["stream_id"]),
            topic_path: format!("/streams/{}/topics/{}", row["stream_id"], row["topic_id"]),
        })
    }
}

fn describe(args: &GroupArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    let address = args.resolve(&cluster, Intent::Use)?;
    let group = cluster.at_current_node(|node| address.read(&cluster, node));
    let group = group.map_err(|error| address.topic_address.explain(error, "read"))?;
    let clients = match group.members {
        0 => Vec::new(),
        _ => members::of_group(&cluster, [&group.stream, &group.topic, &group.group]),
    };
    let mut json = json!(group);
    json["clients"] = json!(clients);
    // Each node has its own waiting workers, and the leases of the partitions that it leads.
    let lists = cluster.get_from_all(&format!("{}/leases", group.path()));
    let waiting: u64 = lists.iter().map(|list| number(&list["waiting"])).sum();
    let mut leases = Vec::from_iter(lists.iter().flat_map(|it| items(&it["leases"])).cloned());
    leases.sort_by_key(|lease| number(&lease["partition"]));
    json["waiting_workers"] = json!(waiting);
    json["leases"] = json!(leases);
    args.common.show(&json, || {
        let mut head = vec![
            vec!["group".to_owned(), word(&group.group)],
            vec!["members".to_owned(), group.members.to_string()],
            vec!["lag".to_owned(), group.lag.to_string()],
        ];
        if waiting > 0 || !leases.is_empty() {
            let text = format!("{} with a lease, {waiting} waiting", leases.len());
            head.push(vec!["workers".to_owned(), text]);
        }
        if let Some(seconds @ 1..) = group.stalled_seconds {
            head.push(vec!["stalled".to_owned(), format!("{seconds} s")]);
        }
        let mut keys = vec!["partition", "next_offset", "end_offset", "lag", "member"];
        if group.passed_over > 0 {
            let offsets = words::counted(group.passed_over, "offset");
            let text = format!("{offsets}, deleted before the group read them");
            head.push(vec!["passed over".to_owned(), text]);
            keys.push("passed_over");
        }
        keys.extend(group.has_external_offsets().then_some("external_offset"));
        let mut parts = vec![columns(&head), table(&keys, &rows(&group.partitions))];
        if !clients.is_empty() {
            parts.push(table(&["member", "user", "address", "client"], &clients));
        }
        if !leases.is_empty() {
            let keys = [
                "partition",
                "user_id",
                "last_offset",
                "attempt",
                "expires_in_ms",
            ];
            parts.push(table(&keys, &leases));
        }
        parts.join("\n")
    });
    Ok(())
}

impl SeekArgs {
    fn plan(
        &self,
        cluster: &Cluster,
        address: &GroupAddress,
        node: &Node,
    ) -> Outcome<(Group, Vec<Move>)> {
        let group = address.read(cluster, node)?;
        let exists = |id: &&u64| group.partitions.iter().any(|it| it.partition == **id);
        if let Some(id) = self.partition.iter().find(|id| !exists(id)) {
            return Err(format!(
                "--partition: {} has no partition {id}",
                address.topic_address
            )
            .into());
        }
        // It connects at its first request, which only a search by origin makes.
        let mut session = Session::new(cluster, address.topic_address.identifiers())?;
        let mut moves = Vec::new();
        for progress in &group.partitions {
            let partition = progress.partition;
            let end_offset = progress.end_offset;
            if !self.partition.is_empty() && !self.partition.contains(&partition) {
                continue;
            }
            let header_at = |kind: &str, value: u64| -> Outcome<Value> {
                let query = format!("partition_id={partition}&kind={kind}&value={value}");
                let target = format!("{}/messages?{query}&count=1", group.topic_path);
                Ok(block_on(cluster.get(node, &target))?["messages"][0]["header"].clone())
            };
            let offset_of = |header: &Value| header["offset"].as_u64().unwrap_or(end_offset);
            let by_offset = |offset: u64| header_at("offset", offset).map(|it| offset_of(&it));
            let from = progress.next_offset;
            let position = match self.to {
                Destination::At(position) => position,
                Destination::By(count) => {
                    Position::Offset(distance::move_by(from, count, end_offset, by_offset)?)
                }
            };
            let to = match position {
                Position::Start => 0,
                Position::End => end_offset,
                Position::BeforeEnd(count) => end_offset.saturating_sub(count),
                Position::Offset(offset) if offset <= end_offset => offset,
                Position::Offset(offset) => {
                    return Err(format!(
                        "--to {offset} is beyond the end of partition {partition}, {end_offset}; \
                         write --to end, or choose partitions with --partition"
                    )
                    .into());
                }
                Position::Time(micros) if self.timestamps == Some(Timestamps::Origin) => session
                    .with_retries(|it| consume::offset_by_origin(it, partition as u32, micros))?
                    .min(end_offset),
                Position::Time(micros) => {
                    let header = header_at("timestamp", micros)?;
                    let found = offset_of(&header);
                    if self.timestamps.is_none() && found < end_offset {
                        let record = group.copied.get(&partition).copied();
                        copied::check_search(partition as u32, found, record)?;
                        let times = ["timestamp", "origin_timestamp"].map(|it| number(&header[it]));
                        let created_at = number(&group.topic_record["created_at"]);
                        copied::check_import(
                            partition as u32,
                            micros,
                            times.into(),
                            created_at,
                            || Ok(by_offset(0)? == found),
                        )?;
                    }
                    found
                }
            };
            moves.push(Move {
                partition,
                from,
                to,
                end_offset,
            });
        }
        Ok((group, moves))
    }
}

fn seek(args: &SeekArgs) -> Outcome<()> {
    let common = &args.of.common;
    let cluster = common.connect()?;
    let address = args.of.resolve(&cluster, Intent::Use)?;
    let plan = cluster.at_current_node(|node| args.plan(&cluster, &address, node));
    let (group, moves) = plan.map_err(|error| address.topic_address.explain(error, "manage"))?;
    if group.members > 0 && !args.dry_run {
        return Err(address.has_members());
    }
    let change = table(&["partition", "from", "to", "end_offset"], &rows(&moves));
    if !common.json {
        print!("{change}");
    } else if !args.dry_run {
        eprint!("{change}");
    }
    let name = group.group.as_str().unwrap_or_default();
    let partitions = words::counted(moves.len() as u64, "partition");
    if !args.dry_run {
        let action = format!("move group {name:?} in {partitions}");
        address.confirm(&cluster, &args.consent, &group, &action)?;
        apply::moves(&cluster, &group, &moves, |error| match error {
            Error::Refused { id: 409, .. } => address.has_members(),
            error => address.topic_address.explain(error, "manage"),
        })?;
    }
    let json = json!({
        "stream": group.stream, "topic": group.topic, "group": group.group,
        "applied": !args.dry_run, "partitions": moves,
    });
    common.show(&json, || {
        if args.dry_run {
            "Nothing was changed.".to_owned()
        } else {
            format!("Moved group {name:?} in {partitions}.")
        }
    });
    Ok(())
}

fn delete(args: &DeleteArgs) -> Outcome<()> {
    let cluster = args.of.common.connect()?;
    let address = args.of.resolve(&cluster, Intent::DeleteOrGrant)?;
    let topic_address = &address.topic_address;
    let explain = |error| topic_address.explain(error, "manage");
    let group = cluster
        .at_current_node(|node| address.read(&cluster, node))
        .map_err(explain)?;
    if group.members > 0 {
        return Err(address.has_members());
    }
    let name = group.group.as_str().unwrap_or_default();
    let unread = words::messages(group.lag);
    let loss = if name == copied::GROUP {
        "without which a search by time among the copied messages is wrong".to_owned()
    } else {
        format!("with {unread} to read")
    };
    let action = format!("delete group {name:?} of {topic_address} and its offsets, {loss}");
    address.confirm(&cluster, &args.consent, &group, &action)?;
    cluster
        .delete(&group.topic_record, &group.path())
        .map_err(explain)?;
    super::checkpoint_group::delete_records(&cluster, &group.topic_record, &group.path(), name)?;
    let json = json!({ "group": group.group, "deleted": true });
    args.of
        .common
        .show(&json, || format!("Deleted group {name:?} and its offsets."));
    Ok(())
}
