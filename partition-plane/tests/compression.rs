//! Tests a replica whose host compresses segments, on a disk that is too small for their plain
//! bytes: state transfers, repairs, and the rolls that make segments compressible.

use biplane_journal::{Disk as _, DiskOp, DiskPath, DiskRequest, DiskView, MemoryDisk, QueueId};
use biplane_partition_plane::{DurabilityPolicy, Input, Limits, Log, TopicOptions};
use biplane_wire::GroupId;

use crate::support::host::Spec;
use crate::support::space::CompressingDisk;
use crate::support::steps::{lose_disk, topic_of};
use crate::support::world::World;
use crate::support::{group, send_request_to, spec};

const POLICIES: [DurabilityPolicy; 2] = [DurabilityPolicy::Replicated, DurabilityPolicy::Persisted];
const BATCH: u64 = 1_000;
const SEGMENT: u64 = 8 * BATCH;
const STORED_SEGMENT: u64 = SEGMENT / CompressingDisk::RATIO;
const BACKUP: usize = 2;

fn payload() -> Vec<u8> {
    vec![7; BATCH as usize - 256 - 48]
}

fn groups(world: &World) -> Vec<GroupId> {
    let specs = std::iter::once(&world.spec).chain(&world.siblings);
    specs.map(|spec| spec.group).collect()
}

fn folder(group: GroupId) -> DiskPath {
    let partition = group.unpack().unwrap().partition;
    DiskPath::new(&format!("streams/1/topics/2/partitions/{partition}")).unwrap()
}

/// Returns the segment files that have messages.
fn logs(world: &World, at: usize, group: GroupId) -> Vec<(DiskPath, Vec<u8>)> {
    let disk = &world.nodes[at].disk;
    let entries = disk.list(&folder(group)).unwrap();
    let names = entries.iter().filter(|it| it.name.ends_with(".log"));
    let paths = names.map(|it| folder(group).join(&it.name).unwrap());
    let files = paths.map(|path| (path.clone(), disk.get(&path).unwrap()));
    files.filter(|(_, bytes)| !bytes.is_empty()).collect()
}

fn started(options: TopicOptions, partitions: u32) -> World {
    let mut world = World::new(3, Limits::tiny(), spec(options.clone()), 1);
    let sibling = |number| Spec {
        group: GroupId::partition(1, 2, 3 + number).unwrap(),
        ..spec(options.clone())
    };
    world.add_siblings((1..partitions).map(sibling).collect());
    world.tick(110);
    world
}

fn small_segments(durability: DurabilityPolicy) -> TopicOptions {
    topic_of(durability, SEGMENT)
}

/// Sends so many batches to each partition, and lets the nodes sync them.
fn send(world: &mut World, batches: u64) {
    for _ in 0..batches {
        for group in groups(world) {
            let client = u128::from(world.random.next());
            let token = world.submit_to(0, group, send_request_to(group, client, &[payload()]));
            world.settle();
            assert!(world.run_until(500, |world| world.answers.contains_key(&token)));
            assert_eq!(world.answers.remove(&token).unwrap().status(), 0);
        }
        world.tick(1);
    }
    world.tick(600);
}

/// Gives the stopped backup a disk of `capacity` bytes, on which its sealed segments are
/// compressed.
fn shrink_disk(world: &mut World, capacity: u64) {
    let mut small = CompressingDisk::new(capacity);
    for group in groups(world) {
        for (path, bytes) in logs(world, BACKUP, group) {
            small.add(path, bytes.len() as u64, bytes.len() as u64 == SEGMENT);
        }
    }
    let node = &mut world.nodes[BACKUP];
    node.options.compresses = true;
    node.conditions.disk_room = 0;
    node.compressing = Some(small);
}

fn is_equal(world: &World) -> bool {
    let is_equal = |group| logs(world, BACKUP, group) == logs(world, 0, group);
    groups(world).into_iter().all(is_equal)
}

