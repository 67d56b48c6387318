//! Commands behind a load balancer that takes the nodes in turn, and knows the cluster by its name.

use std::process::{Command, Stdio};

use super::reach::use_everything;
use super::site::{Site, assert_fails};
use crate::support::deployment::LIMIT;
use crate::support::ports::ClaimedPort;
use crate::support::relay::forward_only;
use crate::support::wait_until;
use crate::support::web_tls::Certificate;

/// `status` finds each node every time. Whether they are ready is up to the machine's load.
fn assert_sees_all(site: &Site, flags: &str) {
    for _ in 0..4 {
        let output = site.output(&format!("status --json{flags}"));
        assert!(!output.stdout.is_empty(), "{output:?}");
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        for node in status["nodes"].as_array().unwrap() {
            assert_eq!(node["report"]["name"], node["name"], "{node}");
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_balancer_is_enough_where_no_node_can_be_reached() {
    let mut site = Site::start(3);
    site.address = forward_only(
        (0..3)
            .map(|node| site.cluster.ports(node).http.address)
            .collect(),
    );
    assert_sees_all(&site, "");
    use_everything(&mut site, "t");
    assert_fails(site.output("drain"), 1, "about one node");
}

#[test]
#[ignore = "needs haproxy: scripts/test-long system"]
fn commands_pass_haproxy_by_name_and_in_turns() {
    let mut site = Site::start(3);
    let folder = site.cluster.folder().to_owned();
    let own = Certificate::issue(&folder, "front", "localhost", 365, None);
    std::fs::copy(&own.key, folder.join("front.cert.key")).unwrap();
    let claimed = ClaimedPort::any();
    let port = claimed.port();
    let mut config = format!(
        "listen front\nmode http\ntimeout connect 1m\ntimeout client 1m\ntimeout server 1m\n\
         bind 127.0.0.1:{port} ssl crt {} strict-sni\nbalance roundrobin\n\
         http-request deny unless {{ hdr(host) localhost:{port} }}\n",
        own.cert.display()
    );
    config.extend((0..3).map(|node| format!("server n{node} {}\n", site.http(node))));
    std::fs::write(folder.join("haproxy.cfg"), config).unwrap();
    // It ends when its input closes, also after a panic.
    let script = "PATH=$PATH:/usr/sbin; haproxy -db -n 100 -f haproxy.cfg & read -r _; kill $!";
    let mut haproxy = Command::new("sh")
        .args(["-c", script])
        .current_dir(&folder)
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    wait_until("HAProxy", LIMIT, || {
        std::net::TcpStream::connect(("127.0.0.1", port)).map_err(|error| error.to_string())
    });
    site.address = format!("https://localhost:{port}");
    let trust = format!(" --cert-file {}", own.cert.display());
    assert_sees_all(&site, &trust);
    site.produce(&format!("s t --create{trust}"), "a\n");
    assert_eq!(site.run(&format!("consume s t --group g{trust}")), "a\n");
    site.run(&format!(
        "topic delete s t -y --username iggy --password iggy{trust}"
    ));
    haproxy.wait().unwrap();
}
