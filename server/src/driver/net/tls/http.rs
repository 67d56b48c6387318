//! TLS of the HTTP listener, and of the requests that it forwards to other nodes.

use std::sync::Arc;

use futures_rustls::TlsAcceptor;
use futures_rustls::rustls::{ClientConfig, DEFAULT_VERSIONS};

use super::served::Source;
use super::trust::{Bundle, Trust};
use super::{FileKeys, TlsError};
use crate::config::Config;

pub(super) const KEYS: FileKeys = FileKeys {
    cert_file: "http.tls.cert_file",
    key_file: "http.tls.key_file",
};
pub(super) const CA_KEY: &str = "http.tls.ca_file";

/// Both roles of a node.
pub(crate) struct HttpTlsFiles {
    pub(crate) acceptor: TlsAcceptor,
    pub(crate) client: Arc<ClientConfig>,
}

impl HttpTlsFiles {
    /// Loads the files.
    ///
    /// # Errors
    /// [`TlsError`] that names the key of the configuration.
    pub(crate) fn load(config: &Config) -> Result<Self, TlsError> {
        let (section, ca_file) = (&config.http.tls, &config.http.tls.ca_file);
        let bundle = (!ca_file.is_empty())
            .then(|| Bundle::watch(CA_KEY, ca_file))
            .transpose()?;
        let source = Source {
            authorities: bundle.clone(),
            ..Source::files(KEYS, &section.cert_file, &section.key_file)
        };
        let (mut server, own) = source.serve(DEFAULT_VERSIONS)?;
        server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let client = Trust::Sibling(own, bundle).client(DEFAULT_VERSIONS);
        Ok(Self {
            acceptor: TlsAcceptor::from(Arc::new(server)),
            client: Arc::new(client),
        })
    }
}
