//! The generations that a backup keeps without `--keep`.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::bucket::place;
use super::feeds::feed;
use super::json::{assert_has, result};
use super::mock_s3::MockS3;
use super::site::{
    STREAM, Site, TOPICS, assert_says, edit_manifest, ends_with, listed, program, succeeds,
};
use super::standby::back_up;

const DAY_MICROS: u64 = 86_400 * 1_000_000;

fn names(backup: &Path) -> Vec<String> {
    listed(&mut program("backup", backup))
}

/// Moves the latest run into the past, and returns the new name of its generation.
fn backdate(backup: &Path, days: u64) -> String {
    edit_manifest(backup, |manifest| {
        let began_at = manifest["began_at"].as_u64().unwrap();
        manifest["began_at"] = json!(began_at - days * DAY_MICROS);
    });
    names(backup).remove(0)
}

fn delete(site: &mut Site, topic: &str) {
    let target = format!("/streams/{STREAM}/topics/{topic}");
    site.call("DELETE", &target, json!({}));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_generation_before_a_deletion_or_purge_stays_for_14_days_from_then() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(3, 10);
    let content = site.content(0);
    succeeds(&mut site.backup(&backup));
    // As 0.7.0 leaves it, with monthly runs.
    edit_manifest(&backup, |manifest| manifest["keep"] = json!(1));
    let before_deletion = backdate(&backup, 30);
    delete(&mut site, TOPICS[0]);
    let before_purge = back_up(|| site.backup(&backup));
    site.purge(TOPICS[1]);
    assert_says(&succeeds(&mut site.backup(&backup)), &before_purge);
    succeeds(&mut site.backup(&backup));

    let list = succeeds(site.backup(&backup).arg("--list"));
    assert_eq!(list.matches("before a deletion or purge").count(), 2);
    Site::restored_with(1, &backup, |restore| {
        restore.args(["--generation", &before_deletion]);
    })
    .assert_holds(&content);

    edit_manifest(&backup, |manifest| {
        let found_at = manifest["began_at"].as_u64().unwrap() - 14 * DAY_MICROS;
        manifest["before_removals"]["1"] = json!(found_at);
    });
    succeeds(&mut site.backup(&backup));
    assert_eq!(names(&backup).last(), Some(&before_purge));
    assert!(!backup.join("messages/0-0-0").exists());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_latest_generation_of_each_of_14_days_stays_unless_a_count_was_chosen() {
    let site = Site::with_topics(1);
    let backup = site.path("backup");
    // No age is at the limit, so that the test may run at midnight.
    let [_, oldest, _, newest] = [14, 12, 2, 2].map(|days| {
        succeeds(&mut site.backup(&backup));
        backdate(&backup, days)
    });
    let run = result(0, &mut site.backup(&backup));
    let earlier = names(&backup).split_off(1);
    assert_has(&run, json!({ "keep": earlier.len() + 1, "keep_days": 14 }));
    assert_eq!(
        (earlier.first(), earlier.last()),
        (Some(&newest), Some(&oldest))
    );
    assert!(earlier.windows(2).all(|pair| pair[0][..8] != pair[1][..8]));

    for (flags, count) in [
        (&["--keep", "1"][..], 1),
        (&[], 1),
        (&["--keep", "default"], 2),
    ] {
        backdate(&backup, 1);
        succeeds(site.backup(&backup).args(flags));
        assert_eq!(names(&backup).len(), count, "{flags:?}");
    }
}

#[test]
fn at_most_100_generations_stay_for_deletions_and_purges() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    fs::create_dir(backup.join("generations")).unwrap();
    for number in 1..=100 {
        let copy = backup.join(format!("generations/20200101T000000Z-{number}.manifest"));
        fs::copy(backup.join("backup.manifest"), copy).unwrap();
    }
    edit_manifest(&backup, |manifest| {
        let found = (1..=100).map(|number| (number.to_string(), manifest["began_at"].clone()));
        manifest["before_removals"] = found.collect();
        manifest["number"] = json!(101);
    });
    site.purge(TOPICS[0]);
    let expected = json!({ "keep": 101, "deleted_generations": ["20200101T000000Z-1"] });
    assert_has(&result(0, &mut site.backup(&backup)), expected);
}

#[test]
fn a_feed_keeps_its_generation_before_a_purge() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send((TOPICS[0], 0), 3, 10);
    let mut feed = feed(site.backup(&backup), &[]);
    site.purge(TOPICS[0]);
    feed.wait_for("before a deletion or purge", 1);
    feed.terminate();
    let list = result(0, site.backup(&backup).arg("--list"));
    let oldest = list["generations"].as_array().unwrap().last().unwrap();
    assert_has(oldest, json!({ "messages": 3, "before_removal": true }));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_full_store_costs_the_oldest_generations_and_never_the_latest() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    s3.state().quota = Some(1_000_000);
    let run = |site: &Site| s3.serves(site.backup(place()));
    let [first, second, third] = [(); 3].map(|()| {
        site.purge(TOPICS[0]);
        site.send((TOPICS[0], 0), 1, 300_000);
        back_up(|| run(&site))
    });
    site.purge(TOPICS[0]);
    site.send((TOPICS[0], 0), 1, 300_000);
    let fourth = result(0, &mut run(&site));
    assert_has(&fourth, json!({ "deleted_generations": [first] }));
    assert_eq!(listed(&mut run(&site))[1..], [third.clone(), second]);

    site.send((TOPICS[1], 0), 1, 800_000);
    let told = ends_with(1, &mut run(&site));
    assert_says(&told, &format!("generation {third} was deleted"));
    assert_eq!(
        json!(listed(&mut run(&site))),
        json!([fourth["generation"]])
    );
    succeeds(&mut s3.serves(program("verify", place())));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_that_cannot_fit_gives_up_no_generation() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    s3.state().quota = Some(20_000_000);
    let run = |site: &Site| s3.serves(site.backup(place()));
    site.send((TOPICS[0], 0), 10, 100);
    succeeds(&mut run(&site));
    site.purge(TOPICS[0]);
    succeeds(&mut run(&site));
    let generations = listed(&mut run(&site));
    (0..6).for_each(|_| site.send((TOPICS[0], 0), 10, 1_000_000));
    ends_with(1, &mut run(&site));
    assert_eq!(listed(&mut run(&site)), generations);
}

#[test]
fn runs_of_0_7_0_cost_no_generation_before_a_deletion_or_purge() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(3, 10);
    let first = back_up(|| site.backup(&backup));
    delete(&mut site, TOPICS[0]);
    let second = back_up(|| site.backup(&backup));
    site.purge(TOPICS[1]);
    succeeds(&mut site.backup(&backup));
    edit_manifest(&backup, |manifest| {
        manifest.as_object_mut().unwrap().remove("before_removals");
    });
    succeeds(&mut site.backup(&backup));
    assert_eq!(names(&backup)[1..], [second, first]);
}
