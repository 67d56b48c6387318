//! HTTP over TLS: a certificate for loopback, and sessions that believe nothing else.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_rustls::pki_types::ServerName;
use futures_rustls::rustls;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::web::{WebAnswer, parse};

const ANSWER_LIMIT: Duration = Duration::from_secs(45);

/// A session of a client.
pub(crate) type Session = StreamOwned<ClientConnection, TcpStream>;

/// A certificate as files, and a client that trusts its issuer.
#[derive(Debug)]
pub(crate) struct Certificate {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    /// Seconds since the epoch.
    pub(crate) expiry: i64,
    pub(super) roots: Arc<RootCertStore>,
}

/// A certificate authority.
pub(crate) struct Authority {
    pub(crate) cert: PathBuf,
    issuer: rcgen::CertifiedIssuer<'static, rcgen::KeyPair>,
}

impl Authority {
    pub(crate) fn new(folder: &Path) -> Self {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "authority");
        let key = rcgen::KeyPair::generate().expect("a key");
        let issuer = rcgen::CertifiedIssuer::self_signed(params, key).expect("a certificate");
        let cert = folder.join("authority.cert");
        fs::write(&cert, issuer.pem()).expect("a file");
        Self { cert, issuer }
    }
}

impl Certificate {
    /// Makes one in `folder`; `name` tells it from others.
    pub(crate) fn new(folder: &Path, name: &str) -> Self {
        Self::issue(folder, name, "127.0.0.1", 365, None)
    }

    /// One for `host` that expires in so many days. The file has the whole chain.
    pub(crate) fn issue(
        folder: &Path,
        name: &str,
        host: &str,
        days: i64,
        by: Option<&Authority>,
    ) -> Self {
        let mut params = rcgen::CertificateParams::new([host.to_owned()]).expect("a name");
        params.not_after = time::OffsetDateTime::now_utc() + time::Duration::days(days);
        // The official QUIC client accepts no other kind.
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let made = by.map_or_else(
            || params.self_signed(&key),
            |it| params.signed_by(&key, &it.issuer),
        );
        let made = made.expect("a certificate");
        let chain = made.pem() + by.map(|it| it.issuer.pem()).unwrap_or_default().as_str();
        let path = |end: &str| folder.join(format!("{name}.{end}"));
        fs::write(path("cert"), chain).expect("a file");
        fs::write(path("key"), key.serialize_pem()).expect("a file");
        let mut roots = RootCertStore::empty();
        roots
            .add(by.map_or(made.der(), |it| it.issuer.der()).clone())
            .expect("a root");
        Self {
            expiry: params.not_after.unix_timestamp(),
            cert: path("cert"),
            key: path("key"),
            roots: Arc::new(roots),
        }
    }

    /// The section of the configuration that shows it.
    pub(crate) fn section(&self) -> String {
        format!(
            "[http.tls]\nenabled = true\ncert_file = {:?}\nkey_file = {:?}\n",
            self.cert, self.key
        )
    }

    /// The section that shows it to QUIC clients.
    pub(crate) fn quic_section(&self) -> String {
        format!(
            "[quic.certificate]\nself_signed = false\ncert_file = {:?}\nkey_file = {:?}\n",
            self.cert, self.key
        )
    }

    /// A session in which the client offers these protocols.
    ///
    /// # Errors
    /// What the socket or the library said.
    pub(crate) fn session(&self, address: SocketAddr, alpn: &[&str]) -> Result<Session, String> {
        #[allow(deprecated, reason = "the provider of the server")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(Arc::clone(&self.roots))
            .with_no_client_auth();
        config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        let told = |error: std::io::Error| error.to_string();
        let mut socket =
            TcpStream::connect_timeout(&address, Duration::from_secs(2)).map_err(told)?;
        socket.set_read_timeout(Some(ANSWER_LIMIT)).map_err(told)?;
        let name = ServerName::IpAddress(address.ip().into());
        let mut session =
            ClientConnection::new(Arc::new(config), name).map_err(|error| error.to_string())?;
        while session.is_handshaking() {
            session.complete_io(&mut socket).map_err(told)?;
        }
        Ok(StreamOwned::new(session, socket))
    }

    /// Sends these very bytes and reads an answer.
    ///
    /// # Errors
    /// What the socket or the library said, or what is wrong with the answer.
    pub(crate) fn raw(&self, address: SocketAddr, bytes: &[u8]) -> Result<WebAnswer, String> {
        let mut session = self.session(address, &["http/1.1"])?;
        let sent = session.write_all(bytes);
        let mut answer = Vec::new();
        // A connection may end without the farewell of TLS; the length of the body tells whether
        // something is missing.
        let read = session.read_to_end(&mut answer);
        parse(&answer).ok_or_else(|| format!("no answer (sent {sent:?}, read {read:?})"))
    }
}
