//! Nodes lead their share of a spread topic, and coalesce the heartbeats of idle partitions.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{command, http, log_in, one_leader_among};
use crate::backup::site::{STREAM, Site, assert_says};
use crate::support::bodies::topic_json;
use crate::support::deployment::{Deployment, Setup};
use crate::support::{PASSWORD, USER, ensure};

fn topic(name: &str, partitions: u32, primaries: &str) -> Value {
    topic_json(name, partitions, json!({ "primaries": primaries }))
}

/// Waits until these nodes are ready, and each leads so many partitions.
fn wait_shares(site: &mut Site, shares: &[(usize, u64)]) {
    site.cluster.wait("each node to lead its share", |cluster| {
        shares.iter().try_for_each(|(node, share)| {
            let report = cluster.report(*node)?;
            let it = &report["partitions"];
            let holds = it["led"] == *share && it["led_elsewhere"] == 0 && report["ready"] == true;
            ensure(holds, format!("node {node}: {it}"))
        })
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_node_leads_its_share_of_a_spread_topic_until_it_is_drained_or_stopped() {
    // With six partitions that stay with the metadata primary.
    let mut site = Site::with_topics(3);
    let (topics, root) = (
        format!("/streams/{STREAM}/topics"),
        log_in(&mut site, 0, USER, PASSWORD).unwrap(),
    );
    let refused = http(
        &mut site,
        0,
        &root,
        &format!("POST {topics}"),
        &topic("t", 3, "wide"),
    );
    assert_eq!(refused.json()["id"], 4042);
    site.call("POST", &topics, topic("t", 3, "spread"));
    let send = |site: &mut Site| (0..3).for_each(|it| site.send(("t", it), 1, 10));
    send(&mut site);
    for (leader, shares) in [
        ("0", [(0, 7), (1, 1), (2, 1)]),
        ("1", [(0, 1), (1, 7), (2, 1)]),
    ] {
        let (is_done, told) = command(&site, 0, &["lead", leader]);
        assert!(is_done, "{told}");
        wait_shares(&mut site, &shares);
        send(&mut site);
    }
    assert_says(&command(&site, 0, &["lead", "1"]).1, "but 2 of topics");
    for partition in 0..3 {
        let segments = format!("{topics}/t/partitions/{partition}?segments_count=1");
        site.call("DELETE", &segments, Value::Null);
    }
    assert!(command(&site, 2, &["drain"]).0);
    wait_shares(&mut site, &[(0, 1), (1, 8), (2, 0)]);
    site.cluster.stop(&[0]);
    assert!(!site.cluster.log(0).contains("the handover is incomplete"));
    wait_shares(&mut site, &[(1, 9), (2, 0)]);
    send(&mut site);
    assert_eq!(site.get(1, &format!("{topics}/t"))["messages_count"], 12);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn behind_a_front_address_a_spread_topic_gathers_with_a_warning() {
    let mut site = Site::new(3);
    site.cluster.set_all("IGGY_CLUSTER_FRONT_HOST", "127.0.0.1");
    let port = site.cluster.address(0).port().to_string();
    site.cluster.set_all("IGGY_CLUSTER_FRONT_PORTS_TCP", &port);
    site.start();
    site.create_topics();
    site.call(
        "POST",
        &format!("/streams/{STREAM}/topics"),
        topic("t", 3, "spread"),
    );
    (0..3).for_each(|partition| site.send(("t", partition), 1, 10));
    assert_says(
        &site.cluster.wait_warning(0, "spread_behind_front"),
        "spread",
    );
    one_leader_among(&mut site, &[0, 1, 2]);
    assert_views_rest(&site);
    one_leader_among(&mut site, &[0, 1, 2]);
}

/// Passes a time without an election that is longer than a node needs to count as fit. It may begin
/// again once, since a busy machine can cause an election.
fn assert_views_rest(site: &Site) {
    let series = r#"biplane_view_changes_total{scope="partitions"}"#;
    let changes = || site.cluster.metric(0, series).unwrap();
    let rests = |_| {
        std::thread::sleep(Duration::from_secs(3));
        let before = changes();
        (0..15).all(|_| {
            std::thread::sleep(Duration::from_secs(1));
            changes() == before
        })
    };
    assert!((0..2).any(rests), "partitions keep changing their primary");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn with_one_link_down_spread_partitions_keep_their_primaries() {
    let mut site = Site::new(3);
    site.cluster = Deployment::new(Setup {
        proxies: true,
        ..Setup::new(3)
    });
    site.start();
    site.create_topics();
    site.call(
        "POST",
        &format!("/streams/{STREAM}/topics"),
        topic("t", 3, "spread"),
    );
    let send = |site: &mut Site| (0..3).for_each(|partition| site.send(("t", partition), 1, 10));
    send(&mut site);
    assert!(command(&site, 0, &["lead", "0"]).0);
    wait_shares(&mut site, &[(0, 7), (1, 1), (2, 1)]);
    site.cluster.sever_links(|low, high| (low, high) == (1, 2));
    site.cluster.wait("node 0 to lead all", |cluster| {
        let led = &cluster.report(0)?["partitions"]["led"];
        ensure(*led == 9, led.to_string())
    });
    assert_views_rest(&site);
    send(&mut site);
}

/// Frames that a node has sent for replication, and for transfers, which are its reports here.
fn frames_sent(metrics: &str) -> [u64; 2] {
    ["replication", "transfer"].map(|traffic| {
        let words = ["biplane_link_frames_total{", "\"sent\"", traffic];
        let series = metrics
            .lines()
            .filter(|line| words.iter().all(|it| line.contains(it)));
        series
            .map(|it| it.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum()
    })
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn many_idle_partitions_send_few_heartbeats_and_still_replace_a_frozen_primary() {
    let mut site = Site::with_topics(3);
    site.call(
        "POST",
        &format!("/streams/{STREAM}/topics"),
        topic("t", 1_000, "gathered"),
    );
    let leader = one_leader_among(&mut site, &[0, 1, 2]);
    let (root, mut before) = (log_in(&mut site, leader, USER, PASSWORD), [0, 0]);
    // Seven reports to each peer outlast the timeout, and five rounds of 2,000 heartbeats.
    site.cluster
        .wait("a timeout with few heartbeats", |cluster| {
            let now = frames_sent(&cluster.get(leader, "/metrics", root.as_deref())?.text());
            if before[0] == 0 || now[0] > before[0] + 1_000 {
                before = now;
            }
            ensure(
                now[1] >= before[1] + 14,
                format!("{before:?}, then {now:?}"),
            )
        });
    assert_eq!(one_leader_among(&mut site, &[0, 1, 2]), leader);
    site.cluster.signal(leader, Signal::STOP);
    let others = site.cluster.all_from(leader).split_off(1);
    one_leader_among(&mut site, &others);
    site.cluster.signal(leader, Signal::CONT);
    site.cluster.wait_all_ready();
    site.send(("t", 999), 1, 10);
}
