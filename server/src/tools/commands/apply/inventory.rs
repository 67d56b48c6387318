//! What a cluster has now, by name, as far as the caller may see it.

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::state::permissions::{Action, Rules};
use biplane_metadata_plane::state::users::ROOT_USER_ID;
use biplane_wire::Permissions;
use serde_json::Value;

use crate::driver::http::PermissionsJson;
use crate::tools::commands::rights::named::ScopeIds;
use crate::tools::connect::{Cluster, Outcome};
use crate::tools::names::stream_records;
use crate::tools::status::table::{items, number};

pub(super) struct Inventory {
    caller_id: u32,
    permissions: Permissions,
    pub(super) streams: BTreeMap<String, Stream>,
}

pub(super) struct Stream {
    pub(super) record: Value,
    /// The records of its topics, without their partitions.
    pub(super) topics: BTreeMap<String, Value>,
}

pub(super) fn id_of(record: &Value) -> u32 {
    number(&record["id"]) as u32
}

pub(super) fn is_root(user: &Value) -> bool {
    id_of(user) == ROOT_USER_ID
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Reads a listed record; `None` if another client has deleted it since.
fn read_listed(cluster: &Cluster, path: &str) -> Outcome<Option<Value>> {
    match cluster.read(path) {
        Err(error) if error.has_status(404) || error.is_missing_topic() => Ok(None),
        record => record.map(Some),
    }
}

impl Inventory {
    pub(super) fn read(cluster: &Cluster) -> Outcome<Self> {
        let caller = cluster.read("/users/me")?;
        let permissions = serde_json::from_value::<PermissionsJson>(caller["permissions"].clone());
        let mut streams = BTreeMap::new();
        for mut record in stream_records(cluster)? {
            if record["topics_count"] != 0 {
                match read_listed(cluster, &format!("/streams/{}", record["id"]))? {
                    Some(details) => record = details,
                    None => continue,
                }
            }
            let topics = record["topics"].take();
            let topics = items(&topics).map(|topic| (text(&topic["name"]), topic.clone()));
            let topics = topics.collect();
            streams.insert(text(&record["name"]), Stream { record, topics });
        }
        Ok(Self {
            caller_id: id_of(&caller),
            permissions: permissions.map(Permissions::from).unwrap_or_default(),
            streams,
        })
    }

    /// Whether the caller has the right. Asking the cluster would count towards an alert.
    pub(super) fn allows(&self, action: Action) -> bool {
        Rules(&self.permissions).allow(action)
    }

    pub(super) fn is_caller(&self, user: &Value) -> bool {
        id_of(user) == self.caller_id
    }

    /// The names of a topic's groups; `None` if the caller may not list them.
    pub(super) fn groups(
        &self,
        cluster: &Cluster,
        stream: &Stream,
        topic: &Value,
    ) -> Outcome<Option<BTreeSet<String>>> {
        let (stream, topic) = (id_of(&stream.record), id_of(topic));
        if !self.allows(Action::ReadTopic(stream, topic)) {
            return Ok(None);
        }
        let path = format!("/streams/{stream}/topics/{topic}/consumer-groups");
        let groups = read_listed(cluster, &path)?.unwrap_or_default();
        Ok(Some(items(&groups).map(|it| text(&it["name"])).collect()))
    }

    /// The users with their permissions. `None` unless the caller may see all users, and all
    /// streams, whose ids the permissions name.
    pub(super) fn users(&self, cluster: &Cluster) -> Outcome<Option<BTreeMap<String, Value>>> {
        if !self.allows(Action::ReadUsers) || !self.allows(Action::ListStreams) {
            return Ok(None);
        }
        let mut users = BTreeMap::new();
        for listed in items(&cluster.read("/users")?) {
            let user = read_listed(cluster, &format!("/users/{}", listed["id"]))?;
            users.extend(user.map(|user| (text(&user["username"]), user)));
        }
        Ok(Some(users))
    }

    pub(super) fn scope_ids(&self) -> ScopeIds {
        let mut ids = ScopeIds::default();
        for (name, stream) in &self.streams {
            let topics = stream.topics.iter();
            let topics = topics.map(|(name, topic)| (name.as_str(), id_of(topic)));
            ids.add_stream(name, id_of(&stream.record), topics);
        }
        ids
    }
}
