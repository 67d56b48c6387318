//! Forwards logins and logouts from a backup to the primary, because only the primary can commit
//! them, and builds the primary's answers (protocol specification, chapter 03, section 12).
//!
//! The node that the client is connected to verifies the credentials. It forwards only the verified
//! user id and a tag that names the credential, over one hop, and matches the answer by nonce and
//! client. If no answer arrives in time, the outcome is unknown, because the op may have committed.

use std::collections::BTreeMap;

use biplane_wire::{
    ClientId, ClusterId, Command, ForwardLogoutHeader, ForwardLogoutOutcome,
    ForwardLogoutResultHeader, ForwardRegisterHeader, ForwardRegisterOutcome,
    ForwardRegisterResultHeader, Message, Op, ReplicaId, RequestNumber, View,
};

use crate::state::access::LoginTag;

/// The kind of a forwarded request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForwardKind {
    /// A login.
    Register,
    /// A logout.
    Logout,
}

/// A forwarded login or logout that has not been answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingForward {
    pub(crate) kind: ForwardKind,
    pub(crate) client: ClientId,
    /// The host's id for the request, which the answer to the host echoes, or `None` if the plane
    /// made the request itself.
    pub(crate) token: Option<u64>,
    /// The replica to which the request was sent.
    pub(crate) to: ReplicaId,
    /// The tick at which the request times out.
    deadline: u64,
}

/// The logins and logouts that this replica has forwarded, and whose answers it awaits.
#[derive(Debug)]
pub(crate) struct Forwarding {
    cluster: ClusterId,
    replica: ReplicaId,
    /// The low 64 bits of the last nonce. The replica id and a login's tag fill the high bits.
    counter: u64,
    /// The unanswered requests, by nonce.
    pending: BTreeMap<u128, PendingForward>,
    /// Replicas that cannot be reached now.
    unreachable: Vec<ReplicaId>,
}

impl Forwarding {
    /// `incarnation`, the id of this boot, seeds the nonces. It must be random and new at every
    /// boot, so that they do not repeat.
    pub(crate) fn new(cluster: ClusterId, replica: ReplicaId, incarnation: u128) -> Self {
        let counter = u64::try_from(incarnation & u128::from(u64::MAX)).unwrap_or(1);
        Self {
            cluster,
            replica,
            counter,
            pending: BTreeMap::new(),
            unreachable: Vec::new(),
        }
    }

    /// The number of unanswered requests.
    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn set_connected(&mut self, replica: ReplicaId, connected: bool) {
        self.unreachable.retain(|other| *other != replica);
        if !connected {
            self.unreachable.push(replica);
        }
    }

    pub(crate) fn is_connected(&self, replica: ReplicaId) -> bool {
        !self.unreachable.contains(&replica)
    }

    /// Records a request as unanswered, and returns its nonce.
    fn add_pending(
        &mut self,
        (kind, tag): (ForwardKind, LoginTag),
        client: ClientId,
        token: Option<u64>,
        to: ReplicaId,
        deadline: u64,
    ) -> u128 {
        // Skip zero: on replica 0 the whole nonce would be zero, which is not a valid nonce.
        self.counter = self.counter.wrapping_add(1).max(1);
        let nonce = tag.nonce_bits() | u128::from(self.replica.0) << 64 | u128::from(self.counter);
        self.pending.insert(
            nonce,
            PendingForward {
                kind,
                client,
                token,
                to,
                deadline,
            },
        );
        nonce
    }

    /// Records a forwarded login, and returns the frame to send to `to`.
    pub(crate) fn register(
        &mut self,
        token: u64,
        client: ClientId,
        (user_id, tag): (u32, LoginTag),
        to: ReplicaId,
        view: View,
        deadline: u64,
    ) -> Message {
        let kind = (ForwardKind::Register, tag);
        let nonce = self.add_pending(kind, client, Some(token), to, deadline);
        let mut header = ForwardRegisterHeader::new(Command::ForwardRegister);
        header.frame.set_cluster(self.cluster);
        header.frame.set_view(view);
        header.frame.set_replica(self.replica);
        header.set_client(client);
        header.set_nonce(nonce);
        header.set_user_id(user_id);
        Message::sealed(header, &[])
    }

