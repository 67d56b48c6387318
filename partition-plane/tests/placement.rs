//! Tests that a replica with a prepare log writes a large batch once, and that this loses no
//! acknowledged batch and shows no uncommitted one.

use biplane_journal::{Disk, DiskOp, DiskPath, DiskView};
use biplane_partition_plane::{ConsumerKey, Input, Limits, Strategy, TopicOptions};
use biplane_vsr::mutation::Bug;

use crate::support::steps::{delete, file, isolate};
use crate::support::world::World;
use crate::support::*;

const LARGE: usize = 3000;
const SMALL: usize = 20;

fn segment() -> DiskPath {
    file("00000000000000000000.log")
}

fn payload(number: u8, len: usize) -> Vec<u8> {
    vec![number; len]
}

/// Three replicas that place batches of [`LARGE`] messages, and have flushed a first message.
fn world(segment_size: u64) -> World {
    let options = TopicOptions {
        segment_size,
        ..TopicOptions::persisted()
    };
    let mut world = World::new(3, Limits::tiny(), spec(options), 1);
    for at in 0..3 {
        world.crash(at, false);
        world.nodes[at].options.placed_bytes_min = LARGE;
    }
    (0..3).for_each(|at| world.boot(at));
    world.send(&[payload(0, SMALL)]);
    world.converge(200);
    world.tick(20);
    world
}

fn restart_all(world: &mut World, loses_unsynced: bool) {
    (0..3).for_each(|at| world.crash(at, loses_unsynced));
    world.stalled.clear();
    world.cut.clear();
    (0..3).for_each(|at| world.boot(at));
}

/// Lets each stalled disk complete one request. Returns whether any had one.
fn step_disks(world: &mut World) -> bool {
    let mut has_moved = false;
    for at in world.stalled.clone() {
        if let Some(done) = world.nodes[at].disk.poll() {
            has_moved = true;
            world.step(at, Input::Disk(done));
        }
    }
    world.settle();
    has_moved
}

/// The first byte of each message, which all nodes must agree on.
fn numbers(world: &mut World) -> Vec<u8> {
    world.converge(2000);
    let all = [0, 1, 2].map(|at| world.all_messages(at));
    assert!(all[0] == all[1] && all[1] == all[2]);
    assert_eq!(world.fenced, []);
    all[0].iter().map(|(_, payload)| payload[0]).collect()
}

fn assert_no_damage(world: &World) {
    for (at, node) in world.nodes.iter().enumerate() {
        let config = config(at as u8, 3, world.limits.clone(), 0);
        let identity = biplane_partition_plane::recovery::NodeIdentity {
            cluster: config.cluster,
            replica: config.replica,
            replica_count: 3,
        };
        let log = world.spec.log();
        let verify = biplane_partition_plane::recovery::verify;
        let damage = verify(identity, &world.limits, &log, &node.disk, &mut |_| {}).unwrap();
        let files = Vec::from_iter(damage.iter().map(|it| &it.file));
        assert!(files.iter().all(|it| it.ends_with(".index")), "{files:?}");
    }
}

