//! A client's connection over QUIC: a stream for each request and its reply (chapter 02 section
//! 10.6). The node sees the same events and handle as for TCP.
//!
//! A 0.11 client may open its next stream with the reply. A 0.12 client may as soon as its request
//! is read, because a waiting read must not block other requests.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use biplane_partition_plane::BodyPart;
use biplane_wire::response::{LoginReply, TransportKind};
use biplane_wire::{
    Codec as _, Command, Header as _, Message, Operation, ReplyHeader, RequestHeader,
    ResultSection, STAGING_SIZE, v12,
};
use bytes::Bytes;
use futures::future::{BoxFuture, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use quinn::{Connection, RecvStream, SendStream, VarInt};
use tracing::{debug, trace};

use super::quic_settings::Windows;
use super::replies::{self, Outlet};
use super::requests::Requests;
use super::{ClientEvent, Incoming, ListenerState, outdated};
use crate::core::{ClientFrame, ClientInput, ConnectionId, is_bind, is_cancel};
use crate::driver::limits::{Client, Lease, Registration, SMALL_REQUEST_MAX, Share};
use crate::driver::net::vectored::Slices as _;
use crate::driver::os::runtime;
use crate::driver::os::traffic::Traffic;

/// What a client is told at every end of its connection.
pub(crate) const CLOSE_CODE: VarInt = VarInt::from_u32(0x1003);
pub(crate) const CLOSE_REASON: &[u8] = b"shutdown";
/// A request without a reply for so long ends its connection.
const REPLY_LIMIT: Duration = Duration::from_secs(60);
/// Requests of a 0.12 client that may await their replies: its own limit, and a cancel.
const OPEN_MAX: usize = 257;
/// Answered streams that may await their acknowledgement without counting as open.
const UNACKNOWLEDGED_MAX: usize = 6;
/// The progress of a larger reply is sampled while it is in flight, this often.
const SAMPLED_MIN: usize = 256 << 10;
const SAMPLE_PERIOD: Duration = Duration::from_millis(500);

/// Serves a connection that has a place in the table, from its handshake to its end.
pub(crate) async fn run(
    incoming: quinn::Incoming,
    registration: Registration,
    traffic: Arc<Traffic>,
    windows: Windows,
    state: Arc<ListenerState>,
) {
    let id = state.accepted.fetch_add(1, Ordering::Relaxed) + 1;
    let client = &registration.client;
    let address = incoming.remote_address();
    let handshake = Box::pin(runtime::timeout(
        state.handshake_grace,
        incoming.into_future(),
    ));
    let connection = match client.unless_closed(handshake).await.flatten() {
        Some(Ok(connection)) => connection,
        Some(Err(reason)) => {
            debug!(connection = id, %address, %reason, "a client is not let in");
            return;
        }
        None => {
            debug!(connection = id, %address, "the handshake of a client takes too long");
            return;
        }
    };
    let (handle, outlet) = replies::queue(client, usize::MAX, &state);
    let opened = ClientEvent::Opened {
        id,
        address,
        transport: TransportKind::Quic,
        handle,
        first: Vec::new(),
    };
    if state.events.send(opened).await {
        let link = Link {
            id,
            connection: &connection,
            client,
            traffic: &traffic,
            outlet: &outlet,
            state: &state,
        };
        let serving = Box::pin(Streams::new(link, windows).serve());
        let closed = pin!(connection.closed());
        client.unless_closed(select(serving, closed)).await;
    }
    client.close();
    connection.close(CLOSE_CODE, CLOSE_REASON);
    trace!(connection = id, %address, "client connection ended");
    let closed = ClientEvent::Input(id, ClientInput::Closed);
    state.events.send(closed).await;
}

/// What does not change while a connection lives.
#[derive(Clone, Copy)]
struct Link<'a> {
    id: ConnectionId,
    connection: &'a Connection,
    client: &'a Arc<Client>,
    traffic: &'a Arc<Traffic>,
    outlet: &'a Outlet,
    state: &'a ListenerState,
}

/// A request that awaits its reply.
struct Open {
    request: RequestHeader,
    send: SendStream,
    since: Instant,
}

