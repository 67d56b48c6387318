//! Polls of messages that have left memory: what they read, and what they answer on a slow disk.

use biplane_journal::{Disk, DiskPath, MemoryDisk};
use biplane_partition_plane::{Input, Kept, Limits, Output, Strategy, TopicOptions, status};

use crate::support::steps::{cluster, segments_of};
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
    let options = segments_of(segment_size);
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

/// The outputs of a poll of the oldest message, on which nothing acts.
fn poll_oldest(world: &mut World) -> Vec<Output> {
    let poll = Input::Poll {
        token: TOKEN,
        group: group(),
        query: poll_query(Strategy::First, 1),
    };
    let mut out = Vec::new();
    world.call(0, |plane, _| plane.step(poll, &mut out));
    out
}

/// Begins a poll of the oldest message, and returns its read without running it.
fn begin_poll(world: &mut World) -> biplane_journal::DiskRequest {
    let mut out = poll_oldest(world);
    match out.pop() {
        Some(Output::Disk(read)) if out.is_empty() => read,
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_poll_reads_only_between_the_index_entries_around_its_messages() {
    let mut world = with_history(1 << 30);
    for count in [1, 20, 150] {
        for first in 0..100 {
            world.read.insert(0, 0);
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

/// Three replicas with 300 messages, which flushes of 1 MiB have written.
fn with_large_flushes(batch_messages: usize) -> World {
    let limits = Limits {
        ring_entries: 1,
        ring_stretch: 1,
        flush_delay_ticks: 400,
        ..Limits::default()
    };
    let mut world = World::new(3, limits, spec(TopicOptions::default()), 1);
    world.nodes[0].options.scrub_bytes_per_second = 0;
    for _ in 0..300 / batch_messages {
        world.send(&vec![vec![7; MESSAGE_BYTES]; batch_messages]);
    }
    world.tick(600);
    world
}

fn restart(world: &mut World) {
    world.crash(0, false);
    world.boot(0);
    world.tick(600);
    world.converge(3_000);
}

/// Bytes that node 0 reads for a poll of each message.
fn cost(world: &mut World, wanted: impl IntoIterator<Item = u64>) -> u64 {
    world.read.insert(0, 0);
    world.index_read = 0;
    for offset in wanted {
        assert_eq!(offsets(world, Strategy::Offset(offset), 1), [offset]);
    }
    world.read[&0] + world.index_read
}

fn assert_cheap(world: &mut World) {
    for offset in (0..290).step_by(5) {
        let bytes = cost(world, [offset]);
        assert!(bytes <= 128_000, "{bytes} for {offset}");
    }
    world.tick(1_001);
    let bytes = cost(world, 0..200);
    assert!(bytes <= 300 * MESSAGE_BYTES as u64, "{bytes} in sequence");
}

fn for_polls(world: &mut World) -> usize {
    world.call(0, |plane, _| plane.memory_use(group()).unwrap().for_polls)
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn old_messages_are_cheap_after_a_release_a_restart_and_a_refill() {
    let mut world = with_large_flushes(1);
    assert_cheap(&mut world);
    assert!(for_polls(&mut world) > 1_000);
    world.call(0, |plane, out| plane.release(group(), Kept::ForPolls, out));
    assert_eq!(for_polls(&mut world), 24);
    assert_cheap(&mut world);
    restart(&mut world);
    assert_cheap(&mut world);
    world.nodes[0].disk = MemoryDisk::new();
    world.nodes[0].refilled_revision = u64::MAX;
    restart(&mut world);
    restart(&mut world);
    assert_cheap(&mut world);
}

#[test]
fn a_tail_that_a_transfer_adds_keeps_the_index_of_what_was_there() {
    let mut world = with_large_flushes(1);
    world.crash(0, false);
    for _ in 0..30 {
        world.send(&[vec![7; MESSAGE_BYTES]]);
    }
    world.tick(600);
    restart(&mut world);
    restart(&mut world);
    assert_cheap(&mut world);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_reader_in_sequence_reads_each_batch_once_whatever_its_size() {
    for batch_messages in [2, 4, 7, 50] {
        let mut world = with_large_flushes(batch_messages);
        restart(&mut world);
        let bytes = cost(&mut world, 0..199);
        assert!(
            bytes <= 300 * MESSAGE_BYTES as u64,
            "{bytes} for batches of {batch_messages}"
        );
        world.tick(1_001);
        assert_eq!(for_polls(&mut world), 24);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_scrub_refines_the_index_of_an_older_build_once() {
    let mut world = with_large_flushes(1);
    let path =
        |name: &str| DiskPath::new(&format!("streams/1/topics/2/partitions/3/{name}")).unwrap();
    let index = path("00000000000000000000.index");
    world.crash(0, false);
    let disk = &mut world.nodes[0].disk;
    let coarse: Vec<u8> = disk
        .get(&index)
        .unwrap()
        .chunks(24)
        .step_by(16)
        .flatten()
        .copied()
        .collect();
    disk.put(&index, &coarse);
    disk.put(&path("segments.end"), &[]);
    restart(&mut world);
    restart(&mut world);
    assert!(cost(&mut world, [50]) > 128_000);
    let current = world.nodes[1].disk.get(&index);
    for node in [1, 0] {
        world.nodes[node].options.scrub_bytes_per_second = 8 << 20;
        world.crash(node, false);
        world.boot(node);
        world.tick(1_000);
    }
    assert_eq!(world.nodes[1].disk.get(&index), current);
    world.nodes[0].options.scrub_bytes_per_second = 0;
    restart(&mut world);
    assert_cheap(&mut world);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn polls_that_a_damaged_index_entry_leads_astray_have_it_rebuilt() {
    let index =
        DiskPath::new("streams/1/topics/2/partitions/3/00000000000000000000.index").unwrap();
    // In the third entry: an offset within the segment, one beyond it, and a time in the future.
    for (byte, bit) in [(48, 128), (53, 1), (62, 16)] {
        let mut world = with_large_flushes(1);
        let intact = world.nodes[0].disk.get(&index).unwrap();
        let mut damaged = intact.clone();
        damaged[byte] ^= bit;
        world.nodes[0].disk.put(&index, &damaged);
        restart(&mut world);
        assert_eq!(offsets(&mut world, Strategy::Offset(100), 1), [100]);
        let middle = u64::from_le_bytes(intact[20 * 24 + 8..][..8].try_into().unwrap());
        assert_eq!(offsets(&mut world, Strategy::Timestamp(middle), 1).len(), 1);
        world.tick(100);
        // Further on, a rebuilt index lacks the entries at which flushes began.
        let rebuilt = world.nodes[0].disk.get(&index).unwrap();
        assert_eq!(rebuilt[..10 * 24], intact[..10 * 24], "{byte}");
        assert_cheap(&mut world);
    }
}

#[test]
fn a_reader_gets_nothing_that_was_read_before_a_purge() {
    let mut world = with_history(1 << 30);
    cost(&mut world, [0]);
    world.spec.purge_generation = 1;
    world.update(0, world.spec.clone());
    for _ in 0..9 {
        world.send(&[vec![8]]);
    }
    let reply = world.poll(0, poll_query(Strategy::Offset(1), 1));
    assert_eq!(messages(&reply), [(1, vec![8])]);
}

#[test]
fn a_poll_that_has_nothing_at_its_deadline_is_refused() {
    let mut world = with_history(1 << 30);
    begin_poll(&mut world);
    world.tick(world.limits.poll_ticks_max);
    assert_eq!(world.answers[&TOKEN].status(), status::NOT_ACCEPTED);
}

#[test]
fn retries_of_late_polls_do_not_lengthen_the_queue_without_end() {
    let mut world = with_history(1 << 30);
    let mut queued = Vec::new();
    for _ in 0..8 {
        queued.push(begin_poll(&mut world));
        world.tick(world.limits.poll_ticks_max);
        world.answers.remove(&TOKEN);
    }
    let out = poll_oldest(&mut world);
    let [Output::PollReply { reply, .. }] = &out[..] else {
        panic!("{out:?}");
    };
    assert_eq!(reply.status, status::NOT_ACCEPTED);
    world.nodes[0].disk.submit(queued.remove(0));
    world.settle();
    assert_eq!(offsets(&mut world, Strategy::First, 1), [0]);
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
    let mut world = cluster(3);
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
