//! Tests that the reads of a catch-up, a refill and the scrub grow with their work, and not with
//! the amount of data that a node stores.

use std::ops::RangeInclusive;

use biplane_journal::{DiskOp, DiskPath, DiskView, Fate, MemoryDisk};
use biplane_partition_plane::{DurabilityPolicy, Limits, RecoveryOptions, Strategy, TopicOptions};
use biplane_wire::GroupId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::support::host::Spec;
use crate::support::steps::{
    FOLDER, delete, file, lose_disk, plane, start, stop_cleanly, topic_of,
};
use crate::support::world::World;
use crate::support::*;

const POLICIES: [DurabilityPolicy; 2] = [DurabilityPolicy::Replicated, DurabilityPolicy::Persisted];
/// Bytes of each batch.
const BATCH: u64 = 2_000;
/// Segment sizes: one segment, and so many that their list is an artifact.
const ONE: u64 = 1 << 20;
const MANY: u64 = 3 * BATCH;
const MISSED: u64 = 50;
const BACKUP: usize = 2;

fn send(world: &mut World, count: u64) {
    for _ in 0..count {
        world.send(&[vec![7; BATCH as usize - 256 - 48]]);
    }
}

/// Three replicas with synced batches, which no scrub reads after a restart.
fn filled(durability: DurabilityPolicy, segment_size: u64, batches: u64) -> World {
    let options = topic_of(durability, segment_size);
    let limits = Limits {
        transfer_block_bytes: 4 << 10,
        read_chunk_bytes: 16 << 10,
        ..Limits::tiny()
    };
    let mut world = World::new(3, limits, spec(options), 1);
    world.tick(110);
    send(&mut world, batches);
    world.tick(300);
    for node in &mut world.nodes {
        node.options.scrub_bytes_per_second = 0;
    }
    world
}

fn restart(world: &mut World, at: usize, change: impl FnOnce(&mut MemoryDisk)) {
    stop_cleanly(world, at);
    change(&mut world.nodes[at].disk);
    start(world, at);
    world.converge(2_000);
}

fn forget_costs(world: &mut World) {
    for node in &mut world.nodes {
        node.cost = Default::default();
    }
}

fn files(world: &World, at: usize, ending: &str) -> Vec<(String, Vec<u8>)> {
    let disk = &world.nodes[at].disk;
    let entries = disk.list(&DiskPath::new(FOLDER).unwrap()).unwrap();
    let named = entries.iter().filter(|entry| entry.name.ends_with(ending));
    named
        .map(|entry| (entry.name.clone(), disk.get(&file(&entry.name)).unwrap()))
        .collect()
}

fn assert_caught_up(world: &mut World) {
    world.converge(4_000);
    let logs = |at| {
        files(world, at, ".log")
            .into_iter()
            .filter(|(_, bytes)| !bytes.is_empty())
    };
    assert!(logs(BACKUP).eq(logs(1)));
    assert_eq!(files(world, BACKUP, ".staging"), []);
}

