//! Partitions with known data, the ways to end and damage them, and what a start then shows.

use std::ops::ControlFlow;

use biplane_journal::{DiskOp, DiskPath, DiskView, MemoryDisk};
use biplane_partition_plane::offline::{Contents, StoppedNode};
use biplane_partition_plane::{
    ConsumerKey, Damage, DurabilityPolicy, Input, Limits, Loss, LossCause, TopicOptions,
};
use biplane_wire::{FrameBuffer, xxh3};

use crate::held::{KEY, text};
use crate::support::steps::{execute, file, identity, plane};
use crate::support::world::World;
use crate::support::*;

pub(crate) const POLICIES: [DurabilityPolicy; 2] =
    [DurabilityPolicy::Replicated, DurabilityPolicy::Persisted];
pub(crate) const GENERATION: &str = "purge.gen";
pub(crate) const FLOOR: &str = "purge.floor";
pub(crate) const OFFSET: &str = "offsets/consumers/1";
pub(crate) const OTHER_KEY: ConsumerKey = ConsumerKey::Consumer(2);
/// A sync round has closed by then.
pub(crate) const SYNC_TICKS: u64 = 300;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    Delete,
    Empty,
    Halve,
    /// A bit of the first byte. The lowest one makes purge generation 1 too low, any other too
    /// high.
    FlipFirst(u8),
    FlipMiddle,
}

pub(crate) const HARMS: [Harm; 6] = [
    Harm::Delete,
    Harm::Empty,
    Harm::Halve,
    Harm::FlipFirst(1),
    Harm::FlipFirst(4),
    Harm::FlipMiddle,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Kill,
    PowerCut,
    Stop,
}

pub(crate) const ENDS: [End; 3] = [End::Kill, End::PowerCut, End::Stop];

pub(crate) fn harm(disk: &mut MemoryDisk, name: &str, harm: Harm) {
    let path = file(name);
    let Some(mut bytes) = disk.get(&path) else {
        return;
    };
    let middle = bytes.len() / 2;
    match harm {
        Harm::Delete => {
            execute(disk, DiskOp::Remove { path });
            return disk.crash_keeping_all();
        }
        _ if bytes.is_empty() => {}
        Harm::Empty => bytes.clear(),
        Harm::Halve => bytes.truncate(middle),
        Harm::FlipFirst(mask) => bytes[0] ^= mask,
        Harm::FlipMiddle => bytes[middle] ^= 1,
    }
    disk.put(&path, &bytes);
}

/// The files below a folder of the partition.
pub(crate) fn names(disk: &MemoryDisk, folder: &DiskPath) -> Vec<String> {
    let mut found = Vec::new();
    for entry in disk.list(folder).unwrap() {
        if entry.is_dir {
            let inner = names(disk, &folder.join(&entry.name).unwrap());
            found.extend(inner.iter().map(|name| format!("{}/{name}", entry.name)));
        } else {
            found.push(entry.name);
        }
    }
    found
}

pub(crate) fn folder() -> DiskPath {
    file(FLOOR).parent().unwrap()
}

pub(crate) fn has_quarantine(world: &World) -> bool {
    let parent = folder().parent().unwrap();
    let mut entries = world
        .nodes
        .iter()
        .flat_map(|it| it.disk.list(&parent).unwrap());
    entries.any(|entry| entry.name.contains(".fenced."))
}

/// Nodes that defer their flushes for longer than a test runs.
pub(crate) fn new_world(count: usize, policy: DurabilityPolicy) -> World {
    let options = TopicOptions {
        durability: policy,
        consumer_offset_durability: policy,
        ..TopicOptions::default()
    };
    let mut world = World::new(count, Limits::default(), spec(options), 1);
    world.checks_invariants = false;
    end(&mut world, End::Kill);
    for node in &mut world.nodes {
        node.options.hold_ticks = 100_000;
        node.options.tail_log_partitions_min = 0;
    }
    start(&mut world);
    world
}

fn submit(world: &mut World, request: FrameBuffer) {
    let token = world.submit(world.primary().unwrap(), request);
    assert!(world.run_until(100, |world| world.answers.contains_key(&token)));
    assert_eq!(world.answers[&token].status(), 0);
}

pub(crate) fn store(world: &mut World, key: ConsumerKey, offset: u64) {
    let client = u128::from(world.random.next());
    submit(world, store_request(client, 1, key, offset));
}

pub(crate) fn order_purge(world: &mut World) {
    world.spec.purge_generation += 1;
    (0..world.nodes.len()).for_each(|node| world.update(node, world.spec.clone()));
}

/// Two messages that are to be purged. Without a stored offset, the numbering then restarts.
pub(crate) fn with_old_data(count: usize, policy: DurabilityPolicy) -> World {
    let mut world = new_world(count, policy);
    for _ in 0..2 {
        world.send(&[b"purged".to_vec()]);
    }
    world.tick(SYNC_TICKS);
    world
}

/// A purge, and then four synced messages and an offset. In a cluster only a log has the last two
/// messages and the last store.
pub(crate) fn purged(count: usize, policy: DurabilityPolicy) -> World {
    let mut world = with_old_data(count, policy);
    order_purge(&mut world);
    for (numbers, offset) in [(0..2, 1), (2..4, 3)] {
        numbers.for_each(|number| assert_eq!(world.send(&[text(number)]), number));
        store(&mut world, KEY, offset);
        world.tick(SYNC_TICKS);
    }
    world
}

