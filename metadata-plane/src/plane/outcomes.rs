//! Delivers the result of a request, login or logout after the consensus core has committed,
//! canceled or denied it. The result goes to the host, or to the backup that forwarded the request.
//! The core *cancels* a request whose op's outcome it will not learn, as at a view change, and
//! *denies* a queued one that will never become an op.

use biplane_vsr::{DenyReason, Refusal};
use biplane_wire::{
    ClientId, ErrorCode, ForwardLogoutOutcome, ForwardRegisterOutcome, Message, Op, Operation,
    PrepareHeader, RoutedRequestHeader,
};

use super::MetadataPlane;
use super::state_machine::Committed;
use super::waiters::{ReplyTo, Waiter};
use crate::io::{LogoutOutcome, Outcome, Output, RegisterOutcome};

/// Why a login or logout failed, or has an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// This replica is not the primary, or cannot accept requests yet.
    NotPrimary,
    /// The log, the request queue or the client table is full.
    Full,
    /// Another request of the client is in flight.
    InFlight,
    /// The view changed. The op may still commit.
    Canceled,
    /// The client id belongs to another user.
    OwnedByAnother,
    /// The primary cannot be reached.
    Unreachable,
    /// The primary did not answer in time.
    TimedOut,
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotPrimary | Refusal::Transferring => Self::NotPrimary,
            Refusal::Full => Self::Full,
            Refusal::InFlight => Self::InFlight,
        }
    }
}

impl Failure {
    /// Returns the error code for the client: `TransientNotAccepted` if the request had no effect,
    /// and `TransientNotCommitted` if it may have one.
    pub(super) fn code(self) -> ErrorCode {
        match self {
            Self::NotPrimary | Self::Full | Self::Unreachable | Self::OwnedByAnother => {
                ErrorCode::TransientNotAccepted
            }
            Self::InFlight | Self::Canceled | Self::TimedOut => ErrorCode::TransientNotCommitted,
        }
    }

    /// Returns the code for the answer to a backup that forwarded a login.
    fn register_outcome(self) -> ForwardRegisterOutcome {
        match self {
            Self::NotPrimary | Self::Unreachable => ForwardRegisterOutcome::NotPrimary,
            Self::Full => ForwardRegisterOutcome::PipelineFull,
            Self::InFlight => ForwardRegisterOutcome::InProgress,
            Self::Canceled | Self::TimedOut => ForwardRegisterOutcome::Canceled,
            Self::OwnedByAnother => ForwardRegisterOutcome::ClientIdOwnedByAnotherUser,
        }
    }

    /// Returns the code for the answer to a backup that forwarded a logout.
    fn logout_outcome(self) -> ForwardLogoutOutcome {
        match self {
            Self::NotPrimary | Self::Unreachable => ForwardLogoutOutcome::NotPrimary,
            Self::Full => ForwardLogoutOutcome::PipelineFull,
            Self::InFlight => ForwardLogoutOutcome::InProgress,
            Self::Canceled | Self::TimedOut | Self::OwnedByAnother => {
                ForwardLogoutOutcome::Canceled
            }
        }
    }

    /// Converts the primary's answer to a forwarded login. Returns `None` for success.
    pub(crate) fn of_register(outcome: ForwardRegisterOutcome) -> Option<Self> {
        match outcome {
            ForwardRegisterOutcome::Ok => None,
            ForwardRegisterOutcome::NotPrimary | ForwardRegisterOutcome::NotCaughtUp => {
                Some(Self::NotPrimary)
            }
            ForwardRegisterOutcome::PipelineFull => Some(Self::Full),
            ForwardRegisterOutcome::InProgress => Some(Self::InFlight),
            ForwardRegisterOutcome::Canceled => Some(Self::Canceled),
            ForwardRegisterOutcome::ClientIdOwnedByAnotherUser => Some(Self::OwnedByAnother),
        }
    }

    /// Converts the primary's answer to a forwarded logout. Returns `None` for success.
    pub(crate) fn of_logout(outcome: ForwardLogoutOutcome) -> Option<Self> {
        match outcome {
            ForwardLogoutOutcome::Ok => None,
            ForwardLogoutOutcome::NotPrimary => Some(Self::NotPrimary),
            ForwardLogoutOutcome::PipelineFull => Some(Self::Full),
            ForwardLogoutOutcome::InProgress => Some(Self::InFlight),
            ForwardLogoutOutcome::Canceled => Some(Self::Canceled),
        }
    }
}

impl MetadataPlane {
    /// Answers a request that this replica admitted, and that has committed.
    pub(super) fn deliver(
        &mut self,
        waiter: Waiter,
        prepare: &PrepareHeader,
        committed: &Committed,
        out: &mut Vec<Output>,
    ) {
        let op = prepare.op();
        match waiter {
            Waiter::Request { token, .. } => {
                let operation = prepare.operation();
                let outcome = Outcome::Committed {
                    op,
                    operation,
                    code: committed.code,
                };
                let message = committed.reply.clone();
                out.push(Output::Reply {
                    token,
                    message,
                    outcome,
                });
            }
            Waiter::Register { reply_to, client } => {
                let session = self.state_machine.client_table.get(client);
                let watermark = session.map_or(0, |session| session.watermark.0);
                self.end_register(reply_to, client, Ok((op.0, watermark)), out);
            }
            Waiter::Logout { reply_to, client } => self.end_logout(reply_to, client, Ok(op), out),
            Waiter::OwnOpWithoutReply => {}
        }
    }

