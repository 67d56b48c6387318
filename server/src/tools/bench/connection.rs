//! A client connection of a benchmark. It goes to exactly the given port and retries nothing, so
//! that the figures measure only the server.

use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, RawFd};
use std::time::Duration;

use biplane_wire::request::LoginPassword;
use biplane_wire::v12::{self, Context};
use biplane_wire::{
    Codec as _, Message, Name, Operation, ProtocolVersion, RequestNumber, Text8, Text32,
};

use super::BenchError;
use super::transport::{Protocol, Transport};
use crate::tools::connect::ClearText;
use crate::tools::connect::Error;
use crate::tools::connect::link::{self, Client, Link};

const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// A connection that has logged in.
#[derive(Debug)]
pub(super) struct Connection {
    link: Link,
    /// The socket's descriptor, which `link` owns and closes.
    pub(super) socket: RawFd,
    pub(super) protocol: Protocol,
    /// Sent with each request, so that the node can check the partition's incarnation. Zero in
    /// protocol 0.11.
    pub(super) context: Context,
}

impl Connection {
    /// Connects and logs in.
    pub(super) fn login(
        transport: &Transport,
        address: SocketAddr,
        user: &str,
        password: &str,
    ) -> Result<Self, BenchError> {
        let invalid = |_| BenchError::Credentials;
        let credentials = LoginPassword {
            username: Name::new(user).map_err(invalid)?,
            password: Text8::new(password).map_err(invalid)?,
            context: Text32(""),
        };
        Self::login_with(transport, address, &credentials.encode())
    }

    /// Connects and logs in. `credentials` is the encoded password or token, which is appended to
    /// the login request.
    pub(super) fn login_with(
        transport: &Transport,
        address: SocketAddr,
        credentials: &[u8],
    ) -> Result<Self, BenchError> {
        if transport.tls.is_none() {
            let allowed = ClearText::new(false).check(address, "For TLS, pass --cert-file");
            allowed.map_err(|error| BenchError::Options(error.to_string()))?;
        }
        let unreachable = |source| BenchError::Connect { address, source };
        let stream = link::connect(address).map_err(unreachable)?;
        let socket = stream.as_raw_fd();
        let stream = link::stream_over(stream, address, transport.tls.clone(), ANSWER_LIMIT);
        let stream = stream.map_err(unreachable)?;
        let version = match transport.protocol {
            Protocol::V11 => ProtocolVersion::CURRENT,
            Protocol::V12 => v12::VERSION,
        };
        let client = Client::new("biplane-bench", version).map_err(failure)?;
        Ok(Self {
            link: Link::log_in(stream, &client, credentials).map_err(failure)?,
            socket,
            protocol: transport.protocol,
            context: Context::default(),
        })
    }

    /// Sends a request that is not replicated, and returns its reply.
    pub(super) fn read(&mut self, code: u32, body: &[u8]) -> Result<Message, BenchError> {
        self.link.read(code, self.context, body).map_err(failure)
    }

    /// Sends a replicated request whose body is `prefix` and then `body`, and returns its reply.
    pub(super) fn replicate(
        &mut self,
        operation: Operation,
        prefix: &[u8],
        body: &[u8],
    ) -> Result<Message, BenchError> {
        self.link
            .replicate(operation, self.context, prefix, body)
            .map_err(failure)
    }

    /// Writes the request of [`Self::replicate`], and leaves its reply to [`Self::wait_for_reply`].
    pub(super) fn post(
        &mut self,
        operation: Operation,
        prefix: &[u8],
        body: &[u8],
    ) -> Result<RequestNumber, BenchError> {
        self.link
            .post(operation, self.context, prefix, body)
            .map_err(failure)
    }

    pub(super) fn wait_for_reply(&mut self, asked: RequestNumber) -> Result<Message, BenchError> {
        self.link.wait_for_reply(asked).map_err(failure)
    }
}

/// What follows the result section of a reply to a metadata operation.
pub(super) fn payload(reply: &Message) -> Result<&[u8], BenchError> {
    link::payload(reply).map_err(failure)
}

fn failure(error: Error) -> BenchError {
    match error {
        Error::Broken(source) => BenchError::Io(source),
        Error::Status(status) => BenchError::Status(status),
        Error::Evicted(reason) => BenchError::Evicted(format!("{reason:?}")),
        Error::Protocol(what) => BenchError::Protocol(what),
        other => BenchError::Options(other.to_string()),
    }
}
