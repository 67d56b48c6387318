//! `[cluster.front]`: the address of a load balancer, which is advertised to binary clients for
//! every node. A client then believes that it is connected to the leader, and reconnects only to
//! that address.

use biplane_wire::response::TransportKind;

use super::identity::served;
use super::problem::Problems;
use super::warning::Warning;
use super::{Config, Ports, advertised};

/// The address in front of the cluster.
#[derive(Debug, Clone)]
pub(crate) struct Front {
    pub(crate) host: String,
    /// 0 for a transport that it does not carry.
    pub(crate) ports: Ports,
}

impl Front {
    /// Whether clients of `transport` are told this address. HTTP clients never are: `biplane
    /// status` and `biplane backup` need each node.
    pub(crate) fn carries(&self, transport: TransportKind) -> bool {
        match transport {
            TransportKind::Tcp => self.ports.tcp != 0,
            TransportKind::WebSocket => self.ports.websocket != 0,
            TransportKind::Quic => self.ports.quic != 0,
            TransportKind::Http => false,
        }
    }
}

impl Config {
    /// `None` when it is not set, or clustering is off.
    pub(crate) fn front(&self) -> Option<Front> {
        let front = &self.cluster.front;
        let host = front.host.as_ref().filter(|_| self.cluster.enabled)?;
        let ports = Ports {
            tcp: front.ports.tcp,
            websocket: front.ports.websocket,
            quic: front.ports.quic,
            ..Ports::default()
        };
        Some(Front {
            host: advertised::canonical(host),
            ports: served(self, ports),
        })
    }
}

pub(super) fn validate(config: &Config, problems: &mut Problems, warnings: &mut Vec<Warning>) {
    const HOST: &str = "cluster.front.host";
    // A key that cannot be read looks like a missing one.
    if problems.has_below("cluster.front") {
        return;
    }
    let front = &config.cluster.front;
    let ports = front.ports;
    let has_port = [ports.tcp, ports.websocket, ports.quic] != [0; 3];
    let Some(host) = &front.host else {
        return problems.check(!has_port, HOST, "is mandatory with cluster.front.ports");
    };
    problems.check(
        advertised::is_valid(host),
        HOST,
        "is neither an IP address nor a host name",
    );
    problems.check(
        advertised::literal(host).is_none_or(|ip| !ip.is_unspecified()),
        HOST,
        "must not be a wildcard address",
    );
    problems.check(
        has_port,
        HOST,
        "needs one of cluster.front.ports: tcp, websocket or quic",
    );
    problems.check(
        ports.websocket == 0 || ports.websocket != ports.tcp,
        "cluster.front.ports.websocket",
        "must differ from cluster.front.ports.tcp",
    );
    if !config.cluster.enabled {
        warnings.push(Warning::general(
            "[cluster.front] has no effect while clustering is off",
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Variables;

    const CLUSTER: &str = "http.enabled = false\nwebsocket.enabled = false\n\
        [cluster]\nenabled = true\nnodes = [{ name = 'a', ip = '10.0.0.1', replica_id = 0, \
        ports = { tcp = 1, tcp_replica = 2, quic = 3 } }]\n";

    #[test]
    fn it_carries_the_transports_that_are_on_and_have_a_port() {
        assert!(Config::parse(CLUSTER).unwrap().front().is_none());
        let variables = [
            ("HOST", "Front.Example"),
            ("PORTS_TCP", "7"),
            ("PORTS_WEBSOCKET", "8"),
        ];
        let variables = Variables::of(
            variables.map(|(name, value)| (format!("IGGY_CLUSTER_FRONT_{name}"), value.to_owned())),
        );
        let checked = Config::check(CLUSTER, &variables);
        assert_eq!(checked.problems, []);
        let front = checked.config.unwrap().front().unwrap();
        assert_eq!((&*front.host, front.ports.tcp), ("front.example", 7));
        use TransportKind::{Http, Quic, Tcp, WebSocket};
        let carried = [Tcp, WebSocket, Quic, Http].map(|it| front.carries(it));
        assert_eq!(carried, [true, false, false, false]);

        let single = Config::check("", &variables).config.unwrap();
        assert!(single.front().is_none());
        assert!(
            single.warnings[0]
                .message
                .contains("[cluster.front] has no effect")
        );
    }

    #[test]
    fn each_mistake_is_one_problem_of_its_key() {
        for (keys, key, rule) in [
            ("ports.tcp = 1", "host", "mandatory"),
            ("host = 'a'", "host", "needs one of"),
            ("host = 1\nports.tcp = 1", "host", "must be a string"),
            ("host = 'a:1'\nports.tcp = 1", "host", "neither"),
            ("host = '[::]'\nports.quic = 1", "host", "wildcard"),
            ("host = 'a'\nports.tcp = 0", "ports.tcp", "must not be 0"),
            ("host = 'a'\nports.quic = 65536", "ports.quic", "0..=65535"),
            ("host = 'a'\nports.http = 1", "ports.http", "no such key"),
            ("address = 'a'", "address", "no such key"),
            (
                "host = 'a'\nports = { tcp = 1, websocket = 1 }",
                "ports.websocket",
                "must differ",
            ),
        ] {
            let text = format!("{CLUSTER}[cluster.front]\n{keys}\n");
            let problems = Config::check(&text, &Variables::default()).problems;
            let [problem] = &problems[..] else {
                panic!("{keys}: {problems:?}");
            };
            assert_eq!(problem.key, format!("cluster.front.{key}"));
            assert!(problem.rule.contains(rule), "{keys}: {problem}");
        }
    }
}
