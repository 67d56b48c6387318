//! Replicas that lost their files or their memory, primaries that stop, and background syncs.

use biplane_journal::{DiskOp, DiskPath, DiskView};
use biplane_partition_plane::{
    ConsumerKey, DurabilityPolicy, GroupSelection, Input, Limits, LossCause, REGISTRY_FILE,
    Strategy, TopicOptions, status,
};
use biplane_vsr::Unready;
use biplane_wire::Command;

use crate::support::steps::{FOLDER, execute, expect, filled, lose_disk, losses, send, text};
use crate::support::world::World;
use crate::support::*;

pub(crate) const POLICIES: [DurabilityPolicy; 2] =
    [DurabilityPolicy::Replicated, DurabilityPolicy::Persisted];

fn path(text: &str) -> DiskPath {
    DiskPath::new(text).unwrap()
}

pub(crate) fn unready(world: &World, at: usize) -> Option<Unready> {
    let plane = world.nodes[at].plane.as_ref()?;
    plane.unready().next().map(|(_, reason)| reason)
}

pub(crate) fn await_ready(world: &mut World) {
    let is_ready = |world: &World| (0..world.nodes.len()).all(|at| unready(world, at).is_none());
    assert!(world.run_until(6_000, is_ready), "{}", world.picture());
}

/// Takes a node down, and the partition's directory away.
fn lose_directory(world: &mut World, at: usize) {
    world.crash(at, false);
    let disk = &mut world.nodes[at].disk;
    let path = path(FOLDER);
    let parent = path.parent().unwrap();
    execute(disk, DiskOp::RemoveTree { path });
    execute(disk, DiskOp::SyncDir { path: parent });
}

fn assert_refuses_reads(world: &mut World, at: usize) {
    let reply = world.poll(at, poll_query(Strategy::First, 10));
    assert_eq!(reply.status, status::NOT_ACCEPTED);
    let (token, group, key) = (u64::MAX - 1, group(), ConsumerKey::Consumer(1));
    world.step(at, Input::GetOffset { token, group, key });
    let answer = world.answers.remove(&token).unwrap();
    assert_eq!(answer.status(), status::NOT_ACCEPTED);
}

#[test]
fn a_lost_disk_is_refilled_without_a_write_when_the_last_record_is_damaged() {
    let log = path(&format!("{FOLDER}/prepares-7/prepares.wal"));
    for (damaged, is_cut) in [
        (&[0][..], false),
        (&[1], true),
        (&[2], false),
        (&[0, 1, 2], true),
    ] {
        // An install leaves a log with one record, whose op is applied.
        let mut world = filled(3, DurabilityPolicy::Persisted, 60);
        for at in 0..3 {
            lose_disk(&mut world, at);
            world.boot(at);
            await_ready(&mut world);
        }
        (0..3).for_each(|at| world.crash(at, false));
        for at in damaged {
            let disk = &mut world.nodes[*at].disk;
            if is_cut {
                disk.put(&log, &[])
            } else {
                assert!(disk.flip(&log, 300, 1))
            }
        }
        (0..3).for_each(|at| world.boot(at));
        await_ready(&mut world);
        let primary = world.primary().unwrap();
        let lost = (primary + 1) % 3;
        lose_disk(&mut world, lost);
        world.boot(lost);
        await_ready(&mut world);
        expect(&mut world, lost, 60);
        let no_ops = u64::from(damaged.contains(&primary));
        assert_eq!(world.status(lost).unwrap().commit_min.0, 60 + no_ops);
        send(&mut world, 60..61);
        assert_eq!(losses(&mut world), []);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_replica_is_replaced_in_turn_as_soon_as_the_last_is_ready() {
    for (count, policy) in [3, 5].into_iter().flat_map(|n| POLICIES.map(|it| (n, it))) {
        for lose in [lose_directory, lose_disk] {
            let mut world = filled(count, policy, 60);
            for at in 0..count {
                lose(&mut world, at);
                world.boot(at);
                assert!(unready(&world, at).is_some());
                assert_refuses_reads(&mut world, at);
                await_ready(&mut world);
                expect(&mut world, at, 60);
            }
            send(&mut world, 60..61);
            assert_eq!(losses(&mut world), []);
        }
    }
}

#[test]
fn replica_is_refilled_with_messages_that_no_log_tells_of() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 60);
    (0..3).for_each(|at| world.crash(at, false));
    (0..3).for_each(|at| world.boot(at));
    await_ready(&mut world);
    for at in 0..3 {
        lose_disk(&mut world, at);
        world.boot(at);
        await_ready(&mut world);
        expect(&mut world, at, 60);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn replica_that_is_behind_takes_no_message_however_long_its_transfer_takes() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 10);
    let old = world.primary().unwrap();
    let (next, holder) = ((old + 1) % 3, (old + 2) % 3);
    world.crash(next, false);
    send(&mut world, 10..20);
    world.tick(50);
    [old, holder]
        .into_iter()
        .for_each(|at| world.crash(at, false));
    [next, holder].into_iter().for_each(|at| world.boot(at));
    world.lost.push(Command::StateChunk);
    for round in 0..60 {
        world.tick(500);
        let token = world.submit(next, send_request(0x77, round + 1, &[text(0)]));
        assert_eq!(world.answers[&token].status(), status::NOT_ACCEPTED);
        assert!(unready(&world, next).is_some());
    }
    world.lost.clear();
    await_ready(&mut world);
    world.expect_jump_before(20);
    send(&mut world, 20..21);
    world.converge(100);
    expect(&mut world, next, 21);
}

