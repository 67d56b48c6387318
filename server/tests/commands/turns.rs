//! Commands behind a load balancer that picks a dead node, or a node that refuses their login.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::site::{Site, assert_fails, feed, printed};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::dev_cluster::text;
use crate::support::relay::{forward, forward_only, listen};
use crate::support::wait_until;

const LOGIN: &str = "--username iggy --password iggy";

/// Answers each request's head with what `answer` makes of its first line, or hangs up. An answer
/// is a status, and perhaps a body on a second line.
fn backend(answer: fn(&str) -> Option<&'static str>) -> SocketAddr {
    listen(move |socket| {
        thread::spawn(move || {
            let mut lines = BufReader::new(&socket).lines().map_while(Result::ok);
            while let Some(status) = lines.next().as_deref().and_then(answer) {
                lines.find(String::is_empty);
                let (status, body) = status.split_once('\n').unwrap_or((status, ""));
                let head = format!("HTTP/1.1 {status}\r\ncontent-length: {}", body.len());
                let _ = write!(&socket, "{head}\r\n\r\n{body}");
            }
        });
    })
}

/// Three nodes, in which no election makes a change uncertain.
fn calm(shared_secret: bool) -> (Deployment, [SocketAddr; 3]) {
    let timers = "heartbeat_timeout = \"60s\"";
    let cluster = Deployment::new(Setup {
        shared_secret,
        timers,
        ..Setup::new(3)
    });
    let nodes = [0, 1, 2].map(|node| cluster.ports(node).http.address);
    (cluster, nodes)
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn commands_pass_a_dead_node_but_repeat_no_change_that_may_have_arrived() {
    let (cluster, nodes) = calm(true);
    let mut site = Site::of(cluster);
    let primary = site.cluster.primary();
    let [live, dead] = [1, 2].map(|step| (primary + step) % 3);
    site.cluster.stop(&[dead]);
    // A TCP balancer closes the connection, and an HTTP balancer answers by itself.
    for (topic, dead) in [
        ("tcp", nodes[dead]),
        ("http", backend(|_| Some("503 No Server"))),
    ] {
        // Every request meets the dead node first.
        site.address = forward_only(vec![dead, nodes[live], dead, nodes[primary]]);
        site.produce(&format!("s {topic} --create"), "a\n");
        assert_eq!(site.run(&format!("consume s {topic}")), "a\n");
        assert_fails(site.output("status"), 2, "node-0");
        assert_fails(site.output("drain"), 1, "about one node");
        site.run(&format!("topic delete s {topic} --yes {LOGIN}"));
    }

    let dying = backend(|line| line.starts_with("HEAD").then_some("200 OK"));
    // Some proxies answer 503 when a node dies with the request.
    let proxied = backend(|line| {
        if line.starts_with("HEAD") {
            Some("200 OK")
        } else {
            Some("503 Unavailable\nupstream reset: connection termination")
        }
    });
    let mut tokens = 0;
    for dying in [dying, proxied] {
        site.address = forward_only(vec![
            dying,
            dying,
            nodes[live],
            dying,
            dying,
            nodes[primary],
        ]);
        wait_until("a change that meets the dying node", LIMIT, || {
            tokens += 1;
            let told = text(&site.output(&format!("token create t-{tokens}")));
            told.find("finding out whether").ok_or(told)
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_password_is_enough_where_the_nodes_share_no_key() {
    let (mut cluster, [first, second, third]) = calm(false);
    cluster.start_all();
    cluster.wait_all_ready();
    // The first login is at a backup node.
    let address = forward_only(vec![second, third, first]);
    let site = Site { cluster, address };
    let run = |words: &str| {
        let mut command = site.bare(&format!("{words} --address {} {LOGIN}", site.address));
        feed(&mut command, b"a\n")
    };
    printed(run("produce s t --create"));
    assert_eq!(printed(run("consume s t")), "a\n");
    wait_until("the status of all nodes", LIMIT, || {
        let output = run("status");
        output.status.success().then_some(()).ok_or(text(&output))
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_login_passes_a_frozen_node_behind_an_http_balancer() {
    static HAS_SWALLOWED: AtomicBool = AtomicBool::new(false);
    // Every ping meets a live node. The first login gets no answer, and the next a refusal.
    let address = backend(|line| {
        if line.contains("/users/login") {
            if HAS_SWALLOWED.swap(true, Ordering::Relaxed) {
                Some("403 Forbidden")
            } else {
                loop {
                    thread::park();
                }
            }
        } else {
            Some("200 OK")
        }
    });
    let cluster = Deployment::new(Setup::new(1));
    let site = Site {
        cluster,
        address: address.to_string(),
    };
    let mut command = site.bare(&format!("stream list --address {address} {LOGIN}"));
    assert_fails(feed(&mut command, b""), 1, "no reason given");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_password_is_enough_where_only_some_nodes_are_in_direct_reach() {
    let (mut cluster, nodes) = calm(false);
    // The node that lists the nodes gives only this address for itself.
    let advertised = "advertised_address = \"127.0.0.8\"\nreplica_id";
    cluster.edit_configs(|text| text.replace("replica_id", advertised));
    cluster.start_all();
    cluster.wait_all_ready();
    let mut turns = nodes.into_iter().cycle();
    let address = forward(move || turns.next().unwrap(), Vec::new());
    let site = Site { cluster, address };
    wait_until("the status of all nodes", LIMIT, || {
        let mut command = site.bare(&format!("status --address {} {LOGIN}", site.address));
        let output = feed(&mut command, b"");
        output.status.success().then_some(()).ok_or(text(&output))
    });
}
