//! A client's connection over QUIC: a stream for each request and its reply, one after the other
//! (chapter 02 section 10.6). The node sees the same events and handle as for TCP.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use biplane_partition_plane::BodyPart;
use biplane_wire::response::TransportKind;
use biplane_wire::{Command, Header as _, Operation, ReplyHeader, RequestHeader, STAGING_SIZE};
use bytes::Bytes;
use futures::future::{BoxFuture, Either, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use quinn::{Connection, RecvStream, SendStream, VarInt};
use tracing::{debug, trace};

use super::quic_settings::Windows;
use super::replies::{self, Outlet};
use super::requests::Requests;
use super::{ClientEvent, Incoming, ListenerState};
use crate::core::{ClientFrame, ClientInput, ConnectionId};
use crate::driver::limits::{Client, Lease, Registration, SMALL_REQUEST_MAX};
use crate::driver::net::vectored::Slices as _;
use crate::driver::os::runtime;
use crate::driver::os::traffic::Traffic;

/// What a client is told at every end of its connection.
pub(crate) const CLOSE_CODE: VarInt = VarInt::from_u32(0x1003);
pub(crate) const CLOSE_REASON: &[u8] = b"shutdown";
/// A request without a reply for so long ends its connection.
const REPLY_LIMIT: Duration = Duration::from_secs(60);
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
    let (client, address) = (&registration.client, incoming.remote_address());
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
        first: None,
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

/// Replies that are written and not acknowledged. They count as unwritten, since quinn holds them.
type InFlight<'a> = FuturesUnordered<BoxFuture<'a, ()>>;

struct Streams<'a> {
    link: Link<'a>,
    windows: Windows,
    /// Pays for [`Windows::leased`].
    lease: Option<Lease>,
    in_flight: InFlight<'a>,
    /// An eviction that came while no stream was open.
    eviction: Option<ClientFrame>,
    /// For [`REPLY_LIMIT`]. It outlives requests: every new timer wakes the reactor.
    alarm: BoxFuture<'static, ()>,
}

impl<'a> Streams<'a> {
    fn new(link: Link<'a>, windows: Windows) -> Self {
        Self {
            link,
            windows,
            lease: None,
            in_flight: InFlight::new(),
            eviction: None,
            alarm: runtime::sleep(REPLY_LIMIT).boxed(),
        }
    }

    /// Returns when the node or the client has ended the connection, or a reply is overdue.
    async fn serve(mut self) {
        while self.exchange().await.is_some() {}
        let delivered = async { while self.in_flight.next().await.is_some() {} };
        runtime::timeout(self.link.state.close_grace, delivered).await;
    }

    /// Serves the next stream. One that holds no request is finished without a reply.
    async fn exchange(&mut self) -> Option<()> {
        let link = self.link;
        let (send, stream) = self.next_stream().await?;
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
        let mut requests = Requests::new(link.id, source, link.client, link.state);
        let request = meanwhile(&mut self.in_flight, requests.pass_on()).await;
        let reply = match request.flatten() {
            Some(request) => {
                let reply = self.reply_to(&request).await?;
                self.widen(&request);
                Some(reply)
            }
            None => None,
        };
        drop(requests);
        self.finish(send, reply).await;
        Some(())
    }

    async fn next_stream(&mut self) -> Option<(SendStream, RecvStream)> {
        let link = self.link;
        loop {
            let (frame, stream) = (pin!(link.outlet.next()), pin!(link.connection.accept_bi()));
            let frame = match meanwhile(&mut self.in_flight, select(frame, stream)).await {
                Either::Left((frame, _)) => frame?,
                Either::Right((stream, _)) => return stream.ok(),
            };
            link.release(frame.size()).await;
            if as_reply(&frame).is_none() {
                self.eviction = Some(frame);
            }
        }
    }