#[expect(clippy::large_enum_variant, reason = "it is matched at once")]
enum Event {
    Accepted(SendStream, RecvStream),
    /// `None` for a stream that holds no request.
    Read(SendStream, Option<RequestHeader>),
    /// The stream holds a request of an outdated protocol, and its refusal.
    Outdated(SendStream),
    Frame(ClientFrame),
    Delivered,
    Alarm,
}

struct Streams<'a> {
    link: Link<'a>,
    windows: Windows,
    /// The memory lease for [`Windows::leased`].
    lease: Option<Lease>,
    /// What the requests of all streams may have in flight.
    share: Arc<Share>,
    /// The client speaks 0.12.
    is_multiplexed: bool,
    reading: FuturesUnordered<BoxFuture<'a, Event>>,
    /// Oldest first.
    open: VecDeque<Open>,
    /// Replies that are not acknowledged. They count as unwritten, since quinn holds them.
    in_flight: FuturesUnordered<BoxFuture<'a, ()>>,
    /// An eviction that came while no stream was open.
    eviction: Option<Message>,
    /// The timer for [`REPLY_LIMIT`]. It is reused across requests, because every new timer wakes
    /// the reactor.
    alarm: BoxFuture<'static, ()>,
}

impl<'a> Streams<'a> {
    fn new(link: Link<'a>, windows: Windows) -> Self {
        Self {
            link,
            windows,
            lease: None,
            share: Requests::share(link.state),
            is_multiplexed: false,
            reading: FuturesUnordered::new(),
            open: VecDeque::new(),
            in_flight: FuturesUnordered::new(),
            eviction: None,
            alarm: runtime::sleep(REPLY_LIMIT).boxed(),
        }
    }

    /// Returns when the node or the client has ended the connection, or a reply is overdue.
    async fn serve(mut self) {
        while self.step().await.is_some() {}
        let delivered = async { while self.in_flight.next().await.is_some() {} };
        runtime::timeout(self.link.state.close_grace, delivered).await;
    }

    async fn step(&mut self) -> Option<()> {
        match self.next_event().await? {
            Event::Accepted(send, stream) => self.read(send, stream),
            Event::Read(send, request) => {
                request.iter().for_each(|it| self.widen(it));
                match request.filter(|it| !(self.is_multiplexed && is_cancel(it))) {
                    Some(request) => self.open.push_back(Open {
                        request,
                        send,
                        since: Instant::now(),
                    }),
                    None => self.finish(send, None),
                }
                if self.is_multiplexed || self.open.is_empty() {
                    self.grant().await;
                }
            }
            Event::Outdated(send) => {
                let link = self.link;
                link.state.outdated.report(link.connection.remote_address());
                self.finish(send, None);
                return None;
            }
            Event::Frame(frame) => {
                self.answer(frame).await;
                self.grant().await;
            }
            Event::Delivered if self.is_multiplexed => self.grant().await,
            Event::Delivered => {}
            Event::Alarm => {
                let waited = self.open.front().map(|it| it.since.elapsed());
                let left = REPLY_LIMIT.checked_sub(waited.unwrap_or_default())?;
                self.alarm = runtime::sleep(left).boxed();
            }
        }
        Some(())
    }

    async fn next_event(&mut self) -> Option<Event> {
        let link = self.link;
        let mut frame = pin!(link.outlet.next());
        let mut stream = pin!(link.connection.accept_bi());
        let accepts = self.is_multiplexed || (self.reading.is_empty() && self.open.is_empty());
        poll_fn(|context| {
            if let Poll::Ready(Some(read)) = self.reading.poll_next_unpin(context) {
                Poll::Ready(Some(read))
            } else if let Poll::Ready(frame) = frame.as_mut().poll(context) {
                Poll::Ready(frame.map(Event::Frame))
            } else if accepts && let Poll::Ready(stream) = stream.as_mut().poll(context) {
                Poll::Ready(
                    stream
                        .ok()
                        .map(|(send, stream)| Event::Accepted(send, stream)),
                )
            } else if self.in_flight.poll_next_unpin(context) == Poll::Ready(Some(())) {
                Poll::Ready(Some(Event::Delivered))
            } else {
                self.alarm.poll_unpin(context).map(|()| Some(Event::Alarm))
            }
        })
        .await
    }

