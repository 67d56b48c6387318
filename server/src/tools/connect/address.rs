//! The HTTP address of a node as people write it: `HOST`, `HOST:PORT` or a URL.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};
use std::str::FromStr;

use futures::future::join_all;

use super::Outcome;
use crate::driver::net::hosts::Host;
use crate::driver::os::runtime;

/// The default of `http.address`.
const DEFAULT_PORT: u16 = 3000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    Http,
    Https,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::tools) struct Address {
    pub(super) scheme: Option<Scheme>,
    pub(super) host: String,
    pub(super) port: u16,
}

impl Address {
    /// Where a node with the default configuration listens.
    pub(super) fn local() -> Self {
        SocketAddr::from(([127, 0, 0, 1], DEFAULT_PORT)).into()
    }

    /// Whether both name one port of one host.
    pub(super) fn is_at(&self, other: &Self) -> bool {
        let host = |address: &Self| match address.host.as_str() {
            "localhost" => "127.0.0.1".to_owned(),
            host => host.to_owned(),
        };
        self.port == other.port && host(self) == host(other)
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self {
            scheme: None,
            host: address.ip().to_string(),
            port: address.port(),
        }
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim().to_ascii_lowercase();
        let (scheme, usual_port, rest) = match text.split_once("://") {
            None => (None, DEFAULT_PORT, text.as_str()),
            Some(("http", rest)) => (Some(Scheme::Http), 80, rest),
            Some(("https", rest)) => (Some(Scheme::Https), 443, rest),
            Some(_) => return Err("a URL must begin with http:// or https://".to_owned()),
        };
        let rest = rest.trim_end_matches('/');
        if rest.contains(['/', '@', '?', '#']) {
            return Err("an address has no user and no path; write https://HOST:PORT".to_owned());
        }
        let (host, port) = match rest.rsplit_once(':').filter(|_| !rest.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok()),
            None => (rest, Some(usual_port)),
        };
        let is_name_letter = |letter: char| letter.is_alphanumeric() || "-._".contains(letter);
        let host = match host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            Some(inner) => inner.parse::<Ipv6Addr>().ok().map(|ip| ip.to_string()),
            None => (!host.is_empty() && host.chars().all(is_name_letter)).then(|| host.to_owned()),
        };
        let found = host
            .zip(port)
            .map(|(host, port)| Self { scheme, host, port });
        found.ok_or_else(|| "is not HOST:PORT or a URL, such as 10.0.0.1:3000".to_owned())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.scheme {
            None => "",
            Some(Scheme::Http) => "http://",
            Some(Scheme::Https) => "https://",
        };
        if self.host.contains(':') {
            write!(f, "{scheme}[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{scheme}{}:{}", self.host, self.port)
        }
    }
}

/// The IP addresses of a host, at least one.
pub(super) async fn look_up_all(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    let found = Host::new(host).resolve().await?;
    Ok(found
        .into_iter()
        .map(|ip| SocketAddr::new(ip, port))
        .collect())
}

/// Returns the first IP address of a host.
pub(super) async fn look_up(host: &str, port: u16) -> Result<SocketAddr, String> {
    Ok(look_up_all(host, port).await?[0])
}

/// The addresses that the user gave. Each name keeps its last answer.
pub(super) struct Given(Vec<(Address, Host)>);

impl Given {
    pub(super) fn new(addresses: &[Address]) -> Self {
        let with_host = |address: &Address| (address.clone(), Host::new(&address.host));
        Self(addresses.iter().map(with_host).collect())
    }

    /// Returns at least one socket address, each with its host. The name of a node that is down may
    /// not resolve.
    pub(super) async fn resolve(&self) -> Outcome<Vec<(SocketAddr, &str)>> {
        let found = join_all(self.0.iter().map(|(_, host)| host.resolve())).await;
        if let Err(why) = &found[0]
            && found.iter().all(Result::is_err)
        {
            return Err(format!("--address {} cannot be resolved: {why}", self.0[0].0).into());
        }
        let mut resolved = Vec::new();
        for (ips, (given, _)) in found.into_iter().zip(&self.0) {
            let with_host = |ip| (SocketAddr::new(ip, given.port), given.host.as_str());
            resolved.extend(ips.into_iter().flatten().map(with_host));
        }
        Ok(resolved)
    }
}

/// Why no `--address` of a command can be used, if that is so.
pub(in crate::tools) fn unresolved(matches: &clap::ArgMatches) -> Option<String> {
    let given = matches.try_get_many::<Address>("address").ok()??;
    let addresses: Vec<Address> = given.cloned().collect();
    runtime::block_on(Given::new(&addresses).resolve())
        .err()
        .map(|why| why.to_string())
}
