//! The table of outstanding work that the node has passed to a plane or a job on behalf of clients.
//! Each entry has a token, a number that the answer carries back, by which the node finds the
//! request to reply to.

use std::collections::BTreeMap;

use biplane_metadata_plane::Freshness;
use biplane_wire::{ClientId, GroupId, Op, Operation, RequestHeader, Typed, View};

use super::request::{Request, RequestInfo};
use crate::audit::{Actor, AuditEvent};
use crate::invariants::{Leak, first_leak};
use crate::io::{Account, ConnectionId, JobOwner};

/// The partition that a request was forwarded to, and the wall time of that in microseconds.
pub(super) type PartitionAndStartTime = (GroupId, u64);

/// What follows when a metadata write has succeeded.
#[derive(Debug)]
pub(super) enum FollowUp {
    Reply,
    /// The text of a new access token goes into the reply, because the log has only its hash.
    AddToken(String),
    /// The reply to this purge waits until each partition has committed the op that purges it.
    AwaitPurgeMarkers(Typed<RequestHeader>),
}

/// What the audit log will say about a metadata write. It is captured at submission, because the
/// names may be gone once the write has committed.
#[derive(Debug)]
pub(super) struct AuditedChange {
    /// Who made the request.
    pub(super) actor: Actor,
    /// What the request asks for.
    pub(super) event: AuditEvent,
    pub(super) operation: Operation,
    /// The name of the permission that the write needs, which is logged if the user lacks it.
    pub(super) right: &'static str,
    /// The last applied op at submission. A reply with no later op is the cached reply to a retry.
    pub(super) applied: Op,
    /// The view in which this node was primary at submission, if it could admit the write.
    pub(super) led_view: Option<View>,
}

/// What a token stands for.
#[derive(Debug)]
pub(super) enum Wait {
    /// A request that is dispatched again with the result of a job or the answer of the shard.
    Suspended(Request),
    /// A login that waits for its `Register`.
    Register(RequestInfo, Account, ClientId),
    /// A `Register` that was submitted ahead of time, while this connection's login still waits for
    /// a read index.
    EarlyRegister(ConnectionId, ClientId),
    /// A logout of the session with this epoch.
    Logout(RequestInfo, u64),
    /// A metadata write, with its tracing span and its data for the audit log.
    Metadata(
        RequestInfo,
        FollowUp,
        tracing::Span,
        Option<Box<AuditedChange>>,
    ),
    /// A request that was forwarded to this partition.
    Partition(RequestInfo, GroupId),
    /// A poll of one partition, made for the 0.12 read with this number. Such a read may poll
    /// several times, and wait for messages in between.
    Read(u64),
    /// A password check that the driver has asked for: the number of its query, the user name, and
    /// how current the metadata was.
    Identify(u64, String, Freshness),
    /// A logout that an operator has asked for, with the number that the answer repeats.
    Eviction(u64),
    /// A read of the stored consumer offsets of partitions whose move to another consumer group
    /// member waits for messages in flight.
    StoredOffsets,
}

#[derive(Default)]
pub(crate) struct Pending {
    waiting: BTreeMap<u64, Box<(Wait, Option<PartitionAndStartTime>)>>,
    next_token: u64,
}

impl Pending {
    /// Stores `wait`, and returns its new token.
    pub(super) fn add(&mut self, wait: Wait) -> u64 {
        self.add_forwarded(wait, None)
    }

    pub(super) fn add_forwarded(&mut self, wait: Wait, to: Option<PartitionAndStartTime>) -> u64 {
        self.next_token += 1;
        self.waiting.insert(self.next_token, Box::new((wait, to)));
        self.next_token
    }

    /// Makes `token` stand for `wait` from now on.
    pub(super) fn redirect(&mut self, token: u64, wait: Wait) {
        self.waiting.insert(token, Box::new((wait, None)));
    }

    /// Returns for whom the job with this token runs, so that the driver can cancel the job of a
    /// client that has gone.
    pub(crate) fn owner(&self, token: u64) -> Option<JobOwner> {
        match &self.waiting.get(&token)?.0 {
            Wait::Suspended(request) => Some(JobOwner::Connection(request.info.connection)),
            Wait::Identify(number, ..) => Some(JobOwner::Identify(*number)),
            _ => None,
        }
    }

    pub(super) fn take(&mut self, token: u64) -> Option<Wait> {
        Some(self.take_forwarded(token)?.0)
    }

    pub(super) fn take_forwarded(
        &mut self,
        token: u64,
    ) -> Option<(Wait, Option<PartitionAndStartTime>)> {
        self.waiting.remove(&token).map(|wait| *wait)
    }

    /// Whether a plane has yet to answer a client's write, poll or offset request.
    pub(crate) fn has_unanswered_request(&self) -> bool {
        let mut waits = self.waiting.values().map(|wait| &wait.0);
        waits.any(|wait| {
            matches!(
                wait,
                Wait::Metadata(..) | Wait::Partition(..) | Wait::Read(_)
            )
        })
    }

    /// Returns, by partition, the tokens of a connection's unanswered partition writes. Unlike
    /// other requests, these do not block the connection until their reply.
    pub(super) fn forwarded_writes(&self, id: ConnectionId) -> BTreeMap<GroupId, Vec<u64>> {
        let mut tokens = BTreeMap::<_, Vec<_>>::new();

        for (token, wait) in &self.waiting {
            if let Wait::Partition(info, group) = &wait.0
                && info.connection == id
                && !info.blocks_connection
            {
                tokens.entry(*group).or_default().push(*token);
            }
        }
        tokens
    }

    pub(crate) fn contains(&self, token: u64) -> bool {
        self.waiting.contains_key(&token)
    }

    pub(super) fn get(&self, token: u64) -> Option<&Wait> {
        Some(&self.waiting.get(&token)?.0)
    }

    pub(super) fn waits(&self) -> impl Iterator<Item = &Wait> {
        self.waiting.values().map(|wait| &wait.0)
    }

    /// Returns the requests that are kept here.
    pub(super) fn kept_requests(&self) -> impl Iterator<Item = &RequestInfo> {
        self.waits().filter_map(|wait| match wait {
            Wait::Suspended(request) => Some(&request.info),
            Wait::Register(info, ..)
            | Wait::Logout(info, _)
            | Wait::Metadata(info, ..)
            | Wait::Partition(info, _) => Some(info),
            Wait::EarlyRegister(..)
            | Wait::Read(_)
            | Wait::Identify(..)
            | Wait::Eviction(_)
            | Wait::StoredOffsets => None,
        })
    }

    pub(crate) fn check_invariants(&self) {
        for (token, entry) in &self.waiting {
            let (wait, forwarded) = &**entry;
            assert!(
                (1..=self.next_token).contains(token),
                "no token is given out twice"
            );
            if let Wait::Partition(_, group) = wait {
                assert_eq!(
                    forwarded.map(|(to, _)| to),
                    Some(*group),
                    "a request waits for the partition that has it"
                );
            }
        }
    }

    /// Reports a token that remains, which is a leak once all clients are gone.
    pub(crate) fn find_leak(&self) -> Leak {
        first_leak([("a token", self.waiting.len())])
    }
}
