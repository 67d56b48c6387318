//! What the node knows of each client connection, and which requests wait.
//!
//! A connection is served in order: one request to its reply, then the next. Partition writes
//! (chapter 07 section 3.3) and waiting reads are the exceptions: the connection goes on. Pings
//! pass the queue.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use biplane_metadata_plane::Freshness;
use biplane_wire::response::TransportKind;
use biplane_wire::{
    ClientCode, ClientId, GroupId, Op, Operation, ReplicaId, RequestHeader, RequestNumber, Typed,
    v12,
};

use super::attempts::{Attempts, Ending};
use super::claims::Claims;
use super::crowding_state::Crowding;
use super::early_sends::EarlySends;
use super::head_starts::HeadStarts;
use super::holds::Holds;
use super::moves::{Connected, Moves};
pub(super) use super::request::{Origin, Protocol, Request};
use super::route_views::RouteViews;
use super::sequence::{Sequence, content_of};
use super::unplaced::Unplaced;
use crate::core::io::{Account, ClientFrame, ConnectionId, Credential, JobOwner, Output};
use crate::core::monitor::ClientCounts;
use crate::core::shard::Cursor;

/// Requests queued behind the one being served; further ones get `TransientNotAccepted`.
const QUEUE_MAX: usize = 1024;
/// Bytes of replies after which the driver must confirm that the client reads them.
const PAUSE_BYTES: usize = 1 << 20;

/// The identity that a login gave a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Bound {
    pub(super) user: Account,
    pub(super) client: ClientId,
    /// The op of the Register; 0 for a single read, which needs no replicated session.
    pub(super) epoch: u64,
}

/// One connection.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) address: SocketAddr,
    pub(super) transport: TransportKind,
    pub(super) bound: Option<Bound>,
    /// Reads wait until the node has applied this metadata op.
    pub(super) watermark: Op,
    /// The consumer's session that this connection acts for (AttachConsumerSession).
    pub(super) attached: Option<Bound>,
    /// Tick of the last request.
    pub(super) last_active: u64,
    /// Tick at which it was accepted.
    pub(super) opened_at: u64,
    /// A 0.12 client made its requests with higher numbers after that.
    pub(super) bind_number: u64,
    /// The numbers of its last writes that were refused for good.
    pub(super) refused: VecDeque<u64>,
    /// Its last request that a freeze has refused.
    pub(super) turned_away: Option<(RequestNumber, Operation)>,
    pub(super) attempts: Attempts,
    pub(super) sequence: Sequence,
    pub(super) claims: Claims,
    pub(super) has_read_roster: bool,
    /// The connection ends once all its requests are answered.
    pub(super) is_closing: bool,
    unanswered: usize,
    /// Waiting reads that want a turn; they go before the queue.
    woken: VecDeque<u64>,
    queue: VecDeque<Typed<RequestHeader>>,
    /// An ordered request is under way.
    is_busy: bool,
    /// Bytes of replies since the last pause.
    unconfirmed: usize,
}

impl Session {
    /// A 0.11 client may drop a connection whose ping waits behind a slow request.
    fn lets_pass(&self, header: &RequestHeader) -> bool {
        header.operation() == Operation::NonReplicated
            && header.code() == ClientCode::Ping.as_u32()
            && self.bound.is_some()
            && self.protocol() == Protocol::V11
            && self.unconfirmed < PAUSE_BYTES
    }

    /// Whether a header names the connection's present login. The client id may differ, since a
    /// second login keeps the first one's.
    pub(super) fn has_login_of(&self, header: &RequestHeader) -> bool {
        self.bound
            .is_some_and(|bound| bound.epoch == header.session())
    }

    /// A write of the present login is dispatched, perhaps not for the first time.
    pub(super) fn note_write(&mut self, request: &mut Request, applied: Op, tick: u64) {
        let origin = &mut request.origin;
        let number = origin.header.request().0;
        if !self.queue.is_empty() {
            self.sequence.note_clogged(tick);
        }
        if origin.attempt.is_none() {
            origin.attempt = Some(self.attempts.begin(number, applied));
            origin.is_in_sequence = origin.protocol == Protocol::V11
                && origin.header.operation() == Operation::SendMessages
                && self
                    .sequence
                    .enter(number, content_of(request.frame.body()), tick);
        }
    }