/// Waits until the backup has the primary's segments, and returns the requests that lacked space.
#[track_caller]
fn catch_up(world: &mut World) -> u64 {
    let is_done = (0..200).any(|_| {
        world.tick(50);
        is_equal(world)
    });
    assert!(is_done, "{}", world.picture());
    world.nodes[BACKUP].compressing.as_ref().unwrap().refusals
}

/// The documented need: the stored size, and one plain segment.
fn least_capacity(partitions: u64, sealed: u64) -> u64 {
    partitions * (sealed * STORED_SEGMENT + BATCH) + SEGMENT
}

#[test]
fn a_refill_needs_the_stored_size_and_one_plain_segment() {
    for durability in POLICIES {
        let mut world = started(small_segments(durability), 4);
        send(&mut world, 4 * 8 + 1);
        lose_disk(&mut world, BACKUP);
        shrink_disk(&mut world, least_capacity(4, 4));
        world.boot(BACKUP);
        assert_eq!(catch_up(&mut world), 0, "{durability:?}");
    }
}

#[test]
fn a_refill_keeps_what_it_has_compressed_across_crashes_and_slow_compressions() {
    let mut world = started(small_segments(DurabilityPolicy::Replicated), 2);
    send(&mut world, 6 * 8 + 1);
    lose_disk(&mut world, BACKUP);
    shrink_disk(&mut world, least_capacity(2, 6));
    world.boot(BACKUP);
    for is_power_cut in [false, true, false] {
        world.hold(BACKUP, |op| matches!(op, DiskOp::Read { len: 0, .. }));
        // That is longer than a peer keeps its offer.
        world.tick(500);
        world.release(BACKUP);
        world.hold(BACKUP, |op| matches!(op, DiskOp::Read { len: 0, .. }));
        world.tick(100);
        world.crash(BACKUP, is_power_cut);
        world.forget_held(BACKUP);
        assert!(!is_equal(&world));
        world.boot(BACKUP);
    }
    assert_eq!(catch_up(&mut world), 0);
    assert_eq!(world.nodes[BACKUP].cost.pulled, 2 * (6 * SEGMENT + BATCH));
}

#[test]
fn segments_that_were_staged_before_the_feature_level_are_compressed_too() {
    let mut world = started(small_segments(DurabilityPolicy::Replicated), 1);
    send(&mut world, 12 * 8 + 1);
    lose_disk(&mut world, BACKUP);
    shrink_disk(&mut world, 6 * SEGMENT);
    world.nodes[BACKUP].conditions.features.compression = false;
    world.boot(BACKUP);
    let refusals = |world: &World| world.nodes[BACKUP].compressing.as_ref().unwrap().refusals;
    assert!(world.run_until(1_000, |world| refusals(world) > 0));
    // The disk is full of plain segments now, so some must make room for the first copy.
    world.nodes[BACKUP].conditions.features.compression = true;
    catch_up(&mut world);
}

#[test]
fn a_returning_replica_keeps_equal_segments_and_compresses_its_continued_one() {
    for durability in POLICIES {
        let mut world = started(small_segments(durability), 3);
        send(&mut world, 3 * 8 + 1);
        world.crash(BACKUP, false);
        send(&mut world, 12 * 8);
        // The old last segments stay until the install.
        shrink_disk(&mut world, least_capacity(3, 15) + 3 * BATCH);
        world.boot(BACKUP);
        assert_eq!(catch_up(&mut world), 0, "{durability:?}");
        assert_eq!(world.nodes[BACKUP].cost.pulled, 3 * (12 * SEGMENT + BATCH));
    }
}

