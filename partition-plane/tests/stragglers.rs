//! Tests a replica that lags behind the others: what it accepts while it catches up, and how its
//! old files are treated.

use biplane_journal::DiskView;
use biplane_partition_plane::{
    CHECKPOINTS_FILE, ConsumerKey, DurabilityPolicy, GroupStatus, Input,
};
use biplane_vsr::ReplicaSet;
use biplane_wire::{Command, Message, Op, ReplicaId, decode_replica};

use crate::support::steps::{delete, expect, file, filled, send};
use crate::support::world::World;
use crate::support::*;

const STRAGGLER: usize = 2;
const KEY: ConsumerKey = ConsumerKey::Consumer(1);

fn store(world: &mut World, request: u64, offset: u64) {
    let token = world.submit(0, store_request(0x77, request, KEY, offset));
    world.tick(20);
    assert_eq!(world.answers[&token].status(), 0);
}

fn status(world: &World, at: usize) -> GroupStatus {
    world.status(at).expect("the partition runs")
}

fn stop_straggler(world: &mut World) {
    world.step(STRAGGLER, Input::FlushAll);
    world.settle();
    world.crash(STRAGGLER, false);
}

fn prepare_of_primary(world: &mut World, op: Op) -> Message {
    let held = world.call(0, |plane, _| plane.replica(group())?.log().get(op).cloned());
    held.expect("the primary still has the prepare")
}

fn deliver_from_primary(world: &mut World, message: Message) {
    let from = ReplicaId(0);
    let frame = decode_replica(message).expect("a sound frame");
    world.step(STRAGGLER, Input::Frame { from, frame });
    world.settle();
}

/// Tells the straggler the last round of the read index that has confirmed its metadata.
fn confirm_round(world: &mut World, round: u64) {
    world.nodes[STRAGGLER].conditions.coordination = host::by_host(round, false);
    world.drop_barriers();
}

fn assert_all_hold(world: &mut World, count: u64) {
    world.converge(3_000);
    // A replica that has just caught up may refuse polls for a moment.
    world.tick(20);
    (0..3).for_each(|at| expect(world, at, count));
}

#[test]
fn live_batch_that_a_repaired_one_has_overtaken_sets_nothing_aside() {
    let mut world = filled(3, DurabilityPolicy::Persisted, 1);
    let applied = status(&world, STRAGGLER).commit_min;
    world.cut = vec![(0, STRAGGLER), (1, STRAGGLER)];
    send(&mut world, 1..3);
    let live = prepare_of_primary(&mut world, applied.next());
    let repaired = prepare_of_primary(&mut world, applied.next().next());

    // It learns of the gap and asks for both batches. No repair arrives but the one below, so
    // nothing can make up for a refusal of the live batch.
    world.lost = vec![Command::Prepare, Command::RequestPrepares];
    world.cut.clear();
    world.tick(20);
    deliver_from_primary(&mut world, repaired.prepare_to_repair());
    let between = status(&world, STRAGGLER);
    assert_eq!((between.commit_min, between.next_offset), (applied, 3));
    deliver_from_primary(&mut world, live);

    // A refusal counts as divergence after 150 ticks.
    world.tick(200);
    let folders = file(CHECKPOINTS_FILE).parent().unwrap().parent().unwrap();
    let found = world.nodes[STRAGGLER].disk.list(&folders).unwrap();
    let names: Vec<_> = found.iter().map(|entry| entry.name.as_str()).collect();
    assert_eq!(names, ["3"], "{}", world.picture());
    assert_all_hold(&mut world, 3);
}

/// The stopped node then stands by the number of its messages.
fn lose_position(world: &mut World, at: usize) {
    delete(&mut world.nodes[at].disk, &file(CHECKPOINTS_FILE));
}

fn with_straggler_without_position() -> World {
    let mut world = filled(3, DurabilityPolicy::Replicated, 10);
    stop_straggler(&mut world);
    lose_position(&mut world, STRAGGLER);
    world
}

/// The two others purge, take three messages, and are killed and started. A quorum of members would
/// win any election; after a kill these two are none.
fn purge_and_restart_the_others(world: &mut World) {
    world.spec.purge_generation = 1;
    for at in [0, 1] {
        world.update(at, world.spec.clone());
    }
    assert!(world.run_until(300, |world| status(world, 0).purge_generation == 1));
    send(world, 0..3);
    world.tick(50);
    for at in [0, 1] {
        world.crash(at, false);
    }
    for at in [0, 1] {
        world.boot(at);
    }
}

