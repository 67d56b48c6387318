//! A topic converts to `persisted`, and a fault strikes at every step of that. O37 judges the
//! protocol. The script checks that the conversion ends, and that a power cut then loses nothing.

use biplane_simulator::disk::CrashMode;
use biplane_simulator::mutations::Bug;
use biplane_simulator::play::Play;

use super::beliefs::{assert_caught_with, set_option};
use super::{Stage, WAIT_TIMEOUT, partition, perform_seeds};

/// More than the disk requests of one node for a conversion.
const STEPS: u64 = 48;
const POWER_CUT: CrashMode = CrashMode::LoseAll;

fn is_persisted(play: &Play, node: u8) -> bool {
    let topic = play.machine(node).and_then(|it| {
        let topic = it.metadata()?.streams().topic_by_id(0, 0)?;
        Some(topic.options.has_conversion() && !topic.options.is_converting())
    });
    topic == Some(true)
}

/// Whether the node's replica has applied the switch marker last.
fn is_at_switch(play: &Play, node: u8) -> bool {
    let applied = play
        .replica(node, partition())
        .and_then(|it| it.applied_header());
    applied.is_some_and(|it| it.request().0 == (1 << 63) + 2)
}

impl Stage {
    fn begin_conversion(&mut self) {
        self.create_topic("replicated");
        self.write(5);
        self.store(2);
        // The messages are then synced, so that no fault may lose them.
        self.play.run(6_000);
        set_option(self, "durability", "persisted");
    }

    #[track_caller]
    fn await_switch(&mut self, node: u8) {
        let is_there = self
            .play
            .run_while_not(WAIT_TIMEOUT, |it| is_at_switch(it, node));
        self.expect(is_there, "the switch marker is applied");
    }

    fn start_all(&mut self) {
        for node in 0..self.replicas {
            if !self.play.is_running(node) {
                self.play.start(node);
            }
        }
        self.logins.clear();
    }

    fn cut_power(&mut self) {
        (0..self.replicas).for_each(|node| self.play.crash(node, POWER_CUT));
        self.start_all();
    }

    /// Waits for the end of the conversion, and cuts the power right after more sends.
    #[track_caller]
    fn expect_durable(&mut self) {
        let nodes = 0..self.replicas;
        let has_ended = |play: &Play| nodes.clone().any(|node| is_persisted(play, node));
        let has_ended = self.play.run_while_not(6 * WAIT_TIMEOUT, has_ended);
        self.expect(has_ended, "the conversion ends");
        self.write(3);
        let losses = self.play.counted("losses reported");
        self.cut_power();
        self.expect_acknowledged();
        let has_lost = self.play.counted("losses reported") > losses;
        self.expect(!has_lost, "no loss is reported");
    }

