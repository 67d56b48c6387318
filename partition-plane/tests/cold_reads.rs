//! Polls of messages that have left memory: what they read, and what they answer on a slow disk.

use biplane_journal::Disk;
use biplane_partition_plane::{Input, Limits, Output, Strategy, TopicOptions, status};

use crate::support::world::World;
use crate::support::*;

const MESSAGE_BYTES: usize = 10_000;
const TOKEN: u64 = u64::MAX;

/// One replica with 300 synced messages, of which few are in memory.
fn with_history(segment_size: u64) -> World {
    let limits = Limits {
        ring_entries: 2,
        ..Limits::default()
    };
    let options = TopicOptions {
        segment_size,
        ..TopicOptions::default()
    };
    let mut world = World::new(1, limits, spec(options), 1);
    for _ in 0..300 {
        world.send(&[vec![7; MESSAGE_BYTES]]);
    }
    world.tick(600);
    world
}

fn offsets(world: &mut World, strategy: Strategy, count: u32) -> Vec<u64> {
    let reply = world.poll(0, poll_query(strategy, count));
    messages(&reply).iter().map(|(offset, _)| *offset).collect()
}

/// Begins a poll of the oldest message, and returns its read without running it.
fn begin_poll(world: &mut World) -> biplane_journal::DiskRequest {
    let poll = Input::Poll {
        token: TOKEN,
        group: group(),
        query: poll_query(Strategy::First, 1),
    };
    let mut out = Vec::new();
    world.call(0, |plane, _| plane.step(poll, &mut out));
    match out.pop() {
        Some(Output::Disk(read)) if out.is_empty() => read,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_poll_reads_only_between_the_index_entries_around_its_messages() {
    let mut world = with_history(1 << 30);
    for count in [1, 20, 150] {
        for first in 0..100 {
            world.read.clear();
            let wanted: Vec<u64> = (first..).take(count).collect();
            assert_eq!(
                offsets(&mut world, Strategy::Offset(first), count as u32),
                wanted
            );
            let most = match count {
                1 => 128_000,
                _ => count * MESSAGE_BYTES + 200_000,
            };
            assert!(
                world.read[&0] <= most as u64,
                "{count} from {first}: {:?}",
                world.read
            );
        }
    }
    world.read.clear();
    assert_eq!(
        offsets(&mut world, Strategy::Timestamp(WALL + 500_000), 1).len(),
        1
    );
    assert!(world.read[&0] <= 200_000, "{:?}", world.read);
}

#[test]
fn a_poll_that_has_nothing_at_its_deadline_is_refused() {
    let mut world = with_history(1 << 30);
    begin_poll(&mut world);
    world.tick(world.limits.poll_ticks_max);
    assert_eq!(world.answers[&TOKEN].status(), status::NOT_ACCEPTED);
}

#[test]
fn a_poll_whose_segment_is_deleted_meanwhile_gets_the_oldest_message_that_is_left() {
    let mut world = with_history(100_000);
    let read = begin_poll(&mut world);
    world.spec.deleted_up_to = 99;
    world.update(0, world.spec.clone());
    world.tick(600);
    world.nodes[0].disk.submit(read);
    world.settle();
    let Answer::Poll(reply) = &world.answers[&TOKEN] else {
        panic!("a poll was asked");
    };
    assert_eq!(reply.last_offset, Some(100));
}

#[test]
fn the_last_messages_are_counted_across_gaps() {
    let mut world = World::new(3, Limits::tiny(), spec(TopicOptions::default()), 1);
    let mut sent = Vec::new();
    for burst in [7, 3, 0, 1] {
        sent.extend((0..burst).map(|_| world.send(&[vec![1]])));
        world.converge(600);
        (0..3).for_each(|node| world.crash(node, false));
        (0..3).for_each(|node| world.boot(node));
        world.tick(600);
        for count in 1..15 {
            let wanted = &sent[sent.len().saturating_sub(count)..];
            assert_eq!(offsets(&mut world, Strategy::Last, count as u32), wanted);
        }
    }
    assert_eq!(sent.last(), Some(&(3 * JUMP + 10)));
}
