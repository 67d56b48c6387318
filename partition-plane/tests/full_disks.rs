//! Disks with nothing but their reserve left: which deferred ops are written, and what a purge or
//! a deletion removes while the prepare logs wait for space.

use biplane_journal::{DiskErrorKind, DiskPath, DiskVerb, DiskView as _, Fault};
use biplane_partition_plane::{DurabilityPolicy, Input, Limits, TopicOptions};
use biplane_wire::GroupId;

use crate::held::{KEY, SEGMENT, SETTLE_TICKS, assert_serves, fill, flushed, start_as, text};
use crate::support::host::Spec;
use crate::support::steps::{file, restart_all, topic_of};
use crate::support::world::World;
use crate::support::*;

/// The tail log is synced by then.
const SYNC_TICKS: u64 = 150;

fn start(durability: DurabilityPolicy, segment_size: u64) -> World {
    let topic = topic_of(durability, segment_size);
    start_as(Limits::default(), topic, |_| {})
}

fn set_full(world: &mut World, is_full: bool) {
    for node in &mut world.nodes {
        node.conditions.is_disk_full = is_full;
        node.conditions.disk_room = if is_full { 0 } else { u64::MAX };
    }
    world.tick(SETTLE_TICKS);
}

fn purge(world: &mut World) {
    world.spec.purge_generation = 1;
    (0..3).for_each(|node| world.update(node, world.spec.clone()));
}

pub(crate) fn segment_bytes(world: &World, node: usize) -> usize {
    let disk = &world.nodes[node].disk;
    let entries = disk.list(&file(SEGMENT).parent().unwrap()).unwrap();
    let segments = entries.iter().filter(|entry| entry.name.ends_with(".log"));
    let lengths = segments.map(|entry| disk.get(&file(&entry.name)).unwrap().len());
    lengths.sum()
}

#[test]
fn held_messages_take_the_reserve_only_for_an_offset_that_no_log_has() {
    for (durability, written) in [
        (DurabilityPolicy::Replicated, 5),
        (DurabilityPolicy::Persisted, 1),
    ] {
        let mut world = start(durability, 1 << 20);
        fill(&mut world, 1..4);
        world.send(&[text(4)]);
        world.tick(SYNC_TICKS);
        set_full(&mut world, true);
        assert_eq!(flushed(&world), [1; 3]);
        let token = world.submit(world.primary().unwrap(), store_request(0x77, 9, KEY, 4));
        world.tick(25);
        assert_eq!(world.answers[&token].status(), 0);
        assert_eq!(flushed(&world), [written; 3]);
        restart_all(&mut world, false);
        assert_serves(&mut world, 5);
    }
}

/// The deferred messages are written once the log has grown, because it cannot shrink before.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn stored_offsets_do_not_let_a_prepare_log_use_up_the_reserve() {
    let mut world = start(DurabilityPolicy::Persisted, 1 << 20);
    fill(&mut world, 1..5);
    set_full(&mut world, true);
    let log = file("prepares-7/prepares.wal");
    for number in 10..1_000 {
        let request = store_request(0x77, number, KEY, number % 5);
        let token = world.submit(world.primary().unwrap(), request);
        world.tick(1);
        assert_eq!(world.answers[&token].status(), 0);
        for node in &world.nodes {
            let len = node.disk.len(&log).unwrap().unwrap();
            assert!(len < 48 << 10, "{len} bytes after store {number}");
        }
    }
    restart_all(&mut world, true);
    assert_serves(&mut world, 5);
}

