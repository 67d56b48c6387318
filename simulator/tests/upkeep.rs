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
