//! Partitions without a prepare log: where they restart, who is elected, and what is transferred.

use biplane_journal::{Disk, MemoryDisk};
use biplane_partition_plane::{
    CHECKPOINTS_FILE, ConsumerKey, DurabilityPolicy, Input, Limits, LossCause, TopicOptions,
};
use biplane_wire::{Command, ReplicaId};

use crate::support::steps::{delete, expect, file, filled, losses, send};
use crate::support::world::World;
use crate::support::*;

const KEY: ConsumerKey = ConsumerKey::Consumer(1);
const SEGMENT: &str = "00000000000000000000.log";
/// Twelve view change timeouts.
const ABSENT_TICKS: u64 = 600;

fn store(world: &mut World, request: u64, offset: u64) {
    let at = world.primary().unwrap();
    let token = world.submit(at, store_request(0x77, request, KEY, offset));
    world.tick(1);
    assert_eq!(world.answers.remove(&token).unwrap().status(), 0);
}

fn stop(world: &mut World, at: usize) {
    world.call(at, |plane, out| plane.begin_stop(out));
    world.tick(30);
    world.cut = (0..3).flat_map(|it| [(at, it), (it, at)]).collect();
    world.step(at, Input::FlushAll);
    let is_flushed = |world: &World| world.nodes[at].plane.as_ref().unwrap().is_flushed();
    assert!(world.run_until(50, is_flushed));
    world.crash(at, true);
    world.cut.clear();
    world.nodes[at].options.stopped_cleanly = true;
}

fn start(world: &mut World, nodes: &[usize]) {
    for at in nodes {
        world.boot(*at);
        world.nodes[*at].options.stopped_cleanly = false;
    }
    world.settle();
}

fn assert_all_hold(world: &mut World, count: u64, offset: Option<u64>) {
    let is_ready = |world: &World| {
        let mut planes = world.nodes.iter().filter_map(|it| it.plane.as_ref());
        planes.all(|plane| plane.unready().next().is_none())
    };
    assert!(world.run_until(3_000, is_ready), "{}", world.picture());
    world.converge(1_000);
    for at in 0..3 {
        expect(world, at, count);
        let stored = world.call(at, |plane, _| plane.stored_offsets(group()));
        assert_eq!(
            stored,
            Vec::from_iter(offset.map(|it| (KEY, it))),
            "node {at}"
        );
    }
}

fn staged_bytes(world: &World) -> u64 {
    let staged = file(&format!("{SEGMENT}.staging"));
    world.written.get(&staged).copied().unwrap_or(0)
}

#[test]
fn stop_saves_an_op_that_the_replica_acknowledged_and_did_not_know_to_be_committed() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 3);
    stop(&mut world, 2);
    world.lost = vec![Command::Commit];
    send(&mut world, 3..4);
    assert_eq!(world.status(1).unwrap().commit_min.0, 3);
    stop(&mut world, 1);
    world.crash(0, true);
    world.lost.clear();
    start(&mut world, &[1, 2]);
    send(&mut world, 4..5);
    start(&mut world, &[0]);
    assert_all_hold(&mut world, 5, None);
    assert_eq!(losses(&mut world), []);
}

#[test]
fn stop_counts_only_for_the_start_that_follows_it() {
    let is_member =
        |world: &mut World| world.call(1, |it, _| it.replica(group()).unwrap().is_member());
    let mut world = filled(3, DurabilityPolicy::Replicated, 3);
    stop(&mut world, 1);
    world.cut = vec![(0, 1), (2, 1)];
    start(&mut world, &[1]);
    assert!(is_member(&mut world));
    world.crash(1, false);
    start(&mut world, &[1]);
    assert!(!is_member(&mut world));
    world.cut = vec![(0, 1), (2, 1)];
    world.step(1, Input::FlushAll);
    world.tick(5);
    world.crash(1, false);
    world.nodes[1].options.stopped_cleanly = true;
    start(&mut world, &[1]);
    assert!(
        !is_member(&mut world),
        "a later stop does not undo the crash"
    );
}

