//! The state of each client connection, and the scheduling of its requests.
//!
//! A connection is served in order: one request up to its reply, then the next. Partition writes
//! (spec chapter 07 section 3.3) and reads that wait for messages are the exceptions, after which
//! the connection continues at once. Pings skip the queue. A connection pauses while its client
//! does not read its replies. `Output::Release` frees the memory that the driver has counted for a
//! request.
//!
//! To *dispatch* a request is to pass it to its handler. A connection's *turn* lasts from then
//! until it may serve its next request.

mod invariants;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use biplane_metadata_plane::TokenMark;
use biplane_wire::response::TransportKind;
use biplane_wire::{ClientCode, ClientId, Op, Operation, RequestHeader, RequestNumber, Typed, v12};

use super::assignment_history::Connected;
use super::attempts::{Attempts, WriteOutcome};
use super::claims::Claims;
use super::early_sends::EarlySends;
pub(super) use super::request::{Protocol, Request, RequestInfo};
use super::send_order::{SendOrder, content_hash};
use super::token_uses::TokenUses;
use super::v12_logins::V12Logins;
use crate::io::{Account, Bearer, ClientFrame, ConnectionId, Output};

/// The most requests queued after the one being served. Further ones get `TransientNotAccepted`.
const QUEUE_MAX: usize = 1024;
/// Bytes of replies after which the driver must confirm that the client reads them.
const PAUSE_BYTES: usize = 1 << 20;
/// The most connections of one 0.12 session to one node. A further one closes the oldest.
pub(super) const SESSION_CONNECTIONS_MAX: usize = 8;
/// The most refused writes that a 0.12 connection remembers.
const REFUSALS_MAX: usize = 256;

/// The user and the session that a login gave a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Bound {
    pub(super) user: Account,
    pub(super) client: ClientId,
    /// The op of the `Register`, or 0 for a single read, which needs no replicated session.
    pub(super) epoch: u64,
}

impl Bound {
    pub(super) fn new(user: Account, client: ClientId, epoch: u64) -> Self {
        Self {
            user,
            client,
            epoch,
        }
    }
}

/// One connection.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) address: SocketAddr,
    pub(super) transport: TransportKind,
    pub(super) bound: Option<Bound>,
    /// The access token of its login, except in protocol 0.12.
    pub(super) token: Option<TokenMark>,
    /// Over HTTP, the user's access generation when the listener checked the credential.
    pub(super) access_generation: Option<u64>,
    /// See [`Bearer::issuer_expiry`].
    pub(super) issuer_expiry: Option<u64>,
    /// Reads wait until the node has applied this metadata op.
    pub(super) watermark: Op,
    /// The session of another connection that this one acts for, after a consumer has asked for
    /// that with `AttachConsumerSession`.
    pub(super) attached: Option<Bound>,
    /// Tick of the last request.
    pub(super) last_active: u64,
    /// The tick at which the node accepted the connection.
    opened_at: u64,
    /// The number of the request that tied this connection to its 0.12 session. The client created
    /// all requests with higher numbers after `opened_at`.
    bind_number: u64,
    /// The numbers of the latest writes that were refused with a permanent error.
    refused: VecDeque<u64>,
    /// The last request that a freeze has refused.
    last_frozen_request: Option<(RequestNumber, Operation)>,
    /// What became of the earlier attempts of each write.
    pub(super) attempts: Attempts,
    /// Keeps the sends in order across retries.
    pub(super) send_order: SendOrder,
    /// The metadata ops and incarnations that the client claims to have seen, and this node does
    /// not know yet.
    pub(super) claims: Claims,
    /// Whether the client has asked for the cluster's nodes, with `GetClusterMetadata`.
    pub(super) has_read_roster: bool,
    /// The connection ends once all its requests are answered.
    pub(super) is_closing: bool,
    /// The number of requests that have arrived and have not ended.
    unanswered: usize,
    /// The reads that have waited for messages and are ready to poll. They are served before
    /// `queue`.
    woken_reads: VecDeque<u64>,
    queue: VecDeque<Typed<RequestHeader>>,
    /// A request that blocks the connection is in progress.
    is_busy: bool,
    /// Bytes of replies since the last pause.
    unread_reply_bytes: usize,
}

