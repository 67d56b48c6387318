//! Tests the failures that a host without a metadata plane survives by following the crate's front
//! page.

use biplane_journal::{DiskPath, DiskView, MemoryDisk};
use biplane_partition_plane::{
    GroupSelection, Input, Limits, Log, PartitionPlane, Strategy, TopicOptions,
};
use biplane_vsr::Unready;

use crate::support::steps::{isolate, restart_all};
use crate::support::world::World;
use crate::support::{Single, WALL, config, group, poll_query, send_request, spec};

const SECOND_TICKS: u64 = 100;
const DAY_MICROS: i64 = 86_400_000_000;

fn three(options: TopicOptions) -> World {
    let limits = Limits {
        retention_ticks: SECOND_TICKS,
        ..Limits::default()
    };
    let spec = spec(options);
    let revision = spec.created_revision;
    let mut world = World::at_revision(3, limits, spec, 1, revision);
    // No host says `has_same_disk`.
    for node in &mut world.nodes {
        node.refilled_revision = u64::MAX;
    }
    world
}

/// Sends so many messages, and returns them as a poll would.
fn send(world: &mut World, count: u8) -> Vec<(u64, Vec<u8>)> {
    let send_one = |number| (world.send(&[vec![number]]), vec![number]);
    (0..count).map(send_one).collect()
}

fn wipe(world: &mut World, node: usize) {
    world.crash(node, true);
    world.nodes[node].disk = MemoryDisk::new();
    world.boot(node);
}

fn replace_primary(world: &mut World) {
    let old = world.primary().unwrap();
    isolate(world, old);
    assert!(world.run_until(2_000, |world| world.primary().is_some_and(|new| new != old)));
    world.cut.clear();
    world.converge(2_000);
}

fn unready(world: &mut World, node: usize) -> Vec<Unready> {
    world.call(node, |plane, _| {
        plane.unready().map(|(_, why)| why).collect()
    })
}

#[track_caller]
fn assert_all_hold(world: &mut World, expected: &[(u64, Vec<u8>)]) {
    world.converge(5_000);
    world.tick(10 * SECOND_TICKS);
    for node in 0..3 {
        assert_eq!(unready(world, node), [], "node {node}");
        assert_eq!(world.all_messages(node), expected, "node {node}");
    }
}

