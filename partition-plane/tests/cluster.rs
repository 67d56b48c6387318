//! Three replicas: replicate, fail over, rejoin by repair and by state transfer.

use biplane_partition_plane::{ConsumerKey, Limits, TopicOptions};
use biplane_wire::GroupId;

use crate::support::host::Spec;
use crate::support::steps::{cluster, expect, segments_of, send_anywhere, text};
use crate::support::world::World;
use crate::support::*;

/// Sends sixty messages, more than a primary keeps in memory, and gives the last backup of the
/// chain an empty disk; the primary and that backup.
fn wiped_backup(world: &mut World) -> (usize, usize) {
    send_anywhere(world, 0..60);
    world.converge(50);
    let primary = world.primary().unwrap();
    let backup = (primary + 2) % 3;
    world.crash(backup, false);
    world.nodes[backup].disk = biplane_journal::MemoryDisk::new();
    world.boot(backup);
    (primary, backup)
}

#[test]
fn a_batch_reaches_every_replica() {
    let mut world = cluster(3);
    for n in 0..30 {
        assert_eq!(world.send(&[text(n)]), n);
    }
    world.converge(50);
    for at in 0..3 {
        expect(&mut world, at, 30);
    }
    let log = |world: &World, at: usize| {
        let path = "streams/1/topics/2/partitions/3/00000000000000000000.log";
        world.nodes[at]
            .disk
            .get(&biplane_journal::DiskPath::new(path).unwrap())
            .unwrap()
    };
    assert_eq!(log(&world, 0), log(&world, 1));
    assert_eq!(log(&world, 0), log(&world, 2));
}

#[test]
fn killed_primary_is_replaced_and_rejoins_by_repair() {
    let mut world = cluster(3);
    send_anywhere(&mut world, 0..10);
    let old = world.primary().unwrap();
    world.crash(old, false);
    for n in 10..14 {
        assert_eq!(world.send(&[text(n)]), n);
    }
    assert_ne!(world.primary(), Some(old));
    world.boot(old);
    world.converge(600);
    expect(&mut world, old, 14);
    assert_eq!(world.send(&[text(14)]), 14);
    world.converge(50);
    expect(&mut world, old, 15);
}

#[test]
fn restarted_backup_beyond_the_ring_is_brought_up_by_state_transfer() {
    let mut world = cluster(3);
    send_anywhere(&mut world, 0..5);
    world.converge(50);
    let backup = (world.primary().unwrap() + 1) % 3;
    world.crash(backup, false);
    send_anywhere(&mut world, 5..60);
    world.boot(backup);
    world.converge(2000);
    expect(&mut world, backup, 60);
    for n in 60..70 {
        assert_eq!(world.send(&[text(n)]), n);
    }
    world.converge(50);
    expect(&mut world, backup, 70);
    assert!(world.fenced.is_empty(), "{:?}", world.fenced);
}

#[test]
fn wiped_backup_is_filled_by_state_transfer() {
    let options = segments_of(1500);
    let mut world = World::new(3, Limits::tiny(), spec(options), 1);
    send_anywhere(&mut world, 0..50);
    let key = ConsumerKey::Consumer(3);
    let at = world.primary().unwrap();
    let token = world.submit(at, store_request(0x88, 1, key, 7));
    world.tick(5);
    assert_eq!(world.answers.remove(&token).unwrap().status(), 0);
    let backup = (at + 2) % 3;
    world.crash(backup, false);
    world.nodes[backup].disk = biplane_journal::MemoryDisk::new();
    world.boot(backup);
    world.converge(2000);
    expect(&mut world, backup, 50);
    let plane = world.nodes[backup].plane.as_ref().unwrap();
    assert_eq!(plane.stored_offsets(group()), [(key, 7)]);
}

