//! The keys of `[cluster.front]`.

use super::Kind::Text;
use super::{Key, U16, key};

pub(super) const KEYS: &[Key] = &[
    key(
        "cluster.front.host",
        Text,
        "",
        "IP address or host name of a balancer that leads to the node whose /health/primary is \
         200; clients are told it for every node, if it has a port for their transport",
    ),
    key("cluster.front.ports.tcp", U16, "", "its port for TCP"),
    key(
        "cluster.front.ports.websocket",
        U16,
        "",
        "its port for WebSocket",
    ),
    key(
        "cluster.front.ports.quic",
        U16,
        "",
        "its port for QUIC (UDP)",
    ),
];
