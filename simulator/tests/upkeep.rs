//! The maintenance of partitions under the faults of every profile: retention by age, by size and
//! by request, purges, stores and deletions of consumer offsets, and polls by time. Segments are
//! small, so that they fill.

use biplane_simulator::coverage::Counters;
use biplane_simulator::options::MachineKind;
use biplane_simulator::{Options, Profile};

use crate::sweep::Sweep;

/// Runs of each profile without and with purges. `BIPLANE_UPKEEP_SEEDS` names another number.
const SEEDS: u64 = 3;

/// What must have happened in the runs of a profile.
const NEEDED: [&str; 6] = [
    "segments removed",
    "committed: deletions of segments",
    "committed: stored positions",
    "committed: deleted positions",
    "polls by time with messages",
    "committed: purges",
];

fn seeds() -> u64 {
    std::env::var("BIPLANE_UPKEEP_SEEDS").map_or(SEEDS, |text| {
        text.parse().expect("BIPLANE_UPKEEP_SEEDS is a number")
    })
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn upkeep_goes_on() {
    table(&[Profile::Upkeep]);
}

#[test]
#[ignore = "a sweep: scripts/test-long sweeps"]
fn upkeep_goes_on_under_every_profile() {
    table(&Profile::NAMED.map(|(profile, _)| profile));
}

/// Runs both extensions together, since retention and jumps move the end that a write expects.
fn with_full_disks(seeds: std::ops::RangeInclusive<u64>) {
    let mut sweep = Sweep::default();
    let mut counters = Counters::default();
    for seed in seeds {
        let (profile, replicas) = [
            (Profile::Upkeep, "replicas=3"),
            (Profile::Crash, "replicas=3"),
            (Profile::Disk, "replicas=1"),
            (Profile::Correlated, "replicas=3"),
        ][seed as usize % 4];
        let load = "tiny=true upkeep=true groups=true strict=true conditional=true v12=2";
        let mut settings = Vec::from_iter(load.split(' '));
        settings.extend(["hold=false", "full=3000", replicas]);
        counters.merge(&sweep.run(seed, profile, &settings).counters);
    }
    for what in [
        "unread segments removed",
        "disk requests refused for want of room",
        "0.12: conditional sends stored",
        "0.12: conditional sends repeated",
        "0.12: conditional stores",
        "0.12: other ends than expected",
    ] {
        println!("{:>8} {what}", counters.get(what));
        if counters.get(what) == 0 {
            sweep.fail(format!("no {what}"));
        }
    }
    sweep.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn strict_retention_and_conditional_writes_hold_with_full_disks() {
    with_full_disks(1..=3);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn they_also_hold_under_the_faults_of_upkeep() {
    with_full_disks(4..=4);
}

#[test]
#[ignore = "a sweep: scripts/test-long sweeps"]
fn strict_retention_and_conditional_writes_hold_in_many_more_runs() {
    with_full_disks(5..=5 + 20 * seeds());
}

fn table(profiles: &[Profile]) {
    let mut sweep = Sweep::default();
    println!("profile     purges  runs  gone  requested  stored deleted  by time purges");
    for &profile in profiles {
        let name = profile.name();
        let mut all = Counters::default();
        for purge in [false, true] {
            let purges = format!("purge={purge}");
            let mut settings = vec!["tiny=true", "upkeep=true", &purges];
            // Bare groups keep nothing in order.
            if Options::drawn(1, profile).machine == MachineKind::Bare {
                settings.push("bare=false");
            }
            let mut counters = Counters::default();
            for seed in 1..=seeds() {
                counters.merge(&sweep.run(seed, profile, &settings).counters);
            }
            let [gone, requested, stored, deleted, by_time, purges] =
                NEEDED.map(|what| counters.get(what));
            println!(
                "{name:<11} {purge:>6} {:>5} {gone:>5} {requested:>10} {stored:>7} \
                 {deleted:>7} {by_time:>8} {purges:>6}",
                seeds()
            );
            all.merge(&counters);
        }
        let missing = NEEDED.into_iter().filter(|what| all.get(what) == 0);
        missing.for_each(|what| sweep.fail(format!("{name}: no {what}")));
    }
    sweep.finish();
}
