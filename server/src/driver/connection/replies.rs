//! The writing half of a client's connection, and the node's handle on it.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use biplane_partition_plane::BodyPart;

use super::requests::Ticket;
use super::{ClientEvent, ListenerState, Listening, Outgoing};
use crate::core::{ClientFrame, ClientInput, ConnectionId};
use crate::driver::limits::Client;
use crate::driver::net::vectored::Slices;
use crate::driver::os::runtime::{self, Receiver, Sender, bounded};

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
    outbox: Sender<ClientFrame>,
    /// `None` without a socket.
    backlog: Option<Arc<Backlog>>,
    /// Of the requests in flight.
    tickets: VecDeque<Ticket>,
}

/// The replies that wait to be written.
#[derive(Debug)]
struct Backlog {
    client: Arc<Client>,
    bytes_max: usize,
    /// The node wants to know when there is room again.
    wanted: AtomicBool,
}

/// The connection's end of the queue of replies.
pub(super) struct Outlet {
    replies: Receiver<ClientFrame>,
    backlog: Arc<Backlog>,
}

impl Backlog {
    fn is_full(&self) -> bool {
        self.client.unwritten() >= self.bytes_max
    }

    /// Counts what was written; true when the node is to be told.
    fn written(&self, bytes: usize) -> bool {
        self.client.note_written(bytes);
        !self.is_full() && self.wanted.swap(false, Ordering::SeqCst)
    }
}

impl Outlet {
    /// The next reply; `None` once the queue is closed and empty.
    pub(super) async fn next(&self) -> Option<ClientFrame> {
        self.replies.recv().await.ok()
    }

    /// Counts what was written, and tells the node if it waits for room.
    pub(super) async fn written(&self, id: ConnectionId, bytes: usize, state: &ListenerState) {
        if self.backlog.written(bytes) {
            let resume = ClientEvent::Input(id, ClientInput::Resume);
            state.events.send(resume).await;
        }
    }
}

/// Both ends of a connection's queue of replies. Its transport may ask for a smaller backlog.
pub(super) fn queue(
    client: &Arc<Client>,
    transport_max: usize,
    state: &ListenerState,
) -> (Handle, Outlet) {
    let (outbox, replies) = bounded(state.outbox_capacity);
    let bytes_max = BACKLOG_MAX.min(state.limits.shares.replies / 16);
    let backlog = Arc::new(Backlog {
        client: Arc::clone(client),
        bytes_max: bytes_max.min(transport_max),
        wanted: AtomicBool::new(false),
    });
    let handle = Handle {
        backlog: Some(Arc::clone(&backlog)),
        ..Handle::without_socket(outbox)
    };
    (handle, Outlet { replies, backlog })
}

impl Handle {
    pub(super) fn without_socket(outbox: Sender<ClientFrame>) -> Self {
        Self {
            outbox,
            backlog: None,
            tickets: VecDeque::new(),
        }
    }

    /// `None` without a socket.
    pub(crate) fn client(&self) -> Option<&Arc<Client>> {
        self.backlog.as_ref().map(|backlog| &backlog.client)
    }

    /// Queues a reply. False when the connection is gone or its queue is full; the client then runs
    /// into its own timeout.
    pub(crate) fn send(&self, mut frame: ClientFrame) -> bool {
        let Some(client) = self.client() else {
            return self.outbox.try_send(frame).is_ok();
        };
        // Only the node sends, so what has room now is queued below.
        if self.outbox.is_full() {
            return false;
        }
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
        client.note_queued(size);
        self.outbox.try_send(frame).is_ok()
    }

    /// True while too much waits to be written. [`ClientInput::Resume`] follows in that case.
    pub(crate) fn is_clogged(&self) -> bool {
        let Some(backlog) = self.backlog.as_ref().filter(|backlog| backlog.is_full()) else {
            return false;
        };
        backlog.wanted.store(true, Ordering::SeqCst);
        // The writer may have made room in between, before the node asked for it.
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
        self.outbox.close();
    }
}

/// Writes until the queue is closed and empty or the socket fails, then ends the connection.
pub(super) async fn write(
    id: ConnectionId,
    mut writer: Outgoing,
    outlet: Outlet,
    listening: Listening,
    state: Arc<ListenerState>,
) {
    let mut batch: Vec<ClientFrame> = Vec::new();
    while let Some(first) = outlet.next().await {
        batch.push(first);
        let more = std::iter::from_fn(|| outlet.replies.try_recv().ok());
        batch.extend(more.take(BATCH_MAX - 1));
        if writer.write_batch(&batch).await.is_err() {
            break;
        }
        let written = batch.drain(..).map(|frame| frame.size()).sum();
        outlet.written(id, written, &state).await;
    }
    listening.end_if_closing(&state).await;
    let _ = runtime::timeout(state.close_grace, writer.close()).await;
    outlet.backlog.client.close();
}
