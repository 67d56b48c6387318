//! What client protocol 0.12 adds to a frame. Each frame is checked on its own, because a capture
//! need not hold the login that names its protocol.

use std::fmt::Debug;

use biplane_wire::v12::{
    self, BindSession, Context, DeferredPoll, Fetch, GetRoute, UpdateResource, code,
};
use biplane_wire::{
    CheckedPart, Codec, Command, DecodeError, FrameRef, GenericHeader, HEADER_SIZE, Header as _,
    Operation, ProtocolVersion, ReplyHeader, RequestHeader, Summary, Verdict, xxh3,
};

/// Whether this is an UpdateResource or a reply to one (chapter 11 section 4).
fn is_update(header: &[u8; HEADER_SIZE]) -> bool {
    match GenericHeader::over(header).frame.command() {
        Command::Request => RequestHeader::over(header).operation_byte() == v12::UPDATE_RESOURCE,
        Command::Reply => matches!(
            ReplyHeader::over(header).operation_byte(),
            v12::UPDATE_RESOURCE | 72..=74
        ),
        _ => false,
    }
}

/// The header with an operation that the decoders of 0.11 know, and that has the same rules.
pub(super) fn as_v11(header: &[u8; HEADER_SIZE]) -> [u8; HEADER_SIZE] {
    if !is_update(header) {
        return *header;
    }
    if GenericHeader::over(header).frame.command() == Command::Request {
        let mut request = *RequestHeader::over(header);
        request.set_operation(Operation::UpdateStream);
        return *request.bytes();
    }
    let mut reply = *ReplyHeader::over(header);
    reply.set_operation(Operation::UpdateStream);
    *reply.bytes()
}

/// What a receiver of either protocol would find.
pub(super) fn check_frame(header: &[u8; HEADER_SIZE], body: &[u8]) -> Verdict {
    match Summary::new(&as_v11(header), body).verdict() {
        Verdict::Broken(CheckedPart::Stamp)
            if has_identifier(RequestHeader::over(header), body) =>
        {
            Verdict::Unsealed
        }
        check_frame => check_frame,
    }
}

/// Where 0.11 has a hash of 64 bits, a write of 0.12 has 128 random ones.
fn has_identifier(request: &RequestHeader, body: &[u8]) -> bool {
    if request.operation() == Operation::Register {
        return u32::decode(body).is_ok_and(|it| ProtocolVersion(it) == v12::VERSION);
    }
    let stamp = request.request_checksum().0;
    is_update(request.bytes()) || stamp >> 64 != 0 && stamp as u64 != xxh3(body)
}

/// The command code of a request that is not replicated.
fn command_code(frame: FrameRef<'_>) -> Option<u32> {
    let header = frame.decode::<RequestHeader>().ok()?;
    (header.operation() == Operation::NonReplicated).then(|| header.code())
}

/// The details of a frame's [`Summary`], with the names and the committed marker of 0.12.
pub(super) fn details(frame: FrameRef<'_>) -> String {
    let (header, mut details) = (frame.header_bytes(), String::new());
    // Writing to a string does not fail.
    let _ = Summary::new(&as_v11(header), frame.body()).write_details(&mut details);
    if is_update(header) {
        details = details.replace(&Operation::UpdateStream.to_string(), "UpdateResource");
    } else if let Some(name) = command_code(frame).and_then(code::name) {
        details = details.replace(&Operation::NonReplicated.to_string(), name);
    }
    if frame.command() == Command::Reply && v12::is_committed(ReplyHeader::over(header)) {
        details.push_str(" committed");
    }
    details
}

/// Adds the context of a request, if it has one, and names the new operation.
pub(super) fn add_fields(frame: FrameRef<'_>, fields: &mut Vec<(&str, String)>) {
    let header = frame.header_bytes();
    if is_update(header) {
        fields.retain(|(name, _)| *name != "operation");
        fields.push(("operation", "UpdateResource".to_owned()));
    }
    let context = Context::of(RequestHeader::over(header));
    if frame.command() == Command::Request && context != Context::default() {
        fields.extend([
            ("partition_incarnation", context.incarnation.to_string()),
            ("owner_generation", context.owner_generation.to_string()),
            ("minimum_metadata_op", context.metadata_op.to_string()),
        ]);
    }
}

/// The body of a request in words; `None` for a command that 0.11 has too.
pub(super) fn request(frame: FrameRef<'_>) -> Option<Result<String, DecodeError>> {
    fn shown<'a, T: Codec<'a> + Debug>(body: &'a [u8]) -> Result<String, DecodeError> {
        T::decode(body).map(|it| format!("{it:?}"))
    }
    let body = frame.body();
    if is_update(frame.header_bytes()) {
        return Some(shown::<UpdateResource<'_>>(body));
    }
    Some(match command_code(frame)? {
        code::BIND_SESSION => shown::<BindSession<'_>>(body),
        code::GET_PARTITION_ROUTE => shown::<GetRoute<'_>>(body),
        code::POLL_DEFERRED => shown::<DeferredPoll<'_>>(body),
        code::FETCH => shown::<Fetch<'_>>(body),
        other => Ok(format!("{}, {} bytes", code::name(other)?, body.len())),
    })
}