    fn read(&mut self, mut send: SendStream, stream: RecvStream) {
        let link = self.link;
        let source = Incoming::Stream(Source {
            stream,
            connection: link.connection.clone(),
            traffic: Arc::clone(link.traffic),
            window: match self.lease {
                Some(_) => self.windows.leased,
                None => self.windows.first,
            },
            window_max: self.windows.max,
            lent: 0,
        });
        let share = Arc::clone(&self.share);
        let mut requests = Requests::new(link.id, source, link.client, share, link.state);
        let read = async move {
            let request = requests.pass_on().await.flatten();
            if requests.is_outdated() {
                let _ = send.write_all(&outdated::REFUSAL).await;
                return Event::Outdated(send);
            }
            Event::Read(send, request)
        };
        self.reading.push(read.boxed());
    }

    /// Puts a reply on the stream of its request, and an eviction on all.
    async fn answer(&mut self, frame: ClientFrame) {
        let size = frame.size();
        let number = match &frame {
            ClientFrame::Message(eviction) if eviction.command() != Command::Reply => {
                self.eviction = self.open.is_empty().then(|| eviction.clone());
                for open in std::mem::take(&mut self.open) {
                    self.evict(open.send, eviction.clone());
                }
                return self.link.release(size).await;
            }
            ClientFrame::Message(message) => message.header::<ReplyHeader>().request(),
            ClientFrame::Parts { header, .. } => ReplyHeader::over(header).request(),
        };
        let at = self
            .open
            .iter()
            .position(|it| it.request.request() == number);
        // An eviction may have taken its stream.
        let Some(Open { request, send, .. }) = at.and_then(|at| self.open.remove(at)) else {
            return self.link.release(size).await;
        };
        self.is_multiplexed |= confirms_v12(&request, &frame);
        self.widen(&request);
        // Without a session the request had no effect. A login has begun a new one.
        match self.eviction.take() {
            Some(eviction) if request.operation() != Operation::Register => {
                self.evict(send, eviction);
                self.link.release(size).await;
            }
            _ => self.finish(send, Some(frame)),
        }
    }

    fn evict(&mut self, send: SendStream, eviction: Message) {
        self.link.client.record_queued(eviction.size());
        self.finish(send, Some(ClientFrame::Message(eviction)));
    }

    /// Leases the larger window for a client that has logged in and has use for it.
    fn widen(&mut self, request: &RequestHeader) {
        let link = self.link;
        let windows = self.windows;
        let has_use = windows.streams > 1 || request.frame.size() as usize > SMALL_REQUEST_MAX;
        // A stream that is being read would set the window back.
        if self.lease.is_none() && self.reading.is_empty() && has_use && link.client.is_logged_in()
        {
            self.windows = windows.at(link.connection.min_rtt());
            let buffers = &link.state.limits.buffers;
            let windows = self.windows;
            self.lease = buffers.try_take(windows.leased - windows.first);
            if self.lease.is_some() {
                link.connection.set_receive_window(number(windows.leased));
            }
        }
    }

    /// Writes `reply`, and finishes its stream.
    fn finish(&mut self, mut send: SendStream, reply: Option<ClientFrame>) {
        let link = self.link;
        let size = reply.as_ref().map_or(0, ClientFrame::size);
        self.in_flight.push(Box::pin(async move {
            if let Some(reply) = reply {
                // A client that does not want the reply keeps its connection.
                link.write(&mut send, reply).await;
            }
            let _ = send.finish();
            link.deliver(send, size).await;
        }));
    }

    /// Lets the client open a stream in place of each that no longer counts.
    async fn grant(&mut self) {
        // Starts new replies, and takes out those that are acknowledged by now.
        while futures::poll!(self.in_flight.next()) == Poll::Ready(Some(())) {}
        // quinn frees a stream when its reply is acknowledged, which a client delays by up to 25
        // ms. So the next stream is granted before; the lower limit takes nothing back.
        let streams = self.lease.as_ref().map_or(1, |_| self.windows.streams);
        let uncounted = if self.is_multiplexed {
            (self.open.len() + self.in_flight.len()).min(OPEN_MAX)
        } else {
            self.in_flight.len().min(UNACKNOWLEDGED_MAX)
        };
        for limit in [streams + uncounted, streams] {
            self.link
                .connection
                .set_max_concurrent_bi_streams(number(limit));
        }
    }
}

