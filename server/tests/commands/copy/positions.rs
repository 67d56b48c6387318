//! Positions follow the source's, the target's retention waits for them, and a position that
//! another client has moved at the target stays.

use serde_json::{Value, json};

use super::following::start;
use super::scene::{assert_copied, consumers, get, pins, position, record, send, site_with};
use super::sources::{QUICK_RETENTION, expire};
use crate::commands::site::Site;
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::wait_until;

fn store_in(site: &Site, topic: &str, (id, kind): (Value, &str), offset: u64) {
    let body =
        json!({ "consumer_id": id, "consumer_kind": kind, "partition_id": 0, "offset": offset });
    let line = format!("PUT /streams/s/topics/{topic}/consumer-offsets");
    assert!(site.call(0, site.token(), &line, &body).status < 300);
}

fn store(site: &Site, offset: u64) {
    store_in(site, "t", (json!(9), "consumer"), offset);
}

/// Runs the copy from `t` to `u`, and returns its warnings.
fn copy(site: &Site) -> String {
    site.json("topic copy s t s u")["position_warnings"].to_string()
}

/// A topic `t` with 20 messages, and the group `g` that has read 4 of them.
fn site_with_group() -> Site {
    let site = site_with(QUICK_RETENTION);
    site.run("topic create s t");
    send(&site, "t", 0, 0..20, 1);
    site.run("consume s t --group g --count 4");
    site
}

fn records(site: &Site) -> Vec<String> {
    let groups = get(site, "/streams/s/topics/u/consumer-groups");
    let names = groups.as_array().unwrap().iter();
    let names = names.map(|it| it["name"].as_str().unwrap().to_owned());
    names.filter(|it| it.starts_with("record-of-")).collect()
}

/// Leaves the target `u` as release 0.7.0 would have.
pub(super) fn delete_records(site: &Site) {
    for name in records(site) {
        let line = format!("DELETE /streams/s/topics/u/consumer-groups/{name}");
        assert!(site.call(0, site.token(), &line, &Value::Null).status < 300);
    }
}

fn wait_for_position(site: &Site, owner: &str, wanted: u64) {
    wait_until("the position", LIMIT, || {
        let next = position(site, "s/u", owner, 0);
        (next == wanted).then_some(()).ok_or(next.to_string())
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_target_keeps_the_messages_of_a_group_at_the_start() {
    let site = site_with_group();
    site.run("group seek s t g --to start --yes");
    assert_eq!(copy(&site), "[]");
    site.run("topic alter s u --retention 1s --yes");
    wait_until("the kept messages", LIMIT, || {
        assert_eq!(record(&site, "s/u")["messages_count"], 20);
        site.holds_messages("s u")
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_rewind_is_copied_or_else_reported() {
    let site = site_with_group();
    store(&site, 5);
    assert_eq!(copy(&site), "[]");
    site.run("group seek s t g --to start --yes");
    let line = "DELETE /streams/s/topics/t/consumer-offsets/9?partition_id=0";
    assert!(site.call(0, site.token(), line, &Value::Null).status < 300);
    assert_eq!(copy(&site), "[]");
    assert_eq!(["g", "9"].map(|it| position(&site, "s/u", it, 0)), [0, 0]);

    site.run("group seek s t g --to end --yes");
    assert_eq!(copy(&site), "[]");
    expire(&site, "u", "");
    site.run("group seek s t g --to start --yes");
    assert!(copy(&site).contains("retention has deleted messages"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_position_that_another_client_has_moved_at_the_target_stays() {
    let site = site_with_group();
    site.run("consume s t --group replay --count 4");
    let (line, body) = (
        "POST /streams/s/topics/t/consumer-groups",
        json!({ "name": "kafka" }),
    );
    assert!(site.call(0, site.token(), line, &body).status < 300);
    let store_all = |topic, next: u64| {
        store_in(&site, topic, (json!(9), "consumer"), next - 1);
        store_in(&site, topic, (json!("kafka"), "external_group"), next);
        site.run(&format!("group seek s {topic} g --to {next} --yes"));
    };
    store_all("t", 4);
    assert_eq!(copy(&site), "[]");
    // Equal positions need no warning, and do not return to the copy's control.
    store_all("t", 6);
    store_all("u", 6);
    assert_eq!(copy(&site), "[]");
    store_all("t", 20);
    site.run("group seek s u replay --to start --yes");
    let before = consumers(&site, "s/u");
    let warnings = copy(&site);
    assert_eq!(
        warnings.matches("was moved at the target").count(),
        4,
        "{warnings}"
    );
    assert_eq!(consumers(&site, "s/u"), before);

    site.run("group delete s u g --yes");
    copy(&site);
    assert_eq!(position(&site, "s/u", "g", 0), 20);
    let checkpoints = before.keys().find(|it| it.starts_with("copy-")).unwrap();
    site.run(&format!("group delete s u {checkpoints} --yes"));
    assert_eq!(records(&site), [""; 0]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_mirror_reports_a_consumer_that_reads_both_topics() {
    let site = site_with_group();
    let mut mirror = start(&mut site.command("topic copy s t s u --follow"));
    store_in(&site, "u", (json!(9), "consumer"), 5);
    store(&site, 19);
    mirror.wait_for("consumer 9 has read or was moved at the target", 1);
    assert_eq!(position(&site, "s/u", "9", 0), 6);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn overlapping_and_killed_runs_know_the_positions_that_the_copy_has_set() {
    let site = site_with_group();
    let mirror = || Background::start(&mut site.command("topic copy s t s u --follow"));
    assert_eq!(copy(&site), "[]");
    for next in 5..20 {
        store(&site, next - 1);
        let _first = mirror();
        site.run(&format!("group seek s t g --to {next} --yes"));
        let _second = mirror();
        // Both are killed as soon as the position has moved, maybe before its record has.
        wait_for_position(&site, "g", next);
    }
    store(&site, 19);
    site.run("group seek s t g --to end --yes");
    assert_eq!(copy(&site), "[]");
    assert_eq!(["g", "9"].map(|it| position(&site, "s/u", it, 0)), [20, 20]);
    assert_copied((&site, "s/t"), (&site, "s/u"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_copy_without_records_takes_over_the_positions_that_are_not_ahead() {
    let site = site_with_group();
    store(&site, 3);
    assert_eq!(copy(&site), "[]");
    delete_records(&site);
    site.run("group seek s t g --to 8 --yes");
    store_in(&site, "u", (json!(9), "consumer"), 9);
    assert!(copy(&site).contains("consumer 9 has read"));
    assert_eq!(["g", "9"].map(|it| position(&site, "s/u", it, 0)), [8, 10]);
    store(&site, 19);
    assert!(copy(&site).contains("consumer 9 has read"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_copy_holds_the_messages_of_a_consumer_that_has_no_offset_yet() {
    let site = site_with(QUICK_RETENTION);
    site.run("topic create s t");
    send(&site, "t", 0, 0..5, 1);
    store(&site, 4);
    expire(&site, "t", "");
    send(&site, "t", 0, 5..10, 1);
    assert!(copy(&site).contains("consumer 9 has read none"));
    assert_eq!(pins(&site, "s/u"), 1);

    store(&site, 6);
    assert_eq!(copy(&site), "[]");
    assert_eq!(pins(&site, "s/u"), 0);
}