/// Kills the replicas one by one, the next primary first, with five more messages on each.
fn killed_in_turn(count: usize) -> World {
    let mut world = filled(count, DurabilityPolicy::Replicated, 5);
    for at in 1..=count / 2 {
        world.crash(at, false);
        send(&mut world, 5 * at as u64..5 * (at as u64 + 1));
        world.tick(50);
    }
    let rest = (count / 2 + 1..count).chain([0]);
    rest.for_each(|at| world.crash(at, false));
    world
}

#[test]
fn highest_position_leads_and_not_the_first_higher_one() {
    let mut world = killed_in_turn(5);
    (1..5).for_each(|at| world.boot(at));
    assert!(world.run_until(6_000, |world| world.primary() > Some(2)));
    await_ready(&mut world);
    (1..5).for_each(|at| expect(&mut world, at, 15));
}

#[test]
fn primary_does_not_wait_for_a_peer_with_more_messages_that_falls_silent() {
    let mut world = killed_in_turn(3);
    lose_disk(&mut world, 0);
    world.nodes[0].refilled_revision = 0;
    world.lost.push(Command::StateChunk);
    (0..3).for_each(|at| world.boot(at));
    world.tick(300);
    world.cut = vec![(0, 2), (1, 2), (2, 0), (2, 1)];
    world.lost.clear();
    let serves = |world: &World| (0..2).all(|at| unready(world, at).is_none());
    assert!(world.run_until(12_000, serves), "{}", world.picture());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn survivor_takes_the_longer_run_of_a_restarted_peer() {
    for survivor in [1, 2] {
        let mut world = filled(3, DurabilityPolicy::Replicated, 600);
        world.tick(2_000);
        // Refilled by a transfer, the survivor has few ops to repair from.
        lose_directory(&mut world, survivor);
        world.boot(survivor);
        await_ready(&mut world);
        let holder = 3 - survivor;
        world.cut = vec![(0, survivor), (holder, survivor)];
        send(&mut world, 600..603);
        world.tick(10);
        [0, holder]
            .into_iter()
            .for_each(|at| world.crash(at, false));
        world.cut.clear();
        world.boot(holder);
        world.tick(500);
        await_ready(&mut world);
        world.expect_jump_before(603);
        send(&mut world, 603..604);
    }
}

#[test]
fn empty_replica_and_stale_replica_elect_nobody() {
    for policy in POLICIES {
        let mut world = filled(3, policy, 5);
        let holder = world.primary().unwrap();
        let (empty, stale) = ((holder + 1) % 3, (holder + 2) % 3);
        world.crash(stale, false);
        send(&mut world, 5..20);
        world.tick(50);
        lose_directory(&mut world, empty);
        world.crash(holder, false);
        world.boot(stale);
        for _ in 0..2 {
            world.boot(empty);
            world.tick(2_000);
            assert_eq!(world.primary(), None);
            assert_eq!(unready(&world, empty), Some(Unready::DirectoryMissing));
            assert_refuses_reads(&mut world, empty);
            world.crash(empty, true);
        }
        world.boot(empty);
        world.boot(holder);
        await_ready(&mut world);
        (0..3).for_each(|at| expect(&mut world, at, 20));
    }
}

#[test]
fn damaged_shared_file_makes_the_replica_recover() {
    for file in [REGISTRY_FILE, "streams/views.superblocks"] {
        let mut world = filled(3, DurabilityPolicy::Persisted, 10);
        let old = world.primary().unwrap();
        world.crash(old, false);
        send(&mut world, 10..11);
        world.boot(old);
        await_ready(&mut world);
        world.crash(old, false);
        assert!(world.nodes[old].disk.flip(&path(file), 20, 1));
        world.boot(old);
        world.settle();
        assert_eq!(unready(&world, old), Some(Unready::AwaitingPeers), "{file}");
        await_ready(&mut world);
        expect(&mut world, old, 11);
        // The damage is gone for good.
        world.crash(old, false);
        world.boot(old);
        world.settle();
        assert_ne!(unready(&world, old), Some(Unready::AwaitingPeers), "{file}");
    }
}

#[test]
fn single_node_refuses_a_missing_directory_and_then_reuses_no_offset() {
    for policy in POLICIES {
        let mut world = filled(1, policy, 10);
        let mut last = 9;
        for _ in 0..2 {
            lose_directory(&mut world, 0);
            world.nodes[0].options.force_lead = GroupSelection::None;
            world.boot(0);
            world.tick(100);
            assert_eq!(unready(&world, 0), Some(Unready::DirectoryMissing));
            assert_refuses_reads(&mut world, 0);
            assert!(world.nodes[0].disk.list(&path(FOLDER)).unwrap().is_empty());
            world.crash(0, false);
            world.nodes[0].options.force_lead = GroupSelection::Groups([group()].into());
            world.boot(0);
            assert_eq!(losses(&mut world), [LossCause::DirectoryLost]);
            let offset = world.send(&[text(0)]);
            assert!(offset > last);
            assert_eq!(world.all_messages(0), [(offset, text(0))]);
            last = offset;
        }
    }
}

/// One backup misses ops and hears that they are committed; then the two that had them lose power.
#[test]
fn group_resumes_when_committed_ops_are_gone_everywhere() {
    for is_one_gone in [false, true] {
        let mut world = filled(3, DurabilityPolicy::Replicated, 10);
        world.tick(600);
        let primary = world.primary().unwrap();
        let (holder, behind) = ((primary + 1) % 3, (primary + 2) % 3);
        world.cut.push((holder, behind));
        world.lost.push(Command::RepairPrepare);
        send(&mut world, 10..13);
        world.tick(10);
        assert_eq!(world.status(behind).unwrap().commit_max.0, 13);
        [primary, holder]
            .into_iter()
            .for_each(|at| world.crash(at, true));
        (world.cut, world.lost) = (Vec::new(), Vec::new());
        world.boot(holder);
        if !is_one_gone {
            world.boot(primary);
        }
        let is_back = |world: &World| world.primary().is_some();
        assert!(world.run_until(2_000, is_back), "{}", world.picture());
        world.expect_jump_before(10);
        send(&mut world, 10..11);
        world.converge(500);
        expect(&mut world, behind, 11);
        assert_eq!(losses(&mut world), [LossCause::QuorumRestarted]);
        assert_eq!(world.fenced, []);
    }
}

#[test]
fn idle_group_resumes_when_its_survivor_knows_of_a_commit_that_it_lacks() {
    for (survivor, is_restarted) in [(1, false), (1, true), (2, false), (2, true)] {
        let limits = Limits {
            flush_delay_ticks: 100_000,
            ..Limits::tiny()
        };
        let mut world = World::new(3, limits, spec(TopicOptions::default()), 1);
        send(&mut world, 0..4);
        world.tick(600);
        if is_restarted {
            world.crash(survivor, false);
        }
        send(&mut world, 4..5);
        if is_restarted {
            world.boot(survivor);
        }
        world.tick(150);
        let holder = 3 - survivor;
        world.lost.push(Command::RepairPrepare);
        world.cut.push((holder, survivor));
        world.cut.push((0, survivor));
        send(&mut world, 5..6);
        world.cut.pop();
        world.tick(60);
        let status = world.status(survivor).unwrap();
        assert_eq!((status.commit_min.0, status.commit_max.0), (5, 6));
        [0, holder].into_iter().for_each(|at| world.crash(at, true));
        (world.cut, world.lost) = (Vec::new(), Vec::new());
        [0, holder].into_iter().for_each(|at| world.boot(at));
        await_ready(&mut world);
        world.tick(1_000);
        await_ready(&mut world);
        (0..3).for_each(|at| expect(&mut world, at, 5));
    }
}

#[test]
fn isolated_replica_gives_nothing_up() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 10);
    let backup = (world.primary().unwrap() + 1) % 3;
    let view = world.status(backup).unwrap().view;
    world.cut = (0..3).flat_map(|at| [(at, backup), (backup, at)]).collect();
    world.tick(5_000);
    let status = world.status(backup).unwrap();
    assert_eq!((status.commit_min.0, status.view.0), (10, view.0 + 1));
    assert_eq!(losses(&mut world), []);
}

