//! A log that began on top of existing messages, as Apache Iggy's does after a restart.

use biplane_simulator::play::Play;
use biplane_vsr::mutation::{self, Bug};

use super::beliefs::assert_caught_with;
use super::{Stage, partition};

/// Restarts all nodes with messages and no record of their ops. That needs a new play, which no
/// oracle can judge, so the caller must put the returned one back.
fn restart_without_positions(stage: &mut Stage) -> Play {
    stage.create_topic("replicated");
    stage.write(5);
    stage.settle();
    (0..3).for_each(|node| stage.stop(node));
    let mut folders = [0, 1, 2].map(|node| stage.play.folder(node));
    for folder in &mut folders {
        folder.retain(|path, _| !path.ends_with("/checkpoints"));
    }
    let edited = stage.play.with_folders(&folders);
    let first = std::mem::replace(&mut stage.play, edited);
    (0..3).for_each(|node| stage.play.start(node));
    stage.settle();
    first
}

fn replace_each_disk(stage: &mut Stage) {
    let primary = stage.leader(partition()).expect("a primary");
    for node in [1, 2, 0].map(|step| (primary + step) % 3) {
        stage.stop(node);
        let is_wiped = stage.play.wipe(node);
        stage.expect(is_wiped, "a start without the folder");
        stage.play.start(node);
        stage.expect_acknowledged();
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn messages_without_a_position_get_one() {
    assert_caught_with(Bug::BaseAtOpZero, "serves", &[], |stage| {
        let first = restart_without_positions(stage);
        replace_each_disk(stage);
        stage.play = first;
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_log_that_began_on_messages_is_not_served_as_their_history() {
    assert_caught_with(Bug::OpOneServedOnBase, "serves", &[], |stage| {
        let tested = Some(Bug::OpOneServedOnBase).filter(|bug| bug.is_active());
        // The primary stands in for Apache Iggy.
        mutation::activate(Some(Bug::BaseAtOpZero));
        let first = restart_without_positions(stage);
        mutation::activate(tested);
        stage.store(2);
        replace_each_disk(stage);
        stage.play = first;
    });
}
