//! The writing half of a client's connection, and the node's handle on it.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use biplane_partition_plane::BodyPart;
use futures::channel::oneshot;
use parking_lot::Mutex;

use super::requests::Ticket;
use super::{ClientEvent, ListenerState, Listening, Outgoing};
use crate::core::{ClientFrame, ClientInput, ConnectionId, EARLY_SENDS_MAX};
use crate::driver::limits::{Client, Limits, ReplyMemory};
use crate::driver::net::vectored::Slices;
use crate::driver::os::mailbox::Bell;
use crate::driver::os::runtime::{self, Sender};

/// Bytes of replies that may wait to be written before the connection's next request is served,
/// unless a sixteenth of the budget for replies is less.
const BACKLOG_MAX: usize = 8 << 20;
/// Replies per vectored write.
const BATCH_MAX: usize = 64;
/// A smaller reply is copied rather than left to keep a whole disk read or batch in memory.
const COPIED_MAX: usize = 256 << 10;

impl Slices for ClientFrame {
    fn append<'a>(&'a self, out: &mut Vec<IoSlice<'a>>) {
        match self {
            Self::Message(message) => message.append(out),
            Self::Parts { header, body } => {
                out.push(IoSlice::new(header.as_slice()));
                let parts = body.iter().map(|part| part.as_bytes());
                out.extend(parts.filter(|bytes| !bytes.is_empty()).map(IoSlice::new));
            }
        }
    }
}

/// The node's end of a connection.
#[derive(Debug)]
pub(crate) struct Handle {
    outbox: Outbox,
    /// The tickets of the requests in flight.
    tickets: VecDeque<Ticket>,
}

#[derive(Debug)]
enum Outbox {
    Socket(Arc<Backlog>),
    Http(Sender<HttpReply>, Arc<Limits>),
}

/// A reply on its way to an HTTP handler.
#[derive(Debug)]
pub(crate) struct HttpReply {
    pub(crate) frame: ClientFrame,
    pub(crate) reply_memory: Option<ReplyMemory>,
}

/// The replies that wait to be written.
#[derive(Debug)]
struct Backlog {
    client: Arc<Client>,
    frames_max: usize,
    bytes_max: usize,
    queue: Mutex<Queue>,
    /// Wakes the writer.
    bell: Bell,
    /// Whether the node wants to be notified when the queue has capacity again.
    wanted: AtomicBool,
}

#[derive(Debug, Default)]
struct Queue {
    frames: VecDeque<ClientFrame>,
    /// Either end has gone.
    is_closed: bool,
}

/// The connection's end of the queue of replies.
pub(super) struct Outlet {
    backlog: Arc<Backlog>,
}

impl Backlog {
    fn push(&self, mut frame: ClientFrame) -> bool {
        let size = frame.size();
        let is_slice =
            |part: &BodyPart| matches!(part, BodyPart::Read(_) | BodyPart::BodyRange(..));
        if let ClientFrame::Parts { body, .. } = &mut frame
            && size < COPIED_MAX
            && body.iter().any(is_slice)
        {
            let slices: Vec<&[u8]> = body.iter().map(BodyPart::as_bytes).collect();
            *body = vec![BodyPart::Bytes(slices.concat().into())];
        }
        let mut queue = self.queue.lock();
        if queue.is_closed || queue.frames.len() >= self.frames_max {
            return false;
        }
        self.client.record_queued(size);
        queue.frames.push_back(frame);
        drop(queue);
        self.bell.ring();
        true
    }

    fn close(&self) {
        self.queue.lock().is_closed = true;
        self.bell.ring();
    }

    fn is_full(&self) -> bool {
        self.client.unwritten() >= self.bytes_max
    }

    /// Counts what was written; returns whether the node must be notified.
    fn written(&self, bytes: usize) -> bool {
        self.client.record_written(bytes);
        !self.is_full() && self.wanted.swap(false, Ordering::SeqCst)
    }
}

impl Outlet {
    /// The next reply; `None` once the queue is closed and empty.
    pub(super) async fn next(&self) -> Option<ClientFrame> {
        self.take(VecDeque::pop_front).await?
    }

    /// Waits for a reply and then takes from the queue; `None` once that is closed and empty.
    async fn take<T>(&self, take: impl FnOnce(&mut VecDeque<ClientFrame>) -> T) -> Option<T> {
        loop {
            match &mut *self.backlog.queue.lock() {
                Queue { frames, .. } if !frames.is_empty() => return Some(take(frames)),
                Queue { is_closed, .. } if *is_closed => return None,
                Queue { .. } => {}
            }
            self.backlog.bell.wait().await;
        }
    }

    /// Moves the replies of one write into `batch`; false once the queue is closed and empty.
    async fn fill(&self, batch: &mut Vec<ClientFrame>) -> bool {
        let taken = self.take(|frames| {
            while batch.len() < BATCH_MAX
                && let Some(frame) = frames.pop_front()
            {
                batch.push(frame);
            }
        });
        taken.await.is_some()
    }