#[test]
fn messages_that_the_group_lost_are_quarantined_and_reported() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 10);
    world.tick(600);
    for n in 10..15 {
        world.send(&[format!("lost {n}").into_bytes()]);
    }
    world.converge(100);
    world.crash(0, false);
    [1, 2].into_iter().for_each(|at| world.crash(at, true));
    [1, 2].into_iter().for_each(|at| world.boot(at));
    await_ready(&mut world);
    world.expect_jump_before(10);
    send(&mut world, 10..12);
    assert!(losses(&mut world).contains(&LossCause::QuorumRestarted));
    world.boot(0);
    world.tick(500);
    await_ready(&mut world);
    expect(&mut world, 0, 12);
    assert_eq!(losses(&mut world), [LossCause::Diverged]);
    let (disk, parent) = (&world.nodes[0].disk, path(FOLDER).parent().unwrap());
    let entries = disk.list(&parent).unwrap();
    let fenced = entries.iter().find(|it| it.name.starts_with("3.fenced."));
    let folder = parent.join(&fenced.unwrap().name).unwrap();
    let kept = disk.get(&folder.join("00000000000000000000.log").unwrap());
    assert!(kept.unwrap().windows(7).any(|bytes| bytes == b"lost 14"));
}

#[test]
fn default_topic_survives_a_loss_of_power_after_the_sync_delay() {
    for count in [1, 3] {
        let mut world = filled(count, DurabilityPolicy::Replicated, 10);
        let primary = world.primary().unwrap();
        let key = ConsumerKey::Consumer(1);
        world.submit(primary, store_request(0x77, 1, key, 4));
        world.tick(510);
        (0..count).for_each(|at| world.crash(at, true));
        (0..count).for_each(|at| world.boot(at));
        await_ready(&mut world);
        for at in 0..count {
            expect(&mut world, at, 10);
            let stored = world.call(at, |plane, _| plane.stored_offsets(group()));
            assert_eq!(stored, [(key, 4)]);
        }
    }
}

