//! The edge at which protocol 0.12 differs from 0.11 (chapter 12 section 9): what is checked before
//! dispatch, and what every reply gains.

use biplane_wire::v12::{self, Context, code, status};
use biplane_wire::{
    ClientCode, Command, ErrorCode, EvictionReason, Header as _, Message, Operation, ReplyHeader,
    RequestHeader, ResultSection, result,
};

use super::context::Clients;
use super::session::{Bound, Origin, Protocol, Request};
use crate::core::io::ClientFrame;

/// The command code of a request that is not replicated.
fn command(header: &RequestHeader) -> Option<u32> {
    (header.operation() == Operation::NonReplicated).then(|| header.code())
}

pub(crate) fn is_bind(header: &RequestHeader) -> bool {
    command(header) == Some(code::BIND_SESSION)
}

pub(crate) fn is_cancel(header: &RequestHeader) -> bool {
    command(header) == Some(code::CANCEL)
}

/// The refusal of what 0.12 has retired, or has and a node does not serve.
fn unserved(header: &RequestHeader, body: &[u8]) -> Option<ErrorCode> {
    use {ClientCode as C, Operation as O};
    let is_poll = match (header.operation(), command(header).and_then(C::from_u32)) {
        (O::UpdateStream | O::UpdateTopic | O::UpdateUser | O::PurgeStream | O::PurgeTopic, _) => {
            return Some(ErrorCode::InvalidCommand);
        }
        (
            _,
            Some(
                C::AttachConsumerSession
                | C::FlushUnsavedBuffer
                | C::GetPollRouting
                | C::PollMessagesOnPrimary
                | C::GetConsumerOffsetRouting,
            ),
        ) => {
            return Some(ErrorCode::InvalidCommand);
        }
        (_, Some(C::PollMessages)) => true,
        _ => matches!(command(header), Some(code::POLL_DEFERRED | code::FETCH)),
    };
    let is_external = is_poll && body.first() == Some(&v12::EXTERNAL_GROUP);
    (is_external || command(header) == Some(code::GET_METADATA_CHANGES))
        .then_some(ErrorCode::FeatureUnavailable)
}

impl Origin {
    /// What the request assumes of its partition. Over HTTP it need not say.
    pub(super) fn context(&self) -> Option<Context> {
        match self.protocol {
            Protocol::V11 => None,
            Protocol::V12 => Some(Context::of(&self.header)),
            Protocol::Http => {
                Some(Context::of(&self.header)).filter(|it| *it != Context::default())
            }
        }
    }
}

impl Clients<'_> {
    /// Gives back the request of a 0.12 session unless that ends or holds it.
    pub(super) fn screen(&mut self, request: Request, bound: Bound) -> Option<Request> {
        let (origin, header) = (request.origin, &request.origin.header);
        let is_known =
            self.metadata.commit_min().0 >= bound.epoch && !self.metadata.is_recovering();
        // A node that lags must keep its links, and lead clients to the other nodes.
        let reads_state = !matches!(
            command(header).and_then(ClientCode::from_u32),
            Some(ClientCode::Ping | ClientCode::GetClusterMetadata)
        );
        let is_behind =
            !is_known || self.is_behind(origin.connection, Context::of(header).metadata_op);
        if is_cancel(header) {
            self.cancel(&origin);
        } else if self.sessions.is_closing(origin.connection) {
            self.refuse(&origin, ErrorCode::TransientNotAccepted);
        } else if is_known && !self.is_alive(bound) {
            self.evict_client(&origin, EvictionReason::NoSession);
        } else if let Some(code) = unserved(header, request.frame.body()) {
            self.refuse(&origin, code);
        } else if reads_state && is_behind && !self.metadata.is_recovering() {
            self.hold(request);
        } else {
            return Some(request);
        }
        None
    }

    /// Ends a request of a 0.12 session with the frame that a 0.11 client would get.
    pub(super) fn reply_v12(&mut self, origin: &Origin, frame: ClientFrame, is_committed: bool) {
        let marked = |mut reply| {
            v12::mark_reply(&mut reply, &origin.header, is_committed);
            reply
        };
        let frame = match frame {
            ClientFrame::Message(eviction) if eviction.command() != Command::Reply => {
                let frame = Some(ClientFrame::Message(eviction));
                self.sessions.finish(origin, frame, self.out);
                return self.disconnect(origin.connection);
            }
            ClientFrame::Message(message) => {
                let message = self.convert_write(origin, message, is_committed);
                ClientFrame::Message(message.with_header(&marked(*message.header())))
            }
            ClientFrame::Parts { mut header, body } => {
                *header = *marked(*ReplyHeader::over(&header)).bytes();
                ClientFrame::Parts { header, body }
            }
        };
        self.sessions.finish(origin, Some(frame), self.out);
    }

    fn convert_write(&mut self, origin: &Origin, reply: Message, is_committed: bool) -> Message {
        let (header, section) = (
            *reply.header::<ReplyHeader>(),
            ResultSection::decode(reply.body()),
        );
        let created = match origin.header.operation() {
            Operation::NonReplicated | Operation::Register | Operation::Logout => return reply,
            Operation::CreateStream => Some(ClientCode::GetStream),
            Operation::CreateTopic => Some(ClientCode::GetTopic),
            Operation::CreateUser => Some(ClientCode::GetUser),
            _ => None,
        };
        if !is_committed {
            let refusal = match section {
                Ok(ResultSection::Rejection(code)) => code,
                _ => header.status(),
            };
            self.note_refusal(origin, refusal);
            if refusal == ErrorCode::RequestAlreadyApplied.as_u32() {
                return Message::from_parts(header, &result::rejection(status::REQUEST_TOO_OLD));
            }
        } else if let (Some(code), Ok(ResultSection::Success(payload))) = (created, section)
            && let Ok(payload) = self.new_records(code, &[], payload.to_vec())
        {
            return Message::from_parts(header, &result::success(&payload));
        }
        reply
    }
}
