//! Tests a power cut that loses unsynced index entries.

use biplane_journal::DiskPath;
use biplane_partition_plane::segments::{IndexEntry, index_name};
use biplane_partition_plane::{DurabilityPolicy, Limits, recovery};

use crate::support::spec;
use crate::support::steps::{file, topic_of};
use crate::support::world::World;

const BATCH_BYTES: usize = 66_000;
const SEGMENT_BATCHES: usize = 8;

fn index() -> DiskPath {
    file(&index_name(0))
}

fn send(world: &mut World, batches: usize) {
    for _ in 0..batches {
        world.send(&[vec![7; BATCH_BYTES]]);
    }
    world.tick(600);
}

/// Node 0 has lost power at rest, and will start without a scrub.
fn after_power_cut(nodes: usize, durability: DurabilityPolicy, batches: usize) -> World {
    let options = topic_of(durability, (SEGMENT_BATCHES * BATCH_BYTES) as u64);
    let mut world = World::new(nodes, Limits::default(), spec(options), 1);
    send(&mut world, batches);
    world.crash(0, true);
    world.nodes[0].options.scrub_bytes_per_second = 0;
    world
}

#[track_caller]
fn assert_verifies(world: &mut World) {
    let identity = world.call(0, |plane, _| plane.identity());
    let disk = &world.nodes[0].disk;
    let damage = recovery::verify(
        identity,
        &world.limits,
        &world.spec.log(),
        disk,
        &mut |_| {},
    );
    assert_eq!(damage.unwrap(), []);
}

#[test]
fn a_segment_that_fills_after_a_power_cut_has_no_blank_index_entry() {
    for durability in [DurabilityPolicy::Persisted, DurabilityPolicy::Replicated] {
        for (nodes, blank_bytes) in [(1, 0), (1, 5 * 24), (3, 0)] {
            let mut world = after_power_cut(nodes, durability, 5);
            world.nodes[0].disk.put(&index(), &vec![0; blank_bytes]);
            world.boot(0);
            send(&mut world, 5);
            assert_verifies(&mut world);

            // A later process brings the lost entries back.
            world.crash(0, true);
            world.nodes[0].options.scrub_bytes_per_second = 300_000;
            world.boot(0);
            world.tick(800);
            let entries = IndexEntry::decode_all(&world.nodes[0].disk.get(&index()).unwrap());
            assert!(entries.iter().map(|entry| entry.offset).take(5).eq(0..5));
            assert_verifies(&mut world);
        }
    }
}

#[test]
fn the_index_of_a_sealed_segment_survives_a_power_cut() {
    let mut world = after_power_cut(1, DurabilityPolicy::Persisted, SEGMENT_BATCHES + 1);
    world.boot(0);
    world.settle();
    assert_verifies(&mut world);
}
