//! Tests that a purge takes effect at one op. Replicas that learn of it late, were down, or are
//! interrupted in it must end with the same messages, and lose none that was confirmed after it.

use biplane_journal::{Disk as _, DiskPath, DiskView as _};
use biplane_partition_plane::{ConsumerKey, DurabilityPolicy, Input, Limits, TopicOptions};
use biplane_wire::Command;

use crate::support::host::Spec;
use crate::support::steps::{cluster, send_anywhere, text};
use crate::support::world::World;
use crate::support::*;

fn policies() -> [TopicOptions; 2] {
    let persisted = TopicOptions::persisted();
    [TopicOptions::default(), persisted]
}

fn purged(world: &World, generation: u64) -> Spec {
    Spec {
        purge_generation: generation,
        ..world.spec.clone()
    }
}

fn is_purged(world: &World, at: usize, generation: u64) -> bool {
    world
        .status(at)
        .is_some_and(|status| status.purge_generation == generation)
}

/// A cluster with `before` messages of which all but node 2 learn that a purge is committed;
/// three messages follow.
fn with_late_backup(options: TopicOptions, before: u64) -> World {
    let mut world = World::new(3, Limits::tiny(), spec(options), 1);
    send_each(&mut world, 0..before);
    world.converge(200);
    assert_eq!(world.primary(), Some(0));
    let spec = purged(&world, 1);
    for at in [0, 1] {
        world.update(at, spec.clone());
    }
    assert!(
        world.run_until(300, |world| [0, 1]
            .iter()
            .all(|at| is_purged(world, *at, 1))),
        "{}",
        world.picture()
    );
    for n in 0..3 {
        assert_eq!(world.send(&[text(100 + n)]), n);
    }
    world
}

fn assert_all_have_three(world: &mut World) {
    world.converge(3000);
    let expected: Vec<_> = (0..3)
        .map(|n| (world.offset_of(n), text(100 + n)))
        .collect();
    for at in 0..3 {
        assert_eq!(world.all_messages(at), expected, "node {at}");
    }
}

fn send_each(world: &mut World, numbers: std::ops::Range<u64>) {
    for n in numbers {
        world.send(&[text(n)]);
    }
}

/// Three messages, and then many stores of an offset.
fn run_ahead(world: &mut World) {
    send_each(world, 100..103);
    for n in 1..60 {
        world.submit(0, store_request(0x77, n, ConsumerKey::Consumer(1), 1));
        world.tick(1);
    }
}

#[test]
fn backup_that_learns_of_a_purge_late_keeps_what_came_after_it() {
    for options in policies() {
        for before in [0, 1, 5] {
            let mut world = with_late_backup(options.clone(), before);
            world.converge(300);
            let spec = purged(&world, 1);
            world.spec = spec.clone();
            world.update(2, spec);
            world.tick(50);
            assert!(is_purged(&world, 2, 1));
            assert_all_have_three(&mut world);
        }
    }
}

#[test]
fn late_backup_that_leads_serves_what_was_confirmed() {
    for before in [0, 5] {
        let mut world = with_late_backup(TopicOptions::default(), before);
        world.converge(300);
        let spec = purged(&world, 1);
        world.spec = spec.clone();
        world.cut = vec![(0, 1), (1, 0), (0, 2), (2, 0)];
        let led = world.run_until(2000, |world| {
            [1, 2]
                .iter()
                .any(|at| world.status(*at).is_some_and(|status| status.is_primary))
        });
        assert!(led, "{}", world.picture());
        world.update(2, spec);
        world.tick(100);
        world.cut.clear();
        assert_all_have_three(&mut world);
    }
}

#[test]
fn backup_that_was_cut_off_during_a_purge_catches_up() {
    for options in policies() {
        let mut world = World::new(3, Limits::tiny(), spec(options), 1);
        send_each(&mut world, 0..5);
        world.converge(200);
        world.cut = vec![(0, 2), (2, 0), (1, 2), (2, 1)];
        let spec = purged(&world, 1);
        world.spec = spec.clone();
        for at in [0, 1] {
            world.update(at, spec.clone());
        }
        world.tick(50);
        for n in 0..3 {
            world.send(&[text(100 + n)]);
        }
        world.cut.clear();
        world.tick(20);
        world.update(2, spec);
        assert_all_have_three(&mut world);
    }
}

