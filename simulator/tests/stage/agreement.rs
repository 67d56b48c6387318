//! One node differs from the others in a setting, its clock or its disk.

use biplane_simulator::disk::CrashMode;
use biplane_simulator::planes::{Mishap, Slip};
use biplane_simulator::play::Play;
use biplane_wire::GroupId;

use crate::stage::{Stage, WAIT_TIMEOUT, partition, perform};

/// Milliseconds of a heartbeat timeout in plays.
pub(super) const TIMEOUT: u64 = 400;

/// Waits until one node, and none of `others`, leads both groups.
#[track_caller]
pub(super) fn one_leader_but(stage: &mut Stage, others: &[u8]) -> u8 {
    for _ in 0..WAIT_TIMEOUT / 10 {
        let leader = stage
            .leader(GroupId::METADATA)
            .filter(|it| !others.contains(it));
        if let Some(node) = leader.filter(|_| leader == stage.leader(partition())) {
            return node;
        }
        stage.play.run(10);
    }
    panic!("{}\nno node leads all groups", stage.play.describe());
}

/// A topic with messages, all led by node 0.
fn with_messages(stage: &mut Stage) {
    stage.create_topic("persisted");
    write_and_lead_from_node_0(stage);
}

pub(super) fn write_and_lead_from_node_0(stage: &mut Stage) {
    stage.write(3);
    stage.settle();
    let first = one_leader_but(stage, &[]);
    stage.play.suffer(first, Mishap::Lead(0), 0);
    one_leader_but(stage, &[1, 2, 3, 4]);
    stage.settle();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_empty_node_with_another_roster_or_key_stays_out_and_stops_nobody() {
    for slip in [Slip::Roster(3), Slip::Key] {
        perform(5, &[], |stage| {
            with_messages(stage);
            let is_wiped = stage.play.wipe(2);
            stage.expect(is_wiped, "four copies are left");
            stage.play.start_with(2, slip);
            stage.play.run(3_000);
            stage.write(3);
            let odd = stage.play.replica(2, GroupId::METADATA).expect("it runs");
            let is_out = odd.is_amnesic() && odd.op_head().0 == 0;
            stage.expect(is_out, "the node takes no op");
            stage.play.crash(2, CrashMode::KeepAll);
            stage.play.wipe(2);
            stage.play.start(2);
            stage.settle();
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn two_empty_nodes_with_a_short_roster_form_no_cluster_of_their_own() {
    perform(5, &[], |stage| {
        with_messages(stage);
        for node in [1, 2] {
            let is_wiped = stage.play.wipe(node);
            stage.expect(is_wiped, "three copies are left");
        }
        [1, 2]
            .into_iter()
            .for_each(|node| stage.play.start_with(node, Slip::Roster(3)));
        stage.play.run(5_000);
        stage.write(3);
        for node in [1, 2] {
            let odd = stage
                .play
                .replica(node, GroupId::METADATA)
                .expect("it runs");
            let is_out = odd.is_amnesic();
            stage.expect(is_out, "the node waits");
        }
        for node in [1, 2] {
            stage.play.crash(node, CrashMode::KeepAll);
            stage.play.wipe(node);
            stage.play.start(node);
        }
        stage.settle();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_primary_with_another_key_than_the_majority_hands_over_and_serves_no_message() {
    perform(3, &[], |stage| {
        with_messages(stage);
        stage.stop(2);
        stage.play.start_with(2, Slip::Key);
        stage.play.run(1_000);
        // Node 2 is next in line when node 1 freezes, and hands over once it has won.
        let first = one_leader_but(stage, &[2]);
        stage.play.suffer(first, Mishap::Lead(1), 0);
        one_leader_but(stage, &[0, 2]);
        let view = stage.play.view(GroupId::METADATA);
        stage.play.pause(1);
        stage.play.run(4 * TIMEOUT);
        let has_led = stage.play.view(GroupId::METADATA).0 >= view.0 + 2;
        let leader = one_leader_but(stage, &[1, 2]);
        stage.expect(has_led && leader == 0, "node 2 has led, and handed over");
        stage.play.resume(1);
        stage.write(3);
        let read = stage.read_all(2);
        stage.expect(read.is_none(), "node 2 refuses polls");
        stage.stop(2);
        stage.play.start(2);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_hung_disk_stops_metadata_writes_for_two_heartbeat_timeouts_at_most() {
    perform(3, &[], |stage| {
        with_messages(stage);
        stage.play.suffer(0, Mishap::HungDisk, 10 * TIMEOUT);
        stage.begin_login(0);
        stage.play.run(2 * TIMEOUT);
        let leader = stage.leader(GroupId::METADATA);
        stage.expect(leader.is_some_and(|it| it != 0), "another node leads");
        one_leader_but(stage, &[0]);
        stage.write(3);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_stopping_primary_passes_over_a_frozen_node() {
    perform(5, &[], |stage| {
        with_messages(stage);
        stage.play.pause(1);
        stage.stop(0);
        let leaders = [GroupId::METADATA, partition()].map(|it| stage.leader(it));
        stage.expect(
            leaders == [Some(2); 2],
            "node 2 leads when node 0 has ended",
        );
        stage.play.resume(1);
        stage.play.start(0);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn all_groups_follow_a_drain_and_an_order_to_lead_also_with_two_of_three() {
    perform(3, &[], |stage| {
        with_messages(stage);
        stage.play.suffer(0, Mishap::Drain, 1_000);
        let leader = one_leader_but(stage, &[0]);
        stage.expect(leader == 1, "the next in the ring leads");
        stage.stop(2);
        stage.play.run(1_500);
        let view = stage.play.view(GroupId::METADATA);
        stage.play.suffer(1, Mishap::Lead(0), 0);
        stage.play.run(5 * TIMEOUT);
        let has_obeyed = stage.play.view(GroupId::METADATA) > view;
        stage.expect(has_obeyed, "the order begins an election");
        // A successor whose disk hangs in that election loses its turn. `biplane lead` then fails,
        // and the operator repeats it. A node that no longer leads ignores the order.
        stage.play.suffer(1, Mishap::Lead(0), 0);
        one_leader_but(stage, &[1]);
        stage.write(3);
        stage.play.start(2);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn free_space_that_comes_and_goes_moves_the_groups_once() {
    perform(3, &[], |stage| {
        with_messages(stage);
        let groups = [GroupId::METADATA, partition()];
        let once = groups.map(|it| stage.play.view(it).0 + 2);
        for _ in 0..5 {
            stage.play.fill_disk(0, true);
            stage.begin_login(0);
            stage.play.run(200);
            stage.play.fill_disk(0, false);
            stage.play.run(1_500);
        }
        one_leader_but(stage, &[0]);
        let views = groups.map(|it| stage.play.view(it).0);
        stage.expect(
            views.iter().zip(once).all(|(view, once)| *view <= once),
            &format!("few views, not {views:?}"),
        );
        stage.expect_acknowledged();
    });
}

/// Fills or frees the disks of these nodes. A node notices a full disk at its next write.
fn fill(stage: &mut Stage, nodes: &[u8], is_full: bool) {
    for node in nodes {
        stage.play.fill_disk(*node, is_full);
    }
    stage.begin_login(stage.leader(GroupId::METADATA).unwrap_or(0));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_primary_with_a_full_disk_hands_over_to_peers_whose_disks_have_often_been_full() {
    perform(3, &[], |stage| {
        with_messages(stage);
        for _ in 0..8 {
            for is_full in [true, false] {
                fill(stage, &[0, 1, 2], is_full);
                stage.play.run(5 * TIMEOUT);
            }
        }
        let full = one_leader_but(stage, &[]);
        fill(stage, &[full], true);
        stage.play.run(5 * TIMEOUT);
        let leaders = [GroupId::METADATA, partition()].map(|it| stage.leader(it));
        let has_moved = leaders.iter().all(|it| it.is_some_and(|node| node != full));
        stage.expect(has_moved, "other primaries");
        stage.write(3);
        fill(stage, &[full], false);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn behind_a_front_a_partition_follows_the_metadata_primary_although_all_disks_have_filled() {
    perform(3, &["front=true"], |stage| {
        with_messages(stage);
        stage.play.suffer(0, Mishap::Lead(1), 0);
        let leads = |play: &Play| {
            let metadata = play.replica(1, GroupId::METADATA);
            metadata.is_some_and(|it| it.is_primary() && it.is_normal())
        };
        let has_moved = stage.play.run_while_not(WAIT_TIMEOUT, leads);
        let is_apart = has_moved && stage.leader(partition()) == Some(0);
        stage.expect(is_apart, "the partition has yet to follow");
        fill(stage, &[0, 1, 2], true);
        one_leader_but(stage, &[]);
        stage.store(1);
        fill(stage, &[0, 1, 2], false);
        stage.expect_acknowledged();
    });
}