    /// The frame that answers `request`; its bytes count as unwritten.
    async fn reply_to(&mut self, request: &RequestHeader) -> Option<ClientFrame> {
        let (link, since) = (self.link, Instant::now());
        let answer = loop {
            let next = pin!(link.outlet.next());
            let frame = match meanwhile(&mut self.in_flight, select(next, &mut self.alarm)).await {
                Either::Left((frame, _)) => Some(frame?),
                Either::Right(_) => None,
            };
            match frame {
                Some(frame) if is_stale(&frame, request) => link.release(frame.size()).await,
                Some(frame) => break frame,
                None => {
                    let left = REPLY_LIMIT.checked_sub(since.elapsed())?;
                    self.alarm = runtime::sleep(left).boxed();
                }
            }
        };
        // Without a session the request had no effect. A login has begun a new one.
        match self.eviction.take() {
            Some(eviction) if request.operation() != Operation::Register => {
                link.release(answer.size()).await;
                link.client.note_queued(eviction.size());
                Some(eviction)
            }
            _ => Some(answer),
        }
    }

    /// Leases the larger window for a client that has logged in and has use for it.
    fn widen(&mut self, request: &RequestHeader) {
        let (link, windows) = (self.link, self.windows);
        let has_use = windows.streams > 1 || request.frame.size() as usize > SMALL_REQUEST_MAX;
        if self.lease.is_none() && has_use && link.client.is_logged_in() {
            self.windows = windows.at(link.connection.min_rtt());
            let (buffers, windows) = (&link.state.limits.buffers, self.windows);
            self.lease = buffers.try_take(windows.leased - windows.first);
            if self.lease.is_some() {
                link.connection.set_receive_window(number(windows.leased));
            }
        }
    }

    /// Writes `reply`, finishes its stream, and lets the client open the next.
    async fn finish(&mut self, mut send: SendStream, reply: Option<ClientFrame>) {
        let (link, size) = (self.link, reply.as_ref().map_or(0, ClientFrame::size));
        if let Some(reply) = reply {
            // A client that does not want the reply keeps its connection.
            meanwhile(&mut self.in_flight, link.write(&mut send, reply)).await;
        }
        let _ = send.finish();
        self.in_flight.push(link.deliver(send, size).boxed());
        // Takes out those that are acknowledged by now.
        meanwhile(&mut self.in_flight, async {}).await;
        // quinn frees a stream when its reply is acknowledged, which a client delays by up to 25
        // ms. So the next stream is granted with the reply; the lower limit takes nothing back.
        let streams = self.lease.as_ref().map_or(1, |_| self.windows.streams);
        let answered = self.in_flight.len().min(UNACKNOWLEDGED_MAX);
        for limit in [streams + answered, streams] {
            link.connection.set_max_concurrent_bi_streams(number(limit));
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
            self.note_progress(written.bytes as u64);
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
            let (mut stopped, mut before) = (pin!(send.stopped()), sent());
            while runtime::timeout(SAMPLE_PERIOD, &mut stopped)
                .await
                .is_none()
            {
                let now = sent();
                self.note_progress(now - before);
                before = now;
            }
        }
        self.release(size).await;
    }

    fn note_progress(self, bytes: u64) {
        self.traffic.written.fetch_add(bytes, Ordering::Relaxed);
    }

    async fn release(self, size: usize) {
        self.outlet.written(self.id, size, self.state).await;
    }
}

/// Awaits `future`, and the replies in flight beside it.
async fn meanwhile<F: Future>(in_flight: &mut InFlight<'_>, future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|context| {
        while in_flight.poll_next_unpin(context) == std::task::Poll::Ready(Some(())) {}
        future.as_mut().poll(context)
    })
    .await
}

/// `None` for an eviction.
fn as_reply(frame: &ClientFrame) -> Option<&ReplyHeader> {
    match frame {
        ClientFrame::Message(message) if message.command() != Command::Reply => None,
        ClientFrame::Message(message) => Some(message.header()),
        ClientFrame::Parts { header, .. } => Some(ReplyHeader::over(header)),
    }
}

/// True for the late reply to a request whose stream an eviction took.
fn is_stale(frame: &ClientFrame, request: &RequestHeader) -> bool {
    as_reply(frame).is_some_and(|reply| reply.request() != request.request())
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
        // More room than a read buffer has is the memory of an admitted request: the client may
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
        // The request was cut short, and its client would keep a window that nothing pays for.
        if self.lent > 0 {
            self.connection.close(CLOSE_CODE, CLOSE_REASON);
        }
        // Reading the end spares the client a request to stop sending.
        let _ = self.stream.read(&mut [0]).now_or_never();
    }
}