#[test]
fn start_cuts_the_messages_and_offsets_that_its_last_checkpoint_does_not_cover() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 3);
    store(&mut world, 1, 1);
    world.tick(20);
    let earlier = world.nodes[1].disk.get(&file(CHECKPOINTS_FILE)).unwrap();
    send(&mut world, 3..6);
    store(&mut world, 2, 5);
    world.tick(20);
    world.converge(50);
    world.crash(1, false);
    world.nodes[1].disk.put(&file(CHECKPOINTS_FILE), &earlier);
    world.cut = vec![(0, 1), (2, 1)];
    start(&mut world, &[1]);
    let status = world.status(1).unwrap();
    assert_eq!((status.commit_min.0, status.flushed_next), (4, 3));
    assert_eq!(
        world.call(1, |it, _| it.stored_offsets(group())),
        [(KEY, 1)]
    );
    world.cut.clear();
    assert_all_hold(&mut world, 6, Some(5));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn file_of_checkpoints_stays_short_and_keeps_the_offsets() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 10);
    (1..=1_500).for_each(|n| store(&mut world, n, n % 10));
    world.tick(600);
    let len = world.nodes[0]
        .disk
        .get(&file(CHECKPOINTS_FILE))
        .unwrap()
        .len();
    assert!(len < 40_000, "{len}");
    (0..3).for_each(|at| world.crash(at, true));
    start(&mut world, &[0, 1, 2]);
    assert_eq!(world.status(0).unwrap().commit_min.0, 1_510);
    assert_all_hold(&mut world, 10, Some(0));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn file_of_checkpoints_has_about_one_block_after_any_number_of_flushes() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 1);
    for offset in 1..60 {
        send(&mut world, offset..offset + 1);
        world.tick(600);
        let len = world.nodes[0]
            .disk
            .get(&file(CHECKPOINTS_FILE))
            .map(|bytes| bytes.len());
        assert!(len.unwrap() < 5_000, "{len:?} after {offset}");
    }
}

#[test]
fn quorum_that_may_have_forgotten_waits_for_the_third_replica() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 3);
    world.cut = vec![(0, 2), (1, 2)];
    send(&mut world, 3..4);
    world.crash(1, true);
    world.cut = vec![(0, 1), (0, 2), (1, 0), (2, 0)];
    start(&mut world, &[1]);
    world.tick(ABSENT_TICKS - 100);
    assert!(!world.leads(1, group()) && !world.leads(2, group()));
    world.cut.clear();
    assert_all_hold(&mut world, 4, None);
    assert_eq!(losses(&mut world), []);
}

#[test]
fn replica_that_has_long_been_down_is_not_waited_for() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 3);
    world.crash(2, false);
    world.tick(ABSENT_TICKS);
    send(&mut world, 3..4);
    world.crash(0, true);
    start(&mut world, &[0]);
    assert!(world.run_until(ABSENT_TICKS / 3, |it| it.primary().is_some()));
    start(&mut world, &[2]);
    assert_all_hold(&mut world, 4, None);
}

/// The member that returns has committed more ops than the group, and another history.
#[test]
fn later_history_wins_over_a_member_with_a_longer_one() {
    for survivor in [1, 2] {
        let mut world = filled(3, DurabilityPolicy::Replicated, 3);
        world.tick(600);
        (0..5).for_each(|_| {
            world.send(&[b"lost".to_vec()]);
        });
        world.converge(100);
        stop(&mut world, 0);
        [1, 2].into_iter().for_each(|at| world.crash(at, true));
        start(&mut world, &[1, 2]);
        world.tick(2 * ABSENT_TICKS);
        world.expect_jump_before(3);
        send(&mut world, 3..4);
        stop(&mut world, 3 - survivor);
        stop(&mut world, survivor);
        start(&mut world, &[0, survivor]);
        world.tick(300);
        start(&mut world, &[3 - survivor]);
        assert_all_hold(&mut world, 4, None);
    }
}

#[test]
fn folders_without_checkpoints_agree_on_the_most_messages_and_copy_only_what_is_missing() {
    for behind in 0..3 {
        let mut world = filled(3, DurabilityPolicy::Replicated, 50);
        store(&mut world, 1, 10);
        stop(&mut world, behind);
        send(&mut world, 50..51);
        store(&mut world, 2, 50);
        (0..3)
            .filter(|at| *at != behind)
            .for_each(|at| stop(&mut world, at));
        (0..3).for_each(|at| delete(&mut world.nodes[at].disk, &file(CHECKPOINTS_FILE)));
        start(&mut world, &[0, 1, 2]);
        assert_all_hold(&mut world, 51, Some(50));
        let whole = world.nodes[0].disk.get(&file(SEGMENT)).unwrap().len() as u64;
        assert!((1..whole / 40).contains(&staged_bytes(&world)));
        assert_eq!(losses(&mut world), []);

        (0..3).for_each(|at| stop(&mut world, at));
        start(&mut world, &[0, 1, 2]);
        assert!((0..3).all(|at| world.status(at).unwrap().commit_min.0 > 0));
        assert_all_hold(&mut world, 51, Some(50));
    }
}