#[test]
fn clean_stop_of_all_nodes_survives_a_loss_of_power_and_reports_no_loss() {
    let mut world = filled(3, DurabilityPolicy::Replicated, 10);
    send(&mut world, 10..13);
    for at in 0..3 {
        world.call(at, |plane, out| plane.begin_stop(out));
    }
    for at in 0..3 {
        let plane = |world: &World| world.nodes[at].plane.as_ref().unwrap().is_handed_over();
        assert!(world.run_until(30, plane), "node {at}");
        world.step(at, Input::FlushAll);
        world.settle();
        assert!(world.call(at, |plane, _| plane.is_flushed()));
        world.crash(at, true);
        world.nodes[at].options.stopped_cleanly = true;
    }
    (0..3).for_each(|at| world.boot(at));
    world.settle();
    (0..3).for_each(|at| expect(&mut world, at, 13));
    await_ready(&mut world);
    assert_eq!(losses(&mut world), []);
}

#[test]
fn stopping_primary_hands_over_at_once_and_its_successor_remembers_the_view() {
    for policy in POLICIES {
        let mut world = filled(3, policy, 10);
        let old = world.primary().unwrap();
        let next = (old + 1) % 3;
        world.call(old, |plane, out| plane.begin_stop(out));
        world.tick(2);
        assert!(world.call(old, |plane, _| plane.is_handed_over()));
        assert_eq!(world.primary(), Some(next));
        let view = world.status(next).unwrap().view;
        world.crash(next, true);
        world.boot(next);
        world.settle();
        assert_eq!(world.status(next).unwrap().view, view);
    }
}

#[test]
fn primary_with_a_full_disk_or_without_contact_gives_way() {
    for is_full in [true, false] {
        let mut world = filled(3, DurabilityPolicy::Replicated, 10);
        let old = world.primary().unwrap();
        let conditions = &mut world.nodes[old].conditions;
        if is_full {
            conditions.is_disk_full = true
        } else {
            conditions.coordination = host::by_host(u64::MAX, true)
        }
        world.tick_node(old);
        let token = world.submit(old, send_request(0x77, 1, &[text(10)]));
        assert_eq!(world.answers[&token].status(), status::NOT_ACCEPTED);
        world.tick(if is_full { 2 } else { 50 });
        assert_eq!(world.primary(), Some((old + 1) % 3));
        send(&mut world, 10..11);
    }
}
