//! Sweeps of fixed seeds: three replicas under loss, reordering across reconnects,
//! partitions, crashes and restarts, first with bare groups, then with the planes.
//!
//! A failing seed prints the line that runs it again. No test here stands for one situation: the
//! run of a seed changes with the code.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use biplane_simulator::options::MachineKind;
use biplane_simulator::{Options, Outcome, Profile, Verdict, World, overrides, report};

use crate::sample::{extent, sample};
use crate::sweep::Sweep;

/// The options of a seed with three replicas.
fn three_replicas(seed: u64, profile: Profile) -> Options {
    let mut options = Options::drawn(seed, profile);
    options.replicas = 3;
    options
}

fn run(options: Options) -> Outcome {
    report::quiet_panics();
    World::new(options, false).run()
}

fn sweep(profile: Profile, seeds: RangeInclusive<u64>) {
    let mut sweep = Sweep::default();
    for seed in seeds {
        let outcome = sweep.run(seed, profile, &["replicas=3"]);
        if outcome.verdict == Verdict::Passed && outcome.options.machine == MachineKind::Planes {
            let emptied = outcome
                .counters
                .get("nodes that keep nothing of their clients");
            assert_eq!(emptied, 3, "seed {seed}");
        }
    }
    sweep.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn bare_groups_survive_loss_reordering_and_crashes() {
    sweep(Profile::Lite, 1..=10);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn planes_survive_a_bad_network() {
    sweep(Profile::Net, 1..=4);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn planes_survive_crashes_and_restarts() {
    sweep(Profile::Crash, 1..=4);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn planes_without_faults_pass_quickly() {
    sweep(Profile::Calm, 1..=2);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_oversized_send_leaves_nothing_behind() {
    let mut sweep = Sweep::default();
    let outcome = sweep.run(6, Profile::Calm, &[]);
    sweep.finish();
    assert!(outcome.counters.get("ClientInput::Oversized") > 0);
}

#[test]
#[ignore = "a sweep: scripts/test-long sweeps"]
fn a_single_node_survives_many_seeds() {
    let mut sweep = Sweep::default();
    for profile in [Profile::Crash, Profile::All] {
        for seed in 1..=60 {
            sweep.run(seed, profile, &["replicas=1", "recovery=true"]);
        }
    }
    sweep.finish();
}

#[test]
#[ignore = "a sweep: scripts/test-long sweeps"]
fn three_replicas_survive_many_more_seeds() {
    sweep(Profile::Lite, 11..=80);
    sweep(Profile::Net, 5..=40);
    sweep(Profile::Crash, 5..=60);
    sweep(Profile::Calm, 3..=20);
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn nodes_with_several_shards_survive_crashes_and_changes_of_their_number() {
    let mut sweep = Sweep::default();
    let mut jobs = 0;
    for profile in [Profile::Crash, Profile::All] {
        for seed in sample(3, 1..7) {
            let outcome = sweep.run(seed, profile, &["replicas=3", "shards=0"]);
            jobs += outcome.counters.get("jobs of shards");
        }
    }
    sweep.finish();
    assert!(jobs > extent(1_000, 10_000), "{jobs} jobs");
}

#[test]
#[ignore = "a sweep: scripts/test-long sweeps"]
fn seeds_that_draw_everything_pass_under_every_profile() {
    let mut sweep = Sweep::default();
    for (profile, _) in Profile::NAMED {
        for seed in 500_000_001..500_000_005 {
            sweep.run(seed, profile, &[]);
        }
    }
    sweep.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn two_runs_of_a_seed_are_the_same_run() {
    for (seed, profile) in [
        (1, Profile::Lite),
        (2, Profile::Crash),
        (3, Profile::All),
        (500_000_003, Profile::All),
    ] {
        let first = run(Options::drawn(seed, profile));
        let second = run(Options::drawn(seed, profile));
        assert_eq!(first.trace, second.trace, "seed {seed} {}", profile.name());
        assert_eq!(first.steps, second.steps);
        assert_eq!(first.counters, second.counters);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn keeping_a_log_changes_nothing() {
    let mut options = Options::drawn(5, Profile::Crash);
    overrides::apply(&mut options, "v12=1").expect("a setting");
    let without = World::new(options.clone(), false).run();
    let with = World::new(options, true).run();
    assert_eq!(without.trace, with.trace);
    assert!(without.log.is_empty() && !with.log.is_empty());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_oracle_compares_something_in_runs_of_the_planes() {
    let mut silent: Option<BTreeSet<&str>> = None;
    let crashes = (1..=6).map(|seed| (seed, Profile::Crash));
    let transfers = (1..=20).map(|seed| (seed, Profile::Transfer));
    // Few drawn runs have a request without its right.
    let mut of_users = three_replicas(1, Profile::Calm);
    for setting in ["users=true", "clients=6", "requests=1500"] {
        overrides::apply(&mut of_users, setting).expect("a setting");
    }
    let seeds = crashes.chain(transfers);
    let drawn = seeds.map(|(seed, profile)| three_replicas(seed, profile));
    for options in std::iter::once(of_users).chain(drawn) {
        assert_eq!(options.machine, MachineKind::Planes);
        let outcome = run(options);
        let zero = outcome.comparisons.iter().filter(|(_, count)| **count == 0);
        let zero: BTreeSet<&str> = zero.map(|(oracle, _)| *oracle).collect();
        let still = match silent {
            Some(before) => before.intersection(&zero).copied().collect(),
            None => zero,
        };
        if still.is_empty() {
            return;
        }
        silent = Some(still);
    }
    panic!("never compared anything: {silent:?}");
}
