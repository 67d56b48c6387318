//! As much of NATS's text protocol as it takes to send a request and read its reply.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd as _, RawFd};
use std::time::{Duration, Instant};

use serde_json::Value;

/// A connection to one server. After an error it is of no further use.
pub(crate) struct NatsClient {
    socket: BufReader<TcpStream>,
    inbox: String,
    answer_limit: Duration,
}

impl NatsClient {
    pub(crate) fn connect(address: SocketAddr, answer_limit: Duration) -> io::Result<Self> {
        let mut socket = TcpStream::connect_timeout(&address, answer_limit)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(answer_limit))?;
        socket.set_write_timeout(Some(answer_limit))?;
        let inbox = format!("inbox.{}.{}", address.port(), socket.local_addr()?.port());
        let greeting = format!("CONNECT {{\"verbose\":false}}\r\nSUB {inbox} 1\r\n");
        socket.write_all(greeting.as_bytes())?;
        Ok(Self {
            socket: BufReader::new(socket),
            inbox,
            answer_limit,
        })
    }

    /// JetStream's reply to a publication or to a call of its API, unless that is an error.
    pub(crate) fn request(&mut self, subject: &str, payload: &[u8]) -> io::Result<Value> {
        self.post(&self.frame(subject, payload))?;
        self.reply()
    }

    pub(crate) fn socket(&self) -> RawFd {
        self.socket.get_ref().as_raw_fd()
    }

    /// The bytes of a request on this connection.
    pub(crate) fn frame(&self, subject: &str, payload: &[u8]) -> Vec<u8> {
        let head = format!("PUB {subject} {} {}\r\n", self.inbox, payload.len());
        [head.as_bytes(), payload, b"\r\n"].concat()
    }

    /// Writes a [`Self::frame`], and leaves the reply to the caller.
    pub(crate) fn post(&mut self, frame: &[u8]) -> io::Result<()> {
        self.socket.get_mut().write_all(frame)
    }

    /// Reads the reply to a publication. The usual reply takes no parser and no allocation.
    pub(crate) fn acknowledgement(&mut self) -> io::Result<()> {
        let length_at = "MSG ".len() + self.inbox.len() + " 1 ".len();
        let received = self.socket.fill_buf()?;
        // An error's JSON begins with the key "error".
        if let Some(
            [
                tens @ b'1'..=b'9',
                ones @ b'0'..=b'9',
                b'\r',
                b'\n',
                rest @ ..,
            ],
        ) = received.get(length_at..)
            && rest.len() == usize::from((tens - b'0') * 10 + (ones - b'0')) + "\r\n".len()
            && rest.starts_with(b"{\"stream\"")
        {
            let length = received.len();
            self.socket.consume(length);
            return Ok(());
        }
        self.reply().map(drop)
    }

    fn reply(&mut self) -> io::Result<Value> {
        let reply: Value = serde_json::from_slice(&self.next_message()?)?;
        if let Some(error) = reply.get("error") {
            return Err(io::Error::other(error.to_string()));
        }
        Ok(reply)
    }

    fn next_message(&mut self) -> io::Result<Vec<u8>> {
        let start = Instant::now();
        while start.elapsed() < self.answer_limit {
            let mut line = String::new();
            self.socket.read_line(&mut line)?;
            let mut words = line.split_whitespace();
            match words.next() {
                Some("MSG") => {
                    let length = words.next_back().unwrap_or_default();
                    let length: usize = length.parse().map_err(io::Error::other)?;
                    let mut payload = vec![0; length + "\r\n".len()];
                    self.socket.read_exact(&mut payload)?;
                    payload.truncate(length);
                    return Ok(payload);
                }
                Some("PING") => self.socket.get_mut().write_all(b"PONG\r\n")?,
                Some("INFO") => {}
                Some(_) => return Err(io::Error::other(line)),
                None => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}
