//! The rights that users give on the command line, and the permissions that they stand for.

pub(super) mod named;

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::topic_address::TopicAddress;
use super::values;
use crate::tools::connect::{Cluster, Outcome};
use crate::tools::names::{Kind, Resolver, Target};
use crate::tools::status::table::word;
use crate::tools::words;

const GLOBAL: [&str; 10] = [
    "manage_servers",
    "read_servers",
    "manage_users",
    "read_users",
    "manage_streams",
    "read_streams",
    "manage_topics",
    "read_topics",
    "poll_messages",
    "send_messages",
];
const OF_STREAM: [&str; 6] = [
    "manage_stream",
    "read_stream",
    "manage_topics",
    "read_topics",
    "poll_messages",
    "send_messages",
];
const OF_TOPIC: [&str; 4] = [
    "manage_topic",
    "read_topic",
    "poll_messages",
    "send_messages",
];
const SCOPE: &str = "STREAM[/TOPIC]";

/// A right to a stream or to one topic, and the permission that it stands for in each.
pub(super) struct ScopedRight {
    pub(super) name: &'static str,
    of_stream: &'static str,
    of_topic: &'static str,
}

impl ScopedRight {
    fn flag_for(&self, scope: &Scope) -> &'static str {
        match scope.topic {
            Some(_) => self.of_topic,
            None => self.of_stream,
        }
    }
}

pub(super) const SCOPED: [ScopedRight; 3] = [
    ScopedRight {
        name: "produce",
        of_stream: "send_messages",
        of_topic: "send_messages",
    },
    ScopedRight {
        name: "consume",
        of_stream: "read_stream",
        of_topic: "read_topic",
    },
    ScopedRight {
        name: "manage",
        of_stream: "manage_stream",
        of_topic: "manage_topic",
    },
];

// A doc comment would become the help of each command that has these.
#[derive(clap::Args)]
pub(super) struct Rights {
    /// Send to this topic, or to all of this stream; repeat it for more
    #[arg(long, value_name = SCOPE, value_parser = scope)]
    produce: Vec<Scope>,
    /// Read it, also in a consumer group
    #[arg(long, value_name = SCOPE, value_parser = scope)]
    consume: Vec<Scope>,
    /// Send, read, alter and delete it, and move its groups
    #[arg(long, value_name = SCOPE, value_parser = scope)]
    manage: Vec<Scope>,
    /// Grants are always exact. With this, revoking --consume of a topic never takes along the
    /// right to read its whole stream, which early releases added to every grant
    #[arg(long)]
    exact: bool,
    /// See status, lag and all metrics, but no message: for Prometheus
    #[arg(long)]
    monitor: bool,
    /// Everything, backups and users included
    #[arg(long)]
    admin: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scope {
    pub(super) stream: String,
    pub(super) topic: Option<String>,
}

pub(super) fn scope(text: &str) -> Result<Scope, String> {
    let (stream, topic) = text
        .split_once('/')
        .map_or((text, None), |it| (it.0, Some(it.1)));
    Ok(Scope {
        stream: values::name(stream)?,
        topic: topic.map(values::name).transpose()?,
    })
}

fn denied(flags: &[&str]) -> Value {
    Value::Object(
        flags
            .iter()
            .map(|flag| ((*flag).to_owned(), json!(false)))
            .collect(),
    )
}

/// The entry of an id below `parent`, made with `flags` if it is missing.
fn entry<'a>(parent: &'a mut Value, id: &Value, flags: &[&str]) -> &'a mut Value {
    let entry = &mut parent[id.to_string()];
    if entry.is_null() {
        *entry = denied(flags);
    }
    entry
}

impl Rights {
    /// Adds these rights to `permissions`, which are null for a user without any.
    pub(super) fn add_to(&self, permissions: &mut Value, resolver: Resolver<'_>) -> Outcome<()> {
        self.set(permissions, resolver, true)
    }

    pub(super) fn take_from(&self, permissions: &mut Value, resolver: Resolver<'_>) -> Outcome<()> {
        let before = count_granted(permissions);
        self.set(permissions, resolver, false)?;
        if count_granted(permissions) == before {
            return Err("the user was not granted that; see `biplane user describe`".into());
        }
        let streams: BTreeSet<_> = [&self.produce, &self.consume, &self.manage]
            .into_iter()
            .flatten()
            .map(|scope| &scope.stream)
            .collect();
        for word in streams {
            let stream = resolver.stream(word)?;
            let rights = entry(
                &mut permissions["streams"],
                &stream_id(resolver.cluster(), &stream)?,
                &OF_STREAM,
            );
            let ends_reading = self.consume.iter().any(|scope| scope.stream == *word);
            // A stored grant may have `read_stream`, as Apache Iggy needs. It would let a revoked
            // reader read on.
            if ends_reading && !self.exact && count_granted(rights) == 1 {
                rights["read_stream"] = false.into();
            }
            if rights["read_stream"] == true {
                words::complain(format_args!(
                    "the user can still read every topic of stream {stream}; revoking \
                     --consume {} ends that",
                    stream.argument(Kind::Stream)
                ));
            }
        }
        Ok(())
    }

