//! Where a node listens for QUIC, and what a roster without its ports means.

use std::net::SocketAddr;

use super::identity::listen_address;
use super::{Config, ConfigError, Identity, Warning};

impl Identity {
    /// Where this node listens for clients over QUIC; `None` when QUIC is off, or the node's roster
    /// entry has no port for it.
    ///
    /// # Errors
    /// [`ConfigError::Rule`] when `quic.address` is not `IP:PORT`.
    pub fn quic_listen_address(&self, config: &Config) -> Result<Option<SocketAddr>, ConfigError> {
        let configured = listen_address("quic.address", &config.quic.address)?;
        let address = self.with_roster_port(configured, |ports| ports.quic);
        let has_port = !self.clustered || address.port() != 0;
        Ok((config.quic.enabled && has_port).then_some(address))
    }
}

/// Returns warnings about missing QUIC ports. QUIC is on by default, so a roster without them is
/// not refused.
pub(super) fn missing_ports(config: &Config) -> Vec<Warning> {
    let is_wanted = config.cluster.enabled && config.quic.enabled;
    let nodes = config.cluster.nodes.iter().enumerate();
    let missing = nodes.filter(|(_, node)| is_wanted && node.ports.quic == 0);
    let warning = |(index, _)| {
        format!(
            "quic.enabled is on, and cluster.nodes[{index}].ports.quic is missing: that node \
             serves no QUIC, and clients are told port 0"
        )
    };
    missing.map(warning).map(Warning::general).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_roster_entry_without_a_port_is_named_and_serves_no_quic() {
        let text = "[http]\nenabled = false\n[websocket]\nenabled = false\n\
            [cluster]\nenabled = true\nnodes = [\n\
            { name = 'a', ip = '::1', replica_id = 0, ports = { tcp = 1, tcp_replica = 2 } },\n\
            { name = 'b', ip = '::1', replica_id = 1, ports = { tcp = 3, tcp_replica = 4, \
            quic = 5 } }]\n";
        let mut config = Config::parse(text).unwrap();
        assert_eq!(config.warnings.len(), 1, "{:?}", config.warnings);
        assert!(
            config.warnings[0]
                .message
                .contains("cluster.nodes[0].ports.quic")
        );
        let port = |config: &Config, id| {
            let identity = Identity::new(config, Some(id)).unwrap();
            let address = identity.quic_listen_address(config).unwrap();
            (address.map(|it| it.port()), identity.own().ports.quic)
        };
        assert_eq!(port(&config, 0), (None, 0));
        assert_eq!(port(&config, 1), (Some(5), 5));
        config.quic.enabled = false;
        assert_eq!(port(&config, 1), (None, 0));
    }
}
