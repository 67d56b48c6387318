//! What becomes of a run afterwards: its recorded plan, a smaller run with the same failure, and
//! the bundle of both.

use std::time::Duration;

use biplane_simulator::bundle::files;
use biplane_simulator::history::History;
use biplane_simulator::plan::{Fit, Plan};
use biplane_simulator::shrink::{Budget, shrink, shrink_draws, weight};
use biplane_simulator::{Outcome, Profile, Verdict, record, run};

use crate::sample::sample;

/// The oracle that objected, or else the kind of the failure.
fn failure(verdict: &Verdict) -> Option<&'static str> {
    match verdict {
        Verdict::Passed | Verdict::Vacuous(_) => None,
        Verdict::Safety(violation) => Some(violation.oracle),
        _ => Some(verdict.word()),
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_failure_is_kept_while_the_run_gets_smaller() {
    let settings = [
        "mutation=superblock-is-not-written".to_owned(),
        "replicas=3".to_owned(),
    ];
    let failing = (1..20).find_map(|seed| {
        let outcome = run(seed, Profile::Lite, &settings, false).expect("valid");
        failure(&outcome.verdict).map(|_| outcome)
    });
    let failing = failing.expect("the mutation is found");
    let (clients, strikes) = (failing.options.clients, failing.struck.len());
    let oracle = failure(&failing.verdict);
    let smaller = shrink(failing, 60, &mut |_| {}).expect("it fails");
    assert_eq!(failure(&smaller.verdict), oracle);
    assert!(smaller.options.clients <= clients && smaller.struck.len() <= strikes);
    assert!(
        smaller.options.overrides.len() > 2,
        "{:?}",
        smaller.options.overrides
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_that_passes_cannot_be_shrunk() {
    let outcome = run(1, Profile::Calm, &[], false).expect("no settings");
    assert!(shrink(outcome, 5, &mut |_| {}).is_none());
}

fn failing() -> Outcome {
    let settings = ["mutation=superblock-is-not-written", "replicas=3"];
    let settings = settings.map(str::to_owned);
    let found = (1..20).find_map(|seed| {
        let outcome = record(seed, Profile::Lite, &settings, false).expect("valid");
        failure(&outcome.verdict).map(|_| outcome)
    });
    found.expect("the mutation is found")
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn draws_get_fewer_and_the_failure_stays_and_replays_exactly() {
    let failing = failing();
    let before = weight(failing.recording.as_ref().expect("recorded"));
    let budget = Budget {
        runs: 60,
        time: Duration::from_secs(3_600),
    };
    let mut last = before;
    let smaller = shrink_draws(&failing, budget, &mut |better| {
        let now = weight(better.recording.as_ref().expect("recorded"));
        last = now;
    });
    let smaller = smaller.expect("it runs").expect("it fails");
    let after = weight(smaller.recording.as_ref().expect("recorded"));
    assert_eq!(failure(&smaller.verdict), failure(&failing.verdict));
    assert!(after.0 * 4 < before.0 * 3, "{before:?} {after:?}");
    assert_eq!(last, after, "the best is kept");
    let plan = Plan::parse(&Plan::of(&smaller).write()).expect("a plan");
    let (outcome, fit) = plan.replay(false).expect("it runs");
    assert_eq!(fit, Fit::Same);
    assert_eq!(outcome.trace, smaller.trace);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_search_without_time_keeps_what_it_was_given() {
    let failing = failing();
    let budget = Budget {
        runs: 60,
        time: Duration::ZERO,
    };
    let kept = shrink_draws(&failing, budget, &mut |_| panic!("nothing was run"));
    let kept = kept.expect("it runs").expect("it fails");
    assert_eq!(kept.recording, failing.recording);
    let passed = run(1, Profile::Calm, &[], false).expect("valid");
    assert!(matches!(
        shrink_draws(&passed, budget, &mut |_| ()),
        Ok(None)
    ));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_bundle_holds_both_plans_the_timeline_and_the_command() {
    let settings = ["mutation=poll-drops-a-message".to_owned()];
    let outcome = run(1, Profile::Calm, &settings, false).expect("valid");
    assert_eq!(outcome.verdict.exit_code(), 1);
    let files = files(&outcome, 10);
    let text = |name: &str| {
        let found = files.iter().find(|(known, _)| *known == name);
        found.map(|(_, text)| text.as_str()).expect("the file")
    };
    assert!(text("verdict.txt").contains("--seed 1 --profile calm"));
    assert!(text("timeline.txt").contains("VIOLATION"));
    let plan = Plan::parse(text("plan.txt")).expect("a plan");
    let smaller = Plan::parse(text("shrunk.txt")).expect("a plan");
    assert_eq!(plan.expected.oracle, smaller.expected.oracle);
    let recorded = Plan::parse(text("recorded.txt")).expect("a plan");
    let (_, fit) = recorded.replay(false).expect("it runs");
    assert_eq!(fit, Fit::Same);
    assert!(smaller.settings.len() >= plan.settings.len());
    let history = History::parse(text("history.jsonl"));
    assert!(history.is_ok());
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn recorded_plan_needs_no_generator() {
    let runs = [
        (3, Profile::Lite, 1),
        (4, Profile::All, 1),
        (4, Profile::All, 0),
        (5, Profile::Transfer, 1),
    ];
    for (seed, profile, shards) in sample(3, runs) {
        let settings = ["requests=60".to_owned(), format!("shards={shards}")];
        let drawn = run(seed, profile, &settings, false).expect("valid");
        let plan = Plan::recorded(&drawn).expect("the same run");
        assert_eq!(
            plan.expected.trace,
            Some(drawn.trace),
            "keeping changes nothing"
        );
        let text = plan.write();
        let plan = Plan::parse(&text).expect("a plan");
        let replayed = plan.replay(false);
        let (outcome, fit) = replayed.expect("it runs");
        assert_eq!(fit, Fit::Same, "{}", profile.name());
        assert_eq!(outcome.trace, drawn.trace);
        assert_eq!(outcome.counters, drawn.counters);
    }
}
