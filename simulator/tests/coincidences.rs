//! Two ordinary events at once lose nothing that was acknowledged. Each script asserts what a
//! client sees, and the oracles watch as in any run.

use biplane_partition_plane::ConsumerKey;
use biplane_simulator::disk::CrashMode;
use biplane_simulator::machine::{Answer, PollFrom};
use biplane_simulator::play::Shape;
use biplane_simulator::time::MILLISECOND;

use crate::stage::{CONSUMER, Stage, partition, perform};

/// Milliseconds of a view change timeout in plays.
const VIEW_CHANGE: u64 = 500;

fn purge_during_an_election(durability: &str) {
    perform(3, &[], |stage| {
        stage.stop(1);
        stage.create_topic(durability);
        stage.write(30);
        stage.stop(0);
        stage.play.start(1);
        stage.purge();
        stage.play.start(0);
        stage.write(50);
        stage.expect_acknowledged();
        stage.stop(1);
        stage.play.start(1);
        stage.expect_acknowledged();
        stage.expect(stage.acknowledged[0].0 == 0, "offsets begin anew");
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn purge_during_an_election_takes_the_replicated_messages_before_it_and_no_others() {
    purge_during_an_election("replicated");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn purge_during_an_election_takes_the_persisted_messages_before_it_and_no_others() {
    purge_during_an_election("persisted");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_that_are_stopped_in_turn_lose_nothing_when_the_last_starts_late() {
    perform(3, &[], |stage| {
        stage.create_topic("replicated");
        stage.write(10);
        stage.stop(2);
        stage.write(10);
        // Node 1 stops before it hears that the last of them is committed.
        stage.play.cut(0, 1);
        stage.stop(1);
        stage.stop(0);
        stage.play.heal_network();
        stage.play.start(1);
        stage.play.start(2);
        stage.write(10);
        stage.play.start(0);
        stage.expect_acknowledged();
        stage.expect(
            stage.play.counted("losses reported") == 0,
            "no loss is reported",
        );
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn consumer_offset_that_a_stopped_node_missed_does_not_go_back() {
    perform(3, &[], |stage| {
        stage.create_topic("replicated");
        stage.write(100);
        stage.store(10);
        stage.settle();
        stage.stop(2);
        stage.store(90);
        stage.play.run(500);
        stage.stop(1);
        stage.stop(0);
        (0..3).for_each(|node| stage.play.start(node));
        stage.expect_acknowledged();
        for node in 0..3 {
            let stored = stage
                .play
                .machine(node)
                .map(|it| it.consumer_offsets(partition()));
            let is_kept = stored == Some(vec![(ConsumerKey::Consumer(CONSUMER), 90)]);
            stage.expect(
                is_kept,
                &format!("n{node} has offset 90, and not {stored:?}"),
            );
        }
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn one_crash_and_two_link_cuts_keep_what_two_nodes_have_written() {
    perform(3, &["tiny=true"], |stage| {
        stage.create_topic("replicated");
        stage.write(20);
        // More ops than the ring holds.
        (0..100).for_each(|store| stage.store(store % 20));
        stage.settle();
        stage.play.isolate(1);
        stage.write(4);
        stage.play.run(2_000);
        stage.play.crash(2, CrashMode::KeepAll);
        stage.play.heal_network();
        stage.play.isolate(0);
        stage.play.start(2);
        stage.play.run_while_not(20 * VIEW_CHANGE, |play| {
            (1..3).any(|node| {
                play.replica(node, partition())
                    .is_some_and(|it| it.is_primary())
            })
        });
        stage.play.heal_network();
        stage.play.run(4 * VIEW_CHANGE);
        let leader = stage
            .leader(partition())
            .and_then(|it| stage.play.replica(it, partition()));
        let is_writable = leader.is_some_and(|it| it.is_caught_up_primary());
        stage.expect(is_writable, "the partition has a primary");
        stage.write(1);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn idle_primary_that_is_wiped_becomes_ready_without_a_write() {
    for durability in ["persisted", "replicated"] {
        perform(3, &["tiny=true", "knobs=ranges"], |stage| {
            stage.create_topic(durability);
            stage.write(300);
            stage.settle();
            let primary = stage.play.primary(partition());
            assert!(stage.play.wipe(primary));
            stage.play.start(primary);
            stage.expect_acknowledged();
        });
    }
}

/// Node 2 has the newest copy. `meanwhile` runs once all are started.
fn start_from_copies(meanwhile: impl Fn(&mut Stage)) {
    for (durability, oldest) in [
        ("replicated", 0),
        ("replicated", 1),
        ("persisted", 0),
        ("persisted", 1),
    ] {
        perform(3, &[], |stage| {
            stage.create_topic(durability);
            for node in [oldest, 1 - oldest] {
                stage.write(10);
                stage.play.run(6_000);
                stage.play.copy_disk(node);
            }
            stage.write(10);
            stage.play.run(1_000);
            (0..3).for_each(|node| stage.play.restore_disk(node));
            (0..3).for_each(|node| stage.play.start(node));
            meanwhile(stage);
            stage.write(10);
            stage.expect_acknowledged();
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_that_start_together_from_copies_of_different_ages_go_on_from_the_newest() {
    start_from_copies(|_| {});
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn old_copies_wait_for_the_newest_although_its_answers_take_several_probe_intervals() {
    start_from_copies(|stage| {
        for delay in [300 * MILLISECOND, 0] {
            for peer in [0, 1] {
                stage.play.shape(2, peer, Shape::new(1 << 30, delay));
            }
            stage.play.run(5 * VIEW_CHANGE);
        }
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_on_an_old_copy_elects_nobody_beside_a_lagging_one_and_refills_by_itself() {
    for durability in ["replicated", "persisted"] {
        perform(3, &[], |stage| {
            stage.create_topic(durability);
            stage.write(5);
            stage.play.run(6_000);
            stage.play.copy_disk(1);
            stage.write(5);
            stage.play.run(3_000);
            stage.stop(2);
            stage.write(10);
            stage.stop(0);
            stage.play.restore_disk(1);
            [1, 2].into_iter().for_each(|node| stage.play.start(node));
            stage.play.run(20_000);
            let leader = stage.leader(partition());
            stage.expect(leader.is_none(), "nobody leads without the last writes");
            stage.play.start(0);
            stage.settle();
            stage.write(5);
            stage.expect_acknowledged();
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn stop_on_full_disks_saves_messages_in_the_reserve() {
    perform(3, &[], |stage| {
        stage.create_topic("replicated");
        stage.write(5);
        stage.settle();
        stage.write(1);
        (0..3).for_each(|node| stage.play.fill_disk(node, true));
        let exits = [2, 1, 0].map(|node| stage.try_stop(node));
        stage.expect(exits == [true; 3], "clean stops");
        for node in 0..3 {
            stage.play.fill_disk(node, false);
            stage.play.start(node);
        }
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn stop_on_full_disks_saves_every_message_or_fails() {
    perform(3, &[], |stage| {
        stage.create_topic("replicated");
        stage.write(5);
        stage.settle();
        stage.write(1);
        (0..3).for_each(|node| stage.play.fill_disk_and_reserve(node));
        let exits = [2, 1, 0].map(|node| stage.try_stop(node));
        for node in 0..3 {
            stage.play.fill_disk(node, false);
            stage.play.start(node);
        }
        stage.settle();
        let served = stage.read_all(0);
        if exits.contains(&false) && served.is_some_and(|it| it.len() == 5) {
            stage.acknowledged.pop();
        }
        stage.expect_acknowledged();
    });
}

#[test]
fn single_node_confirms_a_duplicate_only_once_the_first_is_written() {
    for (durability, mode) in [
        ("persisted", CrashMode::LoseAll),
        ("replicated", CrashMode::KeepAll),
    ] {
        perform(1, &[], |stage| {
            stage.create_topic(durability);
            stage.write(1);
            let (id, call) = stage.send_to(0);
            let tokens = [call.clone(), call].map(|call| stage.play.call(0, call));
            let is_confirmed = stage.play.run_while_not(1_000, |play| {
                let confirms =
                    |it| matches!(play.answer(it), Some(Answer::Replied { code: 0, .. }));
                tokens.into_iter().any(confirms)
            });
            stage.expect(is_confirmed, "one of the two is confirmed");
            stage.acknowledged.push((1, id));
            stage.play.crash(0, mode);
            stage.play.start(0);
            stage.expect_acknowledged();
        });
    }
}

/// The offsets that the next auto-commit poll delivers.
fn consume(stage: &mut Stage, node: u8) -> Option<Vec<u64>> {
    let read = stage.poll(node, PollFrom::Next, 1)?;
    Some(read.into_iter().map(|(offset, _)| offset).collect())
}

#[test]
fn auto_commit_poll_that_is_refused_skips_no_message() {
    perform(1, &["budget=65536"], |stage| {
        stage.create_topic("replicated");
        stage.write(3);
        // A send shows the node that its disk is full. A consumer's first offset needs a file.
        stage.play.fill_disk(0, true);
        let (_, call) = stage.send_to(0);
        stage.play.call(0, call);
        stage.play.run(500);
        let plain = stage.poll(0, PollFrom::Offset(0), 1);
        stage.expect(plain.is_some(), "a poll without auto-commit is served");
        let refused = consume(stage, 0);
        stage.expect(refused.is_none(), "the poll is refused");
        stage.play.fill_disk(0, false);
        stage.play.run(1_500);
        let next = consume(stage, 0);
        stage.expect(
            next == Some(vec![0]),
            &format!("offset 0 is next, and not {next:?}"),
        );
    });
}

/// Nodes 0 and 1 acknowledge the first message of a partition without node 2, and node 1 loses it.
fn lose_first_message_on_one_holder(stage: &mut Stage) {
    stage.create_topic("replicated");
    stage.play.run(20);
    stage.play.isolate(2);
    stage.write(1);
    stage.play.crash(1, CrashMode::LoseAll);
}

fn expect_reported_loss(stage: &mut Stage) {
    stage.play.heal_network();
    (0..2).for_each(|node| stage.play.start(node));
    stage.settle();
    let is_reported = stage.play.counted("losses reported") > 0;
    stage.expect(is_reported, "a node reports a possible loss");
    // The simulator fails the run if this message gets the offset of the lost one.
    stage.write(1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn wiped_replica_that_finds_all_others_empty_hides_no_loss() {
    for wiped in [0, 1] {
        perform(3, &[], |stage| {
            lose_first_message_on_one_holder(stage);
            if wiped == 1 {
                stage.play.crash(0, CrashMode::LoseAll);
            }
            assert!(stage.play.wipe(wiped));
            expect_reported_loss(stage);
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn stop_before_a_partition_is_known_again_hides_no_loss() {
    perform(3, &[], |stage| {
        lose_first_message_on_one_holder(stage);
        stage.play.crash(0, CrashMode::LoseAll);
        stage.play.start(1);
        stage.stop(1);
        expect_reported_loss(stage);
    });
}
