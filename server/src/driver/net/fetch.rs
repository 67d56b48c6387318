//! The blocking HTTP client for servers that the configuration names: token issuers and telemetry
//! collectors. Callers run it off the executor.

use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Proxy};

use crate::driver::net::tls;

/// The system's certificate authorities, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`.
static ROOTS: LazyLock<RootCerts> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs().certs;
    let roots = found
        .iter()
        .map(|der| Certificate::from_der(der).to_owned());
    roots.into()
});

/// A client for `url`. A request takes at most `timeout` with all its redirects, and none of them
/// leads from HTTPS to HTTP. The usual proxy variables apply, except to loopback.
pub(crate) fn agent(url: &str, timeout: Duration, redirects_max: u32) -> Agent {
    let uri: Uri = url.parse().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host.eq_ignore_ascii_case("localhost")
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(tls::provider())
        .root_certs(ROOTS.clone());
    Agent::config_builder()
        .tls_config(tls.build())
        .https_only(uri.scheme_str() == Some("https"))
        .proxy(Proxy::try_from_env().filter(|_| !is_loopback))
        .timeout_global(Some(timeout))
        .max_redirects(redirects_max)
        .max_idle_connections(1)
        .http_status_as_error(false)
        .user_agent(concat!("biplane/", env!("CARGO_PKG_VERSION")))
        .build()
        .new_agent()
}
