//! Which web pages may use a node. A browser lets any page connect to any address, also to
//! loopback, and tells the server that page's origin.

use crate::config::{Config, Identity, is_loopback};

const LOOPBACK_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];

/// The origins of the cluster's own pages, and those of `http.cors.allowed_origins`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Origins(Vec<String>);

impl Origins {
    pub(crate) fn of(config: &Config, identity: &Identity) -> Self {
        let (scheme, usual_port) = match config.http.tls.enabled {
            true => ("https", 443),
            false => ("http", 80),
        };
        let mut origins = config.http.cors.allowed_origins.clone();
        for member in identity.roster.iter().filter(|it| it.ports.http != 0) {
            let nodes = config.cluster.nodes.iter();
            let entry = nodes.filter(|it| identity.clustered && it.replica_id == member.replica.0);
            let selected = member.selectors.iter().map(|it| it.address.as_str());
            let mut hosts = Vec::from_iter(entry.map(|it| it.ip.as_str()).chain(selected));
            hosts.push(&member.advertised);
            if hosts.iter().any(|host| is_loopback(host)) {
                hosts.extend(LOOPBACK_NAMES);
            }
            let port = match member.ports.http {
                port if port == usual_port => String::new(),
                port => format!(":{port}"),
            };
            origins.extend(hosts.into_iter().map(|host| match host.parse() {
                Ok(std::net::IpAddr::V6(ip)) => format!("{scheme}://[{ip}]{port}"),
                _ => format!("{scheme}://{}{port}", host.to_ascii_lowercase()),
            }));
        }
        Self(origins)
    }

    pub(crate) fn allow_all(&self) -> bool {
        self.0.first().is_some_and(|it| it == "*")
    }

    pub(crate) fn allow(&self, origin: &str) -> bool {
        self.allow_all() || self.0.iter().any(|it| it == origin)
    }
}
