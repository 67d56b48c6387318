//! Flushes that run out of space: how far they get, and what retention frees while they wait.

use std::ops::Range;

use biplane_journal::{DiskErrorKind, DiskOp, DiskVerb, DiskView as _, Fault};
use biplane_partition_plane::{DurabilityPolicy, Input, Limits, TopicOptions};

use crate::full_disks::segment_bytes;
use crate::held::{KEY, SEGMENT, SETTLE_TICKS, flushed, text};
use crate::support::space::SegmentSpace;
use crate::support::steps::{file, plane, restart_all, topic_of};
use crate::support::world::World;
use crate::support::*;

const POLICIES: [DurabilityPolicy; 2] = [DurabilityPolicy::Replicated, DurabilityPolicy::Persisted];
const SEGMENT_BATCHES: u64 = 3;
const EXPIRY_TICKS: u64 = 400;

fn batch_bytes() -> u64 {
    batch(&[text(0)]).len() as u64
}

/// Starts three replicas, which have the first `written` batches in their segments.
fn start(durability: DurabilityPolicy, written: u64, message_expiry: u64) -> World {
    let topic = TopicOptions {
        durability,
        segment_size: SEGMENT_BATCHES * batch_bytes(),
        message_expiry,
        ..TopicOptions::default()
    };
    let mut world = World::new(3, Limits::tiny(), spec(topic), 1);
    world.tick(100);
    (0..written).for_each(|number| assert_eq!(world.send(&[text(number)]), number));
    assert!(world.run_until(2_000, |world| flushed(world) == [written; 3]));
    world
}

fn limit_space(world: &mut World, batches: u64, has_neighbour: bool) {
    for node in &mut world.nodes {
        node.space.free = Some(batches * batch_bytes());
        node.space.has_neighbour = has_neighbour;
    }
}

fn add_space(world: &mut World) {
    for node in &mut world.nodes {
        node.space = SegmentSpace::default();
        node.conditions.is_disk_full = false;
    }
}

/// Commits batches within one tick, before any node can notice that its disk is full.
fn commit_at_once(world: &mut World, numbers: Range<u64>) {
    let primary = world.primary().unwrap();
    for number in numbers.clone() {
        let client = 0x100 + u128::from(number);
        world.submit(primary, send_request_to(group(), client, &[text(number)]));
    }
    world.settle();
    assert_eq!(world.status(primary).unwrap().committed_next, numbers.end);
}

fn report_full(world: &mut World) {
    for node in &mut world.nodes {
        node.conditions.is_disk_full = true;
    }
}

fn segment_starts(world: &World, node: usize) -> Vec<u64> {
    let folder = file(SEGMENT).parent().unwrap();
    let entries = world.nodes[node].disk.list(&folder).unwrap();
    let start = |name: &str| name.strip_suffix(".log")?.parse().ok();
    entries.iter().filter_map(|it| start(&it.name)).collect()
}

/// Every number of written and of waiting batches up to two segments, with space for 0 to 3 more.
fn all_cases() -> impl Iterator<Item = (DurabilityPolicy, u64, u64, u64)> {
    let counts = (1..=4).flat_map(|written| (1..=6).map(move |waiting| (written, waiting)));
    let sizes =
        counts.flat_map(|(written, waiting)| (0..4).map(move |free| (written, waiting, free)));
    sizes.flat_map(|(written, waiting, free)| POLICIES.map(|it| (it, written, waiting, free)))
}

fn assert_retention_frees((durability, written, waiting, free): (DurabilityPolicy, u64, u64, u64)) {
    for has_neighbour in [false, true] {
        let case = format!("{durability:?} {written}+{waiting}, {free} free, {has_neighbour}");
        let mut world = start(durability, written, EXPIRY_TICKS * 10_000);
        let end = written + waiting;
        limit_space(&mut world, free, has_neighbour);
        commit_at_once(&mut world, written..end);
        report_full(&mut world);
        let is_freed = |world: &World| (0..3).all(|node| segment_bytes(world, node) == 0);
        world.tick(EXPIRY_TICKS);
        assert!(
            world.run_until(1_000, is_freed),
            "{case}: {}",
            world.picture()
        );

        world.crash(2, has_neighbour);
        add_space(&mut world);
        world.boot(2);
        world.tick(300);
        assert_eq!(world.send(&[text(end)]), end, "{case}");
        world.tick(SETTLE_TICKS);
        for node in 0..3 {
            assert_eq!(world.all_messages(node), [(end, text(end))], "{case}");
        }
        assert_eq!(world.fenced, [], "{case}");
    }
}

