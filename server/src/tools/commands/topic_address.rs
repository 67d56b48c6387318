//! The topic that a command is about: how paths, requests and error messages name it.

use std::fmt;
use std::time::Duration;

use biplane_wire::{ErrorCode, Identifier};

use super::values;
pub(super) use crate::tools::connect::segment;
use crate::tools::connect::{Cluster, Error, Outcome};
use crate::tools::names::{Intent, Numbers, Resolver, Target};
use crate::tools::status::usage::Reader;

/// How long `produce` and `consume` wait for a failover before they begin, as their sessions do.
pub(super) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
const OLDER_NODE: &str = "a node runs an older release, which cannot do this: upgrade it first";

// A doc comment would become the help of each command that has these.
#[derive(clap::Args)]
pub(in crate::tools) struct TopicArgs {
    /// The stream, by name or id. STREAM/TOPIC gives the topic too
    #[arg(value_parser = values::name)]
    stream: String,
    /// The topic, by name or id
    #[arg(value_parser = values::name)]
    topic: String,
    #[command(flatten)]
    pub(super) numbers: Numbers,
}

impl TopicArgs {
    pub(super) fn resolve(&self, cluster: &Cluster, intent: Intent) -> Outcome<TopicAddress> {
        let resolver = self.numbers.resolver(cluster, intent);
        let stream = resolver.stream(&self.stream)?;
        TopicAddress::within(resolver, stream, &self.topic)
    }
}

pub(super) struct TopicAddress {
    pub(super) stream: Target,
    pub(super) topic: Target,
}

pub(super) fn is_forbidden(error: &Error) -> bool {
    error.code() == Some(ErrorCode::Unauthorized)
}

impl TopicAddress {
    pub(super) fn within(resolver: Resolver<'_>, stream: Target, topic: &str) -> Outcome<Self> {
        let topic = resolver.topic(&stream, topic)?;
        Ok(Self { stream, topic })
    }

    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.topics_path(), self.topic.segment())
    }

    /// The path of the list of its stream's topics.
    pub(super) fn topics_path(&self) -> String {
        format!("/streams/{}/topics", self.stream.segment())
    }

    pub(super) fn identifiers(&self) -> (Identifier<'_>, Identifier<'_>) {
        (self.stream.identifier(), self.topic.identifier())
    }

    pub(super) fn reader<'a>(&self, cluster: &'a Cluster) -> Reader<'a> {
        Reader::of(cluster, Some(&self.stream), Some(&self.topic))
    }

    /// Names the topic in an error of the cluster. `action` is what the user tried, such as "read".
    pub(super) fn explain(&self, error: Error, action: &str) -> Error {
        use ErrorCode as E;
        match error.code() {
            Some(E::Unauthorized) => format!("this user has no right to {action} {self}").into(),
            Some(E::PartitionNotFound) => {
                format!("{self} has no such partition; see `biplane topic describe`").into()
            }
            _ if error.is_unknown_route() => OLDER_NODE.into(),
            _ if error.is_missing_topic() || error.has_status(404) => {
                format!("there is no {self}; `biplane topic create` makes one").into()
            }
            _ => error,
        }
    }
}

impl fmt::Display for TopicAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "topic {} in stream {}", self.topic, self.stream)
    }
}

/// Explains the refusal of a request that manages another `user`. `rule` says who may make it.
pub(super) fn explain_managed(error: Error, user: &Target, rule: &str) -> Error {
    match error {
        _ if is_forbidden(&error) => format!("{error}: {rule}").into(),
        _ if error.is_unknown_route() => OLDER_NODE.into(),
        Error::Refused { status: 404, .. } => {
            format!("there is no user {user}; see `biplane user list`").into()
        }
        error => error,
    }
}
