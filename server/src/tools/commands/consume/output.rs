//! Messages on standard output: unchanged into a pipe or a file, as harmless text on a terminal,
//! or as one JSON object a line.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::os::fd::AsFd as _;

use base64ct::{Base64, Encoding as _};
use biplane_wire::MessageFrame;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;
use serde_json::Value;

use super::backlog::Backlog;
use crate::tools::commands::headers;
use crate::tools::connect::Outcome;
use crate::tools::terminal;

const BUFFER_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Format {
    Lines,
    Raw,
    Json,
}

pub(super) struct Delivery<'a> {
    pub(super) partition: u32,
    pub(super) offset: u64,
    /// When the cluster stored it, in microseconds since the epoch.
    pub(super) timestamp: u64,
    pub(super) frame: MessageFrame<'a>,
}

#[derive(Serialize)]
struct DeliveryJson<'a> {
    partition: u32,
    offset: u64,
    timestamp: u64,
    /// As text, because most readers of JSON round numbers of this size.
    id: String,
    headers: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    headers_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    /// In place of a payload that is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
}

#[derive(PartialEq)]
pub(super) enum Written {
    Taken,
    /// The reader of the pipe has gone.
    Unread,
}

pub(super) struct Output {
    writer: BufWriter<File>,
    format: Format,
    is_terminal: bool,
    /// It is no regular file, so a write waits for whoever reads.
    may_block: bool,
    /// The first failure since the last flush.
    failure: Option<io::Error>,
}

impl Output {
    pub(super) fn new(format: Format) -> Outcome<Self> {
        // The standard library would look for line ends in all that is written.
        let file = io::stdout()
            .as_fd()
            .try_clone_to_owned()
            .map_err(unwritable)?;
        let file = File::from(file);
        Ok(Self {
            is_terminal: file.is_terminal(),
            may_block: !file.metadata().is_ok_and(|metadata| metadata.is_file()),
            writer: BufWriter::with_capacity(BUFFER_BYTES, file),
            format,
            failure: None,
        })
    }

    pub(super) fn write(&mut self, message: &Delivery<'_>) {
        if self.failure.is_none() {
            self.failure = render(self.format, self.is_terminal, message, &mut self.writer).err();
        }
    }

    pub(super) fn flush(&mut self) -> Outcome<Written> {
        written(self.failure.take().map_or_else(|| self.writer.flush(), Err))
    }

    /// Keeps a message for [`Self::write_some`].
    pub(super) fn hold(&self, message: &Delivery<'_>, backlog: &mut Backlog) {
        let text = |bytes: &mut Vec<u8>| render(self.format, self.is_terminal, message, bytes);
        backlog
            .push(message.partition, message.offset, text)
            .expect("a vector takes any write");
    }

    pub(super) fn write_some(&self, backlog: &mut Backlog) -> Outcome<Written> {
        written(backlog.write_some(self.writer.get_ref(), self.may_block))
    }

    /// Tells without a write, so that `consume --follow | head -1` ends on a quiet topic too.
    pub(super) fn is_closed(&self) -> bool {
        let mut asked = [PollFd::new(self.writer.get_ref(), PollFlags::empty())];
        let is_told = poll(&mut asked, Some(&Timespec::default())).is_ok();
        is_told
            && asked[0]
                .revents()
                .intersects(PollFlags::ERR | PollFlags::HUP)
    }
}

fn render(
    format: Format,
    is_terminal: bool,
    message: &Delivery<'_>,
    out: &mut impl Write,
) -> io::Result<()> {
    let payload = message.frame.payload;
    match format {
        Format::Json => out.write_all(terminal::json(&as_json(message)).as_bytes())?,
        _ if is_terminal => out.write_all(terminal::shown(payload).as_bytes())?,
        Format::Raw => return out.write_all(payload),
        Format::Lines => out.write_all(payload)?,
    }
    out.write_all(b"\n")
}

fn written(result: io::Result<()>) -> Outcome<Written> {
    match result {
        Ok(()) => Ok(Written::Taken),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Written::Unread),
        Err(error) => Err(unwritable(error).into()),
    }
}

fn unwritable(error: io::Error) -> String {
    format!("cannot write to standard output: {error}")
}

fn as_json<'a>(message: &Delivery<'a>) -> DeliveryJson<'a> {
    let frame = &message.frame;
    let payload = str::from_utf8(frame.payload).ok();
    let (headers, headers_base64) = headers::to_json(frame.user_headers);
    DeliveryJson {
        partition: message.partition,
        offset: message.offset,
        timestamp: message.timestamp,
        id: frame.header.id().to_string(),
        headers,
        headers_base64,
        payload,
        payload_base64: payload
            .is_none()
            .then(|| Base64::encode_string(frame.payload)),
    }
}