#[test]
fn a_wiped_replica_and_a_lagging_one_elect_nobody() {
    let mut world = three(TopicOptions::persisted());
    let mut sent = send(&mut world, 1);
    isolate(&mut world, 2);
    sent.extend(send(&mut world, 20));
    isolate(&mut world, 0);
    wipe(&mut world, 1);
    let elects = |world: &World| world.leads(1, group()) || world.leads(2, group());
    assert!(!world.run_until(30 * SECOND_TICKS, elects));
    assert_eq!(unready(&mut world, 0), [Unready::NoQuorum]);
    world.cut.clear();
    assert_all_hold(&mut world, &sent);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn one_wrong_clock_deletes_nothing_whether_its_node_follows_or_leads() {
    for skew in [2 * DAY_MICROS, -2 * DAY_MICROS] {
        let mut world = three(TopicOptions {
            message_expiry: DAY_MICROS as u64,
            segment_size: 1,
            ..TopicOptions::default()
        });
        world.nodes[1].skew_micros = skew;
        let mut sent = send(&mut world, 100);
        assert_all_hold(&mut world, &sent);
        replace_primary(&mut world);
        assert_eq!(world.primary(), Some(1));
        sent.extend(send(&mut world, 3));
        assert_all_hold(&mut world, &sent);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_that_recreates_a_log_late_brings_no_deleted_message_back() {
    for late in 0..3 {
        for options in [TopicOptions::default(), TopicOptions::persisted()] {
            let mut world = three(options.clone());
            send(&mut world, 10);
            let again = Log::new(group(), world.spec.created_revision + 2, options);
            let recreate = |world: &mut World, node| {
                world.step(node, Input::CloseGroup { group: group() });
                world.create(node, again.clone());
            };
            for node in (0..3).filter(|node| *node != late) {
                recreate(&mut world, node);
            }
            world.tick(3 * SECOND_TICKS);
            recreate(&mut world, late);
            assert_eq!(world.send(&[b"new".to_vec()]), 0);
            assert_all_hold(&mut world, &[(0, b"new".to_vec())]);
        }
    }
}

#[test]
fn a_crash_of_all_replicas_gives_no_offset_a_second_message() {
    let mut world = three(TopicOptions::default());
    let (last, _) = send(&mut world, 5).pop().unwrap();
    restart_all(&mut world, true);
    let next = world.send(&[b"later".to_vec()]);
    assert!(next > last, "{next}");
    assert_all_hold(&mut world, &[(next, b"later".to_vec())]);
    let has_loss = |node| !world.call(node, |plane, _| plane.take_losses()).is_empty();
    assert!((0..3).any(has_loss));
}

#[test]
fn a_power_cut_of_a_single_replica_gives_no_offset_a_second_message() {
    let mut single = Single::new(Limits::default());
    let mut log = spec(TopicOptions::default());
    single.open(log.clone());
    let lost = single.send(1, 1, &[vec![1]]).base_offset().unwrap();
    single.disk.crash_losing_all();
    single.plane = PartitionPlane::start(config(0, 1, Limits::default(), 2), WALL);
    log.is_new = false;
    single.open(log);
    assert!(single.send(2, 1, &[vec![2]]).base_offset().unwrap() > lost);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn hanging_disks_end_the_acknowledgements_within_the_flush_delay_and_say_so() {
    const SEND_TICKS: u64 = 10;
    let mut world = three(TopicOptions::default());
    send(&mut world, 1);
    world.tick(10 * SECOND_TICKS);
    world.stalled = vec![0, 1, 2];
    for request in 1..=600 {
        world.submit(0, send_request(9, request, &[vec![9]]));
        world.tick(SEND_TICKS);
    }
    let answers = world.answers.values();
    let acknowledged = answers.filter(|answer| answer.status() == 0).count() as u64;
    let bound = world.limits.flush_delay_ticks / SEND_TICKS + 1;
    assert!((1..=bound).contains(&acknowledged), "{acknowledged}");
    for node in 0..3 {
        assert_eq!(unready(&mut world, node), [Unready::DiskStalled]);
    }
    world.stalled.clear();
    restart_all(&mut world, true);
    assert!(world.send(&[vec![1]]) > acknowledged);
}

#[test]
fn hanging_disks_of_a_persisted_log_are_named_too() {
    let mut world = three(TopicOptions::persisted());
    send(&mut world, 1);
    world.tick(10 * SECOND_TICKS);
    world.stalled = vec![0, 1, 2];
    world.submit(0, send_request(9, 1, &[vec![9]]));
    world.tick(20 * SECOND_TICKS);
    assert_eq!(unready(&mut world, 0), [Unready::DiskStalled]);
    assert!(world.answers.values().all(|answer| answer.status() != 0));
    world.stalled.clear();
    assert!(world.send(&[vec![1]]) > 0);
}

#[test]
fn a_log_that_was_deleted_while_its_node_was_down_goes_when_it_is_rejoined_and_closed() {
    let mut world = three(TopicOptions::persisted());
    send(&mut world, 1);
    let folder = DiskPath::new("streams/1/topics/2/partitions/3").unwrap();
    assert_ne!(world.nodes[2].disk.list(&folder).unwrap(), []);
    world.crash(2, false);
    world.boot(2);
    world.step(2, Input::CloseGroup { group: group() });
    world.tick(SECOND_TICKS);
    assert_eq!(world.nodes[2].disk.list(&folder).unwrap(), []);
}

#[test]
fn a_primary_whose_disk_hangs_is_replaced() {
    let mut world = three(TopicOptions::default());
    let mut sent = send(&mut world, 1);
    world.tick(10 * SECOND_TICKS);
    world.stalled = vec![0];
    sent.extend(send(&mut world, 1));
    world.tick(3 * SECOND_TICKS);
    sent.extend(send(&mut world, 1));
    assert_ne!(world.primary(), Some(0));
    world.stalled.clear();
    assert_all_hold(&mut world, &sent);
}

#[test]
fn a_replica_that_is_wiped_after_many_views_refuses_polls_until_it_has_rejoined() {
    let mut world = three(TopicOptions::persisted());
    let sent = send(&mut world, 5);
    while world.status(0).unwrap().view.0 < 33 {
        replace_primary(&mut world);
    }
    wipe(&mut world, 2);
    assert_ne!(world.poll(2, poll_query(Strategy::First, 10)).status, 0);
    assert_all_hold(&mut world, &sent);
}

#[test]
fn messages_expire_although_their_segment_is_not_full() {
    let mut world = three(TopicOptions {
        message_expiry: 10_000_000,
        ..TopicOptions::default()
    });
    let sent = send(&mut world, 3);
    world.tick(9 * SECOND_TICKS);
    assert_eq!(world.all_messages(0), sent);
    assert_all_hold(&mut world, &[]);
    assert_eq!(world.send(&[vec![1]]), 3);
}

#[test]
fn a_primary_that_has_yet_to_learn_of_a_longer_expiry_deletes_nothing() {
    let mut world = three(TopicOptions {
        message_expiry: 5_000_000,
        ..TopicOptions::default()
    });
    let sent = send(&mut world, 3);
    let kept = Log::new(
        group(),
        world.spec.created_revision,
        TopicOptions::default(),
    );
    for node in 1..3 {
        world.call(node, |plane, out| plane.update(kept.clone(), out).unwrap());
        world.set_revision(node, kept.created_revision + 1);
    }
    world.tick(20 * SECOND_TICKS);
    world.call(0, |plane, out| plane.update(kept.clone(), out).unwrap());
    world.set_revision(0, kept.created_revision + 1);
    assert_all_hold(&mut world, &sent);
}

#[test]
fn a_purge_that_a_majority_has_takes_no_later_message_although_the_primary_is_late() {
    let mut world = three(TopicOptions::persisted());
    send(&mut world, 3);
    world.spec.purge_generation = 1;
    let purge = |world: &mut World, node| {
        world.update(node, world.spec.clone());
        world.set_revision(node, world.spec.created_revision + 1);
    };
    (1..3).for_each(|node| purge(&mut world, node));
    world.tick(2);
    assert_eq!(unready(&mut world, 0), [Unready::Lagging]);
    let sent = send(&mut world, 3);
    purge(&mut world, 0);
    assert_all_hold(&mut world, &sent);
}

#[test]
fn a_majority_without_a_trace_of_a_log_waits_unless_its_hosts_vouch_for_their_disks() {
    for has_same_disk in [false, true] {
        let mut world = three(TopicOptions::persisted());
        for node in 0..2 {
            world.nodes[node].refilled_revision = if has_same_disk { 0 } else { u64::MAX };
            wipe(&mut world, node);
        }
        if !has_same_disk {
            world.tick(20 * SECOND_TICKS);
            assert_eq!(unready(&mut world, 0), [Unready::QuorumLost]);
            world.crash(2, false);
            world.nodes[2].options.force_lead = GroupSelection::All;
            world.boot(2);
            world.expect_jump_before(0);
        }
        let sent = send(&mut world, 1);
        assert_all_hold(&mut world, &sent);
    }
}
