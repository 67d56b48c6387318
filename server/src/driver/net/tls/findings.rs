//! What a boot would find in the certificate files of a configuration, for `biplane config check`
//! and `biplane may-stop`.

use std::path::Path;

use futures_rustls::pki_types::CertificateDer;

use super::expiry::Expiry;
use super::served::Source;
use super::trust::Bundle;
use super::{
    Credentials, FileKeys, TCP_KEYS, TlsError, WEBSOCKET_KEYS, client, http, invalid, quic_server,
    replica,
};
use crate::config::Config;

/// The problems and warnings of all TLS files, not only of the first file that is wrong.
#[derive(Default)]
pub(crate) struct Findings {
    /// Files with which a listener cannot start.
    pub(crate) problems: Vec<TlsError>,
    /// Files with which it starts, but that its clients or peers may refuse.
    pub(crate) warnings: Vec<TlsError>,
}

impl Findings {
    /// Reads the files of every listener that is on.
    pub(crate) fn of(config: &Config) -> Self {
        let mut findings = Self::default();
        for (keys, is_on, tls) in [
            (TCP_KEYS, config.tcp.enabled, &config.tcp.tls),
            (
                WEBSOCKET_KEYS,
                config.websocket.enabled,
                &config.websocket.tls,
            ),
        ] {
            if !(is_on && tls.enabled) {
                continue;
            }
            if client::generates(tls) {
                let reason = "does not exist, so self_signed makes the node generate a certificate";
                let file = Path::new(&tls.cert_file);
                findings
                    .warnings
                    .push(invalid(keys.cert_file, file, reason));
            } else {
                findings.pair(keys, &tls.cert_file, &tls.key_file, None);
            }
        }
        let quic = &config.quic.certificate;
        if config.quic.enabled && !quic.self_signed {
            findings.pair(quic_server::KEYS, &quic.cert_file, &quic.key_file, None);
        }
        let web = &config.http.tls;
        if config.http.enabled && web.enabled {
            let bundle = findings.bundle(http::CA_KEY, &config.http.tls.ca_file);
            findings.pair(http::KEYS, &web.cert_file, &web.key_file, bundle.as_ref());
        }
        let cluster = &config.cluster.tls;
        if config.cluster.enabled && cluster.enabled && !cluster.self_signed {
            let bundle = findings.bundle(replica::CA_KEY, &cluster.ca_file);
            let chain = findings.pair(
                replica::KEYS,
                &cluster.cert_file,
                &cluster.key_file,
                bundle.as_ref(),
            );
            if let Some((chain, bundle)) = chain.zip(bundle) {
                let issued = replica::check_issuer(&bundle, &chain, Path::new(&cluster.cert_file));
                findings.warnings.extend(issued.err());
            }
        }
        findings
    }

    /// The chain, if it goes with its key. A file without a name is left to the rules of the keys.
    fn pair(
        &mut self,
        keys: FileKeys,
        cert_file: &str,
        key_file: &str,
        authorities: Option<&Bundle>,
    ) -> Option<Vec<CertificateDer<'static>>> {
        let chain = self.read(cert_file, |path| super::read_chain(keys.cert_file, path));
        let key = self.read(key_file, |path| super::read_key(keys.key_file, path));
        let credentials = Credentials {
            chain: chain?,
            key: key?,
        };
        let source = Source::files(keys, cert_file, key_file);
        let checked = source.check(&credentials, Path::new(cert_file));
        let expiry = Expiry::of(&credentials.chain, Bundle::certificates(authorities));
        let complaint =
            |expiry: Expiry| invalid(keys.cert_file, Path::new(cert_file), expiry.to_string());
        let expired = expiry.filter(Expiry::has_passed).map(complaint);
        self.warnings.extend(checked.err().or(expired));
        let certified = self.read(cert_file, |_| credentials.certified(keys))?;
        Some(certified.cert)
    }

    fn bundle(&mut self, key: &'static str, file: &str) -> Option<Bundle> {
        self.read(file, |path| Bundle::read(key, path, false))
    }

    fn read<T>(
        &mut self,
        file: &str,
        read: impl FnOnce(&Path) -> Result<T, TlsError>,
    ) -> Option<T> {
        if file.is_empty() {
            return None;
        }
        let read = read(Path::new(file));
        read.map_err(|error| self.problems.push(error)).ok()
    }
}
