//! Tests that the prepare log of a persisted topic is bounded. Under any kind of load it drops the
//! ops that are in synced files, and a replica whose log was full continues once it has capacity.

use biplane_journal::{DiskErrorKind, DiskPath, DiskVerb, Fault, MemoryDisk};
use biplane_partition_plane::{ConsumerKey, DurabilityPolicy, Limits, TopicOptions, status};

use crate::support::steps::lose_disk;
use crate::support::world::World;
use crate::support::*;

const KEY: ConsumerKey = ConsumerKey::Consumer(1);

/// Three replicas of a topic that persists messages and positions.
fn world(limits: Limits) -> World {
    let options = TopicOptions {
        durability: DurabilityPolicy::Persisted,
        consumer_offset_durability: DurabilityPolicy::Persisted,
        ..TopicOptions::default()
    };
    World::new(3, limits, spec(options), 1)
}

/// Stores a position and waits until that is confirmed.
fn store(world: &mut World, number: u64) {
    for _ in 0..40 {
        let led = world.run_until(400, |world| world.primary().is_some());
        assert!(led, "a primary is elected: {}", world.picture());
        let at = world.primary().unwrap();
        let token = world.submit(at, store_request(0x77, number, KEY, 0));
        world.run_until(100, |world| world.answers.contains_key(&token));
        match world.answers.remove(&token) {
            Some(answer) if answer.status() == 0 => return,
            _ => world.tick(5),
        }
    }
    panic!("position {number} is stored: {}", world.picture());
}

/// Operations that take a small log well beyond its limit.
fn more_than_fits() -> u64 {
    2 * Limits::tiny().wal_bytes_max / 297
}

#[test]
fn positions_alone_do_not_fill_the_log() {
    let mut world = world(Limits::tiny());
    world.send(&[vec![1; 20]]);
    for number in 1..=more_than_fits() {
        store(&mut world, number);
    }
    world.converge(200);
}

/// The log counts its own tokens, and at some point they are those of a background sync.
#[test]
fn a_background_sync_takes_no_completion_of_the_log() {
    for before in 1..30 {
        let mut world = world(Limits::tiny());
        for at in 0..3 {
            world.crash(at, false);
            world.nodes[at].options.sync_delay_ticks = 1;
        }
        (0..3).for_each(|at| world.boot(at));
        world.send(&[vec![1; 20]]);
        let at = world.primary().unwrap();
        for number in 1..before + 20 {
            world.submit(at, send_request(0x77, number, &[vec![1; 20]]));
            if number < before {
                world.settle()
            } else {
                world.tick(1)
            }
        }
        let replica = world.nodes[at].plane.as_ref().unwrap().replica(group());
        let replica = replica.unwrap();
        assert!(replica.log().is_durable(replica.op_head()), "{before}");
    }
}

/// A replica stops at any point of filling and draining its log, and can append again later.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_log_that_was_found_full_is_drained() {
    let half = Limits::tiny().wal_bytes_max / 2 / 297;
    for before in (half - 4..half + 8).step_by(3) {
        let mut world = world(Limits::tiny());
        world.send(&[vec![1; 20]]);
        for number in 1..=before {
            store(&mut world, number);
        }
        for at in 0..3 {
            world.crash(at, true);
        }
        for at in 0..3 {
            world.boot(at);
        }
        for number in before + 1..=before + more_than_fits() {
            store(&mut world, number);
        }
        world.converge(200);
    }
}

/// A backup that cannot write fast enough misses messages. It does not stop for that.
#[test]
fn a_backup_with_a_slow_disk_and_a_full_log_catches_up_later() {
    // The log is full before the memory is.
    let mut world = world(Limits {
        unflushed_bytes_max: 1 << 20,
        resident_bytes_max: 1 << 20,
        ..Limits::tiny()
    });
    let payload = |n: u64| vec![u8::try_from(n % 251).unwrap(); 2000];
    world.send(&[payload(0)]);
    let backup = (world.primary().unwrap() + 2) % 3;
    world.stalled.push(backup);
    let count = 2 * Limits::tiny().wal_bytes_max / 2000;
    for n in 1..count {
        world.send(&[payload(n)]);
    }
    world.stalled.clear();
    world.converge(3000);
    let offsets: Vec<u64> = world.all_messages(backup).iter().map(|m| m.0).collect();
    assert_eq!(offsets, (0..count).collect::<Vec<_>>());
}

