//! Tests gap batches on a node that an older build has refilled. They must not count as messages,
//! the node splits segments to remove them, and segment repair works although they have moved the
//! segments' boundaries.

use std::ops::Range;

use biplane_journal::{Disk as _, DiskView as _, MemoryDisk};
use biplane_partition_plane::offline::{Contents, restored_files};
use biplane_partition_plane::recovery;
use biplane_partition_plane::segments::{index_name, log_name};
use biplane_partition_plane::{
    Damage, DurabilityPolicy, Input, Limits, TopicOptions, gap, restore_jump,
};
use biplane_wire::stamp_batch;

use crate::support::steps::{delete, file, identity, plane, start};
use crate::support::world::World;
use crate::support::*;

const POLICIES: [DurabilityPolicy; 2] = [DurabilityPolicy::Replicated, DurabilityPolicy::Persisted];
const SKIPPED: Range<u64> = 10..6_010;
const END: u64 = SKIPPED.end + 10;
/// Bytes of a batch with one message.
const BATCH: u64 = 1_000;

/// The starts of the segments of a node.
#[derive(Debug, Clone, Copy)]
enum Layout {
    Jumped(&'static [u64]),
    Filled(&'static [u64]),
}

const JUMPED: Layout = Layout::Jumped(&[0, SKIPPED.start, SKIPPED.end]);
/// The refill came after the next message.
const APART: Layout = Layout::Filled(&[0, SKIPPED.start, SKIPPED.end]);
/// It came before.
const CONTINUED: Layout = Layout::Filled(&[0, SKIPPED.start]);
const SEALED: Layout = Layout::Filled(&[0, SKIPPED.start, SKIPPED.end + 5]);
/// By the restore of an older build.
const INSIDE: Layout = Layout::Filled(&[0]);

fn text(offset: u64) -> Vec<u8> {
    format!("{offset:>696}").into_bytes()
}

fn folder(world: &World, node: usize, layout: Layout, end: u64) -> MemoryDisk {
    let mut disk = MemoryDisk::new();
    let (Layout::Jumped(starts) | Layout::Filled(starts)) = layout;
    for (start, next) in starts.iter().zip(starts[1..].iter().chain([&end])) {
        let mut bytes = Vec::new();
        for offset in *start..*next {
            if !SKIPPED.contains(&offset) {
                let mut stored = batch(&[text(offset)]);
                stamp_batch(&mut stored, 3, offset, WALL + offset).unwrap();
                bytes.extend(stored);
            } else if offset == SKIPPED.start && matches!(layout, Layout::Filled(_)) {
                bytes.extend(gap::batches(3, SKIPPED, WALL + offset - 1).flatten());
            }
        }
        disk.put(&file(&log_name(*start)), &bytes);
        disk.put(&file(&index_name(*start)), &[]);
    }
    for (name, bytes) in restored_files(
        identity(world, node),
        &world.spec.log(),
        &Contents::new(end, []),
    ) {
        disk.put(&file(&name), &bytes);
    }
    disk
}

/// Three nodes that have just started, without jumps. Node 0 will lead.
fn cluster(layouts: [Layout; 3], durability: DurabilityPolicy, end: u64) -> World {
    let options = TopicOptions {
        durability,
        segment_size: 1 << 20,
        max_topic_size: 100 * BATCH,
        partitions_count: 1,
        ..TopicOptions::default()
    };
    let limits = Limits {
        message_bytes_max: 1 << 20,
        read_chunk_bytes: 4 << 10,
        transfer_chunk_bytes: 5_000,
        ..Limits::tiny()
    };
    let mut world = World::new(3, limits, spec(options), 1);
    (0..3).for_each(|node| world.crash(node, false));
    for (node, layout) in layouts.into_iter().enumerate() {
        world.nodes[node].disk = folder(&world, node, layout, end);
        world.nodes[node].options.stopped_cleanly = true;
        world.nodes[node].options.scrub_bytes_per_second = 0;
        // As beside an Apache Iggy peer, until `allow_jumps`.
        world.nodes[node].conditions.features.jumps = false;
    }
    (0..3).for_each(|node| start(&mut world, node));
    world.settle();
    world
}

fn stop(world: &mut World, node: usize) {
    world.step(node, Input::FlushAll);
    world.settle();
    world.crash(node, false);
    world.nodes[node].options.stopped_cleanly = true;
}

fn restart_with_scrub(world: &mut World, node: usize, change: impl FnOnce(&mut MemoryDisk)) {
    stop(world, node);
    change(&mut world.nodes[node].disk);
    world.nodes[node].options.scrub_bytes_per_second = 1 << 30;
    start(world, node);
    let is_done = world.run_until(3_000, |world| {
        let plane = plane(world, node);
        plane.scrub_totals().passes > 0 && plane.unready().next().is_none()
    });
    assert!(is_done, "{:?}", Vec::from_iter(plane(world, node).damage()));
}

fn allow_jumps(world: &mut World) {
    (0..3).for_each(|node| world.nodes[node].conditions.features.jumps = true);
}

fn stored_bytes(disk: &MemoryDisk) -> u64 {
    let entries = disk.list(&file("any").parent().unwrap()).unwrap();
    let logs = entries.iter().filter(|entry| entry.name.contains(".log"));
    logs.map(|entry| disk.len(&file(&entry.name)).unwrap().unwrap())
        .sum()
}

fn verify(world: &World, node: usize) -> Vec<Damage> {
    let disk = &world.nodes[node].disk;
    recovery::verify(
        identity(world, node),
        &world.limits,
        &world.spec.log(),
        disk,
        &mut |_| {},
    )
    .unwrap()
}

/// The node serves and counts exactly the messages below `end`, and has reported no loss.
fn assert_whole(world: &mut World, node: usize, end: u64) {
    assert_whole_around(&[SKIPPED], world, node, end);
}

fn assert_whole_around(gaps: &[Range<u64>], world: &mut World, node: usize, end: u64) {
    let offsets = (0..SKIPPED.start).chain(SKIPPED.end..end);
    let wanted: Vec<_> = offsets.map(|offset| (offset, text(offset))).collect();
    let found = world.all_messages(node);
    assert!(found == wanted, "node {node} has {} messages", found.len());
    let stats = plane(world, node).stats(group()).unwrap();
    let count = wanted.len() as u64;
    assert_eq!(
        (stats.messages_count, stats.size_bytes),
        (count, count * BATCH)
    );
    assert_eq!(plane(world, node).gaps(group()), gaps);
    assert_eq!(world.call(node, |plane, _| plane.take_losses()), []);
    assert_eq!(world.fenced, []);
}

#[test]
fn a_filler_counts_for_no_limit_and_stays_beside_an_older_peer() {
    for layout in [APART, CONTINUED, SEALED] {
        let mut world = cluster([layout, JUMPED, JUMPED], POLICIES[0], END);
        let stored = stored_bytes(&world.nodes[0].disk);
        world.tick(600);
        (0..3).for_each(|node| assert_whole(&mut world, node, END));
        assert_eq!(stored_bytes(&world.nodes[0].disk), stored);

        // The table remembers it.
        stop(&mut world, 0);
        world.read.clear();
        start(&mut world, 0);
        world.tick(200);
        assert_eq!(world.read.get(&0), None);
        assert_whole(&mut world, 0, END);
    }
}

#[test]
fn a_node_that_is_refilled_with_a_filler_knows_it_and_sheds_it() {
    let mut world = cluster([JUMPED; 3], POLICIES[0], SKIPPED.end);
    world.tick(100);
    world.crash(2, false);
    world.nodes[2].disk = MemoryDisk::new();
    world.nodes[2].refilled_revision = 7;
    start(&mut world, 2);
    world.tick(600);
    assert_eq!(world.send(&[text(SKIPPED.end)]), SKIPPED.end);
    world.converge(600);
    assert!(stored_bytes(&world.nodes[2].disk) > 100 * BATCH);
    assert_whole(&mut world, 2, SKIPPED.end + 1);
    allow_jumps(&mut world);
    world.tick(600);
    assert_eq!(stored_bytes(&world.nodes[2].disk), 11 * BATCH);
    assert_whole(&mut world, 2, SKIPPED.end + 1);
}

#[test]
fn the_gap_of_a_restore_is_never_filled_and_its_transfer_waits_for_jumps() {
    const UNIT: u64 = restore_jump::UNIT;
    for policy in POLICIES {
        let mut world = cluster([Layout::Jumped(&[0]); 3], policy, SKIPPED.start);
        (0..3).for_each(|node| world.crash(node, false));
        for node in 0..2 {
            let mut disk = folder(&world, node, Layout::Jumped(&[0]), SKIPPED.start);
            let mut contents = Contents::new(SKIPPED.start, []);
            contents.jump();
            for start in [SKIPPED.start, contents.end] {
                disk.put(&file(&log_name(start)), &[]);
                disk.put(&file(&index_name(start)), &[]);
            }
            for (name, bytes) in
                restored_files(identity(&world, node), &world.spec.log(), &contents)
            {
                disk.put(&file(&name), &bytes);
            }
            world.nodes[node].disk = disk;
            world.nodes[node].options.stopped_cleanly = true;
        }
        world.nodes[2].disk = MemoryDisk::new();
        world.nodes[2].refilled_revision = 7;
        (0..3).for_each(|node| start(&mut world, node));
        world.tick(600);
        assert_eq!(world.send(&[text(UNIT)]), UNIT);
        world.tick(600);
        assert_eq!(plane(&world, 2).stats(group()).unwrap().messages_count, 0);
        allow_jumps(&mut world);
        world.converge(6_000);
        assert_eq!(stored_bytes(&world.nodes[2].disk), 11 * BATCH);
        assert_eq!(world.all_messages(2).pop(), Some((UNIT, text(UNIT))));
    }
}

#[test]
fn offsets_below_a_restored_partition_without_older_messages_are_a_gap() {
    let layout = Layout::Jumped(&[restore_jump::UNIT]);
    let mut world = cluster([layout; 3], POLICIES[0], restore_jump::UNIT);
    world.tick(100);
    let skipped = 0..restore_jump::UNIT;
    assert_eq!(plane(&world, 0).gaps(group()), [skipped]);
}

#[test]
fn a_transfer_that_replaces_a_filler_reports_no_loss() {
    let mut world = cluster([JUMPED, JUMPED, APART], POLICIES[0], END);
    world.tick(100);
    stop(&mut world, 2);
    (END..END + 50).for_each(|offset| assert_eq!(world.send(&[text(offset)]), offset));
    start(&mut world, 2);
    allow_jumps(&mut world);
    world.converge(2_000);
    assert_whole(&mut world, 2, END + 50);
}

#[test]
fn fillers_are_shed_while_messages_arrive() {
    for policy in POLICIES {
        let mut world = cluster([CONTINUED, SEALED, INSIDE], policy, END);
        world.tick(100);
        restart_with_scrub(&mut world, 2, |_| {});
        allow_jumps(&mut world);
        // Each disk takes a few steps between two sends.
        let mut end = END;
        while (0..3).any(|node| stored_bytes(&world.nodes[node].disk) > (end - END + 20) * BATCH) {
            assert!(end < END + 900);
            world.stalled = vec![0, 1, 2];
            world.submit(
                world.primary().unwrap(),
                send_request(0x77, end, &[text(end)]),
            );
            end += 1;
            for _ in 0..4 {
                world.tick(1);
                for node in [0, 1, 2].repeat(3) {
                    if let Some(done) = world.nodes[node].disk.poll() {
                        world.step(node, Input::Disk(done));
                    }
                }
            }
        }
        world.stalled.clear();
        world.converge(600);
        for node in 0..3 {
            assert_whole(&mut world, node, end);
            restart_with_scrub(&mut world, node, |_| {});
            assert_eq!(plane(&world, node).scrub_totals().found, 0);
            assert_eq!(verify(&world, node), []);
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_crash_at_any_step_of_shedding_loses_nothing() {
    let cases = [
        (APART, END),
        (CONTINUED, END),
        (CONTINUED, SKIPPED.end),
        (SEALED, END),
        (INSIDE, END),
    ];
    for (policy, (layout, end)) in POLICIES
        .into_iter()
        .flat_map(|policy| cases.map(|case| (policy, case)))
    {
        let mut world = cluster([JUMPED, JUMPED, layout], policy, end);
        world.tick(100);
        restart_with_scrub(&mut world, 2, |_| {});
        world.tick(300);
        allow_jumps(&mut world);
        world.stalled = vec![2];
        let mut disks = Vec::new();
        for _ in 0..200 {
            world.tick(1);
            if let Some(done) = world.nodes[2].disk.poll() {
                disks.push(world.nodes[2].disk.clone());
                world.step(2, Input::Disk(done));
            }
        }
        world.stalled.clear();
        let least = stored_bytes(&world.nodes[0].disk);
        assert_eq!(stored_bytes(&world.nodes[2].disk), least);
        for (step, disk) in disks.iter().enumerate() {
            for loses_power in [false, true] {
                println!("{policy:?} {layout:?} {end} {step} {loses_power}");
                world.nodes[2].disk = disk.clone();
                world.crash(2, loses_power);
                assert_eq!(verify(&world, 2), []);
                // No peer can hide a loss.
                world.lost = vec![biplane_wire::Command::StateChunk];
                start(&mut world, 2);
                allow_jumps(&mut world);
                world.tick(450);
                assert_whole(&mut world, 2, end);
                assert_eq!(stored_bytes(&world.nodes[2].disk), least);
            }
        }
    }
}

#[test]
fn a_lost_segment_is_healed_from_peers_whose_segments_begin_elsewhere() {
    let shifted = Layout::Jumped(&[0, 3, 7, SKIPPED.start, SKIPPED.end]);
    for (own, peers, lost) in [
        (JUMPED, CONTINUED, SKIPPED.end),
        (JUMPED, shifted, 0),
        (shifted, JUMPED, 3),
        (APART, JUMPED, SKIPPED.start),
        (CONTINUED, JUMPED, SKIPPED.start),
        (CONTINUED, APART, SKIPPED.start),
        (INSIDE, shifted, 0),
    ] {
        println!("{own:?} {peers:?}");
        let mut world = cluster([peers, peers, own], POLICIES[0], END);
        world.tick(100);
        // Their indexes are then on the disk alone.
        for node in 0..2 {
            stop(&mut world, node);
            start(&mut world, node);
            world.tick(200);
        }
        restart_with_scrub(&mut world, 2, |disk| delete(disk, &file(&log_name(lost))));
        assert_whole(&mut world, 2, END);
    }
}

#[test]
fn verify_takes_a_torn_active_index_for_no_damage() {
    let mut world = cluster([JUMPED; 3], POLICIES[0], END);
    world.send(&[text(END)]);
    world.converge(200);
    stop(&mut world, 2);
    for (start, findings) in [(SKIPPED.end, 0), (0, 1)] {
        let path = file(&index_name(start));
        let whole = world.nodes[2].disk.get(&path).unwrap();
        for kept in [0, whole.len() - 16] {
            for len in [kept, whole.len()] {
                let mut torn = whole[..kept].to_vec();
                torn.resize(len, 0);
                world.nodes[2].disk.put(&path, &torn);
                assert_eq!(verify(&world, 2).len(), findings);
            }
        }
    }
}

#[test]
fn a_gap_that_has_lost_its_empty_segment_and_the_table_is_found_again() {
    let twice = Layout::Jumped(&[0, SKIPPED.start, 3_000, SKIPPED.end]);
    let shifted = Layout::Jumped(&[0, 3, SKIPPED.start, SKIPPED.end, SKIPPED.end + 5]);
    for (own, peers, lost) in [
        (JUMPED, JUMPED, &[SKIPPED.start][..]),
        (JUMPED, twice, &[SKIPPED.start]),
        (twice, JUMPED, &[SKIPPED.start]),
        (JUMPED, APART, &[SKIPPED.start]),
        (shifted, CONTINUED, &[SKIPPED.start]),
        (shifted, shifted, &[3, SKIPPED.start, SKIPPED.end]),
    ] {
        println!("{own:?} {peers:?} {lost:?}");
        let mut world = cluster([peers, peers, own], POLICIES[0], END);
        world.tick(100);
        let gaps = plane(&world, 2).gaps(group());
        restart_with_scrub(&mut world, 2, |disk| {
            delete(disk, &file("segments.table"));
            for start in lost {
                delete(disk, &file(&log_name(*start)));
                delete(disk, &file(&index_name(*start)));
            }
        });
        assert_whole_around(&gaps, &mut world, 2, END);
        assert_eq!(stored_bytes(&world.nodes[2].disk), 20 * BATCH);
        stop(&mut world, 2);
        assert_eq!(verify(&world, 2), []);
    }
}

#[test]
fn the_guessed_size_of_a_lost_gap_counts_for_no_limit() {
    let layout = Layout::Jumped(&[0, 3, SKIPPED.start, SKIPPED.end]);
    let mut world = cluster([layout; 3], POLICIES[0], END);
    world.tick(100);
    (0..3).for_each(|node| stop(&mut world, node));
    for node in 0..3 {
        delete(&mut world.nodes[node].disk, &file("segments.table"));
        delete(&mut world.nodes[node].disk, &file(&log_name(SKIPPED.start)));
        start(&mut world, node);
    }
    world.tick(600);
    assert!(world.primary().is_some());
    assert_eq!(stored_bytes(&world.nodes[0].disk), 20 * BATCH);
}
