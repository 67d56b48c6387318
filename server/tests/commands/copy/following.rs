//! A copy with `--follow` keeps up with its source, and notices what happens to either topic.

use std::process::Command;

use super::scene::{CAUGHT_UP, assert_copied, messages, position, send, send_to_all};
use crate::commands::site::Site;
use crate::support::background::Background;
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::dev_cluster::text;
use crate::support::wait_until;

/// Starts a copy with `--follow`, and waits until it has caught up.
pub(super) fn start(command: &mut Command) -> Background {
    let mut run = Background::start(command);
    run.wait_for(CAUGHT_UP, 1);
    run
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn new_messages_partitions_and_positions_arrive_and_a_member_keeps_its_position() {
    let site = Site::start(1);
    site.run("topic create s t");
    let mut run = start(&mut site.command("topic copy s t s u --follow --json"));
    send(&site, "t", 0, 0..10, 1);
    assert_copied((&site, "s/t"), (&site, "s/u"));
    site.run("consume s t --group g --count 4");
    wait_until("the position", LIMIT, || {
        let next = position(&site, "s/u", "g", 0);
        (next == 4).then_some(()).ok_or(next.to_string())
    });
    site.run("topic alter s t --partitions 3 --name renamed --yes");
    send_to_all(&site, "renamed", 3, 10..20);
    assert_copied((&site, "s/renamed"), (&site, "s/u"));
    assert!(!run.terminate().success());
    assert!(run.told().contains("\"complete\":false"), "{}", run.told());

    site.run("topic alter s renamed --partitions 4 --yes");
    let mut member = Background::start(&mut site.command("consume s u --group g --follow"));
    member.wait_for("2 19", 1);
    let told = text(&site.output("topic copy s renamed s u"));
    assert!(told.contains("\"g\" has members at the target"), "{told}");
    assert_copied((&site, "s/renamed"), (&site, "s/u"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_copy_that_follows_stops_when_either_topic_is_disturbed() {
    // At this level a purge restarts the offsets in spite of the copy's own, as in Apache Iggy.
    let mut cluster = Deployment::new(Setup::new(1));
    cluster.set_all("BIPLANE_TEST_LEVEL_MAX", "5");
    let site = Site::of(cluster);
    let run = |words: &str| drop(site.run(&format!("{words} --yes")));
    let purge = || {
        run("topic purge s t");
        send_to_all(&site, "t", 2, 50..90);
    };
    let recreate = || {
        run("topic delete s t");
        site.run("topic create s t --partitions 2");
        send_to_all(&site, "t", 2, 50..90);
    };
    let write = || send(&site, "u", 1, 50..51, 1);
    let write_to_both = || {
        write();
        send(&site, "t", 1, 5..9, 1);
    };
    let from_iggy = format!(" --from-iggy {}", site.cluster.address(0));
    let cases: [(&str, &dyn Fn(), i32, &str); 8] = [
        ("", &purge, 3, "was purged"),
        (&from_iggy, &purge, 3, "was purged"),
        ("", &recreate, 3, "source was deleted"),
        (&from_iggy, &recreate, 3, "source was deleted"),
        (
            "",
            &|| run("topic alter s t --partitions 1"),
            3,
            "partition 1 of the source was deleted",
        ),
        ("", &write, 3, "Another client has written"),
        ("", &write_to_both, 3, "Another client has written"),
        ("", &|| run("topic purge s u"), 1, "a new run starts over"),
    ];
    for (from, disturb, code, reason) in cases {
        site.run("topic create s t --partitions 2");
        send_to_all(&site, "t", 2, 0..5);
        let mut command = site.command(&format!("topic copy s t s u --follow{from}"));
        let following = start(command.env("BIPLANE_FROM_TOKEN", site.token()));
        disturb();
        let told = following.ends_with(code);
        assert!(told.contains(reason), "{reason}: {told}");
        // Nothing has come after the first five messages but the second writer's.
        assert!(
            messages(&site, "s/u").iter().all(|it| it.len() <= 6),
            "{reason}"
        );
        run("stream delete s");
    }
}
