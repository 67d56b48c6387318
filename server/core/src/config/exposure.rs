//! Finds the listeners and links that would carry credentials or messages beyond this host without
//! TLS or authentication. A node starts with one only if `node.insecure_network` waives the rule.
//!
//! QUIC is not among them, because it always has TLS.

use std::net::SocketAddr;

use http::Uri;

use super::advertised::{is_loopback, literal};
use super::refusal::Refusal;
use super::{Config, RosterNode, replica_address};

const WAIVER: &str = "node.insecure_network";
/// The variable of `WAIVER`, which also lets commands send credentials without TLS.
pub const WAIVER_VARIABLE: &str = "IGGY_NODE_INSECURE_NETWORK";

/// Something that is open, and how to close it.
struct Exposure {
    /// The setting that the message names.
    key: String,
    danger: &'static str,
    remedy: String,
    /// The other settings with which a different value would close it.
    switches: Vec<String>,
}

/// Returns a refusal for each exposure, unless they are waived.
pub(super) fn refusals(config: &Config) -> Vec<Refusal> {
    if config.node.insecure_network {
        return Vec::new();
    }
    let exposures = listeners(config)
        .chain(replica_links(config))
        .chain(outgoing_links(config));
    let refusal = |mut it: Exposure| {
        let rule = format!(
            "{}. Either {}, or, if the network is private, set {WAIVER_VARIABLE}=true or \
             {WAIVER} = true",
            it.danger, it.remedy
        );
        let problem = config.sources.problem(&it.key, rule);
        it.switches.extend([it.key, WAIVER.to_owned()]);
        Refusal {
            problem,
            depends_on: it.switches,
        }
    };
    exposures.map(refusal).collect()
}

fn is_beyond_loopback(address: SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

fn listeners(config: &Config) -> impl Iterator<Item = Exposure> {
    let (tcp, websocket, http) = (&config.tcp, &config.websocket, &config.http);
    let is_open = |is_on: bool, has_tls: bool, address: &str| {
        is_on && !has_tls && address.parse().is_ok_and(is_beyond_loopback)
    };
    [
        ("tcp", is_open(tcp.enabled, tcp.tls.enabled, &tcp.address)),
        (
            "websocket",
            is_open(websocket.enabled, websocket.tls.enabled, &websocket.address),
        ),
        (
            "http",
            is_open(http.enabled, http.tls.enabled, &http.address),
        ),
    ]
    .into_iter()
    .filter(|(_, is_open)| *is_open)
    .map(|(name, _)| Exposure {
        key: format!("{name}.address"),
        danger: "other hosts can reach this port, and without TLS it carries passwords and \
                 messages in clear text",
        remedy: format!("turn on [{name}.tls], as `biplane init` does (docs/tls.md)"),
        switches: vec![format!("{name}.enabled"), format!("{name}.tls.enabled")],
    })
}

fn replica_links(config: &Config) -> Option<Exposure> {
    let cluster = &config.cluster;
    let is_remote = |node: &RosterNode| {
        literal(&node.ip).is_some() && !is_loopback(&node.ip)
            || replica_address::address_of(config, node).is_ok_and(is_beyond_loopback)
    };
    if !cluster.enabled || !cluster.nodes.iter().any(is_remote) {
        return None;
    }
    let (key, danger) = match (cluster.auth.enabled, cluster.tls.enabled) {
        (true, true) => return None,
        (true, false) => (
            "cluster.tls.enabled",
            "the nodes would replicate in clear text between hosts",
        ),
        (false, _) => (
            "cluster.auth.enabled",
            "any host that reaches the replica port could act as a node, and read all messages",
        ),
    };
    Some(Exposure {
        key: key.to_owned(),
        danger,
        remedy:
            "turn on [cluster.auth] and [cluster.tls] at all nodes together, as `biplane init` \
                 does (docs/tls.md)"
                .to_owned(),
        switches: vec!["cluster.tls.enabled".to_owned()],
    })
}

/// The URLs that a node requests by itself.
fn outgoing_links(config: &Config) -> impl Iterator<Item = Exposure> {
    let mut urls = Vec::new();
    let issuers = config.web_settings().issuers.into_iter().enumerate();
    for (index, issuer) in issuers.filter(|_| config.http.enabled) {
        urls.push((
            format!("http.jwt.trusted_issuers[{index}].jwks_url"),
            issuer.jwks_url,
            "without TLS, any host on the way could supply its own keys and sign tokens",
        ));
    }
    let telemetry = &config.telemetry;
    for (name, signal) in [("logs", &telemetry.logs), ("traces", &telemetry.traces)] {
        if telemetry.enabled && signal.transport() == "http" {
            urls.push((
                format!("telemetry.{name}.endpoint"),
                signal.endpoint.clone(),
                "names of users and topics would go to another host in clear text",
            ));
        }
    }
    let is_open =
        |url: Uri| url.scheme_str() == Some("http") && !url.host().is_some_and(is_loopback);
    urls.into_iter()
        .filter(move |(_, url, _)| url.parse().is_ok_and(is_open))
        .map(|(key, _, danger)| Exposure {
            key,
            danger,
            remedy: "use an https:// URL".to_owned(),
            switches: Vec::new(),
        })
}