    /// Lets the node's disk execute so many more requests, or the conversion end.
    fn run_steps(&mut self, node: u8, steps: u64) {
        let until = self.play.disk_steps(node) + steps;
        self.play
            .run_while_not(1_000, |play| play.disk_steps(node) >= until);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_topic_converts_under_sends_without_an_election() {
    for replicas in [1, 3, 5] {
        perform_seeds(&[1], replicas, &[], |stage| {
            stage.begin_conversion();
            let view = stage.play.view(partition());
            stage.write(60);
            stage.expect(stage.uncertain.is_empty(), "every outcome is known");
            stage.expect(stage.play.view(partition()) == view, "no election");
            stage.expect_durable();
            let offsets = stage.acknowledged.iter().map(|it| it.0);
            stage.expect(offsets.eq(0..68), "no offset is skipped");
        });
    }
}

/// Crashes every set of nodes at every `stride`th disk step.
fn crash_any_nodes(stride: usize) {
    let steps = || (0..STEPS).step_by(stride);
    for (replicas, sets) in [(1, 1..2), (3, 1..8)] {
        for (set, step) in sets.flat_map(|set| steps().map(move |step| (set, step))) {
            let mode = [POWER_CUT, CrashMode::KeepAll][(set + step) as usize % 2];
            perform_seeds(&[step + 1], replicas, &[], |stage| {
                stage.begin_conversion();
                let nodes = Vec::from_iter((0..replicas).filter(|node| set >> node & 1 == 1));
                stage.run_steps(nodes[0], step);
                nodes.iter().for_each(|node| stage.play.crash(*node, mode));
                stage.logins.clear();
                if nodes.len() == 1 && replicas > 1 {
                    // The other two must go on without it.
                    stage.write(2);
                }
                stage.start_all();
                stage.expect_durable();
            });
        }
    }
}

/// Loses a disk, purges, or fills disks at every `stride`th disk step.
fn cause_other_faults(stride: usize) {
    let steps = || (0..STEPS).step_by(stride);
    for (fault, step) in (0..4).flat_map(|fault| steps().map(move |step| (fault, step))) {
        perform_seeds(&[step + 1], 3, &[], |stage| {
            stage.begin_conversion();
            let node = (step % 3) as u8;
            stage.run_steps(node, step);
            match fault {
                0 => _ = stage.play.wipe(node),
                1 => stage.purge(),
                _ => {
                    let full = Vec::from_iter((0..3).filter(|it| fault == 2 || *it == node));
                    full.iter().for_each(|it| stage.play.fill_disk(*it, true));
                    stage.play.run(3_000);
                    full.iter().for_each(|it| stage.play.fill_disk(*it, false));
                }
            }
            stage.start_all();
            stage.expect_durable();
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn any_nodes_crash_at_some_steps() {
    crash_any_nodes(7);
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn any_nodes_crash_at_every_step() {
    crash_any_nodes(1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_lost_disk_a_full_disk_or_a_purge_comes_at_some_steps() {
    cause_other_faults(7);
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn a_lost_disk_a_full_disk_or_a_purge_comes_at_every_step() {
    cause_other_faults(1);
}

fn late_node(stage: &Stage, primary: u8) -> u8 {
    (primary + 1 + stage.seed as u8 % 2) % 3
}

/// One backup is cut off before the marker, and the others convert and go on. Returns the primary.
fn convert_without_one(stage: &mut Stage) -> u8 {
    stage.begin_conversion();
    let primary = stage.play.primary(partition());
    let head = |play: &Play| play.replica(primary, partition()).map(|it| it.op_head());
    let before = head(&stage.play);
    stage
        .play
        .run_while_not(WAIT_TIMEOUT, |it| head(it) > before);
    stage.play.isolate(late_node(stage, primary));
    stage.await_switch(primary);
    stage.write(3);
    stage.expect(
        !is_persisted(&stage.play, primary),
        "the topic waits for all",
    );
    primary
}

/// The late replica can catch up only by a state transfer, and is no member in the election.
fn all_lose_power_beside_a_late_replica(stage: &mut Stage) {
    convert_without_one(stage);
    stage.play.run(3_000);
    stage.play.heal_network();
    stage.cut_power();
    stage.expect_durable();
}

/// The late replica finds a working primary, whose log begins at the marker.
fn a_late_replica_needs_a_transfer(stage: &mut Stage) {
    let primary = convert_without_one(stage);
    let late = late_node(stage, primary);
    stage.play.crash(late, POWER_CUT);
    stage.play.heal_network();
    for node in (0..3).filter(|node| *node != late) {
        stage.play.crash(node, POWER_CUT);
        stage.play.start(node);
    }
    stage.logins.clear();
    stage.write(3);
    stage.start_all();
    stage.expect_durable();
}

/// The late replica joins a view that begins above the marker, and can repair its way to it.
fn a_late_replica_joins_a_later_view(stage: &mut Stage) {
    let primary = convert_without_one(stage);
    stage.play.crash(primary, POWER_CUT);
    stage.play.heal_network();
    stage.play.run(8_000);
    stage.start_all();
    stage.expect_durable();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_late_replica_makes_a_majority_with_one_converted_peer() {
    for (is_restarted, is_disk_lost) in [(false, false), (true, false), (true, true)] {
        perform_seeds(&[1, 2, 3, 4], 3, &[], |stage| {
            let primary = convert_without_one(stage);
            if is_restarted {
                let late = late_node(stage, primary);
                stage.play.crash(late, POWER_CUT);
                stage.play.start(late);
            }
            stage.play.crash(primary, POWER_CUT);
            stage.play.heal_network();
            stage.logins.clear();
            if is_disk_lost {
                _ = stage.play.wipe(primary);
                stage.start_all();
            }
            stage.write(3);
            stage.start_all();
            stage.expect_durable();
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn all_crash_while_a_late_replica_converts() {
    for step in (0..STEPS).step_by(2) {
        perform_seeds(&[step + 1], 3, &[], |stage| {
            let primary = convert_without_one(stage);
            let late = late_node(stage, primary);
            stage.play.heal_network();
            stage.run_steps(late, step);
            stage.cut_power();
            stage.expect_durable();
        });
    }
}

/// All are killed with the marker in their checkpoints, before they know that it is chosen.
fn all_are_killed_at_the_marker(stage: &mut Stage) {
    stage.begin_conversion();
    (0..3).for_each(|node| stage.await_switch(node));
    stage.play.run(10);
    (0..3).for_each(|node| stage.play.crash(node, CrashMode::KeepAll));
    stage.start_all();
    stage.expect_durable();
}

/// The primary is cut off once it has applied the marker, and the others lose that in a power cut.
fn the_marker_is_lost(stage: &mut Stage) {
    stage.begin_conversion();
    let primary = stage.play.primary(partition());
    stage.await_switch(primary);
    stage.play.isolate(primary);
    for node in (0..3).filter(|node| *node != primary) {
        stage.play.crash(node, POWER_CUT);
    }
    stage.start_all();
    stage.play.run(70_000);
    stage.write(5);
    stage.play.heal_network();
    stage.expect_durable();
}

fn sends_go_on(stage: &mut Stage) {
    stage.begin_conversion();
    stage.write(200);
    stage.expect_durable();
}

const ENDS: &str = "the conversion ends";

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_log_in_memory_passes_the_marker() {
    assert_caught_with(Bug::MemoryPassesSwitch, "O37", &[], sends_go_on);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_replica_switches_only_with_a_quorum() {
    assert_caught_with(Bug::SwitchWithoutQuorum, "O37", &[], the_marker_is_lost);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_marker_is_synced_in_the_current_view() {
    assert_caught_with(
        Bug::SyncedInEarlierView,
        "O37",
        &[],
        all_are_killed_at_the_marker,
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_jump_follows_the_marker() {
    assert_caught_with(
        Bug::JumpFollowsSwitch,
        ENDS,
        &[],
        all_are_killed_at_the_marker,
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_replica_switches_in_a_longer_view() {
    assert_caught_with(
        Bug::SwitchInLongerView,
        "O37",
        &[],
        a_late_replica_joins_a_later_view,
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_converted_replica_tells_no_position() {
    assert_caught_with(
        Bug::ConvertedAnswersPositions,
        "O37",
        &[],
        all_lose_power_beside_a_late_replica,
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_converted_replica_offers_nothing_to_a_log_in_memory() {
    assert_caught_with(
        Bug::ConvertedOffersToMemory,
        "O37",
        &[],
        a_late_replica_needs_a_transfer,
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_folder_decides_the_durability() {
    assert_caught_with(
        Bug::OptionsDecideDurability,
        ENDS,
        &[],
        all_lose_power_beside_a_late_replica,
    );
}
