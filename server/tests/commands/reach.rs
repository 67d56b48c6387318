//! Commands work through any one node, and never pass off old or partial figures as whole.

use serde_json::json;

use super::site::{Site, assert_fails, feed, numbers, printed};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::dev_cluster::text;
use crate::support::relay::forward_only;
use crate::support::unwrapped;
use crate::support::wait_until;

pub(super) fn use_everything(site: &mut Site, topic: &str) {
    site.produce(&format!("s {topic} --create"), numbers(0..3000));
    assert_eq!(
        site.run(&format!("consume s {topic} --group g")),
        numbers(0..3000)
    );
    site.run(&format!("group seek s {topic} g --to 1000 --yes"));
    assert_eq!(
        site.json(&format!("lag s {topic}"))["consumers"][0]["lag"],
        2000
    );
    let mut status = site.command("status");
    site.cluster.wait("status to see all nodes", |_| {
        let output = status.output().unwrap();
        output.status.success().then_some(()).ok_or(text(&output))
    });
    site.run(&format!(
        "backup {}",
        site.cluster.folder().join(topic).display()
    ));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn one_reachable_node_is_enough() {
    // As in a container of the compose file, what the nodes advertise is wrong for the caller.
    let cluster = Deployment::new(Setup::new(3));
    for node in cluster.all() {
        let path = cluster.folder().join(format!("node-{node}.toml"));
        let config = std::fs::read_to_string(path).unwrap();
        let advertised = "advertised_address = \"127.0.0.8\"\nreplica_id";
        cluster.configure(node, &config.replace("replica_id", advertised));
    }
    let mut site = Site::of(cluster);
    let backup = (site.cluster.primary() + 1) % 3;
    site.address = format!("http://{}/", site.http(backup));
    use_everything(&mut site, "inside");
    site.address = forward_only(vec![site.cluster.ports(backup).http.address]);
    use_everything(&mut site, "outside");

    for (target, status) in [
        ("/cluster/nodes/9/http?target=/status", 404),
        ("/cluster/nodes/0/http?target=/a%20b", 400),
        ("/cluster/nodes/0/tcp", 426),
    ] {
        assert_eq!(site.cluster.get(backup, target, None).unwrap().status, 401);
        assert_eq!(
            site.cluster.get_as_root(backup, target).unwrap().status,
            status
        );
    }
    let several = format!("drain --address {},{}", site.http(0), site.http(1));
    assert_fails(site.output(&several), 1, "about one node");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_that_refuse_a_carried_login_are_not_called_unwell() {
    let mut cluster = Deployment::new(Setup {
        shared_secret: false,
        // No election moves the primary behind the forwarded port.
        timers: "",
        ..Setup::new(3)
    });
    cluster.start_all();
    let nodes = Vec::from_iter((0..3).map(|node| cluster.ports(node).http.address));
    let site = Site {
        cluster,
        address: nodes[0].to_string(),
    };
    let run = |address: &str, words: &str| {
        let flags = format!("--address {address} --username iggy --password iggy");
        feed(&mut site.bare(&format!("{words} {flags}")), b"a\n")
    };
    let status = |address: &str, code| {
        wait_until("the exit code of status", LIMIT, || {
            let output = run(address, "status");
            let told = unwrapped(&text(&output));
            (output.status.code() == Some(code))
                .then(|| told.clone())
                .ok_or(told)
        })
    };
    let backup = usize::from(status(&site.address, 0).contains("primary node-0"));
    printed(run(&site.address, "produce s t --create"));

    let port = forward_only(vec![nodes[backup]]);
    assert!(status(&port, 1).contains("was not asked"));
    printed(run(&port, "topic describe s t"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_that_is_cut_off_gives_no_lag() {
    let mut site = Site::of(Deployment::new(Setup {
        proxies: true,
        ..Setup::new(3)
    }));
    let primary = site.cluster.primary();
    let [cut, other] = [1, 2].map(|step| (primary + step) % 3);
    site.address = site.http(primary);
    site.produce("s t --create", numbers(0..20));
    site.run("consume s t --group g -n 1");
    let series = "biplane_consumer_lag_max_messages";
    site.cluster
        .wait("the lag", |it| match it.metric(cut, series)? {
            19.0 => Ok(()),
            other => Err(other.to_string()),
        });
    site.cluster
        .sever_links(|low, high| low == cut || high == cut);
    site.produce("s t", numbers(0..5000));

    site.address = site.http(cut);
    assert_eq!(site.json("lag")["consumers"][0]["lag"], 5019);
    let page = site.cluster.get_as_root(cut, "/status/consumers").unwrap();
    assert_eq!(page.json()["stale"], true);
    let metrics = site.cluster.get_as_root(cut, "/metrics").unwrap().text();
    assert!(metrics.contains("biplane_omitted{of=\"consumers\"} 1\n"));
    assert!(!metrics.contains("\nbiplane_consumer_lag"));

    site.cluster.kill(&[primary, other]);
    let stale = site.output("lag");
    assert!(stale.stdout.is_empty(), "{stale:?}");
    assert_fails(stale, 1, &format!("\"node-{cut}\" is cut off"));

    site.cluster.sever_links(|_, _| false);
    site.cluster.start(other);
    site.cluster.wait_all_ready();
    let partial = site.output("topics --json");
    let topics: serde_json::Value = serde_json::from_slice(&partial.stdout).unwrap();
    assert_eq!(topics["missing_nodes"], json!([format!("node-{primary}")]));
    assert_fails(partial, 0, &format!("gave no figures: node-{primary}"));
}
