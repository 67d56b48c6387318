//! Damaged, cut and missing files: what is served, what is repaired, and what a start reads.

use std::cell::Cell;
use std::ops::Range;

use biplane_journal::{
    DirEntry, DiskError, DiskErrorKind, DiskPath, DiskVerb, DiskView, Fate, Fault, MemoryDisk,
};
use biplane_partition_plane::recovery;
use biplane_partition_plane::{
    ConsumerKey, DurabilityPolicy, GroupSelection, Limits, LossCause, Strategy, status,
};
use biplane_vsr::Unready;

use crate::support::steps::{
    FOLDER, delete, file, identity, plane, segments_of, stop_cleanly, topic_of,
};
use crate::support::world::World;
use crate::support::*;

const POLICIES: [DurabilityPolicy; 2] = [DurabilityPolicy::Replicated, DurabilityPolicy::Persisted];
/// Bytes of a batch with one message. A segment has ten, and the active one starts at offset 40.
const BATCH: u64 = 256 + 48 + 696;
const COUNT: u64 = 45;
const LEASE: u64 = 100;
const KEY: ConsumerKey = ConsumerKey::Consumer(1);

fn text(n: u64) -> Vec<u8> {
    format!("{n:>696}").into_bytes()
}

fn log(start: u64) -> DiskPath {
    file(&format!("{start:020}.log"))
}

fn all(world: &World) -> Range<usize> {
    0..world.nodes.len()
}

/// A running partition with `COUNT` messages and a consumer offset.
fn filled(count: usize, durability: DurabilityPolicy) -> World {
    let options = topic_of(durability, 10 * BATCH);
    let mut world = World::new(count, Limits::tiny(), spec(options), 1);
    for at in all(&world) {
        world.crash(at, false);
        let options = &mut world.nodes[at].options;
        (options.offset_lease, options.page_cache_id) = (LEASE, u64::MAX);
        (options.scrub_bytes_per_second, options.scrub_interval_ticks) = (1 << 30, 300);
    }
    start(&mut world);
    (0..COUNT).for_each(|n| assert_eq!(world.send(&[text(n)]), n));
    world.submit(world.primary().unwrap(), store_request(0x77, 1, KEY, 7));
    world.tick(20);
    world.converge(200);
    world
}

fn stop(world: &mut World) {
    all(world).for_each(|at| stop_cleanly(world, at));
}

fn stopped(count: usize, durability: DurabilityPolicy) -> World {
    let mut world = filled(count, durability);
    stop(&mut world);
    world
}

fn start(world: &mut World) {
    for at in all(world) {
        if world.nodes[at].plane.is_none() {
            world.boot(at);
            world.nodes[at].options.stopped_cleanly = false;
            world.nodes[at].options.accept_damage = GroupSelection::None;
        }
    }
    world.settle();
}

fn unready(world: &World, at: usize) -> Option<Unready> {
    plane(world, at).unready().next().map(|(_, reason)| reason)
}

/// Starts the nodes that are down, and waits for a whole pass of the scrub and for `reason`.
fn start_until(world: &mut World, reason: Option<Unready>) {
    start(world);
    let passes = |world: &World, at| plane(world, at).scrub_totals().passes;
    let before: Vec<_> = all(world).map(|at| passes(world, at)).collect();
    let is_done = |world: &World| {
        all(world).all(|at| passes(world, at) > before[at] + 1 && unready(world, at) == reason)
    };
    let is_done = world.run_until(6_000, is_done);
    let reasons: Vec<_> = all(world).map(|at| unready(world, at)).collect();
    assert!(is_done, "{reasons:?} {}", world.picture());
}

fn expect(world: &mut World, at: usize, offsets: impl Iterator<Item = u64>) {
    let found = world.all_messages(at);
    let numbers: Vec<_> = found.iter().map(|it| it.0).collect();
    assert_eq!(numbers, offsets.collect::<Vec<_>>(), "node {at}");
    assert!(
        found
            .iter()
            .all(|(n, payload)| *n >= COUNT || *payload == text(*n))
    );
}

fn damaged_offsets(world: &World, at: usize) -> Vec<Range<u64>> {
    plane(world, at)
        .damage()
        .filter_map(|it| it.offsets)
        .collect()
}

fn losses(world: &mut World, at: usize) -> Vec<LossCause> {
    let losses = world.call(at, |plane, _| plane.take_losses());
    losses.iter().map(|loss| loss.cause).collect()
}