/// Messages come in every tick, so there is never a moment at which all of them are in segments,
/// and heartbeats always tell of more than an offer that was asked for before holds.
#[test]
fn a_backup_catches_up_although_messages_never_pause() {
    /// What comes while repair closes a gap opens the next one, until there is a pause.
    const NEAR: u64 = 8;
    let options = segments_of(1500);
    let mut world = World::new(3, Limits::tiny(), spec(options), 1);
    let (primary, backup) = wiped_backup(&mut world);
    let mut sent = Vec::new();
    let mut caught_up = None;
    for tick in 0..3000 {
        let number = 1000 + tick;
        let request = send_request(0x77, number, &[text(60 + tick)]);
        sent.push(world.submit(primary, request));
        world.tick(1);
        let (there, here) = (world.status(primary), world.status(backup));
        let gap = there.unwrap().commit_min.0 - here.unwrap().commit_min.0;
        if gap <= NEAR {
            caught_up.get_or_insert(tick);
        }
        if caught_up.is_some_and(|since| tick > since + 200) {
            assert!(gap <= NEAR, "it keeps up afterwards: {gap}");
            break;
        }
    }
    assert!(caught_up.is_some(), "{}", world.picture());
    world.converge(200);
    for token in &sent {
        assert_eq!(world.answers.remove(token).unwrap().status(), 0);
    }
    expect(&mut world, backup, 60 + sent.len() as u64);
}

/// While a peer waits for its offer and the disk of the primary is slow, requests wait, too, and
/// are served afterwards.
#[test]
fn requests_that_wait_for_an_offer_are_served_after_it() {
    let mut world = cluster(3);
    let (primary, backup) = wiped_backup(&mut world);
    world.stalled.push(primary);
    let (mut sent, mut waited) = (Vec::new(), 0);
    for tick in 0..400 {
        let request = send_request(0x77, 1000 + tick, &[text(60 + tick)]);
        let token = world.submit(primary, request);
        sent.push(token);
        world.tick(1);
        waited += u32::from(!world.answers.contains_key(&token));
        if waited == 5 {
            break;
        }
    }
    assert_eq!(waited, 5, "{}", world.picture());
    world.stalled.clear();
    world.converge(2000);
    for token in &sent {
        assert_eq!(world.answers.remove(token).unwrap().status(), 0);
    }
    expect(&mut world, backup, 60 + sent.len() as u64);
}

/// A backup whose disk has stopped answers from memory for a while; then it takes nothing more.
#[test]
fn a_backup_with_a_slow_disk_keeps_a_bound_in_memory_and_catches_up_later() {
    let mut world = cluster(3);
    let payload = |n: u64| vec![u8::try_from(n % 251).unwrap(); 2000];
    world.send(&[payload(0)]);
    let backup = (world.primary().unwrap() + 2) % 3;
    world.stalled.push(backup);
    let limit = Limits::tiny().unflushed_bytes_max;
    let count = 4 * limit / 2000;
    for n in 1..count {
        world.send(&[payload(n)]);
    }
    let status = world.status(backup).unwrap();
    let held = (status.head.0 - status.commit_min.0.min(1)) * 2000;
    assert!(held > limit / 2 && held < 2 * limit, "{held} of {limit}");
    world.stalled.clear();
    world.converge(3000);
    let offsets: Vec<u64> = world.all_messages(backup).iter().map(|m| m.0).collect();
    assert_eq!(offsets, (0..count).collect::<Vec<_>>());
}

#[test]
fn everybody_restarts_and_goes_on_from_the_segments() {
    let mut world = cluster(3);
    send_anywhere(&mut world, 0..20);
    world.converge(50);
    for at in 0..3 {
        world.crash(at, false);
    }
    for at in 0..3 {
        world.boot(at);
    }
    world.expect_jump_before(20);
    for n in 20..30 {
        assert_eq!(world.send(&[text(n)]), JUMP + n);
    }
    world.converge(600);
    for at in 0..3 {
        expect(&mut world, at, 30);
    }
}

#[test]
fn two_replicas_need_each_other() {
    let mut world = cluster(2);
    for n in 0..5 {
        assert_eq!(world.send(&[text(n)]), n);
    }
    world.converge(50);
    world.crash(1, false);
    let token = world.submit(0, send_request(0x99, 1, &[text(5)]));
    world.tick(20);
    assert!(!world.answers.contains_key(&token));
    world.boot(1);
    world.converge(1000);
    let count = world.all_messages(0).len() as u64;
    expect(&mut world, 0, count);
    expect(&mut world, 1, count);
}

