//! A store that runs out of space takes backups again once the cluster fits into it.

use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::bucket::place;
use super::mock_s3::MockS3;
use super::site::{STREAM, Site, TOPICS, assert_says, ends_with, program, succeeds};
use crate::faults::full_disks::SmallDisk;
use crate::support::background::Background;

fn outgrow_and_shrink(site: &mut Site, backup: impl Fn(&Site) -> Command, complaint: &str) {
    site.send((TOPICS[0], 0), 1, 10);
    succeeds(backup(site).args(["--keep", "2"]));
    // Either file fits alone, so a failed run leaves one, whichever upload comes first.
    site.send((TOPICS[1], 0), 1, 600_000);
    site.send((TOPICS[1], 1), 1, 600_000);
    for _ in 0..3 {
        assert_says(&ends_with(1, &mut backup(site)), complaint);
    }
    site.call(
        "DELETE",
        &format!("/streams/{STREAM}/topics/{}", TOPICS[1]),
        json!({}),
    );
    site.send((TOPICS[0], 0), 1, 600_000);
    succeeds(&mut backup(site));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_files_of_failed_runs_give_way_in_a_bucket_with_a_quota() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    s3.state().quota = Some(1_000_000);
    outgrow_and_shrink(
        &mut site,
        |site| s3.serves(site.backup(place())),
        "QuotaExceeded",
    );
    let told = succeeds(&mut s3.serves(program("verify", place())));
    assert_eq!(told.matches("is intact").count(), 2, "{told}");
    // The file of the failed runs stays while a run can reuse it, and then gives way.
    let served = s3.state().served.clone();
    let removed = served
        .iter()
        .filter(|(method, key)| method == "DELETE" && key.ends_with(".batches"));
    assert_eq!(removed.count(), 1);

    s3.state().quota = Some(1);
    assert_says(
        &ends_with(1, &mut s3.serves(site.backup(place()))),
        "raise its quota",
    );
}

#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn the_files_of_failed_runs_give_way_on_a_full_volume() {
    let mut site = Site::with_topics(1);
    let disk = SmallDisk::mount(site.path("volume"));
    std::fs::write(disk.file("other"), vec![1; 59 << 20]).unwrap();
    let backup = disk.file("backup");
    let backup = Path::new(&backup);
    outgrow_and_shrink(&mut site, |site| site.backup(backup), "No space left");
    succeeds(&mut program("verify", backup));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn superseded_generations_give_way_to_a_new_one() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    s3.state().quota = Some(1_000_000);
    site.send((TOPICS[0], 0), 1, 600_000);
    succeeds(s3.serves(site.backup(place())).args(["--keep", "1"]));
    let mut feed = Background::start(s3.serves(site.backup(place())).args(["--every", "50ms"]));
    feed.wait_for("It is generation", 1);
    site.purge(TOPICS[0]);
    feed.wait_for("partitions, 0 messages", 1);
    site.send((TOPICS[1], 0), 2, 300_000);
    feed.wait_for("partitions, 2 messages", 1);

    // The feed outlasts a cluster that does not fit.
    site.send((TOPICS[0], 0), 1, 600_000);
    feed.wait_for("QuotaExceeded", 1);
    site.purge(TOPICS[0]);
    feed.wait_for("up to date again", 1);
    succeeds(&mut s3.serves(program("verify", place())));
}
