//! A client of the binary protocol over any transport, which can also stop within a frame.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};

use async_tungstenite::tungstenite;
use biplane_wire::{
    ClientCode, ClientId, Command, HEADER_SIZE, Message, Operation, ProtocolVersion, ReplyHeader,
    RequestHeader, RequestNumber,
};

use super::nodes::{Node, Nodes, STREAM, Start, WAIT};
use crate::support::polled::RawPolled;
use crate::support::raw_client::{poll_body, send_body};
use crate::support::web_tls::Certificate;
use crate::support::{PASSWORD, TestFolder, USER};

trait Stream: Read + Write + Send {}
impl<S: Read + Write + Send> Stream for S {}

/// A way to reach a node.
#[derive(Clone, Copy)]
pub(crate) struct Door<'a> {
    pub(crate) node: &'a Node,
    pub(crate) is_websocket: bool,
    pub(crate) tls: Option<&'a Certificate>,
}

/// Runs `test` side by side for TCP and WebSocket, with TLS and without, each on its own node.
pub(crate) fn on_every_transport(sections: &str, test: impl Fn(Door<'_>) + Sync) {
    let folder = TestFolder::new();
    let certificate = Certificate::new(folder.path(), "node");
    let run = |is_websocket: bool, tls: Option<&Certificate>| {
        let listener = if is_websocket { "websocket" } else { "tcp" };
        let secured = tls.map(|it| it.section().replacen("http", listener, 1));
        let sections = &format!("{sections}\n{}", secured.unwrap_or_default());
        let nodes: Nodes = Start {
            sections,
            ..Start::default()
        }
        .ready();
        let node = &nodes.all[0];
        test(Door {
            node,
            is_websocket,
            tls,
        });
    };
    std::thread::scope(|scope| {
        for tls in [None, Some(&certificate)] {
            for is_websocket in [false, true] {
                let name = format!("websocket {is_websocket}, TLS {}", tls.is_some());
                let thread = std::thread::Builder::new().name(name);
                thread
                    .spawn_scoped(scope, move || run(is_websocket, tls))
                    .unwrap();
            }
        }
    });
}

pub(crate) struct Link {
    stream: Box<dyn Stream>,
    is_websocket: bool,
    client: ClientId,
    session: u64,
    request: u64,
}

impl<'a> Door<'a> {
    pub(crate) fn tcp(node: &'a Node) -> Self {
        Self {
            node,
            is_websocket: false,
            tls: None,
        }
    }

    pub(crate) fn connect(&self) -> Link {
        static CLIENTS: AtomicU64 = AtomicU64::new(1);
        let address = if self.is_websocket {
            self.node.websocket
        } else {
            self.node.tcp
        };
        let mut stream: Box<dyn Stream> = match self.tls {
            Some(tls) => Box::new(tls.session(address, &[]).expect("a TLS session")),
            None => {
                let socket = TcpStream::connect(address).expect("a connection");
                socket.set_read_timeout(Some(WAIT)).unwrap();
                socket.set_nodelay(true).unwrap();
                Box::new(socket)
            }
        };
        if self.is_websocket {
            let upgraded = tungstenite::client(format!("ws://{address}"), &mut stream);
            assert!(upgraded.is_ok(), "no WebSocket");
        }
        Link {
            stream,
            is_websocket: self.is_websocket,
            client: ClientId(CLIENTS.fetch_add(1, Ordering::Relaxed).into()),
            session: 0,
            request: 0,
        }
    }

    pub(crate) fn login(&self) -> Link {
        let mut link = self.connect();
        link.log_in();
        link
    }
}

impl Link {
    pub(crate) fn frame(&mut self, code: ClientCode, body: &[u8]) -> Vec<u8> {
        self.request += 1;
        let mut header = RequestHeader::new(Command::Request);
        header.set_client(self.client);
        header.set_operation(code.operation());
        if code.operation() == Operation::NonReplicated {
            header.set_code(code.as_u32());
        }
        header.set_session(self.session);
        header.set_request(RequestNumber(self.request));
        Message::from_parts(header, body).to_vec()
    }

    /// Sends the beginning of a frame of `size` bytes.
    pub(crate) fn begin(&mut self, size: usize, bytes: &[u8]) -> io::Result<()> {
        if self.is_websocket {
            // Binary, with a mask of zeros.
            let head = [&[0x82, 0xff][..], &(size as u64).to_be_bytes(), &[0; 4]];
            self.stream.write_all(&head.concat())?;
        }
        self.more(bytes)
    }

    pub(crate) fn more(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }

    pub(crate) fn post(&mut self, code: ClientCode, body: &[u8]) {
        let frame = self.frame(code, body);
        self.begin(frame.len(), &frame)
            .expect("the request is sent");
    }

    pub(crate) fn post_login(&mut self) {
        let mut body = ProtocolVersion::CURRENT.0.to_le_bytes().to_vec();
        for text in ["raw", "1", USER, PASSWORD] {
            body.push(text.len() as u8);
            body.extend_from_slice(text.as_bytes());
        }
        body.extend_from_slice(&[0; 4]);
        let mut header = RequestHeader::new(Command::Request);
        header.set_client(self.client);
        header.set_operation(Operation::Register);
        let frame = Message::from_parts(header, &body).to_vec();
        self.begin(frame.len(), &frame).expect("the login is sent");
    }

    pub(crate) fn log_in(&mut self) {
        self.post_login();
        self.await_login();
    }

    pub(crate) fn await_login(&mut self) {
        self.session = self.success().header::<ReplyHeader>().op().0;
        assert_ne!(self.session, 0);
    }

    fn bytes(&mut self, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; count];
        self.stream.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn answer(&mut self) -> io::Result<Message> {
        if self.is_websocket {
            match self.bytes(2)?[..] {
                [0x82, 126] => self.bytes(2)?,
                [0x82, 127] => self.bytes(8)?,
                _ => return Err(io::ErrorKind::ConnectionAborted.into()),
            };
        }
        let mut frame = self.bytes(HEADER_SIZE)?;
        let size = u32::from_le_bytes(frame[48..52].try_into().unwrap()) as usize;
        frame.extend_from_slice(&self.bytes(size - HEADER_SIZE)?);
        Ok(Message::from_bytes(&frame).expect("a frame"))
    }

    /// A reply of `count` bytes, below 126, that has no header.
    pub(crate) fn short_answer(&mut self, count: u8) -> Vec<u8> {
        if self.is_websocket {
            assert_eq!(self.bytes(2).expect("a message"), [0x82, count]);
        }
        self.bytes(count.into()).expect("a reply")
    }

    pub(crate) fn status(&mut self) -> u32 {
        self.answer()
            .expect("a reply")
            .header::<ReplyHeader>()
            .status()
    }

    pub(crate) fn success(&mut self) -> Message {
        let reply = self.answer().expect("a reply");
        assert_eq!(reply.header::<ReplyHeader>().status(), 0);
        reply
    }

    pub(crate) fn ping(&mut self) {
        self.post(ClientCode::Ping, &[]);
        self.success();
    }

    /// Waits until the node has closed the connection without another reply.
    pub(crate) fn assert_closed(&mut self) {
        let error = self.answer().expect_err("no reply");
        assert_ne!(error.kind(), io::ErrorKind::WouldBlock, "it is still open");
    }

    /// A frame that sends one message of `size` bytes to partition 0.
    pub(crate) fn send_frame(&mut self, topic: &str, size: usize) -> Vec<u8> {
        let body = send_body(STREAM, topic, 0, 1, &vec![7; size]);
        self.frame(ClientCode::SendMessages, &body)
    }

    /// Tries again while the node says so, as clients do.
    pub(crate) fn send(&mut self, topic: &str, size: usize) {
        let frame = self.send_frame(topic, size);
        crate::support::wait_until("an accepted send", WAIT, || {
            self.begin(frame.len(), &frame)
                .expect("the request is sent");
            let status = self.status();
            assert!(matches!(status, 0 | 58), "status {status}");
            (status == 0).then_some(()).ok_or("not accepted".to_owned())
        });
    }

    /// Asks for all messages of partition 0.
    pub(crate) fn post_poll(&mut self, topic: &str) {
        let poll = poll_body(STREAM, topic, 0, 0, u32::MAX);
        self.post(ClientCode::PollMessages, &poll);
    }

    /// How many messages a poll returns; tries again while the node says so.
    pub(crate) fn poll(&mut self, topic: &str) -> usize {
        crate::support::wait_until("an accepted poll", WAIT, || {
            self.post_poll(topic);
            let reply = self.answer().expect("a reply");
            match reply.header::<ReplyHeader>().status() {
                0 => Ok(RawPolled::decode(reply.body()).unwrap().messages.len()),
                58 => Err("not accepted".to_owned()),
                status => panic!("status {status}"),
            }
        })
    }
}
