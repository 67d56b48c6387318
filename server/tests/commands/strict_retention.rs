//! Topics whose retention does not wait for consumers.

use serde_json::json;

use super::site::{Site, assert_fails, numbers, printed};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::dev_cluster::text;
use crate::support::wait_until;

const SKIPPED: &str = "biplane_retention_skipped_messages_total";

/// The group `g` has read 10 of the 100 messages of `s/t`, and of `s/kept`.
fn start(nodes: usize, flags: &str) -> Site {
    let mut cluster = Deployment::new(Setup::new(nodes));
    cluster.set_all("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "200ms");
    let site = Site::of(cluster);
    for topic in ["kept", "t"] {
        site.run(&format!("topic create s {topic} {flags}"));
        site.produce(&format!("s {topic}"), numbers(0..100));
        let read = site.run(&format!("consume s {topic} --group g --count 10"));
        assert_eq!(read, numbers(0..10));
        site.run(&format!("topic alter s {topic} --retention 1s --yes"));
    }
    wait_until("messages that the group retains", LIMIT, || {
        site.holds_messages("s t")
    });
    site
}

fn wait_until_skipped(site: &mut Site, count: f64) {
    for node in site.cluster.running() {
        site.cluster.renew_token(node);
        site.cluster.wait("the skipped messages", |cluster| {
            let counted = cluster.metric(node, SKIPPED)?;
            (counted == count).then_some(()).ok_or(counted.to_string())
        });
    }
    assert_eq!(site.run("consume s t --from start"), "");
    assert_eq!(site.run("consume s kept --from start"), numbers(0..100));
}

fn mode(site: &Site, topic: &str) -> String {
    let described = site.run(&format!("topic describe s {topic}"));
    let mode = described
        .lines()
        .find_map(|line| line.strip_prefix("retention mode"));
    mode.expect("a mode").trim().to_owned()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn strict_retention_asks_first_deletes_unread_messages_and_says_so() {
    let mut site = start(1, "--partitions 1");
    let refusal = site.output("topic alter s t --retention-mode strict");
    let told = text(&refusal);
    assert!(!refusal.status.success(), "{told}");
    for part in [
        "even if a consumer has not read them",
        r#"will not wait for group "g", which has 90 messages to read"#,
        "beyond the limits already",
    ] {
        assert!(told.contains(part), "{told}");
    }
    assert_eq!(mode(&site, "t"), "keep-unread");

    site.run("topic alter s t --retention-mode strict --yes");
    assert_eq!(mode(&site, "t"), "strict");
    wait_until_skipped(&mut site, 90.0);
    let line = r#"strict retention has deleted messages that consumer group "g" had not read"#;
    wait_until("the log line", LIMIT, || {
        let log = site.logs();
        let found = log
            .lines()
            .find(|it| it.contains(line) && it.contains("s/t/0"));
        found
            .filter(|it| it.contains("offsets=10..100"))
            .map(drop)
            .ok_or(log.clone())
    });
    assert_eq!(site.json("lag s t")["consumers"][0]["lag"], 0);

    // Neither of these deletes more, so neither asks. The group goes on with what is there.
    site.run("topic alter s t --retention-mode strict");
    site.run("topic alter s t --retention-mode keep-unread");
    site.produce("s t", numbers(100..110));
    assert_eq!(
        site.run("consume s t --group g --count 10"),
        numbers(100..110)
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_commands_count_the_offsets_that_they_pass_over() {
    let mut site = start(1, "--partitions 1");
    site.run("topic alter s t --retention-mode strict --yes");
    wait_until_skipped(&mut site, 90.0);
    site.run("topic alter s t --retention forever");
    let check = |flags: &str, notice: &str, lines: &str| {
        let output = site.output(&format!("consume s {flags}"));
        let told = String::from_utf8(output.stderr.clone()).unwrap();
        assert_eq!(
            told.lines().count(),
            usize::from(!notice.is_empty()),
            "{told}"
        );
        assert!(told.contains(notice), "{flags}: {told}");
        assert_eq!(printed(output), lines, "{flags}");
    };
    // First the partition is empty, and then it has later messages.
    for lines in [String::new(), numbers(100..110)] {
        site.produce("s t", &lines);
        check(
            "t --from 40",
            "passed over 60 offsets in partition 0",
            &lines,
        );
        check("t --from 40 --until 50", "deleted offsets 40 to 49", "");
        for flags in [
            "t --from 100",
            "t --from start",
            "t --last 50",
            "t --group new",
        ] {
            check(flags, "", &lines);
        }
        let group = site.json("group describe s t g");
        assert_eq!(group["passed_over"], 90, "{group}");
        assert_eq!(group["partitions"][0]["passed_over"], 90, "{group}");
        assert!(
            site.run("group describe s t g")
                .contains("90 offsets, deleted")
        );
        check("t --group g", "passed over 90 offsets", &lines);
    }
    check("t --group g", "", "");
    assert!(!site.run("group describe s t g").contains("passed"));
    assert_eq!(site.json("group describe s kept g")["passed_over"], 0);
    check("kept --group g", "", &numbers(10..100));
}

#[test]
fn a_new_topic_takes_the_mode_and_a_reset_restores_the_default() {
    let site = Site::start(1);
    site.run("topic create s t --retention-mode strict");
    assert_eq!(mode(&site, "t"), "strict");
    site.run("topic create s plain");
    let create = |words: &str| site.output(&format!("topic create s {words} --if-not-exists"));
    assert!(!text(&create("plain --retention-mode keep-unread")).contains("differs"));
    let difference = "retention mode is keep-unread, not strict";
    assert_fails(create("plain --retention-mode strict"), 0, difference);
    assert_fails(
        create("u --retention-mode stirct"),
        2,
        "keep-unread, strict",
    );
    assert_fails(
        create("u --option retention_mode=stirct"),
        1,
        "`keep-unread`",
    );

    let reset = json!({ "reset": ["retention_mode"] });
    let answer = site.call(0, site.token(), "PUT /streams/s/topics/t", &reset);
    assert_eq!(answer.status, 204, "{}", answer.text());
    assert_eq!(mode(&site, "t"), "keep-unread");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn below_level_5_the_refusal_names_the_level() {
    let mut cluster = Deployment::new(Setup::new(1));
    cluster.set_all("BIPLANE_TEST_LEVEL_MAX", "4");
    let site = Site::of(cluster);
    site.run("topic create s t --retention-mode keep-unread");
    for words in ["create s u", "alter s t --yes"] {
        let refusal = site.output(&format!("topic {words} --retention-mode strict"));
        assert_fails(refusal, 1, "feature level 5");
    }
    assert_eq!(mode(&site, "t"), "keep-unread");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_node_deletes_also_with_full_disks_and_after_a_failover() {
    for (nodes, durability) in [(1, "replicated"), (3, "replicated"), (3, "persisted")] {
        let mut site = start(nodes, &format!("--durability {durability}"));
        site.cluster.stop_all();
        site.cluster
            .set_all("IGGY_PARTITION_MIN_FREE_SPACE", "1000000 GB");
        site.cluster.start_all();
        site.cluster.wait_serving();
        for node in site.cluster.all() {
            site.cluster.wait("a full disk", |cluster| {
                let health = cluster.get(node, "/health/ready", None)?.text();
                health.contains("disk_full").then_some(()).ok_or(health)
            });
        }
        if nodes > 1 {
            let primary = site.cluster.primary();
            site.cluster.kill(&[primary]);
            site.address = site.http((primary + 1) % nodes);
        }
        site.run("topic alter s t --retention-mode strict --yes");
        wait_until_skipped(&mut site, 90.0);
    }
}
