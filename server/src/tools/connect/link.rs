//! A blocking connection in the client protocol, with few copies and no thread between the caller
//! and the socket.
//!
//! It speaks chapters 07 and 11 through the wire crate alone. One request is in flight; replies
//! are read into the deframer's buffer and handed out without a copy.

use std::io::{self, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use biplane_wire::request::ClientVersion;
use biplane_wire::v12::{self, BindSession, Context, Secret, code};
use biplane_wire::{
    Checksum, ClientCode, ClientId, Codec as _, Command, Deframer, EvictionHeader,
    FRAME_SIZE_MAX_LIMIT, Header as _, Message, Name, Operation, ProtocolVersion, ReplyHeader,
    RequestHeader, RequestNumber, ResultSection, xxh3,
};
use futures_rustls::pki_types::ServerName;
use futures_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::{Error, Outcome, random};
use crate::core::cluster_identity::{self, KEYWORD};

const CONNECT_LIMIT: Duration = Duration::from_secs(3);

/// A socket, or a TLS session on one.
pub(in crate::tools) trait Stream: Read + Write + Send + std::fmt::Debug {}

impl<T: Read + Write + Send + std::fmt::Debug> Stream for T {}

/// Connects, with TLS if there are settings for it. A read or write fails after `limit`.
pub(in crate::tools) fn dial(
    address: SocketAddr,
    tls: Option<Arc<ClientConfig>>,
    limit: Duration,
) -> io::Result<Box<dyn Stream>> {
    stream_over(connect(address)?, address, tls, limit)
}

/// The first step of [`dial`], for a caller that needs the socket.
pub(in crate::tools) fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    TcpStream::connect_timeout(&address, CONNECT_LIMIT)
}

/// The second step of [`dial`].
pub(in crate::tools) fn stream_over(
    socket: TcpStream,
    address: SocketAddr,
    tls: Option<Arc<ClientConfig>>,
    limit: Duration,
) -> io::Result<Box<dyn Stream>> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(limit))?;
    socket.set_write_timeout(Some(limit))?;
    match tls {
        Some(config) => secure(Box::new(socket), config, address.ip().into()),
        None => Ok(Box::new(socket)),
    }
}

