//! `biplane backup --every`: what it costs, what it outlasts, and who may work beside it.

use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;

use super::bucket::place;
use super::mock_s3::{Fault, MockS3};
use super::site::{Site, TOPICS, assert_says, ends_with, listed, program, succeeds};
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::wait_until;

/// Returns after the first generation.
pub(super) fn feed(mut backup: Command, flags: &[&str]) -> Background {
    let mut feed = Background::start(backup.args(["--every", "50ms"]).args(flags));
    feed.wait_for("It is generation", 1);
    feed
}

/// With a token, since a busy machine may take longer than this for the hash of a password.
pub(super) fn impatient(site: &mut Site, place: &Path) -> Command {
    site.cluster.issue_access_token(0);
    let token = site.cluster.access_token();
    let mut backup = site.backup(place);
    backup.args(["--timeout", "2s", "--token", token]);
    backup
}

fn count(s3: &MockS3, method: &str, ending: &str) -> usize {
    let state = s3.state();
    let served = state.served.iter();
    let wanted = served.filter(|(kind, key)| kind == method && key.ends_with(ending));
    wanted.count()
}

/// Waits until a whole turn has found nothing new.
pub(super) fn wait_idle(s3: &MockS3) {
    let before = count(s3, "PUT", "pulse.json");
    wait_until("pulses", LIMIT, || {
        let has_two = count(s3, "PUT", "pulse.json") >= before + 2;
        has_two.then_some(()).ok_or_else(String::new)
    });
}

fn pulse(s3: &MockS3) -> u64 {
    let state = s3.state();
    let pulse: Value = serde_json::from_slice(&state.objects["prod/pulse.json"].0).unwrap();
    pulse["at"].as_u64().expect("a time")
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_costs_what_has_changed() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    site.send_to_all(2, 1_000);
    let _feed = feed(s3.serves(site.backup(place())), &[]);
    wait_idle(&s3);
    let before = pulse(&s3);
    s3.state().served.clear();
    wait_idle(&s3);
    let mut served = s3.state().served.clone();
    served.retain(|(_, key)| !key.ends_with("pulse.json") && !key.ends_with("backup.lock"));
    assert_eq!(served, []);
    assert!(pulse(&s3) > before);

    site.send((TOPICS[0], 0), 1, 10);
    wait_idle(&s3);
    let requests = [
        ("PUT", ".batches"),
        ("PUT", "backup.manifest"),
        ("PUT", ".snapshot"),
        ("GET", ".batches"),
    ];
    let counts = requests.map(|(method, ending)| count(&s3, method, ending));
    assert_eq!(counts, [1, 1, 0, 0]);
    // The leases and the generations. The files of messages would take two more pages.
    assert_eq!(count(&s3, "GET", "") - count(&s3, "GET", ".lock"), 2 + 3);
    assert_eq!(s3.keys("/leases/"), [""; 0]);

    for _ in 0..32 {
        site.send((TOPICS[0], 0), 1, 10);
        wait_idle(&s3);
    }
    site.store_offset(TOPICS[0], 1);
    wait_idle(&s3);
    assert!(s3.keys(".batches").len() < 30, "{:?}", s3.keys(".batches"));
    let content = site.content(0);
    Site::restored_with(1, place(), |restore| s3.configure(restore)).assert_holds(&content);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn it_outlasts_what_passes_and_leaves_no_lease_at_a_signal() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    let backup = impatient(&mut site, place());
    let mut feed = feed(s3.serves(backup), &[]);
    s3.fail(
        ("PUT", ".batches"),
        usize::MAX,
        Fault::Status(503, "SlowDown"),
    );
    site.send_to_all(1, 10);
    feed.wait_for("SlowDown", 1);
    s3.heal();
    feed.wait_for("up to date again", 1);

    site.cluster.kill_all();
    feed.wait_for("does not answer", 1);
    site.start();
    site.send_to_all(1, 10);
    wait_idle(&s3);
    let content = site.content(0);
    Site::restored_with(1, place(), |restore| s3.configure(restore)).assert_holds(&content);

    // It is in the middle of a run.
    s3.fail(
        ("PUT", ".batches"),
        usize::MAX,
        Fault::Status(503, "SlowDown"),
    );
    site.send_to_all(1, 10);
    site.cluster.wait("a lease", |_| {
        s3.keys(".claim").pop().ok_or_else(String::new)
    });
    assert_eq!(feed.terminate().signal(), Some(Signal::TERM.as_raw()));
    assert_says(&feed.told(), "without a final generation");
    assert_eq!(s3.keys("/leases/"), [""; 0]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn it_stops_at_what_does_not_pass() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    let denied = feed(s3.serves(site.backup(place())), &[]);
    s3.fail(("PUT", ".batches"), 9, Fault::Status(403, "AccessDenied"));
    site.send_to_all(1, 10);
    assert_says(&denied.ends_with(1), "AccessDenied");

    // The flag was for the backup that it found, and not for its own.
    let backup = site.path("backup");
    let replacing = feed(site.backup(&backup), &["--replace", "--timeout", "5s"]);
    let content = site.content(0);
    site.cluster.kill_all();
    let told = ends_with(1, site.backup(&backup).args(["--every", "1s"]));
    assert_says(&told, "does not answer");
    site.cluster.wipe(0);
    site.start();
    assert_says(&replacing.ends_with(1), "another cluster");
    Site::restored(1, &backup).assert_holds(&content);
    ends_with(2, site.backup(&backup).args(["--every", "0s"]));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn other_commands_take_their_turn_and_nightly_generations_stay() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    let names = || listed(&mut program("backup", &backup));
    succeeds(site.backup(&backup).args(["--keep", "4"]));
    let mut feed = feed(site.backup(&backup), &[]);
    let mut nightly = vec![names().remove(1)];
    for night in 0..2 {
        let mut others = [site.backup(&backup), program("verify", &backup)]
            .map(|mut command| Background::start(&mut command));
        while others.iter_mut().any(|other| other.exit().is_none()) {
            site.send_to_all(1, 10);
        }
        let [told, _] = others.map(|other| other.ends_with(0));
        let (_, rest) = told.split_once("It is generation ").expect("a name");
        nightly.insert(0, rest.split(';').next().unwrap().to_owned());
        for _ in 0..4 {
            let generations = feed.told().matches("Generation ").count();
            site.send((TOPICS[0], night), 1, 10);
            feed.wait_for("Generation ", generations + 1);
        }
    }
    feed.terminate();
    assert_eq!(names()[1..], nightly);
    let told = succeeds(&mut program("verify", &backup));
    assert_eq!(told.matches("is intact").count(), 4, "{told}");
}
