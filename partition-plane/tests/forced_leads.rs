//! The survivor of two lost disks is forced to lead. It gives no offset to a second message,
//! whatever the policy is, and whatever it has missed.

use biplane_journal::DiskOp;
use biplane_partition_plane::{DurabilityPolicy, GroupSelection, Input, LossCause};
use biplane_vsr::Unready;
use biplane_wire::Command;

use crate::recovery::{POLICIES, await_ready, unready};
use crate::support::steps::{expect, filled, lose_disk, losses, send, text};
use crate::support::world::World;
use crate::support::*;

const SURVIVOR: usize = 1;
const LOST: [usize; 2] = [0, 2];

/// Replaces the disks of the other two, and restarts the survivor with the order.
fn lose_majority(world: &mut World, stopped_cleanly: bool) {
    LOST.iter().for_each(|at| lose_disk(world, *at));
    if world.nodes[SURVIVOR].plane.is_none() {
        world.boot(SURVIVOR);
    }
    LOST.iter().for_each(|at| world.boot(*at));
    world.tick(300);
    assert_eq!(unready(world, LOST[0]), Some(Unready::QuorumLost));
    if stopped_cleanly {
        world.step(SURVIVOR, Input::FlushAll);
        world.tick(10);
    }
    world.crash(SURVIVOR, false);
    world.nodes[SURVIVOR].options.force_lead = GroupSelection::All;
    world.nodes[SURVIVOR].options.stopped_cleanly = stopped_cleanly;
    world.boot(SURVIVOR);
    world.nodes[SURVIVOR].options.stopped_cleanly = false;
}

/// A partition whose survivor has `kept` messages, and has missed five more.
fn after_loss(policy: DurabilityPolicy, kept: u64, stopped_cleanly: bool) -> World {
    let mut world = filled(3, policy, kept);
    world.crash(SURVIVOR, false);
    send(&mut world, kept..kept + 5);
    lose_majority(&mut world, stopped_cleanly);
    world.expect_jump_before(kept);
    world
}

#[test]
fn a_forced_lead_skips_the_offsets_that_its_replica_has_missed() {
    // Without a message, the survivor is dormant.
    for (kept, stopped_cleanly) in [(30, false), (30, true), (0, false), (0, true)] {
        for policy in POLICIES {
            let mut world = after_loss(policy, kept, stopped_cleanly);
            await_ready(&mut world);
            assert_eq!(losses(&mut world), [LossCause::QuorumRestarted]);
            send(&mut world, kept..kept + 2);
            world.converge(300);
            (0..3).for_each(|at| expect(&mut world, at, kept + 2));
        }
    }
}

#[test]
fn a_forced_lead_with_a_full_pipeline_keeps_all_its_ops() {
    let mut world = filled(3, DurabilityPolicy::Persisted, 3);
    let depth = world.limits.prepare_queue_depth as u64;
    world.lost.push(Command::PrepareOk);
    for number in 3..3 + depth {
        world.submit(0, send_request(0x77, number, &[text(number)]));
    }
    world.tick(2);
    world.lost.clear();
    lose_majority(&mut world, false);
    await_ready(&mut world);
    world.expect_jump_before(3 + depth);
    send(&mut world, 3 + depth..4 + depth);
    world.converge(300);
    (0..3).for_each(|at| expect(&mut world, at, 4 + depth));
}

/// The segments lag behind the prepare logs, so each start applies the jump again.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_logged_jump_survives_a_crash_at_each_write_of_the_segments() {
    let is_of_segments = |op: &DiskOp| {
        let name = op.path().name();
        name.ends_with(".log") || name.ends_with(".index") || name.starts_with("segments.")
    };
    for (kept, loses_power) in [(3, false), (3, true), (0, true)] {
        for writes in 0..12 {
            let mut world = after_loss(DurabilityPolicy::Persisted, kept, false);
            assert!(world.run_until(2_000, |world| world.primary().is_some()));
            // A dormant replica creates its first segment before it takes part.
            if kept == 0 {
                world.tick(2);
            }
            world.hold(SURVIVOR, is_of_segments);
            await_ready(&mut world);
            send(&mut world, kept..kept + 2);
            for _ in 0..writes {
                world.release_first(SURVIVOR);
                world.tick(1);
            }
            (0..3).for_each(|at| world.crash(at, loses_power));
            world.forget_held(SURVIVOR);
            world.nodes[SURVIVOR].options.force_lead = GroupSelection::None;
            (0..3).for_each(|at| world.boot(at));
            send(&mut world, kept + 2..kept + 3);
            world.converge(1_000);
            (0..3).for_each(|at| expect(&mut world, at, kept + 3));
            assert_eq!(world.fenced, [], "{kept} {writes}");
        }
    }
}
