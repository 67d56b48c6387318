//! The reading half of a client's connection: each request is admitted by the limits before its
//! memory is allocated. A client that sends faster than it is served is slowed by TCP.

use std::sync::Arc;
use std::time::Duration;

use biplane_wire::{
    Command, Deframer, HEADER_SIZE, Header as _, Message, Operation, Refusal, RequestHeader,
    SMALL_FRAME_SIZE_MAX, STAGING_SIZE, Typed, v12,
};
use tracing::{debug, warn};

use super::outdated::FirstBytes;
use super::{ClientEvent, Incoming, ListenerState};
use crate::core::{ClientInput, ConnectionId};
use crate::driver::limits::{
    ANONYMOUS_REQUEST_MAX, Busy, Client, Lease, RequestMemory, SMALL_REQUEST_MAX, Share, count,
};
use crate::driver::os::runtime::{self, TcpStream};

/// Requests that a connection may have in flight.
pub(crate) const REQUESTS_MAX: usize = 160;
/// Their bytes, unless a quarter of the budget for requests is less.
const REQUEST_BYTES_MAX: usize = 160 << 20;
/// Pause of an anonymous connection that does not read its replies.
const UNREAD_PAUSE: Duration = Duration::from_millis(50);
/// The largest send above the size limit that is answered, and the time in which it must arrive.
const DISCARDED_MAX: usize = 512 << 20;
const DISCARD_LIMIT: Duration = Duration::from_secs(30);

/// The share of the limits that a request occupies until the core has finished with it.
#[derive(Debug)]
pub(crate) struct Ticket {
    pub(super) size: usize,
    _own: Lease,
    memory: Option<RequestMemory>,
    busy: Option<Busy>,
}

pub(super) struct Requests<'a> {
    id: ConnectionId,
    client: &'a Arc<Client>,
    state: &'a ListenerState,
    incoming: Incoming,
    /// The socket, for detecting a hang-up. QUIC has none, and reports the end of a connection
    /// itself.
    socket: Option<&'a TcpStream>,
    deframer: Deframer,
    /// Until the first header has arrived, unless the client has logged in.
    first_bytes: Option<FirstBytes>,
    /// What this connection may have in flight, and the least that a request takes of it.
    own: Arc<Share>,
    cost_min: usize,
    /// The memory lease for a read buffer of full size.
    buffer: Option<Lease>,
}

fn capacity(state: &ListenerState) -> usize {
    REQUEST_BYTES_MAX.min(state.limits.shares.requests / 4)
}

impl<'a> Requests<'a> {
    /// What one connection may have in flight.
    pub(super) fn share(state: &ListenerState) -> Arc<Share> {
        Share::new(capacity(state))
    }

    pub(super) fn new(
        id: ConnectionId,
        incoming: Incoming,
        client: &'a Arc<Client>,
        own: Arc<Share>,
        state: &'a ListenerState,
    ) -> Self {
        let frames = Arc::clone(&state.frames);
        let mut deframer = Deframer::new(state.message_size_max).with_recycler(frames);
        deframer.set_staging_size(SMALL_FRAME_SIZE_MAX);
        Self {
            id,
            client,
            state,
            incoming,
            socket: None,
            deframer,
            first_bytes: (!client.is_logged_in()).then(FirstBytes::default),
            own,
            cost_min: capacity(state) / REQUESTS_MAX,
            buffer: None,
        }
    }

    /// Reads until the stream ends, the client breaks a rule, or the node is gone.
    pub(super) async fn run(&mut self, socket: &'a TcpStream) {
        self.socket = Some(socket);
        while self.pass_on().await.is_some() {}
    }

    /// Whether the client has sent a request of an outdated protocol. Nothing more is read then.
    pub(super) fn is_outdated(&self) -> bool {
        self.rest_of_outdated_request() == Some(0)
    }

    fn rest_of_outdated_request(&self) -> Option<usize> {
        self.first_bytes.as_ref()?.rest_of_outdated_request()
    }

    /// Reads one frame. Returns its header if it was a request and the node has it, and `None` when
    /// nothing more can be read.
    pub(super) async fn pass_on(&mut self) -> Option<Option<RequestHeader>> {
        let size = loop {
            match (self.rest_of_outdated_request(), self.deframer.announced()) {
                (Some(0), _) => return None,
                (None, Some(size)) => break size,
                // An outdated request is read to its end too, because a close with unread bytes
                // would reset the connection, and lose the refusal.
                _ => self.fill().await?,
            }
        };
        self.first_bytes = None;
        let size_max = self
            .incoming
            .size_max()
            .min(self.state.message_size_max as usize);
        let fits = size <= size_max;
        let (message, mut ticket) = if fits {
            self.receive(size).await?
        } else {
            Box::pin(self.discard(size, size_max)).await?
        };
        match check(message) {
            Ok(request) => {
                if !self.client.is_logged_in() {
                    ticket.busy = self.client.protect();
                }
                let header = *request.header();
                let input = if fits {
                    ClientInput::Request(request)
                } else {
                    ClientInput::Oversized(request)
                };
                let event = ClientEvent::Request(self.id, input, ticket);
                self.state.events.send(event).await.then_some(Some(header))
            }
            Err(refusal) => {
                self.state.refused.record(&refusal);
                let connection = self.id;
                let label = refusal.label();
                warn!(connection, label, %refusal, "dropped a client frame");
                Some(None)
            }
        }
    }

