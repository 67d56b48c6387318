//! TLS material: PEM files, certificates generated at boot, and the one crypto provider.
//!
//! ```text
//!   cert_file, key_file, ca_file ─► checked at boot ─┐
//!                                                    ├─► connector, acceptor ─► sessions
//!   self_signed ─► generated at boot ────────────────┘
//! ```
//!
//! Everything that can be wrong with a file is found before a port is opened, and named with the
//! configuration key it came from. Files that change are loaded again.

mod client;
mod expiry;
mod findings;
mod http;
mod lifetime;
pub(crate) mod pem;
mod quic_server;
mod refusal;
mod rejoin;
mod replica;
mod served;
mod trust;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_rustls::pki_types::pem::PemObject as _;
use futures_rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use futures_rustls::rustls;
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

pub(crate) use client::{ClientTls, TCP_KEYS, WEBSOCKET_KEYS};
pub(crate) use findings::Findings;
pub(crate) use http::HttpTlsFiles;
pub(crate) use lifetime::expiries;
pub(crate) use quic_server::quic_server;
pub(crate) use refusal::TlsRefusal;
pub(crate) use rejoin::obstacles_to_rejoin;
pub(crate) use replica::{ReplicaTls, Session};
#[cfg(test)]
pub(crate) use trust::Trust;

/// Why TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("{}: cannot read {}: {source}", place(key), path.display())]
    Unreadable {
        /// Dotted path of the key.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// What the operating system said.
        source: std::io::Error,
    },
    /// A file does not hold what it should.
    #[error("{}: {}: {reason}", place(key), path.display())]
    Invalid {
        /// Dotted path of the key.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong with it. Never a part of its content.
        reason: String,
    },
    /// Certificate and key are refused together.
    #[error("{}: {source}", place(key))]
    Refused {
        /// Dotted path of the key.
        key: &'static str,
        /// What the library said.
        source: rustls::Error,
    },
    /// No certificate can be generated.
    #[error("cannot generate a certificate: {0}")]
    Mint(#[from] rcgen::Error),
}

/// A tool has a flag in place of a key.
fn place(key: &str) -> String {
    if key.starts_with("--") {
        key.to_owned()
    } else {
        format!("configuration key {key}")
    }
}

/// The configuration keys that name a certificate and its private key, for errors.
#[derive(Clone, Copy)]
pub(crate) struct FileKeys {
    cert_file: &'static str,
    key_file: &'static str,
}

/// A certificate chain, leaf first, and its key.
pub(crate) struct Credentials {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

/// The provider of every session. It is always named, never taken from the process, so that no
/// other library can change it.
#[allow(
    deprecated,
    reason = "it lacks post-quantum key exchange; docs/development/decisions.md says why it stays"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// A tool's client, which trusts the certificates of this file and those that they have issued.
///
/// # Errors
/// [`TlsError`] when the file holds no certificate.
pub(crate) fn pinned_to(file: &Path) -> Result<rustls::ClientConfig, TlsError> {
    let bundle = trust::Bundle::read("--cert-file", file, true)?;
    Ok(trust::Trust::Listed(bundle).client(rustls::DEFAULT_VERSIONS))
}

/// A tool's client, which trusts the certificate authorities of this machine.
pub(crate) fn trusting_the_system() -> rustls::ClientConfig {
    let bundle = trust::Bundle::of(rustls_native_certs::load_native_certs().certs);
    trust::Trust::Listed(bundle).client(rustls::DEFAULT_VERSIONS)
}

/// A client for other servers than nodes, whose certificate must have the name that was asked for.
pub(crate) fn trusting_by_name(bundle: Vec<CertificateDer<'static>>) -> rustls::ClientConfig {
    trust::Trust::Named(trust::Bundle::of(bundle)).client(rustls::DEFAULT_VERSIONS)
}

/// A tool's client for a session within a connection whose other end is known already.
pub(crate) fn trusting_the_carrier() -> rustls::ClientConfig {
    trust::Trust::Any.client(rustls::DEFAULT_VERSIONS)
}

fn read(key: &'static str, path: &Path) -> Result<Zeroizing<Vec<u8>>, TlsError> {
    let bytes = std::fs::read(path).map_err(|source| TlsError::Unreadable {
        key,
        path: path.to_owned(),
        source,
    })?;
    Ok(pem::plain(&Zeroizing::new(bytes)))
}

fn read_chain(key: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&read(key, path)?)
        .collect::<Result<_, _>>()
        .map_err(|error| invalid(key, path, format!("no valid PEM: {error}")))?;
    if chain.is_empty() {
        return Err(invalid(key, path, "holds no certificate"));
    }
    Ok(chain)
}

fn read_key(key: &'static str, path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    // The error of the parser could quote the private key, so it is not passed on.
    let private = PrivateKeyDer::from_pem_slice(&read(key, path)?)
        .map_err(|_| invalid(key, path, "holds no private key in PEM form"))?;
    // The later check of the pair would blame the certificate for this.
    let unsupported = "holds a private key that is damaged or of an unsupported type; use ECDSA \
                       P-256 or P-384, Ed25519, or RSA with 2048, 3072 or 4096 bits";
    let loaded = provider()
        .key_provider
        .load_private_key(private.clone_key());
    loaded.map_err(|_| invalid(key, path, unsupported))?;
    Ok(private)
}

fn invalid(key: &'static str, path: &Path, reason: impl Into<String>) -> TlsError {
    TlsError::Invalid {
        key,
        path: path.to_owned(),
        reason: reason.into(),
    }
}

impl Credentials {
    /// Reads a chain and a key (PKCS#8, PKCS#1 or SEC1), both PEM.
    fn load(keys: FileKeys, cert_file: &Path, key_file: &Path) -> Result<Self, TlsError> {
        Ok(Self {
            chain: read_chain(keys.cert_file, cert_file)?,
            key: read_key(keys.key_file, key_file)?,
        })
    }

    /// Checks that the key is that of the leaf.
    fn certified(self, keys: FileKeys) -> Result<CertifiedKey, TlsError> {
        let key = keys.cert_file;
        CertifiedKey::from_der(self.chain, self.key, &provider())
            .map_err(|source| TlsError::Refused { key, source })
    }

    /// Makes a certificate for `names` (addresses or host names) that lives as long as the process.
    fn generate(names: Vec<String>) -> Result<Self, TlsError> {
        let signing_key = generate_key()?;
        let cert = rcgen::CertificateParams::new(names)?.self_signed(&signing_key)?;
        let key = PrivatePkcs8KeyDer::from(signing_key.serialize_der());
        Ok(Self {
            chain: vec![cert.der().clone()],
            key: key.into(),
        })
    }
}

/// Makes the key of a certificate. It is ECDSA P-256, the only kind that the official QUIC client
/// accepts unless it validates certificates.
pub(crate) fn generate_key() -> Result<rcgen::KeyPair, rcgen::Error> {
    rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}
