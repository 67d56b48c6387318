//! A running node learns that another program has deleted one of its data files.

use std::cell::Cell;

use biplane_simulator::disk::CrashMode;
use biplane_simulator::machine::Answer;
use biplane_simulator::planes::Mishap;

use super::{WAIT_TIMEOUT, partition, perform_seeds};

/// The coverage mark of the core's input.
pub(crate) const MARK: &str = "Input::FileLost";

/// Runs the scene, and returns how often it has reached [`MARK`].
pub(crate) fn on_a_single_node() -> u64 {
    let reached = Cell::new(0);
    perform_seeds(&[1], 1, &[], |stage| {
        stage.create_topic("persisted");
        stage.write(3);
        stage.play.suffer(0, Mishap::FileLost, WAIT_TIMEOUT);
        stage.play.run(200);

        let (_, send) = stage.send_to(0);
        let token = stage.play.call(0, send);
        let answer = stage.wait(token);
        let is_refused = matches!(answer, Some(Answer::Transient { maybe: false, .. }));
        stage.expect(is_refused, &format!("a refusal, and not {answer:?}"));
        let status = stage.play.status(0).unwrap_or_default();
        stage.expect(status.contains("file_lost"), "the loss in the status");
        let is_served = stage.read_all(0).as_ref() == Some(&stage.acknowledged);
        stage.expect(is_served, "the messages that are left");
        reached.set(stage.play.counted(MARK));

        // The operator has put the file back.
        stage.play.crash(0, CrashMode::KeepAll);
        stage.play.start(0);
        stage.write(1);
        stage.expect_acknowledged();
    });
    reached.get()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_refuses_sends_until_its_restart() {
    assert!(on_a_single_node() > 0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_primary_ends_and_its_peers_refill_it() {
    perform_seeds(&[1, 2], 3, &[], |stage| {
        stage.create_topic("persisted");
        stage.write(3);
        stage.settle();
        let primary = stage.leader(partition()).expect("a primary");
        stage.play.suffer(primary, Mishap::FileLost, WAIT_TIMEOUT);
        let has_ended = stage
            .play
            .run_while_not(200, |play| !play.is_running(primary));
        let mut reasons = stage.play.fatal_errors().iter();
        let is_named = reasons.any(|reason| reason.contains("was deleted"));
        stage.expect(has_ended && is_named, "an exit that names the loss");

        let is_wiped = stage.play.wipe(primary);
        stage.expect(is_wiped, "a start without the folder");
        stage.write(3);
        stage.play.start(primary);
        stage.expect_acknowledged();
    });
}
