//! Strict retention removes what a consumer has not read, and the default keeps it.

use biplane_simulator::disk::CrashMode;
use biplane_simulator::machine::PollFrom;

use super::beliefs::{SMALL_SEGMENTS, TINY, set_option};
use super::tail::bytes_of;
use super::{Stage, WAIT_TIMEOUT, partition, perform_seeds};

const MODE: &str = "retention_mode";

/// Writes 20 messages, of which the consumer reads the first.
fn fall_behind(stage: &mut Stage, durability: &str) {
    stage.create_topic_with(&[SMALL_SEGMENTS, ("durability", durability)]);
    stage.write(20);
    stage.store(0);
    stage.settle();
}

fn expect_emptied(stage: &mut Stage) {
    let is_emptied = (0..WAIT_TIMEOUT / 100).any(|_| {
        stage.play.run(100);
        (0..stage.replicas).all(|node| bytes_of(stage, node, ".log") == 0)
    });
    stage.expect(is_emptied, "all segments are gone");
    stage.acknowledged.clear();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn only_strict_retention_frees_full_disks_of_unread_messages() {
    for replicas in [1, 3] {
        for durability in ["replicated", "persisted"] {
            perform_seeds(&[1, 2], replicas, TINY, |stage| {
                fall_behind(stage, durability);
                set_option(stage, "message_expiry", "1s");
                stage.play.run(3_000);
                let written = bytes_of(stage, 0, ".log");
                (0..replicas).for_each(|node| stage.play.fill_disk(node, true));
                // The first write finds the disk full, and makes the node release its reserve.
                stage.begin_login(0);
                stage.play.run(5_000);
                let is_kept = (0..replicas).all(|node| bytes_of(stage, node, ".log") == written);
                stage.expect(is_kept, "the consumer keeps all messages");

                set_option(stage, MODE, "strict");
                expect_emptied(stage);
                (0..replicas).for_each(|node| stage.play.fill_disk(node, false));
                set_option(stage, MODE, "keep-unread");
                stage.write(3);
                stage.play.run(3_000);
                stage.expect_acknowledged();
                let next = stage.poll(stage.play.primary(partition()), PollFrom::Next, 10);
                let goes_on = next.as_ref() == Some(&stage.acknowledged);
                stage.expect(goes_on, "the consumer goes on with the oldest message");
            });
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_replica_that_was_down_follows_a_strict_marker_although_the_mode_is_off_again() {
    for durability in ["replicated", "persisted"] {
        perform_seeds(&[1, 2], 3, TINY, |stage| {
            fall_behind(stage, durability);
            let backup = stage.play.backup(partition());
            stage.play.crash(backup, CrashMode::KeepAll);
            set_option(stage, MODE, "strict");
            set_option(stage, "message_expiry", "1s");
            stage.play.run(4_000);
            set_option(stage, MODE, "keep-unread");
            stage.play.start(backup);
            expect_emptied(stage);
            stage.expect_acknowledged();
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_primary_that_is_cut_off_does_not_go_by_a_mode_that_was_turned_off() {
    perform_seeds(&[1, 2], 3, TINY, |stage| {
        fall_behind(stage, "replicated");
        set_option(stage, MODE, "strict");
        set_option(stage, "message_expiry", "10s");
        stage.settle();
        let primary = stage.play.primary(partition());
        stage.play.isolate(primary);
        // On a full disk a replica removes segments without a marker.
        stage.play.fill_disk(primary, true);
        stage.play.run(2_000);
        set_option(stage, MODE, "keep-unread");
        stage.play.run(15_000);
        stage.play.heal_network();
        stage.play.run(3_000);
        stage.play.fill_disk(primary, false);
        stage.expect_acknowledged();
    });
}