    /// Counts what was written, and notifies the node if it waits for capacity.
    pub(super) async fn written(&self, id: ConnectionId, bytes: usize, state: &ListenerState) {
        if self.backlog.written(bytes) {
            let resume = ClientEvent::Input(id, ClientInput::Resume);
            state.events.send(resume).await;
        }
    }
}

impl Drop for Outlet {
    fn drop(&mut self) {
        self.backlog.close();
    }
}

/// Both ends of a connection's queue of replies. Its transport may ask for a smaller backlog.
pub(super) fn queue(
    client: &Arc<Client>,
    transport_max: usize,
    state: &ListenerState,
) -> (Handle, Outlet) {
    let bytes_max = BACKLOG_MAX.min(state.limits.shares.replies / 16);
    let backlog = Arc::new(Backlog {
        client: Arc::clone(client),
        // Early sends are in flight beside those that the connection's limit counts.
        frames_max: state.outbox_capacity.saturating_add(EARLY_SENDS_MAX),
        bytes_max: bytes_max.min(transport_max),
        queue: Mutex::default(),
        bell: Bell::default(),
        wanted: AtomicBool::new(false),
    });
    let handle = Handle::new(Outbox::Socket(Arc::clone(&backlog)));
    (handle, Outlet { backlog })
}

impl Handle {
    fn new(outbox: Outbox) -> Self {
        let tickets = VecDeque::new();
        Self { outbox, tickets }
    }

    pub(super) fn without_socket(outbox: Sender<HttpReply>, limits: &Arc<Limits>) -> Self {
        Self::new(Outbox::Http(outbox, Arc::clone(limits)))
    }

    fn backlog(&self) -> Option<&Backlog> {
        match &self.outbox {
            Outbox::Socket(backlog) => Some(backlog),
            Outbox::Http(..) => None,
        }
    }

    /// `None` without a socket.
    pub(crate) fn client(&self) -> Option<&Arc<Client>> {
        self.backlog().map(|backlog| &backlog.client)
    }

    /// Queues a reply. False when the connection is gone or its queue is full; the client then runs
    /// into its own timeout.
    pub(crate) fn send(&self, frame: ClientFrame) -> bool {
        match &self.outbox {
            Outbox::Socket(backlog) => backlog.push(frame),
            Outbox::Http(sender, limits) => {
                let reply_memory = limits.account_reply(frame.size());
                sender
                    .try_send(HttpReply {
                        frame,
                        reply_memory,
                    })
                    .is_ok()
            }
        }
    }

    /// True while too much waits to be written. [`ClientInput::Resume`] follows in that case.
    pub(crate) fn must_pause(&self) -> bool {
        let Some(backlog) = self.backlog().filter(|backlog| backlog.is_full()) else {
            return false;
        };
        backlog.wanted.store(true, Ordering::SeqCst);
        // The writer may have freed capacity in between, before the node asked for it.
        backlog.is_full() || !backlog.wanted.swap(false, Ordering::SeqCst)
    }

    /// Keeps what a request holds until [`Handle::release`].
    pub(crate) fn keep(&mut self, ticket: Ticket) {
        self.tickets.push_back(ticket);
    }

    /// Gives back what a request of `size` bytes took.
    pub(crate) fn release(&mut self, size: usize) {
        if let Some(at) = self.tickets.iter().position(|ticket| ticket.size == size) {
            self.tickets.remove(at);
        }
    }

    /// Ends the connection once what is queued has been written.
    pub(crate) fn close(&self) {
        match &self.outbox {
            Outbox::Socket(backlog) => backlog.close(),
            Outbox::Http(sender, _) => _ = sender.close(),
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if let Some(backlog) = self.backlog() {
            backlog.close();
        }
    }
}

/// Writes until the queue is closed and empty or the socket fails, then ends the connection. A
/// `refusal` for an outdated client is written last.
pub(super) async fn write(
    id: ConnectionId,
    mut writer: Outgoing,
    outlet: Outlet,
    mut refusal: oneshot::Receiver<[u8; 8]>,
    listening: Listening,
    state: Arc<ListenerState>,
) {
    let mut batch: Vec<ClientFrame> = Vec::new();
    while outlet.fill(&mut batch).await {
        if writer.write_batch(&batch).await.is_err() {
            break;
        }
        let written = batch.iter().map(ClientFrame::size).sum();
        batch.clear();
        outlet.written(id, written, &state).await;
    }
    if let Ok(Some(bytes)) = refusal.try_recv() {
        // Boxed, so that it adds no memory to every connection.
        Box::pin(runtime::timeout(
            state.close_grace,
            writer.write_bytes(&bytes),
        ))
        .await;
    }
    listening.end_if_closing(&state).await;
    let _ = runtime::timeout(state.close_grace, writer.close()).await;
    outlet.backlog.client.close();
}