/// Which of the replicas lose what was written and not synced.
fn all_restart(lose: [bool; 3], order: [usize; 3]) {
    let mut limits = Limits::tiny();
    limits.flush_delay_ticks = 3;
    let mut world = World::new(3, limits, spec(TopicOptions::default()), 1);
    send_anywhere(&mut world, 0..20);
    let written = (0..3).filter(|at| !lose[*at]);
    let written = written.filter_map(|at| world.status(at).map(|status| status.flushed_next));
    let written = written.max().unwrap_or(0);
    for (at, lose) in lose.into_iter().enumerate() {
        world.crash(at, lose);
    }
    for at in order {
        world.boot(at);
    }
    for _ in 0..10 {
        world.send(&[b"after".to_vec()]);
    }
    world.converge(3000);
    let all = world.all_messages(0);
    let kept = all
        .iter()
        .take_while(|(offset, payload)| *payload == text(*offset))
        .count();
    assert!(kept as u64 >= written, "{kept} kept of {written} written");
    assert!(all[kept..].iter().all(|(_, payload)| payload == b"after"));
    for at in 1..3 {
        assert_eq!(world.all_messages(at), all);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn restart_of_all_goes_on_whatever_each_replica_lost() {
    for mask in 0..8 {
        for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2]] {
            println!("losing {mask:03b}, starting {order:?}");
            all_restart([mask & 1 != 0, mask & 2 != 0, mask & 4 != 0], order);
        }
    }
}

/// After a restart of all, the primary of each partition takes the longest chain there is, however
/// many partitions look around at once: a node pulls four at a time and serves two.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn restart_of_all_keeps_what_any_replica_wrote_in_every_partition() {
    const GROUPS: u32 = 24;
    let groups: Vec<GroupId> = (10..10 + GROUPS)
        .map(|partition| GroupId::partition(1, 2, partition).unwrap())
        .collect();
    let mut world = cluster(3);
    let specs = groups.iter().map(|&group| Spec {
        group,
        ..spec(TopicOptions::default())
    });
    world.add_siblings(specs.collect());
    for n in 0..6 {
        for &group in &groups {
            let at = (0..3).find(|at| world.leads(*at, group)).unwrap();
            let token = world.submit_to(at, group, send_request(0x66, n + 1, &[text(n)]));
            world.run_until(100, |world| world.answers.contains_key(&token));
            assert_eq!(world.answers.remove(&token).unwrap().status(), 0);
        }
    }
    world.tick(50);
    // One backup keeps its files; what the others wrote and did not sync is gone.
    for at in 0..3 {
        world.crash(at, at != 2);
    }
    for at in 0..3 {
        world.boot(at);
    }
    world.settle();
    let kept = |world: &World, at: usize, group| {
        let plane = world.nodes[at].plane.as_ref().unwrap();
        plane.status(group).map_or(0, |status| status.flushed_next)
    };
    for &group in &groups {
        assert_eq!((kept(&world, 0, group), kept(&world, 2, group)), (0, 6));
    }
    let mut pending = groups.clone();
    for request in 0..3000 {
        pending.retain(|&group| {
            let Some(at) = (0..3).find(|at| world.leads(*at, group)) else {
                return true;
            };
            let request = send_request(0x77, 1 + request, &[b"after".to_vec()]);
            let token = world.submit_to(at, group, request);
            world.settle();
            let Some(answer) = world.answers.remove(&token) else {
                return true;
            };
            let base = answer.base_offset();
            assert!(base.is_none_or(|base| base >= 6), "{group} {base:?}");
            base.is_none()
        });
        world.tick(1);
    }
    assert!(pending.is_empty(), "{pending:?} never took a message");
}

/// After a restart of all, who leads and has more than the peers it looks at leads with that: a
/// message that two of three have is not lost because the third is asked first.
#[test]
fn restart_of_all_keeps_what_the_next_primary_has_alone_or_with_others() {
    let mut world = cluster(3);
    world.send(&[text(0)]);
    world.tick(50);
    world.crash(0, false);
    assert_eq!(world.send(&[text(1)]), 1);
    world.tick(50);
    for at in 1..3 {
        world.crash(at, false);
    }
    for at in 0..3 {
        world.boot(at);
    }
    world.expect_jump_before(2);
    assert_eq!(world.send(&[text(2)]), JUMP + 2, "{}", world.picture());
    assert!(world.fenced.is_empty(), "{:?}", world.fenced);
    world.converge(3000);
    let expected: Vec<(u64, Vec<u8>)> = (0..3).map(|n| (world.offset_of(n), text(n))).collect();
    for at in 0..3 {
        assert_eq!(world.all_messages(at), expected, "node {at}");
    }
}

