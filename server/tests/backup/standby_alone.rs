//! A standby without its backup: as its own source, and as that of other folders.

use std::fs::{self, File};
use std::path::Path;

use serde_json::json;

use super::bucket::place;
use super::mock_s3::{Fault, MockS3};
use super::site::{
    STREAM, Site, TOPICS, assert_says, ends_with, files, flip, listed, program, succeeds,
};
use super::standby::{Follower, assert_equal, back_up, finish, limit_size, wait_for_removal};
use super::standby_care::{CURRENT, gauge};
use crate::support::deployment::LIMIT;
use crate::support::wait_until;

/// A folder whose follower was killed at this generation, which must be the latest.
pub(super) fn standby_at(backup: &Path, generation: &str) -> Site {
    let standby = Site::new(1);
    Follower::start(&standby, standby.restore(0, backup)).wait_to_have(generation);
    standby
}

pub(super) fn plain_restore(source: &Path) -> Site {
    let plain = Site::new(1);
    succeeds(&mut plain.restore(0, source));
    plain
}

#[test]
fn a_standby_finishes_as_from_its_backup_when_that_is_gone() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(3, 10);
    site.store_offset(TOPICS[0], 1);
    let name = back_up(|| site.backup(&backup));
    let plain = plain_restore(&backup);
    let mut standby = standby_at(&backup, &name);
    fs::remove_dir_all(&backup).unwrap();

    assert_says(&ends_with(1, &mut standby.restore(0, &backup)), &name);
    assert_eq!(
        listed(&mut program("backup", &standby.cluster.data(0))),
        [name.as_str()]
    );
    succeeds(&mut finish(&standby, 0, &backup, &name));
    assert_equal(&standby, &plain);
    standby.start();
    standby.assert_holds(&site.content(0));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_finish_does_not_wait_for_a_bucket_that_never_answers() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    site.send_to_all(3, 10);
    let name = back_up(|| s3.serves(site.backup(place())));
    let standby = Site::new(1);
    let mut follower = Follower::start(&standby, s3.serves(standby.restore(0, place())));
    follower.wait_to_have(&name);
    s3.inject(|_| Fault::Hold);
    s3.wait_held(1);
    succeeds(&mut s3.serves(finish(&standby, 0, place(), &name)));
    assert_eq!(follower.exit_code(), Some(0));
    s3.release();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_round_that_never_ends_leaves_the_last_generation_and_a_peer_has_the_next() {
    let mut site = Site::new(1);
    site.cluster
        .set_all("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "100ms");
    site.start();
    site.create_topics();
    limit_size(&mut site, TOPICS[1], 1 << 20);
    site.send_to_all(3, 10);
    site.send((TOPICS[1], 0), 30, 30_000);
    let backup = site.path("backup");
    let first = back_up(|| site.backup(&backup));
    let at_first = plain_restore(&backup);
    let [returning, lagging] = [(); 2].map(|()| standby_at(&backup, &first));

    // The same file names get other messages, and retention takes others.
    site.call(
        "DELETE",
        &format!("/streams/{STREAM}/topics/{}", TOPICS[0]),
        json!({}),
    );
    site.create_topic(TOPICS[0]);
    site.send((TOPICS[0], 0), 5, 20);
    site.send((TOPICS[0], 2), 1, 20);
    site.send((TOPICS[1], 0), 50, 30_000);
    site.send((TOPICS[1], 1), 2, 20);
    wait_for_removal(&mut site, TOPICS[1], 0);
    let second = back_up(|| site.backup(&backup));
    let at_second = plain_restore(&backup);
    let ahead = standby_at(&backup, &second);
    for chunk in files(&backup.join("messages/0-0-2")).keys() {
        flip(chunk, 100);
    }
    for standby in [&returning, &lagging] {
        Follower::start(standby, standby.restore(0, &backup)).wait_for("tries again");
        assert!(gauge(standby, CURRENT) > 0);
    }
    fs::remove_dir_all(&backup).unwrap();

    assert_equal(&plain_restore(&returning.cluster.data(0)), &at_first);
    succeeds(&mut finish(&returning, 0, &backup, &first));
    assert_equal(&returning, &at_first);
    assert_says(
        &ends_with(1, &mut finish(&lagging, 0, &backup, &second)),
        &first,
    );
    succeeds(&mut finish(&lagging, 0, &ahead.cluster.data(0), &second));
    assert_equal(&lagging, &at_second);
    // A finished standby is a source too, also for the way back.
    let source = returning.cluster.data(0);
    let stranger = Site::new(1);
    assert_says(
        &ends_with(1, &mut finish(&stranger, 0, &source, &second)),
        &first,
    );
    succeeds(&mut finish(&ahead, 0, &source, &first));
    assert_equal(&ahead, &at_first);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_rehearsal_leaves_the_standby_following_and_its_files_outlast_later_rounds() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(3, 10);
    let first = back_up(|| site.backup(&backup));
    let standby = Site::new(1);
    let data = standby.cluster.data(0);
    let follower = Follower::start(&standby, standby.restore(0, &backup));
    follower.wait_to_have(&first);
    assert_equal(&plain_restore(&data), &plain_restore(&backup));

    // This is what a slow rehearsal holds.
    let reader = File::open(data.join("restore.readers")).unwrap();
    reader.lock_shared().unwrap();
    let purged = data.join("streams/0/topics/0");
    let read = files(&purged);
    for count in [1, 2] {
        site.purge(TOPICS[0]);
        site.send((TOPICS[0], 0), count, 20);
        follower.wait_to_have(&back_up(|| site.backup(&backup)));
    }
    assert!(files(&purged) == read, "the reader's files have changed");
    let plain = plain_restore(&backup);
    assert_equal(&plain_restore(&data), &plain);
    drop(reader);
    wait_until("the removals", LIMIT, || {
        let is_done = !data.join("streams/restore.aside").exists();
        is_done.then_some(()).ok_or("they are put off".to_owned())
    });
    assert!(!purged.join("partitions/1").exists());
    assert_equal(&plain_restore(&data), &plain);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_second_finish_corrects_a_replica_id_after_a_start_has_failed() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(3, 10);
    let name = back_up(|| site.backup(&backup));
    let mut next = Site::new(3);
    let data = next.cluster.data(0);
    let other = next.cluster.data(1);
    Follower::start(&next, next.restore(1, &backup)).wait_to_have(&name);
    succeeds(&mut finish(&next, 1, &backup, &name));
    fs::rename(other, &data).unwrap();
    let first_level = fs::read(data.join("roster.level")).unwrap();
    let fail_and_finish = |next: &mut Site| {
        next.cluster.start(0);
        assert_eq!(next.cluster.wait_exit(0).code(), Some(1));
        succeeds(&mut finish(next, 0, &backup, &name));
        let level = fs::read(data.join("roster.level")).unwrap();
        assert!(level == first_level, "the start has left its level record");
    };
    fail_and_finish(&mut next);
    // This start gets as far as its ports.
    let taken = std::net::TcpListener::bind(next.cluster.address(0)).unwrap();
    fail_and_finish(&mut next);
    drop(taken);
    for node in 1..3 {
        succeeds(&mut finish(&next, node, &backup, &name));
    }
    next.start();
    next.assert_holds(&site.content(0));
}
