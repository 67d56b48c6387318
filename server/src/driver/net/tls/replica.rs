//! TLS between replicas (chapter 02 section 8): version 1.3, one protocol name, no client
//! certificates, no resumption, and a value exported from each session that the replica handshake
//! hashes into both of its codes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use biplane_handshake::{ALPN, Channel, EXPORTER_LABEL, EXPORTER_LENGTH};
use futures::AsyncReadExt as _;
use futures_rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use futures_rustls::rustls::server::{Acceptor, NoServerSessionStorage};
use futures_rustls::rustls::version::TLS13;
use futures_rustls::rustls::{self, CertificateError, ServerConfig};
use futures_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream};
use tracing::warn;

use super::served::Source;
use super::trust::{Bundle, Trust};
use super::{FileKeys, TlsError, TlsRefusal, invalid};
use crate::config::ClusterTls;
use crate::driver::net::hosts::Host;
use crate::driver::net::stream::is_hang_up;
use crate::driver::os::reload::{self, Check};
use crate::driver::os::runtime::TcpStream;

pub(super) const KEYS: FileKeys = FileKeys {
    cert_file: "cluster.tls.cert_file",
    key_file: "cluster.tls.key_file",
};
pub(super) const CA_KEY: &str = "cluster.tls.ca_file";

/// Both roles of a node, ready for any number of sessions.
#[derive(Clone)]
pub(crate) struct ReplicaTls {
    connector: TlsConnector,
    server: Arc<ServerConfig>,
    /// Warns while `ca_file` does not trust the certificate in use.
    _issuer_check: Option<Arc<Check>>,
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
        let (mut server, trust, issuer_check) = if section.self_signed {
            if section.names_a_file() {
                warn!("cluster.tls.self_signed is on: the files of cluster.tls are not used");
            }
            let (server, _) = Source::generated(KEYS, own).serve(&[&TLS13])?;
            (server, Trust::Any, None)
        } else {
            // First, so that it is reloaded first when both files change at once.
            let bundle = Bundle::watch(CA_KEY, &section.ca_file)?;
            let issuers = Arc::clone(&bundle);
            let source = Source {
                authorities: Some(Arc::clone(&bundle)),
                required: Some(own.to_owned()),
                check_issuer: Some(Box::new(move |chain, file| {
                    check_issuer(&issuers.get(), chain, file)
                })),
                ..Source::files(KEYS, &section.cert_file, &section.key_file)
            };
            let (server, served) = source.serve(&[&TLS13])?;
            let trust = Trust::Issued(Arc::clone(&bundle));
            let file = PathBuf::from(&section.cert_file);
            let check = Check::new(reload::FAILED, move || {
                check_issuer(&bundle.get(), &served.get().cert, &file)
            });
            (server, trust, Some(check))
        };
        let mut client = trust.client(&[&TLS13]);
        client.alpn_protocols = vec![ALPN.to_vec()];
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok(Self {
            connector: TlsConnector::from(Arc::new(client)),
            server: Arc::new(server),
            _issuer_check: issuer_check,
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

    /// The server's side. `None` for a probe, which hangs up without a sign of being a replica.
    pub(crate) async fn accept(&self, stream: TcpStream) -> Result<Option<Session>, TlsRefusal> {
        let start = match LazyConfigAcceptor::new(Acceptor::default(), stream).await {
            Err(error) if is_hang_up(&error) => return Ok(None),
            start => start?,
        };
        let is_replica = start
            .client_hello()
            .alpn()
            .is_some_and(|mut names| names.any(|name| name == ALPN));
        let session = start.into_stream(Arc::clone(&self.server));
        if is_replica {
            // Here a hang-up is a failure: Apache Iggy refuses a certificate without an alert.
            return Session::check(session.await?.into()).map(Some);
        }
        let first_byte = async { session.await?.read(&mut [0]).await };
        match first_byte.await {
            Ok(1..) => Err(TlsRefusal::NoProtocol),
            Err(error) if !is_hang_up(&error) => Err(error.into()),
            _ => Ok(None),
        }
    }
}

/// Whether a peer with the same `ca_file` as this node accepts the chain of `file`.
pub(super) fn check_issuer(
    bundle: &Bundle,
    chain: &[CertificateDer<'_>],
    file: &Path,
) -> Result<(), TlsError> {
    match distrust(bundle, chain) {
        Some(reason) => Err(invalid(KEYS.cert_file, file, reason)),
        None => Ok(()),
    }
}

/// Why a node with this `ca_file` refuses `chain`, if it does.
pub(super) fn distrust(bundle: &Bundle, chain: &[CertificateDer<'_>]) -> Option<String> {
    let verified = bundle.verify(&chain[0], &chain[1..], UnixTime::now());
    verified.err().map(|error| {
        let why = match error {
            // The library's words for these have the time, so they would be new at every poll.
            rustls::Error::InvalidCertificate(
                CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYetContext { .. },
            ) => "it or its issuer has expired, or is not valid yet".to_owned(),
            other => other.to_string(),
        };
        format!("{CA_KEY} does not trust the certificate ({why}); peers will refuse it")
    })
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
