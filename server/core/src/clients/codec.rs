//! Adapts client protocol 0.12 to handlers that are written for 0.11 (spec chapter 12 section 9).
//! It names the 0.12 requests that are refused before dispatch, and converts each reply to the 0.12
//! format.

use biplane_metadata_plane::MetadataPlane;
use biplane_wire::v12::{self, Context, code, status};
use biplane_wire::{
    ClientCode, ErrorCode, Header as _, Message, Operation, ReplyHeader, RequestHeader,
    ResultSection, result,
};

use super::request::{Protocol, RequestInfo};
use super::v12_records;
use crate::io::ClientFrame;
use crate::setup::Policy;

/// Returns the command code of a request that is not replicated, such as a read. All such requests
/// have the operation `NonReplicated`, so only the code tells them apart.
pub(super) fn command_code(header: &RequestHeader) -> Option<u32> {
    (header.operation() == Operation::NonReplicated).then(|| header.code())
}

/// Whether the request is a write other than a login or logout.
pub(super) fn is_write(header: &RequestHeader) -> bool {
    use Operation::{Logout, NonReplicated, Register, Reserved};
    !matches!(
        header.operation(),
        NonReplicated | Register | Logout | Reserved
    )
}

/// Whether the request is a `BindSession`, which joins a connection to an existing 0.12 session.
pub fn is_bind(header: &RequestHeader) -> bool {
    command_code(header) == Some(code::BIND_SESSION)
}

/// Whether the request cancels a poll that waits for messages.
pub fn is_cancel(header: &RequestHeader) -> bool {
    command_code(header) == Some(code::CANCEL)
}

/// Returns the error for a request that 0.12 has retired, or that it defines and Biplane does not
/// serve.
pub(super) fn unsupported_error(header: &RequestHeader, body: &[u8]) -> Option<ErrorCode> {
    use {ClientCode as C, Operation as O};
    let known = command_code(header).and_then(C::from_u32);
    let is_retired = matches!(
        header.operation(),
        O::UpdateStream | O::UpdateTopic | O::UpdateUser | O::PurgeStream | O::PurgeTopic
    );
    // These commands exist only in protocol 0.11.
    let retired = [
        C::AttachConsumerSession,
        C::FlushUnsavedBuffer,
        C::GetPollRouting,
        C::PollMessagesOnPrimary,
        C::GetConsumerOffsetRouting,
    ];
    if is_retired || known.is_some_and(|code| retired.contains(&code)) {
        return Some(ErrorCode::InvalidCommand);
    }
    let is_poll = known == Some(C::PollMessages)
        || matches!(
            command_code(header),
            Some(code::POLL_DEFERRED | code::FETCH)
        );
    // An external consumer group is managed outside Biplane. It can store offsets here, but cannot
    // poll.
    let is_external = is_poll && body.first() == Some(&v12::EXTERNAL_GROUP);
    (is_external || command_code(header) == Some(code::GET_METADATA_CHANGES))
        .then_some(ErrorCode::FeatureUnavailable)
}

impl RequestInfo {
    /// Returns the partition state that the request assumes, such as the incarnation. Protocol 0.11
    /// has no such context, and over HTTP it is optional.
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

/// Converts the reply that a 0.11 client would get into its 0.12 form.
pub(super) fn to_v12(
    metadata: &MetadataPlane,
    policy: &Policy,
    info: &RequestInfo,
    frame: ClientFrame,
    is_committed: bool,
) -> ClientFrame {
    // The header must echo the request, and say whether the write has committed.
    let marked = |mut reply| {
        v12::mark_reply(&mut reply, &info.header, is_committed);
        reply
    };
    match frame {
        ClientFrame::Message(message) => {
            let message = convert_write(metadata, policy, info, message, is_committed);
            ClientFrame::Message(message.with_header(&marked(*message.header())))
        }
        ClientFrame::Parts { mut header, body } => {
            *header = *marked(*ReplyHeader::over(&header)).bytes();
            ClientFrame::Parts { header, body }
        }
    }
}

fn convert_write(
    metadata: &MetadataPlane,
    policy: &Policy,
    info: &RequestInfo,
    reply: Message,
    is_committed: bool,
) -> Message {
    let header = *reply.header::<ReplyHeader>();
    let section = ResultSection::decode(reply.body());
    // A creation returns the new stream, topic or user. `v12_records` converts it to the 0.12
    // layout like the reply to the matching read.
    let created = match info.header.operation() {
        Operation::NonReplicated | Operation::Register | Operation::Logout => return reply,
        Operation::CreateStream => Some(ClientCode::GetStream),
        Operation::CreateTopic => Some(ClientCode::GetTopic),
        Operation::CreateUser => Some(ClientCode::GetUser),
        _ => None,
    };
    if !is_committed {
        if refusal_of(&reply) == ErrorCode::RequestAlreadyApplied.as_u32() {
            return Message::from_parts(header, &result::rejection(status::REQUEST_TOO_OLD));
        }
    } else if let (Some(code), Ok(ResultSection::Success(payload))) = (created, section)
        && let Ok(payload) =
            v12_records::convert_records(metadata, policy, code, &[], payload.to_vec())
    {
        return Message::from_parts(header, &result::success(&payload));
    }
    reply
}

/// Returns the error code in the reply to a write that has not committed.
pub(super) fn refusal_of(reply: &Message) -> u32 {
    match ResultSection::decode(reply.body()) {
        Ok(ResultSection::Rejection(code)) => code,
        _ => reply.header::<ReplyHeader>().status(),
    }
}
