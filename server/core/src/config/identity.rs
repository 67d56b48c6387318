//! The identity of a node and its roster, as a validated configuration gives them.

use std::net::{IpAddr, SocketAddr};

use biplane_wire::{ClusterId, ReplicaId};

use super::{AdvertisedAddress, Config, ConfigError, Ports, RosterNode, advertised};

/// Who this node is and whom it talks to.
#[derive(Debug, Clone)]
pub struct Identity {
    /// First 16 bytes of BLAKE3 of the cluster name.
    pub cluster: ClusterId,
    /// Name shown to clients.
    pub cluster_name: String,
    /// This node.
    pub replica: ReplicaId,
    /// All nodes in roster order; one synthetic entry when clustering is off.
    pub roster: Vec<Member>,
    /// Replicas talk to each other (clustering is on).
    pub clustered: bool,
}

/// A node of the roster with parsed addresses.
#[derive(Debug, Clone)]
pub struct Member {
    /// Roster name.
    pub name: String,
    /// Replica id.
    pub replica: ReplicaId,
    /// Address reported to clients.
    pub advertised: String,
    /// Selectors by client network, longest prefix first.
    pub selectors: Vec<AdvertisedAddress>,
    /// Replica plane address; `None` when clustering is off, or the roster gives a host name.
    pub replica_address: Option<SocketAddr>,
    /// Client ports; 0 is "transport absent".
    pub ports: Ports,
}

impl Identity {
    /// Derives the identity of `replica_id` from a validated configuration.
    ///
    /// # Errors
    /// [`ConfigError::Rule`] when the id is not in the roster, or not 0 without clustering.
    pub fn new(config: &Config, replica_id: Option<u8>) -> Result<Self, ConfigError> {
        let cluster = biplane_handshake::cluster_id(&config.cluster.name);
        if !config.cluster.enabled {
            return Self::single(config, replica_id, cluster);
        }
        let Some(id) = replica_id else {
            return Err(ConfigError::rule(
                "--replica-id",
                "clustering is on: pass the replica_id of this node in [[cluster.nodes]]",
            ));
        };
        let nodes = &config.cluster.nodes;
        if !nodes.iter().any(|node| node.replica_id == id) {
            let known: Vec<String> = nodes.iter().map(|it| it.replica_id.to_string()).collect();
            return Err(ConfigError::rule(
                "--replica-id",
                format!(
                    "{id} is not in [[cluster.nodes]]; the roster has {}",
                    known.join(", ")
                ),
            ));
        }
        let roster = nodes
            .iter()
            .map(|node| Member::from_roster(config, node))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            cluster,
            cluster_name: config.cluster.name.clone(),
            replica: ReplicaId(id),
            roster,
            clustered: true,
        })
    }

    fn single(
        config: &Config,
        replica_id: Option<u8>,
        cluster: ClusterId,
    ) -> Result<Self, ConfigError> {
        if replica_id.is_some_and(|id| id != 0) {
            return Err(ConfigError::rule(
                "--replica-id",
                "clustering is off: only 0 is possible",
            ));
        }
        let advertised = match &config.node.advertised_address {
            Some(address) => advertised::canonical(address),
            None => advertised::derived(config).unwrap_or_default(),
        };
        let tcp = listen_address("tcp.address", &config.tcp.address)?;
        let websocket = listen_address("websocket.address", &config.websocket.address)?;
        let http = listen_address("http.address", &config.http.address)?;
        let quic = listen_address("quic.address", &config.quic.address)?;
        let ports = served(
            config,
            Ports {
                tcp: tcp.port(),
                websocket: websocket.port(),
                http: http.port(),
                quic: quic.port(),
                ..Ports::default()
            },
        );
        Ok(Self {
            cluster,
            cluster_name: "single-node".to_owned(),
            replica: ReplicaId(0),
            roster: vec![Member {
                name: "iggy-node".to_owned(),
                replica: ReplicaId(0),
                advertised,
                selectors: Vec::new(),
                replica_address: None,
                ports,
            }],
            clustered: false,
        })
    }

    /// Number of replicas.
    pub fn replica_count(&self) -> u8 {
        u8::try_from(self.roster.len()).unwrap_or(u8::MAX)
    }

    /// The roster entry of this node.
    pub fn own(&self) -> &Member {
        self.member(self.replica).unwrap_or(&self.roster[0])
    }

    /// The roster entry of `replica`.
    pub fn member(&self, replica: ReplicaId) -> Option<&Member> {
        self.roster.iter().find(|member| member.replica == replica)
    }

    /// Where this node listens for clients over TCP.
    ///
    /// # Errors
    /// [`ConfigError::Rule`] when `tcp.address` is not `IP:PORT`.
    pub fn client_listen_address(&self, config: &Config) -> Result<SocketAddr, ConfigError> {
        let configured = listen_address("tcp.address", &config.tcp.address)?;
        Ok(self.with_roster_port(configured, |ports| ports.tcp))
    }

    /// Where this node listens for clients over WebSocket.
    ///
    /// # Errors
    /// [`ConfigError::Rule`] when `websocket.address` is not `IP:PORT`.
    pub fn websocket_listen_address(&self, config: &Config) -> Result<SocketAddr, ConfigError> {
        let configured = listen_address("websocket.address", &config.websocket.address)?;
        Ok(self.with_roster_port(configured, |ports| ports.websocket))
    }

    /// Where this node listens for HTTP.
    ///
    /// # Errors
    /// [`ConfigError::Rule`] when `http.address` is not `IP:PORT`.
    pub fn http_listen_address(&self, config: &Config) -> Result<SocketAddr, ConfigError> {
        let configured = listen_address("http.address", &config.http.address)?;
        Ok(self.with_roster_port(configured, |ports| ports.http))
    }

    pub(super) fn with_roster_port(
        &self,
        address: SocketAddr,
        port: impl Fn(&Ports) -> u16,
    ) -> SocketAddr {
        if self.clustered {
            SocketAddr::new(address.ip(), port(&self.own().ports))
        } else {
            address
        }
    }

    /// Takes the port a listener was really bound to, which clients are told from now on.
    pub fn bound(&mut self, set: impl FnOnce(&mut Ports)) {
        let own = self.replica;
        if let Some(member) = self.roster.iter_mut().find(|member| member.replica == own) {
            set(&mut member.ports);
        }
    }
}