/// Long after an election could have ended, the straggler learns of the purge in this round.
fn assert_late_news_loses_nothing(world: &mut World, round: u64) {
    world.tick(400);
    world.spec.purge_generation = 1;
    world.update(STRAGGLER, world.spec.clone());
    confirm_round(world, round);
    let is_purged = |world: &World| (0..3).all(|at| status(world, at).purge_generation == 1);
    assert!(world.run_until(3_000, is_purged), "{}", world.picture());
    assert_all_hold(world, 3);
}

#[test]
fn copy_from_before_a_purge_wins_no_election_by_its_messages() {
    let mut world = with_straggler_without_position();
    purge_and_restart_the_others(&mut world);
    world.spec.purge_generation = 0;
    world.boot(STRAGGLER);
    confirm_round(&mut world, 0);
    assert_late_news_loses_nothing(&mut world, 1);
}

#[test]
fn nor_does_one_whose_metadata_was_current_before_it_was_cut_off() {
    let mut world = with_straggler_without_position();
    world.cut = vec![
        (0, STRAGGLER),
        (1, STRAGGLER),
        (STRAGGLER, 0),
        (STRAGGLER, 1),
    ];
    world.boot(STRAGGLER);
    confirm_round(&mut world, 1);
    purge_and_restart_the_others(&mut world);
    world.cut.clear();
    for replica in [ReplicaId(0), ReplicaId(1)] {
        world.step(
            STRAGGLER,
            Input::Peer {
                replica,
                connected: true,
            },
        );
    }
    assert_late_news_loses_nothing(&mut world, 2);
}

#[test]
fn repaired_consumer_offset_waits_for_the_op_that_stored_it() {
    let stored =
        |world: &mut World| world.call(STRAGGLER, |plane, _| plane.stored_offsets(group()));
    let mut world = filled(3, DurabilityPolicy::Persisted, 2);
    store(&mut world, 1, 1);
    stop_straggler(&mut world);
    let disk = &mut world.nodes[STRAGGLER].disk;
    assert!(disk.flip(&file("offsets/consumers/1"), 9, 0x10));
    send(&mut world, 2..4);
    store(&mut world, 2, 3);

    // It gets the consumer offsets of its peers, but not their ops.
    world.lost = vec![Command::RequestPrepares];
    world.boot(STRAGGLER);
    world.tick(50);
    assert_eq!(status(&world, STRAGGLER).committed_next, 2);
    assert_eq!(stored(&mut world), []);

    world.lost.clear();
    assert_all_hold(&mut world, 4);
    assert_eq!(stored(&mut world), [(KEY, 3)]);
}

#[test]
fn primary_on_a_new_base_serves_its_state_although_an_offset_file_is_unreadable() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 5);
    world.tick(50);
    world.crash(STRAGGLER, false);
    send(&mut world, 5..10);
    store(&mut world, 1, 7);
    world.tick(50);
    for at in [0, 1] {
        world.crash(at, false);
    }
    // Node 1 stays down, and may have the only good copy of the offset.
    let offset = file("offsets/consumers/1");
    assert!(world.nodes[0].disk.flip(&offset, 9, 0x10));
    for at in [0, STRAGGLER] {
        lose_position(&mut world, at);
        world.boot(at);
    }
    let has_all = |world: &World| {
        world
            .status(STRAGGLER)
            .is_some_and(|status| status.committed_next == 10)
    };
    assert!(world.run_until(20_000, has_all), "{}", world.picture());
}

#[test]
fn a_backup_whose_first_files_hang_is_not_ready() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 0);
    let is_ready =
        |world: &mut World| world.call(STRAGGLER, |plane, _| plane.unready().count() == 0);
    // So it misses no heartbeat.
    world.nodes[STRAGGLER].conditions.vouching = ReplicaSet::all(3);
    world.stalled.push(STRAGGLER);
    send(&mut world, 0..2);
    assert!(is_ready(&mut world), "a first send is no fault");
    world.tick(200);
    assert!(!is_ready(&mut world));
    world.stalled.clear();
    world.converge(400);
    assert!(is_ready(&mut world));
}
