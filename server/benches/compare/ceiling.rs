//! The least that a server can do for a load, in processes of this program. The official client
//! cannot tell them from a node, so what they reach is a ceiling for the nodes.
//!
//! A *responder* answers from one thread, and keeps nothing. The links of a *chain* receive a
//! batch, forward it and write it, with a thread for each client. None of them checks a byte.

use std::io::{self, BufRead as _, BufReader, IoSlice, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, Stdio};
use std::sync::Arc;
use std::thread;

use biplane_wire::request::PollMessages;
use biplane_wire::response::{
    ClusterMetadata, LoginReply, NodeRecord, NodeRole, NodeStatus, PolledMessages,
};
use biplane_wire::{
    ClientCode, Codec as _, Counted, HEADER_SIZE, Header as _, Name, Operation, ProtocolVersion,
    ReplyHeader, RequestHeader, SendMessages, Text32, result,
};
use rustix::buffer::spare_capacity;
use rustix::event::epoll;
use serde::{Deserialize, Serialize};

use crate::store::{Disk, Rules, Store};

/// What one process does.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Role {
    Responder,
    Link(Link),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Link {
    /// The first link answers clients, and the second completes its quorum.
    place: usize,
    next: Option<SocketAddr>,
    folder: PathBuf,
    rules: Rules,
}

/// Running processes. They and their data go with the value.
pub(crate) struct Ceiling {
    processes: Vec<Child>,
    /// The address of the process that was started last.
    address: Option<SocketAddr>,
}

impl Ceiling {
    const EMPTY: Self = Self {
        processes: Vec::new(),
        address: None,
    };

    pub(crate) fn responder() -> Self {
        let mut ceiling = Self::EMPTY;
        ceiling.start(&Role::Responder);
        ceiling
    }

    pub(crate) fn chain(links: usize, folder: &Path, rules: Rules) -> Self {
        let mut ceiling = Self::EMPTY;
        for place in (0..links).rev() {
            ceiling.start(&Role::Link(Link {
                place,
                next: ceiling.address,
                folder: folder.to_owned(),
                rules,
            }));
        }
        ceiling
    }

    fn start(&mut self, role: &Role) {
        let mut process = Command::new(std::env::current_exe().expect("this program"))
            .arg("--serve-ceiling")
            .arg(serde_json::to_string(role).expect("a role"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a process for the ceiling");
        let output = BufReader::new(process.stdout.take().expect("a pipe"));
        self.processes.push(process);
        let line = output.lines().next().expect("a line").expect("text");
        self.address = Some(line.parse().expect("an address"));
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address.expect("a process")
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Child::id).collect()
    }
}

impl Drop for Ceiling {
    fn drop(&mut self) {
        for process in self.processes.iter_mut().rev() {
            // This closes its input first.
            let _ = process.wait();
        }
    }
}

/// The child's part: prints its address, and serves until its input closes.
pub(crate) fn serve(role: &str) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    println!("{}", listener.local_addr()?);
    thread::spawn(|| {
        let _ = io::stdin().read(&mut [0]);
        process::exit(0);
    });
    match serde_json::from_str(role)? {
        Role::Responder => respond(&listener),
        Role::Link(link) => link.accept(&listener),
    }
}

/// A client writes a small request at once, so no read waits.
fn respond(listener: &TcpListener) -> io::Result<()> {
    const LISTENER: usize = usize::MAX;
    let key = |index: usize| epoll::EventData::new_u64(index as u64);
    let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    epoll::add(&poller, listener, key(LISTENER), epoll::EventFlags::IN)?;
    let mut connections: Vec<Connection> = Vec::new();
    let mut events = Vec::with_capacity(128);
    loop {
        // A tracer that attaches interrupts the wait.
        let _ = epoll::wait(&poller, spare_capacity(&mut events), None);
        for event in events.drain(..) {
            let index = event.data.u64() as usize;
            if index == LISTENER {
                let (socket, _) = listener.accept()?;
                let index = key(connections.len());
                epoll::add(&poller, &socket, index, epoll::EventFlags::IN)?;
                connections.push(Connection::new(socket)?);
                continue;
            }
            let connection = &mut connections[index];
            let served = connection.receive().and_then(|()| connection.answer());
            if served.is_err() {
                epoll::delete(&poller, connection.socket.get_ref())?;
            }
        }
    }
}