pub(super) fn secure(
    mut stream: Box<dyn Stream>,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> io::Result<Box<dyn Stream>> {
    let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
    session.complete_io(&mut stream)?;
    Ok(Box::new(StreamOwned::new(session, stream)))
}

/// What all links of one session share.
#[derive(Debug)]
pub(in crate::tools) struct Client {
    version: ClientVersion<'static>,
    id: ClientId,
    secret: [u8; 32],
    /// The number of the last request. No number is used twice, not even to repeat a request.
    number: AtomicU64,
}

impl Client {
    pub(in crate::tools) fn new(
        name: &'static str,
        protocol: ProtocolVersion,
    ) -> Outcome<Arc<Self>> {
        let named = |text| Name::new(text).expect("a short name");
        Ok(Arc::new(Self {
            version: ClientVersion {
                protocol,
                sdk_name: named(name),
                sdk_version: named(env!("CARGO_PKG_VERSION")),
            },
            id: ClientId(u128::from_le_bytes(random()?) | 1),
            secret: random()?,
            number: AtomicU64::new(0),
        }))
    }

    fn is_v12(&self) -> bool {
        self.version.protocol == v12::VERSION
    }
}

/// A connection that has a session.
#[derive(Debug)]
pub(in crate::tools) struct Link {
    stream: Box<dyn Stream>,
    deframer: Deframer,
    client: Arc<Client>,
    session: u64,
    head: Vec<u8>,
}

impl Link {
    fn new(stream: Box<dyn Stream>, client: &Arc<Client>, session: u64) -> Self {
        Self {
            stream,
            deframer: Deframer::new(FRAME_SIZE_MAX_LIMIT),
            client: Arc::clone(client),
            session,
            head: Vec::new(),
        }
    }

    /// `credentials` is the end of a login's body, with a password or a token. In protocol 0.12 a
    /// client that has a session gets the same one again.
    pub(in crate::tools) fn log_in(
        stream: Box<dyn Stream>,
        client: &Arc<Client>,
        credentials: &[u8],
    ) -> Outcome<Self> {
        let mut link = Self::new(stream, client, 0);
        let mut body = client.version.encode();
        if client.is_v12() {
            Secret::new(&client.secret).write(&mut body);
        }
        body.extend_from_slice(credentials);
        let mut header = link.header(Operation::Register, Context::default());
        header.set_request(RequestNumber(0));
        header.set_request_checksum(Checksum::from_hash(xxh3(&body)));
        let reply = link.exchange(header, &body)?;
        // `user id u32 | session u64 | ...` behind the result section.
        link.session = u64::decode(payload(&reply)?.get(4..).unwrap_or_default())?;
        Ok(link)
    }

    /// Gives `stream` back if it leads to the cluster with this identity. It sends no secret.
    pub(super) fn check_cluster(
        stream: Box<dyn Stream>,
        identity: &str,
    ) -> Outcome<Box<dyn Stream>> {
        let mut link = Self::new(stream, &Client::new("biplane", v12::VERSION)?, 0);
        let reply = link.read(
            ClientCode::Ping.as_u32(),
            Context::default(),
            KEYWORD.as_bytes(),
        )?;
        if cluster_identity::is_same(identity, &String::from_utf8_lossy(reply.body())) {
            Ok(link.stream)
        } else {
            Err("the node's TCP address does not lead to this cluster from here".into())
        }
    }

    /// Another link of this session. It sends no credential, and only its cluster accepts it.
    pub(super) fn bind(&self, stream: Box<dyn Stream>) -> Outcome<Self> {
        let client = &self.client;
        let session = self.session;
        let secret = Secret::new(&client.secret);
        let body = BindSession::new(client.version, client.id, session, 0, secret).encode();
        let mut link = Self::new(stream, client, session);
        link.read(code::BIND_SESSION, Context::default(), &body)?;
        Ok(link)
    }

    /// Sends a request that is not replicated, and returns its reply.
    pub(in crate::tools) fn read(
        &mut self,
        code: u32,
        context: Context,
        body: &[u8],
    ) -> Outcome<Message> {
        let mut header = self.header(Operation::NonReplicated, context);
        header.set_code(code);
        self.exchange(header, body)
    }

    /// Sends a replicated request whose body is `prefix` and then `body`, and returns its reply.
    pub(in crate::tools) fn replicate(
        &mut self,
        operation: Operation,
        context: Context,
        prefix: &[u8],
        body: &[u8],
    ) -> Outcome<Message> {
        let asked = self.post(operation, context, prefix, body)?;
        self.wait_for_reply(asked)
    }

    /// Writes the request of [`Self::replicate`]. The caller then calls [`Self::wait_for_reply`].
    pub(in crate::tools) fn post(
        &mut self,
        operation: Operation,
        context: Context,
        prefix: &[u8],
        body: &[u8],
    ) -> Outcome<RequestNumber> {
        let mut header = self.header(operation, context);
        if self.client.is_v12() && operation.is_metadata_plane() {
            header.set_request_checksum(Checksum(u128::from_le_bytes(random()?) | 1));
            Context::default().put(&mut header);
        }
        self.ask(header, prefix, body)
    }

    fn header(&self, operation: Operation, context: Context) -> RequestHeader {
        let mut header = RequestHeader::new(Command::Request);
        let number = self.client.number.fetch_add(1, Ordering::Relaxed) + 1;
        header.set_client(self.client.id);
        header.set_operation(operation);
        header.set_session(self.session);
        header.set_request(RequestNumber(number));
        context.put(&mut header);
        header
    }

    fn exchange(&mut self, header: RequestHeader, body: &[u8]) -> Outcome<Message> {
        let asked = self.ask(header, &[], body)?;
        self.wait_for_reply(asked)
    }

    fn ask(
        &mut self,
        mut header: RequestHeader,
        prefix: &[u8],
        body: &[u8],
    ) -> Outcome<RequestNumber> {
        let size = biplane_wire::HEADER_SIZE + prefix.len() + body.len();
        let too_large = |_| Error::Protocol(format!("a request of {size} bytes"));
        header.frame.set_size(size.try_into().map_err(too_large)?);
        self.write(&header, prefix, body).map_err(Error::Broken)?;
        Ok(header.request())
    }

    /// The reply to the request in flight, if its status is 0.
    pub(in crate::tools) fn wait_for_reply(
        &mut self,
        RequestNumber(asked): RequestNumber,
    ) -> Outcome<Message> {
        let reply = self.next_frame()?;
        match reply.command() {
            Command::Reply => {}
            Command::Eviction => {
                return Err(Error::Evicted(reply.header::<EvictionHeader>().reason()));
            }
            other => return Err(Error::Protocol(format!("a {other:?} instead of a reply"))),
        }
        let head = reply.header::<ReplyHeader>();
        let answered = head.request().0;
        match head.status() {
            0 if answered == asked => Ok(reply),
            0 => Err(Error::Protocol(format!(
                "a reply to request {answered} instead of {asked}"
            ))),
            status => Err(Error::Status(status)),
        }
    }

    /// Header and prefix are small and go out with the body in one call, whatever its size.
    fn write(&mut self, header: &RequestHeader, prefix: &[u8], body: &[u8]) -> io::Result<()> {
        self.head.clear();
        self.head.extend_from_slice(header.bytes());
        self.head.extend_from_slice(prefix);
        let mut slices = [IoSlice::new(&self.head), IoSlice::new(body)];
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            match self.stream.write_vectored(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => IoSlice::advance_slices(&mut rest, written),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            if rest.first().is_some_and(|slice| slice.is_empty()) {
                rest = &mut rest[1..];
            }
        }
        self.stream.flush()
    }

    fn next_frame(&mut self) -> Outcome<Message> {
        loop {
            match self.deframer.next() {
                Ok(Some(message)) => return Ok(message),
                Ok(None) => {}
                Err(reason) => return Err(Error::Protocol(reason.to_string())),
            }
            match self.stream.read(self.deframer.read_slice()) {
                Ok(0) => return Err(Error::Broken(io::ErrorKind::UnexpectedEof.into())),
                Ok(received) => self.deframer.advance(received),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Error::Broken(error)),
            }
        }
    }
}

/// The body of a reply, without the result section that some operations have.
pub(in crate::tools) fn payload(reply: &Message) -> Outcome<&[u8]> {
    let operation = reply.header::<ReplyHeader>().operation();
    if !operation.is_result_framed(reply.body().len()) {
        return Ok(reply.body());
    }
    match ResultSection::decode(reply.body()) {
        Ok(ResultSection::Success(payload)) => Ok(payload),
        Ok(ResultSection::Rejection(code)) => Err(Error::Status(code)),
        Err(error) => Err(Error::Protocol(error.to_string())),
    }
}
