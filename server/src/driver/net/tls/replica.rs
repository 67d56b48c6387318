//! TLS between replicas (chapter 02 section 8): version 1.3, one protocol name, no client
//! certificates, no resumption, and a value exported from each session that the replica handshake
//! hashes into both of its codes.

use std::io;
use std::sync::Arc;

use biplane_handshake::{ALPN, Channel, EXPORTER_LABEL, EXPORTER_LENGTH};
use futures_rustls::pki_types::ServerName;
use futures_rustls::rustls::server::NoServerSessionStorage;
use futures_rustls::rustls::version::TLS13;
use futures_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tracing::warn;

use super::served::Source;
use super::trust::{Bundle, Trust};
use super::{FileKeys, TlsError, TlsRefusal};
use crate::config::ClusterTls;
use crate::driver::net::hosts::Host;
use crate::driver::os::runtime::TcpStream;

const KEYS: FileKeys = FileKeys {
    cert_file: "cluster.tls.cert_file",
    key_file: "cluster.tls.key_file",
};
const CA_KEY: &str = "cluster.tls.ca_file";

/// Both roles of a node, ready for any number of sessions.
#[derive(Clone)]
pub(crate) struct ReplicaTls {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

/// A session whose handshake is complete.
#[derive(Debug)]
pub(crate) struct Session {
    /// The stream inside it.
    pub(crate) stream: TlsStream<TcpStream>,
    /// What the replica handshake hashes.
    pub(crate) channel: Channel,
}

impl ReplicaTls {
    /// Loads the files, or generates a certificate for `own`, the node's roster `ip`.
    ///
    /// # Errors
    /// [`TlsError`] that names the key of the configuration.
    pub(crate) fn load(section: &ClusterTls, own: &str) -> Result<Self, TlsError> {
        let source = if section.self_signed {
            if section.names_a_file() {
                warn!("cluster.tls.self_signed is on: the files of cluster.tls are not used");
            }
            Source::generated(KEYS, own)
        } else {
            Source {
                required: Some(own.to_owned()),
                ..Source::files(KEYS, &section.cert_file, &section.key_file)
            }
        };
        let (mut server, _) = source.serve(&[&TLS13])?;
        let trust = match section.self_signed {
            true => Trust::Any,
            false => Trust::Issued(Bundle::watch(CA_KEY, &section.ca_file)?),
        };
        let mut client = trust.client(&[&TLS13]);
        client.alpn_protocols = vec![ALPN.to_vec()];
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok(Self {
            connector: TlsConnector::from(Arc::new(client)),
            acceptor: TlsAcceptor::from(Arc::new(server)),
        })
    }

    /// The client's side, towards the roster address `peer`.
    pub(crate) async fn dial(&self, stream: TcpStream, peer: &Host) -> Result<Session, TlsRefusal> {
        // The certificate needs what the roster says, as an IP SAN or a DNS SAN.
        let name = ServerName::try_from(peer.to_string())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let stream = self.connector.connect(name, stream).await?;
        Session::check(stream.into())
    }

    /// The server's side.
    pub(crate) async fn accept(&self, stream: TcpStream) -> Result<Session, TlsRefusal> {
        let stream = self.acceptor.accept(stream).await?;
        Session::check(stream.into())
    }
}

impl Session {
    /// A peer that offers no protocol at all passes the library's check, but no replica does that.
    fn check(stream: TlsStream<TcpStream>) -> Result<Self, TlsRefusal> {
        let (_, session) = stream.get_ref();
        if session.alpn_protocol() != Some(ALPN) {
            return Err(TlsRefusal::NoProtocol);
        }
        let exporter = match &stream {
            TlsStream::Client(inner) => {
                let (_, session) = inner.get_ref();
                session.export_keying_material([0; EXPORTER_LENGTH], EXPORTER_LABEL, None)?
            }
            TlsStream::Server(inner) => {
                let (_, session) = inner.get_ref();
                session.export_keying_material([0; EXPORTER_LENGTH], EXPORTER_LABEL, None)?
            }
        };
        Ok(Self {
            stream,
            channel: Channel::Tls { exporter },
        })
    }
}