#[test]
fn longer_segment_with_another_start_is_pulled_whole() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 3);
    // As beside an Apache Iggy peer: after a jump the new messages would have a segment of their
    // own.
    for node in &mut world.nodes {
        node.conditions.features.jumps = false;
    }
    world.tick(600);
    world.send(&[b"lost".to_vec()]);
    world.converge(100);
    world.crash(0, false);
    [1, 2].into_iter().for_each(|at| world.crash(at, true));
    start(&mut world, &[1, 2]);
    world.tick(2 * ABSENT_TICKS);
    send(&mut world, 3..60);
    start(&mut world, &[0]);
    assert_all_hold(&mut world, 60, None);
    assert!(losses(&mut world).contains(&LossCause::Diverged));
}

/// Stops nodes 1 and 2, and copies their disks before it starts them again.
fn copy_the_backups(world: &mut World) -> [MemoryDisk; 2] {
    [1, 2].into_iter().for_each(|at| stop(world, at));
    let copies = [1, 2].map(|at| world.nodes[at].disk.clone());
    start(world, &[1, 2]);
    copies
}

fn kill_all_and_revert(world: &mut World, copies: [MemoryDisk; 2]) {
    (0..3).for_each(|at| world.crash(at, false));
    for (node, copy) in world.nodes[1..].iter_mut().zip(copies) {
        node.disk = copy;
        node.options.stopped_cleanly = true;
    }
}

#[test]
fn old_copies_of_a_clean_stop_vouch_for_no_offset_of_a_killed_replica() {
    for kept in [3, 8] {
        let mut world = filled(3, DurabilityPolicy::Replicated, 3);
        let copies = copy_the_backups(&mut world);
        send(&mut world, 3..kept);
        world.tick(600);
        world.stalled = vec![0];
        assert_eq!(world.send(&[b"lost".to_vec()]), kept);
        world.crash(0, true);
        world.stalled.clear();
        kill_all_and_revert(&mut world, copies);
        for node in &mut world.nodes[1..] {
            node.conditions.delays.awaited.insert(ReplicaId(0));
        }
        start(&mut world, &[0, 1, 2]);
        world.expect_jump_before(kept);
        send(&mut world, kept..kept + 1);
        assert_all_hold(&mut world, kept + 1, None);
    }
}

#[test]
fn persisted_replica_gives_up_what_old_copies_have_replaced_without_it() {
    let options = TopicOptions::persisted();
    let mut world = World::new(3, Limits::tiny(), spec(options), 1);
    send(&mut world, 0..3);
    let copies = copy_the_backups(&mut world);
    for _ in 0..3 {
        world.send(&[b"lost".to_vec()]);
    }
    world.converge(100);
    kill_all_and_revert(&mut world, copies);
    start(&mut world, &[1, 2]);
    send(&mut world, 3..9);
    start(&mut world, &[0]);
    assert_all_hold(&mut world, 9, None);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_removal_that_a_kill_of_all_replicas_interrupts_is_finished() {
    for completions in 0..12 {
        let mut world = filled(3, DurabilityPolicy::Replicated, 3);
        world.stalled = vec![2];
        world.spec.options.message_expiry = 1;
        (0..3).for_each(|at| world.update(at, world.spec.clone()));
        let is_removed = |world: &World| world.nodes[1].disk.get(&file(SEGMENT)).is_none();
        assert!(world.run_until(400, is_removed));
        world.tick(20);
        for _ in 0..completions {
            if let Some(done) = world.nodes[2].disk.poll() {
                world.step(2, Input::Disk(done));
            }
        }
        (0..3).for_each(|at| world.crash(at, false));
        world.stalled.clear();
        // So that no later marker makes up for it.
        world.spec.options.message_expiry = 0;
        start(&mut world, &[0, 1, 2]);
        world.tick(1_000);
        for at in 0..3 {
            assert_eq!(world.all_messages(at), [], "node {at} after {completions}");
        }
    }
}
