//! Admits client requests, logins and logouts to the metadata log.
//!
//! A request passes these steps in order: the replica must be a caught-up primary; the client table
//! answers retries; the request waits for conflicting ops in flight; its body is rewritten into the
//! replicated form; and the consensus core makes it a prepare (protocol specification, chapter 03,
//! sections 6.1, 7.2, 7.3 and 7.6).

use biplane_vsr::sessions::Check;
use biplane_vsr::{Refusal, Status};
use biplane_wire::{
    ClientId, Command, ErrorCode, EvictionReason, FrameBuffer, GroupId, Op, Operation,
    RequestNumber, RoutedRequestHeader,
};

use super::MetadataPlane;
use super::outcomes::Failure;
use super::preconditions::Expected;
use super::request_queue::Submission;
use super::waiters::{ReplyTo, Waiter};
use super::{conversions, reused_request_numbers};
use crate::io::{Outcome, Output};
use crate::options::Durability;
use crate::preflight::{prepare_body_with, retention};
use crate::reply;
use crate::state::access::LoginTag;

/// Builds a request for the metadata group that this server makes itself, such as a login or
/// logout.
pub(super) fn own_request(
    operation: Operation,
    client: ClientId,
    session: u64,
    request: RequestNumber,
    user_id: u32,
    body: &[u8],
) -> FrameBuffer {
    let mut header = RoutedRequestHeader::new(Command::Request);
    header.set_client(client);
    header.set_session(session);
    header.set_request(request);
    header.set_operation(operation);
    header.set_user_id(user_id);
    header.set_group(GroupId::METADATA);
    framed(header, body)
}

/// Joins header and body into one buffer, and sets the header's size field.
fn framed(mut header: RoutedRequestHeader, body: &[u8]) -> FrameBuffer {
    let size = u32::try_from(biplane_wire::HEADER_SIZE + body.len());
    header
        .frame
        .set_size(size.expect("bodies of requests fit a frame"));
    FrameBuffer::from_parts(&header, body)
}

impl MetadataPlane {
    /// Handles a client request.
    pub(super) fn on_submit(
        &mut self,
        token: u64,
        request: FrameBuffer,
        expected: Expected,
        out: &mut Vec<Output>,
    ) {
        let client = request.header::<RoutedRequestHeader>().client();
        self.state_machine.requests_not_in_log.remove(&client);
        self.route_request(token, request, expected, out);
    }

    /// Refuses a request that this replica cannot commit, answers a retry from the client table,
    /// and sends a new request on towards the log.
    pub(super) fn route_request(
        &mut self,
        token: u64,
        request: FrameBuffer,
        expected: Expected,
        out: &mut Vec<Output>,
    ) {
        let header = *request.header::<RoutedRequestHeader>();
        if !self.replica.is_primary() || self.is_cut_off() {
            return self.refuse(token, &header, ErrorCode::TransientNotAccepted, out);
        }
        // The client table may still lack ops of an earlier view, among them this very request.
        if !self.replica.is_caught_up_primary() {
            return self.refuse(token, &header, ErrorCode::TransientNotCommitted, out);
        }
        if !self.answer_from_table(token, &header, out) {
            self.prepare_or_queue(
                Submission {
                    token,
                    request,
                    expected,
                },
                out,
            );
        }
    }

    /// Answers a request unless the client table reports it as new. Returns whether it did.
    pub(super) fn answer_from_table(
        &self,
        token: u64,
        header: &RoutedRequestHeader,
        out: &mut Vec<Output>,
    ) -> bool {
        let evict = |reason| Output::Evicted { token, reason };
        match self.state_machine.check(header) {
            Check::New => return false,
            Check::NoSession => out.push(evict(EvictionReason::NoSession)),
            Check::SessionTooLow => out.push(evict(EvictionReason::SessionTooLow)),
            // The client has used this request number before, possibly for a different request.
            Check::Drop(_) | Check::Replay(_)
                if reused_request_numbers::may_be_other_request(
                    &self.state_machine.client_table,
                    header,
                ) =>
            {
                self.refuse(token, header, ErrorCode::InvalidCommand, out);
            }
            Check::Drop(_) => out.push(Output::Dropped { token }),
            Check::AlreadyApplied => {
                self.refuse(token, header, ErrorCode::RequestAlreadyApplied, out);
            }
            Check::Replay(cached) => {
                let committed = cached.header::<biplane_wire::ReplyHeader>();
                let op = committed.op();
                let operation = committed.operation();
                let code = reply::code_of(cached);
                // The new access token was sent with the first reply and is stored nowhere, so the
                // cached reply is useless.
                let is_secret = operation == Operation::CreatePersonalAccessToken && code == 0;
                if is_secret {
                    let code = ErrorCode::PersonalAccessTokenAlreadyExists;
                    self.refuse(token, header, code, out);
                } else {
                    let outcome = Outcome::Committed {
                        op,
                        operation,
                        code,
                    };
                    out.push(Output::Reply {
                        token,
                        message: cached.clone(),
                        outcome,
                    });
                }
            }
        }
        true
    }