impl Link {
    fn accept(&self, listener: &TcpListener) -> io::Result<()> {
        let disk = Disk::start(self.folder.clone(), self.rules);
        thread::scope(|scope| {
            loop {
                let connection = Connection::new(listener.accept()?.0)?;
                let store = Store::new(Arc::clone(&disk));
                scope.spawn(|| self.carry(connection, store));
            }
        })
    }

    /// Until the connection ends. A link answers when a node of its place would.
    fn carry(&self, mut connection: Connection, mut store: Store) -> io::Result<()> {
        let mut next = self.next.map(TcpStream::connect).transpose()?;
        next.iter().try_for_each(|next| next.set_nodelay(true))?;
        let mut polled = Vec::new();
        loop {
            connection.receive()?;
            if connection.asks(ClientCode::PollMessages) {
                let poll = PollMessages::decode(&connection.body).map_err(io::Error::other)?;
                store.read(poll.strategy.value, &mut polled)?;
                let head = PolledMessages::head(0, store.last_offset(), poll.count);
                connection.reply(&head, &polled)?;
                continue;
            }
            if connection.header.operation() != Operation::SendMessages {
                connection.answer()?;
                continue;
            }
            let is_early = self.place == 1 && !self.rules.is_persisted;
            if is_early {
                connection.answer()?;
            }
            if let Some(next) = &mut next {
                write_all(next, [connection.header.bytes(), &connection.body])?;
            }
            let (metadata, start) =
                SendMessages::decode_metadata(&connection.body).map_err(io::Error::other)?;
            let messages = metadata.messages_count;
            store.append(&mut connection.body[start..], messages)?;
            if let (0, Some(next)) = (self.place, &mut next) {
                next.read_exact(&mut [0; HEADER_SIZE])?;
            }
            if self.place <= 1 && !is_early {
                connection.answer()?;
            }
        }
    }
}

/// With the last request.
struct Connection {
    socket: BufReader<TcpStream>,
    header: RequestHeader,
    body: Vec<u8>,
}

impl Connection {
    fn new(socket: TcpStream) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        Ok(Self {
            socket: BufReader::new(socket),
            header: RequestHeader::new(biplane_wire::Command::Request),
            body: Vec::new(),
        })
    }

    fn receive(&mut self) -> io::Result<()> {
        let mut header = [0; HEADER_SIZE];
        self.socket.read_exact(&mut header)?;
        self.header = *RequestHeader::over(&header);
        let size = self.header.frame.size() as usize;
        self.body.resize(size - HEADER_SIZE, 0);
        self.socket.read_exact(&mut self.body)
    }

    fn asks(&self, code: ClientCode) -> bool {
        self.header.operation() == Operation::NonReplicated && self.header.code() == code.as_u32()
    }

    /// Only a login and the roster need more than an empty success.
    fn answer(&mut self) -> io::Result<()> {
        let body = if self.header.operation() == Operation::Register {
            let login = LoginReply {
                user_id: 0,
                session: 1,
                protocol_version: ProtocolVersion::CURRENT.0,
                server_version: Name::new("ceiling").expect("a name"),
            };
            result::success(&login.encode())
        } else if self.asks(ClientCode::GetClusterMetadata) {
            roster(self.socket.get_ref().local_addr()?.port())
        } else {
            Vec::new()
        };
        self.reply(&body, &[])
    }

    fn reply(&mut self, head: &[u8], rest: &[u8]) -> io::Result<()> {
        let mut reply = ReplyHeader::new(biplane_wire::Command::Reply);
        let size = HEADER_SIZE + head.len() + rest.len();
        reply.frame.set_size(size as u32);
        reply.set_request_checksum(self.header.request_checksum());
        reply.set_client(self.header.client());
        reply.set_request(self.header.request());
        reply.set_operation(self.header.operation());
        write_all(self.socket.get_mut(), [reply.bytes(), head, rest])
    }
}

fn roster(port: u16) -> Vec<u8> {
    let name = Text32("ceiling");
    let node = NodeRecord {
        name,
        ip: Text32("127.0.0.1"),
        tcp: port,
        quic: 0,
        http: 0,
        websocket: 0,
        role: NodeRole::Primary,
        status: NodeStatus::Healthy,
    };
    let nodes = Counted(vec![node]);
    ClusterMetadata { name, nodes }.encode()
}

fn write_all<const N: usize>(socket: &mut TcpStream, parts: [&[u8]; N]) -> io::Result<()> {
    let mut slices = parts.map(IoSlice::new);
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        let written = socket.write_vectored(rest)?;
        IoSlice::advance_slices(&mut rest, written);
    }
    Ok(())
}
