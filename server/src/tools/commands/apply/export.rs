//! `biplane export`: prints the file for which `apply` finds no difference.
//!
//! Everything is sorted by name, and has no ids or times, so that two exports can be compared.

use std::fmt::Write as _;

use biplane_metadata_plane::state::permissions::Action;
use clap::Args;
use serde_json::{Value, json};

use super::change::Subject;
use super::inventory::{Inventory, is_root};
use super::settings;
use crate::core::options::{DURABILITY, FACTOR};
use crate::tools::commands::Common;
use crate::tools::commands::checkpoint_group::{belongs_to_copy, is_checkpoint_group};
use crate::tools::commands::rights::named::NamedRights;
use crate::tools::commands::topic::conversion::has_opted_out;
use crate::tools::commands::topic::declared::{SEGMENT_SIZE, SIZE_LIMIT};
use crate::tools::connect::{Cluster, Outcome};
use crate::tools::{terminal, words};

#[derive(Args)]
pub(in crate::tools) struct ExportArgs {
    /// Leave out the users and their rights
    #[arg(long)]
    without_users: bool,
    #[command(flatten)]
    common: Common,
}

/// One table of the file.
struct Table {
    path: Vec<String>,
    entries: Vec<(&'static str, Value)>,
}

impl Table {
    fn new(path: &[&str], entries: Vec<(&'static str, Value)>) -> Self {
        let path = path.iter().map(|key| (*key).to_owned()).collect();
        Self { path, entries }
    }
}

pub(in crate::tools) fn run(args: &ExportArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    let inventory = Inventory::read(&cluster)?;
    let mut omissions = Vec::new();
    let mut tables = topics(&cluster, &inventory, &mut omissions)?;
    if !args.without_users {
        tables.extend(users(&cluster, &inventory, &mut omissions)?);
    }
    let text = if args.common.json {
        as_json(&tables)
    } else {
        as_toml(&tables)
    };
    print!("{text}");
    omissions.iter().for_each(words::complain);
    match omissions[..] {
        [] => Ok(()),
        _ => Err("the export is incomplete".into()),
    }
}

/// Adds to `omissions` what a cluster that is rebuilt from the file would lack.
fn topics(
    cluster: &Cluster,
    inventory: &Inventory,
    omissions: &mut Vec<String>,
) -> Outcome<Vec<Table>> {
    if !inventory.allows(Action::ListStreams) {
        words::complain("omitted the streams and topics that this user may not see");
    }
    let mut tables = Vec::new();
    // `apply` refuses a file without any table.
    if inventory.streams.is_empty() {
        tables.push(Table::new(&["streams"], Vec::new()));
    }
    for (stream_name, stream) in &inventory.streams {
        if stream.topics.is_empty() {
            tables.push(Table::new(&["streams", stream_name], Vec::new()));
        }
        for (name, topic) in &stream.topics {
            let subject = Subject::topic(stream_name, name);
            let mut entries = options(topic);
            let groups = inventory.groups(cluster, stream, topic)?;
            if groups.is_none() {
                omissions.push(format!(
                    "omitted the groups of {subject}, which this user may not list"
                ));
            }
            let groups = groups.into_iter().flatten();
            let (of_copies, groups): (Vec<_>, Vec<_>) =
                groups.partition(|group| belongs_to_copy(group));
            for group in of_copies.iter().filter(|it| is_checkpoint_group(it)) {
                words::complain(format_args!(
                    "omitted group {group:?} of {subject}, which belongs to `topic copy`"
                ));
            }
            if !groups.is_empty() {
                entries.push(("groups", groups.into()));
            }
            let path = ["streams", stream_name, "topics", name];
            tables.push(Table::new(&path, entries));
        }
    }
    Ok(tables)
}

/// The number of partitions, the options that a new topic would not get by default, and the
/// durability, whose default depends on the cluster. In a file `replicated` is a choice, so it is
/// left out unless the topic has opted out.
fn options(topic: &Value) -> Vec<(&'static str, Value)> {
    let is_set = |key: &str| settings::present(topic, key) != settings::default(key);
    let is_needed = |key: &&str| match *key {
        DURABILITY => !is_set(key) || has_opted_out(topic),
        // A new topic with a size limit would derive its segment size from that limit.
        SEGMENT_SIZE => is_set(key) || is_set(SIZE_LIMIT),
        _ => is_set(key),
    };
    let mut entries = vec![("partitions", topic["partitions_count"].clone())];
    for key in settings::keys()
        .filter(|key| *key != FACTOR)
        .filter(is_needed)
    {
        let value = settings::shown(key, &settings::present(topic, key));
        entries.push((settings::file_key(key), value));
    }
    entries
}

fn users(
    cluster: &Cluster,
    inventory: &Inventory,
    omissions: &mut Vec<String>,
) -> Outcome<Vec<Table>> {
    let Some(users) = inventory.users(cluster)? else {
        omissions.push(
            "omitted the users, since this user may not see all users and streams; \
             --without-users allows that"
                .to_owned(),
        );
        return Ok(Vec::new());
    };
    let ids = inventory.scope_ids();
    let mut tables = Vec::new();
    // Root's rights never change, and another cluster's root may have another name.
    for (name, user) in users.iter().filter(|(_, user)| !is_root(user)) {
        let (rights, stale) = NamedRights::of(&user["permissions"], &ids);
        match rights.entries() {
            Ok(entries) => tables.push(Table::new(&["users", name], entries)),
            Err(others) => omissions.push(format!(
                "omitted user {name:?}, because the file has no key for these rights: {}",
                others.join(", ")
            )),
        }
        if !stale.is_empty() {
            words::complain(format_args!(
                "omitted these rights of user {name:?}: {}",
                stale.join(", ")
            ));
        }
    }
    Ok(tables)
}

fn as_json(tables: &[Table]) -> String {
    let mut document = json!({ "streams": {}, "users": {} });
    for Table { path, entries } in tables {
        let table = path
            .iter()
            .fold(&mut document, |table, key| &mut table[key]);
        *table = entries.iter().cloned().collect();
    }
    terminal::json(&document) + "\n"
}

fn as_toml(tables: &[Table]) -> String {
    let mut text = "# Streams, topics, groups and rights, for `biplane apply`.\n".to_owned();
    for Table { path, entries } in tables {
        let path = Vec::from_iter(path.iter().map(|key| toml_key(key)));
        let _ = writeln!(text, "\n[{}]", path.join("."));
        for (key, value) in entries {
            let _ = writeln!(text, "{key} = {}", toml_value(value));
        }
    }
    text
}

fn toml_key(key: &str) -> String {
    let is_bare = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    if key.bytes().all(is_bare) {
        key.to_owned()
    } else {
        terminal::json(&key)
    }
}

/// TOML reads JSON's strings, numbers and booleans. Unlike the TOML library, [`terminal::json`]
/// escapes every character that a terminal would act on.
fn toml_value(value: &Value) -> String {
    match value {
        Value::Array(list) => {
            let list = Vec::from_iter(list.iter().map(toml_value));
            format!("[{}]", list.join(", "))
        }
        Value::Object(table) => {
            let entry = |(key, value)| format!("{key} = {}", toml_value(value));
            format!(
                "{{ {} }}",
                Vec::from_iter(table.iter().map(entry)).join(", ")
            )
        }
        single => terminal::json(single),
    }
}
