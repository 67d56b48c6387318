//! TLS inside QUIC (chapter 02 section 10.6): version 1.3, no protocol names, no client
//! certificates, no early data.

use futures_rustls::rustls::version::TLS13;
use quinn::crypto::rustls::QuicServerConfig;

use super::client::GENERATED_NAME;
use super::served::Source;
use super::{FileKeys, TlsError};
use crate::config::QuicCertificate;

pub(super) const KEYS: FileKeys = FileKeys {
    cert_file: "quic.certificate.cert_file",
    key_file: "quic.certificate.key_file",
};

/// Loads the files, or with `self_signed` generates a certificate whether they exist or not.
///
/// # Errors
/// [`TlsError`] that names the key of the configuration.
pub(crate) fn quic_server(section: &QuicCertificate) -> Result<QuicServerConfig, TlsError> {
    let source = if section.self_signed {
        Source::generated(KEYS, GENERATED_NAME)
    } else {
        Source::files(KEYS, &section.cert_file, &section.key_file)
    };
    let (config, _) = source.serve(&[&TLS13])?;
    Ok(QuicServerConfig::try_from(config).expect("the provider has the cipher that QUIC needs"))
}
