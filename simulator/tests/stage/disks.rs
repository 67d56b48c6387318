//! Disks that hang or are slow.

use biplane_simulator::Options;
use biplane_simulator::disk::{CrashMode, DiskOptions};
use biplane_simulator::machine::Answer;
use biplane_simulator::planes::Mishap;

use super::agreement::{TIMEOUT, one_leader_but, write_and_lead_from_node_0};
use crate::stage::{Stage, partition, perform, perform_with};

/// Sends at node 0 until an answer is missing for a quarter of a heartbeat timeout; the
/// milliseconds to the last answer, and the request that waits.
fn send_until_held(stage: &mut Stage, limit: u64) -> (u64, u64) {
    let mut elapsed = 0;
    while elapsed <= limit {
        let (id, call) = stage.send_to(0);
        stage.uncertain.push(id);
        let token = stage.play.call(0, call);
        let answered = (1..=TIMEOUT / 4).find(|_| {
            stage.play.run(1);
            stage.play.answer(token).is_some()
        });
        let Some(waited) = answered else {
            return (elapsed, token);
        };
        let is_confirmed = is_confirmed(stage, token);
        stage.expect(is_confirmed, "a confirmation");
        stage.play.run(10);
        elapsed += waited + 10;
    }
    panic!("sends are still acknowledged after {limit} ms");
}

fn is_confirmed(stage: &Stage, token: u64) -> bool {
    matches!(
        stage.play.answer(token),
        Some(Answer::Replied { code: 0, .. })
    )
}

/// Node 0 leads and has a session, and then these disks suffer.
fn strike(stage: &mut Stage, nodes: &[u8], mishap: Mishap, milliseconds: u64) {
    write_and_lead_from_node_0(stage);
    stage.write(1);
    stage.play.run(6_000);
    for node in nodes {
        stage.play.suffer(*node, mishap, milliseconds);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn when_all_disks_hang_sends_wait_at_the_bound_and_no_view_changes() {
    for (mishap, bound) in [(Mishap::FrozenDisk, 250), (Mishap::HungDisk, 5_250)] {
        perform(3, &[], |stage| {
            stage.create_topic("replicated");
            strike(stage, &[0, 1, 2], mishap, bound + 6 * TIMEOUT);
            let view = stage.play.view(partition());
            let (elapsed, held) = send_until_held(stage, bound);
            stage.expect(elapsed >= bound / 3, "sends from memory at first");
            stage.play.run(3 * TIMEOUT);
            let is_ready = stage.play.machine(0).is_some_and(|node| node.is_ready());
            stage.expect(
                !is_ready && stage.play.answer(held).is_none(),
                "node 0 waits, unready",
            );
            stage.play.run(bound + 6 * TIMEOUT);
            let is_still = stage.play.view(partition()) == view;
            stage.expect(
                is_still && is_confirmed(stage, held),
                "a late answer of the same view",
            );
            stage.write(3);
            stage.expect_acknowledged();
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_crash_of_all_nodes_on_hung_disks_takes_no_more_than_the_bound() {
    let cases = [
        (Mishap::FrozenDisk, 250, CrashMode::KeepAll),
        (Mishap::HungDisk, 5_250, CrashMode::LoseAll),
    ];
    for (mishap, bound, mode) in cases {
        for nodes in [&[0, 1, 2][..], &[0]] {
            perform(nodes.len() as u8, &[], |stage| {
                stage.create_topic("replicated");
                strike(stage, nodes, mishap, 10 * bound);
                send_until_held(stage, bound);
                nodes.iter().for_each(|node| stage.play.crash(*node, mode));
                nodes.iter().for_each(|node| stage.play.start(*node));
                stage.write(1);
                stage.expect_acknowledged();
            });
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_primary_whose_file_system_freezes_is_replaced() {
    perform(3, &[], |stage| {
        stage.create_topic("replicated");
        strike(stage, &[0], Mishap::FrozenDisk, 20 * TIMEOUT);
        let (_, held) = send_until_held(stage, 250);
        stage.play.run(2 * TIMEOUT);
        let has_moved = stage.leader(partition()).is_some_and(|node| node != 0);
        let is_told = stage.play.answer(held).is_some() && !is_confirmed(stage, held);
        stage.expect(
            has_moved && is_told,
            "another primary, and an answer that sends there",
        );
        one_leader_but(stage, &[0]);
        stage.write(3);
        stage.play.run(20 * TIMEOUT);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn persisted_sends_go_on_while_a_primary_whose_file_system_freezes_is_replaced() {
    perform(3, &[], |stage| {
        stage.create_topic("persisted");
        strike(stage, &[0], Mishap::FrozenDisk, 20 * TIMEOUT);
        for _ in 0..4 * TIMEOUT / 50 {
            stage.write(1);
            stage.play.run(50);
        }
        let has_moved = stage.leader(partition()).is_some_and(|node| node != 0);
        stage.expect(has_moved, "another primary");
        stage.play.run(20 * TIMEOUT);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn one_frozen_backup_holds_up_no_send() {
    let cases = ["replicated", "persisted"].map(|durability| [(durability, 1), (durability, 2)]);
    for (durability, backup) in cases.into_iter().flatten() {
        // A synced send needs both other disks, so it would wait for their own rare delays.
        let steady = |options: &mut Options| options.disk = DiskOptions::calm();
        perform_with(&[1, 2, 3, 25], 3, &["synctime=5"], steady, |stage| {
            stage.create_topic(durability);
            strike(stage, &[backup], Mishap::FrozenDisk, 4 * TIMEOUT);
            for _ in 0..8 * TIMEOUT / 50 {
                let (id, call) = stage.send_to(0);
                stage.uncertain.push(id);
                let token = stage.play.call(0, call);
                stage.play.run(50);
                let is_confirmed = is_confirmed(stage, token);
                stage.expect(is_confirmed, "a confirmation within 50 ms");
            }
            stage.expect_acknowledged();
        });
    }
}