#[test]
fn a_returning_replica_makes_room_of_what_its_peers_have_dropped_or_purged() {
    for (durability, is_purged) in POLICIES
        .into_iter()
        .flat_map(|it| [(it, false), (it, true)])
    {
        let mut world = started(small_segments(durability), 1);
        send(&mut world, 12 * 8 + 1);
        world.crash(BACKUP, false);
        if !is_purged {
            send(&mut world, 12 * 8);
        }
        world.spec.purge_generation = is_purged.into();
        world.spec.deleted_up_to = if is_purged { 0 } else { 13 * 8 - 1 };
        (0..2).for_each(|at| world.update(at, world.spec.clone()));
        world.tick(300);
        send(&mut world, if is_purged { 12 * 8 + 1 } else { 8 });
        assert_eq!(logs(&world, 0, group()).len(), 13);
        shrink_disk(&mut world, least_capacity(1, 13));
        world.boot(BACKUP);
        catch_up(&mut world);
    }
}

#[test]
fn deleted_segments_are_repaired_and_compressed_one_at_a_time() {
    let mut world = started(small_segments(DurabilityPolicy::Replicated), 3);
    send(&mut world, 5 * 8 + 1);
    world.step(BACKUP, Input::FlushAll);
    world.settle();
    world.crash(BACKUP, false);
    for group in groups(&world) {
        for (path, _) in logs(&world, BACKUP, group).into_iter().take(5) {
            let (queue, op) = (QueueId(0), DiskOp::Remove { path });
            let disk = &mut world.nodes[BACKUP].disk;
            disk.submit(DiskRequest {
                queue,
                token: 0,
                op,
            });
            disk.poll().unwrap().result.unwrap();
        }
    }
    shrink_disk(&mut world, least_capacity(3, 5));
    world.boot(BACKUP);
    assert_eq!(catch_up(&mut world), 0);
    assert_eq!(world.nodes[BACKUP].cost.pulled, 0);
}

#[test]
fn a_long_repair_of_ops_gives_way_to_a_transfer_only_if_space_is_short() {
    for (disk_room, is_short) in [(u64::MAX, false), (4 * SEGMENT, true)] {
        // With these limits the peers keep all ops in memory.
        let options = small_segments(DurabilityPolicy::Replicated);
        let limits = Limits {
            transfer_block_bytes: 4 << 10,
            ..Limits::default()
        };
        let mut world = World::new(3, limits, spec(options), 1);
        send(&mut world, 1);
        world.crash(BACKUP, false);
        send(&mut world, 8 * 8);
        shrink_disk(&mut world, disk_room);
        world.nodes[BACKUP].conditions.disk_room = disk_room;
        world.boot(BACKUP);
        assert_eq!(catch_up(&mut world), 0);
        assert_eq!(world.nodes[BACKUP].cost.pulled > 0, is_short);
    }
}

#[test]
fn a_backup_leaves_the_last_free_space_to_a_busy_compressor() {
    let mut world = started(small_segments(DurabilityPolicy::Replicated), 1);
    world.crash(BACKUP, false);
    shrink_disk(&mut world, u64::MAX);
    world.nodes[BACKUP].conditions.disk_room = u64::MAX;
    world.nodes[BACKUP].conditions.is_compressor_busy = true;
    world.boot(BACKUP);
    send(&mut world, 1);
    world.nodes[BACKUP].conditions.disk_room = 0;
    world.tick(1);
    send(&mut world, 3);
    assert_eq!(world.status(BACKUP).unwrap().committed_next, 1);
    world.nodes[BACKUP].conditions.is_compressor_busy = false;
    catch_up(&mut world);
}

/// Gives these nodes no space for messages, and an idle compressor with so much room.
fn fill(world: &mut World, nodes: &[usize], room: u64) {
    for &at in nodes {
        world.crash(at, false);
        let node = &mut world.nodes[at];
        node.options.compresses = true;
        (node.conditions.disk_room, node.conditions.compression_room) = (0, room);
        world.boot(at);
        world.tick(300);
    }
}

