//! Tests state transfers that fail midway, and which of their data is kept for the next attempt.

use biplane_journal::{
    Disk, DiskErrorKind, DiskOp, DiskPath, DiskRequest, DiskVerb, Fault, MemoryDisk, QueueId,
};
use biplane_partition_plane::{ConsumerKey, DurabilityPolicy, Limits, TopicOptions};

use crate::support::host::Spec;
use crate::support::steps::{FOLDER, segments_of, send_anywhere, text, topic_of};
use crate::support::world::World;
use crate::support::*;

/// Three replicas of a partition with small segments.
fn world() -> World {
    let options = segments_of(1500);
    World::new(3, Limits::tiny(), spec(options), 1)
}

/// What an Apache Iggy peer that is away will be offered is hashed meanwhile, once; then it is read
/// once more, to be sent.
#[test]
fn segments_are_hashed_while_a_peer_is_away() {
    for ahead in [false, true] {
        let limits = Limits {
            transfer_hash_ahead: ahead,
            ..Limits::tiny()
        };
        let mut world = World::new(3, limits, world().spec, 1);
        for node in &mut world.nodes {
            node.conditions.features.segment_sums = false;
        }
        // The first pass of the scrub finds nothing to read.
        world.tick(200);
        send_anywhere(&mut world, 0..50);
        world.converge(50);
        let primary = world.primary().unwrap();
        let plane = world.nodes[primary].plane.as_ref().unwrap();
        let stored = plane.stats(group()).unwrap().size_bytes;
        let read = |world: &World| world.read.get(&primary).copied().unwrap_or(0);
        world.tick(50);
        assert_eq!(read(&world), 0, "all peers are there");
        let backup = (primary + 2) % 3;
        world.crash(backup, false);
        world.nodes[backup].disk = MemoryDisk::new();
        world.tick(50);
        assert_eq!(read(&world), if ahead { stored } else { 0 });
        world.tick(4_000);
        assert_eq!(read(&world), if ahead { stored } else { 0 }, "it is known");
        world.boot(backup);
        world.converge(3_000);
        assert_eq!(read(&world) / stored, 2, "for digests, and to be sent");
        assert_eq!(world.all_messages(backup).len(), 50);
    }
}

/// A write fails while a segment is staged. What was complete by then is not trusted any more,
/// and has to be pulled again.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_transfer_goes_on_after_a_write_that_failed() {
    for verb in [DiskVerb::Write, DiskVerb::Sync] {
        for after in (0..40).step_by(2) {
            let mut world = world();
            send_anywhere(&mut world, 0..50);
            world.converge(50);
            let backup = (world.primary().unwrap() + 2) % 3;
            world.crash(backup, false);
            world.nodes[backup].disk = MemoryDisk::new();
            world.boot(backup);
            world.nodes[backup].disk.fail(Fault {
                verb,
                path: None,
                kind: DiskErrorKind::Io(None),
                after,
            });
            world.converge(3000);
            assert_eq!(world.all_messages(backup).len(), 50, "{verb:?} {after}");
        }
    }
}

/// A replica keeps its own segments where an offer lists them. One that goes meanwhile has to be
/// pulled by the next attempt.
#[test]
fn a_segment_that_was_to_be_kept_and_is_gone_is_pulled() {
    let mut world = world();
    // As beside an Apache Iggy peer: only then does a backup delete by itself.
    for node in &mut world.nodes {
        node.conditions.features.retention_markers = false;
    }
    send_anywhere(&mut world, 0..30);
    // Only what is synced is deleted.
    world.tick(600);
    let backup = (world.primary().unwrap() + 2) % 3;
    world.crash(backup, false);
    send_anywhere(&mut world, 30..90);
    // It opens its files while it hears nobody, and its disk stands still from then on.
    for other in (0..3).filter(|at| *at != backup) {
        world.cut.extend([(backup, other), (other, backup)]);
    }
    world.boot(backup);
    let opens = |world: &World| world.status(backup).is_some();
    assert!(world.run_until(50, opens), "{}", world.picture());
    world.stalled.push(backup);
    world.cut.clear();
    let transfers = |world: &World| world.status(backup).is_some_and(|it| it.transferring);
    assert!(world.run_until(2000, transfers), "{}", world.picture());
    let spec = Spec {
        deleted_up_to: 20,
        ..world.spec.clone()
    };
    world.update(backup, spec);
    let is_gone = |world: &World| {
        let stats = world.nodes[backup].plane.as_ref().unwrap().stats(group());
        stats.is_some_and(|stats| stats.messages_count < 30)
    };
    assert!(world.run_until(600, is_gone), "{}", world.picture());
    world.stalled.clear();
    world.converge(4000);
    let last = world.all_messages(backup).last().map(|(offset, _)| *offset);
    assert_eq!(last, Some(89));
}

