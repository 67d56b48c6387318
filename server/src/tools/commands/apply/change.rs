//! One change of a plan: how it is shown, and how it is made.

use std::fmt;

use biplane_wire::ErrorCode;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::inventory::Inventory;
use crate::tools::commands::rights::named::{NamedRights, ScopeIds};
use crate::tools::commands::topic::conversion::Step;
use crate::tools::commands::topic::declared::{self, text};
use crate::tools::commands::topic_address::TopicAddress;
use crate::tools::commands::user;
use crate::tools::connect::{Cluster, Outcome, random_text};

/// A stream, topic, group or user, by name.
#[derive(Clone, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Subject {
    Stream {
        stream: String,
    },
    Topic {
        stream: String,
        topic: String,
    },
    Group {
        stream: String,
        topic: String,
        group: String,
    },
    User {
        user: String,
    },
}

impl Subject {
    pub(super) fn stream(name: &str) -> Self {
        Self::Stream {
            stream: name.to_owned(),
        }
    }

    pub(super) fn topic(stream: &str, name: &str) -> Self {
        Self::Topic {
            stream: stream.to_owned(),
            topic: name.to_owned(),
        }
    }

    pub(super) fn group(stream: &str, topic: &str, name: &str) -> Self {
        Self::Group {
            stream: stream.to_owned(),
            topic: topic.to_owned(),
            group: name.to_owned(),
        }
    }

    pub(super) fn user(name: &str) -> Self {
        Self::User {
            user: name.to_owned(),
        }
    }

    pub(super) fn name(&self) -> &str {
        match self {
            Self::Stream { stream: name }
            | Self::Topic { topic: name, .. }
            | Self::Group { group: name, .. }
            | Self::User { user: name } => name,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stream { stream } => write!(f, "stream {stream:?}"),
            Self::Topic { stream, topic } => write!(f, "topic {topic:?} in stream {stream:?}"),
            Self::Group {
                stream,
                topic,
                group,
            } => write!(f, "group {group:?} of topic {topic:?} in stream {stream:?}"),
            Self::User { user } => write!(f, "user {user:?}"),
        }
    }
}

/// A key with its values as the file spells them. `old` is null in a new topic.
#[derive(PartialEq, Serialize)]
pub(super) struct Difference {
    pub(super) key: &'static str,
    pub(super) old: Value,
    pub(super) new: Value,
}

/// What the requests of a change need. `seen` is the record that the plan was made for, and keeps
/// the change from hitting a later topic or user with the same id.
pub(super) enum Work {
    CreateStream,
    CreateTopic {
        address: TopicAddress,
        partitions: u32,
        options: Map<String, Value>,
    },
    AlterTopic {
        address: TopicAddress,
        seen: Value,
        partitions: u32,
        patch: Map<String, Value>,
        durability: Option<Step>,
    },
    /// `seen` is null if the plan creates the topic.
    CreateGroup {
        address: TopicAddress,
        seen: Value,
    },
    CreateUser {
        rights: NamedRights,
    },
    SetRights {
        seen: Value,
        rights: NamedRights,
    },
    /// Stores the user's permissions without those for ids that no stream or topic has.
    DropStaleRights {
        seen: Value,
        permissions: Value,
    },
}

#[derive(Serialize)]
pub(super) struct Change {
    action: &'static str,
    #[serde(flatten)]
    pub(super) subject: Subject,
    pub(super) values: Vec<Difference>,
    pub(super) granted: Vec<String>,
    pub(super) revoked: Vec<String>,
    /// The effects that need the user's consent.
    pub(super) risks: Vec<String>,
    #[serde(skip)]
    pub(super) work: Work,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.action, self.subject)
    }
}

