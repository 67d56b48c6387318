//! The clients' ends of their connections to one node: calls become request frames, and reply
//! frames become answers.

use std::collections::BTreeMap;

use biplane_metadata_plane::MetadataPlane;
use biplane_server_core::{Account, ClientFrame, ClientInput, ConnectionId, Input, account_of};
use biplane_wire::request::AttachConsumerSession;
use biplane_wire::response::{LoginReply, SyncReply, TransportKind};
use biplane_wire::{
    Checksum, ClientCode, ClientId, Codec as _, Command, EvictionHeader, EvictionReason, GroupId,
    Header as _, Message, Operation, ProtocolVersion, ReplyHeader, RequestHeader, decode_client,
};

use crate::machine::{Answer, Call, Effect, HTTP_CLIENT, Reader};
use crate::requests;
use crate::v12::result_of;
use crate::v12::status::{NOT_ACCEPTED, NOT_COMMITTED, STALE_CLIENT, UNAUTHENTICATED};

/// A request without a reply yet.
struct Pending {
    token: u64,
    /// What the reply echoes.
    number: u64,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Login(ClientId, u32),
    Logout,
    Write,
    Poll(GroupId),
    Sync,
    Http,
}

/// All connections to one node.
#[derive(Default)]
pub(super) struct Connections {
    pending: BTreeMap<ConnectionId, Vec<Pending>>,
    /// The epoch and the connection of each client's last login here.
    logins: BTreeMap<ClientId, (u64, ConnectionId)>,
    last: ConnectionId,
    /// Half of the logins of root come as over HTTP, where the driver has checked a token.
    has_http: bool,
    /// What the core gets next.
    pub(super) inputs: Vec<Input>,
}

impl Connections {
    pub(super) fn new(has_http: bool) -> Self {
        Self {
            has_http,
            ..Self::default()
        }
    }

    pub(super) fn has_login(&self, client: ClientId) -> bool {
        self.logins.contains_key(&client)
    }

    pub(super) fn awaits_poll(&self, group: GroupId) -> bool {
        let mut requests = self.pending.values().flatten();
        requests.any(|request| request.kind == Kind::Poll(group))
    }

    /// Sends the frames of a call. A session that did not begin at this node has no connection
    /// here: its call goes over a new one, and the core judges it.
    pub(super) fn send(&mut self, token: u64, call: Call, metadata: &MetadataPlane) {
        // Reads are numbered apart from writes.
        let read = |code: ClientCode, client, token: u64| {
            let mut header = requests::header(Operation::NonReplicated, client, 0, token | 1 << 62);
            header.set_code(code.as_u32());
            header
        };
        // The user whose token the HTTP listener has checked.
        let mut listened = None;
        let (id, header, body, kind) = match call {
            Call::Register { client, user_id } => {
                let user = metadata.state().users().by_id().get(&user_id);
                let name = user.map_or("nobody", |user| &user.username);
                let body = requests::login(ProtocolVersion::CURRENT, &[], name);
                let header = requests::header(Operation::Register, client, 0, 0);
                let transport = match client.0 & !u128::from(u64::MAX) {
                    HTTP_CLIENT => TransportKind::Http,
                    _ => TransportKind::Tcp,
                };
                listened = user
                    .filter(|_| transport == TransportKind::Http)
                    .map(account_of);
                (
                    self.open(transport),
                    header,
                    body,
                    Kind::Login(client, user_id),
                )
            }
            Call::Logout {
                client,
                session,
                request,
            } => {
                let header = requests::header(Operation::Logout, client, session, request);
                (
                    self.of(client, Some(session)),
                    header,
                    Vec::new(),
                    Kind::Logout,
                )
            }
            Call::Request {
                client,
                session,
                request,
                operation,
                body,
                ..
            } => {
                let mut header = requests::header(operation, client, session, request);
                header.set_request_checksum(Checksum::of(&body));
                (self.of(client, Some(session)), header, body, Kind::Write)
            }
            Call::Poll {
                group,
                reader: Reader { client, .. },
                query,
            } => {
                let id = self.of(client, None);
                let mut code = ClientCode::PollMessages;
                if let Some(&(session, _)) = self.logins.get(&client).filter(|_| query.primary_only)
                {
                    let attach = AttachConsumerSession {
                        client,
                        session,
                        metadata_watermark: 0,
                    };
                    let header = read(ClientCode::AttachConsumerSession, client, 0);
                    self.request(id, header, &attach.encode());
                    code = ClientCode::PollMessagesOnPrimary;
                }
                (
                    id,
                    read(code, client, token),
                    query.request(group).encode(),
                    Kind::Poll(group),
                )
            }
            Call::Sync { group, client } => {
                let body = requests::consumer_group(group).encode();
                let header = read(ClientCode::SyncConsumerGroup, client, token);
                (self.of(client, None), header, body, Kind::Sync)
            }
            Call::Http { header, body, .. } => (
                self.of(header.client(), Some(header.session())),
                *header,
                body,
                Kind::Http,
            ),
            Call::Directory => unreachable!("the directory is read from the node's state"),
        };
        let number = header.request().0;
        self.pending.entry(id).or_default().push(Pending {
            token,
            number,
            kind,
        });
        if matches!(kind, Kind::Login(_, 0)) && self.has_http && id.is_multiple_of(2) {
            listened = Some(Account::ROOT);
        }
        match (kind, listened) {
            (Kind::Login(client, _), Some(account)) => {
                let caller = ClientInput::Caller(([127, 0, 0, 1], 2).into(), Default::default());
                self.inputs.push(Input::Client(id, caller));
                let input = ClientInput::LogInAs(account, client);
                self.inputs.push(Input::Client(id, input));
            }
            _ => self.request(id, header, &body),
        }
    }

