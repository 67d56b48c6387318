//! Tests that a partition frees its resources: the memory and the file of its prepare log, its last
//! batch, and preallocated disk space.

use biplane_journal::DiskPath;
use biplane_partition_plane::{Kept, Limits, MemoryUse, TopicOptions};

use crate::support::world::World;
use crate::support::*;

/// Three reviews of a prepare log, and a pass of retention.
const TIDY_TICKS: u64 = 1_600;

fn world(count: usize, options: TopicOptions) -> World {
    let limits = Limits {
        retention_ticks: 50,
        ..Limits::default()
    };
    World::new(count, limits, spec(options), 1)
}

fn fill(world: &mut World, count: usize) {
    for _ in 0..count {
        world.send(&[vec![7; 50_000]]);
    }
}

fn log_file(world: &World, node: usize) -> Vec<u8> {
    let path = DiskPath::new("streams/1/topics/2/partitions/3/prepares-7/prepares.wal");
    world.nodes[node].disk.get(&path.unwrap()).unwrap()
}

fn cut_power(world: &mut World) {
    let nodes = 0..world.nodes.len();
    nodes.clone().for_each(|node| world.crash(node, true));
    nodes.for_each(|node| world.boot(node));
    world.converge(1_000);
}

/// What is left when the cache is empty.
fn kept(world: &mut World, node: usize) -> MemoryUse {
    world.call(node, |plane, _| {
        while plane.evict_cached(group()).is_some() {}
        plane.memory_use(group()).unwrap()
    })
}

fn release(world: &mut World, what: Kept) {
    for node in 0..world.nodes.len() {
        kept(world, node);
        world.call(node, |plane, out| plane.release(group(), what, out));
    }
}

#[test]
fn an_idle_log_shrinks_to_its_last_record_and_then_rests() {
    let mut world = world(3, TopicOptions::persisted());
    fill(&mut world, 30);
    world.tick(TIDY_TICKS);
    assert!((0..3).all(|node| log_file(&world, node).len() < 60_000));
    let steps = world.nodes[0].disk.steps_done();
    world.tick(TIDY_TICKS);
    assert_eq!(world.nodes[0].disk.steps_done(), steps);
    cut_power(&mut world);
    assert!((0..3).all(|node| world.all_messages(node).len() == 30));
}

#[test]
fn a_log_keeps_what_an_absent_peer_will_ask_for() {
    let mut world = world(3, TopicOptions::persisted());
    fill(&mut world, 1);
    world.crash(2, false);
    fill(&mut world, 30);
    world.tick(TIDY_TICKS);
    assert!(log_file(&world, 0).len() > 1_500_000);
    cut_power(&mut world);
    world.tick(TIDY_TICKS);
    assert!((0..3).all(|node| log_file(&world, node).len() < 60_000));
}

#[test]
fn expired_and_purged_payloads_leave_the_log_also_across_a_restart() {
    for (message_expiry, purge_generation) in [(1_000_000, 0), (0, 1)] {
        for restarts in [false, true] {
            let mut world = world(
                3,
                TopicOptions {
                    message_expiry,
                    ..TopicOptions::persisted()
                },
            );
            let has_secret = |world: &World, node| {
                log_file(world, node)
                    .windows(6)
                    .any(|bytes| bytes == b"secret")
            };
            world.send(&[b"secret".to_vec()]);
            assert!(has_secret(&world, 0));
            world.spec.purge_generation = purge_generation;
            (0..3).for_each(|node| world.update(node, world.spec.clone()));
            world.tick(300);
            if restarts {
                cut_power(&mut world);
            }
            world.tick(TIDY_TICKS);
            assert!(
                !(0..3).any(|node| has_secret(&world, node)),
                "{purge_generation} {restarts}"
            );
            cut_power(&mut world);
            assert_eq!(world.all_messages(1), []);
            assert_eq!(world.send(&[vec![1]]), 1 - purge_generation);
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_released_log_frees_its_prepares_and_loses_nothing_wherever_the_power_fails() {
    for steps in (0..16).chain([1_000]) {
        let mut world = world(3, TopicOptions::persisted());
        fill(&mut world, 5);
        world.converge(100);
        // The cache is empty, and the newest batch is not flushed.
        fill(&mut world, 1);
        assert!(kept(&mut world, 0).logged > 250_000);
        world
            .nodes
            .iter_mut()
            .for_each(|node| node.disk.halt_after(steps));
        release(&mut world, Kept::Logged);
        world.settle();
        assert!(steps < 1_000 || kept(&mut world, 0).logged < 60_000);
        cut_power(&mut world);
        assert!((0..3).all(|node| world.all_messages(node).len() == 6));
    }
}

#[test]
fn one_no_op_frees_the_last_batch_on_every_replica() {
    for (count, options) in [
        (1, TopicOptions::persisted()),
        (3, TopicOptions::persisted()),
        (3, TopicOptions::default()),
    ] {
        let mut world = world(count, options);
        fill(&mut world, 1);
        world.converge(100);
        assert!((0..count).all(|node| kept(&mut world, node).last > 50_000));
        let head = world.status(0).unwrap().head;
        for what in [Kept::Last, Kept::Last, Kept::Logged] {
            release(&mut world, what);
            world.tick(100);
        }
        for node in 0..count {
            let held = kept(&mut world, node);
            assert!(held.last + held.logged < 1_000, "{held:?}");
            assert_eq!(world.status(node).unwrap().head, head.next());
            assert_eq!(world.all_messages(node).len(), 1);
        }
    }
}

#[test]
fn the_last_batch_that_a_start_finds_is_reported_and_freed() {
    let mut world = world(3, TopicOptions::persisted());
    fill(&mut world, 30);
    world.tick(TIDY_TICKS);
    cut_power(&mut world);
    assert!(world.call(0, |plane, _| plane.take_loaded())[&group()] > 50_000);
    for what in [Kept::Last, Kept::Logged] {
        release(&mut world, what);
        world.tick(100);
    }
    let held = kept(&mut world, 0);
    assert!(held.last + held.logged < 1_000, "{held:?}");
    let replica = world.nodes[0].plane.as_ref().unwrap().replica(group());
    assert!(
        replica
            .unwrap()
            .log()
            .iter()
            .all(|prepare| prepare.size() < 1_000)
    );
}

#[test]
fn a_segment_that_closes_early_or_before_a_gap_gives_its_reservation_back() {
    let mut world = world(
        3,
        TopicOptions {
            message_expiry: 60_000_000,
            ..TopicOptions::default()
        },
    );
    let preallocate = |world: &mut World| {
        let mut log = world.spec.log();
        log.is_preallocating = true;
        world.call(0, |plane, out| plane.update(log, out).unwrap());
        world.tick(600);
    };
    fill(&mut world, 1);
    preallocate(&mut world);
    world.tick(2_500);
    fill(&mut world, 1);
    world.tick(600);
    cut_power(&mut world);
    preallocate(&mut world);
    for start in 0..3 {
        let path = format!("streams/1/topics/2/partitions/3/{start:020}.log");
        let path = DiskPath::new(&path).unwrap();
        let len = world.nodes[0].disk.get(&path).unwrap().len() as u64;
        assert!(
            world.truncated.contains(&(path, len)),
            "{:?}",
            world.truncated
        );
    }
    assert_eq!(world.all_messages(0).len(), 2);
}
