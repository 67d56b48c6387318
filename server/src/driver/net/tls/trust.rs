//! Which certificates a node or a tool accepts when it connects to a node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_rustls::pki_types::pem::PemObject as _;
use futures_rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use futures_rustls::rustls;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    SupportedProtocolVersion,
};

use super::served::Served;
use super::{TlsError, invalid, provider, read};
use crate::driver::net::hosts;
use crate::driver::os::reload::Reloaded;

/// In each case the peer must hold the key of its certificate.
#[derive(Debug)]
pub(crate) enum Trust {
    /// Replicas in self-signed mode (chapter 02 section 8). The replica handshake proves who the
    /// peer is: its codes cover a value that only the two ends of this session know.
    Any,
    /// Replicas with a CA: one that the bundle has issued for the peer's address.
    Issued(Arc<Reloaded<Bundle>>),
    /// Tools: the same, or one of the bundle itself under any name.
    Listed(Bundle),
    /// Stores of backups: one that the bundle has issued or holds, for this name and time.
    Named(Bundle),
    /// Forwarded HTTP requests: this node's own certificate, or as for tools. Without a bundle,
    /// this node's chain is the bundle.
    Sibling(Arc<Served>, Option<Arc<Reloaded<Bundle>>>),
}

/// Certificates of authorities or of nodes.
#[derive(Debug)]
pub(crate) struct Bundle {
    listed: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
}

impl Bundle {
    pub(super) fn of(listed: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.iter().cloned());
        Self { listed, roots }
    }

    /// The certificates of an optional `ca_file`.
    pub(super) fn certificates(bundle: Option<&Self>) -> &[CertificateDer<'static>] {
        bundle.map_or(&[], |bundle| &bundle.listed)
    }

    /// A file that is cut short is refused if `is_strict`, and else used as far as it goes.
    pub(super) fn read(key: &'static str, path: &Path, is_strict: bool) -> Result<Self, TlsError> {
        let mut listed = Vec::new();
        for parsed in CertificateDer::pem_slice_iter(&read(key, path)?) {
            match parsed {
                Err(_) if is_strict => return Err(invalid(key, path, "no valid PEM")),
                parsed => listed.extend(parsed),
            }
        }
        let bundle = Self::of(listed);
        if bundle.roots.is_empty() {
            return Err(invalid(key, path, "holds no usable certificate"));
        }
        let unusable = bundle.listed.len() - bundle.roots.len();
        if unusable > 0 {
            tracing::warn!(key, path = %path.display(), unusable, "skipped unusable certificates");
        }
        Ok(bundle)
    }

    /// Checks that the bundle has issued `leaf`, whatever its names are.
    pub(super) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        let schemes = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, intermediates, now, schemes)
    }

    pub(super) fn watch(key: &'static str, path: &str) -> Result<Arc<Reloaded<Self>>, TlsError> {
        let path = PathBuf::from(path);
        Reloaded::new(key, vec![path.clone()], move |old| {
            Self::read(key, &path, old.is_some())
        })
    }
}

impl Trust {
    pub(super) fn client(self, versions: &[&'static SupportedProtocolVersion]) -> ClientConfig {
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(versions)
            .expect("the provider has TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
            .with_no_client_auth();
        // A resumed session would skip a certificate that is no longer trusted.
        config.resumption = Resumption::disabled();
        config
    }
}

fn is_of_time(error: &rustls::Error) -> bool {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    matches!(
        error,
        rustls::Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }
        )
    )
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let issued = |by: &Bundle, aliases: Vec<String>| {
            by.verify(leaf, intermediates, now)?;
            let leaf = ParsedCertificate::try_from(leaf)?;
            let mut aliases = aliases.into_iter().flat_map(ServerName::try_from);
            if aliases.any(|it| verify_server_name(&leaf, &it).is_ok()) {
                Ok(())
            } else {
                verify_server_name(&leaf, name)
            }
        };
        // These callers connect to an IP address, which they may have looked up by a name.
        let listed = |by: &Bundle| match name {
            _ if by.listed.iter().any(|it| it == leaf) => Ok(()),
            ServerName::IpAddress(ip) => issued(by, hosts::names_of((*ip).into())),
            _ => issued(by, Vec::new()),
        };
        match self {
            Self::Any => {}
            Self::Issued(bundle) => issued(&bundle.get(), Vec::new())?,
            Self::Listed(bundle) => listed(bundle)?,
            Self::Named(bundle) if bundle.listed.iter().any(|known| known == leaf) => {
                // Its time is checked before its role and its issuer, which do not matter here.
                if let Some(error) = bundle.verify(leaf, &[], now).err().filter(is_of_time) {
                    return Err(error);
                }
                verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
            }
            Self::Named(bundle) => issued(bundle, Vec::new())?,
            Self::Sibling(own, _) if own.get().cert.first() == Some(leaf) => {}
            Self::Sibling(_, Some(bundle)) => listed(&bundle.get())?,
            Self::Sibling(own, None) => listed(&Bundle::of(own.get().cert.clone()))?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let schemes = &provider().signature_verification_algorithms;
        verify_tls12_signature(message, leaf, signature, schemes)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let schemes = &provider().signature_verification_algorithms;
        verify_tls13_signature(message, leaf, signature, schemes)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