    fn request(&mut self, id: ConnectionId, mut header: RequestHeader, body: &[u8]) {
        // A reader without a client id is served as the HTTP API serves a token of root.
        let is_single = header.client() == Reader::ROOT.client;
        if is_single {
            header.set_client(ClientId(id.into()));
        }
        let frame = decode_client(Message::from_parts(header, body)).expect("a valid request");
        let input = if is_single {
            ClientInput::ReadAs(Account::ROOT, frame)
        } else {
            ClientInput::Request(frame)
        };
        self.inputs.push(Input::Client(id, input));
    }

    fn of(&mut self, client: ClientId, session: Option<u64>) -> ConnectionId {
        match self.logins.get(&client) {
            Some(&(epoch, id)) if session.is_none_or(|session| session == epoch) => id,
            _ => self.open(TransportKind::Tcp),
        }
    }

    fn open(&mut self, transport: TransportKind) -> ConnectionId {
        self.last += 1;
        let opened = ClientInput::Opened(([127, 0, 0, 1], 1).into(), transport);
        self.inputs.push(Input::Client(self.last, opened));
        self.last
    }

    /// The calls that are still pending on it get no answer.
    fn close(&mut self, id: ConnectionId, out: &mut Vec<Effect>) {
        self.logins.retain(|_, (_, known)| *known != id);
        let pending = self.pending.remove(&id).unwrap_or_default();
        out.extend(pending.iter().map(|it| Effect::Forget { token: it.token }));
        self.inputs.push(Input::Client(id, ClientInput::Closed));
    }

    /// The core has forgotten a connection.
    pub(super) fn on_closed(&mut self, id: ConnectionId, out: &mut Vec<Effect>) {
        if self.logins.values().any(|(_, known)| *known == id) {
            self.close(id, out);
        }
    }

    /// Takes a frame of the node.
    pub(super) fn receive(
        &mut self,
        id: ConnectionId,
        frame: &ClientFrame,
        metadata: &MetadataPlane,
        out: &mut Vec<Effect>,
    ) {
        let (header, body) = frame.to_header_and_body();
        let reply = ReplyHeader::over(&header);
        let pending = self.pending.entry(id).or_default();
        if reply.frame.command_byte() == Command::Eviction as u8 {
            let answer = Answer::Evicted(EvictionHeader::over(&header).reason());
            out.extend(
                pending
                    .pop()
                    .map(|Pending { token, .. }| Effect::Answer { token, answer }),
            );
            return self.close(id, out);
        }
        // Of several attempts with one number, the client waits for the last.
        let Some(index) = pending
            .iter()
            .rposition(|it| it.number == reply.request().0)
        else {
            return;
        };
        let Pending { token, kind, .. } = pending.remove(index);
        let mut answer = answer_of(kind, reply, body);
        if let (Kind::Login(client, _), Answer::Registered { session, watermark }) =
            (kind, &mut answer)
        {
            // No reply carries the watermark. Clients that share an id need it to number their
            // requests.
            *watermark = metadata.session(client).map_or(0, |it| it.watermark.0);
            if let Some((_, older)) = self.logins.insert(client, (*session, id)) {
                self.close(older, out);
            }
        }
        let is_over = matches!(answer, Answer::LoggedOut | Answer::Evicted(_));
        out.push(Effect::Answer { token, answer });
        if is_over || self.logins.values().all(|(_, known)| *known != id) {
            self.close(id, out);
        }
    }
}

fn answer_of(kind: Kind, reply: &ReplyHeader, body: Vec<u8>) -> Answer {
    let (code, payload) = result_of(reply, &body);
    match (kind, code) {
        (Kind::Poll(_) | Kind::Sync | Kind::Http, UNAUTHENTICATED | STALE_CLIENT) => {
            Answer::Evicted(EvictionReason::NoSession)
        }
        (Kind::Poll(_) | Kind::Http, status) => Answer::Polled { status, body },
        (_, NOT_COMMITTED | NOT_ACCEPTED) => Answer::Transient {
            maybe: code == NOT_COMMITTED,
            code,
        },
        (Kind::Login(_, user_id), 0) => match LoginReply::decode(payload).expect("a login") {
            login if login.user_id == user_id => Answer::Registered {
                session: login.session,
                watermark: 0,
            },
            // The name has passed to another user.
            _ => Answer::Evicted(EvictionReason::InvalidCredentials),
        },
        (Kind::Logout, 0) => Answer::LoggedOut,
        (Kind::Sync, 0) => Answer::Synced(SyncReply::decode(payload).ok().map(|it| it.partitions)),
        // A rejection that was committed has the timestamp of its prepare.
        (Kind::Write, _) if code == 0 || reply.status() == 0 && reply.timestamp() != 0 => {
            Answer::Replied {
                code,
                message: Message::from_parts(*reply, &body),
            }
        }
        _ => Answer::Refused(code),
    }
}