#[test]
fn retention_frees_a_segment_that_the_waiting_batches_would_fill() {
    for durability in POLICIES {
        assert_retention_frees((durability, 1, 5, 0));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn retention_frees_all_segments_wherever_the_space_ends() {
    all_cases().for_each(assert_retention_frees);
}

#[test]
fn the_rest_of_a_removed_segment_ends_where_that_segment_would_have_ended() {
    for durability in POLICIES {
        let mut world = start(durability, 1, EXPIRY_TICKS * 10_000);
        limit_space(&mut world, 0, true);
        commit_at_once(&mut world, 1..6);
        // The consumer has not read the second segment, so retention keeps it.
        let store = store_request(0x77, 1, KEY, SEGMENT_BATCHES - 1);
        world.submit(world.primary().unwrap(), store);
        world.settle();
        report_full(&mut world);
        let is_freed = |world: &World| (0..3).all(|node| segment_bytes(world, node) == 0);
        assert!(world.run_until(2_000, is_freed), "{}", world.picture());
        add_space(&mut world);
        world.tick(300);
        for node in 0..3 {
            assert_eq!(segment_starts(&world, node), [3, 6], "{durability:?}");
        }
    }
}

#[test]
fn flushes_use_the_space_that_is_left_and_a_restart_finds_no_later_consumer_offset() {
    for free in 1..4 {
        let mut world = start(DurabilityPolicy::Replicated, 1, 0);
        limit_space(&mut world, free, false);
        commit_at_once(&mut world, 1..6);
        world.submit(world.primary().unwrap(), store_request(0x77, 1, KEY, 5));
        world.settle();
        report_full(&mut world);
        world.tick(200);
        assert_eq!(flushed(&world), [1 + free; 3]);
        add_space(&mut world);
        restart_all(&mut world, false);
        world.tick(300);
        let kept = Vec::from_iter((0..=free).map(|number| (number, text(number))));
        for node in 0..3 {
            assert_eq!(world.all_messages(node), kept);
            assert_eq!(plane(&world, node).stored_offset(group(), KEY), None);
        }
    }
}

#[test]
fn a_restart_does_not_skip_the_messages_of_a_segment_that_stayed_empty() {
    let ends = (4..=9).flat_map(|end| POLICIES.map(|durability| (durability, end)));
    for ((durability, end), ticks) in ends.flat_map(|it| [0, 5, 10].map(|ticks| (it, ticks))) {
        let mut world = start(durability, SEGMENT_BATCHES, 0);
        world.refused = |op| {
            let is_of_segment = [".log", ".index"].map(|it| op.path().name().ends_with(it));
            matches!(op, DiskOp::Write { data, .. } if !data.is_empty())
                && is_of_segment.contains(&true)
        };
        commit_at_once(&mut world, 3..end);
        world.tick(ticks);
        world.refused = |_| false;
        match durability {
            DurabilityPolicy::Persisted => restart_all(&mut world, false),
            // The peers still have the messages in memory.
            DurabilityPolicy::Replicated => {
                world.crash(2, false);
                world.boot(2);
            }
        }
        world.tick(300);
        let all = Vec::from_iter((0..end).map(|number| (number, text(number))));
        (0..3).for_each(|node| assert_eq!(world.all_messages(node), all, "after {ticks} ticks"));
    }
}

#[test]
fn a_single_node_that_is_killed_after_a_failed_flush_skips_no_offset() {
    // The second batch leaves space in its segment, or fills it.
    for (durability, batches) in POLICIES.into_iter().flat_map(|it| [(it, 3), (it, 2)]) {
        let topic = spec(topic_of(durability, batches * batch_bytes()));
        let mut single = Single::new(Limits::tiny());
        single.open(topic.clone());
        assert_eq!(single.send(0x77, 1, &[text(0)]).base_offset(), Some(0));
        single.disk.fail(Fault {
            verb: DiskVerb::Write,
            path: Some(file(SEGMENT)),
            kind: DiskErrorKind::NoSpace,
            after: 0,
        });
        single.step(Input::Submit {
            token: 1_000,
            group: group(),
            request: send_request(0x77, 2, &[text(1)]),
        });
        single.settle();
        single.crash(Limits::tiny());
        single.open(topic);
        let answer = single.send(0x78, 1, &[text(1)]);
        assert_eq!(answer.base_offset(), Some(1), "{durability:?}, {batches}");
    }
}
