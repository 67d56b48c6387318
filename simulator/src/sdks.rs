//! Clients that behave as the official SDKs of protocol 0.11 do. A script is their application: see
//! [`Play::add_client`](crate::play::Play::add_client).

mod client;
mod frames;

use biplane_wire::GroupId;

pub(crate) use self::client::{Client, Output};
pub(crate) use self::frames::{Identity, Request, RequestId, Segment};

/// The SDK that a client models. Each repeats a refused frame every 50 ms: after status 57 until
/// it gives up at 30 s, and after status 58 for 2 s. Then it replays the request at another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Sdk {
    /// Has up to so many requests in flight, and sends newer ones while it waits to repeat one.
    Java(usize),
    /// Has one request in flight. Its first write after a new login has the former header.
    Go,
    /// Has one request in flight.
    CSharp,
    /// Has one request in flight, and tries a new request number before it tries another node.
    Rust,
}

/// What an application asks of its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Task {
    /// Sends one message to this partition.
    Send(GroupId),
    /// Stores the consumer offset 0 in this partition, which must have a message.
    StoreOffset(GroupId),
    /// Creates a stream with a new name.
    CreateStream,
    /// Pings the node, as the client also does by itself every 5 s.
    Ping,
}

impl Task {
    /// The group that serves the task.
    pub(crate) fn group(self) -> GroupId {
        match self {
            Self::Send(group) | Self::StoreOffset(group) => group,
            Self::CreateStream | Self::Ping => GroupId::METADATA,
        }
    }
}
