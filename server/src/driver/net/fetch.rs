//! The blocking HTTP client for servers that the configuration names: token issuers, telemetry
//! collectors and stores of backups. Callers run it off the executor.

mod bundle;

use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use tracing::warn;
use ureq::config::ConfigBuilder;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::typestate::AgentScope;
use ureq::{Agent, Proxy};

pub(crate) use self::bundle::trusting;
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
/// leads from HTTPS to HTTP.
pub(crate) fn agent(url: &str, timeout: Duration, redirects_max: u32) -> Agent {
    let configuration = configuration(url)
        .timeout_global(Some(timeout))
        .max_redirects(redirects_max)
        .max_idle_connections(1);
    trusting_the_system(url, configuration)
}

/// A client for `url` that trusts the system's authorities.
pub(crate) fn trusting_the_system(url: &str, configuration: ConfigBuilder<AgentScope>) -> Agent {
    let roots = ROOTS.clone();
    let uri: Uri = url.parse().unwrap_or_default();
    let is_https = uri.scheme_str() == Some("https");
    if is_https && matches!(&roots, RootCerts::Specific(roots) if roots.is_empty()) {
        warn!(
            host = uri.host(),
            "no CA certificates were found, so HTTPS requests fail: install ca-certificates, or \
             set SSL_CERT_FILE"
        );
    }
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(tls::provider())
        .root_certs(roots);
    configuration.tls_config(tls.build()).build().new_agent()
}

/// What all clients share.
pub(crate) fn configuration(url: &str) -> ConfigBuilder<AgentScope> {
    let uri: Uri = url.parse().unwrap_or_default();
    Agent::config_builder()
        .https_only(uri.scheme_str() == Some("https"))
        .proxy(proxy(&uri, |name| std::env::var(name).ok()))
        .http_status_as_error(false)
        .user_agent(concat!("biplane/", env!("CARGO_PKG_VERSION")))
}

/// The proxy that the variables name for the scheme of `uri`; none for loopback. `ureq` by itself
/// takes the first variable that is set, whatever the scheme.
fn proxy(uri: &Uri, variable: impl Fn(&str) -> Option<String>) -> Option<Proxy> {
    let host = uri.host()?.trim_matches(['[', ']']);
    if host.eq_ignore_ascii_case("localhost")
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    {
        return None;
    }
    let setting = |kind: &str| {
        let name = format!("{kind}_proxy");
        let values = [variable(&name), variable(&name.to_uppercase())];
        values.into_iter().flatten().find(|it| !it.is_empty())
    };
    let is_exempt = |entry: &str| {
        let name = entry
            .trim_start_matches(['*', '.'])
            .trim_matches(['[', ']']);
        let mut domains = std::iter::successors(Some(host), |it| Some(it.split_once('.')?.1));
        let prefix = entry
            .strip_suffix('*')
            .or(entry.ends_with('.').then_some(entry));
        prefix.is_some_and(|it| host.starts_with(it))
            || domains.any(|it| it.eq_ignore_ascii_case(name))
    };
    if setting("no").is_some_and(|list| list.split(',').map(str::trim).any(is_exempt)) {
        return None;
    }
    Proxy::new(&setting(uri.scheme_str()?).or_else(|| setting("all"))?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_serves_only_its_scheme_and_no_exempt_host() {
        for (url, variables, expected) in [
            ("http://a.test", "HTTPS_PROXY=s", None),
            ("https://a.test", "HTTP_PROXY=p", None),
            ("http://a.test", "HTTPS_PROXY=s;http_proxy=p", Some("p")),
            ("https://a.test", "ALL_PROXY=a;HTTPS_PROXY=s", Some("s")),
            ("http://a.test", "ALL_PROXY=a;HTTP_PROXY=", Some("a")),
            ("http://[::1]:1", "ALL_PROXY=a", None),
            ("http://b.a.test", "ALL_PROXY=a;NO_PROXY=x, a.test", None),
            ("http://ba.test", "ALL_PROXY=a;NO_PROXY=a.test,", Some("a")),
            ("http://a.test", "ALL_PROXY=a;no_proxy=*", None),
        ] {
            let variable = |name: &str| {
                let mut pairs = variables.split(';').filter_map(|it| it.split_once('='));
                Some(pairs.find(|it| it.0 == name)?.1.to_owned())
            };
            let found = proxy(&url.parse().unwrap(), variable);
            assert_eq!(
                found.as_ref().map(Proxy::host),
                expected,
                "{url} {variables}"
            );
        }
    }
}
