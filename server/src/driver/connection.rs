//! Serves a client's connection over TCP or WebSocket, with or without TLS: it reads requests and
//! writes replies.
//!
//! The only protocol rule here concerns frames that are not requests: they are dropped, or the
//! connection is closed (chapter 07 section 3.1).

mod outdated;
pub(crate) mod quic_listener;
mod quic_reset;
mod quic_settings;
mod quic_streams;
mod replies;
mod requests;
pub(crate) mod websocket;

use std::convert::Infallible;
use std::net::{Shutdown, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use biplane_wire::response::TransportKind;
use futures::channel::oneshot;
use futures::future::{Either, select};
use tracing::{debug, trace, warn};

pub(crate) use self::outdated::OutdatedClients;
pub(crate) use self::replies::{Handle, HttpReply};
pub(crate) use self::requests::REQUESTS_MAX;
use self::requests::{Requests, Ticket};
use crate::core::{ClientFrame, ClientInput, ConnectionId};
use crate::driver::limits::{Counts, Limits, Registration, Table, descriptors, vanished};
use crate::driver::net::origins::Origins;
use crate::driver::net::refusals::RefusalCounts;
use crate::driver::net::stream::{self, Reader, Writer};
use crate::driver::net::tls::{ClientTls, TlsRefusal};
use crate::driver::os::mailbox::Post;
use crate::driver::os::recycler::FramePool;
use crate::driver::os::runtime::{self, Receiver, Sender, TcpListener, TcpStream};
use crate::driver::queries::question::Question;
use crate::driver::threads::{Seat, Threads};

/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Time to write what is queued when the node shuts down.
const CLOSE_BUDGET: Duration = Duration::from_secs(2);

/// What connections tell the node.
pub(crate) enum ClientEvent {
    /// A connection was accepted.
    Opened {
        /// The connection.
        id: ConnectionId,
        /// The other end.
        address: SocketAddr,
        /// The client's transport.
        transport: TransportKind,
        /// The node's end.
        handle: Handle,
        /// The connection's first input. It is part of this event, so that a cancelled caller
        /// leaves no open connection behind.
        first: Vec<ClientInput>,
    },
    /// A request from a socket, with its share of the limits.
    Request(ConnectionId, ClientInput, Ticket),
    /// Any other event of an open connection.
    Input(ConnectionId, ClientInput),
    /// A question of the HTTP listener.
    Question(Question),
}

impl ClientEvent {
    /// Opens a connection of the HTTP listener, which itself bounds what is in flight.
    pub(crate) fn without_socket(
        id: ConnectionId,
        address: SocketAddr,
        outbox: Sender<HttpReply>,
        limits: &Arc<Limits>,
        first: Vec<ClientInput>,
    ) -> Self {
        Self::Opened {
            id,
            address,
            transport: TransportKind::Http,
            handle: Handle::without_socket(outbox, limits),
            first,
        }
    }
}

/// What the accept loop and the connections share.
pub(crate) struct ListenerState {
    /// Largest accepted frame.
    pub(crate) message_size_max: u32,
    /// Replies queued per connection (chapter 07 section 3.3).
    pub(crate) outbox_capacity: usize,
    /// The channel to the node's loop.
    pub(crate) events: Post<ClientEvent>,
    /// Budget of the TLS and WebSocket handshakes together.
    pub(crate) handshake_grace: Duration,
    /// Time to end a TLS session in order.
    pub(crate) close_grace: Duration,
    /// Set when the node shuts down.
    pub(crate) closing: AtomicBool,
    /// Frames dropped because they are no requests.
    pub(crate) refused: RefusalCounts,
    /// The log of clients whose protocol is too old.
    pub(crate) outdated: OutdatedClients,
    /// Memory of received frames.
    pub(crate) frames: Arc<FramePool>,
    /// The limits on the clients' connections and memory.
    pub(crate) limits: Arc<Limits>,
    /// Where connections run.
    pub(crate) threads: Arc<Threads>,
    /// Connections accepted so far, by all listeners together: each has a number of its own.
    pub(crate) accepted: AtomicU64,
}

/// The transport settings of a client listener.
#[derive(Clone)]
pub(crate) struct ListenerKind {
    tls: Option<ClientTls>,
    websocket: Option<websocket::Limits>,
    /// The web pages that may open a WebSocket.
    origins: Arc<Origins>,
}

impl ListenerKind {
    /// Frames one after the other.
    pub(crate) fn tcp(tls: Option<ClientTls>) -> Self {
        Self {
            tls,
            websocket: None,
            origins: Arc::default(),
        }
    }

    /// One frame per WebSocket message.
    pub(crate) fn websocket(
        tls: Option<ClientTls>,
        limits: websocket::Limits,
        origins: Origins,
    ) -> Self {
        Self {
            tls,
            websocket: Some(limits),
            origins: Arc::new(origins),
        }
    }

    /// As clients and operators see it.
    pub(crate) fn transport(&self) -> TransportKind {
        match self.websocket {
            Some(_) => TransportKind::WebSocket,
            None => TransportKind::Tcp,
        }
    }

    /// Makes the halves of a connection.
    async fn handshake(
        &self,
        mut socket: TcpStream,
    ) -> Result<(Incoming, Outgoing), HandshakeError> {
        let (reader, writer) = match &self.tls {
            Some(tls) => {
                let mut session = tls.accept(socket).await?;
                if self.websocket.is_some() {
                    websocket::upgrade(&mut session, &self.origins).await?;
                }
                stream::tls(session)
            }
            None => {
                if self.websocket.is_some() {
                    websocket::upgrade(&mut socket, &self.origins).await?;
                }
                stream::plain(socket)
            }
        };
        let Some(limits) = self.websocket else {
            return Ok((Incoming::Bytes(reader), Outgoing::Bytes(writer)));
        };
        let (reader, writer) = limits.halves(reader, writer);
        Ok((Incoming::Messages(reader), Outgoing::Messages(writer)))
    }
}

/// Why a connection failed before its first frame.
#[derive(Debug, thiserror::Error)]
enum HandshakeError {
    #[error("no TLS session ({label}): {0}", label = .0.label())]
    Tls(#[from] TlsRefusal),
    #[error("no WebSocket: {0}")]
    WebSocket(#[from] websocket::Refused),
}

enum Incoming {
    Bytes(Reader),
    Messages(websocket::Incoming),
    Stream(quic_streams::Source),
}

enum Outgoing {
    Bytes(Writer),
    Messages(websocket::Outgoing),
}

impl Incoming {
    /// The transport's own limit for the frame that has begun to arrive.
    fn size_max(&self) -> usize {
        match self {
            Self::Messages(reader) => reader.size_max(),
            Self::Bytes(_) | Self::Stream(_) => usize::MAX,
        }
    }

    /// Reads some bytes; `None` at the end of the stream, or if the client breaks the transport's
    /// framing.
    async fn read(&mut self, out: &mut [u8], counts: &Counts) -> Option<usize> {
        match self {
            Self::Bytes(reader) => reader.read(out).await.ok().filter(|count| *count > 0),
            Self::Messages(reader) => reader.read(out, counts).await,
            Self::Stream(source) => source.read(out).await,
        }
    }
}

impl Outgoing {
    async fn write_batch(&mut self, batch: &[ClientFrame]) -> std::io::Result<()> {
        match self {
            Self::Bytes(writer) => writer.write_batch(batch).await,
            Self::Messages(writer) => writer.write_batch(batch).await,
        }
    }

    /// Writes bytes that are no frame.
    async fn write_bytes(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        match self {
            Self::Bytes(writer) => writer.write_batch(&[bytes]).await,
            Self::Messages(writer) => writer.write_bytes(bytes).await,
        }
    }

    async fn close(&mut self) {
        match self {
            Self::Bytes(writer) => {
                let _ = writer.close().await;
            }
            Self::Messages(writer) => writer.close().await,
        }
    }
}

/// A connection that has a place in a [`Table`].
pub(crate) struct Accepted {
    pub(crate) socket: TcpStream,
    pub(crate) address: SocketAddr,
    pub(crate) registration: Registration,
}

/// Waits for the next connection that has a place in `table`.
pub(crate) async fn next_admitted(listener: &TcpListener, table: &Arc<Table>) -> Accepted {
    loop {
        // Yield even if more connections wait, because the accepted ones and the node's loop share
        // this thread.
        runtime::yield_now().await;
        while descriptors::is_short() {
            runtime::sleep(ACCEPT_PAUSE).await;
        }
        match listener.accept().await {
            Ok((socket, address)) => {
                if let Some(registration) = table.admit(socket.traffic()).await {
                    let _ = socket.set_nodelay(true);
                    let _ = vanished::watch(&socket, &registration.client);
                    return Accepted {
                        socket,
                        address,
                        registration,
                    };
                }
            }
            Err(error) => {
                if descriptors::is_shortage(&error) {
                    descriptors::note_shortage();
                } else {
                    warn!(%error, "failed to accept a client connection");
                }
                runtime::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// A handle on a listener. Its channels carry no values; closing one is the signal.
#[derive(Clone)]
pub(crate) struct Listening {
    wanted: Sender<Infallible>,
    open: Receiver<Infallible>,
}

impl Listening {
    /// A stopping node closes the listener before any connection. Its client dials again at once,
    /// and after a refusal goes elsewhere; if it were let in and dropped, it would pause for 5 s.
    pub(crate) async fn end_if_closing(&self, state: &ListenerState) {
        if state.closing.load(Ordering::Relaxed) {
            self.wanted.close();
            let _ = self.open.recv().await;
        }
    }
}

/// Accepts clients for as long as the node runs.
pub(crate) fn listen(
    listener: TcpListener,
    kind: ListenerKind,
    state: Arc<ListenerState>,
) -> Listening {
    let (wanted, end) = runtime::bounded(1);
    let (is_open, open) = runtime::bounded(1);
    let listening = Listening { wanted, open };
    let accepting = accept(listener, kind, state, listening.clone(), end);
    runtime::spawn(async move {
        accepting.await;
        is_open.close();
    });
    listening
}

async fn accept(
    listener: TcpListener,
    kind: ListenerKind,
    state: Arc<ListenerState>,
    listening: Listening,
    end: Receiver<Infallible>,
) {
    loop {
        let next = pin!(next_admitted(&listener, &state.limits.clients));
        let Either::Right((admitted, _)) = select(end.recv(), next).await else {
            break;
        };
        if state.closing.load(Ordering::Relaxed) {
            break;
        }
        let id = state.accepted.fetch_add(1, Ordering::Relaxed) + 1;
        let seat = Seat::new(
            &state.threads,
            admitted.socket.traffic(),
            kind.tls.is_some(),
        );
        let kind = kind.clone();
        let state = Arc::clone(&state);
        let listening = listening.clone();
        drop(seat.spawn(run(id, admitted, kind, listening, Arc::clone(&seat), state)));
    }
}

async fn run(
    id: ConnectionId,
    Accepted {
        socket,
        address,
        registration,
    }: Accepted,
    kind: ListenerKind,
    listening: Listening,
    seat: Arc<Seat>,
    state: Arc<ListenerState>,
) {
    let client = &registration.client;
    // Boxed, so that an open connection does not keep the memory of its handshake.
    let handshake = Box::pin(runtime::timeout(
        state.handshake_grace,
        kind.handshake(socket.clone()),
    ));
    let (incoming, outgoing) = match client.unless_closed(handshake).await.flatten() {
        Some(Ok(halves)) => halves,
        Some(Err(reason)) => {
            debug!(connection = id, %address, %reason, "a client is not let in");
            return;
        }
        None => {
            debug!(connection = id, %address, "the handshake of a client takes too long");
            return;
        }
    };
    let backlog_max = kind.websocket.map_or(usize::MAX, |limits| limits.backlog);
    let (handle, outlet) = replies::queue(client, backlog_max, &state);
    let opened = ClientEvent::Opened {
        id,
        address,
        transport: kind.transport(),
        handle,
        first: Vec::new(),
    };
    if !state.events.send(opened).await {
        return;
    }
    let (refuse, refusal) = oneshot::channel();
    let writer = seat.spawn(replies::write(
        id,
        outgoing,
        outlet,
        refusal,
        listening,
        Arc::clone(&state),
    ));
    let mut requests = Requests::new(id, incoming, client, Requests::share(&state), &state);
    // A client that has only stopped sending may still read what is queued for it.
    let ended = match client.unless_closed(requests.run(&socket)).await {
        Some(()) => Shutdown::Read,
        None => Shutdown::Both,
    };
    if requests.is_outdated() {
        state.outdated.report(address);
        let _ = refuse.send(outdated::REFUSAL);
    }
    drop(requests);
    client.close();
    trace!(connection = id, %address, "client connection ended");
    let closed = ClientEvent::Input(id, ClientInput::Closed);
    state.events.send(closed).await;
    let _ = socket.shutdown(ended);
    let _ = runtime::timeout(CLOSE_BUDGET, writer).await;
    let _ = socket.shutdown(Shutdown::Both);
}
