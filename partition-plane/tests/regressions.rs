//! Scenarios for the deliberate bugs of this plane that no search over simulator seeds finds.
//! Each passes as the code is, and fails with its bug switched on.

use biplane_journal::DiskPath;
use biplane_partition_plane::{GroupStatus, Input, Limits, TopicOptions};
use biplane_vsr::mutation::Bug;
use biplane_wire::{
    Command, Message, ReplicaId, RequestStartViewHeader, StartViewChangeHeader, View,
    decode_replica,
};

use crate::support::steps::{cluster, expect, isolate, send, text};
use crate::support::world::World;
use crate::support::*;

fn status(world: &World, at: usize) -> GroupStatus {
    world.status(at).expect("the node runs")
}

/// These nodes learn from metadata that the partition was purged.
fn purge(world: &mut World, nodes: &[usize]) {
    world.spec.purge_generation = 1;
    for &at in nodes {
        world.update(at, world.spec.clone());
    }
}

fn await_purged(world: &mut World, at: usize) {
    let is_purged = |world: &World| status(world, at).purge_generation == 1;
    assert!(world.run_until(3000, is_purged), "{}", world.picture());
}

fn assert_all_hold(world: &mut World, count: u64) {
    world.converge(6000);
    (0..3).for_each(|at| expect(world, at, count));
}

/// Node 2 alone, with metadata that is not confirmed to be up to date.
fn unconfirmed() -> World {
    let mut world = cluster(3);
    send(&mut world, 0..1);
    world.converge(200);
    world.drop_barriers();
    isolate(&mut world, 2);
    world
}

/// Gives node 2 a frame.
fn hear(world: &mut World, message: Message) {
    let from = message.generic().frame.replica();
    let frame = decode_replica(message).expect("a sound frame");
    world.step(2, Input::Frame { from, frame });
    world.settle();
}

#[test]
fn request_from_a_far_view_waits_for_metadata() {
    Bug::HighViewProbeHandled.assert_caught_by(|| {
        let mut world = unconfirmed();
        world.crash(2, false);
        world.boot(2);
        world.drop_barriers();
        world.settle();
        let mut header = RequestStartViewHeader::new(Command::RequestStartView);
        header.frame.set_cluster(CLUSTER);
        header.frame.set_view(View(500));
        header.set_group(group());
        // When all peers ask who leads, a restarted replica begins the view after theirs.
        for peer in [0, 1].repeat(50) {
            header.frame.set_replica(ReplicaId(peer));
            hear(&mut world, Message::sealed(header, &[]));
            world.tick(1);
        }
        assert!(status(&world, 2).view < View(500), "{}", world.picture());
    });
}

/// The peer stays 32 views ahead, the least distance that needs three confirmations of metadata.
#[test]
fn far_replica_that_climbs_as_fast_is_followed_in_the_end() {
    Bug::HighViewWaitEndsEarly.assert_caught_by(|| {
        let mut world = unconfirmed();
        for own in 1..=4 {
            for view in [own, own, own + 32] {
                let mut header = StartViewChangeHeader::new(Command::StartViewChange);
                header.frame.set_cluster(CLUSTER);
                header.frame.set_view(View(view));
                header.set_group(group());
                hear(&mut world, Message::sealed(header, &[]));
            }
            world.step(2, Input::TopologyConfirmed);
        }
        assert_eq!(status(&world, 2).view, View(36));
    });
}

#[test]
fn deposed_primary_takes_back_the_offsets_of_its_dropped_batches() {
    Bug::OffsetNotRewound.assert_caught_by(|| {
        let mut world = cluster(3);
        send(&mut world, 0..1);
        world.converge(200);
        isolate(&mut world, 0);
        world.submit(0, send_request(0x77, 1, &[text(7), text(8)]));
        assert!(world.run_until(2000, |world| world.primary() > Some(0)));
        world.cut.clear();
        world.converge(2000);
        assert_eq!(status(&world, 0).next_offset, 1);
    });
}

#[test]
fn directory_that_replaces_a_damaged_one_claims_no_log_view() {
    Bug::EmptyFolderClaimsView.assert_caught_by(|| {
        let options = TopicOptions::persisted();
        let mut world = World::new(3, Limits::tiny(), spec(options), 1);
        world.crash(0, false);
        send(&mut world, 0..60);
        world.converge(200);
        world.crash(2, false);
        // The index names batches that the segment has lost.
        let path = format!("streams/1/topics/2/partitions/3/{:020}.log", 0);
        let path = DiskPath::new(&path).unwrap();
        world.nodes[2].disk.put(&path, &[]);
        // The first start gives up superblock and prepare log; the second finds their
        // replacements.
        isolate(&mut world, 2);
        world.boot(2);
        world.settle();
        world.crash(2, false);
        world.boot(2);
        world.settle();
        let replica = world.nodes[2].plane.as_ref().unwrap().replica(group());
        let found = replica.unwrap().status();
        assert_eq!(
            (found.view, found.log_view),
            (status(&world, 1).view, View(0))
        );
    });
}

/// Node 2 hears of the purge before the primary, so the log has no marker yet.
#[test]
fn backup_purges_where_the_log_says() {
    Bug::PurgeAtOnce.assert_caught_by(|| {
        let mut world = cluster(3);
        send(&mut world, 0..1);
        world.converge(200);
        purge(&mut world, &[2]);
        world.tick(50);
        world.converge(6000);
        let backup = status(&world, 2);
        assert_eq!((backup.flushed_next, backup.purge_generation), (1, 0));
        // Its clients know of the purge, so it holds the message without serving it.
        assert_eq!(
            (world.all_messages(0).len(), world.all_messages(2).len()),
            (1, 0)
        );
    });
}

#[test]
fn pending_purge_spares_a_state_from_after_it() {
    Bug::PurgeAfterInstall.assert_caught_by(|| {
        let mut world = cluster(3);
        send(&mut world, 0..1);
        world.converge(1000);
        // It reaches the marker while a flush is stuck, which delays the purge.
        world.stalled = vec![2];
        send(&mut world, 1..2);
        world.tick(50);
        purge(&mut world, &[0, 1]);
        await_purged(&mut world, 0);
        world.tick(20);
        // It falls too far behind for repair, and installs a state as soon as its disk answers.
        isolate(&mut world, 2);
        for n in 0..60 {
            world.submit(0, send_request(0x77, n + 1, &[text(n)]));
            world.settle();
        }
        world.cut.clear();
        let is_transferring = |world: &World| status(world, 2).transferring;
        assert!(world.run_until(300, is_transferring), "{}", world.picture());
        world.tick(5);
        world.stalled.clear();
        world.settle();
        assert_eq!(status(&world, 2).committed_next, 60);
        world.tick(1);
        assert_eq!(status(&world, 2).committed_next, 60);
        assert_all_hold(&mut world, 60);
    });
}
