//! First boots that faults interrupt while clients try to log in.

use biplane_simulator::disk::CrashMode;
use biplane_simulator::options::MachineKind;
use biplane_simulator::play::Play;
use biplane_simulator::{Verdict, report};
use biplane_vsr::Replica;
use biplane_wire::GroupId;

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_cluster_forms_although_its_first_primary_crashed_before_any_backup_joined() {
    for (seed, replicas) in [(1, 3), (2, 3), (3, 3), (4, 5)] {
        let mut play = Play::new(seed, replicas, MachineKind::Planes);
        for from in 1..replicas {
            (1..replicas)
                .filter(|to| *to != from)
                .for_each(|to| play.cut(from, to));
        }
        let is_member = |play: &Play, node| {
            play.replica(node, GroupId::METADATA)
                .is_some_and(Replica::is_member)
        };
        assert!(play.run_while_not(5_000, |play| is_member(play, 0)));
        play.run(300);
        assert!(
            (1..replicas).all(|node| !is_member(&play, node)),
            "seed {seed}"
        );
        (0..replicas).for_each(|node| play.crash(node, CrashMode::Torn));
        play.heal_network();
        (0..replicas).for_each(|node| play.start(node));
        let has_formed = play.run_while_not(10_000, |play| play.committed() > 0);
        assert!(has_formed, "{}", play.describe());
        play.run(500);
        let outcome = play.finish();
        assert_eq!(
            outcome.verdict,
            Verdict::Passed,
            "{}",
            report::verdict_line(&outcome)
        );
    }
}
