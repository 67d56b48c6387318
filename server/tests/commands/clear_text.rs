//! No command sends a credential beyond loopback without TLS, unless the user has agreed.

use super::site::{Site, assert_fails, printed};
use crate::support::ports::ClaimedPort;
use crate::support::proxy::Proxy;

const WAIVER: &str = "IGGY_NODE_INSECURE_NETWORK";

/// Returns an address that is not on loopback, and with which Linux connects to loopback.
fn remote(port: &ClaimedPort) -> String {
    format!("0.0.0.0:{}", port.port())
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_credential_goes_in_clear_text_only_with_consent() {
    let site = Site::start(1);
    site.produce("s t --create", "a\n");
    let (ports, own) = ([(); 2].map(|()| ClaimedPort::any()), site.cluster.ports(0));
    let proxies = [(&ports[0], &own.http), (&ports[1], &own.tcp)];
    let proxies = proxies.map(|(front, back)| Proxy::start(front.port(), back.port()));
    proxies.iter().for_each(Proxy::record);
    let (http, tcp) = (remote(&ports[0]), remote(&ports[1]));
    let backup = site.cluster.folder().join("backup");
    let lines = [
        format!("status --address {http}"),
        format!("consume s t --address {http}"),
        format!("backup {} --address {http}", backup.display()),
        format!("login --address {http} --username iggy --password iggy"),
        format!("topic copy s t s one --from-address {http}"),
        format!("topic copy s t s two --from-iggy {tcp}"),
        format!("bench topology --address {tcp} --streams 1 --connections 1 --clean"),
    ];
    let command = |line: &String| {
        let mut command = site.command(line);
        command.envs([
            ("BIPLANE_FROM_USERNAME", "iggy"),
            ("BIPLANE_FROM_PASSWORD", "iggy"),
        ]);
        command.env_remove(WAIVER);
        command
    };
    for line in &lines {
        assert_fails(command(line).output().unwrap(), 1, "in clear text");
    }
    let mut recordings = proxies.iter().flat_map(Proxy::recordings);
    assert!(recordings.all(|it| it.from_dialer.is_empty()));

    for line in &lines {
        printed(command(line).env(WAIVER, "true").output().unwrap());
    }
    assert_eq!(
        site.run(&format!("consume s t --address http://{http}")),
        "a\n"
    );
    // The login above has stored the address without a scheme, as 0.7.0 did.
    assert_eq!(printed(site.bare("consume s t").output().unwrap()), "a\n");
}
