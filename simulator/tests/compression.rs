//! Runs in which nodes compress their segments: they roll early, pull and repair in turns, and have
//! disks with the faults of compressed files.

use biplane_simulator::Profile;
use biplane_simulator::coverage::Counters;

use crate::sample::{extent, sample};
use crate::sweep::Sweep;

/// Few partitions with many segments, which are often wiped and damaged.
const LOAD: &str = "compress=true replicas=3 tiny=true upkeep=true hold=false partitions=2 \
                    wipe=3000 rot=30 requests=1200 think=10 clients=4 safety=12";

fn run(seeds: impl Iterator<Item = u64>, cases: &[(Profile, &[&str])]) {
    let mut sweep = Sweep::default();
    let mut counters = Counters::default();
    for seed in seeds {
        let (profile, faults) = cases[seed as usize % cases.len()];
        let settings = Vec::from_iter(LOAD.split(' ').chain(faults.iter().copied()));
        counters.merge(&sweep.run(seed, profile, &settings).counters);
    }
    let marks = ["disk requests to compress", "damaged: frames of segments"];
    // A single run may damage no frame.
    for what in &marks[..extent(1, 2)] {
        println!("{:>8} {what}", counters.get(what));
        if counters.get(what) == 0 {
            sweep.fail(format!("no {what}"));
        }
    }
    sweep.finish();
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn nodes_that_compress_are_refilled_and_repaired() {
    run(sample(4, 1..=4), &[(Profile::Calm, &[])]);
}

#[test]
#[ignore = "a sweep: scripts/test-long sweeps"]
fn nodes_that_compress_are_refilled_and_repaired_with_many_seeds() {
    let cases: [(Profile, &[&str]); 3] = [
        (Profile::Crash, &["absence=3000"]),
        (Profile::Disk, &["full=2000"]),
        (Profile::Purge, &["crash=2000", "absence=3000"]),
    ];
    run(1..=30, &cases);
}