/// Where a log holds little more than what is under way, repair may bring what is missing below
/// what came meanwhile, when there is no capacity left for it.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_log_too_small_for_a_repair_beside_the_load_stops_nobody() {
    for seed in 1..=40 {
        let limits = Limits {
            wal_bytes_max: 36 << 10,
            message_bytes_max: 11 << 10,
            ring_entries: 2,
            ring_bytes: 4 << 10,
            ring_stretch: 1,
            ..Limits::tiny()
        };
        let mut world = world(limits);
        world.random = Random::new(seed);
        let mut number = 0;
        for round in 0..6 {
            world.loss = 30;
            let led = world.run_until(2000, |world| world.primary().is_some());
            assert!(led, "seed {seed}: {}", world.picture());
            for _ in 0..12 {
                let Some(at) = world.primary() else { break };
                for _ in 0..3 {
                    number += 1;
                    let payload = vec![u8::try_from(number % 251).unwrap(); 7000];
                    world.submit(at, send_request(0x66, number, &[payload]));
                }
                world.tick(1);
            }
            let away = usize::try_from((seed + round) % 3).unwrap();
            world.crash(away, false);
            world.tick(100);
            world.boot(away);
        }
        world.loss = 0;
        world.converge(5000);
    }
}

/// The folder of a log, and then the log, find no free space on one node: it acknowledges nothing,
/// the others go on, and it catches up when there is free space.
#[test]
fn a_log_without_room_waits_and_stops_nobody() {
    let folder = "streams/1/topics/2/partitions/3/prepares-7";
    for (verb, path, away) in [
        (DiskVerb::CreateDirs, folder.to_owned(), 1),
        (DiskVerb::Write, format!("{folder}/prepares.wal"), 2),
        (DiskVerb::Write, format!("{folder}/prepares.wal"), 0),
    ] {
        let mut world = world(Limits::tiny());
        world.crash(away, false);
        world.nodes[away].disk = MemoryDisk::new();
        for _ in 0..10_000 {
            world.nodes[away].disk.fail(Fault {
                verb,
                path: Some(DiskPath::new(&path).unwrap()),
                kind: DiskErrorKind::NoSpace,
                after: 0,
            });
        }
        world.boot(away);
        for n in 0..6 {
            world.send(&[vec![n; 20]]);
        }
        world.tick(100);
        let plane = world.nodes[away].plane.as_ref().unwrap();
        let error = plane.no_room(group());
        let error = error.unwrap_or_else(|| panic!("{path} of {away}: {}", world.picture()));
        assert_eq!(error.path.as_str(), path);
        assert!(plane.lagging().any(|lags| lags == group()), "and says so");
        let before: Vec<_> = (0..3)
            .map(|at| world.status(at).unwrap().commit_min)
            .collect();
        world.send(&[vec![9; 20]]);
        world.tick(20);
        let others = (0..3).filter(|at| *at != away);
        for at in others {
            assert!(world.status(at).unwrap().commit_min > before[at]);
        }
        world.nodes[away].disk.clear_faults();
        world.tick(20);
        world.converge(2000);
        let plane = world.nodes[away].plane.as_ref().unwrap();
        assert!(plane.no_room(group()).is_none());
        let offsets: Vec<u64> = world.all_messages(away).iter().map(|m| m.0).collect();
        assert_eq!(offsets, (0..7).collect::<Vec<_>>());
    }
}

/// Power cuts a flush short: its later sectors are there and an earlier one is not. The log has all
/// of it, so nothing is damaged, and the folder keeps what it promised.
#[test]
fn a_flush_that_power_cut_short_is_written_again() {
    for durability in [DurabilityPolicy::Persisted, DurabilityPolicy::Replicated] {
        let options = TopicOptions {
            durability,
            consumer_offset_durability: DurabilityPolicy::Persisted,
            ..TopicOptions::default()
        };
        let mut world = World::new(3, Limits::tiny(), spec(options), 1);
        for n in 0..6 {
            world.send(&[vec![n; 20]]);
        }
        world.converge(200);
        for at in 0..3 {
            world.crash(at, false);
        }
        let name = "streams/1/topics/2/partitions/3/00000000000000000000.log";
        let path = DiskPath::new(name).unwrap();
        for node in &mut world.nodes {
            let size = node.disk.get(&path).unwrap().len() as u64;
            assert!(node.disk.flip(&path, size / 6 * 4 + 20, 0xff));
        }
        for at in 0..3 {
            world.boot(at);
        }
        assert_eq!(world.send(&[vec![6; 20]]), 6);
        world.converge(2000);
        assert!(world.fenced.is_empty(), "{:?}", world.fenced);
        for at in 0..3 {
            assert_eq!(world.all_messages(at).len(), 7, "node {at}");
        }
    }
}