impl Member {
    fn from_roster(config: &Config, node: &RosterNode) -> Result<Self, ConfigError> {
        let ip = node.ip.parse::<IpAddr>().ok();
        if ip.is_none() && !advertised::is_host_name(&node.ip) {
            return Err(ConfigError::rule(
                format!("cluster.nodes ({}) ip", node.name),
                format!(
                    "{:?} is neither a literal IP address nor a host name",
                    node.ip
                ),
            ));
        }
        let mut selectors = node.advertised_addresses.clone();
        for selector in &mut selectors {
            selector.address = advertised::canonical(&selector.address);
        }
        selectors.sort_by_key(|selector| std::cmp::Reverse(advertised::prefix_length(selector)));
        Ok(Self {
            name: node.name.clone(),
            replica: ReplicaId(node.replica_id),
            advertised: match &node.advertised_address {
                Some(address) => advertised::canonical(address),
                None => node.ip.to_ascii_lowercase(),
            },
            selectors,
            replica_address: ip.map(|ip| SocketAddr::new(ip, node.ports.tcp_replica)),
            ports: served(config, node.ports),
        })
    }

    /// The address to report to a client that connects from `client` (chapter 09 section 5.6).
    pub fn address_for(&self, client: IpAddr) -> &str {
        self.selectors
            .iter()
            .find(|selector| advertised::cidr_contains(&selector.client_cidr, client))
            .map_or(&self.advertised, |selector| &selector.address)
    }
}

/// The ports clients are told: 0 for a transport that is off.
pub(super) fn served(config: &Config, ports: Ports) -> Ports {
    let when = |enabled: bool, port: u16| if enabled { port } else { 0 };
    Ports {
        tcp: when(config.tcp.enabled, ports.tcp),
        websocket: when(config.websocket.enabled, ports.websocket),
        quic: when(config.quic.enabled, ports.quic),
        http: when(config.http.enabled, ports.http),
        tcp_replica: ports.tcp_replica,
    }
}

pub(super) fn listen_address(key: &str, text: &str) -> Result<SocketAddr, ConfigError> {
    text.parse()
        .map_err(|_| ConfigError::rule(key, format!("\"{text}\" is not IP:PORT with a literal IP")))
}