    /// The durability of a topic that this replica creates as primary, unless the request chooses
    /// one.
    pub fn default_durability(&self) -> Durability {
        self.default_durability
    }

    /// Rewrites a new request into its replicated form, and passes it to the consensus core.
    pub(super) fn prepare(
        &mut self,
        token: u64,
        header: RoutedRequestHeader,
        request: &FrameBuffer,
        out: &mut Vec<Output>,
    ) {
        let view = self.replica.view();
        let numbers = &mut self.state_machine.partition_numbers;
        let prepared = prepare_body_with(
            self.default_durability,
            header.operation(),
            request.body(),
            view,
            numbers,
        );
        let (operation, body) = match prepared {
            Ok(prepared) => prepared,
            Err(reason) => return out.push(Output::Evicted { token, reason }),
        };
        // Each replica checks the permissions of this user when it applies the op, so the id comes
        // from the session and not from the client's header.
        let session = self.state_machine.client_table.get(header.client());
        let user_id = session.map_or(u32::MAX, |session| session.user_id);
        let body = match conversions::rewrite(self.state(), user_id, operation, &body) {
            Ok(rewritten) => rewritten.map_or(body, Into::into),
            Err(code) => return self.refuse(token, &header, code, out),
        };
        // A request that sets a topic's expiry or size limit gets the internal option
        // `prompt_retention`. The topic's segments then roll before they are full, so that
        // retention can remove them sooner.
        let body = retention::with_prompt_retention(operation, &body).map_or(body, Into::into);
        if !self.fits_frame(body.len()) {
            let reason = EvictionReason::InvalidRequestBody;
            return out.push(Output::Evicted { token, reason });
        }
        if !self.state_machine.has_log_capacity {
            return self.refuse(token, &header, ErrorCode::TransientNotAccepted, out);
        }
        let mut routed = header;
        routed.set_user_id(user_id);
        routed.set_operation(operation);
        routed.set_group(GroupId::METADATA);
        let request = framed(routed, &body);
        let request_header = Box::new(header);
        let waiter = Waiter::Request {
            token,
            request_header,
        };
        // A Register in flight could evict this request's session. A request in the core's queue is
        // promoted only when that cannot happen.
        let admitted = if self.is_table_nearly_full() {
            self.enqueue(request, waiter)
        } else {
            self.admit(request, waiter)
        };
        if let Err(refusal) = admitted {
            self.refuse(token, &header, Failure::from(refusal).code(), out);
        }
    }

    /// Whether a full pipeline of Registers would evict a session.
    fn is_table_nearly_full(&self) -> bool {
        let pipeline = usize::from(self.config.limits.prepare_queue_depth);
        self.state_machine.would_evict_after_logins(pipeline)
    }

    /// Counts the Registers that are prepared and not applied. Returns 0 unless this is a caught-up
    /// primary whose client table is nearly full, since the count matters only then.
    pub(super) fn registers_in_flight(&self) -> usize {
        if !self.state_machine.caught_up || !self.is_table_nearly_full() {
            return 0;
        }
        let unapplied = self.replica.commit_min().0 + 1..=self.replica.op_head().0;
        let headers = unapplied.filter_map(|op| self.replica.log().header(Op(op)));
        headers
            .filter(|header| header.operation() == Operation::Register)
            .count()
    }

    /// Puts a request into the core's queue, where it waits until `state_machine` lets the core
    /// promote it.
    fn enqueue(&mut self, request: FrameBuffer, waiter: Waiter) -> Result<(), Refusal> {
        self.waiters
            .add(waiter, |number| self.replica.park(request, number))
    }

    /// Whether a prepare with a body of this length fits a frame.
    fn fits_frame(&self, body_len: usize) -> bool {
        let frame = biplane_wire::HEADER_SIZE.saturating_add(body_len);
        u32::try_from(frame).is_ok_and(|size| size <= self.config.limits.frame_bytes_max)
    }

    /// Passes a request to the core, which prepares it or queues it.
    pub(super) fn admit(&mut self, request: FrameBuffer, waiter: Waiter) -> Result<(), Refusal> {
        let wall = self.wall_micros;
        let state_machine = &mut self.state_machine;
        let core_outputs = &mut self.core_outputs;
        let admit = |number| {
            self.replica
                .admit(request, number, wall, state_machine, core_outputs)
        };
        self.waiters.add(waiter, admit)
    }

