//! TLS inside QUIC (chapter 02 section 10.6): version 1.3, no protocol names, no client
//! certificates, no early data.

use std::path::Path;

use futures_rustls::rustls::ServerConfig;
use futures_rustls::rustls::version::TLS13;
use quinn::crypto::rustls::QuicServerConfig;

use super::client::GENERATED_NAME;
use super::{Credentials, FileKeys, TlsError, provider};
use crate::config::QuicCertificate;

const KEYS: FileKeys = FileKeys {
    cert_file: "quic.certificate.cert_file",
    key_file: "quic.certificate.key_file",
};

/// Loads the files, or with `self_signed` generates a certificate whether they exist or not.
///
/// # Errors
/// [`TlsError`] that names the key of the configuration.
pub(crate) fn quic_server(section: &QuicCertificate) -> Result<QuicServerConfig, TlsError> {
    let credentials = match section.self_signed {
        true => Credentials::generate(vec![GENERATED_NAME.to_owned()])?,
        false => Credentials::load(
            KEYS,
            Path::new(&section.cert_file),
            Path::new(&section.key_file),
        )?,
    };
    let refused = |source| TlsError::Refused {
        key: KEYS.cert_file,
        source,
    };
    let config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(refused)?
        .with_no_client_auth()
        .with_single_cert(credentials.chain, credentials.key)
        .map_err(refused)?;
    Ok(QuicServerConfig::try_from(config).expect("the provider has the cipher that QUIC needs"))
}
