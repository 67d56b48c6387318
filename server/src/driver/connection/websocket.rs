//! WebSocket: each frame of the protocol is one Binary message (chapter 07 section 12.2).
//!
//! A message whose length is not what its header says, and a Text message, end the connection. A
//! reply above the frame limit goes out in fragments, since clients refuse large frames before they
//! refuse large messages.
//!
//! The library does the upgrade and the frame headers. Payloads stream through this file, because
//! the library would buffer a whole message before the memory budget could admit it.

use std::io::{self, Cursor, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use async_tungstenite::accept_hdr_async_with_config;
use async_tungstenite::tungstenite::Error;
use async_tungstenite::tungstenite::handshake::server::{
    Callback, ErrorResponse, Request, Response,
};
use async_tungstenite::tungstenite::http::StatusCode;
use async_tungstenite::tungstenite::protocol::WebSocketConfig;
use async_tungstenite::tungstenite::protocol::frame::FrameHeader;
use async_tungstenite::tungstenite::protocol::frame::coding::{Control, Data, OpCode};
use biplane_wire::HEADER_SIZE;
use futures::lock::Mutex;
use futures::{AsyncRead, AsyncWrite};
use tracing::debug;

use crate::config::{ConfigSize, WebSocket};
use crate::core::ClientFrame;
use crate::driver::limits::{Counts, count};
use crate::driver::net::origins::{self, Origins};
use crate::driver::net::stream::{Reader, Writer};
use crate::driver::net::vectored::Slices;

/// Where the header of a frame says its size.
const SIZE_AT: Range<usize> = 48..52;
/// The default size of each connection's read buffer.
const READ_BUFFER_SIZE: u64 = 16 << 10;
/// The default number of bytes that are buffered before a write.
const WRITE_BUFFER_SIZE: u64 = 128 << 10;
/// The default limit on the size of a client's message.
const MESSAGE_SIZE_MAX: u64 = 64 << 20;
/// The default limit on a WebSocket frame in either direction, which is what the Rust client
/// accepts.
const FRAME_SIZE_MAX: u64 = 16 << 20;
/// Largest payload of a control frame (RFC 6455).
const CONTROL_SIZE_MAX: usize = 125;

/// A connection that did not become a WebSocket.
pub(crate) type Refused = Box<Error>;

/// Sizes of a listener, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    read_buffer: usize,
    write_buffer: usize,
    /// Replies that may wait to be written.
    pub(super) backlog: usize,
    message: usize,
    frame: usize,
    accepts_unmasked: bool,
}

impl Limits {
    /// Reads the limits from the configuration. `message_size_max` applies to every transport.
    pub(crate) fn of(section: &WebSocket, message_size_max: u64) -> Self {
        let or = |size: Option<ConfigSize>, other| size.unwrap_or(ConfigSize(other)).as_usize();
        let message = or(
            section.max_message_size,
            MESSAGE_SIZE_MAX.min(message_size_max),
        );
        Self {
            // A control frame must fit.
            read_buffer: or(section.read_buffer_size, READ_BUFFER_SIZE).max(CONTROL_SIZE_MAX),
            write_buffer: or(section.write_buffer_size, WRITE_BUFFER_SIZE),
            backlog: or(section.max_write_buffer_size, u64::MAX),
            message,
            frame: or(section.max_frame_size, FRAME_SIZE_MAX.min(message as u64)).max(1),
            accepts_unmasked: section.accept_unmasked_frames,
        }
    }

    /// The halves of a connection that has passed [`upgrade`].
    pub(super) fn halves(self, reader: Reader, writer: Writer) -> (Incoming, Outgoing) {
        let writer = Arc::new(Mutex::new(writer));
        let incoming = Incoming {
            reader,
            writer: Arc::clone(&writer),
            limits: self,
            buffer: vec![0; self.read_buffer],
            unread: 0..0,
            left: 0,
            mask: [0; 4],
            message: None,
            size_max: self.message,
        };
        let limits = self;
        (incoming, Outgoing { writer, limits })
    }
}

/// Answers the upgrade request; any path is accepted. The library refuses bytes behind the request,
/// so it keeps none.
pub(super) async fn upgrade<S>(stream: &mut S, origins: &Origins) -> Result<(), Refused>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let config = WebSocketConfig::default().read_buffer_size(0);
    let upgraded = accept_hdr_async_with_config(stream, OriginCheck(origins), Some(config)).await;
    upgraded.map(drop).map_err(Box::new)
}

/// Refuses the pages of other sites. Browsers apply no CORS to WebSocket, so the server must.
struct OriginCheck<'a>(&'a Origins);

impl Callback for OriginCheck<'_> {
    fn on_request(self, request: &Request, response: Response) -> Result<Response, ErrorResponse> {
        let header = |name| {
            request
                .headers()
                .get(name)
                .map(|it| it.to_str().unwrap_or_default())
        };
        // Clients outside a browser send no origin, or the address that they dial.
        let is_allowed = header("origin").is_none_or(|origin| {
            let is_dialed = header("host") == Some(origins::authority(origin));
            self.0.allow(origin) || is_dialed && !self.0.refuse(origin)
        });
        if is_allowed {
            return Ok(response);
        }
        let mut refusal = ErrorResponse::new(Some(origins::REFUSAL.to_owned()));
        *refusal.status_mut() = StatusCode::FORBIDDEN;
        Err(refusal)
    }
}

