//! `biplane restore --follow`, and the run that finishes its folder.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::bucket::place;
use super::compressed::{COMPRESS, ending_with};
use super::mock_s3::{Fault, MockS3};
use super::site::{
    FIRST, STREAM, Site, TOPICS, assert_says, ends_with, files, flip, interrupt, listed, succeeds,
    with_environment_of,
};
use crate::support::background::KillOnDrop;
use crate::support::bodies::retention_json;
use crate::support::deployment::LIMIT;
use crate::support::{ensure, wait_until};

const INTERVAL: &str = "IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL";

pub(crate) struct Follower {
    child: KillOnDrop,
    log: PathBuf,
}

impl Follower {
    /// `restore` is the command for node 0 of `target`.
    pub(crate) fn start(target: &Site, restore: Command) -> Self {
        let log = target.path("follower.log");
        let file = File::create(&log).unwrap();
        let mut follow = Command::new(restore.get_program());
        follow.args(restore.get_args().filter(|it| *it != FIRST));
        let mut restore = with_environment_of(&restore, follow);
        restore.arg("--follow");
        restore.stdout(file.try_clone().unwrap()).stderr(file);
        let child = KillOnDrop(restore.spawn().unwrap());
        Self { child, log }
    }

    pub(super) fn wait_for(&self, words: &str) -> String {
        wait_until(words, LIMIT, || {
            let told = fs::read_to_string(&self.log).unwrap();
            told.contains(words).then(|| told.clone()).ok_or(told)
        })
    }

    pub(crate) fn wait_to_have(&self, generation: &str) -> String {
        self.wait_for(&format!("has generation {generation},"))
    }

    pub(super) fn exit_code(&mut self) -> Option<i32> {
        let ended = || self.child.0.try_wait().unwrap().ok_or("it runs".to_owned());
        wait_until("the follower's end", LIMIT, ended).code()
    }
}

/// Runs a backup; the name of its generation.
pub(super) fn back_up(mut backup: impl FnMut() -> Command) -> String {
    succeeds(&mut backup());
    listed(&mut backup()).remove(0)
}

pub(crate) fn finish(target: &Site, node: usize, backup: &Path, generation: &str) -> Command {
    let mut command = target.restore(node, backup);
    command.args(["--generation", generation]);
    command
}

/// All files of node 0 that a node reads, but for the random id, and as they would be plain.
fn image(site: &Site) -> BTreeMap<PathBuf, Vec<u8>> {
    let data = site.cluster.data(0);
    let relative = |(path, bytes): (PathBuf, _)| (path.strip_prefix(&data).unwrap().into(), bytes);
    let mut found: BTreeMap<PathBuf, _> = files(&data).into_iter().map(relative).collect();
    for name in ["restore.id", "restore.unused"] {
        found.remove(Path::new(name)).expect(name);
    }
    let (compressed, mut found): (BTreeMap<_, _>, BTreeMap<_, _>) = found
        .into_iter()
        .partition(|(path, _)| path.extension().is_some_and(|it| it == "zst"));
    found.remove(Path::new("roster.level"));
    for (path, frames) in compressed {
        let plain = zstd::decode_all(&frames[..]).unwrap();
        let twin = found.insert(path.with_extension(""), plain);
        assert!(twin.is_none(), "{} has both forms", path.display());
    }
    found
}

#[track_caller]
pub(super) fn assert_equal(one: &Site, other: &Site) {
    let [one, other] = [one, other].map(image);
    assert_eq!(Vec::from_iter(one.keys()), Vec::from_iter(other.keys()));
    for (path, bytes) in &one {
        assert!(other[path] == *bytes, "{} differs", path.display());
    }
}

pub(super) fn limit_size(site: &mut Site, topic: &str, bytes: u64) {
    let body = retention_json(topic, 0, bytes);
    site.call("PUT", &format!("/streams/{STREAM}/topics/{topic}"), body);
}

