//! Rights by the names of their streams and topics, as a file declares them. The cluster stores
//! them by ids, which differ from one cluster to the next.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::{Value, json};

use super::{GLOBAL, OF_STREAM, OF_TOPIC, SCOPED, Scope, ScopedRight, denied, entry, members};
use crate::tools::connect::Outcome;

/// A right without a scope, and the global permissions that it stands for.
pub(in crate::tools::commands) struct Switch {
    pub(in crate::tools::commands) name: &'static str,
    permissions: &'static [&'static str],
}

/// Each includes the later ones.
pub(in crate::tools::commands) const SWITCHES: [Switch; 2] = [
    Switch {
        name: "admin",
        permissions: &GLOBAL,
    },
    Switch {
        name: "monitor",
        permissions: &["read_servers"],
    },
];

/// The id of a stream, and of a topic in it.
type Ids = (u32, Option<u32>);

/// The ids of all streams and topics.
#[derive(Default)]
pub(in crate::tools::commands) struct ScopeIds {
    by_name: BTreeMap<Scope, Ids>,
    by_id: BTreeMap<Ids, Scope>,
}

impl ScopeIds {
    pub(in crate::tools::commands) fn add_stream<'a>(
        &mut self,
        name: &str,
        id: u32,
        topics: impl Iterator<Item = (&'a str, u32)>,
    ) {
        for topic in topics.map(Some).chain([None]) {
            let ids = (id, topic.map(|(_, id)| id));
            let scope = Scope {
                stream: name.to_owned(),
                topic: topic.map(|(name, _)| name.to_owned()),
            };
            self.by_name.insert(scope.clone(), ids);
            self.by_id.insert(ids, scope);
        }
    }

    pub(in crate::tools::commands) fn contains(&self, scope: &Scope) -> bool {
        self.by_name.contains_key(scope)
    }
}

impl Scope {
    /// How the file spells it. The short form ends the stream's name at the first slash.
    fn spelling(&self) -> Value {
        let Self { stream, topic } = self;
        match (stream.contains('/'), topic) {
            (false, None) => json!(stream),
            (false, Some(topic)) => json!(format!("{stream}/{topic}")),
            (true, None) => json!({ "stream": stream }),
            (true, Some(topic)) => json!({ "stream": stream, "topic": topic }),
        }
    }
}

/// One flag of the server's permissions.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Permission {
    /// `None` for a global one.
    scope: Option<Scope>,
    flag: String,
}

impl Permission {
    fn global(flag: &str) -> Self {
        Self {
            scope: None,
            flag: flag.to_owned(),
        }
    }

    /// The right that stands for it, if the commands have one.
    fn right(&self) -> Option<&'static str> {
        let scope = self.scope.as_ref()?;
        let right = SCOPED.iter().find(|it| it.flag_for(scope) == self.flag);
        right.map(|right| right.name)
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.right().unwrap_or(&self.flag);
        match &self.scope {
            Some(scope) => write!(f, "{name} {}", scope.spelling()),
            None => f.write_str(name),
        }
    }
}

fn granted_flags(flags: &Value) -> impl Iterator<Item = &String> {
    members(flags).filter_map(|(flag, value)| (*value == true).then_some(flag))
}

#[derive(Clone, Default, PartialEq)]
pub(in crate::tools::commands) struct NamedRights(BTreeSet<Permission>);

impl NamedRights {
    pub(in crate::tools::commands) fn add_scoped(&mut self, right: &ScopedRight, scope: Scope) {
        self.0.insert(Permission {
            flag: right.flag_for(&scope).to_owned(),
            scope: Some(scope),
        });
    }

    pub(in crate::tools::commands) fn add_switch(&mut self, switch: &Switch) {
        let flags = switch.permissions.iter();
        self.0.extend(flags.map(|flag| Permission::global(flag)));
    }

