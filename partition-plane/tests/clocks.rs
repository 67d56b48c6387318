//! One clock is wrong while a bare majority of the nodes runs.

use biplane_journal::MemoryDisk;
use biplane_partition_plane::{Limits, TopicOptions};

use crate::support::world::World;
use crate::support::{send_request, spec};

const DAY_MICROS: i64 = 86_400_000_000;

/// Stopped nodes with an empty log whose expiry is a day.
fn stopped(count: usize) -> World {
    let options = TopicOptions {
        message_expiry: DAY_MICROS as u64,
        ..TopicOptions::default()
    };
    let mut world = World::new(count, Limits::tiny(), spec(options), 1);
    (0..count).for_each(|node| world.crash(node, false));
    world
}

/// Sets all clocks, lets retention run, and counts the messages that are left.
fn count_at(world: &mut World, skew_micros: i64) -> usize {
    for node in &mut world.nodes {
        node.skew_micros = skew_micros;
    }
    world.tick(800);
    world.all_messages(0).len()
}

#[test]
fn one_wrong_clock_of_a_bare_majority_deletes_nothing() {
    for (count, running) in [(3, 2), (5, 3)] {
        for wrong in 0..running {
            for skew in [-2 * DAY_MICROS, 2 * DAY_MICROS] {
                let mut world = stopped(count);
                world.nodes[wrong].skew_micros = skew;
                (0..running).for_each(|node| world.boot(node));
                for number in 0..10 {
                    world.send(&[vec![number]]);
                }
                world.tick(100);
                assert_eq!(count_at(&mut world, 0), 10, "{wrong} of {count}: {skew}");
                assert_eq!(count_at(&mut world, 4 * DAY_MICROS), 0);
            }
        }
    }
}

#[test]
fn a_new_primary_stamps_nothing_before_it_has_heard_a_second_clock() {
    let mut world = stopped(3);
    world.spec.is_new = true;
    for node in &mut world.nodes {
        node.disk = MemoryDisk::new();
    }
    world.nodes[0].skew_micros = -2 * DAY_MICROS;
    world.boot(0);
    world.tick(2);
    let token = world.submit(0, send_request(9, 1, &[vec![1]]));
    world.settle();
    world.boot(1);
    assert!(world.run_until(500, |world| world.answers.contains_key(&token)));
    if world.answers[&token].status() != 0 {
        world.send(&[vec![1]]);
    }
    assert_eq!(count_at(&mut world, 0), 1);
}
