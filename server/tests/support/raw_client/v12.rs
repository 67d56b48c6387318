//! Sessions of client protocol 0.12, which outlive their connections.

use std::net::SocketAddr;

use biplane_wire::request::ClientVersion;
use biplane_wire::v12::{self, BindSession, Secret, code};
use biplane_wire::{ClientId, Codec as _, Name, Operation};

use super::{RawClient, RawError};

const SECRET: &[u8; 32] = b"the secret of all these sessions";

fn version() -> ClientVersion<'static> {
    ClientVersion {
        protocol: v12::VERSION,
        sdk_name: Name::new("raw").expect("a name"),
        sdk_version: Name::new("1").expect("a name"),
    }
}

/// A session that has no connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DetachedSession {
    client: u128,
    epoch: u64,
}

impl DetachedSession {
    /// Logs in with a token, or with a name and a password, and closes the connection.
    pub(crate) fn log_in(address: SocketAddr, credentials: &[&str]) -> Result<Self, RawError> {
        let mut raw = RawClient::connect(address)?;
        let mut prefix = version().encode();
        Secret::new(SECRET).write(&mut prefix);
        raw.register_after(prefix, credentials)?;
        Ok(Self {
            client: raw.client,
            epoch: raw.session,
        })
    }

    /// Opens a connection of this session. It sends no credential.
    pub(crate) fn bind(self, address: SocketAddr) -> Result<RawClient, RawError> {
        let mut raw = RawClient {
            client: self.client,
            session: self.epoch,
            ..RawClient::connect(address)?
        };
        let (client, secret) = (ClientId(self.client), Secret::new(SECRET));
        let body = BindSession::new(version(), client, self.epoch, 0, secret).encode();
        raw.ask(Operation::NonReplicated, code::BIND_SESSION, &body)?;
        Ok(raw)
    }
}
