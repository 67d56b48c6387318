//! The certificate that a listener shows. A renewal applies to the handshakes that follow it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_rustls::pki_types::{CertificateDer, ServerName};
use futures_rustls::rustls;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ServerConfig, SupportedProtocolVersion};
use tracing::warn;

use super::expiry::{self, Expiry, Fields};
use super::trust::Bundle;
use super::{Credentials, FileKeys, TlsError, invalid, lifetime, provider};
use crate::driver::os::reload::{Check, Reloaded};

/// A certificate chain and its key, as last read from their files.
pub(super) type Served = Reloaded<CertifiedKey>;

/// Whether peers trust the issuer of a chain, which is from this file.
type IssuerCheck = dyn Fn(&[CertificateDer<'_>], &Path) -> Result<(), TlsError> + Send + Sync;

/// Where a listener's certificate comes from.
pub(super) struct Source {
    pub(super) keys: FileKeys,
    /// The paths of the certificate chain and of the key.
    pub(super) files: Option<(PathBuf, PathBuf)>,
    /// Without a file of the chain, a certificate is generated for this name.
    pub(super) generated: Option<String>,
    /// Peers refuse a certificate without this name.
    pub(super) required: Option<String>,
    /// Peers refuse a certificate that fails it.
    pub(super) check_issuer: Option<Box<IssuerCheck>>,
    /// The `ca_file`, in which the chain may continue.
    pub(super) authorities: Option<Arc<Reloaded<Bundle>>>,
}

impl Source {
    pub(super) fn files(keys: FileKeys, cert: &str, key: &str) -> Self {
        Self {
            keys,
            files: Some((cert.into(), key.into())),
            generated: None,
            required: None,
            check_issuer: None,
            authorities: None,
        }
    }

    pub(super) fn generated(keys: FileKeys, name: &str) -> Self {
        Self {
            keys,
            files: None,
            generated: Some(name.to_owned()),
            required: None,
            check_issuer: None,
            authorities: None,
        }
    }

    /// Loads the certificate, and returns it with a server that shows it.
    pub(super) fn serve(
        self,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<(ServerConfig, Arc<Served>), TlsError> {
        let key = self.keys.cert_file;
        let files = self.files.clone().map(|(cert, key)| vec![cert, key]);
        let authorities = self.authorities.clone();
        let served = Reloaded::new(key, files.unwrap_or_default(), move |old| self.load(old))?;
        let resolver = Resolver {
            served: Arc::clone(&served),
            _expiry_check: lifetime::watch(Arc::clone(&served), authorities),
        };
        let config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(versions)
            .map_err(|source| TlsError::Refused { key, source })?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(resolver));
        Ok((config, served))
    }

    fn load(&self, old: Option<&CertifiedKey>) -> Result<CertifiedKey, TlsError> {
        let files = self.files.as_ref();
        let files = files.filter(|(cert, _)| self.generated.is_none() || cert.exists());
        let credentials = match (files, old) {
            (Some((cert, key)), _) => {
                let credentials = Credentials::load(self.keys, cert, key)?;
                match self.check(&credentials, cert) {
                    // At the start there is no better one to keep.
                    Err(error) if old.is_none() => warn!("{error}"),
                    checked => checked?,
                }
                // A client may trust a path that avoids an expired cross-certificate. Only the
                // authorities of peers are known here.
                if self.check_issuer.is_some()
                    && old.is_some_and(|old| self.expired(&old.cert).is_none())
                    && let Some(expiry) = self.expired(&credentials.chain)
                {
                    return Err(invalid(self.keys.cert_file, cert, expiry.to_string()));
                }
                if let Some(check_issuer) = &self.check_issuer
                    && old.is_some_and(|old| check_issuer(&old.cert, cert).is_ok())
                {
                    // A certificate that peers accept does not give way to one that they refuse.
                    check_issuer(&credentials.chain, cert)?;
                }
                credentials
            }
            (None, Some(old)) => return Ok(old.clone()),
            (None, None) => Credentials::generate(Vec::from_iter(self.generated.clone()))?,
        };
        credentials.certified(self.keys)
    }

    fn expired(&self, chain: &[CertificateDer<'_>]) -> Option<Expiry> {
        let bundle = self.authorities.as_ref().map(|file| file.get());
        Expiry::of(chain, Bundle::certificates(bundle.as_deref())).filter(Expiry::has_passed)
    }

    pub(super) fn check(&self, credentials: &Credentials, file: &Path) -> Result<(), TlsError> {
        match flaw(&credentials.chain[0], self.required.as_deref()) {
            Some(reason) => Err(invalid(self.keys.cert_file, file, reason)),
            None => Ok(()),
        }
    }
}

/// Returns why a leaf certificate is refused regardless of its issuer. Peers ask for the `required`
/// name or address.
pub(super) fn flaw(leaf: &CertificateDer<'_>, required: Option<&str>) -> Option<String> {
    let now = expiry::now();
    match (Fields::of(leaf), required) {
        (Some(fields), _) if now < fields.not_before => {
            Some("the certificate is not valid yet".to_owned())
        }
        (Some(fields), _) if fields.not_after < now => {
            Some("the certificate has expired".to_owned())
        }
        (_, Some(own)) if !names(leaf, own) => Some(format!(
            "the certificate does not name this node's address {own}; peers will refuse it"
        )),
        _ => None,
    }
}

fn names(leaf: &CertificateDer<'_>, name: &str) -> bool {
    ServerName::try_from(name).is_ok_and(|name| {
        rustls::server::ParsedCertificate::try_from(leaf)
            .and_then(|parsed| rustls::client::verify_server_name(&parsed, &name))
            .is_ok()
    })
}

/// Gives each handshake the current chain.
#[derive(Debug)]
struct Resolver {
    served: Arc<Served>,
    _expiry_check: Arc<Check>,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.served.get())
    }
}
