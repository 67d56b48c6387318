//! How a node refuses applications under `biplane freeze`.
//!
//! Logins, pings and reads of metadata go on: a 0.11 client whose login is refused for 30 s never
//! logs in again by itself.

use biplane_wire::v12::code;
use biplane_wire::{ClientCode, ErrorCode};

use super::context::Clients;
use super::session::{Origin, Protocol};
use crate::core::io::Output;

/// A 0.11 client gives a request 30 s, but tries each node for only so long and then gives up.
const ATTEMPT_TICKS: u64 = 200;
/// Its first node keeps it waiting, so that it gives up so long after the freeze has begun.
const PATIENCE_TICKS: u64 = 2_800;

/// What the node does for applications.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum Admission {
    Open,
    /// It may have missed a freeze, and serves no messages or offsets. A write needs a quorum,
    /// which would tell.
    Uninformed,
    /// It answers what it has admitted, and refuses all else.
    Closed,
    /// It confirms no write either.
    Sealed,
}

impl Admission {
    #[inline]
    pub(in crate::core) fn is_closed(self) -> bool {
        self >= Self::Closed
    }
}

impl Clients<'_> {
    /// Refuses a request with the status that says "try again".
    pub(super) fn turn_away(&mut self, mut origin: Origin) {
        let request = (origin.header.request(), origin.header.operation());
        let session = self.sessions.get_mut(origin.connection);
        // On a connection that is attached to a session, the client goes on for 30 s anyway.
        let is_repeated = session.is_some_and(|session| {
            session.attached.is_none() && session.turned_away.replace(request) == Some(request)
        });
        if !(is_repeated && origin.protocol == Protocol::V11 && self.delays_refusals()) {
            return self.refuse(&origin, ErrorCode::TransientNotAccepted);
        }
        let size = std::mem::take(&mut origin.size);
        self.out.push(Output::Release(origin.connection, size));
        self.sessions.delayed.push(origin);
    }

    /// A client that knows one address only stays there for its 30 s.
    fn delays_refusals(&self) -> bool {
        let nodes = u64::from(self.policy.identity.replica_count());
        let round = (nodes + 1) * ATTEMPT_TICKS;
        let is_early = |closed_at| self.tick + round < closed_at + PATIENCE_TICKS;
        nodes > 1
            && self.policy.front.is_none()
            && !self.sessions.is_draining
            && self.sessions.closed_at.is_some_and(is_early)
    }

    /// Sends the delayed refusals once their time is over. The clients then try here once more.
    pub(super) fn send_delayed(&mut self) {
        let closed_at = self.sessions.closed_at.unwrap_or(self.tick);
        self.sessions.closed_at = self.admission.is_closed().then_some(closed_at);
        if !self.delays_refusals() {
            for origin in std::mem::take(&mut self.sessions.delayed) {
                self.refuse(&origin, ErrorCode::TransientNotAccepted);
            }
        }
    }

    /// Answers a write that has committed behind the seal, which a final backup may lack.
    pub(super) fn withhold_confirmation(&mut self, origin: &Origin) {
        self.refuse(origin, ErrorCode::TransientNotCommitted);
    }
}

/// Whether a command that is not replicated reads messages or a stored offset.
pub(super) fn reads_partition(origin: &Origin) -> bool {
    use ClientCode::{GetConsumerOffset, PollMessages, PollMessagesOnPrimary};
    match origin.header.code() {
        code::POLL_DEFERRED | code::FETCH => origin.protocol != Protocol::V11,
        other => matches!(
            ClientCode::from_u32(other),
            Some(PollMessages | PollMessagesOnPrimary | GetConsumerOffset)
        ),
    }
}
