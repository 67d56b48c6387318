//! A purge keeps the numbering of a partition that has, or has had, a consumer at a purge.

use biplane_simulator::disk::CrashMode;
use biplane_simulator::machine::PollFrom;

use super::tail::restart_all;
use super::{Stage, WAIT_TIMEOUT, partition, perform_seeds};

const DURABILITIES: [&str; 2] = ["replicated", "persisted"];

/// Writes five messages, once all nodes have the feature level.
fn begin(stage: &mut Stage, durability: &str) {
    stage.create_topic(durability);
    stage.write(5);
    let nodes = 0..stage.replicas;
    let has_level = stage.play.run_while_not(WAIT_TIMEOUT, |play| {
        let mut machines = nodes.clone().map(|node| play.machine(node));
        machines.all(|it| it.is_some_and(|it| it.may_keep_numbering(partition())))
    });
    stage.expect(has_level, "the feature level rises");
}

/// Purges and writes two messages. Returns the offset of the first.
fn purge_and_write(stage: &mut Stage) -> u64 {
    stage.purge();
    stage.write(2);
    stage.acknowledged[0].0
}

fn keeps_the_numbering(replicas: u8, durability: &str) {
    perform_seeds(&[1], replicas, &[], |stage| {
        begin(stage, durability);
        let first = purge_and_write(stage);
        stage.expect(first == 0, "offsets restart without a consumer");
        stage.store(0);
        let first = purge_and_write(stage);
        stage.expect(first == 2, "a consumer keeps the numbering");
        stage.purge();
        stage.settle();
        (0..replicas).for_each(|node| stage.stop(node));
        (0..replicas).for_each(|node| stage.play.start(node));
        stage.settle();
        let first = purge_and_write(stage);
        stage.expect(first == 4, "later purges keep it without a consumer");
        stage.expect_acknowledged();
        let next = stage.poll(stage.play.primary(partition()), PollFrom::Next, 10);
        let reads_all = next.as_ref() == Some(&stage.acknowledged);
        stage.expect(reads_all, "the consumer reads all new messages");
    });
}

#[test]
fn a_single_node_keeps_the_numbering_from_the_first_purge_with_a_consumer() {
    DURABILITIES
        .into_iter()
        .for_each(|it| keeps_the_numbering(1, it));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_cluster_keeps_the_numbering_from_the_first_purge_with_a_consumer() {
    DURABILITIES
        .into_iter()
        .for_each(|it| keeps_the_numbering(3, it));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn replicas_that_missed_a_purge_on_full_disks_keep_the_numbering_at_the_next() {
    for durability in DURABILITIES {
        perform_seeds(&[1], 3, &[], |stage| {
            begin(stage, durability);
            stage.store(4);
            stage.settle();
            let absent = stage.play.backup(partition());
            stage.stop(absent);
            let others = (0..3).filter(|node| *node != absent);
            others
                .clone()
                .for_each(|node| stage.play.fill_disk(node, true));
            stage.purge();
            others
                .clone()
                .for_each(|node| stage.play.fill_disk(node, false));
            stage.write(1);
            // After a restart, the others cannot repair a log that was in memory.
            others.clone().for_each(|node| stage.stop(node));
            (0..3).for_each(|node| stage.play.start(node));
            stage.expect_acknowledged();
            // Each of the nodes is the primary for one purge.
            for round in 0..3 {
                let primary = stage.play.primary(partition());
                stage.stop(primary);
                let first = purge_and_write(stage);
                stage.expect(first == 6 + 2 * round, "the numbering is kept");
                stage.play.start(primary);
                stage.expect_acknowledged();
            }
            stage.purge();
            restart_all(stage, CrashMode::KeepAll);
            stage.write(1);
            stage.expect(stage.acknowledged[0].0 >= 12, "a crash keeps it too");
            stage.expect_acknowledged();
        });
    }
}