impl Session {
    /// Whether the request is a ping that may skip the queue. A 0.11 client may drop a connection
    /// whose ping waits behind a slow request.
    fn may_skip_queue(&self, header: &RequestHeader) -> bool {
        header.operation() == Operation::NonReplicated
            && header.code() == ClientCode::Ping.as_u32()
            && self.bound.is_some()
            && self.protocol() == Protocol::V11
            && self.unread_reply_bytes < PAUSE_BYTES
    }

    /// Whether a header names the connection's current login. The client id may differ, since a
    /// second login keeps the first one's.
    pub(super) fn has_login_of(&self, header: &RequestHeader) -> bool {
        self.bound
            .is_some_and(|bound| bound.epoch == header.session())
    }

    /// Records that a write of the current login is dispatched, possibly not for the first time.
    pub(super) fn record_write(&mut self, request: &mut Request, applied: Op, tick: u64) {
        let info = &mut request.info;
        let number = info.header.request().0;
        if !self.queue.is_empty() {
            // A retry may be stuck in the queue, so later sends wait longer for it.
            self.send_order.record_congestion(tick);
        }
        if info.attempt.is_none() {
            info.attempt = Some(self.attempts.begin(number, applied));
            info.is_in_send_order = info.protocol == Protocol::V11
                && info.header.operation() == Operation::SendMessages
                && self
                    .send_order
                    .enter(number, content_hash(request.frame.body()), tick);
        }
    }

    fn end_write(&mut self, info: &RequestInfo, reply: &ClientFrame, tick: u64) {
        let number = info.header.request().0;
        if let Some(attempt) = info.attempt
            && info.protocol != Protocol::V12
            && self.has_login_of(&info.header)
        {
            let outcome = WriteOutcome::of(reply);
            self.attempts.end(number, attempt, outcome);
            if info.is_in_send_order {
                self.send_order.end(number, outcome, tick);
            }
        }
    }

    /// Records a write that is refused with a permanent error. Returns whether it was refused
    /// before.
    pub(super) fn repeats_refused(&mut self, number: u64) -> bool {
        let is_repeated = self.refused.contains(&number);
        if !is_repeated {
            self.refused.truncate(REFUSALS_MAX - 1);
            self.refused.push_front(number);
        }
        is_repeated
    }

    /// Records a request that a freeze refuses. Returns whether it is a retry of the last such
    /// request, whose refusal may then be delayed so that the client keeps trying for longer.
    pub(super) fn repeats_frozen_request(&mut self, header: &RequestHeader) -> bool {
        let request = (header.request(), header.operation());
        // On an attached connection the client retries for 30 s anyway, and needs no delay.
        self.attached.is_none() && self.last_frozen_request.replace(request) == Some(request)
    }

    /// Returns a tick after which the client is known to have created this request.
    pub(super) fn created_after(&self, request: RequestNumber) -> Option<u64> {
        (request.0 > self.bind_number).then_some(self.opened_at)
    }

    /// Sends a frame, and pauses the connection once its client may have too many unread replies.
    pub(super) fn send(&mut self, id: ConnectionId, frame: ClientFrame, out: &mut Vec<Output>) {
        let was_paused = self.unread_reply_bytes >= PAUSE_BYTES;
        self.unread_reply_bytes += frame.size();
        out.push(Output::Reply(id, frame));
        if !was_paused && self.unread_reply_bytes >= PAUSE_BYTES {
            out.push(Output::Pause(id));
        }
    }

    pub(super) fn protocol(&self) -> Protocol {
        match self.bound {
            _ if self.transport == TransportKind::Http => Protocol::Http,
            Some(bound) if v12::is_key(bound.client) => Protocol::V12,
            _ => Protocol::V11,
        }
    }
}

/// What a connection does next.
#[expect(clippy::large_enum_variant, reason = "it is matched at once")]
pub(super) enum Turn {
    Request(Request),
    /// The long poll with this number, which has stopped waiting for messages.
    Read(u64),
}

