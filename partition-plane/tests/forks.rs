//! Tests divergence: two nodes restart from old copies of the same moment, and continue without the
//! third, which has more data.

use biplane_journal::{DiskPath, DiskView as _, MemoryDisk};
use biplane_partition_plane::{DurabilityPolicy, Input, Limits, LossCause};

use crate::support::spec;
use crate::support::steps::topic_of;
use crate::support::world::World;

const SHARED: usize = 3;
const THIRD: usize = 2;

#[derive(Debug, Clone, Copy)]
struct Fork {
    durability: DurabilityPolicy,
    segment_size: u64,
    /// Batches that only the third node has, and the messages in each.
    lost: (usize, usize),
    /// Batches that the other two take afterwards.
    new: usize,
    /// Elections between the copies and the lost batches.
    elections: usize,
}

const FORK: Fork = Fork {
    durability: DurabilityPolicy::Persisted,
    segment_size: 1 << 20,
    lost: (8, 1),
    new: 20,
    elections: 0,
};

fn send(world: &mut World, word: &str, (batches, messages): (usize, usize)) -> Vec<Vec<u8>> {
    let payloads =
        Vec::from_iter((0..batches).map(|batch| format!("{word} {batch:02}").into_bytes()));
    for payload in &payloads {
        world.send(&vec![payload.clone(); messages]);
    }
    world.converge(1_000);
    payloads
}

fn stop_all(world: &mut World) {
    (0..3).for_each(|node| world.step(node, Input::FlushAll));
    world.settle();
    for node in 0..3 {
        world.crash(node, false);
        world.nodes[node].options.stopped_cleanly = true;
    }
}

pub(crate) fn contains(disk: &MemoryDisk, path: &DiskPath, payload: &[u8]) -> bool {
    let Some(bytes) = disk.get(path) else {
        let mut entries = disk.list(path).unwrap().into_iter();
        return entries.any(|entry| contains(disk, &path.join(&entry.name).unwrap(), payload));
    };
    let mut windows = bytes.windows(payload.len());
    path.as_str().contains(".fenced.") && windows.any(|window| window == payload)
}

impl Fork {
    /// Checks that all nodes become ready with the same messages, and that each has quarantined and
    /// reported what it gave up. Returns whether the third node gave up its batches.
    fn reunite(self) -> bool {
        println!("{self:?}");
        let options = topic_of(self.durability, self.segment_size);
        let limits = Limits {
            ring_entries: 4,
            ring_stretch: 1,
            ..Limits::tiny()
        };
        let mut world = World::new(3, limits, spec(options), 1);
        send(&mut world, "both", (SHARED, 1));
        (0..3).for_each(|node| world.step(node, Input::FlushAll));
        world.settle();
        let copies = [0, 1].map(|node| world.nodes[node].disk.clone());
        for _ in 0..self.elections {
            stop_all(&mut world);
            (0..3).for_each(|node| world.boot(node));
            world.converge(1_000);
        }
        let lost = send(&mut world, "lost", self.lost);
        stop_all(&mut world);
        for (node, copy) in copies.into_iter().enumerate() {
            world.nodes[node].disk = copy;
            world.boot(node);
        }
        let new = send(&mut world, "next", (self.new, 1));

        world.boot(THIRD);
        world.tick(200);
        world.converge(3_000);
        let is_ready = |world: &World| {
            let mut planes = world.nodes.iter().flat_map(|node| &node.plane);
            planes.all(|plane| plane.unready().next().is_none())
        };
        assert!(world.run_until(1_000, is_ready), "{}", world.picture());
        let served = world.all_messages(0);
        let is_served = |payload: &Vec<u8>| served.iter().any(|message| message.1 == *payload);
        let folder = DiskPath::new("streams/1/topics/2/partitions").unwrap();
        for (node, held) in [&new, &new, &lost].into_iter().enumerate() {
            assert!(world.all_messages(node) == served, "node {node} differs");
            let disk = &world.nodes[node].disk;
            let is_kept =
                |payload: &Vec<u8>| is_served(payload) || contains(disk, &folder, payload);
            assert!(held.iter().all(is_kept), "node {node} has erased batches");
            let losses = world.call(node, |plane, _| plane.take_losses());
            let has_warned = losses.iter().any(|loss| loss.cause == LossCause::Diverged);
            assert_eq!(has_warned, !held.iter().all(is_served), "node {node}");
        }
        !lost.iter().any(is_served)
    }
}

#[test]
fn a_replica_beyond_the_end_of_the_groups_log_sets_its_batches_aside() {
    for (batches, new) in [(8, 4), (8, 0), (1, 0)] {
        let lost = (batches, 1);
        assert!(Fork { lost, new, ..FORK }.reunite());
    }
}

#[test]
fn a_replica_near_the_end_of_the_groups_log_sets_its_batches_aside() {
    for (batches, new) in [(8, 7), (8, 8), (8, 9), (8, 11), (1, 1)] {
        let lost = (batches, 1);
        assert!(Fork { lost, new, ..FORK }.reunite());
    }
}

fn reunite_by_transfers(durability: DurabilityPolicy) {
    for segment_size in [1 << 20, 1_000, 1] {
        for lost in [(8, 1), (1, 1), (2, 30)] {
            let fork = Fork {
                durability,
                segment_size,
                lost,
                ..FORK
            };
            assert!(fork.reunite());
        }
    }
}

#[test]
fn a_transfer_erases_no_persisted_batch_of_a_fork() {
    reunite_by_transfers(DurabilityPolicy::Persisted);
}

#[test]
fn a_transfer_erases_no_replicated_batch_of_a_fork() {
    reunite_by_transfers(DurabilityPolicy::Replicated);
}

#[test]
fn forks_reunite_whichever_has_the_later_view() {
    for elections in 1..5 {
        for new in [4, 7, 8, 20] {
            let fork = Fork {
                elections,
                new,
                ..FORK
            };
            fork.reunite();
        }
    }
}