pub(super) fn wait_for_removal(site: &mut Site, topic: &str, offset: u64) {
    let target = format!("/streams/{STREAM}/topics/{topic}/messages?partition_id=0&kind=first");
    wait_until("retention", LIMIT, || {
        let polled = site.get(0, &format!("{target}&count=1"));
        let first = polled["messages"][0]["header"]["offset"].as_u64();
        ensure(first > Some(offset), format!("{first:?}"))
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn however_a_standby_got_there_it_equals_a_plain_restore() {
    follow_and_finish(false);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn however_a_compressed_standby_got_there_it_has_the_bytes_of_a_plain_restore() {
    follow_and_finish(true);
}

fn follow_and_finish(compress: bool) {
    let mut site = Site::new(1);
    site.cluster.set_all(INTERVAL, "100ms");
    site.start();
    site.create_topics();
    let backup = site.path("backup");
    let run = |site: &Site| {
        back_up(|| site.backup(&backup));
        let form = compress.then_some(COMPRESS);
        succeeds(site.backup(&backup).args(["--keep", "20"]).args(form));
        listed(&mut site.backup(&backup)).remove(0)
    };
    let [steady, late] = [(); 2].map(|()| Site::new(3));
    for standby in [&steady, &late] {
        let setting = format!("[partition]\ncompress = {compress}");
        standby.cluster.configure_with(0, &setting);
    }
    let follower = Follower::start(&steady, steady.restore(0, &backup));
    follower.wait_for("holds no backup");
    let mut generations = Vec::new();
    let mut step = |site: &Site| {
        generations.push(run(site));
        follower.wait_to_have(generations.last().unwrap());
    };
    limit_size(&mut site, TOPICS[1], 1 << 20);
    site.send_to_all(3, 10);
    site.send_text((TOPICS[1], 0), 30, 30_000);
    step(&site);
    // This one is killed at the first generation, and misses all that follows.
    Follower::start(&late, late.restore(0, &backup)).wait_for("has generation");
    site.send_text((TOPICS[1], 0), 50, 30_000);
    wait_for_removal(&mut site, TOPICS[1], 0);
    site.store_offset(TOPICS[0], 1);
    step(&site);
    site.purge(TOPICS[0]);
    site.send((TOPICS[0], 1), 2, 20);
    site.send_text((TOPICS[1], 0), 35, 30_000);
    wait_for_removal(&mut site, TOPICS[1], 40);
    step(&site);
    let topic = format!("/streams/{STREAM}/topics/{}", TOPICS[0]);
    site.call("DELETE", &topic, json!({}));
    site.create_topic(TOPICS[0]);
    site.send((TOPICS[0], 2), 4, 30);
    site.send_text((TOPICS[1], 0), 3, 30_000);
    step(&site);
    let metrics = fs::read_to_string(steady.cluster.data(0).join("standby.prom")).unwrap();
    assert_says(&metrics, "biplane_standby_current_timestamp_seconds 1");

    // Back through all generations, and forward again.
    let mut has_compressed = false;
    for index in [3, 2, 1, 0, 3] {
        let plain = Site::new(3);
        let [told, ..] = [&steady, &late, &plain]
            .map(|target| succeeds(&mut finish(target, 0, &backup, &generations[index])));
        assert_says(&told, "not final");
        assert_equal(&steady, &plain);
        assert_equal(&late, &plain);
        has_compressed |= !ending_with(&steady.cluster.data(0), ".zst").is_empty();
    }
    assert_eq!(has_compressed, compress);
    follower.wait_for("another `biplane restore` finishes it");
    let mut single = Site::new(1);
    fs::rename(steady.cluster.data(0), single.path("moved")).unwrap();
    let _ = fs::remove_dir(single.cluster.data(0));
    fs::rename(single.path("moved"), single.cluster.data(0)).unwrap();
    let told = succeeds(&mut finish(&single, 0, &backup, &generations[3]));
    assert_says(&told, "Copied in this run: 0 B");
    single.start();
    single.assert_holds(&site.content(0));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_standby_of_a_bucket_fetches_each_message_once_and_rides_out_failures() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    let target = Site::new(1);
    let follow = || {
        let mut restore = s3.serves(target.restore(0, place()));
        restore.args(["--timeout", "1s"]);
        Follower::start(&target, restore)
    };
    let run = |site: &mut Site| {
        site.send((TOPICS[1], 0), 2, 100);
        succeeds(s3.serves(site.backup(place())).arg("--quick"));
        listed(&mut s3.serves(site.backup(place()))).remove(0)
    };
    let fetched = || {
        let served = std::mem::take(&mut s3.state().served).into_iter();
        served.filter(|(method, key)| method == "GET" && key.ends_with(".batches"))
    };
    site.send_to_all(3, 10);
    let mut generation = String::new();
    for _ in 0..8 {
        generation = run(&mut site);
    }
    follow().wait_to_have(&generation);

    // The next run merges all that the standby has of a partition.
    let before = s3.keys(".batches").len();
    generation = run(&mut site);
    assert!(s3.keys(".batches").len() < before);
    s3.fail(
        ("GET", ".batches"),
        usize::MAX,
        Fault::Status(503, "SlowDown"),
    );
    let mut follower = follow();
    follower.wait_for("tries again");
    drop(fetched());
    s3.heal();
    follower.wait_to_have(&generation);
    assert_eq!(fetched().count(), 1);

    s3.fail(("GET", "backup.manifest"), 6, Fault::CutBefore);
    kill_process(Pid::from_child(&follower.child.0), Signal::TERM).unwrap();
    assert_eq!(follower.exit_code(), Some(0));
    s3.heal();
    succeeds(&mut s3.serves(finish(&target, 0, place(), &generation)));
    assert_eq!(fetched().count(), 0);
    let mut target = target;
    target.start();
    target.assert_holds(&site.content(0));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_standby_stops_at_another_history_or_an_unreadable_manifest_and_deletes_nothing() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    let target = Site::new(1);
    site.send_to_all(3, 10);
    site.cluster.stop_all();
    let data = site.cluster.data(0);
    let earlier = files(&data);
    site.start();
    site.send_to_all(3, 10);
    let generation = back_up(|| site.backup(&backup));
    Follower::start(&target, target.restore(0, &backup)).wait_to_have(&generation);
    let streams = target.cluster.data(0).join("streams");
    let held = files(&streams);
    let assert_stops = |words: &str| {
        assert_says(&ends_with(1, &mut target.follow(0, &backup)), words);
        assert!(files(&streams) == held, "the standby has changed");
    };
    flip(&backup.join("backup.manifest"), 100);
    assert_stops("checksum does not match");
    flip(&backup.join("backup.manifest"), 100);

    // The cluster goes back to a snapshot of its volume, and gives the same offsets to others.
    site.cluster.kill_all();
    site.cluster.wipe(0);
    for (path, bytes) in earlier {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    site.start();
    site.purge(TOPICS[0]);
    for count in [1, 2, 2] {
        site.send_to_all(count, 20);
        (0..4).for_each(|_| site.renew_token());
        succeeds(site.backup(&backup).arg("--replace"));
        assert_stops("another history");
    }
    site.cluster.kill_all();
    site.cluster.wipe(0);
    site.start();
    succeeds(site.backup(&backup).arg("--replace"));
    assert_stops("another history");
    let other = listed(&mut site.backup(&backup)).remove(0);
    let told = ends_with(1, &mut finish(&target, 0, &backup, &other));
    assert_says(&told, "another history");
    assert!(files(&streams) == held, "the standby has changed");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn each_slip_around_a_finish_is_refused_or_harmless() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    let mut target = Site::new(1);
    site.send_to_all(3, 10);
    let first = back_up(|| site.backup(&backup));
    let mut follower = Follower::start(&target, target.restore(0, &backup));
    follower.wait_to_have(&first);
    let follow = |target: &Site, code| ends_with(code, &mut target.follow(0, &backup));
    assert_says(&follow(&target, 1), "in use");
    assert_says(&ends_with(1, &mut target.restore(0, &backup)), &first);
    ends_with(1, &mut finish(&target, 0, &backup, "20200101T000000Z-9"));
    assert!(follower.child.0.try_wait().unwrap().is_none());
    drop(follower);
    target.cluster.start(0);
    assert_eq!(target.cluster.wait_exit(0).code(), Some(1));
    assert_says(&target.cluster.log(0), "--generation");

    site.send((TOPICS[1], 0), 2, 300_000);
    let last = back_up(|| site.backup(&backup));
    interrupt(&finish(&target, 0, &backup, &last));
    // Damage fails a finish, and costs the standby nothing.
    let chunks = files(&backup.join("messages"));
    let largest = chunks
        .iter()
        .max_by_key(|(_, bytes)| bytes.len())
        .unwrap()
        .0;
    flip(largest, 1000);
    let told = succeeds(finish(&target, 0, &backup, &last).arg("--accept-damage"));
    assert_says(&told, "1 gap");
    ends_with(1, &mut finish(&target, 0, &backup, &last));
    flip(largest, 1000);
    for _ in 0..2 {
        succeeds(&mut finish(&target, 0, &backup, &last));
    }
    assert_says(&follow(&target, 0), "is finished");
    target.start();
    target.assert_holds(&site.content(0));
    target.cluster.stop_all();
    let served = files(&target.cluster.data(0));
    assert_says(&follow(&target, 1), "is not empty");
    let told = ends_with(1, &mut finish(&target, 0, &backup, &last));
    assert_says(&told, "is not empty");
    assert!(files(&target.cluster.data(0)) == served);
}
