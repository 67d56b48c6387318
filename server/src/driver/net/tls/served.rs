//! The certificate that a listener shows. A renewal applies to the handshakes that follow it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use futures_rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use futures_rustls::rustls;
use parking_lot::Mutex;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ServerConfig, SupportedProtocolVersion};
use tracing::warn;
use yasna::{ASN1Result, BERReader};

use super::{Credentials, FileKeys, TlsError, invalid, provider};
use crate::driver::os::reload::{self, Reloaded};

/// A chain and its key, as the files last held them.
pub(super) type Served = Reloaded<CertifiedKey>;

/// Whether peers trust the issuer of a chain, which is from this file.
type IssuerCheck = dyn Fn(&[CertificateDer<'_>], &Path) -> Result<(), TlsError> + Send + Sync;

static SERVED: Mutex<Vec<Weak<Served>>> = Mutex::new(Vec::new());

/// Where a listener's certificate comes from.
pub(super) struct Source {
    pub(super) keys: FileKeys,
    /// Of the chain and the key.
    pub(super) files: Option<(PathBuf, PathBuf)>,
    /// Without a file of the chain, a certificate is generated for this name.
    pub(super) generated: Option<String>,
    /// Peers refuse a certificate without this name.
    pub(super) required: Option<String>,
    /// Peers refuse a certificate that fails it.
    pub(super) check_issuer: Option<Box<IssuerCheck>>,
}

impl Source {
    pub(super) fn files(keys: FileKeys, cert: &str, key: &str) -> Self {
        Self {
            keys,
            files: Some((cert.into(), key.into())),
            generated: None,
            required: None,
            check_issuer: None,
        }
    }

    pub(super) fn generated(keys: FileKeys, name: &str) -> Self {
        Self {
            keys,
            files: None,
            generated: Some(name.to_owned()),
            required: None,
            check_issuer: None,
        }
    }

    /// Loads the certificate, and returns it with a server that shows it.
    pub(super) fn serve(
        self,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<(ServerConfig, Arc<Served>), TlsError> {
        let key = self.keys.cert_file;
        let files = self.files.clone().map(|(cert, key)| vec![cert, key]);
        let served = Reloaded::new(key, files.unwrap_or_default(), move |old| self.load(old))?;
        SERVED.lock().push(Arc::downgrade(&served));
        let config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(versions)
            .map_err(|source| TlsError::Refused { key, source })?
            .with_no_client_auth()
            .with_cert_resolver(served.clone());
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

    pub(super) fn check(&self, credentials: &Credentials, file: &Path) -> Result<(), TlsError> {
        let now = UnixTime::now().as_secs().cast_signed();
        let has = |name: &str| ServerName::try_from(name).is_ok_and(|it| credentials.names(&it));
        let reason = match (validity(&credentials.chain[0]), &self.required) {
            (Some((from, _)), _) if now < from => "the certificate is not valid yet".to_owned(),
            (Some((_, until)), _) if until < now => "the certificate has expired".to_owned(),
            (_, Some(own)) if !has(own) => format!(
                "the certificate does not name this node's address {own}; peers will refuse it"
            ),
            _ => return Ok(()),
        };
        Err(invalid(self.keys.cert_file, file, reason))
    }
}

impl ResolvesServerCert for Served {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.get())
    }
}

/// When the certificates in use expire, in seconds since the epoch, by their section of the
/// configuration. Of several nodes in one process the earliest counts.
pub(crate) fn expiries() -> Vec<(&'static str, i64)> {
    let expiry = |it: &Arc<Served>| {
        let (_, until) = validity(it.get().cert.first()?)?;
        Some((it.key.split('.').next()?, until))
    };
    let mut all: Vec<_> = reload::living(&SERVED).iter().filter_map(expiry).collect();
    all.sort_unstable();
    all.dedup_by_key(|(section, _)| *section);
    all
}

/// `notBefore` and `notAfter` (RFC 5280, 4.1), which rustls does not expose.
fn validity(certificate: &CertificateDer<'_>) -> Option<(i64, i64)> {
    fn time(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
        Ok(match reader.lookahead_tag()? {
            yasna::tags::TAG_UTCTIME => reader.read_utctime()?.datetime().unix_timestamp(),
            _ => reader.read_generalized_time()?.datetime().unix_timestamp(),
        })
    }
    let field = |der: &[u8], index| {
        let fields = yasna::parse_der(der, |it| it.collect_sequence_of(|it| it.read_der()));
        fields.ok()?.into_iter().nth(index)
    };
    // Behind version, serial number, algorithm and issuer; rustls accepts only version 3.
    let period = field(&field(certificate, 0)?, 4)?;
    let times = yasna::parse_der(&period, |it| it.collect_sequence_of(time)).ok()?;
    Some((*times.first()?, *times.get(1)?))
}
