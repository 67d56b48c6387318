//! The defaults of the container image. The user's file and variables override them.

use std::net::SocketAddr;

use toml::Table;

use super::Variables;
use super::layers::{self, is_enabled};

/// The image sets it to `true`.
const VARIABLE: &str = "BIPLANE_CONTAINER";
/// The image's volume.
const DATA: &str = "/var/lib/biplane";
/// In the order in which the first one that is on gives the address that clients are told.
const LISTENERS: [&str; 4] = ["tcp", "websocket", "quic", "http"];

/// In a container, fills what `table` leaves open: the data lies in the volume, and listeners bind
/// all addresses, since a published port does not reach the container's loopback.
pub(super) fn fill(table: &mut Table, variables: &Variables) {
    let is_on = |it: &str| it == "1" || it.eq_ignore_ascii_case("true");
    if !variables.get(VARIABLE).is_some_and(is_on) {
        return;
    }
    let mut defaults = layers::defaults();
    layers::put(&mut defaults, "path", DATA.into());
    for listener in LISTENERS {
        let port = address(&defaults, listener).map_or(0, |it| it.port());
        let any = format!("0.0.0.0:{port}");
        layers::put(&mut defaults, &format!("{listener}.address"), any.into());
    }
    layers::fill(table, defaults);
    // A single node that binds a wildcard address must advertise another address. Its clients stay
    // where they connected, so the address of a published port is enough.
    let first = LISTENERS.into_iter().find(|it| is_enabled(table, it));
    let first = first.and_then(|it| address(table, it));
    if !is_enabled(table, "cluster")
        && first.is_some_and(|it| it.ip().is_unspecified())
        && layers::get(table, "node.advertised_address").is_none()
    {
        layers::put(table, "node.advertised_address", "127.0.0.1".into());
    }
}

fn address(table: &Table, listener: &str) -> Option<SocketAddr> {
    table.get(listener)?.get("address")?.as_str()?.parse().ok()
}
