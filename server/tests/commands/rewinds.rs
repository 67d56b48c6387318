//! What a group keeps from retention after a seek to the start, and with external offsets.

use rustix::process::Signal;
use serde_json::json;

use super::site::{Site, assert_fails, numbers};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::dev_cluster::text;
use crate::support::wait_until;
use crate::support::web::{self, WebAnswer, WebRequest};

/// The group `g` has read 10 of the 100 messages of `s/t`.
fn start(mut cluster: Deployment) -> Site {
    cluster.set_all("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "200ms");
    let site = Site::of(cluster);
    site.produce("s t --create", numbers(0..100));
    assert_eq!(site.run("consume s t --group g --count 10"), numbers(0..10));
    site
}

fn wait_until_empty(site: &Site, topic: &str) {
    wait_until("retention", LIMIT, || {
        let left = site.run(&format!("consume s {topic} --from start"));
        left.is_empty().then_some(()).ok_or(left)
    });
}

/// Waits until retention has taken a message that is younger than all others.
fn let_retention_pass(site: &Site) {
    site.run("topic create s witness --retention 1s --if-not-exists");
    site.produce("s witness", "young\n");
    wait_until_empty(site, "witness");
}

fn store_external(site: &Site, token: &str, offset: u64) -> WebAnswer {
    let body = json!({
        "consumer_kind": "external_group", "consumer_id": "g", "partition_id": 0, "offset": offset,
    });
    let body = body.to_string();
    let request = WebRequest::new(
        "PUT",
        "/streams/s/topics/t/consumer-offsets",
        Some(token.trim()),
    )
    .with_json(&body);
    wait_until("an answer", LIMIT, || {
        match web::send(site.address.parse().unwrap(), &request)? {
            answer if answer.status == 503 => Err(answer.text()),
            answer => Ok(answer),
        }
    })
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_group_at_the_start_holds_all_messages_until_it_has_read_them() {
    let mut site = start(Deployment::new(Setup::new(3)));
    site.run("topic alter s t --retention 1s --yes");
    site.run("group seek s t g --to start --yes");
    site.cluster.stop_all();
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    let_retention_pass(&site);
    let group = site.json("group describe s t g");
    assert!(
        group["lag"] == 100 && group["partitions"][0]["next_offset"] == 0,
        "{group}"
    );

    let token = |rights: &str| site.run(&format!("user create {rights} s/t --with-token"));
    assert_eq!(
        store_external(&site, &token("writer --exact --produce"), 3).status,
        403
    );
    assert_eq!(
        store_external(&site, &token("reader --consume"), 3).status,
        204
    );
    assert_eq!(site.run("consume s t --group g"), numbers(0..100));
    wait_until_empty(&site, "t");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_hold_of_a_group_at_the_start_is_shown_and_can_be_released() {
    let site = start(Deployment::new(Setup::new(1)));
    site.run("group seek s t g --to 1h --yes");
    site.run("topic alter s t --retention 1s --yes");
    wait_until("the hold", LIMIT, || site.holds_messages("s t"));
    site.run("release s t --group g --yes");
    wait_until_empty(&site, "t");
}

#[test]
fn an_external_offset_does_not_hide_the_only_message() {
    let site = Site::start(1);
    site.run("topic create s t");
    site.run("consume s t --group g");
    site.produce("s t", "only\n");
    assert_eq!(store_external(&site, site.token(), 1).status, 204);
    site.run("group seek s t g --to end --yes");
    assert_eq!(site.run("consume s t --group g"), "");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_seek_gives_up_messages_in_a_cluster_of_a_lower_level() {
    let mut cluster = Deployment::new(Setup::new(1));
    cluster.set_all("BIPLANE_TEST_LEVEL_MAX", "1");
    let site = start(cluster);
    let refusal = store_external(&site, site.token(), 3).text();
    assert!(refusal.contains("feature_unavailable"), "{refusal}");
    let seek = "group seek s t g --to start --yes";
    let told = text(&site.output(seek));
    assert!(told.contains("below feature level 2"), "{told}");
    assert_eq!(site.run("consume s t --group g --count 10"), numbers(0..10));

    site.run("topic alter s t --retention 1s --yes");
    assert_fails(site.output(seek), 1, "partition 0 was not moved");
    assert_eq!(site.run("consume s t --group g"), numbers(10..100));
    wait_until_empty(&site, "t");

    site.produce("s t", numbers(100..200));
    assert_eq!(site.run("consume s t --group g --count 1"), "100\n");
    site.run(seek);
    let_retention_pass(&site);
    assert_eq!(site.run("consume s t --group g"), numbers(100..200));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_node_hands_an_offset_on_past_a_frozen_node() {
    let mut site = start(Deployment::new(Setup::new(3)));
    site.cluster.signal(0, Signal::STOP);
    let primary = site.cluster.primary_among(&[1, 2]);
    site.address = site.http(3 - primary);
    // Until the partition has elected, a request can still go on to the frozen node.
    site.cluster.wait_ready(primary);
    wait_until("a stored offset", LIMIT, || {
        let answer = store_external(&site, site.token(), 3);
        (answer.status == 204).then_some(()).ok_or(answer.text())
    });
    site.cluster.signal(0, Signal::CONT);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_cluster_of_a_lower_level_refuses_a_seek_only_if_messages_are_due() {
    let mut cluster = Deployment::new(Setup::new(1));
    cluster.set_all("BIPLANE_TEST_LEVEL_MAX", "1");
    let site = start(cluster);
    let seek = |group: &str| site.output(&format!("group seek s t {group} --to start --yes"));
    for limit in ["--retention 7d", "--max-size 1MiB"] {
        site.run(&format!("topic alter s t {limit} --yes"));
        assert_fails(seek("g"), 0, "below feature level 2");
        assert_eq!(site.run("consume s t --group g --count 10"), numbers(0..10));
    }

    wait_until("messages beyond the size limit", LIMIT, || {
        site.produce("s t --raw", vec![b'x'; 1 << 20]);
        site.holds_messages("s t")
    });
    assert_fails(seek("g"), 1, "deleted at once");
    // Another group keeps the same segments, whether it has read less or more of the first.
    for count in [5, 20] {
        let read = site.run(&format!("consume s t --group other --count {count}"));
        assert_eq!(read, numbers(0..count));
        assert_fails(seek("other"), 0, "below feature level 2");
    }
}
