//! What many scripts do with a [`World`] and its first partition.

use std::ops::Range;

use biplane_journal::{Disk, DiskOp, DiskPath, DiskRequest, MemoryDisk, QueueId};
use biplane_partition_plane::recovery::NodeIdentity;
use biplane_partition_plane::{
    DurabilityPolicy, Input, Limits, LossCause, PartitionPlane, TopicOptions,
};
use biplane_wire::ReplicaId;

use super::world::World;
use super::{CLUSTER, spec};

pub const FOLDER: &str = "streams/1/topics/2/partitions/3";

/// A file in the partition's folder.
pub fn file(name: &str) -> DiskPath {
    DiskPath::new(&format!("{FOLDER}/{name}")).unwrap()
}

/// Changes a disk that has no other request.
pub fn execute(disk: &mut MemoryDisk, op: DiskOp) {
    let (queue, token) = (QueueId(1), 1);
    disk.submit(DiskRequest { queue, token, op });
    disk.poll().unwrap().result.unwrap();
}

pub fn delete(disk: &mut MemoryDisk, path: &DiskPath) {
    execute(disk, DiskOp::Remove { path: path.clone() });
}

pub fn topic_of(durability: DurabilityPolicy, segment_size: u64) -> TopicOptions {
    TopicOptions {
        durability,
        segment_size,
        ..TopicOptions::default()
    }
}

/// A `Replicated` topic with segments of this size.
pub fn segments_of(bytes: u64) -> TopicOptions {
    topic_of(DurabilityPolicy::Replicated, bytes)
}

/// Replicas with tiny limits and default options, led by node 0.
pub fn cluster(count: usize) -> World {
    World::new(count, Limits::tiny(), spec(TopicOptions::default()), 1)
}

/// The same with `messages` messages on every replica.
pub fn filled(count: usize, durability: DurabilityPolicy, messages: u64) -> World {
    let options = TopicOptions {
        durability,
        ..TopicOptions::default()
    };
    let mut world = World::new(count, Limits::tiny(), spec(options), 1);
    send(&mut world, 0..messages);
    world.converge(200);
    world
}

pub fn text(number: u64) -> Vec<u8> {
    format!("message {number}").into_bytes()
}

/// Sends the [`text`] of each number, and checks its offset.
pub fn send(world: &mut World, numbers: Range<u64>) {
    for number in numbers {
        assert_eq!(world.send(&[text(number)]), world.offset_of(number));
    }
}

/// As [`send`], whatever offsets the messages get.
pub fn send_anywhere(world: &mut World, numbers: Range<u64>) {
    for number in numbers {
        world.send(&[text(number)]);
    }
}

/// The node serves exactly the first `count` messages of [`send`].
#[track_caller]
pub fn expect(world: &mut World, at: usize, count: u64) {
    let wanted: Vec<_> = (0..count).map(|n| (world.offset_of(n), text(n))).collect();
    assert_eq!(world.all_messages(at), wanted, "node {at}");
}

pub fn plane(world: &World, at: usize) -> &PartitionPlane {
    world.nodes[at].plane.as_ref().unwrap()
}

pub fn identity(world: &World, at: usize) -> NodeIdentity {
    NodeIdentity {
        cluster: CLUSTER,
        replica: ReplicaId(at as u8),
        replica_count: world.nodes.len() as u8,
    }
}

/// Takes the losses that the running nodes have reported.
pub fn losses(world: &mut World) -> Vec<LossCause> {
    let planes = world.nodes.iter_mut().filter_map(|it| it.plane.as_mut());
    let losses = planes.flat_map(|plane| plane.take_losses());
    losses.map(|loss| loss.cause).collect()
}

/// Cuts the links of one of three nodes, and no others.
pub fn isolate(world: &mut World, at: usize) {
    world.cut = (0..3).flat_map(|it| [(at, it), (it, at)]).collect();
}

pub fn stop_cleanly(world: &mut World, at: usize) {
    world.step(at, Input::FlushAll);
    world.settle();
    assert!(plane(world, at).is_flushed());
    world.crash(at, false);
    world.nodes[at].options.stopped_cleanly = true;
}

/// Boots a node, whose next stop counts as a crash again.
pub fn start(world: &mut World, at: usize) {
    world.boot(at);
    world.nodes[at].options.stopped_cleanly = false;
}

pub fn restart_all(world: &mut World, loses_power: bool) {
    (0..3).for_each(|node| world.crash(node, loses_power));
    (0..3).for_each(|node| world.boot(node));
}

/// Takes a node down, and its disk away.
pub fn lose_disk(world: &mut World, at: usize) {
    world.crash(at, false);
    world.nodes[at].disk = MemoryDisk::new();
    world.nodes[at].refilled_revision = world.spec.created_revision;
}