pub(crate) fn end(world: &mut World, end: End) {
    let nodes = 0..world.nodes.len();
    if end == End::Stop {
        nodes
            .clone()
            .for_each(|node| world.step(node, Input::FlushAll));
        let is_flushed = |world: &World| nodes.clone().all(|it| plane(world, it).is_flushed());
        assert!(world.run_until(100, is_flushed));
    }
    for node in nodes {
        world.crash(node, end == End::PowerCut);
        let options = &mut world.nodes[node].options;
        options.stopped_cleanly = end == End::Stop;
        options.page_cache_id += u64::from(end == End::PowerCut || options.page_cache_id == 0);
    }
}

/// Whether all nodes become ready.
pub(crate) fn start(world: &mut World) -> bool {
    let nodes = 0..world.nodes.len();
    world.fenced.clear();
    nodes.clone().for_each(|node| world.boot(node));
    let is_ready = world.run_until(2_000, |world| {
        let mut planes = nodes.clone().map(|node| plane(world, node));
        world.primary().is_some() && planes.all(|plane| plane.unready().next().is_none())
    });
    world.tick(30);
    is_ready
}

/// The ended nodes of a world, from which each case of a test starts.
pub(crate) struct Image {
    pub(crate) world: World,
    pub(crate) disks: Vec<MemoryDisk>,
    generation: u64,
    end: End,
}

impl Image {
    pub(crate) fn of(mut world: World, how: End) -> Self {
        end(&mut world, how);
        Self {
            disks: world.nodes.iter().map(|node| node.disk.clone()).collect(),
            generation: world.spec.purge_generation,
            world,
            end: how,
        }
    }

    /// Releases up to 0.5.0 do not record in the floor that a purge has finished.
    pub(crate) fn of_older_release(mut self) -> Self {
        for disk in &mut self.disks {
            let mut bytes = disk.get(&file(FLOOR)).unwrap();
            bytes[24..32].fill(0);
            let checksum = xxh3(&bytes[..32]).to_le_bytes();
            bytes[32..].copy_from_slice(&checksum);
            disk.put(&file(FLOOR), &bytes);
        }
        self
    }

    /// The world with a file harmed on its first `nodes`.
    pub(crate) fn harmed(&mut self, name: &str, what: Harm, nodes: usize) -> &mut World {
        let (world, count) = (&mut self.world, self.disks.len());
        let policy = world.spec.options.durability;
        println!(
            "{name} {what:?} on {nodes} of {count}, {policy:?}, after {:?}",
            self.end
        );
        world.spec.purge_generation = self.generation;
        (0..count).for_each(|node| world.crash(node, false));
        for (index, (node, disk)) in world.nodes.iter_mut().zip(&self.disks).enumerate() {
            node.disk = disk.clone();
            node.options.stopped_cleanly = self.end == End::Stop;
            if index < nodes {
                harm(&mut node.disk, name, what);
            }
        }
        world
    }
}

/// What `verify` says is missing on the ended first node.
pub(crate) fn missing(world: &World) -> Vec<Damage> {
    let node = &world.nodes[0];
    let stopped = StoppedNode::open(identity(world, 0), &node.disk);
    let mut damage = stopped
        .verify(&world.spec.log(), node.options.stopped_cleanly, &mut |_| {})
        .unwrap();
    damage.retain(|it| !it.is_redundant);
    damage
}

/// Whether `restore` reads the data of [`purged`] from that node.
pub(crate) fn restores_all(world: &World) -> bool {
    let mut count = 0;
    let contents = StoppedNode::open(identity(world, 0), &world.nodes[0].disk).read(
        &world.spec.log(),
        &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        },
    );
    count == 4 && contents == Ok(Contents::new(4, [(KEY, 3)]))
}

pub(crate) fn serves(world: &mut World, count: u64, offsets: &[(ConsumerKey, u64)]) -> bool {
    let expected = Vec::from_iter((0..count).map(|number| (number, text(number))));
    (0..world.nodes.len()).all(|node| {
        world.all_messages(node) == expected
            && plane(world, node).stored_offsets(group()) == offsets
    })
}

/// The losses that damage explains. A crash of all nodes has others.
pub(crate) fn alarms(world: &mut World) -> Vec<Loss> {
    let planes = world.nodes.iter_mut().filter_map(|it| it.plane.as_mut());
    let of_crash = [LossCause::QuorumRestarted, LossCause::WritesLost];
    let losses = planes.flat_map(|plane| plane.take_losses());
    losses
        .filter(|loss| !of_crash.contains(&loss.cause))
        .collect()
}

pub(crate) fn reports(world: &mut World, name: &str) -> bool {
    let path = Some(file(name).to_string());
    alarms(world).iter().any(|loss| loss.file == path)
}

#[track_caller]
pub(crate) fn assert_costs_nothing(world: &mut World) {
    assert_eq!(missing(world), []);
    assert!(restores_all(world));
    assert!(start(world), "{}", world.picture());
    assert!(serves(world, 4, &[(KEY, 3)]), "{}", world.picture());
    assert_eq!(alarms(world), []);
    assert!(!has_quarantine(world));
}

#[track_caller]
pub(crate) fn assert_next_purge_works(world: &mut World) {
    order_purge(world);
    world.tick(100);
    assert!(serves(world, 0, &[]), "{}", world.picture());
}