/// After a restart of all, a backup that lost the newest messages has not had its look at the
/// primary yet when a position is stored. That the log has begun says nothing about messages
/// below it: should this backup lead later, it would mint where they are.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_position_stored_after_a_restart_of_all_does_not_end_the_look_for_messages() {
    for delay in (0..60).step_by(2) {
        for loser in 0..3 {
            let limits = Limits {
                flush_delay_ticks: 3,
                ..Limits::tiny()
            };
            let mut world = World::new(3, limits, spec(TopicOptions::default()), 1);
            send_anywhere(&mut world, 0..20);
            world.converge(200);
            for at in 0..3 {
                world.crash(at, at == loser);
            }
            for at in 0..3 {
                world.boot(at);
            }
            // The look of the loser is not answered for a while.
            let others: Vec<usize> = (0..3).filter(|at| *at != loser).collect();
            let accepts = |world: &World| world.primary().is_some();
            assert!(world.run_until(600, accepts), "{}", world.picture());
            world.tick(delay);
            for number in 1..200 {
                let Some(at) = world.primary() else { continue };
                let key = ConsumerKey::Consumer(1);
                let token = world.submit(at, store_request(0x77, number, key, 0));
                world.run_until(20, |world| world.answers.contains_key(&token));
                if world
                    .answers
                    .remove(&token)
                    .is_some_and(|it| it.status() == 0)
                {
                    break;
                }
                world.tick(1);
            }
            world.tick(1500);
            let all = world.all_messages(others[0]);
            assert_eq!(all.len(), 20, "{loser} {delay}: {}", world.picture());
            for at in 0..3 {
                let found = world.all_messages(at).len();
                assert_eq!(found, 20, "{at} of {loser} {delay}: {}", world.picture());
            }
        }
    }
}

/// One replica missed the last batch, and the two that had it restart at once: the log that is left
/// ends before their messages do. No batch comes that would tell them so.
#[test]
fn messages_beyond_the_log_that_is_left_do_not_stay_with_some() {
    for step in 1..3 {
        let mut world = cluster(3);
        send_anywhere(&mut world, 0..60);
        world.converge(200);
        let alone = (world.primary().unwrap() + step) % 3;
        let others: Vec<usize> = (0..3).filter(|at| *at != alone).collect();
        for other in &others {
            world.cut.extend([(alone, *other), (*other, alone)]);
        }
        assert_eq!(world.send(&[text(60)]), 60);
        world.tick(100);
        for other in &others {
            world.crash(*other, false);
        }
        world.cut.clear();
        for other in &others {
            world.boot(*other);
        }
        world.converge(6000);
        let all = [0, 1, 2].map(|at| world.all_messages(at));
        assert!(all[0].len() >= 60, "{alone}: {}", world.picture());
        assert!(all[0] == all[1] && all[0] == all[2], "{}", world.picture());
    }
}

/// The only log that is left ends one message early, and the third replica is rebuilt from it
/// much later.
#[test]
fn replica_that_comes_late_gets_the_messages_beyond_the_log() {
    let mut world = cluster(3);
    send_anywhere(&mut world, 0..2);
    world.converge(200);
    world.cut = vec![(0, 2), (2, 0), (1, 2), (2, 1)];
    world.send(&[text(2)]);
    world.tick(100);
    for at in [0, 1] {
        world.crash(at, false);
    }
    world.nodes[0].disk = biplane_journal::MemoryDisk::new();
    world.boot(1);
    world.cut.clear();
    world.tick(1000);
    world.converge(6000);
    world.tick(500);
    assert_eq!(world.primary(), Some(1), "who kept the message leads");
    world.boot(0);
    world.converge(6000);
    for at in 0..3 {
        expect(&mut world, at, 3);
    }
}
