//! The operator starts nodes on empty and on foreign folders.

use biplane_simulator::options::MachineKind;
use biplane_simulator::play::Play;
use biplane_simulator::{Verdict, report};

fn assert_survives(mixup: &str, counter: &str) {
    for replicas in [3, 5] {
        // With some seeds, the other cluster has deferred all its flushes.
        let has_counted = (1..=8).any(|seed| {
            let mut play = Play::with(seed, replicas, MachineKind::Planes, |options| {
                options.overrides.push(format!("mixup={mixup}"));
            });
            play.run(1_500);
            let outcome = play.finish();
            let line = report::verdict_line(&outcome);
            assert_eq!(outcome.verdict, Verdict::Passed, "{line}");
            outcome.counters.get(counter) > 0
        });
        assert!(has_counted, "no {counter} with {replicas} nodes");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn all_nodes_start_empty_and_get_their_folders_back() {
    assert_survives("empty", "frames between histories");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn all_nodes_start_on_foreign_folders_and_get_their_own_back() {
    assert_survives("foreign", "frames between histories");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_new_disk_has_the_partitions_of_another_cluster() {
    assert_survives("partitions", "foreign batches planted");
}
