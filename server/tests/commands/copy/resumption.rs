//! A run continues only where something proves how far the target is copied.

use serde_json::{Value, json};

use super::refusals::assert_refused;
use super::scene::{REPLICATED, assert_copied, consumers, send, site_with, skip_offsets};
use super::sources::{QUICK_RETENTION, expire};
use crate::commands::site::{Site, assert_fails};

/// Returns the checkpoint group of a topic of the stream `s`, and its checkpoint in partition 0.
fn checkpoint(site: &Site, topic: &str) -> (String, u64) {
    let (group, offsets) = consumers(site, &format!("s/{topic}")).pop_first().unwrap();
    (group, offsets[&0][1].unwrap())
}

/// Leaves a checkpoint as a power cut may, which syncs it apart from the messages.
fn set_checkpoint(site: &Site, topic: &str, group: &str, value: Option<u64>) {
    let path = format!("/streams/s/topics/{topic}/consumer-offsets");
    let (line, body) = match value {
        Some(offset) => (
            format!("PUT {path}"),
            json!({ "consumer_id": group, "consumer_kind": "external_group",
                    "partition_id": 0, "offset": offset }),
        ),
        None => (
            format!("DELETE {path}/{group}?partition_id=0&consumer_kind=external_group"),
            Value::Null,
        ),
    };
    let answer = site.call(0, site.token(), &line, &body);
    assert!(answer.status < 300, "{}", answer.text());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_checkpoint_that_is_ahead_behind_or_lost_neither_skips_nor_repeats() {
    let mut site = site_with(REPLICATED);
    site.run("topic create s t");
    let copy = |site: &Site, topic: &str| site.json(&format!("topic copy s t s {topic}"));
    let persisted = ["empty", "ahead", "behind", "lost"];
    for topic in persisted {
        site.run(&format!("topic create s {topic} --durability persisted"));
    }
    copy(&site, "empty");
    send(&site, "t", 0, 0..10, 1);
    copy(&site, "ahead");
    let (group, before_gap) = checkpoint(&site, "ahead");
    send(&site, "t", 0, 10..100, 1);
    skip_offsets(&mut site);
    send(&site, "t", 0, 100..160, 1);
    copy(&site, "behind");
    copy(&site, "lost");
    let (_, after_gap) = checkpoint(&site, "behind");
    send(&site, "t", 0, 160..170, 1);
    for (topic, value, messages) in [
        ("empty", Some(after_gap), 170),
        ("ahead", Some(after_gap), 160),
        ("behind", Some(before_gap), 10),
        ("lost", None, 10),
    ] {
        set_checkpoint(&site, topic, &group, value);
        assert_eq!(copy(&site, topic)["messages"], messages, "{topic}");
        assert_copied((&site, "s/t"), (&site, &format!("s/{topic}")));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_second_writer_is_noticed_across_a_gap_of_the_source() {
    let mut site = site_with(REPLICATED);
    site.run("topic create s t");
    site.run("topic create s u --durability persisted");
    send(&site, "t", 0, 0..1, 1);
    site.run("topic copy s t s u");
    skip_offsets(&mut site);
    send(&site, "t", 0, 1..2, 1);
    send(&site, "u", 0, 7..8, 1);
    let command = site.command("topic copy s t s u");
    assert_refused(&[&site], command, 3, "not the source's");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_partition_that_was_created_again_is_noticed_behind_an_emptied_target() {
    let site = site_with(QUICK_RETENTION);
    site.run("topic create s t --partitions 2");
    send(&site, "t", 1, 0..100, 1);
    site.run("topic copy s t s u");
    expire(&site, "u", "");
    site.run("topic alter s t --partitions 1 --yes");
    site.run("topic alter s t --partitions 2");
    send(&site, "t", 1, 100..250, 1);
    let command = site.command("topic copy s t s u");
    assert_refused(&[&site], command, 3, "created again");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn messages_that_expire_in_a_partition_added_between_two_runs_are_reported() {
    let site = site_with(QUICK_RETENTION);
    site.run("topic create s t");
    site.run("topic copy s t s u");
    site.run("topic alter s t --partitions 2");
    send(&site, "t", 1, 0..10, 1);
    expire(&site, "t", "");
    send(&site, "t", 1, 10..20, 1);
    assert_fails(site.output("topic copy s t s u"), 3, "offsets 0 to 9");
    let result = site.json("topic copy s t s u --accept-missing");
    assert_eq!([&result["missing_offsets"], &result["messages"]], [10, 10]);
}