    /// Reads past a frame above the `limit`, if it is a send after a login, and returns its header
    /// alone. A client reads no answer before it has written all.
    async fn discard(&mut self, size: usize, limit: usize) -> Option<(Message, Ticket)> {
        let connection = self.id;
        let counts = &self.state.limits.counts;
        count(&counts.request_size);
        let (header, mut left) = self.deframer.skip()?;
        let header = *RequestHeader::over(&header);
        let is_send = header.frame.command_byte() == Command::Request as u8
            && header.operation_byte() == Operation::SendMessages.as_u8();
        // This also waits for a login that is in flight.
        let ticket = self.admit(HEADER_SIZE).await?;
        if !is_send || !self.client.is_logged_in() || size > DISCARDED_MAX {
            warn!(
                connection,
                size, limit, "framing violation; closing the client connection"
            );
            return None;
        }
        warn!(
            connection,
            size,
            limit,
            "refusing a send above the size limit; send smaller batches, or raise \
             message_bus.max_message_size and any limit of the WebSocket listener"
        );
        let body = async {
            while left > 0 {
                let room = self.deframer.read_slice();
                let wanted = left.min(room.len());
                left -= self.incoming.read(&mut room[..wanted], counts).await?;
            }
            Some(())
        };
        runtime::timeout(DISCARD_LIMIT, body).await??;
        Some((Message::from_parts(header, &[]), ticket))
    }

    async fn receive(&mut self, size: usize) -> Option<(Message, Ticket)> {
        // The deframer refuses a smaller size.
        let ticket = if size >= HEADER_SIZE {
            Some(self.admit(size).await?)
        } else {
            None
        };
        let client = self.client;
        let mut receiving = None;
        loop {
            match self.deframer.next() {
                Ok(Some(message)) => return Some((message, ticket?)),
                Ok(None) => {}
                Err(reason) => {
                    let connection = self.id;
                    warn!(connection, %reason, "framing violation; closing the client connection");
                    return None;
                }
            }
            if ticket.as_ref().is_some_and(|it| it.memory.is_some()) {
                receiving.get_or_insert_with(|| client.receive(size));
            }
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> Option<()> {
        let room = self.deframer.read_slice();
        let limits = &self.state.limits;
        let received = self.incoming.read(room, &limits.counts).await?;
        let is_full = received == room.len();
        if let Some(first_bytes) = &mut self.first_bytes {
            first_bytes.record(&room[..received]);
        }
        self.deframer.advance(received);
        if is_full && self.buffer.is_none() && self.client.is_logged_in() {
            self.buffer = limits.buffers.try_take(STAGING_SIZE - SMALL_FRAME_SIZE_MAX);
            if self.buffer.is_some() {
                self.deframer.set_staging_size(STAGING_SIZE);
            }
        }
        Some(())
    }

    /// Waits until a request of `size` bytes may be read; `None` when it never may.
    async fn admit(&mut self, size: usize) -> Option<Ticket> {
        let limits = &self.state.limits;
        let ticket = |own, memory| Ticket {
            size,
            _own: own,
            memory,
            busy: None,
        };
        if !self.client.is_logged_in() {
            // One request at a time: the one in flight may be the login.
            let own = self.own.take(usize::MAX).await;
            if !self.client.is_logged_in() {
                if size > ANONYMOUS_REQUEST_MAX {
                    count(&limits.counts.anonymous_request_size);
                    let connection = self.id;
                    debug!(
                        connection,
                        size, "a large frame before a login; closing the client connection"
                    );
                    self.client.close();
                    return None;
                }
                while self.client.unwritten() > SMALL_REQUEST_MAX {
                    runtime::sleep(UNREAD_PAUSE).await;
                }
                return Some(ticket(own, None));
            }
        }
        let is_alone = self.own.used() == 0;
        let cost = size.max(self.cost_min);
        let admitted = async {
            let own = match self.own.try_take(cost) {
                Some(own) => own,
                None => {
                    count(&limits.counts.connection_requests);
                    self.own.take(cost).await
                }
            };
            let memory = if is_alone && size <= SMALL_REQUEST_MAX {
                None
            } else {
                Some(limits.admit_request(size).await)
            };
            ticket(own, memory)
        };
        // Unread sends of a client that has gone would land behind those of its next connection.
        match self.socket {
            Some(socket) => socket.unless_hung_up(admitted).await,
            None => Some(admitted.await),
        }
    }
}

fn check(message: Message) -> Result<Typed<RequestHeader>, Refusal> {
    let command = message.command();
    if command != Command::Request {
        return Err(Refusal::WrongCommand { command });
    }
    v12::decode_request(message)
}
