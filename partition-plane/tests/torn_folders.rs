//! Tests that the segments after a torn write are removed from quarantine once the replica has
//! their messages again, and that no other quarantined data is.

use biplane_journal::{DiskErrorKind, DiskOp, DiskPath, DiskVerb, DiskView, Fault};
use biplane_partition_plane::{Limits, TopicOptions};

use crate::support::steps::segments_of;
use crate::support::world::World;
use crate::support::*;

const PARENT: &str = "streams/1/topics/2/partitions";
const NODE: usize = 1;
const MESSAGES: u8 = 8;
/// Enough for a repair and the sync round after it.
const ROUND_TICKS: u64 = 800;

fn path(name: &str) -> DiskPath {
    DiskPath::new(&format!("{PARENT}/{name}")).unwrap()
}

fn fenced(world: &World) -> Vec<String> {
    let entries = world.nodes[NODE].disk.list(&DiskPath::new(PARENT).unwrap());
    let names = entries.unwrap().into_iter().map(|entry| entry.name);
    names.filter(|name| name.contains(".fenced.")).collect()
}

/// Segments of three messages, which no round has synced. On the `victims` a power cut has left one
/// batch of the first segment, and so many bytes of the next batch.
fn torn(victims: &[usize], torn_bytes: usize) -> World {
    let options = segments_of(1_000);
    let mut world = World::new(3, Limits::tiny(), spec(options), 1);
    for number in 0..MESSAGES {
        world.send(&[vec![number; 100]]);
    }
    world.converge(50);
    let first = path("3/00000000000000000000.log");
    for &victim in victims {
        world.crash(victim, false);
        let disk = &mut world.nodes[victim].disk;
        let bytes = disk.get(&first).unwrap().to_vec();
        disk.put(&first, &bytes[..bytes.len() / 3 + torn_bytes]);
    }
    world
}

/// `NODE` has quarantined its segments and was killed, before any peer could help it.
fn quarantined() -> World {
    let mut world = torn(&[NODE], 0);
    world.cut = vec![(0, NODE), (2, NODE)];
    world.boot(NODE);
    world.tick(ROUND_TICKS);
    assert_eq!(fenced(&world), ["3.fenced.1"]);
    world.crash(NODE, false);
    world.cut.clear();
    world
}

#[test]
fn the_folder_goes_once_its_messages_are_synced_again() {
    for torn_bytes in [0, 300] {
        let mut world = torn(&[NODE], torn_bytes);
        world.hold(
            NODE,
            |op| matches!(op, DiskOp::Sync { path } if path.name().ends_with("6.log")),
        );
        world.boot(NODE);
        world.tick(300);
        assert_eq!(fenced(&world), ["3.fenced.1"]);
        world.release(NODE);
        assert!(world.run_until(ROUND_TICKS, |world| fenced(world).is_empty()));
        world.crash(NODE, true);
        world.cut = vec![(0, NODE), (2, NODE)];
        world.boot(NODE);
        world.settle();
        assert_eq!(world.status(NODE).unwrap().flushed_next, MESSAGES.into());
        assert!(fenced(&world).is_empty());
    }
}

#[test]
fn the_folder_goes_with_its_partition() {
    let mut world = quarantined();
    world.cut = vec![(0, NODE), (2, NODE)];
    world.boot(NODE);
    world.tick(100);
    assert_eq!(fenced(&world), ["3.fenced.1"]);
    let group = world.spec.group;
    world.step(NODE, biplane_partition_plane::Input::CloseGroup { group });
    world.tick(100);
    world.crash(NODE, true);
    assert!(fenced(&world).is_empty());
}

#[test]
fn the_folder_of_an_earlier_start_goes_and_that_of_a_divergence_stays() {
    let mut world = quarantined();
    let disk = &mut world.nodes[NODE].disk;
    let segment = path("3.fenced.1/00000000000000000003.log");
    let bytes = disk.get(&segment).unwrap().to_vec();
    disk.put(&path("3.fenced.9/00000000000000000003.log"), &bytes);
    world.boot(NODE);
    world.tick(ROUND_TICKS);
    assert_eq!(fenced(&world), ["3.fenced.9"]);
}

#[test]
fn a_folder_with_anything_else_stays() {
    for name in [
        "superblock.a.0",
        "prepares-7/prepares.wal",
        "00000000000000000006.log.404",
        "notes",
    ] {
        let mut world = quarantined();
        let other = path(&format!("3.fenced.1/{name}"));
        world.nodes[NODE].disk.put(&other, b"other");
        world.boot(NODE);
        world.tick(ROUND_TICKS);
        assert_eq!(world.all_messages(NODE).len(), MESSAGES.into());
        assert_eq!(fenced(&world), ["3.fenced.1"], "{name}");
    }
}

#[test]
fn the_last_copy_of_lost_messages_stays() {
    for has_jumps in [true, false] {
        let mut world = torn(&[0, 1, 2], 0);
        for node in 0..3 {
            world.nodes[node].conditions.features.jumps = has_jumps;
            world.boot(node);
        }
        for _ in 0..2 * MESSAGES {
            world.send(&[vec![99; 100]]);
        }
        world.tick(ROUND_TICKS);
        assert_eq!(fenced(&world), ["3.fenced.1"], "jumps: {has_jumps}");
    }
}

/// Makes the move of each entry of the partition's folder fail once, as on another file system.
fn refuse_moves(world: &mut World) {
    let disk = &mut world.nodes[NODE].disk;
    for entry in disk.list(&path("3")).unwrap() {
        if entry.name.starts_with('0') || entry.name.starts_with("prepares") {
            disk.fail(Fault {
                verb: DiskVerb::Rename,
                path: Some(path(&format!("3/{}", entry.name))),
                kind: DiskErrorKind::Io(Some(18)),
                after: 0,
            });
        }
    }
}

#[test]
fn segments_that_cannot_leave_their_folder_are_quarantined_in_it() {
    let mut world = torn(&[NODE], 0);
    let segment = "3/00000000000000000003.log";
    let bytes = world.nodes[NODE].disk.get(&path(segment));
    refuse_moves(&mut world);
    for _start in 0..2 {
        world.boot(NODE);
        world.tick(ROUND_TICKS);
        assert_eq!(world.all_messages(NODE).len(), MESSAGES.into());
        let kept = path(&format!("{segment}.1.fenced"));
        assert_eq!(world.nodes[NODE].disk.get(&kept), bytes);
        world.crash(NODE, true);
    }
}

#[test]
fn a_prepare_log_that_cannot_leave_its_folder_is_quarantined_in_it() {
    let options = TopicOptions::persisted();
    let mut world = World::new(3, Limits::tiny(), spec(options), 1);
    world.send(&[vec![1; 100]]);
    world.converge(ROUND_TICKS);
    world.crash(NODE, false);
    for copy in ["3/superblock.a", "3/superblock.b"] {
        world.nodes[NODE].disk.put(&path(copy), b"damaged");
    }
    let log = world.nodes[NODE]
        .disk
        .get(&path("3/prepares-7/prepares.wal"));
    refuse_moves(&mut world);
    world.boot(NODE);
    world.send(&[vec![2; 100]]);
    world.tick(ROUND_TICKS);
    assert_eq!(world.all_messages(NODE).len(), 2, "{}", world.picture());
    let kept = path("3/prepares-7/prepares.wal.1.fenced");
    assert!(log.is_some() && world.nodes[NODE].disk.get(&kept) == log);
}
