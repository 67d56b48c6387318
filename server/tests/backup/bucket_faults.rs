//! A store that fails, a run that is killed, and runs that meet: every generation stays whole.

use std::process::{Command, Stdio};
use std::thread::{self, JoinHandle};

use super::bucket::place;
use super::compressed::FORMS;
use super::mock_s3::{Fault, MockS3};
use super::site::{Site, TOPICS, assert_says, ends_with, listed, program, succeeds};
use crate::support::deployment::LIMIT;
use crate::support::{Random, seed, wait_until};

/// Seconds after which the lease of a silent run has expired.
const LONG: i64 = 31;

/// A backup of two generations, and a cluster whose next run both adds and removes files.
fn two_generations() -> (Site, MockS3) {
    two_generations_with(&[])
}

fn two_generations_with(flags: &[&str]) -> (Site, MockS3) {
    let (mut site, s3) = (Site::with_topics(1), MockS3::start());
    site.send((TOPICS[1], 0), 2, 10);
    for run in 0..3 {
        site.purge(TOPICS[0]);
        site.send((TOPICS[0], 0), 1 + run, 10);
        if run < 2 {
            succeeds(
                s3.serves(site.backup(place()))
                    .args(["--keep", "2"])
                    .args(flags),
            );
        }
    }
    (site, s3)
}

/// The names of the generations, after all of them have verified.
#[track_caller]
fn whole(s3: &MockS3) -> Vec<String> {
    let told = succeeds(&mut s3.serves(program("verify", place())));
    let names = listed(&mut s3.serves(program("backup", place())));
    assert_eq!(told.matches("is intact").count(), names.len(), "{told}");
    names
}