    /// Returns the rights in a user's `permissions`, and in words those for streams and topics that
    /// do not exist.
    pub(in crate::tools::commands) fn of(
        permissions: &Value,
        ids: &ScopeIds,
    ) -> (Self, Vec<String>) {
        let global = granted_flags(&permissions["global"]);
        let mut rights = Self(global.map(|flag| Permission::global(flag)).collect());
        let mut stale = Vec::new();
        let id = |key: &String| key.parse().unwrap_or(u32::MAX);
        for (stream_id, stream) in members(&permissions["streams"]) {
            let topics = members(&stream["topics"]).map(|(key, flags)| (Some(id(key)), flags));
            for (topic_id, flags) in topics.chain([(None, stream)]) {
                let scope = ids.by_id.get(&(id(stream_id), topic_id));
                for flag in granted_flags(flags).cloned() {
                    match (scope.cloned(), topic_id) {
                        (None, None) => stale.push(format!("{flag} of unused id {stream_id}")),
                        (None, Some(topic_id)) => {
                            stale.push(format!("{flag} of unused id {stream_id}/{topic_id}"));
                        }
                        (scope, _) => _ = rights.0.insert(Permission { scope, flag }),
                    }
                }
            }
        }
        (rights, stale)
    }

    /// Returns the permissions that the cluster stores for these rights.
    pub(in crate::tools::commands) fn permissions(&self, ids: &ScopeIds) -> Outcome<Value> {
        let mut permissions = json!({ "global": denied(&GLOBAL) });
        for Permission { scope, flag } in &self.0 {
            let Some(scope) = scope else {
                permissions["global"][flag] = true.into();
                continue;
            };
            let missing = || format!("{} was deleted in the meantime", scope.spelling());
            let (stream, topic) = ids.by_name.get(scope).ok_or_else(missing)?;
            let mut flags = entry(&mut permissions["streams"], &json!(stream), &OF_STREAM);
            if let Some(topic) = topic {
                flags = entry(&mut flags["topics"], &json!(topic), &OF_TOPIC);
            }
            flags[flag] = true.into();
        }
        Ok(permissions)
    }

    /// The widest switch whose permissions are all granted, and the permissions beside it.
    fn split(&self) -> (Option<&'static Switch>, impl Iterator<Item = &Permission>) {
        let switch = SWITCHES.iter().find(|switch| self.has(switch));
        let covered = switch.map_or(&[][..], |switch| switch.permissions);
        let is_other = move |it: &&Permission| it.scope.is_some() || !covered.contains(&&*it.flag);
        (switch, self.0.iter().filter(is_other))
    }

    fn has(&self, switch: &Switch) -> bool {
        let mut flags = switch.permissions.iter();
        flags.all(|flag| self.0.contains(&Permission::global(flag)))
    }

    /// The rights that `other` lacks, in words.
    pub(in crate::tools::commands) fn beyond(&self, other: &Self) -> Vec<String> {
        let (switch, rest) = self.split();
        let switch = switch.filter(|switch| !other.has(switch));
        let rest = rest.filter(|permission| !other.0.contains(permission));
        let names = switch.map(|switch| switch.name.to_owned()).into_iter();
        names.chain(rest.map(Permission::to_string)).collect()
    }

    /// Returns the keys and values of the user's table in the file, or else the permissions that no
    /// key stands for.
    pub(in crate::tools::commands) fn entries(
        &self,
    ) -> Result<Vec<(&'static str, Value)>, Vec<String>> {
        let (switch, rest) = self.split();
        let (scoped, others): (Vec<_>, Vec<_>) = rest.partition(|it| it.right().is_some());
        if !others.is_empty() {
            return Err(others.iter().map(ToString::to_string).collect());
        }
        let mut entries = Vec::from_iter(switch.map(|switch| (switch.name, json!(true))));
        for right in &SCOPED {
            let own = scoped.iter().filter(|it| it.right() == Some(right.name));
            let scopes = Vec::from_iter(own.flat_map(|it| &it.scope).map(Scope::spelling));
            if !scopes.is_empty() {
                entries.push((right.name, scopes.into()));
            }
        }
        Ok(entries)
    }
}