/// Node 0 is deposed with `own` batches on disk, behind `before` committed ones. The others commit
/// what `replace` makes, node 0 applies that while its log is stuck, and loses power.
fn restart_over_a_replaced_record(
    limits: Limits,
    before: u64,
    own: u64,
    replace: impl Fn(&mut World),
) {
    let mut world = world(limits);
    for _ in 0..before {
        world.send(&[eighth_of_a_log(1)]);
    }
    world.converge(200);
    world.cut = vec![(0, 1), (1, 0), (0, 2), (2, 0)];
    for number in 1..=own {
        world.submit(0, send_request(0x77, number, &[eighth_of_a_log(2)]));
    }
    assert!(world.run_until(2000, |world| world.primary() > Some(0)));
    replace(&mut world);
    world.tick(50);
    world.stuck_logs = vec![0];
    world.cut.clear();
    world.tick(1000);
    world.crash(0, true);
    world.stuck_logs.clear();
    world.boot(0);
    world.settle();
    let replica = |at: usize| world.nodes[at].plane.as_ref()?.replica(group());
    let applied = replica(0).unwrap().commit_min();
    let [here, there] = [0, 1].map(|at| replica(at).unwrap().log().checksum(applied));
    assert!(
        here.zip(there).is_none_or(|(here, there)| here == there),
        "{applied} behind {before} batches"
    );
    world.send(&[vec![4; 20]]);
    world.converge(3000);
    assert!(world.all_messages(0) == world.all_messages(1), "{before}");
}

fn eighth_of_a_log(byte: u8) -> Vec<u8> {
    vec![byte; Limits::tiny().wal_bytes_max as usize / 8]
}

#[test]
fn replaced_record_does_not_name_the_op_of_a_purge() {
    restart_over_a_replaced_record(Limits::tiny(), 1, 1, |world| {
        world.spec.purge_generation = 1;
        for at in [1, 2] {
            world.update(at, world.spec.clone());
        }
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn replaced_record_does_not_name_the_op_of_a_checkpoint() {
    // Peers keep enough for repair to do it all.
    let limits = Limits {
        ring_bytes: 1 << 20,
        resident_bytes_max: 1 << 20,
        ..Limits::tiny()
    };
    for before in 0..8 {
        for own in 1..5 {
            restart_over_a_replaced_record(limits.clone(), before, own, |world| {
                for _ in 0..own {
                    world.send(&[eighth_of_a_log(3)]);
                }
            });
        }
    }
}

#[test]
fn replaced_record_does_not_name_the_op_of_an_install() {
    for own in 2..5 {
        restart_over_a_replaced_record(Limits::tiny(), 1, own, |world| {
            for _ in 0..own {
                world.send(&[eighth_of_a_log(3)]);
            }
        });
    }
}

/// Sends a batch of so many bytes, and returns the status of its reply.
fn send_bytes(world: &mut World, number: u64, bytes: usize) -> u32 {
    let mut request = send_request(0x77, number, &[vec![7; bytes]]);
    assert!(request.size() <= world.limits.message_bytes_max);
    // The primary replies that it has no space until the log's checkpoint is done.
    for _ in 0..100 {
        let token = world.submit(world.primary().unwrap(), request);
        assert!(world.run_until(200, |world| world.answers.contains_key(&token)));
        match world.answers[&token].status() {
            status::NOT_ACCEPTED => world.tick(5),
            status => return status,
        }
        request = send_request(0x77, number, &[vec![7; bytes]]);
    }
    panic!("the log stays full: {}", world.picture());
}

#[test]
fn the_largest_batches_fit_the_log_whatever_its_configured_size_is() {
    let mut world = world(Limits {
        message_bytes_max: 100 << 10,
        unflushed_bytes_max: 1 << 20,
        ..Limits::tiny()
    });
    world.send(&[vec![1; 20]]);
    let sizes = [99, 99, 40, 99, 1, 70, 99, 99, 30, 30, 99];
    for (number, kib) in (1..).zip(sizes) {
        assert_eq!(send_bytes(&mut world, number, kib << 10), 0, "{number}");
    }
    (0..3).for_each(|at| world.crash(at, true));
    (0..3).for_each(|at| world.boot(at));
    assert_eq!(world.send(&[vec![1; 20]]), 1 + sizes.len() as u64);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_batch_above_64_mib_waits_until_all_peers_can_log_it() {
    let mut world = world(Limits {
        message_bytes_max: 80 << 20,
        ..Limits::default()
    });
    for (has_feature, expected) in [(false, status::INVALID_MESSAGES_SIZE), (true, 0)] {
        for node in &mut world.nodes {
            node.conditions.features.large_prepares = has_feature;
        }
        world.tick(20);
        assert_eq!(send_bytes(&mut world, 1, 65 << 20), expected);
    }
    // The log drops its first op, so an empty replica needs a transfer that ends with such a batch.
    assert_eq!(send_bytes(&mut world, 2, 66 << 20), 0);
    world.converge(200);
    lose_disk(&mut world, 2);
    world.boot(2);
    crate::recovery::await_ready(&mut world);
    assert_eq!(world.status(2).unwrap().committed_next, 2);
}