fn quarantined(disk: &MemoryDisk) -> Vec<Vec<u8>> {
    let parent = DiskPath::new(FOLDER).unwrap().parent().unwrap();
    let below = |dir: DiskPath| {
        let entries = disk.list(&dir).unwrap().into_iter();
        entries.map(move |it| dir.join(&it.name).unwrap())
    };
    let fenced = below(parent).filter(|it| it.name().contains(".fenced."));
    fenced
        .flat_map(below)
        .filter_map(|it| disk.get(&it))
        .collect()
}

#[derive(Debug, Clone, Copy)]
enum Harm {
    Flip(u64),
    Zero(u64, u64),
    Cut(u64),
    Remove,
}

fn harm(disk: &mut MemoryDisk, path: &DiskPath, harm: Harm) {
    let mut bytes = disk.get(path).unwrap_or_else(|| panic!("{path} exists"));
    match harm {
        Harm::Flip(at) => bytes[at as usize] ^= 0x10,
        Harm::Zero(from, to) => bytes[from as usize..to as usize].fill(0),
        Harm::Cut(by) => bytes.truncate(bytes.len().saturating_sub(by as usize)),
        Harm::Remove => {
            delete(disk, path);
            return disk.crash_keeping_all();
        }
    }
    disk.put(path, &bytes);
}

/// A segment, what happens to it, and the offsets that this costs.
const HARMS: [(u64, Harm, Range<u64>); 10] = [
    (0, Harm::Flip(BATCH + 500), 1..2),
    (0, Harm::Flip(8), 0..1),
    (0, Harm::Remove, 0..10),
    (10, Harm::Flip(2 * BATCH + 33), 12..13),
    (10, Harm::Zero(3 * BATCH - 9, 5 * BATCH + 60), 12..16),
    (20, Harm::Cut(1), 29..30),
    (20, Harm::Remove, 20..30),
    (40, Harm::Cut(1), 44..45),
    (40, Harm::Cut(2 * BATCH), 43..45),
    (40, Harm::Remove, 40..45),
];

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn on_a_single_node_damage_costs_only_its_offsets_and_only_once_it_is_accepted() {
    for (policy, (segment, what, lost)) in POLICIES.iter().flat_map(|p| HARMS.map(|it| (*p, it))) {
        println!("{policy:?} {segment} {what:?}");
        let mut world = stopped(1, policy);
        harm(&mut world.nodes[0].disk, &log(segment), what);
        let damaged = world.nodes[0].disk.get(&log(segment)).unwrap_or_default();
        let listed = verify(&world, 0).into_iter().filter_map(|it| it.offsets);
        assert_eq!(listed.collect::<Vec<_>>(), std::slice::from_ref(&lost));
        start_until(&mut world, Some(Unready::DamageUnrepaired));
        assert_eq!(damaged_offsets(&world, 0), std::slice::from_ref(&lost));
        assert_eq!(world.send(&[text(COUNT)]), COUNT);
        for n in 0..=COUNT {
            let reply = world.poll(0, poll_query(Strategy::Offset(n), 1));
            if lost.contains(&n) {
                assert_eq!(reply.status, status::NOT_ACCEPTED)
            } else {
                assert_eq!(messages(&reply), [(n, text(n))])
            }
        }
        stop(&mut world);
        let now = world.nodes[0].disk.get(&log(segment)).unwrap_or_default();
        assert!(now.starts_with(&damaged));
        start(&mut world);
        assert!(unready(&world, 0).is_some(), "a restart remembers it");

        stop(&mut world);
        world.nodes[0].options.accept_damage = GroupSelection::All;
        start_until(&mut world, None);
        assert_eq!(losses(&mut world, 0), [LossCause::DamageAccepted]);
        if let Harm::Flip(at) = what {
            let batch = &damaged[(at / BATCH * BATCH) as usize..][..BATCH as usize];
            assert_eq!(quarantined(&world.nodes[0].disk), [batch]);
        }
        stop(&mut world);
        assert_eq!(verify(&world, 0), []);
        start(&mut world);
        expect(&mut world, 0, (0..=COUNT).filter(|n| !lost.contains(n)));
    }
}

fn verify(world: &World, at: usize) -> Vec<biplane_partition_plane::Damage> {
    let (node, disk) = (identity(world, at), &world.nodes[at].disk);
    recovery::verify(node, &world.limits, &world.spec.log(), disk, &mut |_| {}).unwrap()
}

