//! Sync rounds on a disk whose syncs take longer than a flush may wait.

use biplane_journal::{DiskErrorKind, DiskOp, DiskVerb, Fate, Fault};
use biplane_partition_plane::CHECKPOINTS_FILE;

use crate::support::steps::{cluster, file, text};
use crate::support::world::World;

const NODE: usize = 1;
/// Enough for a flush, on a backup too.
const SEND_TICKS: u64 = 12;
/// Those of several rounds, which replace the file of checkpoints.
const SENDS: u64 = 60;

pub(crate) fn syncs(op: &DiskOp) -> bool {
    matches!(
        op,
        DiskOp::Sync { .. }
            | DiskOp::SyncDir { .. }
            | DiskOp::Replace { .. }
            | DiskOp::Truncate { .. }
            | DiskOp::Write { sync: true, .. }
    )
}

/// Three replicas with their files and one message.
fn started() -> World {
    let mut world = cluster(3);
    world.send(&[text(0)]);
    world.tick(600);
    world
}

/// Each sync of `NODE` lasts for one send. `look` gets the world before that sync ends.
fn send_beside_slow_syncs(world: &mut World, mut look: impl FnMut(&mut World, u64)) {
    for number in 1..SENDS {
        world.hold(NODE, syncs);
        world.send(&[text(number)]);
        world.tick(SEND_TICKS);
        look(world, number + 1);
        world.release(NODE);
    }
    world.settle();
}

fn checkpoint_bytes(world: &World) -> usize {
    let bytes = world.nodes[NODE].disk.get(&file(CHECKPOINTS_FILE));
    bytes.unwrap().len()
}

/// The messages of a replica that starts on the disk of `NODE` after a crash, without peers. All of
/// them must be the result of its ops.
fn found_after_crash(world: &World, fate: &Fate) -> u64 {
    let mut other = cluster(3);
    other.crash(NODE, false);
    other.nodes[NODE].disk = world.nodes[NODE].disk.clone();
    other.nodes[NODE].disk.clear_faults();
    other.nodes[NODE].disk.crash(&mut |_| fate.clone());
    other.cut = vec![(0, NODE), (2, NODE)];
    other.boot(NODE);
    other.settle();
    let status = other.status(NODE).unwrap();
    assert_eq!(status.commit_min.0, status.flushed_next);
    status.flushed_next
}

#[test]
fn no_flush_waits_for_a_sync_of_the_round() {
    let mut world = started();
    let mut lengths = Vec::new();
    send_beside_slow_syncs(&mut world, |world, sent| {
        assert_eq!(world.status(NODE).unwrap().flushed_next, sent);
        assert_eq!(
            world.call(NODE, |plane, _| plane.arrears()).unwritten_ticks,
            0
        );
        lengths.push(checkpoint_bytes(world));
    });
    let replacements = lengths.windows(2).filter(|pair| pair[1] < pair[0]).count();
    assert!(replacements >= 2, "{lengths:?}");
}

#[test]
fn at_no_step_of_a_round_a_kill_takes_a_flush_or_a_power_cut_what_was_synced() {
    let mut world = started();
    let mut durable = 1;
    send_beside_slow_syncs(&mut world, |world, sent| {
        assert_eq!(found_after_crash(world, &Fate::Keep), sent);
        let found = found_after_crash(world, &Fate::Lose);
        assert!(found >= durable, "{found} of {durable}");
        durable = found;
    });
    assert!(durable > SENDS / 2, "{durable}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_replacement_that_fails_at_any_step_loses_no_entry_and_is_repeated() {
    let failures = [
        (DiskVerb::Remove, 0),
        (DiskVerb::Write, 0),
        (DiskVerb::Sync, 0),
        (DiskVerb::Write, 1),
        (DiskVerb::Rename, 0),
    ];
    for (verb, after) in failures {
        println!("{verb:?} fails after {after}");
        let mut world = started();
        world.nodes[NODE].disk.fail(Fault {
            verb,
            path: Some(file("checkpoints.tmp")),
            kind: DiskErrorKind::NoSpace,
            after,
        });
        let mut most = 0;
        send_beside_slow_syncs(&mut world, |world, sent| {
            let found = found_after_crash(world, &Fate::Keep);
            // After a failed rename the group trusts neither file, and flushes wait for a new one.
            assert!(found == sent || verb == DiskVerb::Rename && found >= most);
            most = found;
        });
        world.nodes[NODE].disk.clear_faults();
        world.send(&[text(SENDS)]);
        world.tick(600);
        assert!(checkpoint_bytes(&world) < 5_000);
        assert_eq!(found_after_crash(&world, &Fate::Lose), SENDS + 1);
    }
}