    pub(super) fn end_write(&mut self, origin: &Origin, ending: Ending, tick: u64) {
        let number = origin.header.request().0;
        if let Some(attempt) = origin.attempt
            && self.has_login_of(&origin.header)
        {
            self.attempts.end(number, attempt, ending);
            if origin.is_in_sequence {
                self.sequence.end(number, ending, tick);
            }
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
    /// The waiting read with this number.
    Read(u64),
}

/// The transport id (chapter 07 section 2.1); shard 0, so the connection number itself.
pub(super) fn transport_id(id: ConnectionId) -> ClientId {
    ClientId(u128::from(id))
}

/// The partition that a request was passed to, and when.
pub(super) type Forwarded = (GroupId, u64);

/// What follows when a metadata write has succeeded.
#[derive(Debug)]
pub(super) enum Sequel {
    Reply,
    /// This raw access token goes into the reply.
    AddToken(String),
    /// The reply to this purge waits for the partitions.
    AwaitMarkers(Typed<RequestHeader>),
}

/// What a token stands for.
#[derive(Debug)]
pub(super) enum Wait {
    /// A request that is dispatched again with the result of a job or the answer of the shard.
    Parked(Request),
    Register(Origin, Account, ClientId),
    /// A Register ahead of the login of this connection.
    HeadStart(ConnectionId, ClientId),
    /// A logout of the session with this epoch.
    Logout(Origin, u64),
    /// A metadata write, with its trace.
    Metadata(Origin, Sequel, tracing::Span),
    Partition(Origin, GroupId),
    /// A poll for the read with this number.
    Read(u64),
    /// A password of `Input::Identify`: its number, the name, and how current the metadata was.
    Identify(u64, String, Freshness),
    /// The logout of `Input::Evict` with this number.
    Eviction(u64),
    /// The stored offsets of partitions that are held.
    StoredOffsets,
}

/// What waits until the metadata is known to be current.
pub(super) enum CatchingUp {
    Login(Box<Request>),
    Identify(u64, Credential),
}

/// All connections of a node.
#[derive(Default)]
pub(in crate::core) struct Sessions {
    sessions: BTreeMap<ConnectionId, Session>,
    by_client: BTreeSet<(ClientId, ConnectionId)>,
    /// The tick since which the primary has not heard each of these 0.12 sessions.
    pub(super) leases: BTreeMap<ClientId, u64>,
    waiting: BTreeMap<u64, Box<(Wait, Option<Forwarded>)>>,
    next_token: u64,
    /// Connections that may have a request to serve.
    ready: VecDeque<ConnectionId>,
    /// Requests that wait for metadata, and the op at which they were last dispatched.
    held: (Vec<Request>, Op),
    pub(super) early: EarlySends,
    /// Held requests that are due again.
    due: VecDeque<Request>,
    /// With the round that each waits for and its deadline, oldest first.
    pub(super) catching_up: VecDeque<(u64, u64, CatchingUp)>,
    /// The tick since which a freeze refuses applications, and the requests that wait for that.
    pub(super) closed_at: Option<u64>,
    pub(super) delayed: Vec<Origin>,
    pub(super) head_starts: HeadStarts,
    /// Round robin of balanced sends, by stream and topic.
    pub(super) balance: BTreeMap<(u32, u32), u32>,
    /// Tick of each peer's last metadata frame. A link can outlive its peer.
    pub(super) heard: BTreeMap<ReplicaId, u64>,
    pub(super) holds: Holds,
    pub(super) moves: Moves,
    /// The metadata op that `holds` and `moves` have followed.
    pub(super) followed: Op,
    /// The partitions that an uneven group will move. 0.11 polls by `next` find nothing there.
    pub(super) moving: BTreeSet<Cursor>,
    pub(in crate::core) unplaced: Unplaced,
    pub(super) counts: ClientCounts,
    pub(in crate::core) crowding: Crowding,
    pub(in crate::core) route_views: RouteViews,
    /// The node is about to disconnect, and takes no further request.
    pub(super) is_draining: bool,
}

impl Sessions {
    /// Early sends may take so many bytes.
    pub(in crate::core) fn new(early_bytes: usize) -> Self {
        Self {
            early: EarlySends::new(early_bytes),
            ..Self::default()
        }
    }

    pub(super) fn open(&mut self, id: ConnectionId, peer: (SocketAddr, TransportKind), tick: u64) {
        let session = Session {
            address: peer.0,
            transport: peer.1,
            bound: None,
            watermark: Op::ZERO,
            attached: None,
            last_active: tick,
            opened_at: tick,
            bind_number: 0,
            refused: VecDeque::new(),
            turned_away: None,
            attempts: Attempts::default(),
            sequence: Sequence::default(),
            claims: Claims::default(),
            has_read_roster: false,
            is_closing: false,
            unanswered: 0,
            woken: VecDeque::new(),
            queue: VecDeque::new(),
            is_busy: false,
            unconfirmed: 0,
        };
        self.sessions.insert(id, session);
    }

    /// Forgets a connection; returns what it was bound to.
    pub(super) fn close(&mut self, id: ConnectionId) -> Option<Bound> {
        self.held.0.retain(|held| held.origin.connection != id);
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

    /// Connections that have a socket of their own, oldest first.
    pub(super) fn sockets(&self) -> impl Iterator<Item = (ConnectionId, &Session)> {
        let all = self.sessions.iter().map(|(id, session)| (*id, session));
        all.filter(|(_, session)| session.transport != TransportKind::Http)
    }

    pub(in crate::core) fn counts(&self) -> ClientCounts {
        ClientCounts {
            connections: self.sockets().count() as u64,
            ..self.counts
        }
    }

    /// Whether every request that was read has its answer.
    pub(in crate::core) fn has_answered_all(&self) -> bool {
        self.sessions
            .values()
            .all(|session| session.unanswered == 0)
    }

    /// Whether a plane has yet to answer a request of an application.
    pub(in crate::core) fn has_admitted(&self) -> bool {
        let mut waits = self.waiting.values().map(|wait| &wait.0);
        waits.any(|wait| {
            matches!(
                wait,
                Wait::Metadata(..) | Wait::Partition(..) | Wait::Read(_)
            )
        })
    }

    /// The user as whom a connection has logged in.
    pub(in crate::core) fn user_of(&self, id: ConnectionId) -> Option<u32> {
        Some(self.bound(id)?.user.id)
    }

    pub(in crate::core) fn note_heard(&mut self, peer: ReplicaId, tick: u64) {
        self.heard.insert(peer, tick);
    }

    /// Binds a connection after a login. A 0.11 client bound elsewhere is unbound there.
    pub(super) fn bind(&mut self, id: ConnectionId, bound: Bound) {
        if let Some(older) = self.bound_on(bound.client) {
            self.unbind(older);
        }
        if let Some(session) = self.sessions.get_mut(&id) {
            session.bound = Some(bound);
            session.sequence = Sequence::default();
            session.attached = None;
            session.watermark = session.watermark.max(Op(bound.epoch));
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

    /// The connections of a session, oldest first.
    pub(super) fn connections_of(
        &self,
        client: ClientId,
    ) -> impl DoubleEndedIterator<Item = ConnectionId> {
        (self.by_client.range((client, 0)..=(client, u64::MAX))).map(|it| it.1)
    }

    /// The one connection of a 0.11 client.
    pub(super) fn bound_on(&self, client: ClientId) -> Option<ConnectionId> {
        self.connections_of(client)
            .next()
            .filter(|_| !v12::is_key(client))
    }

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
            session.woken.push_back(read);
            self.ready.push_back(id);
        }
    }

    pub(super) fn give_turn_up(&mut self, id: ConnectionId, read: u64) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.woken.retain(|it| *it != read);
        }
    }

    /// Queues a request behind what its connection is doing; gives it back when too many wait,
    /// or the node drains.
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
        if session.is_busy && session.lets_pass(frame.header()) {
            let mut request = Request::new(id, frame);
            request.origin.is_ordered = false;
            self.due.push_back(request);
            return None;
        }
        session.queue.push_back(frame);
        self.ready.push_back(id);
        None
    }

