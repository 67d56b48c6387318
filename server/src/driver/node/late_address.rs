//! Waits for a listener's IP address that the host does not have yet, as when DHCP or a VPN
//! finishes after the boot.
//!
//! A late address cannot be told from a wrong one, so the wait ends, and the start then fails as it
//! would have at once. Such starts are too rare to reach a service manager's limit on restarts,
//! whereas those that fail for any other reason do reach it.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::config::{Config, ConfigDuration, ConfigError, Identity, Variables};

/// The longest wait, as a duration; without it there is none.
const VARIABLE: &str = "BIPLANE_BIND_TIMEOUT";
const POLL_PERIOD: Duration = Duration::from_millis(200);

/// Returns when the host has the addresses of all listeners, or when the time is up.
pub(crate) fn wait(
    config: &Config,
    identity: &Identity,
    variables: &Variables,
) -> Result<(), ConfigError> {
    let Some(text) = variables.get(VARIABLE) else {
        return Ok(());
    };
    let ConfigDuration(timeout) =
        ConfigDuration::parse(text).map_err(|reason| ConfigError::rule(VARIABLE, reason))?;
    let began = Instant::now();
    for ip in listen_ips(config, identity)? {
        if !is_missing(ip) {
            continue;
        }
        warn!(%ip, ?timeout, "this host does not have an address of the node yet; waiting for it");
        while is_missing(ip) {
            if began.elapsed() >= timeout {
                return Ok(());
            }
            thread::sleep(POLL_PERIOD);
        }
        info!(%ip, "the host has got the address");
    }
    Ok(())
}

fn listen_ips(config: &Config, identity: &Identity) -> Result<Vec<IpAddr>, ConfigError> {
    let listeners = [
        (config.tcp.enabled, &config.tcp.address),
        (config.websocket.enabled, &config.websocket.address),
        (config.http.enabled, &config.http.address),
        (config.quic.enabled, &config.quic.address),
    ];
    let of_clients = listeners
        .into_iter()
        .filter(|(is_on, _)| *is_on)
        .filter_map(|(_, address)| address.parse::<SocketAddr>().ok());
    let addresses = of_clients.chain(identity.replica_listen_address(config)?);
    Ok(addresses.map(|address| address.ip()).collect())
}

fn is_missing(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}
