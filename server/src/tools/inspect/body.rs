//! What the body of a frame holds, for `--full`. Payloads and secrets are not printed.

use biplane_wire::request::{ClientRequest, MetadataBody};
use biplane_wire::v12::{Producer, status};
use biplane_wire::{
    Batch, BatchError, Command, DoViewChangeHeader, ErrorCode, FrameRef, Manifest, Operation,
    PrepareHeader, ReplyHeader, RequestHeader, ResultSection, SendMessages, StartViewHeader,
    StateTransferTargetHeader, Suffix, Verify, decode_header,
};

use super::v12;

/// The option whose value is a secret (chapter 11 section 8.1).
const SECRET_OPTION: &[u8] = b"encryption_key";

/// Hands a line for each thing in the body to `say`; nothing for a frame without one.
pub(super) fn describe(frame: FrameRef<'_>, say: &mut dyn FnMut(String)) {
    let body = frame.body();
    match frame.command() {
        Command::Request => describe_request(frame, say),
        Command::Prepare | Command::RepairPrepare => describe_prepare(frame, say),
        Command::Reply => describe_reply(frame, say),
        Command::DoViewChange => {
            if let Ok(header) = frame.decode::<DoViewChangeHeader>() {
                let bitsets = (header.nack_bitset(), header.present_bitset());
                describe_suffix(Suffix::parse(header.op(), body, bitsets), say);
            }
        }
        Command::StartView => {
            if let Ok(header) = frame.decode::<StartViewHeader>() {
                describe_suffix(Suffix::parse(header.op(), body, (0, 0)), say);
            }
        }
        Command::StateTransferTarget => describe_transfer_target(frame, say),
        _ if body.is_empty() => {}
        _ => say(format!("body: {} bytes", body.len())),
    }
}

fn describe_request(frame: FrameRef<'_>, say: &mut dyn FnMut(String)) {
    let (header, body) = (v12::as_v11(frame.header_bytes()), frame.body());
    let Ok(header) = decode_header::<RequestHeader>(&header) else {
        return;
    };
    if header.operation() == Operation::SendMessages {
        if let Err(error) = describe_send(body.to_vec(), say) {
            say(format!("body: does not decode: {error}"));
        }
        return;
    }
    if body
        .windows(SECRET_OPTION.len())
        .any(|it| it == SECRET_OPTION)
    {
        return say(format!("body: {} bytes that may hold a key", body.len()));
    }
    let decode_as_v11 = || ClientRequest::of(header, body).map(|it| format!("{it:?}"));
    match v12::request(frame).unwrap_or_else(decode_as_v11) {
        Ok(request) => say(format!("body: {request}")),
        Err(error) => say(format!("body: does not decode: {error}")),
    }
}

fn describe_send(mut body: Vec<u8>, say: &mut dyn FnMut(String)) -> Result<(), BatchError> {
    let (to, start) = SendMessages::decode_metadata(&body)?;
    say(format!(
        "body: to {}/{} by {:?}",
        to.stream, to.topic, to.partitioning
    ));
    if let Some(producer) = Producer::take(&mut body[start..])? {
        say(format!("from {producer:?}"));
    }
    describe_batch(SendMessages::decode(&body)?.batch.bytes(), say);
    Ok(())
}

fn describe_prepare(frame: FrameRef<'_>, say: &mut dyn FnMut(String)) {
    let Ok(header) = frame.decode::<PrepareHeader>() else {
        return;
    };
    match header.operation() {
        Operation::SendMessages => {
            if let Some(producer) = Producer::unpack(header.request_checksum()) {
                say(format!("from {producer:?}"));
            }
            describe_batch(frame.body(), say);
        }
        operation if operation.is_metadata_plane() => {
            match MetadataBody::decode(operation, frame.body()) {
                Ok(body) => say(format!("body: {body:?}")),
                Err(error) => say(format!("body: does not decode: {error}")),
            }
        }
        _ => say(format!("body: {} bytes", frame.body().len())),
    }
}

fn describe_batch(bytes: &[u8], say: &mut dyn FnMut(String)) {
    let batch = match Batch::decode(bytes, Verify::Layout) {
        Ok(batch) => batch,
        Err(error) => return say(format!("batch: {error}")),
    };
    say(format!("batch: {:?}", batch.header()));
    for message in batch.frames() {
        let header = message.header;
        let sound = header.checksum() == message.computed_checksum();
        say(format!(
            "message at {}: id {:#x}, {} + {} bytes, checksum {}",
            batch.offset_of(&message),
            header.id(),
            header.payload_length(),
            header.user_headers_length(),
            if sound { "ok" } else { "BAD" },
        ));
    }
}

fn describe_reply(frame: FrameRef<'_>, say: &mut dyn FnMut(String)) {
    let header = v12::as_v11(frame.header_bytes());
    let Ok(header) = decode_header::<ReplyHeader>(&header) else {
        return;
    };
    let named = |code: u32| {
        let known = ErrorCode::from_u32(code)
            .map(ErrorCode::name)
            .or(status::name(code));
        format!("{code} {}", known.unwrap_or("unknown_error"))
    };
    if header.status() != 0 {
        return say(format!("refused with {}", named(header.status())));
    }
    if !header.operation().is_result_framed(frame.body().len()) {
        return say(format!("payload: {} bytes", frame.body().len()));
    }
    match ResultSection::decode(frame.body()) {
        Ok(ResultSection::Success(payload)) => {
            say(format!("result ok, payload: {} bytes", payload.len()));
        }
        Ok(ResultSection::Rejection(code)) => say(format!("rejected with {}", named(code))),
        Err(error) => say(format!("body: does not decode: {error}")),
    }
}

fn describe_suffix(
    suffix: Result<Suffix<'_>, impl std::fmt::Display>,
    say: &mut dyn FnMut(String),
) {
    let suffix = match suffix {
        Ok(suffix) => suffix,
        Err(error) => return say(format!("suffix: {error}")),
    };
    for entry in suffix.iter() {
        let flags = match (entry.nack, entry.present) {
            (false, false) => "",
            (true, false) => ", nack",
            (false, true) => ", present",
            (true, true) => ", nack, present",
        };
        match entry.header {
            Some(header) => say(format!(
                "entry op {}: {} of view {}, id {:016x}{flags}",
                entry.op,
                header.operation(),
                header.frame.view(),
                header.frame.checksum().0,
            )),
            None => say(format!("entry op {}: blank{flags}", entry.op)),
        }
    }
}

fn describe_transfer_target(frame: FrameRef<'_>, say: &mut dyn FnMut(String)) {
    let Ok(header) = frame.decode::<StateTransferTargetHeader>() else {
        return;
    };
    if !header.available() {
        return;
    }
    match Manifest::decode(frame.body()) {
        Ok(manifest) => {
            for (index, entry) in manifest.iter().enumerate() {
                say(format!(
                    "artifact {index}: kind {}, frontier {}, {} bytes, checksum {:016x}",
                    entry.kind, entry.frontier, entry.length, entry.checksum
                ));
            }
        }
        Err(error) => say(format!("manifest: {error}")),
    }
}
