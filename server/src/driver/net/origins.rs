//! Which web pages may use a node. A browser lets any page connect to any address, also to
//! loopback, and tells the server that page's origin.

use crate::config::{Config, Identity, is_loopback};

/// The `cluster.name` of `biplane dev`. A node knows by it that root's password is well known, also
/// if it is restarted by hand.
pub(crate) const DEV_CLUSTER: &str = "biplane-dev";
/// The reason that a refused page is given.
pub(crate) const REFUSAL: &str = "This origin is not in http.cors.allowed_origins";

const LOOPBACK_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];

/// The origins of the cluster's own pages, and those of `http.cors.allowed_origins`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Origins {
    listed: Vec<String>,
    is_dev: bool,
}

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
        Self {
            listed: origins,
            is_dev: config.cluster.name == DEV_CLUSTER,
        }
    }

    pub(crate) fn allow_all(&self) -> bool {
        self.listed.first().is_some_and(|it| it == "*")
    }

    pub(crate) fn allow(&self, origin: &str) -> bool {
        self.allow_all()
            || self.listed.iter().any(|it| it == origin)
            || self.is_dev && has_loopback_host(origin)
    }

    /// Whether a request is refused even if its `Host` names the same site. A page can make its own
    /// name resolve to the node (DNS rebinding), and would log in to `biplane dev` as root.
    pub(crate) fn refuse(&self, origin: &str) -> bool {
        self.is_dev && !self.allow(origin)
    }
}

fn has_loopback_host(origin: &str) -> bool {
    let authority = authority(origin);
    let with_port = authority.rsplit_once(':');
    let with_port = with_port.filter(|(_, port)| port.parse::<u16>().is_ok());
    is_loopback(with_port.map_or(authority, |(host, _)| host))
}

/// The host and port of an origin.
pub(crate) fn authority(origin: &str) -> &str {
    let rest = origin.split_once("://").map_or(origin, |(_, rest)| rest);
    rest.trim_end_matches('/')
}