/// More logs than may compact at once, and none of them gets another op from a client.
#[test]
fn idle_prepare_logs_give_their_space_back_to_a_full_disk() {
    let mut world = World::new(3, Limits::default(), spec(TopicOptions::persisted()), 1);
    let ids = 4..24;
    let sibling = |id| Spec {
        group: GroupId::partition(1, 2, id).unwrap(),
        ..spec(TopicOptions::persisted())
    };
    world.add_siblings(ids.clone().map(sibling).collect());
    world.tick(SETTLE_TICKS);
    for id in ids.clone() {
        let group = sibling(id).group;
        let (count, kib) = [(1, 200), (5, 10)][id as usize % 2];
        for client in 1..=count {
            let send = send_request_to(group, client, &[vec![7; kib << 10]]);
            let token = world.submit_to(0, group, send);
            world.tick(2);
            assert_eq!(world.answers[&token].status(), 0);
        }
    }
    set_full(&mut world, true);
    world.tick(200);
    for id in ids {
        let log = format!("streams/1/topics/2/partitions/{id}/prepares-7/prepares.wal");
        for node in &world.nodes {
            let len = node.disk.len(&DiskPath::new(&log).unwrap()).unwrap();
            assert!(len.unwrap() < 32 << 10, "{len:?} bytes in {log}");
        }
    }
}

#[test]
fn held_messages_that_spared_the_reserve_are_written_with_space_or_at_a_stop() {
    let mut world = start(DurabilityPolicy::Replicated, 1 << 20);
    fill(&mut world, 1..5);
    world.tick(SYNC_TICKS);
    set_full(&mut world, true);
    world.step(1, Input::FlushAll);
    world.tick(2);
    assert_eq!(flushed(&world), [1, 5, 1]);
    set_full(&mut world, false);
    assert_eq!(flushed(&world), [5; 3]);
}

#[test]
fn a_purge_frees_the_segments_before_the_prepare_logs_have_its_marker() {
    for loses_power in [false, true] {
        let mut world = start(DurabilityPolicy::Persisted, 1_000);
        fill(&mut world, 1..9);
        set_full(&mut world, true);
        world.stuck_logs = vec![0, 1, 2];
        purge(&mut world);
        world.tick(SETTLE_TICKS);
        assert_eq!([0, 1, 2].map(|node| segment_bytes(&world, node)), [0; 3]);
        world.stuck_logs.clear();
        restart_all(&mut world, loses_power);
        set_full(&mut world, false);
        // The stored offset keeps the numbering, although the segments went before the marker.
        assert_eq!(world.send(&[text(9)]), 9);
        world.tick(200);
        (0..3).for_each(|node| assert_eq!(world.all_messages(node), [(9, text(9))]));
        assert_eq!(world.fenced, []);
    }
}

#[test]
fn a_deletion_frees_the_segments_while_a_write_of_the_prepare_log_waits() {
    let mut world = start(DurabilityPolicy::Persisted, 1_000);
    fill(&mut world, 1..9);
    world.stuck_logs = vec![0, 1, 2];
    let send = send_request_to(group(), 0x55, &[text(9)]);
    world.submit(world.primary().unwrap(), send);
    set_full(&mut world, true);
    (0..3).for_each(|node| world.step(node, Input::CloseGroup { group: group() }));
    world.tick(2);
    assert_eq!([0, 1, 2].map(|node| segment_bytes(&world, node)), [0; 3]);
}

#[test]
fn a_purge_removes_the_segment_that_a_failed_flush_has_begun() {
    let mut world = start(DurabilityPolicy::Replicated, 1_000);
    let second = 1_000_u64.div_ceil(batch(&[text(0)]).len() as u64);
    let fault = Fault {
        verb: DiskVerb::Write,
        path: Some(file(&format!("{second:020}.index"))),
        kind: DiskErrorKind::Io(None),
        after: 0,
    };
    for node in &mut world.nodes {
        (0..1_000).for_each(|_| node.disk.fail(fault.clone()));
    }
    for number in 1..=second {
        world.send(&[text(number)]);
    }
    world.tick(SETTLE_TICKS);
    assert!(segment_bytes(&world, 0) > world.nodes[0].disk.get(&file(SEGMENT)).unwrap().len());
    set_full(&mut world, true);
    purge(&mut world);
    world.tick(200);
    assert_eq!([0, 1, 2].map(|node| segment_bytes(&world, node)), [0; 3]);
}
