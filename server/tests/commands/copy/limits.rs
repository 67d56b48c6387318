//! A target that the copy has created keeps as much as its source, and has the same shape.

use std::fs;

use serde_json::json;

use super::following::start;
use super::positions::delete_records;
use super::scene::{assert_copied, copy, record, send_to_all};
use crate::commands::site::{Site, printed};
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::dev_cluster::text;
use crate::support::wait_until;

const DAY: u64 = 24 * super::scene::HOUR;

fn retention_days(site: &Site, path: &str) -> u64 {
    record(site, path)["message_expiry"].as_u64().unwrap() / DAY
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_mirror_follows_raised_limits_and_reports_other_differences() {
    let site = Site::start(1);
    site.run("topic create s t --retention 1d --max-size 1GB");
    site.run("topic alter s t --retention-mode strict --yes");
    let mirrors = [(); 2].map(|()| start(&mut site.command("topic copy s t s u --follow")));
    site.run("topic alter s t --retention 30d --max-size unlimited --retention-mode keep-unread");
    wait_until("the raised limits", LIMIT, || {
        let [source, target] = ["s/t", "s/u"].map(|path| {
            let topic = record(&site, path);
            let mode = &topic["options"]["retention_mode"]["value"];
            json!([topic["message_expiry"], topic["max_topic_size"], mode])
        });
        (source == target).then_some(()).ok_or(target.to_string())
    });
    let [mut mirror, second] = mirrors;
    drop(second);
    site.run("topic alter s t --retention 20d --yes");
    mirror.wait_for("retention is 30d, not 20d", 1);
    site.run("topic alter s u --max-size 2GB --yes");
    mirror.wait_for(", not unlimited", 1);
    drop(mirror);

    site.run("topic alter s t --retention 40d");
    site.run("topic copy s t s u");
    assert_eq!(retention_days(&site, "s/u"), 40);
    // The copy has once set this value too, but now somebody else has.
    site.run("topic alter s u --retention 1d --yes");
    let told = text(&site.output("topic copy s t s u"));
    assert!(told.contains("retention is 1d, not 40d"), "{told}");
    assert_eq!(retention_days(&site, "s/u"), 1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn limits_are_followed_only_in_a_target_that_a_copy_has_created() {
    let site = Site::start(1);
    site.run("topic create s t --retention 1d");
    site.run("topic create s own --retention 1d");
    // A run that is killed after its first request leaves this topic.
    let options = json!({ "message_expiry": DAY });
    let body = json!({ "name": "killed", "partitions_count": 0, "options": options });
    let created = site.call(0, site.token(), "POST /streams/s/topics", &body);
    assert!(created.status < 300);
    site.run("topic copy s t s u");
    delete_records(&site);
    let copy_all = || {
        ["own", "killed", "u"].map(|topic| {
            site.run(&format!("topic copy s t s {topic}"));
            retention_days(&site, &format!("s/{topic}"))
        })
    };
    assert_eq!(copy_all(), [1, 1, 1]);
    site.run("topic alter s t --retention 2d");
    assert_eq!(copy_all(), [1, 2, 2]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_export_of_the_source_applies_to_its_copy() {
    let [old, new] = [1, 1].map(Site::start);
    old.run("topic create s t");
    old.run("topic alter s t --max-size 1GB --yes");
    old.run("topic create s fixed --partitions 2 --option partition_resize_policy=fixed");
    for words in ["s t", "s fixed"] {
        let output = copy(&old, &new, words).output().unwrap();
        assert!(!text(&output).contains("differs"), "{}", text(&output));
        printed(output);
    }
    let (export, file) = (old.run("export"), new.cluster.folder().join("topics.toml"));
    assert_eq!(new.run("export"), export);
    fs::write(&file, export).unwrap();
    new.run(&format!("apply {}", file.display()));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn mirrors_that_start_while_the_source_gains_partitions_go_on() {
    let site = Site::start(1);
    for round in 0..5 {
        let (topic, path) = (format!("t{round}"), format!("s/t{round}"));
        site.run(&format!("topic create s {topic}"));
        let words = format!("topic copy s {topic} s u{round} --follow");
        let line = format!("POST /streams/s/topics/{topic}/partitions");
        let mut mirrors = Vec::new();
        for _ in 0..4 {
            mirrors.push(Background::start(&mut site.command(&words)));
            for _ in 0..3 {
                let body = json!({ "partitions_count": 1 });
                assert!(site.call(0, site.token(), &line, &body).status < 300);
            }
        }
        send_to_all(&site, &topic, 13, 0..2);
        for mirror in &mut mirrors {
            mirror.wait_for(super::scene::CAUGHT_UP, 1);
        }
        assert_copied((&site, &path), (&site, &format!("s/u{round}")));
        for mirror in &mut mirrors {
            assert_eq!(mirror.exit(), None, "{}", mirror.told());
        }
    }
}