/// Why no more is read.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("the client closed it")]
    Closed,
    #[error("a frame above the limit")]
    TooLarge,
    #[error("a message that is not one frame of the protocol")]
    NotOneFrame,
    #[error("a frame that is not allowed here")]
    Violation,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The message being received.
#[derive(Default)]
struct Partial {
    received: usize,
    size: [u8; 4],
    /// Its last WebSocket frame has begun.
    is_final: bool,
}

/// The payloads of a client's messages, as one stream.
pub(crate) struct Incoming {
    reader: Reader,
    /// For the answers to pings.
    writer: Arc<Mutex<Writer>>,
    limits: Limits,
    buffer: Vec<u8>,
    unread: Range<usize>,
    /// Bytes of the present WebSocket frame that are still to come, and the mask of the next four.
    left: usize,
    mask: [u8; 4],
    message: Option<Partial>,
    size_max: usize,
}

impl Incoming {
    /// The limit for the latest message. The caller enforces it, so that it can answer a send.
    pub(super) fn size_max(&self) -> usize {
        self.size_max
    }

    /// Reads some bytes; `None` when the connection is to end. The last bytes of a message come
    /// only once it is known to be exactly one frame of the protocol.
    pub(super) async fn read(&mut self, out: &mut [u8], counts: &Counts) -> Option<usize> {
        let result = self.read_payload(out).await;
        if let Err(End::TooLarge) = result {
            count(&counts.request_size);
        }
        result
            .inspect_err(|reason| debug!(%reason, "a WebSocket ends"))
            .ok()
    }

    async fn read_payload(&mut self, out: &mut [u8]) -> Result<usize, End> {
        while self.left == 0 {
            if self.is_message_over() {
                return Err(End::NotOneFrame);
            }
            self.next_frame().await?;
        }
        let wanted = self.left.min(out.len());
        let count = if self.unread.is_empty() && wanted >= self.buffer.len() {
            nonzero(self.reader.read(&mut out[..wanted]).await?)?
        } else {
            self.fill(1).await?;
            let taken = self.take(wanted.min(self.unread.len()));
            out[..taken.len()].copy_from_slice(taken);
            taken.len()
        };
        unmask(&mut out[..count], &mut self.mask);
        self.left -= count;
        if self
            .message
            .as_mut()
            .ok_or(End::Violation)?
            .completes(&out[..count])?
        {
            while !self.is_message_over() {
                if self.left > 0 {
                    return Err(End::NotOneFrame);
                }
                self.next_frame().await?;
            }
            self.message = None;
        }
        Ok(count)
    }

    fn is_message_over(&self) -> bool {
        self.left == 0 && self.message.as_ref().is_some_and(|it| it.is_final)
    }

    /// Reads the header of a data frame, or a whole control frame.
    async fn next_frame(&mut self) -> Result<(), End> {
        let (header, length) = loop {
            let mut cursor = Cursor::new(&self.buffer[self.unread.clone()]);
            match FrameHeader::parse(&mut cursor).map_err(|_| End::Violation)? {
                Some(parsed) => {
                    self.unread.start += cursor.position() as usize;
                    break parsed;
                }
                None => self.fill(self.unread.len() + 1).await?,
            }
        };
        let is_unmasked = header.mask.is_none() && !self.limits.accepts_unmasked;
        if is_unmasked || header.rsv1 || header.rsv2 || header.rsv3 {
            return Err(End::Violation);
        }
        let length = usize::try_from(length).map_err(|_| End::TooLarge)?;
        let mut mask = header.mask.unwrap_or_default();
        match (header.opcode, self.message.is_some()) {
            (OpCode::Data(Data::Binary), false) | (OpCode::Data(Data::Continue), true) => {
                match (&self.message, length <= self.limits.frame) {
                    (None, true) => self.size_max = self.limits.message,
                    (None, false) => self.size_max = self.limits.message.min(self.limits.frame),
                    (Some(_), true) => {}
                    (Some(_), false) => return Err(End::TooLarge),
                }
                self.message.get_or_insert_default().is_final = header.is_final;
                (self.left, self.mask) = (length, mask);
            }
            (OpCode::Control(kind), _) if header.is_final && length <= CONTROL_SIZE_MAX => {
                self.fill(length).await?;
                let mut payload = self.take(length).to_vec();
                unmask(&mut payload, &mut mask);
                match kind {
                    Control::Ping => {
                        let pong = [head(OpCode::Control(Control::Pong), true, length), payload];
                        let mut writer = self.writer.lock().await;
                        writer.write_flushed(&pong.concat()).await?;
                    }
                    Control::Pong => {}
                    _ => return Err(End::Closed),
                }
            }
            _ => return Err(End::Violation),
        }
        Ok(())
    }

