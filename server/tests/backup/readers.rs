//! `verify` and `restore` beside runs that supersede, merge and remove what they are reading.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::Command;

use super::bucket::place;
use super::compressed::FORMS;
use super::mock_s3::{Fault, MockS3};
use super::site::{Site, TOPICS, assert_says, ends_with, files, listed, program, succeeds};
use super::standby::{Follower, back_up, finish};
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::wait_until;

/// Starts readers, and holds the requests of each for its first `chunks` files.
fn held<const N: usize>(s3: &MockS3, chunks: usize, readers: [Command; N]) -> [Background; N] {
    s3.fail(("GET", ".batches"), N * chunks, Fault::Hold);
    let start = |reader| Background::start(s3.serves(reader).args(["--timeout", "1h"]));
    let readers = readers.map(start);
    s3.wait_held(N * chunks);
    readers
}

/// Sends a message, and waits for a generation that has so many.
fn advance(site: &mut Site, feed: &mut Background, messages: usize) {
    site.send((TOPICS[1], 0), 1, 10);
    feed.wait_for(&format!(" {messages} messages, "), 1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_name_from_the_list_outlasts_some_runs_of_a_feed_and_the_files_stay_bounded() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send((TOPICS[0], 0), 1, 10);
    site.send((TOPICS[1], 0), 1, 10);
    let content = site.content(0);
    succeeds(site.backup(&backup).args(["--keep", "1"]));
    let mut feed = Background::start(site.backup(&backup).args(["--every", "50ms"]));
    feed.wait_for("It is generation", 1);
    let name = listed(&mut program("backup", &backup)).remove(0);
    site.purge(TOPICS[0]);
    site.send((TOPICS[1], 0), 1, 10);
    (3..8).for_each(|messages| advance(&mut site, &mut feed, messages));
    // This run removes all unused files.
    succeeds(&mut site.backup(&backup));
    let choice = ["--generation", &name];
    succeeds(program("verify", &backup).args(choice));
    let mut restored = Site::restored_with(1, &backup, |restore| {
        restore.args(choice);
    });
    restored.assert_holds(&content);

    (8..70).for_each(|messages| advance(&mut site, &mut feed, messages));
    feed.terminate();
    let told = ends_with(1, program("verify", &backup).args(choice));
    assert_says(&told, "has no generation");
    assert_eq!(files(&backup.join("superseded")).len(), 16);
    let chunks = files(&backup.join("messages")).len();
    assert!(chunks < 60, "{chunks} files");
    assert!(!backup.join("messages/0-0-0").exists());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn readers_of_a_named_generation_find_the_files_that_were_merged() {
    FORMS.into_iter().for_each(read_beside_a_merge);
}

/// The run that merges the plain files has these flags.
fn read_beside_a_merge(flags: &[&str]) {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    let mut name = String::new();
    for _ in 0..8 {
        site.send((TOPICS[1], 0), 1, 10);
        name = back_up(|| s3.serves(site.backup(place())));
    }
    let content = site.content(0);
    let mut target = Site::new(1);
    let mut verify = program("verify", place());
    verify.args(["--generation", &name]);
    let readers = held(&s3, 8, [verify, finish(&target, 0, place(), &name)]);
    site.send((TOPICS[1], 0), 1, 10);
    succeeds(s3.serves(site.backup(place())).args(flags));
    assert_eq!(s3.keys(".batches").len(), 2);
    s3.release();
    for reader in readers {
        reader.ends_with(0);
    }
    target.start();
    target.assert_holds(&content);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn readers_that_outlast_their_generation_go_on_with_the_latest_and_only_read() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    site.send_to_all(2, 10);
    succeeds(s3.serves(site.backup(place())).args(["--keep", "1"]));
    let kept = s3.keys("0-0-0/").remove(0);
    let mut target = Site::new(1);
    let readers = held(
        &s3,
        4,
        [program("verify", place()), target.restore(0, place())],
    );
    site.purge(TOPICS[1]);
    site.send((TOPICS[1], 0), 3, 20);
    succeeds(&mut s3.serves(site.backup(place())));
    s3.state().served.clear();
    s3.release();
    for reader in readers {
        assert_says(&reader.ends_with(0), "Going on with the latest");
    }
    let served = s3.state().served.clone();
    let mut changes = served.iter().filter(|(method, _)| method != "GET");
    assert!(changes.all(|(_, key)| key.contains("/restores/")));
    assert_eq!(served.iter().filter(|(_, key)| *key == kept).count(), 2);
    target.start();
    target.assert_holds(&site.content(0));

    // A file that the latest generation names too is lost, and not removed.
    let [verify] = held(&s3, 3, [program("verify", place())]);
    succeeds(&mut s3.serves(site.backup(place())));
    s3.state().objects.remove(&kept);
    s3.release();
    assert_says(&verify.ends_with(3), "the file is missing");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_slow_reader_of_a_folder_keeps_its_files_and_does_not_stop_the_feed() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send((TOPICS[0], 0), 1, 10);
    succeeds(site.backup(&backup).args(["--keep", "1"]));
    let mut feed = Background::start(site.backup(&backup).args(["--every", "50ms"]));
    feed.wait_for("It is generation", 1);
    let name = listed(&mut program("backup", &backup)).remove(0);
    let (chunk, bytes) = files(&backup.join("messages")).pop_first().unwrap();
    site.purge(TOPICS[0]);
    site.send((TOPICS[1], 0), 1, 10);
    advance(&mut site, &mut feed, 2);

    // The reader waits at a pipe until the test writes the content.
    fs::remove_file(&chunk).unwrap();
    succeeds(Command::new("mkfifo").arg(&chunk));
    let mut verify = Background::start(program("verify", &backup).args(["--generation", &name]));
    let flags =
        rustix::fs::OFlags::WRONLY | rustix::fs::OFlags::NONBLOCK | rustix::fs::OFlags::CLOEXEC;
    let pipe = wait_until("the reader", LIMIT, || {
        assert_eq!(verify.exit(), None, "{}", verify.told());
        rustix::fs::open(&chunk, flags, rustix::fs::Mode::empty())
            .map_err(|error| error.to_string())
    });
    (3..20).for_each(|messages| advance(&mut site, &mut feed, messages));
    succeeds(&mut site.backup(&backup));
    assert!(chunk.exists());
    File::from(pipe).write_all(&bytes).unwrap();
    verify.ends_with(0);
    succeeds(&mut site.backup(&backup));
    assert!(!chunk.exists());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_idle_standby_neither_lists_the_bucket_nor_downloads_the_manifest() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    let target = Site::new(1);
    let follower = Follower::start(&target, s3.serves(target.restore(0, place())));
    for _ in 0..2 {
        site.send_to_all(1, 10);
        follower.wait_to_have(&back_up(|| s3.serves(site.backup(place()))));
        s3.state().served.clear();
        let before = s3.state().unchanged;
        wait_until("conditional requests", LIMIT, || {
            let state = s3.state();
            assert!(
                state.served.iter().all(|(_, key)| !key.is_empty()),
                "a listing"
            );
            (state.unchanged >= before + 2)
                .then_some(())
                .ok_or_else(String::new)
        });
    }
}