/// Returns the client id that stands for a connection itself. Apache Iggy combines the number of
/// the serving thread with the connection number (spec chapter 07 section 2.1), and here the former
/// is always 0.
pub(super) fn connection_as_client(id: ConnectionId) -> ClientId {
    ClientId(u128::from(id))
}

/// All connections of a node, and the order in which their requests are served.
#[derive(Default)]
pub(crate) struct Sessions {
    sessions: BTreeMap<ConnectionId, Session>,
    by_client: BTreeSet<(ClientId, ConnectionId)>,
    /// On the metadata primary: the tick of the last sign of life from each 0.12 session that
    /// expires without another one. A *lease* here is that timeout, and unrelated to offsets.
    leases: BTreeMap<ClientId, u64>,
    /// Connections that may have a request to serve.
    ready: VecDeque<ConnectionId>,
    /// Requests that wait for metadata, and the op at which they were last dispatched.
    queued: (Vec<Request>, Op),
    early_sends: EarlySends,
    /// The access tokens with which 0.12 sessions have logged in at this node.
    pub(super) v12_logins: V12Logins,
    pub(super) token_uses: TokenUses,
    /// The requests that are dispatched next, whatever their connection is doing.
    due: VecDeque<Request>,
    /// The node is about to disconnect its clients, and accepts no further request. This is not the
    /// operator command `drain`.
    is_draining: bool,
}

impl Sessions {
    /// `early_bytes` limits the memory of all early sends.
    pub(crate) fn new(early_bytes: usize) -> Self {
        Self {
            early_sends: EarlySends::new(early_bytes),
            ..Self::default()
        }
    }

    pub(super) fn open(&mut self, id: ConnectionId, peer: (SocketAddr, TransportKind), tick: u64) {
        let session = Session {
            address: peer.0,
            transport: peer.1,
            bound: None,
            token: None,
            access_generation: None,
            issuer_expiry: None,
            watermark: Op::ZERO,
            attached: None,
            last_active: tick,
            opened_at: tick,
            bind_number: 0,
            refused: VecDeque::new(),
            last_frozen_request: None,
            attempts: Attempts::default(),
            send_order: SendOrder::default(),
            claims: Claims::default(),
            has_read_roster: false,
            is_closing: false,
            unanswered: 0,
            woken_reads: VecDeque::new(),
            queue: VecDeque::new(),
            is_busy: false,
            unread_reply_bytes: 0,
        };
        self.sessions.insert(id, session);
    }