#[test]
fn a_large_batch_is_written_once() {
    let written = [true, false].map(|has_feature| {
        let mut world = world(1 << 20);
        for node in &mut world.nodes {
            node.conditions.features.placed_batches = has_feature;
        }
        world.tick(1);
        world.written.clear();
        for number in 1..=2 {
            world.send(&[payload(number, 15_000)]);
        }
        assert_eq!(numbers(&mut world), [0, 1, 2]);
        world.tick(20);
        world.written.values().sum::<u64>() * 10 / (3 * 2 * 15_000)
    });
    assert!(written[0] <= 11 && written[1] >= 20, "{written:?}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_crash_of_all_nodes_at_any_disk_request_keeps_what_was_acknowledged() {
    let sizes = [LARGE, SMALL, LARGE, LARGE, SMALL, LARGE, LARGE, LARGE];
    for (segment_size, loses_unsynced) in [(1 << 20, true), (1 << 20, false), (8000, true)] {
        for steps in 0.. {
            let mut world = world(segment_size);
            let primary = world.primary().unwrap();
            world.stalled = vec![0, 1, 2];
            let tokens = Vec::from_iter((1..).zip(sizes).map(|(number, len)| {
                let request = send_request(0x77, number.into(), &[payload(number, len)]);
                world.submit(primary, request)
            }));
            world.settle();
            let (mut done, mut idle_ticks) = (0, 0);
            while done < steps && idle_ticks < 10 {
                if step_disks(&mut world) {
                    (done, idle_ticks) = (done + 1, 0);
                } else {
                    world.tick(1);
                    idle_ticks += 1;
                }
            }
            let is_confirmed =
                |token: &&u64| world.answers.get(token).is_some_and(|it| it.status() == 0);
            let confirmed = tokens.iter().take_while(is_confirmed).count();
            restart_all(&mut world, loses_unsynced);
            assert_no_damage(&world);
            world.send(&[payload(99, LARGE)]);
            let mut found = numbers(&mut world);
            assert_eq!(found.pop(), Some(99));
            assert!(found.len() > confirmed, "{steps}: {found:?}");
            assert_eq!(found, Vec::from_iter(0..found.len() as u8), "{steps}");
            if done < steps {
                assert_eq!(confirmed, sizes.len());
                break;
            }
        }
    }
}

/// Returns a world whose isolated primary has placed the batch 7, which cannot commit.
fn with_uncommitted_batch() -> (World, usize) {
    let mut world = world(1 << 20);
    let primary = world.primary().unwrap();
    isolate(&mut world, primary);
    world.submit(primary, send_request(0x77, 1, &[payload(7, LARGE)]));
    world.settle();
    let len = world.nodes[primary].disk.len(&segment()).unwrap();
    assert!(len > Some(LARGE as u64));
    (world, primary)
}

#[test]
fn no_poll_shows_an_uncommitted_batch_whatever_file_is_lost() {
    Bug::PlacedWithHeader.assert_caught_by(|| {
        let log = ["prepares-7/prepares.wal", "prepares-7/prepares.witness"];
        for lost in [
            &[][..],
            &log,
            &["segments.end"],
            &[log[0], log[1], "segments.end"],
        ] {
            let (mut world, old) = with_uncommitted_batch();
            world.crash(old, true);
            let disk = &mut world.nodes[old].disk;
            for name in lost {
                delete(disk, &file(name));
            }
            world.boot(old);
            world.tick(20);
            let polled = world.poll(old, poll_query(Strategy::First, 10));
            assert!(polled.count <= 1, "{lost:?}");
            world.send(&[payload(1, LARGE + 100)]);
            world.cut.clear();
            assert_eq!(numbers(&mut world), [0, 1], "{lost:?}");
        }
    });
}

#[test]
fn a_crash_while_a_view_change_drops_a_placed_batch_damages_no_op() {
    Bug::TailCutUnreleased.assert_caught_by(|| {
        for steps in 0.. {
            let (mut world, old) = with_uncommitted_batch();
            assert!(world.run_until(2000, |world| world.primary().is_some_and(|it| it != old)));
            world.send(&[payload(1, SMALL)]);
            // Of the old primary's two queues, that of its log is the slower.
            world.hold(old, |op| op.path().as_str().contains("prepares"));
            world.cut.clear();
            world.tick(100);
            for _ in 0..steps {
                world.release_first(old);
                world.tick(1);
            }
            let is_cut = world.truncated.iter().any(|(path, _)| *path == segment());
            world.forget_held(old);
            world.crash(old, true);
            assert_no_damage(&world);
            world.boot(old);
            world.send(&[payload(2, LARGE)]);
            assert_eq!(numbers(&mut world), [0, 1, 2], "{steps}");
            world.tick(20);
            let files = [0, 1, 2].map(|at| world.nodes[at].disk.get(&segment()));
            assert!(files[0] == files[1] && files[1] == files[2], "{steps}");
            if is_cut {
                break;
            }
            assert!(steps < 100, "the tail is cut");
        }
    });
}

#[test]
fn retention_removes_no_batch_that_the_log_refers_to() {
    Bug::RemovedUnreleased.assert_caught_by(|| {
        let mut world = world(8000);
        for number in 1..=7 {
            world.send(&[payload(number, LARGE)]);
        }
        let mut spec = world.spec.clone();
        spec.deleted_up_to = 6;
        world.spec = spec.clone();
        (0..3).for_each(|at| world.update(at, spec.clone()));
        let has_first = |world: &World| {
            world
                .nodes
                .iter()
                .any(|it| it.disk.get(&segment()).is_some())
        };
        assert!(world.run_until(200, |world| !has_first(world)));
        world.tick(5);
        restart_all(&mut world, true);
        assert_no_damage(&world);
        assert_eq!(numbers(&mut world), [7]);
    });
}

#[test]
fn a_batch_that_cannot_be_placed_is_logged_whole() {
    let mut world = world(1 << 20);
    world.refused = |op| matches!(op, DiskOp::Write { path, .. } if *path == segment());
    world.send(&[payload(1, LARGE)]);
    world.refused = |_| false;
    restart_all(&mut world, true);
    assert_eq!(numbers(&mut world), [0, 1]);
}

#[test]
fn a_damaged_placed_batch_is_repaired_from_a_peer() {
    for damaged in 0..3 {
        let mut world = world(1 << 20);
        for number in 1..=3 {
            world.send(&[payload(number, LARGE)]);
        }
        world.send(&[payload(4, SMALL)]);
        let token = world.submit(
            world.primary().unwrap(),
            store_request(0x78, 1, ConsumerKey::Consumer(1), 0),
        );
        assert!(world.run_until(100, |world| world.answers.contains_key(&token)));
        (0..3).for_each(|at| world.crash(at, true));
        let disk = &mut world.nodes[damaged].disk;
        let mut bytes = disk.get(&segment()).unwrap();
        bytes[2 * LARGE] ^= 1;
        disk.put(&segment(), &bytes);
        (0..3).for_each(|at| world.boot(at));
        world.send(&[payload(5, LARGE)]);
        assert_eq!(numbers(&mut world), [0, 1, 2, 3, 4, 5]);
    }
}

#[test]
fn a_purge_on_full_disks_destroys_no_uncommitted_batch() {
    let (mut world, _) = with_uncommitted_batch();
    let mut spec = world.spec.clone();
    spec.purge_generation += 1;
    world.spec = spec.clone();
    for at in 0..3 {
        world.nodes[at].conditions.is_disk_full = true;
        world.nodes[at].conditions.disk_room = 0;
        world.update(at, spec.clone());
    }
    for _ in 0..20 {
        world.tick(1);
        assert_no_damage(&world);
    }
    restart_all(&mut world, true);
    world.tick(500);
    for node in &mut world.nodes {
        assert_eq!(node.disk.len(&segment()).unwrap(), Some(0));
        (node.conditions.is_disk_full, node.conditions.disk_room) = (false, u64::MAX);
    }
    world.send(&[payload(1, LARGE)]);
    assert_eq!(numbers(&mut world), [1]);
}