    /// Says where an Apache Iggy node demands more of the official SDKs than these rights.
    pub(super) fn explain(&self, resolver: Resolver<'_>) {
        let readers = self.consume.iter().chain(&self.manage);
        let (narrow, whole): (Vec<_>, Vec<_>) = readers.partition(|scope| scope.topic.is_some());
        let mut streams: BTreeSet<_> = self
            .produce
            .iter()
            .chain(narrow)
            .map(|scope| &scope.stream)
            .collect();
        streams.retain(|stream| !self.admin && whole.iter().all(|scope| scope.stream != **stream));
        if streams.is_empty() {
            return;
        }
        let older = resolver.cluster().nodes_without(|node| node.narrow_lookups);
        if older.is_empty() {
            return;
        }
        for stream in streams.iter().filter_map(|word| resolver.stream(word).ok()) {
            words::complain(format_args!(
                "at the older nodes {older:?} these rights cannot look stream {stream} up, as \
                 the producers and consumers of the official SDKs do. Upgrade those nodes, or \
                 grant --consume {}, which allows reading all its topics and deleting their \
                 groups",
                stream.argument(Kind::Stream)
            ));
        }
    }

    fn set(
        &self,
        permissions: &mut Value,
        resolver: Resolver<'_>,
        is_granted: bool,
    ) -> Outcome<()> {
        let cluster = resolver.cluster();
        if permissions.is_null() {
            *permissions = json!({ "global": denied(&GLOBAL) });
        }
        for flag in GLOBAL {
            if self.admin || self.monitor && flag == "read_servers" {
                permissions["global"][flag] = is_granted.into();
            }
        }
        for (right, scopes) in SCOPED
            .iter()
            .zip([&self.produce, &self.consume, &self.manage])
        {
            for scope @ Scope { stream, topic } in scopes {
                let flag = right.flag_for(scope);
                let stream = resolver.stream(stream)?;
                let rights = entry(
                    &mut permissions["streams"],
                    &stream_id(cluster, &stream)?,
                    &OF_STREAM,
                );
                let Some(topic) = topic else {
                    rights[flag] = is_granted.into();
                    continue;
                };
                let topic_address = TopicAddress::within(resolver, stream, topic)?;
                let found = cluster
                    .read(&topic_address.path())
                    .map_err(|it| topic_address.explain(it, "read"))?;
                entry(&mut rights["topics"], &found["id"], &OF_TOPIC)[flag] = is_granted.into();
            }
        }
        Ok(())
    }
}

fn stream_id(cluster: &Cluster, stream: &Target) -> Outcome<Value> {
    match cluster.read(&format!("/streams/{}", stream.segment())) {
        Err(error) if error.has_status(404) => {
            Err(format!("there is no stream {stream}; create its topic first").into())
        }
        found => Ok(found?["id"].take()),
    }
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flat_map(Map::iter)
}

fn count_granted(permissions: &Value) -> usize {
    let below = members(permissions).map(|(_, inner)| count_granted(inner));
    usize::from(*permissions == true) + below.sum::<usize>()
}

/// Whether both grant the same. The cluster leaves out, or adds, entries that grant nothing.
pub(super) fn are_equal(one: &Value, other: &Value) -> bool {
    is_within(one, other) && is_within(other, one)
}

fn is_within(part: &Value, whole: &Value) -> bool {
    (*part != true || *whole == true)
        && members(part).all(|(key, inner)| is_within(inner, &whole[key]))
}

/// A row for each place where `permissions` grant something, by name where that can be read.
pub(super) fn rows(permissions: &Value, cluster: &Cluster) -> Vec<Value> {
    let name = |path: &str, id: &str| {
        cluster
            .read(path)
            .map_or(id.to_owned(), |it| word(&it["name"]))
    };
    let mut places = vec![("everywhere".to_owned(), &permissions["global"])];
    for (stream_id, stream) in members(&permissions["streams"]) {
        let path = format!("/streams/{stream_id}");
        let stream_name = name(&path, stream_id);
        places.push((stream_name.clone(), stream));
        for (topic_id, topic) in members(&stream["topics"]) {
            let topic_name = name(&format!("{path}/topics/{topic_id}"), topic_id);
            places.push((format!("{stream_name}/{topic_name}"), topic));
        }
    }
    let row = |(place, flags): (String, &Value)| {
        let granted = members(flags).filter(|(_, value)| **value == true);
        let granted: Vec<&str> = granted.map(|(flag, _)| flag.as_str()).collect();
        (!granted.is_empty()).then(|| json!({ "where": place, "permissions": granted.join(", ") }))
    };
    places.into_iter().filter_map(row).collect()
}