    /// Whether no request can be due, so that none needs to be looked for.
    #[inline]
    pub(in crate::core) fn is_idle(&self, applied: Op) -> bool {
        self.ready.is_empty()
            && self.due.is_empty()
            && self.catching_up.is_empty()
            && self.held.1 == applied
    }

    /// What is served next. Its connection is busy until [`Sessions::proceed`].
    pub(super) fn next_turn(&mut self, applied: Op) -> Option<Turn> {
        if std::mem::replace(&mut self.held.1, applied) != applied {
            self.retry_held();
        }
        if let Some(request) = self.due.pop_front() {
            return Some(Turn::Request(request));
        }
        while let Some(id) = self.ready.pop_front() {
            if let Some(session) = self.sessions.get_mut(&id)
                && !session.is_busy
                && session.unconfirmed < PAUSE_BYTES
                && let Some(turn) =
                    session.woken.pop_front().map(Turn::Read).or_else(|| {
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
            let is_idle = session.queue.is_empty() && session.woken.is_empty();
            self.ready.extend((!is_idle).then_some(id));
        }
    }

    /// The client has read its replies.
    pub(super) fn resume(&mut self, id: ConnectionId) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.unconfirmed = 0;
            self.ready.push_back(id);
        }
    }

    /// Returns the token under which `wait` is found again.
    pub(super) fn wait(&mut self, wait: Wait) -> u64 {
        self.wait_forwarded(wait, None)
    }

