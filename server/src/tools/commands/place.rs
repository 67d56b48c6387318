//! The topic that a command is about: its names in paths and requests, and its errors in words.

use std::fmt;

use biplane_wire::{ErrorCode, Identifier};

use super::values;
pub(super) use crate::tools::connect::segment;
use crate::tools::connect::{Cluster, Error};
use crate::tools::status::usage::Reader;

// A doc comment would become the help of each command that has these.
#[derive(Clone, clap::Args)]
pub(super) struct TopicAddress {
    /// The stream, by name or id
    #[arg(value_parser = values::name)]
    pub(super) stream: String,
    /// The topic, by name or id
    #[arg(value_parser = values::name)]
    pub(super) topic: String,
}

/// As over HTTP, a number is an id. The name has passed [`values::name`].
pub(super) fn identifier(name: &str) -> Identifier<'_> {
    let named = |_| Identifier::named(name).expect("a name of 1 to 255 bytes");
    name.parse().map_or_else(named, Identifier::Numeric)
}

pub(super) fn is_forbidden(error: &Error) -> bool {
    error.code() == Some(ErrorCode::Unauthorized)
}

impl TopicAddress {
    pub(super) fn path(&self) -> String {
        format!(
            "/streams/{}/topics/{}",
            segment(&self.stream),
            segment(&self.topic)
        )
    }

    pub(super) fn identifiers(&self) -> (Identifier<'_>, Identifier<'_>) {
        (identifier(&self.stream), identifier(&self.topic))
    }

    pub(super) fn reader<'a>(&self, cluster: &'a Cluster) -> Reader<'a> {
        Reader::new(cluster, Some(&self.stream), Some(&self.topic))
    }

    /// Names the topic in an error of the cluster. `action` is what the user tried, such as "read".
    pub(super) fn explain(&self, error: Error, action: &str) -> Error {
        use ErrorCode as E;
        match error.code() {
            Some(E::Unauthorized) => format!("this user has no right to {action} {self}").into(),
            Some(E::PartitionNotFound) => {
                format!("{self} has no such partition; see `biplane topic describe`").into()
            }
            _ if error.is_missing_topic() || error.has_status(404) => {
                format!("there is no {self}; `biplane topic create` makes one").into()
            }
            _ => error,
        }
    }
}

impl fmt::Display for TopicAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "topic {:?} in stream {:?}", self.topic, self.stream)
    }
}

/// The refusal of a request that a manager makes for `user`. `rule` says who may make it.
pub(super) fn explain_managed(error: Error, user: &str, rule: &str) -> Error {
    match error {
        _ if is_forbidden(&error) => format!("{error}: {rule}").into(),
        Error::Refused {
            status: 404, id: 0, ..
        } => "a node runs an older release, which cannot do this: upgrade it first".into(),
        Error::Refused { status: 404, .. } => {
            format!("there is no user {user:?}; see `biplane user list`").into()
        }
        error => error,
    }
}
