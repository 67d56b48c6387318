//! Transfers and repairs happen under the faults of every profile: long absences and lost disks are
//! added to what a profile draws, with logs so short that an absent node falls behind them. In the
//! first table the load is messages, in the second the topology comes and goes, until a node falls
//! behind the metadata log too.

use biplane_simulator::coverage::Counters;
use biplane_simulator::options::MachineKind;
use biplane_simulator::{Options, Profile};

use crate::sweep::Sweep;

/// Runs of each profile in the two tables. `BIPLANE_TRANSFER_SEEDS` names another number.
const MESSAGE_SEEDS: u64 = 2;
const METADATA_SEEDS: u64 = 4;
/// Runs of a profile in which nothing of a kind has happened yet.
const SEEDS_MAX: u64 = 6;

fn seeds_or(usual: u64) -> u64 {
    std::env::var("BIPLANE_TRANSFER_SEEDS").map_or(usual, |text| {
        text.parse().expect("BIPLANE_TRANSFER_SEEDS is a number")
    })
}

/// Runs these profiles with these settings. All must pass, and under each profile each of the
/// counted things must have happened.
fn table(profiles: &[Profile], seeds: u64, settings: &[&str], counted: [&str; 3]) {
    let mut sweep = Sweep::default();
    println!("{}", settings.join(" "));
    println!("profile      runs  {}", counted.join("  "));
    for &profile in profiles {
        let name = profile.name();
        // Bare groups transfer nothing.
        if Options::drawn(1, profile).machine == MachineKind::Bare {
            continue;
        }
        let mut counters = Counters::default();
        let mut runs = 0;
        // Where partitions are short-lived, repair is enough in many runs.
        while runs < seeds || runs < SEEDS_MAX && counted.iter().any(|it| counters.get(it) == 0) {
            runs += 1;
            counters.merge(&sweep.run(runs, profile, settings).counters);
        }
        let counts = counted.map(|name| counters.get(name));
        let columns = counted.iter().zip(counts);
        let columns: Vec<String> = columns
            .map(|(name, count)| format!("{count:>width$}", width = name.len()))
            .collect();
        println!("{name:<11} {runs:>5}  {}", columns.join("  "));
        if counts.contains(&0) {
            sweep.fail(format!("{name}: nothing of a kind happened"));
        }
    }
    sweep.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn transfers_are_finished_and_followed_by_repair() {
    transfer_messages(&[Profile::Transfer]);
}

#[test]
#[ignore = "a sweep: scripts/test-long sweeps"]
fn transfers_are_finished_and_followed_by_repair_under_every_profile() {
    transfer_messages(&Profile::NAMED.map(|(profile, _)| profile));
}

fn transfer_messages(profiles: &[Profile]) {
    table(
        profiles,
        seeds_or(MESSAGE_SEEDS),
        &[
            "replicas=3",
            "tiny=true",
            "wipe=4000",
            "absence=6000",
            "crash=10000",
            "requests=600",
        ],
        [
            "transfers begun",
            "transfers installed: partition",
            "sent: RepairPrepare",
        ],
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn metadata_is_transferred() {
    transfer_metadata(&[Profile::Calm]);
}

#[test]
#[ignore = "a sweep: scripts/test-long sweeps"]
fn metadata_is_transferred_under_every_profile() {
    transfer_metadata(&Profile::NAMED.map(|(profile, _)| profile));
}

fn transfer_metadata(profiles: &[Profile]) {
    table(
        profiles,
        seeds_or(METADATA_SEEDS),
        &[
            "replicas=3",
            "tiny=true",
            "churn=true",
            "groups=true",
            "users=true",
            "clients=8",
            "think=5",
            "wipe=4000",
            "absence=3000",
            "requests=2500",
            // What may go bad is dealt out by places in the log, and logs that were shortened at
            // different ops have other records there.
            "rot=0",
            // A node whose metadata log lost what it confirmed takes partitions for older ones.
            "lostwrite=0",
        ],
        [
            "transfers installed: metadata",
            "transfers begun",
            "sent: RepairPrepare",
        ],
    );
}