    /// Reads until `count` bytes are in the buffer.
    async fn fill(&mut self, count: usize) -> Result<(), End> {
        while self.unread.len() < count {
            self.buffer.copy_within(self.unread.clone(), 0);
            self.unread = 0..self.unread.len();
            let unfilled = &mut self.buffer[self.unread.end..];
            self.unread.end += nonzero(self.reader.read(unfilled).await?)?;
        }
        Ok(())
    }

    fn take(&mut self, count: usize) -> &[u8] {
        self.unread.start += count;
        &self.buffer[self.unread.start - count..self.unread.start]
    }
}

impl Partial {
    /// Counts the next bytes; whether they complete the frame that the message announces.
    fn completes(&mut self, bytes: &[u8]) -> Result<bool, End> {
        for (at, byte) in SIZE_AT.zip(&mut self.size) {
            if let Some(seen) = at.checked_sub(self.received).and_then(|at| bytes.get(at)) {
                *byte = *seen;
            }
        }
        self.received += bytes.len();
        let size = u32::from_le_bytes(self.size) as usize;
        match self.received >= SIZE_AT.end {
            true if size < HEADER_SIZE || self.received > size => Err(End::NotOneFrame),
            is_known => Ok(is_known && self.received == size),
        }
    }
}

fn nonzero(count: usize) -> Result<usize, End> {
    if count == 0 {
        Err(End::Closed)
    } else {
        Ok(count)
    }
}

/// Unmasks the bytes, and rotates `mask` for those that follow.
fn unmask(bytes: &mut [u8], mask: &mut [u8; 4]) {
    let key = u32::from_ne_bytes(*mask);
    let (words, rest) = bytes.as_chunks_mut::<4>();
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ key).to_ne_bytes();
    }
    rest.iter_mut()
        .zip(*mask)
        .for_each(|(byte, key)| *byte ^= key);
    mask.rotate_left(rest.len());
}

/// The header of an unmasked frame.
fn head(opcode: OpCode, is_final: bool, length: usize) -> Vec<u8> {
    let header = FrameHeader {
        is_final,
        opcode,
        ..FrameHeader::default()
    };
    let mut bytes = Vec::new();
    header
        .format(length as u64, &mut bytes)
        .expect("a vector takes all bytes");
    bytes
}

/// One WebSocket frame of a reply.
struct Fragment<'a> {
    head: Vec<u8>,
    payload: Vec<&'a [u8]>,
}

impl Slices for Fragment<'_> {
    fn append<'a>(&'a self, out: &mut Vec<IoSlice<'a>>) {
        out.push(IoSlice::new(&self.head));
        out.extend(self.payload.iter().map(|bytes| IoSlice::new(bytes)));
    }
}

/// One Binary message in frames of at most `limit` bytes.
fn fragments<'a>(slices: &'a [IoSlice<'_>], limit: usize, out: &mut Vec<Fragment<'a>>) {
    let mut left: usize = slices.iter().map(|slice| slice.len()).sum();
    let mut kind = Data::Binary;
    let mut unfilled = 0;
    for slice in slices {
        let mut rest: &[u8] = slice;
        while !rest.is_empty() {
            if unfilled == 0 {
                unfilled = left.min(limit);
                left -= unfilled;
                let head = head(OpCode::Data(kind), left == 0, unfilled);
                let payload = Vec::new();
                out.push(Fragment { head, payload });
                kind = Data::Continue;
            }
            let part;
            (part, rest) = rest.split_at(unfilled.min(rest.len()));
            unfilled -= part.len();
            out.last_mut().expect("one was begun").payload.push(part);
        }
    }
}

/// Messages to a client.
pub(crate) struct Outgoing {
    writer: Arc<Mutex<Writer>>,
    limits: Limits,
}

impl Outgoing {
    /// Writes each frame as a message.
    pub(super) async fn write_batch(&mut self, batch: &[ClientFrame]) -> io::Result<()> {
        let mut messages = vec![Vec::new(); batch.len()];
        for (frame, slices) in batch.iter().zip(&mut messages) {
            frame.append(slices);
        }
        let mut gathered = Vec::new();
        let mut bytes = 0;
        for (at, slices) in messages.iter().enumerate() {
            fragments(slices, self.limits.frame, &mut gathered);
            bytes += batch[at].size();
            if bytes >= self.limits.write_buffer || at + 1 == batch.len() {
                self.writer.lock().await.write_batch(&gathered).await?;
                gathered.clear();
                bytes = 0;
            }
        }
        Ok(())
    }

    /// Writes `bytes` as a message.
    pub(super) async fn write_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        let slices = [IoSlice::new(bytes)];
        let mut gathered = Vec::new();
        fragments(&slices, self.limits.frame, &mut gathered);
        self.writer.lock().await.write_batch(&gathered).await
    }

    /// Closes the WebSocket in an orderly way.
    pub(super) async fn close(&mut self) {
        let mut writer = self.writer.lock().await;
        let goodbye = head(OpCode::Control(Control::Close), true, 0);
        let _ = writer.write_flushed(&goodbye).await;
        let _ = writer.close().await;
    }
}

#[cfg(test)]
mod tests;
