//! Tests that wrong clocks delete no message early, whether one clock of a bare majority is wrong
//! or clocks are corrected later.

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

/// Nodes with a clock that counts from their boot, and a log whose expiry is a week.
struct Booted {
    world: World,
    since_boot_micros: u64,
}

impl Booted {
    fn new(count: usize) -> Self {
        let options = TopicOptions {
            message_expiry: 7 * DAY_MICROS as u64,
            segment_size: 1,
            ..TopicOptions::default()
        };
        let mut booted = Self {
            world: World::new(count, Limits::tiny(), spec(options), 1),
            since_boot_micros: 0,
        };
        booted.pass(DAY_MICROS);
        booted
    }

    /// Lets this time pass at once, as in a suspension, and then lets retention run.
    fn pass(&mut self, micros: i64) {
        self.since_boot_micros += micros as u64;
        self.set_clocks_by(micros);
    }

    /// Moves only the wall clocks, and then lets retention run.
    fn set_clocks_by(&mut self, micros: i64) {
        for node in &mut self.world.nodes {
            node.skew_micros += micros;
        }
        for _ in 0..400 {
            self.since_boot_micros += 10_000;
            for node in &mut self.world.nodes {
                node.conditions.since_boot_micros = Some(self.since_boot_micros);
            }
            self.world.tick(1);
        }
    }

    fn send(&mut self, count: u8) {
        for number in 0..count {
            self.world.send(&[vec![number]]);
            self.pass(0);
        }
    }

    fn restart(&mut self) {
        let count = self.world.nodes.len();
        (0..count).for_each(|node| self.world.crash(node, false));
        (0..count).for_each(|node| self.world.boot(node));
    }

    fn count(&mut self) -> usize {
        self.world.all_messages(0).len()
    }
}

#[test]
fn a_corrected_clock_expires_no_message_early_and_a_suspension_counts() {
    for count in [1, 3] {
        let mut nodes = Booted::new(count);
        // These are enough for the record of their times to be compacted.
        nodes.send(12);
        nodes.pass(3 * DAY_MICROS);
        nodes.send(2);
        nodes.set_clocks_by(10 * DAY_MICROS);
        assert_eq!(nodes.count(), 14);
        nodes.pass(4 * DAY_MICROS - 120_000_000);
        assert_eq!(nodes.count(), 14);
        nodes.pass(120_000_000);
        assert_eq!(nodes.count(), 2);
        nodes.pass(3 * DAY_MICROS);
        assert_eq!(nodes.count(), 0);
    }
}

#[test]
fn messages_of_an_earlier_process_age_by_their_timestamps() {
    // The later messages get timestamps by the slow clock, or just after the earlier ones.
    for days_down in [12, 8] {
        let mut node = Booted::new(1);
        node.send(3);
        node.world.nodes[0].skew_micros += (days_down - 10) * DAY_MICROS;
        node.restart();
        node.pass(0);
        node.send(2);
        assert_eq!(node.count(), 5);
        node.set_clocks_by(10 * DAY_MICROS);
        assert_eq!(node.count(), 2, "after {days_down} days");
    }
}