#[test]
fn two_purges_in_a_row_leave_what_came_after_the_second() {
    for options in policies() {
        let mut world = World::new(3, Limits::tiny(), spec(options), 1);
        send_each(&mut world, 0..5);
        for (generation, nodes) in [(1, vec![0]), (2, vec![0, 1]), (2, vec![2])] {
            let spec = purged(&world, generation);
            for at in nodes {
                world.update(at, spec.clone());
            }
            world.tick(3);
            world.spec = spec;
        }
        assert!(world.run_until(600, |world| is_purged(world, 0, 2)));
        for n in 0..3 {
            world.send(&[text(100 + n)]);
        }
        assert_all_have_three(&mut world);
    }
}

/// The marker is evicted, and the replica's metadata has not heard of the purge.
#[test]
fn restarted_backup_takes_a_purge_with_the_state() {
    let mut world = cluster(3);
    send_each(&mut world, 0..12);
    world.converge(300);
    world.crash(2, false);
    let purge = purged(&world, 1);
    for at in [0, 1] {
        world.update(at, purge.clone());
    }
    assert!(world.run_until(300, |world| is_purged(world, 0, 1)));
    run_ahead(&mut world);
    world.boot(2);
    world.converge(300);
    assert!(is_purged(&world, 2, 1), "{}", world.picture());
    world.update(2, purge);
    assert_all_have_three(&mut world);
}

/// The power fails at every replica somewhere in the purge, and again and again: afterwards all
/// have the same messages, and what is confirmed after the last start is among them.
#[test]
fn power_that_fails_in_the_middle_of_a_purge_leaves_replicas_equal() {
    for options in policies() {
        for ticks in 0..8 {
            let mut world = World::new(3, Limits::tiny(), spec(options.clone()), 1);
            send_each(&mut world, 0..5);
            world.converge(200);
            let spec = purged(&world, 1);
            for at in 0..3 {
                world.update(at, spec.clone());
            }
            world.spec = spec;
            world.tick(ticks);
            for at in 0..3 {
                world.crash(at, (ticks + at as u64).is_multiple_of(2));
            }
            for at in 0..3 {
                world.boot(at);
            }
            assert!(
                world.run_until(4000, |world| (0..3).all(|at| is_purged(world, at, 1))),
                "{}",
                world.picture()
            );
            let first = world.send(&[text(100)]);
            // The jump follows the purge if that was committed before the power failed.
            if first > 0 && options.durability == DurabilityPolicy::Replicated {
                world.expect_jump_before(0);
            }
            assert_eq!(first, world.offset_of(0), "after {ticks} ticks");
            for n in 1..3 {
                world.send(&[text(100 + n)]);
            }
            assert_all_have_three(&mut world);
        }
    }
}

/// A backup without a log hears of the purge long before its marker, and later restarts and leads.
#[test]
fn backup_that_was_empty_at_a_purge_does_not_purge_again() {
    for options in policies() {
        let mut world = World::new(3, Limits::tiny(), spec(options), 1);
        let alone = |at: usize| {
            let others = (0..3).filter(move |other| *other != at);
            others.flat_map(move |other| [(at, other), (other, at)])
        };
        world.cut = alone(2).collect();
        world.send(&[text(0)]);
        let purge = purged(&world, 1);
        world.spec = purge.clone();
        for at in 0..3 {
            world.update(at, purge.clone());
        }
        world.tick(300);
        assert!(is_purged(&world, 0, 1) && !is_purged(&world, 2, 1));
        world.cut.clear();
        world.converge(2000);
        world.cut = alone(2).collect();
        world.send(&[text(100)]);
        world.tick(50);
        for at in [0, 2] {
            world.crash(at, false);
        }
        world.cut = alone(1).collect();
        for at in [0, 2] {
            world.boot(at);
        }
        let leads = |world: &World| world.primary().is_some_and(|at| at != 1);
        assert!(world.run_until(3000, leads), "{}", world.picture());
        world.tick(300);
        world.cut.clear();
        world.converge(3000);
        for at in 0..3 {
            assert_eq!(world.all_messages(at), [(0, text(100))], "node {at}");
        }
    }
}