impl Change {
    pub(super) fn new(subject: Subject, work: Work) -> Self {
        let action = match work {
            Work::CreateStream
            | Work::CreateTopic { .. }
            | Work::CreateGroup { .. }
            | Work::CreateUser { .. } => "create",
            Work::AlterTopic { .. } | Work::SetRights { .. } | Work::DropStaleRights { .. } => {
                "alter"
            }
        };
        Self {
            action,
            subject,
            values: Vec::new(),
            granted: Vec::new(),
            revoked: Vec::new(),
            risks: Vec::new(),
            work,
        }
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines = vec![self.to_string()];
        for Difference { key, old, new } in &self.values {
            lines.push(match old {
                Value::Null => format!("  {key}: {}", text(new)),
                old => format!("  {key}: {} -> {}", text(old), text(new)),
            });
        }
        lines.extend(self.granted.iter().map(|right| format!("  grant {right}")));
        lines.extend(self.revoked.iter().map(|right| format!("  revoke {right}")));
        if matches!(self.work, Work::CreateUser { .. }) {
            lines.push("  password: random; set one with `biplane user password --reset`".into());
        }
        lines.extend(self.risks.iter().map(|risk| format!("  ! {risk}")));
        lines
    }

    fn incarnation(&self) -> Option<&Value> {
        match &self.work {
            Work::AlterTopic { seen, .. }
            | Work::CreateGroup { seen, .. }
            | Work::SetRights { seen, .. }
            | Work::DropStaleRights { seen, .. } => seen.get("created_at"),
            Work::CreateStream | Work::CreateTopic { .. } | Work::CreateUser { .. } => None,
        }
    }

    /// Whether both do the same to the same object. The texts of the risks are not compared,
    /// because they have sizes, which change while applications run.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.action == other.action
            && self.subject == other.subject
            && self.incarnation() == other.incarnation()
            && self.values == other.values
            && self.granted == other.granted
            && self.revoked == other.revoked
    }
}

pub(super) struct Executor<'a> {
    cluster: &'a Cluster,
    /// Read before the first grant, when the plan has created all its topics.
    ids: Option<ScopeIds>,
}

fn unless_existing(outcome: Outcome<Value>, exists: ErrorCode) -> Outcome<()> {
    match outcome {
        Err(error) if error.code() != Some(exists) => Err(error),
        _ => Ok(()),
    }
}

impl<'a> Executor<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Self {
        Self { cluster, ids: None }
    }

    fn permissions(&mut self, rights: &NamedRights) -> Outcome<Value> {
        let ids = match self.ids.take() {
            Some(ids) => ids,
            None => Inventory::read(self.cluster)?.scope_ids(),
        };
        rights.permissions(self.ids.insert(ids))
    }

    /// Waits for the conversion of a change that has been made, if it has one.
    pub(super) fn wait(&self, change: &Change) -> Outcome<()> {
        match &change.work {
            Work::AlterTopic {
                address,
                seen,
                durability: Some(step),
                ..
            } => step.wait(self.cluster, address, seen),
            _ => Ok(()),
        }
    }

    pub(super) fn make(&mut self, change: &Change) -> Outcome<()> {
        let cluster = self.cluster;
        let name = change.subject.name();
        let body = json!({ "name": name });
        match &change.work {
            Work::CreateStream => unless_existing(
                cluster.repeat(|| cluster.ask("POST", "/streams", &body)),
                ErrorCode::StreamNameAlreadyExists,
            ),
            Work::CreateTopic {
                address,
                partitions,
                options,
            } => declared::create(cluster, address, *partitions, options),
            Work::AlterTopic {
                address,
                seen,
                partitions,
                patch,
                durability,
            } => {
                durability.map_or(Ok(()), |step| step.begin(cluster, address, seen))?;
                declared::alter(cluster, address, seen, *partitions, patch)
            }
            Work::CreateGroup { address, seen } => {
                let groups = format!("{}/consumer-groups", address.path());
                unless_existing(
                    cluster.repeat(|| cluster.change(seen, "POST", &groups, &body)),
                    ErrorCode::ConsumerGroupNameAlreadyExists,
                )
            }
            Work::CreateUser { rights } => {
                let permissions = self.permissions(rights)?;
                user::create_user(cluster, name, &random_text::<16>()?, &permissions).map(drop)
            }
            Work::SetRights { seen, rights } => {
                user::store_rights(cluster, seen, &self.permissions(rights)?)
            }
            Work::DropStaleRights { seen, permissions } => {
                user::store_rights(cluster, seen, permissions)
            }
        }
    }
}