/// The backup is stopped and misses `MISSED` batches, and the others restart before it is back.
fn assert_cheap_catch_up(world: &mut World) {
    stop_cleanly(world, BACKUP);
    send(world, MISSED);
    forget_costs(world);
    restart(world, 1, |_| {});
    restart(world, 0, |_| {});
    start(world, BACKUP);
    assert_caught_up(world);
    world.tick(300);
    assert_eq!(world.nodes[BACKUP].cost.pulled, MISSED * BATCH);
    for node in &world.nodes {
        let cost = &node.cost;
        assert!(cost.read.get() <= MISSED * BATCH * 5 / 2, "{cost:?}");
        assert!(
            cost.syncs <= 2 * MISSED && cost.syncs_of_renames <= 1,
            "{cost:?}"
        );
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_catch_up_after_restarts_reads_what_was_missed() {
    for (policy, size) in POLICIES
        .into_iter()
        .flat_map(|policy| [(policy, ONE), (policy, MANY)])
    {
        let mut world = filled(policy, size, 301);
        assert_cheap_catch_up(&mut world);
        // A start sums the batches that were not synced.
        send(&mut world, 4);
        world.tick(20);
        world.crash(BACKUP, false);
        start(&mut world, BACKUP);
        world.converge(2_000);
        assert_cheap_catch_up(&mut world);
        assert_eq!(world.all_messages(BACKUP), world.all_messages(0));
    }
}

#[test]
fn nothing_is_hashed_for_a_current_peer_that_is_away() {
    let limits = Limits {
        transfer_hash_ahead: true,
        ..Limits::tiny()
    };
    let mut world = World::new(3, limits, spec(TopicOptions::default()), 1);
    world.tick(110);
    send(&mut world, 20);
    world.crash(BACKUP, false);
    world.tick(300);
    assert_eq!(world.nodes[0].cost.read.get(), 0);
}

fn words(bytes: &[u8]) -> Vec<u64> {
    bytes
        .chunks(8)
        .map(|word| u64::from_le_bytes(word.try_into().unwrap()))
        .collect()
}

/// Changes the words of a segment manifest record in front of its checksum.
fn reseal(record: &[u8], change: impl FnOnce(&mut Vec<u64>)) -> Vec<u8> {
    let mut words = words(&record[..record.len() - 8]);
    change(&mut words);
    let mut bytes: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).collect();
    bytes.extend(xxh3_64_with_seed(&bytes, 7).to_le_bytes());
    bytes
}

/// Writes both files of the segment manifest as 0.2.0 does, which leaves what stands behind an end
/// record.
fn run_older_build(disk: &mut MemoryDisk) {
    let mut end = disk.get(&file("segments.end")).unwrap();
    for slot in end.chunks_mut(4096) {
        let record = reseal(&slot[..120], |words| words[1] += 2);
        slot[..120].copy_from_slice(&record);
    }
    disk.put(&file("segments.end"), &end);
    if let Some(table) = disk.get(&file("segments.table")) {
        let table = reseal(&table, |words| {
            let sealed = words[1] as usize;
            words[2] -= 2 * words[1];
            words.drain(3 + 9 * sealed..3 + 11 * sealed);
        });
        disk.put(&file("segments.table"), &table);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn data_of_an_older_build_is_summed_once_by_the_scrub_while_it_grows() {
    for size in [ONE, MANY] {
        let mut world = filled(DurabilityPolicy::Replicated, size, 150);
        for at in 0..3 {
            world.nodes[at].options.scrub_bytes_per_second = 200_000;
            restart(&mut world, at, run_older_build);
        }
        for _ in 0..30 {
            send(&mut world, 1);
            world.tick(50);
        }
        (0..3).for_each(|at| assert_eq!(plane(&world, at).scrub_totals().passes, 1));
        assert_cheap_catch_up(&mut world);
    }
}

#[test]
fn data_of_an_older_build_is_summed_on_demand_without_a_scrub() {
    for size in [ONE, MANY] {
        let mut world = filled(DurabilityPolicy::Replicated, size, 151);
        (0..3).for_each(|at| restart(&mut world, at, run_older_build));
        stop_cleanly(&mut world, BACKUP);
        send(&mut world, MISSED);
        forget_costs(&mut world);
        start(&mut world, BACKUP);
        assert_caught_up(&mut world);
        let cost = &world.nodes[BACKUP].cost;
        assert!(
            cost.read.get() >= 151 * BATCH,
            "no sum has outlived that build"
        );
        assert_eq!(cost.pulled, MISSED * BATCH);
    }
}

#[test]
fn beside_an_older_peer_digests_spare_what_is_held() {
    for size in [ONE, MANY] {
        let mut world = filled(DurabilityPolicy::Replicated, size, 31);
        for node in &mut world.nodes {
            node.conditions.features.segment_sums = false;
        }
        stop_cleanly(&mut world, BACKUP);
        send(&mut world, MISSED);
        start(&mut world, BACKUP);
        assert_caught_up(&mut world);
        assert_eq!(world.nodes[BACKUP].cost.pulled, MISSED * BATCH);
        assert!(world.nodes[0].cost.read.get() >= (31 + 2 * MISSED) * BATCH);
    }
}

fn change_first_sum(disk: &mut MemoryDisk) {
    let table = reseal(&disk.get(&file("segments.table")).unwrap(), |words| {
        let sealed = words[1] as usize;
        words[3 + 9 * sealed] ^= 1;
    });
    disk.put(&file("segments.table"), &table);
}

#[test]
fn a_segment_with_another_sum_is_pulled_and_a_provider_corrects_a_wrong_one() {
    let mut world = filled(DurabilityPolicy::Replicated, MANY, 10);
    stop_cleanly(&mut world, BACKUP);
    change_first_sum(&mut world.nodes[BACKUP].disk);
    send(&mut world, MISSED);
    start(&mut world, BACKUP);
    assert_caught_up(&mut world);
    assert_eq!(world.nodes[BACKUP].cost.pulled, MANY + MISSED * BATCH);
    (0..2).for_each(|at| restart(&mut world, at, change_first_sum));
    lose_disk(&mut world, BACKUP);
    start(&mut world, BACKUP);
    assert_caught_up(&mut world);
}

#[test]
fn damage_in_the_tail_of_a_provider_is_repaired_and_not_spread() {
    let mut world = filled(DurabilityPolicy::Replicated, ONE, 10);
    stop_cleanly(&mut world, BACKUP);
    send(&mut world, MISSED);
    assert!(
        world.nodes[0]
            .disk
            .flip(&file("00000000000000000000.log"), 15 * BATCH + 999, 1)
    );
    start(&mut world, BACKUP);
    assert_caught_up(&mut world);
    assert_eq!(plane(&world, 0).scrub_totals().repaired, 1);
    assert_eq!(world.call(BACKUP, |plane, _| plane.take_losses()), []);
}

#[test]
fn healing_reads_around_the_damage_that_a_poll_has_met() {
    let mut world = filled(DurabilityPolicy::Replicated, ONE, 450);
    (0..3).for_each(|at| restart(&mut world, at, |_| {}));
    for (repairs, offset) in (1..).zip([0, 33, 250, 449]) {
        forget_costs(&mut world);
        let log = file("00000000000000000000.log");
        assert!(world.nodes[BACKUP].disk.flip(&log, offset * BATCH + 999, 1));
        let query = || poll_query(Strategy::Offset(offset), 1);
        assert_eq!(world.poll(BACKUP, query()).count, 0);
        world.tick(30);
        assert_eq!(plane(&world, BACKUP).scrub_totals().repaired, repairs);
        assert_eq!(plane(&world, BACKUP).unready().count(), 0);
        let cost = &world.nodes[BACKUP].cost;
        assert!(cost.read.get() < ONE / 3, "{offset}: {cost:?}");
        assert_eq!(world.poll(BACKUP, query()).count, 1);
    }
    assert_cheap_catch_up(&mut world);
}

/// Loses frames until a part of the bytes has come, so that it takes time.
fn pull_at_least(world: &mut World, bytes: u64) {
    world.loss = 5;
    assert!(world.run_until(20_000, |world| world.nodes[BACKUP].cost.pulled >= bytes));
    world.loss = 0;
    assert!(world.status(BACKUP).unwrap().transferring);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_interrupted_refill_keeps_what_it_has() {
    let interruptions: [fn(&mut World); 3] = [
        |world| {
            world.cut = vec![(0, BACKUP), (1, BACKUP), (BACKUP, 0), (BACKUP, 1)];
            world.tick(300);
            send(world, 1);
            world.cut.clear();
        },
        |world| {
            stop_cleanly(world, BACKUP);
            send(world, 1);
            start(world, BACKUP);
        },
        |world| {
            let provider = world.primary().unwrap();
            stop_cleanly(world, provider);
            world.tick(300);
            start(world, provider);
            send(world, 1);
        },
    ];
    for size in [ONE, MANY] {
        let mut world = filled(DurabilityPolicy::Replicated, size, 300);
        lose_disk(&mut world, BACKUP);
        start(&mut world, BACKUP);
        for (quarter, interrupt) in (1..).zip(interruptions) {
            pull_at_least(&mut world, quarter * 70 * BATCH);
            interrupt(&mut world);
        }
        assert_caught_up(&mut world);
        let cost = &world.nodes[BACKUP].cost;
        // Each interruption costs the unfinished batches of up to four segments.
        assert!(
            cost.pulled <= (303 + 3 * 4) * BATCH && cost.read.get() <= 3 * BATCH,
            "{cost:?}"
        );
        assert_eq!(world.all_messages(BACKUP).len(), 303);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_power_cut_at_any_step_of_a_catch_up_leaves_what_the_next_one_completes() {
    for policy in POLICIES {
        let mut world = filled(policy, 12 * BATCH, 100);
        stop_cleanly(&mut world, BACKUP);
        let behind = world.nodes[BACKUP].disk.clone();
        send(&mut world, MISSED);
        let mut random = Random::new(seed("power cuts", 1));
        for steps in (1..).step_by(2) {
            world.nodes[BACKUP].disk = behind.clone();
            world.nodes[BACKUP]
                .disk
                .halt_after(behind.steps_done() + steps);
            start(&mut world, BACKUP);
            world.tick(100);
            let disk = &mut world.nodes[BACKUP].disk;
            let is_cut = disk.in_flight() > 0;
            disk.crash(&mut |_| {
                if random.chance(50) {
                    Fate::Keep
                } else {
                    Fate::Lose
                }
            });
            world.crash(BACKUP, false);
            forget_costs(&mut world);
            start(&mut world, BACKUP);
            world.tick(100);
            assert_caught_up(&mut world);
            let cost = &world.nodes[BACKUP].cost;
            assert!(cost.pulled <= MISSED * BATCH, "{steps}: {cost:?}");
            assert!(cost.read.get() < 100 * BATCH, "{steps}: {cost:?}");
            world.crash(BACKUP, false);
            if !is_cut {
                assert!(steps > 50);
                break;
            }
        }
    }
}

#[test]
fn the_scrub_goes_on_at_its_place_and_keeps_its_time() {
    const INTERVAL: u64 = 3_000;
    let mut world = filled(DurabilityPolicy::Replicated, 8 * BATCH, 160);
    let totals = |world: &World| plane(world, BACKUP).scrub_totals();
    world.nodes[BACKUP].options.scrub_bytes_per_second = 100_000;
    world.nodes[BACKUP].options.scrub_interval_ticks = INTERVAL;
    world.tick(INTERVAL / 2);
    restart(&mut world, BACKUP, |_| {});
    world.tick(500);
    assert_eq!(totals(&world), Default::default(), "it is not due");
    assert!(world.run_until(INTERVAL / 3, |world| totals(world).bytes > 80 * BATCH));
    let before = totals(&world).bytes;
    restart(&mut world, BACKUP, |_| {});
    assert!(world.run_until(1_000, |world| totals(world).passes == 1));
    assert!((160 * BATCH..175 * BATCH).contains(&(before + totals(&world).bytes)));
    restart(&mut world, BACKUP, |_| {});
    world.tick(500);
    assert_eq!(totals(&world), Default::default());
}

#[test]
fn a_start_has_the_scrub_rebuild_a_missing_index() {
    let mut world = filled(DurabilityPolicy::Replicated, 8 * BATCH, 80);
    world.nodes[BACKUP].options.scrub_bytes_per_second = 100_000;
    let index = file("00000000000000000016.index");
    restart(&mut world, BACKUP, |disk| {
        assert!(disk.get(&index).is_some());
        delete(disk, &index);
        disk.crash_keeping_all();
        assert!(disk.get(&index).is_none());
    });
    assert!(world.run_until(1_000, |world| {
        world.nodes[BACKUP].disk.get(&index).is_some()
    }));
}

/// Three replicas with `count` further partitions.
fn with_partitions(count: u32) -> (World, Vec<GroupId>) {
    let groups = (10..10 + count).map(|id| GroupId::partition(1, 2, id).unwrap());
    let mut world = World::new(3, Limits::default(), spec(TopicOptions::default()), 1);
    world.tick(110);
    let specs = groups.clone().map(|group| Spec {
        group,
        ..spec(TopicOptions::default())
    });
    world.add_siblings(specs.collect());
    world.tick(110);
    (world, groups.collect())
}

/// Sends each group a message of 500 kB for each of these request numbers.
fn send_large(world: &mut World, groups: &[GroupId], requests: RangeInclusive<u64>) {
    for &group in groups {
        for request in requests.clone() {
            let primary = (0..3).find(|at| world.leads(*at, group)).unwrap();
            let send = send_request(0x66, request, &[vec![request as u8; 500_000]]);
            let token = world.submit_to(primary, group, send);
            assert!(world.run_until(400, |world| world.answers.contains_key(&token)));
            assert_eq!(world.answers.remove(&token).unwrap().status(), 0);
        }
    }
    world.tick(300);
}

/// Lets the backup's disk go on, and waits until each group has flushed `messages` there.
fn assert_all_catch_up(world: &mut World, groups: &[GroupId], messages: u64) {
    world.release(BACKUP);
    let has_all = |world: &World, group| {
        let status = plane(world, BACKUP).status(group);
        status.is_some_and(|status| status.flushed_next == messages && !status.transferring)
    };
    assert!(world.run_until(20_000, |world| groups.iter().all(|it| has_all(world, *it))));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_refill_of_many_partitions_waits_for_its_disk() {
    let default = RecoveryOptions::default().transfer_memory_bytes;
    for (partitions, memory, expected) in [(40, default, 30..50), (16, 16 << 20, 6..12)] {
        let (mut world, groups) = with_partitions(partitions);
        send_large(&mut world, &groups, 1..=4);
        // So that no peer has the prepares for a repair.
        restart(&mut world, 1, |_| {});
        restart(&mut world, 0, |_| {});
        lose_disk(&mut world, BACKUP);
        forget_costs(&mut world);
        world.hold_staging(BACKUP);
        world.nodes[BACKUP].options.transfer_memory_bytes = memory;
        world.boot(BACKUP);
        world.tick(2_000);
        let waiting = world.nodes[BACKUP].cost.pulled;
        assert!(expected.contains(&(waiting >> 20)), "{waiting} bytes");
        assert_all_catch_up(&mut world, &groups, 4);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn installs_of_many_partitions_share_the_memory_for_their_tails() {
    const MEMORY: u64 = 8 << 20;
    let (mut world, groups) = with_partitions(12);
    send_large(&mut world, &groups, 1..=1);
    stop_cleanly(&mut world, BACKUP);
    send_large(&mut world, &groups, 2..=5);
    restart(&mut world, 1, |_| {});
    restart(&mut world, 0, |_| {});
    let options = &mut world.nodes[BACKUP].options;
    options.transfer_memory_bytes = MEMORY as usize;
    options.scrub_bytes_per_second = 0;
    // Each install stops at the first block of its copy, so all that is read is in memory at once.
    world.hold(
        BACKUP,
        |op| matches!(op, DiskOp::Read { path, .. } if path.name().ends_with(".log.staging")),
    );
    start(&mut world, BACKUP);
    forget_costs(&mut world);
    world.tick(2_000);
    let read = world.nodes[BACKUP].cost.read.get();
    assert!((MEMORY / 4..=MEMORY / 2).contains(&read), "{read} bytes");

    assert_all_catch_up(&mut world, &groups, 5);
    for id in 10..22 {
        let path = format!("streams/1/topics/2/partitions/{id}/{:020}.log", 0);
        let log = |at: usize| world.nodes[at].disk.get(&DiskPath::new(&path).unwrap());
        assert!(log(BACKUP).is_some() && log(BACKUP) == log(1), "{path}");
    }
}
