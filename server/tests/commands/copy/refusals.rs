//! Each refusal has its exit code and its reason, and changes nothing on either side.

use std::process::Command;

use super::scene::{assert_copied, consumers, copy, inventory, send, send_to_all};
use crate::commands::site::{Site, assert_fails};
use crate::support::relay::forward;

#[track_caller]
pub(super) fn assert_refused(sites: &[&Site], mut command: Command, code: i32, reason: &str) {
    let inventories = || Vec::from_iter(sites.iter().map(|site| inventory(site)));
    let before = inventories();
    assert_fails(command.output().unwrap(), code, reason);
    assert_eq!(inventories(), before);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_wrong_command_line_or_target_is_refused() {
    let site = Site::start(1);
    site.run("topic create s t --partitions 2");
    send_to_all(&site, "t", 2, 0..5);
    site.run("consume s t --group g --count 1");
    for (topic, partitions) in [("few", 1), ("many", 3), ("used", 2)] {
        site.run(&format!("topic create s {topic} --partitions {partitions}"));
    }
    // The first partition alone could be copied.
    send(&site, "used", 1, 0..1, 1);
    let tcp = site.cluster.address(0);
    for (words, code, reason) in [
        ("s t".to_owned(), 3, "the same topic"),
        ("s t 0 0".to_owned(), 3, "the same topic"),
        (
            format!("s t --from-address {}", site.address),
            3,
            "the same topic",
        ),
        (format!("s t --from-iggy {tcp}"), 3, "the same topic"),
        (
            "s t s few".to_owned(),
            3,
            "has 1 partition, and the source 2",
        ),
        (
            "s t s many".to_owned(),
            3,
            "has 3 partitions, and the source 2",
        ),
        ("s t s used".to_owned(), 3, "has no checkpoint"),
        ("s missing s new".to_owned(), 1, "there is no topic"),
        (
            format!("s missing s new --from-iggy {tcp}"),
            1,
            "there is no topic",
        ),
        ("s t new".to_owned(), 1, "give the stream and the topic"),
        ("s t s new --from-profile none".to_owned(), 1, "no profile"),
        (
            "s t s new --from-backup b --follow".to_owned(),
            2,
            "cannot be used with",
        ),
        (
            format!("s t --from-backup b --from-iggy {tcp}"),
            2,
            "cannot be used with",
        ),
    ] {
        let mut command = site.command(&format!("topic copy {words}"));
        command.env("BIPLANE_FROM_TOKEN", site.token());
        assert_refused(&[&site], command, code, reason);
    }
    // The target's credentials never go to a source.
    for from in [format!("address {}", site.address), format!("iggy {tcp}")] {
        let mut command = site.command(&format!("topic copy s t s new --from-{from}"));
        command
            .env_remove("BIPLANE_FROM_TOKEN")
            .env_remove("BIPLANE_FROM_USERNAME");
        assert_refused(&[&site], command, 1, "BIPLANE_FROM_TOKEN");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_second_writer_and_a_replaced_source_are_noticed_by_the_next_run() {
    let site = Site::start(1);
    let from_iggy = format!(" --from-iggy {}", site.cluster.address(0));
    for (from, purged) in [
        ("", "has no checkpoint"),
        (from_iggy.as_str(), "was purged"),
    ] {
        let command = || {
            let mut command = site.command(&format!("topic copy s t s u{from}"));
            command.env("BIPLANE_FROM_TOKEN", site.token());
            command
        };
        let refused = |reason| assert_refused(&[&site], command(), 3, reason);
        let start_over = || {
            site.run("topic purge s u --yes");
            assert!(command().output().unwrap().status.success());
            assert_copied((&site, "s/t"), (&site, "s/u"));
        };
        site.run("topic create s t --partitions 2");
        site.run("topic create s u --partitions 2");
        send_to_all(&site, "t", 2, 0..5);
        start_over();

        send(&site, "u", 1, 50..51, 1);
        refused("beyond the source's end");
        let mut accepting = command();
        accepting.arg("--accept-missing");
        assert_refused(&[&site], accepting, 3, "beyond the source's end");
        send_to_all(&site, "t", 2, 5..9);
        refused("not the source's");
        start_over();

        site.run("topic purge s t --yes");
        refused(purged);
        send_to_all(&site, "t", 2, 20..40);
        refused(purged);
        start_over();

        // Even the same messages in a new topic are another source.
        site.run("topic delete s t --yes");
        site.run("topic create s t --partitions 2");
        send_to_all(&site, "t", 2, 20..41);
        refused("has no checkpoint");
        start_over();

        for group in consumers(&site, "s/u").keys() {
            site.run(&format!("group delete s u {group} --yes"));
        }
        refused("has no checkpoint");
        site.run("stream delete s --yes");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_target_that_cannot_take_a_copy_is_refused() {
    let (old, mut new) = (Site::start(1), Site::start(1));
    old.produce("s t --create", "one\n");
    // Apache Iggy does not announce conditional sends.
    let node = new.cluster.ports(0).http.address;
    let swap = (
        "conditional_sends".to_owned(),
        "conditional_other".to_owned(),
    );
    new.address = forward(move || node, vec![swap]);
    assert_refused(&[&old, &new], copy(&old, &new, "s t"), 1, "older release");
}