/// Lends a part of a reply to `Bytes`, so that the stream sends it without a copy.
struct Part(BodyPart);

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl Link<'_> {
    /// quinn shares the batches of a poll instead of copying them.
    async fn write(self, send: &mut SendStream, frame: ClientFrame) -> Option<()> {
        let mut chunks = match frame {
            ClientFrame::Parts { header, body } => {
                let parts = body.into_iter().map(|part| Bytes::from_owner(Part(part)));
                let header = Bytes::copy_from_slice(header.as_slice());
                std::iter::once(header).chain(parts).collect()
            }
            small @ ClientFrame::Message(_) => {
                let mut slices = Vec::new();
                small.append(&mut slices);
                let slices: Vec<&[u8]> = slices.iter().map(|slice| &**slice).collect();
                vec![Bytes::from(slices.concat())]
            }
        };
        chunks.retain(|chunk| !chunk.is_empty());
        let mut rest = chunks.as_mut_slice();
        while !rest.is_empty() {
            let written = send.write_chunks(rest).await.ok()?;
            self.record_progress(written.bytes as u64);
            rest = &mut rest[written.chunks..];
        }
        Some(())
    }

    /// Waits until the client has the `size` bytes of a finished stream, or has refused them.
    async fn deliver(self, send: SendStream, size: usize) {
        if size < SAMPLED_MIN {
            let _ = send.stopped().await;
        } else {
            // Else a slow link would look like a client that has stalled.
            let sent = || self.connection.stats().udp_tx.bytes;
            let mut stopped = pin!(send.stopped());
            let mut before = sent();
            while runtime::timeout(SAMPLE_PERIOD, &mut stopped)
                .await
                .is_none()
            {
                let now = sent();
                self.record_progress(now - before);
                before = now;
            }
        }
        self.release(size).await;
    }

    fn record_progress(self, bytes: u64) {
        self.traffic.written.fetch_add(bytes, Ordering::Relaxed);
    }

    async fn release(self, size: usize) {
        self.outlet.written(self.id, size, self.state).await;
    }
}

/// Whether `reply` confirms a login or bind of protocol 0.12.
fn confirms_v12(request: &RequestHeader, reply: &ClientFrame) -> bool {
    let ClientFrame::Message(reply) = reply else {
        return false;
    };
    let payload = match (request.operation(), ResultSection::decode(reply.body())) {
        (Operation::Register, Ok(ResultSection::Success(payload))) => payload,
        _ if is_bind(request) => reply.body(),
        _ => return false,
    };
    LoginReply::decode(payload).is_ok_and(|it| it.protocol_version == v12::VERSION.0)
}

fn number(count: usize) -> VarInt {
    VarInt::try_from(count).unwrap_or(VarInt::MAX)
}

/// The receiving half of a stream.
pub(super) struct Source {
    stream: RecvStream,
    connection: Connection,
    traffic: Arc<Traffic>,
    /// The window of the connection between requests, and its bound.
    window: usize,
    window_max: usize,
    /// Bytes that the client may still send beyond `window`.
    lent: usize,
}

impl Source {
    /// Reads some bytes; `None` at the end of the stream.
    pub(super) async fn read(&mut self, out: &mut [u8]) -> Option<usize> {
        // A buffer larger than a read buffer is the memory of an admitted request: the client may
        // fill it without waiting. quinn takes a window back by withholding credit for reads.
        let wanted = out.len().min(self.window_max - self.window);
        if out.len() > self.window.max(STAGING_SIZE) && wanted > self.lent {
            for window in [self.window + wanted - self.lent, self.window] {
                self.connection.set_receive_window(number(window));
            }
            self.lent = wanted;
        }
        let count = self.stream.read(out).await.ok()??;
        self.lent = self.lent.saturating_sub(count);
        self.traffic.read.fetch_add(count as u64, Ordering::Relaxed);
        Some(count)
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        // The request was cut short, and its client would keep a window that no memory lease
        // covers.
        if self.lent > 0 {
            self.connection.close(CLOSE_CODE, CLOSE_REASON);
        }
        // Reading the end spares the client a request to stop sending.
        let _ = self.stream.read(&mut [0]).now_or_never();
    }
}