#[test]
fn a_burst_of_sends_takes_only_a_part_of_the_room_for_compression() {
    const ROOM: u64 = 64 * BATCH;
    for durability in POLICIES {
        let mut world = started(small_segments(durability), 1);
        fill(&mut world, &[BACKUP], ROOM);
        for client in 1..=u128::from(ROOM / BATCH) {
            world.submit(0, send_request_to(group(), client, &[payload()]));
            world.settle();
        }
        assert_eq!(world.status(0).unwrap().committed_next, ROOM / BATCH);
        let taken = world.status(BACKUP).unwrap().committed_next * BATCH;
        assert!((1..ROOM / 2).contains(&taken), "{durability:?}: {taken}");
        world.nodes[BACKUP].conditions.disk_room = u64::MAX;
        let is_done = world.run_until(10_000, is_equal);
        assert!(is_done, "{}", world.picture());
    }
}

#[test]
fn sends_commit_although_all_replicas_are_throttled() {
    for durability in POLICIES {
        let mut world = started(small_segments(durability), 1);
        fill(&mut world, &[0, 1, 2], 32 * BATCH);
        let primary = world.primary().unwrap();
        for client in 1..=24 {
            let token = world.submit(primary, send_request_to(group(), client, &[payload()]));
            assert!(world.run_until(1_000, |world| world.answers.contains_key(&token)));
            assert_eq!(world.answers.remove(&token).unwrap().status(), 0);
        }
    }
}

/// An idle primary skips most work for such an acknowledgement, and asserts that none was due.
#[test]
fn a_late_acknowledgement_may_find_the_primary_without_space() {
    for wait in [0, 1, 100] {
        let mut world = started(small_segments(DurabilityPolicy::Persisted), 1);
        fill(&mut world, &[0, 1, 2], 32 * BATCH);
        for node in &mut world.nodes {
            node.conditions.disk_room = u64::MAX;
        }
        let primary = world.primary().unwrap();
        let slow = (primary + 1) % 3;
        for _ in 0..20 {
            world.send(&[payload()]);
        }
        world.hold(slow, |op| op.path().as_str().contains("prepares"));
        world.send(&[payload()]);
        world.tick(wait);
        world.nodes[primary].conditions.disk_room = 0;
        world.tick(1);
        world.release(slow);
        world.settle();
        assert!(world.run_until(1_000, is_equal), "{}", world.picture());
    }
}

#[test]
fn a_primary_that_compresses_rolls_default_segments_at_an_eighth_on_all_replicas() {
    type Change = fn(&mut World, &mut Log);
    let cases: [(&str, Change, usize); 8] = [
        ("the default", |_, _| {}, 3),
        ("a limit", |_, log| log.options.max_topic_size = 1 << 40, 3),
        (
            "no prompt retention",
            |_, log| log.has_prompt_retention = false,
            3,
        ),
        (
            "a limit without prompt retention",
            |_, log| (log.options.max_topic_size, log.has_prompt_retention) = (1 << 40, false),
            1,
        ),
        ("another size", |_, log| log.options.segment_size += 512, 1),
        ("preallocation", |_, log| log.is_preallocating = true, 1),
        (
            "level 0",
            |world, _| world.nodes[0].conditions.features.retention_markers = false,
            1,
        ),
        (
            "no setting",
            |world, _| world.nodes[0].options.compresses = false,
            1,
        ),
    ];
    for (name, change, segments) in cases {
        let mut world = started(TopicOptions::default(), 1);
        world.nodes[0].options.compresses = true;
        world.nodes[0].options.default_segment_size = 8 * SEGMENT;
        let mut log = world.spec.log();
        log.options.segment_size = 8 * SEGMENT;
        change(&mut world, &mut log);
        world.spec.options = log.options.clone();
        (0..3).for_each(|at| world.crash(at, false));
        world.spec.is_new = true;
        for at in 0..3 {
            world.nodes[at].disk = MemoryDisk::new();
            world.boot(at);
            world.call(at, |plane, out| plane.update(log.clone(), out).unwrap());
        }
        world.tick(110);
        send(&mut world, 2 * 8 + 1);
        assert_eq!(logs(&world, 0, group()).len(), segments, "{name}");
        assert!(is_equal(&world), "{name}");
    }
}
