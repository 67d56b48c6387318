//! Frames for a partition whose creation this node has not applied yet.

use biplane_partition_plane::{Input, TopicOptions};
use biplane_wire::{
    Command, GroupId, Message, Op, ReplicaId, StartViewChangeHeader, View, decode_replica,
};

use crate::support::host::Spec;
use crate::support::steps::cluster;
use crate::support::world::World;
use crate::support::{CLUSTER, host, send_request_to, spec};

/// The node that learns of the partition last.
const LATE: usize = 2;

fn create(world: &mut World, at: usize, group: GroupId) {
    let spec = Spec {
        group,
        ..spec(TopicOptions::default())
    };
    world.call(at, |plane, out| host::give(plane, spec, 0, out));
    world.tick(1);
}

/// Delivers the `StartViewChange` of node 1 for view 1.
fn start_view_change(world: &mut World, group: GroupId) {
    let from = ReplicaId(1);
    let mut header = StartViewChangeHeader::new(Command::StartViewChange);
    header.frame.set_cluster(CLUSTER);
    header.frame.set_replica(from);
    header.frame.set_view(View(1));
    header.set_group(group);
    let frame = decode_replica(Message::sealed(header, &[])).unwrap();
    world.step(LATE, Input::Frame { from, frame });
    world.settle();
}

#[test]
fn a_prepare_waits_for_its_unknown_partition_and_other_frames_are_dropped() {
    let mut world = cluster(3);
    // With barriers, a peer would send nothing until this node knows the partition.
    world.drop_barriers();
    let group = GroupId::partition(1, 2, 4).unwrap();
    let status = |world: &World, at: usize| world.nodes[at].plane.as_ref()?.status(group);
    create(&mut world, 0, group);
    create(&mut world, 1, group);

    // The late node gets the prepare, heartbeats with its commit, and a `StartViewChange`.
    let token = world.submit_to(0, group, send_request_to(group, 0x66, &[b"early".to_vec()]));
    world.tick(20);
    assert_eq!(world.answers[&token].base_offset(), Some(0));
    start_view_change(&mut world, group);
    let plane = world.nodes[LATE].plane.as_ref().unwrap();
    assert!(plane.groups().all(|known| known != group));

    // With its links cut, the node can have only the frames that it kept.
    world.cut = vec![(0, LATE), (1, LATE)];
    create(&mut world, LATE, group);
    let late = status(&world, LATE).unwrap();
    assert_eq!(late.head, Op(1), "the prepare has waited");
    assert_eq!(late.commit_max, Op(0), "the heartbeats were dropped");
    assert_eq!(late.view, View(0), "the view change was dropped");

    // The same frame has an effect once the partition is known.
    start_view_change(&mut world, group);
    assert_eq!(status(&world, LATE).unwrap().view, View(1));
}
