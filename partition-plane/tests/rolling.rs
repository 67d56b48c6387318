//! A partition that rolls and removes segments, on disks whose syncs take 300 ms.

use biplane_journal::{DiskPath, DiskView as _, Fate, Unsynced, UnsyncedKind};
use biplane_partition_plane::{Limits, TopicOptions, recovery};
use biplane_wire::GroupId;

use crate::slow_syncs::syncs;
use crate::support::host::Spec;
use crate::support::world::World;
use crate::support::{Random, group, send_request_to, spec};

const SYNC_TICKS: u64 = 30;
const SEGMENT_TICKS: u64 = 200;
const SEGMENT_BYTES: u64 = 16_000;
/// The documented bound on what a power cut takes.
const LOSS_TICKS: u64 = 525;

fn neighbour() -> GroupId {
    GroupId::partition(1, 5, 0).unwrap()
}

fn limited(segment_size: u64) -> TopicOptions {
    TopicOptions {
        segment_size,
        max_topic_size: 3 * SEGMENT_BYTES,
        ..TopicOptions::default()
    }
}

fn expiring() -> TopicOptions {
    TopicOptions {
        segment_size: 4 * SEGMENT_BYTES,
        message_expiry: 1_000_000,
        ..TopicOptions::default()
    }
}

fn started(options: TopicOptions) -> World {
    let limits = Limits {
        retention_ticks: 50,
        ..Limits::default()
    };
    let mut world = World::new(3, limits, spec(options), 1);
    world.add_siblings(vec![Spec {
        group: neighbour(),
        ..spec(TopicOptions::default())
    }]);
    for group in [group(), neighbour()] {
        world.submit_to(0, group, send_request_to(group, 1, &[vec![0]]));
    }
    world.tick(300);
    world
}

#[track_caller]
fn send_at_once(world: &mut World, group: GroupId, tick: u64, bytes: u64) {
    let request = send_request_to(group, u128::from(tick) + 1, &[vec![7; bytes as usize]]);
    let token = world.submit_to(0, group, request);
    world.settle();
    let status = world.answers.remove(&token).map(|answer| answer.status());
    assert_eq!(status, Some(0), "{group} at tick {tick}");
}

/// Sends seven segments, a batch in each `period`. `inspect` gets the world before syncs end.
fn roll(world: &mut World, period: u64, mut inspect: impl FnMut(&mut World, u64)) {
    (0..3).for_each(|node| world.hold(node, syncs));
    for tick in 1..=7 * SEGMENT_TICKS {
        if tick % period == 0 {
            send_at_once(world, group(), tick, SEGMENT_BYTES * period / SEGMENT_TICKS);
        }
        if tick % 5 == 0 {
            send_at_once(world, neighbour(), tick, 1);
        }
        if tick % SYNC_TICKS == 0 {
            inspect(world, tick);
            (0..3).for_each(|node| world.release_first(node));
        }
        world.tick(1);
    }
}

fn assert_no_send_waits(mut world: World, period: u64) {
    roll(&mut world, period, |_, _| {});
    let first = DiskPath::new(&format!("streams/1/topics/2/partitions/3/{:020}.log", 0)).unwrap();
    for node in &world.nodes {
        assert_eq!(node.disk.len(&first), Ok(None), "retention has run");
    }
}

#[test]
fn no_send_waits_while_segments_fill_and_go() {
    assert_no_send_waits(started(limited(SEGMENT_BYTES)), 10);
}

#[test]
fn no_send_waits_while_each_batch_fills_a_segment() {
    assert_no_send_waits(started(limited(SEGMENT_BYTES)), SEGMENT_TICKS);
}

#[test]
fn no_send_waits_while_preallocated_segments_close_early_and_expire() {
    let mut world = started(expiring());
    let mut log = world.spec.log();
    log.is_preallocating = true;
    log.has_prompt_retention = true;
    for node in 0..3 {
        world.call(node, |plane, out| plane.update(log.clone(), out).unwrap());
    }
    assert_no_send_waits(world, SEGMENT_TICKS);
}

/// The end of the messages of a replica that starts on the disk of node 1 after a power cut. They
/// must have no hole and no damage.
fn end_after_power_cut(world: &World, fate: &mut dyn FnMut(&Unsynced) -> Fate) -> u64 {
    let options = world.spec.options.clone();
    let mut other = World::new(3, world.limits.clone(), spec(options), 1);
    other.crash(1, false);
    other.nodes[1].disk = world.nodes[1].disk.clone();
    other.nodes[1].disk.crash(fate);
    other.cut = vec![(0, 1), (2, 1)];
    other.boot(1);
    other.settle();
    assert_eq!(other.fenced, []);
    let identity = other.call(1, |plane, _| plane.identity());
    let disk = &other.nodes[1].disk;
    let damage = recovery::verify(
        identity,
        &other.limits,
        &other.spec.log(),
        disk,
        &mut |_| {},
    );
    assert_eq!(damage.unwrap(), []);

    let folder = DiskPath::new("streams/1/topics/2/partitions/3").unwrap();
    let mut logs = disk.list(&folder).unwrap();
    logs.retain(|entry| entry.name.ends_with(".log"));
    logs.pop();
    for sealed in logs {
        let path = folder.join(&sealed.name).unwrap();
        assert_ne!(disk.len(&path), Ok(Some(0)), "{path} begins a gap");
    }
    let status = other.status(1).unwrap();
    assert!(status.commit_min.0 >= status.flushed_next, "{status:?}");
    status.flushed_next
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_power_cut_at_any_sync_leaves_no_hole_and_takes_no_more_than_the_bound() {
    let cases = [
        (limited(SEGMENT_BYTES), 10),
        (limited(SEGMENT_BYTES), SEGMENT_TICKS),
        (expiring(), SEGMENT_TICKS),
    ];
    for (options, period) in cases {
        roll(&mut started(options), period, |world, tick| {
            for seed in 0..8 {
                // Each file keeps or loses its data, and apart from that its name.
                let mut fate = |change: &Unsynced| {
                    let file = biplane_wire::xxh3(change.path.as_str().as_bytes());
                    let is_data = change.kind == UnsyncedKind::Data;
                    let mut random = Random::new(file ^ (tick * 8 + seed));
                    if random.chance(50) || !is_data && seed % 2 == 0 {
                        Fate::Keep
                    } else {
                        Fate::Lose
                    }
                };
                let end = end_after_power_cut(world, &mut fate);
                assert!(end > tick.saturating_sub(LOSS_TICKS) / period, "{tick}");
            }
        });
    }
}