    /// Replies to a request with a refusal.
    pub(super) fn refuse(
        &self,
        token: u64,
        header: &RoutedRequestHeader,
        code: ErrorCode,
        out: &mut Vec<Output>,
    ) {
        let message = reply::refusal(header, code, self.replica.commit_min());
        out.push(Output::Reply {
            token,
            message,
            outcome: Outcome::Refused(code),
        });
    }

    /// Handles the login of a client that is connected to this node.
    pub(super) fn on_register(
        &mut self,
        token: u64,
        client: ClientId,
        user_id: u32,
        tag: LoginTag,
        out: &mut Vec<Output>,
    ) {
        if self.is_normal_backup() {
            self.forward_register(token, client, user_id, tag, out);
        } else {
            self.submit_register(ReplyTo::Host(token), client, user_id, tag, out);
        }
    }

    /// Whether this replica is a backup in status Normal.
    pub(super) fn is_normal_backup(&self) -> bool {
        let status = self.replica.status();
        status.status == Status::Normal && status.primary != self.config.replica
    }

    /// Submits a local or forwarded login. On a primary that is not caught up the login is queued,
    /// because the client table cannot yet show which user owns the client id.
    pub(super) fn submit_register(
        &mut self,
        reply_to: ReplyTo,
        client: ClientId,
        user_id: u32,
        tag: LoginTag,
        out: &mut Vec<Output>,
    ) {
        if !self.replica.is_primary() {
            return self.end_register(reply_to, client, Err(Failure::NotPrimary), out);
        }
        let caught_up = self.replica.is_caught_up_primary();
        if caught_up
            && self
                .state_machine
                .client_table
                .check_register(client, user_id)
                .is_err()
        {
            return self.end_register(reply_to, client, Err(Failure::OwnedByAnother), out);
        }
        // A repeated login of protocol 0.12 keeps its session.
        if caught_up && let Some(kept) = self.state_machine.reusable_session(client, user_id) {
            return self.end_register(reply_to, client, Ok((kept.epoch, kept.watermark.0)), out);
        }
        let request = own_request(
            Operation::Register,
            client,
            0,
            RequestNumber(0),
            user_id,
            &tag.body(),
        );
        let waiter = Waiter::Register { reply_to, client };
        // If the host wants a login refused at a full table, that is decided when the login leaves
        // the core's queue.
        let may_find_table_full =
            self.state_machine.logins_refused.is_some() && self.is_table_nearly_full();
        // At a first boot, the primary appends nothing until enough replicas have become members to
        // elect its successor.
        let admitted = if !caught_up
            || !self
                .first_boot_members
                .has_enough_members_to_append(&self.replica)
            || may_find_table_full
        {
            self.enqueue(request, waiter)
        } else if self.state_machine.has_log_capacity {
            self.admit(request, waiter)
        } else {
            Err(Refusal::Full)
        };
        if let Err(refusal) = admitted {
            self.end_register(reply_to, client, Err(refusal.into()), out);
        }
    }

    /// Handles the logout of a client that is connected to this node, or whose connection ended.
    pub(super) fn on_logout(
        &mut self,
        token: u64,
        client: ClientId,
        session: u64,
        request: u64,
        out: &mut Vec<Output>,
    ) {
        let request = RequestNumber(request);
        // This number marks the logout for a lost connection. No client is left to retry it, so the
        // plane does.
        if request == biplane_vsr::sessions::REQUEST_DISCONNECT {
            self.pending_logouts.add(client, session);
        }
        if !self.is_normal_backup() {
            self.submit_logout(ReplyTo::Host(token), client, session, request, out);
        } else if self.forwarding.is_connected(self.primary()) {
            self.send_logout(Some(token), client, session, request, out);
        } else {
            self.end_logout(ReplyTo::Host(token), client, Err(Failure::Unreachable), out);
        }
    }

    /// Submits a local or forwarded logout. The replica's role is checked before the session,
    /// because a backup's client table may be stale.
    pub(super) fn submit_logout(
        &mut self,
        reply_to: ReplyTo,
        client: ClientId,
        session: u64,
        request: RequestNumber,
        out: &mut Vec<Output>,
    ) {
        if !self.replica.is_caught_up_primary() {
            return self.end_logout(reply_to, client, Err(Failure::NotPrimary), out);
        }
        if !self.state_machine.has_session(client, session) {
            return self.end_logout(reply_to, client, Ok(self.commit_min()), out);
        }
        if !self.state_machine.has_log_capacity {
            return self.end_logout(reply_to, client, Err(Failure::Full), out);
        }
        let user_id = self.state_machine.client_table.owner(client, session);
        let frame = own_request(Operation::Logout, client, session, request, user_id, &[]);
        if let Err(refusal) = self.admit(frame, Waiter::Logout { reply_to, client }) {
            self.end_logout(reply_to, client, Err(refusal.into()), out);
        }
    }
}