    /// Sets the address and access token of the next requests on an HTTP connection.
    pub(super) fn set_caller(&mut self, id: ConnectionId, address: SocketAddr, bearer: Bearer) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.address = address;
            session.token = bearer.token;
            session.access_generation = Some(bearer.access_generation);
            session.issuer_expiry = bearer.issuer_expiry;
        }
    }

    /// Forgets a connection, and returns the session that it was bound to.
    pub(super) fn close(&mut self, id: ConnectionId) -> Option<Bound> {
        self.queued.0.retain(|queued| queued.info.connection != id);
        let bound = self.unbind(id);
        self.sessions.remove(&id);
        bound
    }

    pub(super) fn get(&self, id: ConnectionId) -> Option<&Session> {
        self.sessions.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Session> {
        self.sessions.get_mut(&id)
    }

    pub(super) fn bound(&self, id: ConnectionId) -> Option<Bound> {
        self.get(id)?.bound
    }

    pub(super) fn attached(&self, id: ConnectionId) -> Option<Bound> {
        self.get(id)?.attached
    }

    /// Returns the metadata op that a connection's client has seen.
    pub(super) fn watermark(&self, id: ConnectionId) -> Op {
        self.get(id).map_or(Op::ZERO, |session| session.watermark)
    }

    pub(super) fn has_unanswered(&self, id: ConnectionId) -> bool {
        self.get(id).is_some_and(|session| session.unanswered > 0)
    }

    pub(super) fn last_heard_at(&self, client: ClientId) -> Option<u64> {
        self.leases.get(&client).copied()
    }

    pub(super) fn set_leases(&mut self, leases: BTreeMap<ClientId, u64>) {
        self.leases = leases;
    }

    pub(super) fn begin_drain(&mut self) {
        self.is_draining = true;
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining
    }

    pub(super) fn early_sends(&mut self) -> &mut EarlySends {
        &mut self.early_sends
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (ConnectionId, &Session)> {
        self.sessions.iter().map(|(id, session)| (*id, session))
    }

    /// Returns the connections that have a socket of their own, oldest first.
    pub(super) fn with_sockets(&self) -> impl Iterator<Item = (ConnectionId, &Session)> {
        self.all()
            .filter(|(_, session)| session.transport != TransportKind::Http)
    }

    /// Whether every request that was read has its answer.
    pub(crate) fn has_answered_all(&self) -> bool {
        self.sessions
            .values()
            .all(|session| session.unanswered == 0)
    }

    /// Returns the user that a connection has logged in as.
    pub(crate) fn user_of(&self, id: ConnectionId) -> Option<u32> {
        Some(self.bound(id)?.user.id)
    }

    /// Binds a connection after a login. A 0.11 client bound elsewhere is unbound there.
    pub(super) fn bind(&mut self, info: &RequestInfo, bound: Bound) {
        let id = info.connection;
        if let Some(older) = self.v11_connection_of(bound.client) {
            self.unbind(older);
        }
        if let Some(session) = self.sessions.get_mut(&id) {
            session.bound = Some(bound);
            session.send_order = SendOrder::default();
            session.attached = None;
            session.watermark = session.watermark.max(Op(bound.epoch));
            if v12::is_key(bound.client) {
                session.token = None;
                session.bind_number = session.bind_number.max(info.header.request().0);
            }
            self.by_client.insert((bound.client, id));
        }
    }

    pub(super) fn unbind(&mut self, id: ConnectionId) -> Option<Bound> {
        let session = self.sessions.get_mut(&id)?;
        session.attached = None;
        let bound = session.bound.take()?;
        self.by_client.remove(&(bound.client, id));
        self.leases.remove(&bound.client);
        Some(bound)
    }

    /// Unbinds the connection of `client` if its session is older than `epoch`, because the
    /// committed log has ended that session.
    pub(super) fn unbind_before(&mut self, client: ClientId, epoch: u64) {
        if let Some(connection) = self.v11_connection_of(client)
            && self
                .bound(connection)
                .is_some_and(|bound| bound.epoch < epoch)
        {
            self.unbind(connection);
        }
    }

    /// Returns the connections of a session, oldest first.
    pub(super) fn connections_of(
        &self,
        client: ClientId,
    ) -> impl DoubleEndedIterator<Item = ConnectionId> {
        self.by_client
            .range((client, 0)..=(client, u64::MAX))
            .map(|it| it.1)
    }

    /// Returns the only connection of a 0.11 client.
    pub(super) fn v11_connection_of(&self, client: ClientId) -> Option<ConnectionId> {
        let oldest = self.connections_of(client).next();
        oldest.filter(|_| !v12::is_key(client))
    }

    /// Returns whether a member of a consumer group has a connection to this node.
    pub(super) fn connected(&self, member: ClientId) -> Connected {
        match self.connections_of(member).next() {
            Some(_) => Connected::Here,
            None => Connected::Elsewhere,
        }
    }

    pub(super) fn is_closing(&self, id: ConnectionId) -> bool {
        self.get(id).is_some_and(|it| it.is_closing)
    }

    /// Gives a waiting read the next turn of its connection.
    pub(super) fn wake(&mut self, id: ConnectionId, read: u64) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.woken_reads.push_back(read);
            self.ready.push_back(id);
        }
    }

    pub(super) fn cancel_turn(&mut self, id: ConnectionId, read: u64) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.woken_reads.retain(|it| *it != read);
        }
    }

    /// Queues a request after the connection's earlier ones. Returns the request if the queue is
    /// full or the node is draining.
    pub(super) fn enqueue(
        &mut self,
        id: ConnectionId,
        frame: Typed<RequestHeader>,
        tick: u64,
    ) -> Option<Typed<RequestHeader>> {
        let session = self.sessions.get_mut(&id)?;
        session.last_active = tick;
        session.unanswered += 1;
        if session.queue.len() >= QUEUE_MAX || self.is_draining {
            return Some(frame);
        }
        if session.is_busy && session.may_skip_queue(frame.header()) {
            let mut request = Request::new(id, frame);
            request.info.blocks_connection = false;
            self.due.push_back(request);
            return None;
        }
        session.queue.push_back(frame);
        self.ready.push_back(id);
        None
    }

    /// Counts a request that is answered at once, without being queued.
    pub(super) fn skip_queue(
        &mut self,
        id: ConnectionId,
        frame: Typed<RequestHeader>,
        tick: u64,
    ) -> Option<RequestInfo> {
        let session = self.sessions.get_mut(&id)?;
        session.last_active = tick;
        session.unanswered += 1;
        Some(RequestInfo {
            blocks_connection: false,
            protocol: session.protocol(),
            ..Request::new(id, frame).info
        })
    }

    /// Whether no request can be due, so that the core need not call `next_turn`. `applied` is the
    /// last applied metadata op.
    #[inline]
    pub(crate) fn is_idle(&self, applied: Op) -> bool {
        self.ready.is_empty() && self.due.is_empty() && self.queued.1 == applied
    }

    /// Returns what is served next. Its connection is busy until [`Sessions::proceed`].
    pub(super) fn next_turn(&mut self, applied: Op) -> Option<Turn> {
        if std::mem::replace(&mut self.queued.1, applied) != applied {
            self.due.extend(self.queued.0.drain(..));
        }
        if let Some(request) = self.due.pop_front() {
            return Some(Turn::Request(request));
        }
        while let Some(id) = self.ready.pop_front() {
            if let Some(session) = self.sessions.get_mut(&id)
                && !session.is_busy
                && session.unread_reply_bytes < PAUSE_BYTES
                && let Some(turn) =
                    session.woken_reads.pop_front().map(Turn::Read).or_else(|| {
                        Some(Turn::Request(Request::new(id, session.queue.pop_front()?)))
                    })
            {
                session.is_busy = true;
                return Some(turn);
            }
        }
        None
    }

    /// Lets a connection go on to its next request.
    pub(super) fn proceed(&mut self, id: ConnectionId) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.is_busy = false;
            let is_idle = session.queue.is_empty() && session.woken_reads.is_empty();
            self.ready.extend((!is_idle).then_some(id));
        }
    }

    /// Resumes a paused connection, whose client has read its replies.
    pub(super) fn resume(&mut self, id: ConnectionId) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.unread_reply_bytes = 0;
            self.ready.push_back(id);
        }
    }

    /// Keeps a request until a metadata op is applied, or until `retry_queued`.
    pub(super) fn queue_until_metadata(&mut self, request: Request) {
        self.queued.0.push(request);
    }

    /// Makes all requests that wait for metadata, and all early sends, due. Their dispatch checks
    /// their deadlines.
    pub(super) fn retry_queued(&mut self) {
        self.due.extend(self.queued.0.drain(..));
        self.due.extend(self.early_sends.take_all());
    }

    /// Records that a send has reached its partition, and releases the early send that waits for
    /// it.
    pub(super) fn record_forwarded(
        &mut self,
        id: ConnectionId,
        number: u64,
        token: u64,
        tick: u64,
    ) {
        if let Some(session) = self.sessions.get_mut(&id)
            && let Some(next) = session.send_order.record_forwarded(number, token, tick)
        {
            self.due.extend(self.early_sends.take(id, next));
        }
    }

    /// Ends a request, with its reply if it gets one.
    pub(super) fn finish(
        &mut self,
        info: &RequestInfo,
        reply: Option<ClientFrame>,
        tick: u64,
        out: &mut Vec<Output>,
    ) {
        let id = info.connection;
        self.early_sends.on_request_ended(info);
        let Some(session) = self.sessions.get_mut(&id) else {
            return out.push(Output::Release(id, info.size));
        };
        if let Some(frame) = reply {
            session.end_write(info, &frame, tick);
            session.send(id, frame, out);
        }
        out.push(Output::Release(id, info.size));
        session.unanswered = session.unanswered.saturating_sub(1);
        if session.is_closing && session.unanswered == 0 {
            self.close(id);
            out.push(Output::Close(id));
        } else if info.blocks_connection {
            self.proceed(id);
        }
    }
}
