//! Tests the scheduling of groups. A partition with ten sends a second must be visited on few
//! ticks, and must still meet its flush deadline.

#[allow(dead_code, reason = "shared with the integration tests")]
#[path = "../../tests/support/mod.rs"]
mod support;

use biplane_vsr::{Begins, Timers};
use biplane_wire::{GroupId, ReplicaId};

use self::support::world::World;
use self::support::{host, send_request, spec, store_request};
use crate::config::limits::{DurabilityPolicy, Limits, TopicOptions};
use crate::format::consumer_offsets::ConsumerKey;

const TICKS_PER_SEND: u64 = 10;
const SENDS: u64 = 50;

/// Returns a cluster whose partition has its files, and nothing left to write.
fn idle_cluster(nodes: usize) -> World {
    let spec = spec(TopicOptions::default());
    let mut world = World::with_timers(
        nodes,
        Limits::default(),
        spec,
        1,
        host::REVISION,
        Timers::default(),
    );
    world.send(&[vec![0; 100]]);
    world.tick(100);
    world
}

fn group_ticks(world: &World) -> Vec<u64> {
    let planes = world.nodes.iter().flat_map(|node| &node.plane);
    planes.map(|plane| plane.group_ticks).collect()
}

/// Returns how often ticks visit the group on each node during [`SENDS`] sends.
fn visits_under_load(nodes: usize) -> Vec<u64> {
    let mut world = idle_cluster(nodes);
    let before = group_ticks(&world);
    for number in 1..=SENDS {
        let token = world.submit(0, send_request(7, number, &[vec![0; 100]]));
        world.settle();
        assert_eq!(world.answers[&token].status(), 0);
        world.tick(TICKS_PER_SEND);
    }
    let pairs = group_ticks(&world).into_iter().zip(before);
    pairs.map(|(after, before)| after - before).collect()
}

#[test]
fn a_replica_is_visited_for_its_deadlines_and_not_on_every_tick() {
    let visits = visits_under_load(3);
    // The tick after the prepare, the sending of the commit point and the flush, and a few for sync
    // rounds.
    assert!(visits[0] <= 7 * SENDS / 2, "{visits:?}");
    assert!(visits[1].max(visits[2]) <= 3 * SENDS / 2, "{visits:?}");
}

#[test]
fn the_second_acknowledgement_of_a_send_needs_no_settle() {
    let mut world = idle_cluster(3);
    let counts = |world: &World| world.nodes[0].plane.as_ref().unwrap().work_counts();
    let before = counts(&world);
    world.submit(0, send_request(7, 1, &[vec![0; 100]]));
    world.settle();
    let after = counts(&world);
    assert_eq!(after.group_visits - before.group_visits, 3);
    assert_eq!(after.settles - before.settles, 2);
}

#[test]
fn deferred_ops_take_no_ticks() {
    let spec = spec(TopicOptions {
        durability: DurabilityPolicy::Persisted,
        ..TopicOptions::default()
    });
    let mut world = World::with_timers(
        3,
        Limits::default(),
        spec,
        1,
        host::REVISION,
        Timers::default(),
    );
    world.crash(2, false);
    // This node may defer flushes for two minutes.
    world.nodes[2].options.hold_ticks = 12_000;
    world.boot(2);
    world.tick(200);
    for offset in 0..2 {
        world.send(&[vec![0; 100]]);
        world.submit(
            0,
            store_request(7, 1 + offset, ConsumerKey::Consumer(1), offset),
        );
        world.tick(200);
    }
    let before = group_ticks(&world)[2];
    world.tick(1_000);
    let status = world.status(2).unwrap();
    assert_eq!((status.committed_next, status.flushed_next), (2, 1));
    assert!(group_ticks(&world)[2] - before < 20);
}

#[test]
fn a_single_node_has_fewer_visits_than_sends() {
    let visits = visits_under_load(1);
    assert!(visits[0] <= 3 * SENDS / 4, "{visits:?}");
}

#[test]
fn every_replica_writes_a_send_within_half_the_flush_delay() {
    let mut world = idle_cluster(3);
    world.send(&[vec![0; 100]]);
    let mut unwritten_ticks = [0; 3];
    for _ in 0..200 {
        for (node, ticks) in unwritten_ticks.iter_mut().enumerate() {
            let status = world.status(node).unwrap();
            *ticks += u64::from(status.flushed_next < status.committed_next);
        }
        world.tick(1);
    }
    let allowed = 1..=world.limits.flush_delay_ticks / 2;
    for (node, ticks) in unwritten_ticks.iter().enumerate() {
        assert!(allowed.contains(ticks), "{unwritten_ticks:?}");
        assert_eq!(world.status(node).unwrap().flushed_next, 2);
    }
}

#[test]
fn a_group_that_waits_for_its_election_still_writes_its_messages() {
    let mut world = idle_cluster(3);
    world.send(&[vec![1; 20 << 10]]);
    world.send(&[vec![2; 20 << 10]]);
    let plane = world.nodes[1].plane.as_mut().unwrap();
    assert!(!plane.is_flushed());
    // Other groups use up the node's limit of concurrent elections.
    for other in 0..512 {
        let group = GroupId(u64::from(u32::MAX) + other);
        let now = plane.cx.now;
        let elections = &mut plane.cx.budgets.elections;
        assert!(elections.admit(group, Begins::Election, true, now));
    }
    world.crash(0, false);
    world.crash(2, false);
    // Tell node 1 that the primary is down, so that it wants an election at once.
    world.call(1, |plane, out| plane.note_gone(ReplicaId(0), out));
    world.tick(90);
    let plane = world.nodes[1].plane.as_ref().unwrap();
    assert!(plane.cx.budgets.elections.has_queue());
    assert!(plane.is_flushed());
}
