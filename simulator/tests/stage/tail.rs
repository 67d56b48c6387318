//! Ops that only the tail log has, through crashes of all nodes. A script with a deliberate bug
//! passes without it, and fails with it.

use biplane_simulator::disk::{CrashMode, FolderSlip};
use biplane_vsr::mutation::Bug;

use super::beliefs::assert_caught_with;
use super::{Stage, partition, perform_seeds};

/// Holds that outlast a script, and holds of 9 s.
const LONG: &[&str] = &["heldfor=12000"];
const SHORT: &[&str] = &["heldfor=900"];
/// Milliseconds after which the guarantees say that a power cut takes nothing.
const SYNCED: u64 = 7_500;

pub(super) fn bytes_of(stage: &mut Stage, node: u8, suffix: &str) -> u64 {
    let files = stage.play.files(node).into_iter();
    let chosen = files.filter(|(name, _)| name.ends_with(suffix));
    chosen.map(|(_, len)| len).sum()
}

/// All nodes hold so many messages and a consumer offset.
pub(super) fn hold(stage: &mut Stage, count: u32) {
    stage.create_topic("replicated");
    stage.write(1);
    stage.store(0);
    stage.play.run(3_000);
    let written = bytes_of(stage, 0, ".log");
    for _ in 0..count {
        stage.write(1);
        stage.play.run(20);
    }
    stage.store(count.into());
    stage.play.run(200);
    for node in 0..3 {
        let is_held = bytes_of(stage, node, ".log") == written;
        stage.expect(is_held, "only the tail log has the messages");
    }
}

pub(super) fn restart_all(stage: &mut Stage, mode: CrashMode) {
    (0..3).for_each(|node| stage.play.crash(node, mode));
    (0..3).for_each(|node| stage.play.start(node));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_start_replays_more_ops_than_a_pipeline_has_across_views_and_shards() {
    let settings = &["heldfor=12000", "shards=0"];
    assert_caught_with(Bug::ReplaySkipsOffsets, "O22", settings, |stage| {
        hold(stage, 130);
        stage.play.isolate(stage.play.primary(partition()));
        stage.play.run(3_000);
        stage.write(3);
        stage.play.heal_network();
        stage.settle();
        stage.play.run(SYNCED);
        restart_all(stage, CrashMode::LoseAll);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_power_cut_as_soon_as_the_log_is_gone_takes_nothing() {
    assert_caught_with(Bug::RecordGoesUnsynced, "serves", SHORT, |stage| {
        hold(stage, 5);
        let is_gone = (0..400).any(|_| {
            stage.play.run(50);
            (0..3).all(|node| bytes_of(stage, node, ".tail") == 0)
        });
        stage.expect(is_gone, "the log is retired");
        stage.play.run(50);
        restart_all(stage, CrashMode::LoseAll);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_second_power_cut_at_any_time_after_the_replay_takes_nothing() {
    perform_seeds(&[1, 2], 3, LONG, |stage| {
        hold(stage, 20);
        stage.play.run(SYNCED);
        for milliseconds in [5, 10, 20, 40, 80, 300, 1_300, 2_600] {
            restart_all(stage, CrashMode::Torn);
            stage.play.run(milliseconds);
        }
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_records_of_a_partition_that_stays_closed_wait_for_it() {
    assert_caught_with(Bug::UnopenedRecordsDropped, "serves", LONG, |stage| {
        hold(stage, 5);
        stage.play.run(SYNCED);
        for slip in [FolderSlip::NotMounted, FolderSlip::WrongOwner] {
            stage.play.restart_all_with(Some(slip));
            stage.play.run(4_000);
        }
        stage.play.restart_all_with(None);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn ops_that_the_group_has_lost_do_not_return_after_an_install() {
    assert_caught_with(Bug::StaleTailRecordReplayed, "O22", LONG, |stage| {
        hold(stage, 10);
        stage.play.crash(2, CrashMode::KeepAll);
        (0..2).for_each(|node| stage.play.crash(node, CrashMode::LoseAll));
        (0..2).for_each(|node| stage.play.start(node));
        stage.acknowledged.truncate(1);
        stage.write(1);
        stage.play.start(2);
        let is_installed = stage.play.run_while_not(super::WAIT_TIMEOUT, |play| {
            play.counted("transfers installed: partition") > 0 && play.is_caught_up(2)
        });
        stage.expect(is_installed, "the diverged replica takes the state");
        stage.play.crash(2, CrashMode::KeepAll);
        stage.play.start(2);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_start_on_full_disks_replays_and_a_stop_leaves_no_log() {
    perform_seeds(&[1, 2], 3, LONG, |stage| {
        hold(stage, 20);
        stage.play.run(SYNCED);
        (0..3).for_each(|node| stage.play.fill_disk(node, true));
        for _ in 0..2 {
            restart_all(stage, CrashMode::LoseAll);
            stage.play.run(4_000);
        }
        (0..3).for_each(|node| stage.play.fill_disk(node, false));
        stage.expect_acknowledged();
        stage.write(5);
        stage.stop(1);
        let left = bytes_of(stage, 1, ".tail");
        stage.expect(left == 0, "a clean stop leaves no log");
        stage.play.start(1);
        stage.expect_acknowledged();
    });
}
