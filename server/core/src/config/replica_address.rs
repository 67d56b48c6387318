//! Where a node listens for replicas. No name is looked up for this: at a boot, the node's own may
//! not resolve yet, or still give the address that it had before.

use std::net::{IpAddr, SocketAddr};

use super::identity::listen_address;
use super::problem::Problems;
use super::warning::Warning;
use super::{Config, ConfigError, Identity, RosterNode};

pub(super) fn address_of(config: &Config, node: &RosterNode) -> Result<SocketAddr, ConfigError> {
    let bind_ip = &config.cluster.replica_bind_ip;
    let ip = match bind_ip.as_ref().unwrap_or(&node.ip).parse() {
        Ok(ip) => ip,
        Err(_) => listen_address("tcp.address", &config.tcp.address)?.ip(),
    };
    Ok(SocketAddr::new(ip, node.ports.tcp_replica))
}

impl Identity {
    /// The entry of this node in `[[cluster.nodes]]`; `None` when clustering is off.
    pub fn own_entry<'a>(&self, config: &'a Config) -> Option<&'a RosterNode> {
        let mut nodes = config.cluster.nodes.iter();
        nodes.find(|node| self.clustered && node.replica_id == self.replica.0)
    }

    /// Where this node listens for replicas: on `cluster.replica_bind_ip`, else on its roster `ip`,
    /// else, where that is a host name, on the IP of `tcp.address`. `None` when clustering is off.
    ///
    /// # Errors
    /// [`ConfigError::Rule`] when `tcp.address` is not `IP:PORT`.
    pub fn replica_listen_address(
        &self,
        config: &Config,
    ) -> Result<Option<SocketAddr>, ConfigError> {
        let own = self.own_entry(config);
        own.map(|node| address_of(config, node)).transpose()
    }
}

pub(super) fn validate(config: &Config, problems: &mut Problems, warnings: &mut Vec<Warning>) {
    if let Some(text) = &config.cluster.replica_bind_ip {
        let is_ip = text.parse::<IpAddr>().is_ok();
        problems.check(
            is_ip,
            "cluster.replica_bind_ip",
            "is not a literal IP address",
        );
        return;
    }
    let is_hidden = |node: &RosterNode| {
        let is_name = node.ip.parse::<IpAddr>().is_err();
        let is_local = address_of(config, node).is_ok_and(|it| it.ip().is_loopback());
        is_name && is_local && !node.ip.eq_ignore_ascii_case("localhost")
    };
    if config.cluster.enabled && config.cluster.nodes.iter().any(is_hidden) {
        warnings.push(Warning::general(
            "a node whose roster ip is a host name listens for replicas on the IP of tcp.address, \
             which other hosts cannot reach: set tcp.address or cluster.replica_bind_ip",
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(ip: &str, more: &str) -> Result<Config, ConfigError> {
        Config::parse(&format!(
            "quic.enabled = false\nhttp.enabled = false\nwebsocket.enabled = false\n{more}\n\
             cluster.enabled = true\ncluster.nodes = [{{ name = 'a', ip = '{ip}', replica_id = 0, \
             ports = {{ tcp = 1, tcp_replica = 2 }} }}]\n"
        ))
    }

    #[test]
    fn a_node_knows_what_to_bind_without_a_lookup() {
        let (any, own) = (
            "tcp.address = '0.0.0.0:1'",
            "cluster.replica_bind_ip = '::'",
        );
        for (ip, more, bound, told, warnings) in [
            ("10.0.0.1", any, "10.0.0.1:2", "10.0.0.1", 0),
            ("10.0.0.1", own, "[::]:2", "10.0.0.1", 0),
            ("Node-0.Example", any, "0.0.0.0:2", "node-0.example", 0),
            ("node-0", own, "[::]:2", "node-0", 0),
            ("node-0", "", "127.0.0.1:2", "node-0", 1),
            ("localhost", "", "127.0.0.1:2", "localhost", 0),
        ] {
            let config = parse(ip, more).unwrap();
            let identity = Identity::new(&config, Some(0)).unwrap();
            let address = identity.replica_listen_address(&config).unwrap().unwrap();
            assert_eq!(address.to_string(), bound);
            assert_eq!(identity.own().advertised, told);
            assert_eq!(config.warnings.len(), warnings, "{ip} {more}");
        }
    }

    #[test]
    fn what_is_neither_an_address_nor_a_name_is_refused_by_key() {
        for ip in [
            "",
            "10.0.0.256",
            "node:9090",
            "[::1]",
            "a b",
            "node.1",
            "a.",
        ] {
            let error = parse(ip, "").unwrap_err().to_string();
            assert!(error.contains("cluster.nodes[0].ip"), "{error}");
        }
        let error = parse("node", "cluster.replica_bind_ip = 'node'").unwrap_err();
        assert!(error.to_string().contains("cluster.replica_bind_ip"));
    }
}