/// A batch from before the purge waits for a quorum, and the marker for that batch. The one backup
/// that comes back needs the state from before the purge.
#[test]
fn primary_that_owes_a_purge_offers_its_state_to_the_backup_that_it_needs() {
    for options in policies() {
        let mut world = World::new(3, Limits::tiny(), spec(options), 1);
        world.crash(2, false);
        send_anywhere(&mut world, 0..60);
        world.converge(200);
        world.crash(1, false);
        // It enters the view before the batch exists, which so comes live and not by repair.
        world.lost = vec![Command::RequestStateTransfer, Command::Prepare];
        world.boot(2);
        world.tick(50);
        world.submit(0, send_request(0x77, 1, &[text(60)]));
        world.spec = purged(&world, 1);
        for at in [0, 2] {
            world.update(at, world.spec.clone());
        }
        world.tick(3000);
        assert!(!is_purged(&world, 0, 1) && world.all_messages(0).is_empty());
        world.lost.clear();
        world.converge(10_000);
        for n in 0..3 {
            assert_eq!(world.send(&[text(100 + n)]), n);
        }
        world.boot(1);
        assert_all_have_three(&mut world);
    }
}

/// The stalled disk of node 2 executes one request, if one waits.
fn step_disk(world: &mut World) -> bool {
    let done = world.nodes[2].disk.poll();
    done.map(|done| world.step(2, Input::Disk(done))).is_some()
}

#[test]
fn backup_is_unready_while_its_purge_hides_later_messages() {
    let mut world = cluster(3);
    send_anywhere(&mut world, 0..5);
    world.converge(200);
    world.stalled.push(2);
    let purge = purged(&world, 1);
    (0..3).for_each(|at| world.update(at, purge.clone()));
    for n in 0..3 {
        world.send(&[text(100 + n)]);
    }
    let mut hidden_steps = 0;
    while !is_purged(&world, 2, 1) {
        world.tick(10);
        if world.status(2).unwrap().committed_next == 3 {
            hidden_steps += 1;
            let unready = world.call(2, |plane, _| plane.unready().next());
            assert!(unready.is_some(), "{}", world.picture());
        }
        assert!(step_disk(&mut world), "{}", world.picture());
    }
    assert!(hidden_steps > 0);
    world.stalled.clear();
    assert_all_have_three(&mut world);
    world.tick(100);
    assert_eq!(world.call(2, |plane, _| plane.unready().next()), None);
}

/// Its old prepare log then stands beside the messages of the new generation.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn crash_in_the_install_of_a_state_from_after_a_purge_is_no_divergence() {
    for steps in 0.. {
        let [_, persisted] = policies();
        let mut world = World::new(3, Limits::tiny(), spec(persisted), 1);
        for n in 0..3 {
            world.send(&[text(n), text(n)]);
        }
        world.converge(200);
        world.crash(2, false);
        let purge = purged(&world, 1);
        (0..2).for_each(|at| world.update(at, purge.clone()));
        run_ahead(&mut world);
        world.stalled.push(2);
        world.boot(2);
        for _ in 0..steps {
            let has_stepped = (0..300).any(|_| {
                world.tick(1);
                step_disk(&mut world)
            });
            assert!(has_stepped, "{}", world.picture());
        }
        let is_installed = is_purged(&world, 2, 1);
        world.crash(2, false);
        world.stalled.clear();
        world.boot(2);
        world.tick(100);
        world.update(2, purge);
        assert_all_have_three(&mut world);
        let partitions = DiskPath::new("streams/1/topics/2/partitions").unwrap();
        let folders = world.nodes[2].disk.list(&partitions).unwrap();
        assert_eq!(folders.len(), 1, "set aside after {steps} steps");
        if is_installed {
            break;
        }
    }
}