/// Power fails at any step of an install, at a replica of a topic that persists. Where the
/// messages have their names already and the stored positions do not, the positions are not lost.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_install_that_was_cut_short_is_done_again_with_its_positions() {
    let options = TopicOptions {
        segment_size: 1500,
        durability: DurabilityPolicy::Persisted,
        consumer_offset_durability: DurabilityPolicy::Persisted,
        ..TopicOptions::default()
    };
    let mut cuts = 0;
    for steps in (10..400).step_by(2) {
        let mut world = World::new(3, Limits::tiny(), spec(options.clone()), 1);
        let mut number = 0;
        let mut send = |world: &mut World, count: u64| {
            for _ in 0..count {
                number += 1;
                world.send(&[text(number)]);
            }
        };
        send(&mut world, 30);
        for id in 1..=3 {
            let at = world.primary().unwrap();
            let key = ConsumerKey::Consumer(id);
            world.submit(
                at,
                store_request(0x77, u64::from(id), key, 10 + u64::from(id)),
            );
            world.settle();
        }
        // The positions are below what peers keep of their logs.
        send(&mut world, 20);
        world.converge(200);
        let primary = world.primary().unwrap();
        let backup = (primary + 2) % 3;
        let positions = |world: &World, at: usize| {
            let plane = world.nodes[at].plane.as_ref().unwrap();
            plane.stored_offsets(group())
        };
        assert_eq!(positions(&world, primary).len(), 3);
        world.crash(backup, false);
        world.nodes[backup].disk = MemoryDisk::new();
        world.nodes[backup].disk.halt_after(steps);
        world.boot(backup);
        world.tick(400);
        let is_cut = world.nodes[backup].disk.in_flight() > 0;
        world.crash(backup, true);
        world.boot(backup);
        world.converge(3000);
        assert_eq!(
            positions(&world, backup),
            positions(&world, primary),
            "step {steps}"
        );
        if !is_cut {
            break;
        }
        cuts += 1;
    }
    assert!(cuts > 20, "an install has many steps: {cuts}");
}

/// Power failed when an install had removed the old segments and the new ones had no names. The
/// primary goes as well, and the next one by number is the replica without segments.
#[test]
fn replica_whose_install_was_cut_short_does_not_lead_without_its_messages() {
    let options = topic_of(DurabilityPolicy::Persisted, 1500);
    let mut world = World::new(3, Limits::tiny(), spec(options), 1);
    send_anywhere(&mut world, 0..50);
    world.converge(200);
    let primary = world.primary().unwrap();
    let bare = (primary + 1) % 3;
    for at in 0..3 {
        world.crash(at, false);
    }
    let disk = &mut world.nodes[bare].disk;
    let mut removed = 0;
    for start in 0..50 {
        for kind in ["log", "index"] {
            let path = DiskPath::new(&format!("{FOLDER}/{start:020}.{kind}")).unwrap();
            if disk.get(&path).is_none() {
                continue;
            }
            removed += 1;
            disk.submit(DiskRequest {
                queue: QueueId(1),
                token: start,
                op: DiskOp::Remove { path },
            });
            while disk.poll().is_some() {}
        }
    }
    assert!(removed > 4);
    disk.put(
        &DiskPath::new(&format!("{FOLDER}/install.begun")).unwrap(),
        &[],
    );
    for at in (0..3).filter(|at| *at != primary) {
        world.boot(at);
    }
    assert_eq!(world.send(&[text(50)]), 50);
    let leader = world.primary().unwrap();
    assert_eq!(world.all_messages(leader).len(), 51, "{}", world.picture());
    let is_whole = |world: &World| {
        let plane = world.nodes[bare].plane.as_ref().unwrap();
        let stats = plane.stats(group());
        stats.is_some_and(|stats| stats.messages_count == 51)
    };
    assert!(world.run_until(2000, is_whole), "{}", world.picture());
    world.boot(primary);
    world.converge(4000);
    for at in 0..3 {
        assert_eq!(world.all_messages(at).len(), 51, "node {at}");
    }
}