/// Starts a command that must end with `code`, and holds its first request of a kind.
fn held_at(
    s3: &MockS3,
    (method, ending): (&'static str, &'static str),
    code: i32,
    command: Command,
) -> JoinHandle<String> {
    let mut command = s3.serves(command);
    s3.inject(move |request| {
        if request.is(method, ending) {
            Fault::Hold
        } else {
            Fault::None
        }
    });
    let run = thread::spawn(move || ends_with(code, &mut command));
    s3.wait_held(1);
    run
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_that_is_killed_after_any_change_leaves_every_generation_whole() {
    FORMS.into_iter().for_each(kill_after_each_change);
}

fn kill_after_each_change(flags: &[&str]) {
    let (site, start) = two_generations_with(flags);
    let before = whole(&start);
    for changes in 0.. {
        let s3 = start.copy();
        let mut left: u32 = changes;
        s3.inject(move |request| match (request.method.as_str(), left) {
            ("GET", _) => Fault::None,
            (_, 0) => Fault::Hold,
            _ => {
                left -= 1;
                Fault::None
            }
        });
        let mut backup = s3.serves(site.backup(place()));
        let mut run = backup
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let has_ended = wait_until("a held request", LIMIT, || match run.try_wait().unwrap() {
            None if s3.held() == 0 => Err(String::new()),
            exit => Ok(exit.is_some()),
        });
        let _ = run.kill();
        let exit = run.wait().unwrap();
        s3.release();

        let after = whole(&s3);
        assert!(after == before || after[1] == before[0], "{after:?}");
        s3.state().clock += LONG;
        succeeds(&mut s3.serves(site.backup(place())));
        assert_eq!(whole(&s3)[1], after[0]);
        assert_eq!(s3.keys("/leases/"), [""; 0]);
        assert_eq!(s3.keys(".snapshot").len(), 2);
        if has_ended {
            assert!(exit.success() && changes >= 9, "{changes} changes");
            break;
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn busy_answers_and_cut_connections_are_outlasted() {
    let mut random = Random::new(seed("busy_answers_and_cut_connections_are_outlasted"));
    let (mut site, s3) = two_generations();
    site.send_to_all(2, 50_000);
    let mut has_failed = false;
    let mut is_first_commit = true;
    s3.inject(move |request| {
        if request.is("PUT", "backup.manifest") && std::mem::take(&mut is_first_commit) {
            return Fault::CutAnswer;
        }
        has_failed = !has_failed && random.one_in(2);
        match random.between(0, 3) {
            _ if !has_failed => Fault::None,
            0 => Fault::Status(503, "SlowDown"),
            1 => Fault::CutBefore,
            _ => Fault::CutAnswer,
        }
    });
    succeeds(&mut s3.serves(site.backup(place())));
    assert_eq!(whole(&s3).len(), 2);
    let content = site.content(0);
    Site::restored_with(1, place(), |restore| s3.configure(restore)).assert_holds(&content);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_store_that_stays_down_ends_a_command_and_is_not_called_damaged() {
    let (site, s3) = two_generations();
    let before = whole(&s3);
    let fail = |method: &'static str, ending: &'static str, fault| {
        s3.inject(move |request| {
            if request.is(method, ending) {
                fault
            } else {
                Fault::None
            }
        });
    };
    let denied = Fault::Status(403, "AccessDenied");
    for (method, ending) in [
        ("PUT", ".batches"),
        ("GET", ".batches"),
        ("GET", ".snapshot"),
        ("PUT", ".snapshot"),
        ("PUT", "backup.manifest"),
    ] {
        fail(method, ending, denied);
        let told = ends_with(1, &mut s3.serves(site.backup(place())));
        assert_says(&told, "AccessDenied");
        s3.heal();
        assert_eq!(whole(&s3), before);
    }
    fail("GET", ".batches", Fault::Status(503, "SlowDown"));
    let target = Site::new(1);
    for command in [program("verify", place()), target.restore(0, place())] {
        let told = ends_with(1, s3.serves(command).args(["--timeout", "1s"]));
        assert_says(&told, "attempts have failed");
        assert!(!told.contains("damaged"), "{told}");
    }
    assert!(!target.cluster.data(0).join("metadata").exists());

    // No file goes while a manifest that names it stays.
    fail("DELETE", ".manifest", denied);
    let told = succeeds(&mut s3.serves(site.backup(place())));
    assert_says(&told, "files of an earlier run remain");
    assert_eq!(whole(&s3)[1..], before);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_second_run_yields_to_one_that_lives() {
    let (site, s3) = two_generations();
    let mut first = site.backup(place());
    first.args(["--timeout", "1h"]);
    let first = held_at(&s3, ("PUT", ".snapshot"), 0, first);
    s3.state().clock += 1;
    let mut second = s3.serves(site.backup(place()));
    let second = thread::spawn(move || ends_with(1, second.args(["--timeout", "3s"])));
    // The store's clock must move for a renewal to show, and too little for the lease to expire.
    let mut renewals = 0;
    wait_until("the end of the second run", LIMIT, || {
        let mut state = s3.state();
        let served = state.served.iter();
        let count = served.filter(|(_, key)| key.ends_with(".alive")).count();
        if count > renewals && state.clock < LONG - 1 {
            renewals = count;
            state.clock += 1;
        }
        second.is_finished().then_some(()).ok_or_else(String::new)
    });
    assert_says(&second.join().unwrap(), "is in use");
    s3.release();
    first.join().expect("the first run succeeds");
    assert_eq!(whole(&s3).len(), 2);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn runs_that_begin_together_take_turns() {
    let (site, s3) = two_generations();
    s3.state().lacks_conditions = true;
    let runs = [0; 3].map(|_| {
        let mut backup = s3.serves(site.backup(place()));
        thread::spawn(move || succeeds(backup.args(["--keep", "9"])))
    });
    runs.into_iter().for_each(|run| drop(run.join().unwrap()));
    assert_eq!(whole(&s3).len(), 5);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_that_was_taken_for_dead_commits_nothing() {
    for ending in [".snapshot", "backup.manifest"] {
        let (mut site, s3) = two_generations();
        let mut late = site.backup(place());
        late.args(["--timeout", "1h"]);
        let late = held_at(&s3, ("PUT", ending), 1, late);
        let renewal = s3.keys(".claim")[0].replace(".claim", ".alive");
        s3.inject(move |request| {
            if request.is("PUT", &renewal) {
                Fault::CutBefore
            } else {
                Fault::None
            }
        });
        s3.state().clock += LONG;
        // This removes a chunk that the late manifest names.
        site.purge(TOPICS[0]);
        succeeds(&mut s3.serves(site.backup(place())));
        let names = whole(&s3);
        s3.release();
        assert_says(&late.join().unwrap(), "has taken s3://bucket/prod over");
        assert_eq!(whole(&s3), names);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_generation_that_goes_while_it_is_read_is_not_called_damaged() {
    let (site, s3) = two_generations();
    let mut verify = program("verify", place());
    verify.args(["--generation", &whole(&s3)[0]]);
    let verify = held_at(&s3, ("GET", ".batches"), 1, verify);
    s3.wait_held(2);
    s3.heal();
    succeeds(s3.serves(site.backup(place())).args(["--keep", "1"]));
    s3.release();
    assert_says(&verify.join().unwrap(), "has removed generation");
}