    /// Records a forwarded logout, and returns the frame to send to `to`. `session` is the epoch of
    /// the session to end.
    pub(crate) fn logout(
        &mut self,
        token: Option<u64>,
        (client, session): (ClientId, u64),
        request: RequestNumber,
        to: ReplicaId,
        view: View,
        deadline: u64,
    ) -> Message {
        let kind = (ForwardKind::Logout, LoginTag::UNKNOWN);
        let nonce = self.add_pending(kind, client, token, to, deadline);
        let mut header = ForwardLogoutHeader::new(Command::ForwardLogout);
        header.frame.set_cluster(self.cluster);
        header.frame.set_view(view);
        header.frame.set_replica(self.replica);
        header.set_client(client);
        header.set_nonce(nonce);
        header.set_session(session);
        header.set_request(request);
        Message::sealed(header, &[])
    }

    /// Removes and returns the request that an answer belongs to.
    pub(crate) fn take_answered(
        &mut self,
        kind: ForwardKind,
        nonce: u128,
        client: ClientId,
    ) -> Option<PendingForward> {
        let pending = self.pending.get(&nonce)?;
        if pending.client != client || pending.kind != kind {
            return None;
        }
        self.pending.remove(&nonce)
    }

    /// Removes and returns the requests that have timed out by `now`.
    pub(crate) fn take_expired(&mut self, now: u64) -> Vec<PendingForward> {
        self.take_where(|pending| pending.deadline <= now)
    }

    /// Removes and returns the requests that were sent to a replica whose link has closed.
    pub(crate) fn take_sent_to(&mut self, replica: ReplicaId) -> Vec<PendingForward> {
        self.take_where(|pending| pending.to == replica)
    }

    fn take_where(&mut self, condition: impl Fn(&PendingForward) -> bool) -> Vec<PendingForward> {
        let taken = self.pending.values().copied().filter(&condition).collect();
        self.pending.retain(|_, pending| !condition(pending));
        taken
    }

    /// Builds the answer to a login that another replica forwarded. `outcome` is the session's
    /// epoch and watermark, or the reason for the failure.
    pub(crate) fn register_result(
        &self,
        nonce: u128,
        client: ClientId,
        view: View,
        outcome: Result<(u64, u64), ForwardRegisterOutcome>,
    ) -> Message {
        let mut header = ForwardRegisterResultHeader::new(Command::ForwardRegisterResult);
        header.frame.set_cluster(self.cluster);
        header.frame.set_view(view);
        header.frame.set_replica(self.replica);
        header.set_nonce(nonce);
        header.set_client(client);
        match outcome {
            Ok((epoch, watermark)) => {
                header.set_epoch(epoch);
                header.set_watermark(RequestNumber(watermark));
                header.set_outcome(ForwardRegisterOutcome::Ok);
            }
            Err(reason) => header.set_outcome(reason),
        }
        Message::sealed(header, &[])
    }

    /// Builds the answer to a logout that another replica forwarded. `outcome` is an op at which
    /// the session is gone, or the reason for the failure.
    pub(crate) fn logout_result(
        &self,
        nonce: u128,
        client: ClientId,
        view: View,
        outcome: Result<Op, ForwardLogoutOutcome>,
    ) -> Message {
        let mut header = ForwardLogoutResultHeader::new(Command::ForwardLogoutResult);
        header.frame.set_cluster(self.cluster);
        header.frame.set_view(view);
        header.frame.set_replica(self.replica);
        header.set_nonce(nonce);
        header.set_client(client);
        match outcome {
            Ok(commit) => {
                header.set_commit(commit);
                header.set_outcome(ForwardLogoutOutcome::Ok);
            }
            Err(reason) => header.set_outcome(reason),
        }
        Message::sealed(header, &[])
    }
}
