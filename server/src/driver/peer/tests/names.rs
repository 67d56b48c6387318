//! Peers that the roster gives by name: late, moved, and with certificates.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use biplane_wire::ReplicaId;
use parking_lot::Mutex;

use super::support::*;
use super::tls::Files;
use crate::driver::net::hosts::Host;
use crate::driver::os::runtime;
use crate::driver::peer::MeshConfig;

const NAME: &str = "node-2.test";

/// What the name server says; it fails while there is nothing.
type Zone = Arc<Mutex<Vec<IpAddr>>>;

/// Replica 0, which knows replica 2 by its name and no other.
fn dialer(addresses: &[SocketAddr], zone: &Zone) -> MeshConfig {
    let zone = Arc::clone(zone);
    let mut config = config(0, addresses);
    config.peers.retain(|peer| peer.replica.0 == 2);
    config.peers[0].host = Host::named(NAME, move |name| {
        assert_eq!(name, NAME);
        let found = Some(zone.lock().clone()).filter(|found| !found.is_empty());
        found.ok_or_else(|| io::Error::other("no such name"))
    });
    config
}

#[test]
fn a_peer_is_found_once_its_name_resolves_and_again_after_it_has_moved() {
    let (mut addresses, zone) = (addresses(), Zone::default());
    let low = Running::start(dialer(&addresses, &zone));
    low.wait_count(|counters| &counters.dials, 2);
    // The second answer still begins with the address that the peer has left.
    for last in [1, 2] {
        let ip = Ipv4Addr::new(127, 0, 0, last).into();
        addresses[2].set_ip(ip);
        let high = Running::start(config(2, &addresses));
        zone.lock().push(ip);
        low.wait_up(2);
        high.wait_up(0);
        runtime::block_on(high.mesh.shut_down());
        low.wait_down(2);
    }
}

#[test]
fn a_name_that_leads_to_another_replica_is_resolved_again() {
    let mut addresses = addresses();
    addresses[1] = addresses[2];
    addresses[2].set_ip(Ipv4Addr::new(127, 0, 0, 2).into());
    let [wrong, right] = [1, 2].map(|id| {
        let mut config = config(id, &addresses);
        config.peers.clear();
        Running::start(config)
    });
    let zone = Arc::new(Mutex::new(vec![addresses[1].ip()]));
    let low = Running::start(dialer(&addresses, &zone));
    low.wait_up(2);
    wrong.wait_up(0);
    *zone.lock() = vec![addresses[2].ip()];
    // After a slow lookup the dialer tries the old address once more.
    let began = Instant::now();
    while !right.mesh.shared.registry.is_linked(ReplicaId(0)) {
        assert!(began.elapsed() < LIMIT, "the new address is dialed");
        wrong.mesh.send(ReplicaId(0), query_from(1, false));
        std::thread::sleep(Duration::from_millis(20));
    }
    low.wait_down(2);
    low.wait_up(2);
    right.wait_up(0);
}

#[test]
fn a_certificate_must_hold_the_name_and_not_the_address_behind_it() {
    for (certified, is_linked) in [(NAME, true), ("127.0.0.1", false), ("other.test", false)] {
        let (addresses, files) = (addresses(), Files::new(certified));
        let zone = Arc::new(Mutex::new(vec![addresses[2].ip()]));
        let high = Running::secured(2, &addresses, keys(S1), files.tls(&files));
        let low = Running::start(MeshConfig {
            keys: keys(S1),
            tls: files.tls(&files),
            ..dialer(&addresses, &zone)
        });
        if is_linked {
            low.wait_up(2);
            high.wait_up(0);
        } else {
            low.wait_count(|counters| &counters.handshakes_failed, 2);
            low.assert_quiet();
        }
    }
}