    pub(super) fn wait_forwarded(&mut self, wait: Wait, to: Option<Forwarded>) -> u64 {
        self.next_token += 1;
        self.waiting.insert(self.next_token, Box::new((wait, to)));
        self.next_token
    }

    /// From now on `token` stands for `wait`.
    pub(super) fn redirect(&mut self, token: u64, wait: Wait) {
        self.waiting.insert(token, Box::new((wait, None)));
    }

    pub(in crate::core) fn owner(&self, token: u64) -> Option<JobOwner> {
        match &self.waiting.get(&token)?.0 {
            Wait::Parked(request) => Some(JobOwner::Connection(request.origin.connection)),
            Wait::Identify(number, ..) => Some(JobOwner::Identify(*number)),
            _ => None,
        }
    }

    pub(super) fn take(&mut self, token: u64) -> Option<Wait> {
        Some(self.take_forwarded(token)?.0)
    }

    pub(super) fn take_forwarded(&mut self, token: u64) -> Option<(Wait, Option<Forwarded>)> {
        self.waiting.remove(&token).map(|wait| *wait)
    }

    /// Keeps a request until metadata moves, or until [`Sessions::retry_held`].
    pub(super) fn hold(&mut self, request: Request) {
        self.held.0.push(request);
    }

    pub(super) fn retry_held(&mut self) {
        self.due.extend(self.held.0.drain(..));
    }

    pub(super) fn retry_early(&mut self) {
        self.due.extend(self.early.take_all());
    }

    /// A send of a sequence has gone to its partition, so the next one may follow.
    pub(super) fn note_forwarded(&mut self, id: ConnectionId, number: u64, token: u64, tick: u64) {
        if let Some(session) = self.sessions.get_mut(&id)
            && let Some(next) = session.sequence.note_forwarded(number, token, tick)
        {
            self.due.extend(self.early.take(id, next));
        }
    }

    /// The tokens of a connection's writes that partitions have yet to answer.
    pub(super) fn forwarded_writes(&self, id: ConnectionId) -> BTreeMap<GroupId, Vec<u64>> {
        let mut tokens = BTreeMap::<_, Vec<_>>::new();
        if self.get(id).is_some_and(|session| session.unanswered > 0) {
            for (token, wait) in &self.waiting {
                if let Wait::Partition(origin, group) = &wait.0
                    && origin.connection == id
                    && !origin.is_ordered
                {
                    tokens.entry(*group).or_default().push(*token);
                }
            }
        }
        tokens
    }

    /// Sends a frame, and pauses the connection once it may have too much to write.
    pub(super) fn send(&mut self, id: ConnectionId, frame: ClientFrame, out: &mut Vec<Output>) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        let was_paused = session.unconfirmed >= PAUSE_BYTES;
        session.unconfirmed += frame.size();
        out.push(Output::Reply(id, frame));
        if !was_paused && session.unconfirmed >= PAUSE_BYTES {
            out.push(Output::Pause(id));
        }
    }

    /// Ends a request, with its reply if it gets one.
    pub(super) fn finish(
        &mut self,
        origin: &Origin,
        reply: Option<ClientFrame>,
        out: &mut Vec<Output>,
    ) {
        let id = origin.connection;
        if let Some(frame) = reply {
            self.send(id, frame, out);
        }
        out.push(Output::Release(id, origin.size));
        self.early.note_ended(origin);
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        session.unanswered = session.unanswered.saturating_sub(1);
        if session.is_closing && session.unanswered == 0 {
            self.close(id);
            out.push(Output::Close(id));
        } else if origin.is_ordered {
            self.proceed(id);
        }
    }
}