fn segments(world: &World, at: usize) -> Vec<Option<Vec<u8>>> {
    let starts = (0..COUNT).step_by(10);
    starts
        .map(|start| world.nodes[at].disk.get(&log(start)))
        .collect()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn any_replica_repairs_any_segment_and_keeps_the_rest() {
    for policy in POLICIES {
        let mut world = filled(3, policy);
        let whole = segments(&world, 0);
        for (round, (segment, what, _)) in HARMS.into_iter().enumerate() {
            println!("{policy:?} {segment} {what:?}");
            stop(&mut world);
            harm(&mut world.nodes[round % 3].disk, &log(segment), what);
            start_until(&mut world, None);
            assert_eq!(segments(&world, round % 3), whole);
            assert_eq!(plane(&world, round % 3).scrub_totals().repaired, 1);
            assert_eq!(world.fenced, []);
        }
    }
}

#[test]
fn replicas_that_are_all_damaged_in_one_segment_heal_each_other() {
    let harms = [
        Harm::Remove,
        Harm::Zero(0, 4 * BATCH),
        Harm::Zero(4 * BATCH, 10 * BATCH),
    ];
    for (policy, turn) in POLICIES
        .into_iter()
        .flat_map(|it| [(it, 0), (it, 1), (it, 2)])
    {
        let mut world = stopped(3, policy);
        let whole = segments(&world, 0);
        for at in 0..3 {
            let disk = &mut world.nodes[at].disk;
            harm(disk, &log(10), harms[(at + turn) % 3]);
            harm(disk, &log(40), Harm::Flip(at as u64 * BATCH + 400));
        }
        start_until(&mut world, None);
        (0..3).for_each(|at| assert_eq!(segments(&world, at), whole));
    }
}

#[test]
fn segments_that_are_lost_with_the_ledger_take_their_bounds_from_a_peer() {
    let mut world = stopped(3, DurabilityPolicy::Replicated);
    let (whole, disk) = (segments(&world, 0), &mut world.nodes[1].disk);
    harm(disk, &log(0), Harm::Cut(2_500));
    for path in [
        log(10),
        log(20),
        file("segments.table"),
        file("segments.end"),
    ] {
        harm(disk, &path, Harm::Remove);
    }
    start_until(&mut world, None);
    assert_eq!(segments(&world, 1), whole);
    let stats = |at| plane(&world, at).stats(group());
    assert_eq!(stats(1), stats(0));
}

#[test]
fn a_loss_is_accepted_on_one_node_and_the_gap_reaches_the_others_and_a_new_disk() {
    let mut world = stopped(3, DurabilityPolicy::Persisted);
    harm(&mut world.nodes[0].disk, &log(10), Harm::Remove);
    harm(&mut world.nodes[1].disk, &log(10), Harm::Flip(4 * BATCH));
    harm(
        &mut world.nodes[2].disk,
        &log(10),
        Harm::Zero(3 * BATCH, 6 * BATCH),
    );
    start_until(&mut world, Some(Unready::DamageUnrepaired));
    (0..3).for_each(|at| assert_eq!(damaged_offsets(&world, at), [Range { start: 14, end: 15 }]));
    assert_eq!(world.send(&[text(COUNT)]), COUNT);
    stop_cleanly(&mut world, 1);
    world.nodes[1].options.accept_damage = GroupSelection::Groups([group()].into());
    start_until(&mut world, None);
    world.crash(2, false);
    (world.nodes[2].disk, world.nodes[2].refilled_revision) = (MemoryDisk::new(), 7);
    start_until(&mut world, None);
    (0..3).for_each(|at| expect(&mut world, at, (0..=COUNT).filter(|n| *n != 14)));
}

#[test]
fn a_poll_or_a_transfer_finds_damage_without_the_scrub() {
    for is_transfer in [false, true] {
        let mut world = filled(3, DurabilityPolicy::Replicated);
        world.tick(700);
        stop(&mut world);
        (0..3).for_each(|at| world.nodes[at].options.scrub_bytes_per_second = 0);
        start(&mut world);
        assert_eq!(world.send(&[text(COUNT)]), COUNT);
        world.converge(2_000);
        let (primary, whole) = (world.primary().unwrap(), segments(&world, 0));
        let (holder, other) = ((primary + 1) % 3, (primary + 2) % 3);
        harm(&mut world.nodes[primary].disk, &log(0), Harm::Flip(3_500));
        harm(&mut world.nodes[holder].disk, &log(0), Harm::Flip(5_500));
        if is_transfer {
            world.crash(other, false);
            (
                world.nodes[other].disk,
                world.nodes[other].refilled_revision,
            ) = (MemoryDisk::new(), 7);
            world.boot(other);
        } else {
            let reply = world.poll(primary, poll_query(Strategy::First, 10));
            assert_eq!(messages(&reply).len(), 3);
        }
        let is_whole = |world: &World| {
            [primary, other]
                .iter()
                .all(|at| segments(world, *at) == whole)
        };
        assert!(world.run_until(6_000, is_whole), "{}", world.picture());
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_other_file_may_be_damaged_cut_or_missing() {
    let names = [
        "00000000000000000010.index",
        "00000000000000000040.index",
        "segments.end",
        "segments.table",
        "superblock.a",
        "superblock.b",
        "offsets/consumers/1",
        "prepares-7/prepares.wal",
    ];
    for (count, policy) in [1, 3].into_iter().flat_map(|n| POLICIES.map(|it| (n, it))) {
        let mut world = filled(count, policy);
        let harms = [Harm::Flip(9), Harm::Cut(9), Harm::Remove];
        let cases = names
            .into_iter()
            .flat_map(|name| harms.map(|it| (name, it)));
        for (round, (name, what)) in cases.enumerate() {
            println!("{count} {policy:?} {name} {what:?}");
            let at = round % count;
            stop_cleanly(&mut world, at);
            if world.nodes[at].disk.get(&file(name)).is_some() {
                harm(&mut world.nodes[at].disk, &file(name), what);
            }
            start_until(&mut world, None);
            expect(&mut world, at, 0..COUNT);
            if count == 1 && name.starts_with("offsets") {
                assert_eq!(losses(&mut world, at), [LossCause::ConsumerOffsetLost]);
                world.submit(at, store_request(0x77, round as u64, KEY, 7));
                world.settle();
            }
            assert_eq!(plane(&world, at).stored_offsets(group()), [(KEY, 7)]);
            // The last record of a prepare log, once applied, is not repaired but superseded.
            world.submit(
                world.primary().unwrap(),
                store_request(0x79, round as u64 + 1, KEY, 7),
            );
            world.tick(20);
            stop_cleanly(&mut world, at);
            assert_eq!(verify(&world, at), []);
            start_until(&mut world, None);
        }
        assert_eq!(world.send(&[text(COUNT)]), COUNT);
    }
}

#[test]
fn a_damaged_consumer_offset_waits_for_the_node_that_has_the_last_copy() {
    let mut world = stopped(3, DurabilityPolicy::Persisted);
    for at in [0, 1] {
        let disk = &mut world.nodes[at].disk;
        harm(disk, &file("offsets/consumers/1"), Harm::Flip(9));
        world.boot(at);
    }
    world.tick(3_000);
    start_until(&mut world, None);
    for at in all(&world) {
        assert_eq!(losses(&mut world, at), []);
        assert_eq!(plane(&world, at).stored_offsets(group()), [(KEY, 7)]);
    }
}

#[test]
fn an_offset_that_was_deleted_before_a_crash_is_no_loss_after_the_next_stop() {
    let mut world = stopped(1, DurabilityPolicy::Replicated);
    let node = &mut world.nodes[0];
    harm(&mut node.disk, &file("offsets/consumers/1"), Harm::Remove);
    node.options.stopped_cleanly = false;
    start(&mut world);
    stop(&mut world);
    start_until(&mut world, None);
    assert_eq!(losses(&mut world, 0), []);
}

#[test]
fn a_single_node_reuses_no_offset_and_skips_none_after_a_kill() {
    for policy in POLICIES {
        let mut world = filled(1, policy);
        world.crash(0, false);
        start(&mut world);
        assert_eq!(world.send(&[text(COUNT)]), COUNT);
        let mut last = COUNT;
        for cut in [1, BATCH] {
            world.crash(0, false);
            let disk = &mut world.nodes[0].disk;
            let names = disk.list(&file("segments.end").parent().unwrap()).unwrap();
            let newest = names.iter().rfind(|it| it.name.ends_with(".log")).unwrap();
            harm(disk, &file(&newest.name), Harm::Cut(cut));
            start(&mut world);
            let offset = world.send(&[text(0)]);
            assert!((last + 1..=last + 1 + LEASE).contains(&offset), "{offset}");
            last = offset;
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_power_cut_needs_no_operator_whatever_reached_the_disk() {
    let mut random = Random::new(seed("power cuts", 1));
    for (count, policy) in [1, 3].into_iter().flat_map(|n| POLICIES.map(|it| (n, it))) {
        let mut world = filled(count, policy);
        let mut acknowledged: Vec<u64> = (0..COUNT).collect();
        for cut in 2..30 {
            for _ in 0..random.below(14) {
                let offset = world.send(&[text(0), text(1)]);
                assert!(count > 1 || Some(&offset) > acknowledged.last());
                acknowledged.extend([offset, offset + 1]);
            }
            assert!(world.run_until(2_000, |world| world.primary().is_some()));
            let primary = world.primary().unwrap();
            let steps = world.nodes[primary].disk.steps_done() + random.below(12);
            world.nodes[primary].disk.halt_after(steps);
            world.submit(primary, send_request(0x78, cut, &[text(0), text(1)]));
            world.settle();
            for at in 0..count {
                world.nodes[at].disk.crash(&mut |_| match random.below(4) {
                    0 => Fate::Lose,
                    1 => Fate::Torn { keep: 1..9 },
                    _ => Fate::Keep,
                });
                world.crash(at, false);
                world.nodes[at].options.page_cache_id = cut;
            }
            start_until(&mut world, None);
            let served = world.all_messages(0);
            let has = |offset: &u64| served.binary_search_by_key(offset, |it| it.0).is_ok();
            assert!(policy == DurabilityPolicy::Replicated || acknowledged.iter().all(has));
        }
    }
}

#[test]
fn bytes_are_written_again_after_their_sync_failed() {
    let mut world = filled(1, DurabilityPolicy::Replicated);
    world.nodes[0].disk.fail(Fault {
        verb: DiskVerb::Sync,
        path: Some(log(40)),
        kind: DiskErrorKind::Io(Some(5)),
        after: 0,
    });
    world.written.clear();
    world.tick(600);
    assert_eq!(world.written.get(&log(40)), Some(&(5 * BATCH)));
    world.crash(0, true);
    start(&mut world);
    expect(&mut world, 0, 0..COUNT);
}

/// Counts the bytes that are read.
struct Counting<'a>(&'a MemoryDisk, Cell<usize>);

impl DiskView for Counting<'_> {
    fn len(&self, path: &DiskPath) -> Result<Option<u64>, DiskError> {
        self.0.len(path)
    }

    fn read(&self, path: &DiskPath, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        self.1.set(self.1.get() + buf.len());
        self.0.read(path, offset, buf)
    }

    fn list(&self, path: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        self.0.list(path)
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_start_reads_what_was_unsynced_and_a_poll_finds_its_place_afterwards() {
    for count in [1, 3] {
        let options = segments_of(600 * BATCH);
        let mut world = World::new(count, Limits::tiny(), spec(options), 1);
        for n in 0..1_000 {
            world.send(&[text(n)]);
            world.tick(if n == 989 { 600 } else { 0 });
        }
        world.converge(100);
        world.crash(0, false);
        let view = Counting(&world.nodes[0].disk, Cell::new(0));
        recovery::recover(identity(&world, 0), &world.limits, &world.spec.log(), &view);
        // A replica also reads its checkpoints.
        let most = 10 * BATCH + if count == 1 { 6_000 } else { 16_000 };
        assert!(view.1.get() as u64 <= most, "{}", view.1.get());
        start(&mut world);
        world.converge(2_000);
        for n in [300, 800] {
            world.read.clear();
            let reply = world.poll(0, poll_query(Strategy::Offset(n), 1));
            assert_eq!(messages(&reply), [(n, text(n))]);
            assert!(world.read[&0] < 80_000);
        }
    }
}

#[test]
fn the_scrub_keeps_to_its_rate() {
    let mut world = stopped(1, DurabilityPolicy::Replicated);
    world.nodes[0].options.scrub_bytes_per_second = 16 << 10;
    world.read.clear();
    start(&mut world);
    world.tick(600);
    assert!((1..=5 * (16 << 10)).contains(&world.read[&0]));
    assert_eq!(plane(&world, 0).scrub_totals().passes, 0);
}

#[test]
fn the_scrub_does_not_miss_a_partition_that_opens_after_its_pass() {
    let mut world = stopped(1, DurabilityPolicy::Replicated);
    world.nodes[0].options.scrub_interval_ticks = u64::MAX;
    assert!(world.nodes[0].disk.flip(&log(10), BATCH + 500, 1));
    let late = world.spec.clone();
    world.spec.group = biplane_wire::GroupId::partition(1, 2, 4).unwrap();
    start(&mut world);
    world.tick(200);
    world.add_siblings(vec![late]);
    world.tick(200);
    assert_eq!(plane(&world, 0).damage().count(), 1);
    assert_eq!(plane(&world, 0).scrub_totals().passes, 1);
}