    /// Answers a request that this replica admitted, after the view changed before its commit.
    pub(super) fn on_canceled(&mut self, number: u64, out: &mut Vec<Output>) {
        match self.waiters.take(number) {
            Some(Waiter::Request {
                token,
                request_header,
            }) => {
                self.refuse(
                    token,
                    &request_header,
                    ErrorCode::TransientNotCommitted,
                    out,
                );
            }
            Some(Waiter::Register { reply_to, client }) => {
                self.end_register(reply_to, client, Err(Failure::Canceled), out);
            }
            Some(Waiter::Logout { reply_to, client }) => {
                self.end_logout(reply_to, client, Err(Failure::Canceled), out);
            }
            Some(Waiter::OwnOpWithoutReply) | None => {}
        }
    }

    /// Answers a request that waited in the core's queue, and will not be prepared.
    pub(super) fn on_denied(
        &mut self,
        number: u64,
        request: &Message,
        reason: DenyReason,
        out: &mut Vec<Output>,
    ) {
        if reason == DenyReason::ViewChanged {
            return self.on_canceled(number, out);
        }
        // The state changed while the request waited, so derive the answer from the current state.
        match self.waiters.take(number) {
            Some(Waiter::Request {
                token,
                request_header,
            }) => {
                // The client table answers a retry or an invalid session, but not a new request.
                if !self.answer_from_table(token, &request_header, out) {
                    self.refuse(
                        token,
                        &request_header,
                        ErrorCode::TransientNotCommitted,
                        out,
                    );
                }
            }
            Some(Waiter::Register { reply_to, client }) => {
                let header = request.header::<RoutedRequestHeader>();
                debug_assert!(
                    header.operation() == Operation::Register,
                    "a login was denied"
                );
                // A login is denied if its 0.12 session already exists, if another user owns the
                // client id, or if the client table is full. In the first case the login succeeds
                // with that session (`reusable_session`).
                let reusable = self
                    .state_machine
                    .reusable_session(client, header.user_id());
                let reusable = reusable.map(|it| (it.epoch, it.watermark.0));
                let failure = match self.state_machine.client_table.get(client) {
                    Some(_) => Failure::OwnedByAnother,
                    None => {
                        // The count exists only if the host wants logins refused at a full table.
                        self.state_machine
                            .logins_refused
                            .iter_mut()
                            .for_each(|count| *count += 1);
                        Failure::Full
                    }
                };
                self.end_register(reply_to, client, reusable.ok_or(failure), out);
            }
            // A logout is denied only if its session has already ended, which is a success.
            Some(Waiter::Logout { reply_to, client }) => {
                self.end_logout(reply_to, client, Ok(self.commit_min()), out);
            }
            Some(Waiter::OwnOpWithoutReply) | None => {}
        }
    }

    /// Answers a login. On success, `result` is the epoch and the watermark of the session.
    pub(super) fn end_register(
        &self,
        reply_to: ReplyTo,
        client: ClientId,
        result: Result<(u64, u64), Failure>,
        out: &mut Vec<Output>,
    ) {
        match reply_to {
            ReplyTo::Host(token) => {
                let outcome = match result {
                    Ok((session, watermark)) => RegisterOutcome::Registered { session, watermark },
                    Err(Failure::OwnedByAnother) => RegisterOutcome::OwnedByAnotherUser,
                    Err(failure) => RegisterOutcome::Transient(failure.code()),
                };
                out.push(Output::Registered { token, outcome });
            }
            ReplyTo::ForwardingBackup { replica: to, nonce } => {
                let view = self.view();
                let result = result.map_err(Failure::register_outcome);
                let message = self.forwarding.register_result(nonce, client, view, result);
                out.push(Output::Send { to, message });
            }
            ReplyTo::Nobody => {}
        }
    }

    /// Answers a logout. On success, `result` is an op at which the session is gone.
    pub(super) fn end_logout(
        &self,
        reply_to: ReplyTo,
        client: ClientId,
        result: Result<Op, Failure>,
        out: &mut Vec<Output>,
    ) {
        match reply_to {
            ReplyTo::Host(token) => {
                let outcome = match result {
                    Ok(commit) => LogoutOutcome::LoggedOut { commit },
                    Err(failure) => LogoutOutcome::Transient(failure.code()),
                };
                out.push(Output::LoggedOut { token, outcome });
            }
            ReplyTo::ForwardingBackup { replica: to, nonce } => {
                let view = self.view();
                let result = result.map_err(Failure::logout_outcome);
                let message = self.forwarding.logout_result(nonce, client, view, result);
                out.push(Output::Send { to, message });
            }
            // The plane made this request itself, and needs no answer.
            ReplyTo::Nobody => {}
        }
    }
}
