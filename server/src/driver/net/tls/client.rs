//! TLS towards clients (chapter 02 section 10.4): versions 1.2 and 1.3, no protocol names, no
//! client certificates.

use std::path::Path;
use std::sync::Arc;

use futures_rustls::rustls::version::{TLS12, TLS13};
use futures_rustls::{TlsAcceptor, TlsStream};
use tracing::info;

use super::served::Source;
use super::{FileKeys, TlsError, TlsRefusal};
use crate::config::ListenerTls;
use crate::driver::os::runtime::TcpStream;

/// The keys of the TCP listener.
pub(crate) const TCP_KEYS: FileKeys = FileKeys {
    cert_file: "tcp.tls.cert_file",
    key_file: "tcp.tls.key_file",
};
/// Those of the WebSocket listener.
pub(crate) const WEBSOCKET_KEYS: FileKeys = FileKeys {
    cert_file: "websocket.tls.cert_file",
    key_file: "websocket.tls.key_file",
};
/// The name in a certificate that is generated.
pub(super) const GENERATED_NAME: &str = "localhost";

pub(super) fn generates(section: &ListenerTls) -> bool {
    section.self_signed && !Path::new(&section.cert_file).exists()
}

/// The server's side, ready for any number of sessions.
#[derive(Clone)]
pub(crate) struct ClientTls {
    acceptor: TlsAcceptor,
}

impl ClientTls {
    /// Loads the files. With `self_signed` a certificate is generated instead, but only while the
    /// file of the certificate does not exist (chapter 09 section 5.11).
    ///
    /// # Errors
    /// [`TlsError`] that names the key of the configuration.
    pub(crate) fn load(keys: FileKeys, section: &ListenerTls) -> Result<Self, TlsError> {
        let mut source = Source::files(keys, &section.cert_file, &section.key_file);
        if generates(section) {
            info!(
                name = GENERATED_NAME,
                "generating a self-signed certificate for clients"
            );
            source.generated = Some(GENERATED_NAME.to_owned());
        }
        let (config, _) = source.serve(&[&TLS13, &TLS12])?;
        Ok(Self {
            acceptor: TlsAcceptor::from(Arc::new(config)),
        })
    }

    /// Makes a session with a client.
    pub(crate) async fn accept(
        &self,
        socket: TcpStream,
    ) -> Result<TlsStream<TcpStream>, TlsRefusal> {
        Ok(self.acceptor.accept(socket).await?.into())
    }
}
