//! Tests that a purge keeps the numbering of a partition with a stored offset, and that the next
//! purge does too, whatever happens to the replicas in between.

use std::ops::ControlFlow;

use biplane_journal::Fate;
use biplane_partition_plane::ConsumerKey;
use biplane_partition_plane::offline::{Contents, StoppedNode};

use crate::held::{KEY, text};
use crate::small_files::cases::*;
use crate::support::steps::{file, identity, plane};
use crate::support::world::World;
use crate::support::*;

/// Each number of nodes and each policy, with two messages of which a consumer has read one.
fn worlds(counts: &[usize]) -> impl Iterator<Item = World> {
    let cases = counts
        .iter()
        .flat_map(|it| POLICIES.map(|policy| (*it, policy)));
    cases.map(|(count, policy)| {
        println!("{count} nodes, {policy:?}");
        let mut world = with_old_data(count, policy);
        store(&mut world, KEY, 0);
        world.tick(SYNC_TICKS);
        world
    })
}

fn purge(world: &mut World) {
    order_purge(world);
    let generation = world.spec.purge_generation;
    let is_purged = world.run_until(1_000, |world| {
        let mut statuses = (0..world.nodes.len()).filter_map(|node| world.status(node));
        statuses.all(|it| it.purge_generation == generation)
    });
    assert!(is_purged, "{}", world.picture());
}

/// Runs until all nodes have applied the primary's log. Their flushes stay deferred.
fn catch_up(world: &mut World) {
    let has_caught_up = world.run_until(3_000, |world| {
        let Some(primary) = world.primary().and_then(|it| world.status(it)) else {
            return false;
        };
        let mut statuses = (0..world.nodes.len()).map(|node| world.status(node));
        statuses.all(|it| it.is_some_and(|it| it.commit_min == primary.head && !it.transferring))
    });
    assert!(has_caught_up, "{}", world.picture());
}

/// Sends a message, which must be all that the nodes then have. Returns its offset.
#[track_caller]
fn send_only_message(world: &mut World) -> u64 {
    let offset = world.send(&[text(7)]);
    catch_up(world);
    for node in 0..world.nodes.len() {
        assert_eq!(world.all_messages(node), [(offset, text(7))], "node {node}");
        assert_eq!(plane(world, node).stored_offsets(group()), []);
    }
    offset
}

fn restored(world: &World) -> Contents {
    let stopped = StoppedNode::open(identity(world, 0), &world.nodes[0].disk);
    let contents = stopped.read(&world.spec.log(), &mut |_, _| ControlFlow::Continue(()));
    contents.unwrap()
}

fn purged_at(start: u64) -> Contents {
    Contents::new(start, [(ConsumerKey::PURGE_START, start)])
}

#[test]
fn purges_in_a_row_keep_the_numbering_across_a_restart() {
    for mut world in worlds(&[1, 3]) {
        purge(&mut world);
        purge(&mut world);
        end(&mut world, End::Stop);
        assert_eq!((missing(&world), restored(&world)), (vec![], purged_at(2)));
        assert!(start(&mut world));
        assert_eq!(send_only_message(&mut world), 2);
        purge(&mut world);
        assert_eq!(send_only_message(&mut world), 3);
    }
}

#[test]
fn the_numbering_restarts_without_the_feature_or_once_the_offset_is_deleted() {
    for mut world in worlds(&[1, 3]) {
        for node in &mut world.nodes {
            node.conditions.features.kept_numbering = false;
        }
        world.tick(1);
        purge(&mut world);
        assert_eq!(send_only_message(&mut world), 0);
    }
    for mut world in worlds(&[1, 3]) {
        // The delete is still in flight when the primary learns of the purge.
        world.submit(world.primary().unwrap(), delete_request(0x78, 1, KEY));
        purge(&mut world);
        assert_eq!(send_only_message(&mut world), 0);
    }
}

#[test]
fn a_restore_carries_out_a_purge_that_the_stopped_node_had_not_begun() {
    for mut world in worlds(&[1, 3]) {
        end(&mut world, End::Stop);
        world.spec.purge_generation += 1;
        assert_eq!(restored(&world), purged_at(2));
    }
}

#[test]
fn a_damaged_purge_record_takes_neither_later_messages_nor_the_numbering() {
    for mut world in worlds(&[1, 3]) {
        purge(&mut world);
        assert_eq!(send_only_message(&mut world), 2);
        world.tick(SYNC_TICKS);
        let count = world.nodes.len();
        let mut image = Image::of(world, End::Stop);
        for name in [GENERATION, FLOOR] {
            let world = image.harmed(name, Harm::Delete, count);
            assert!(start(world));
            assert_eq!(world.all_messages(0), [(2, text(7))]);
            purge(world);
            assert_eq!(send_only_message(world), 3);
        }
    }
}

#[test]
fn a_replica_that_got_a_purge_by_state_transfer_keeps_the_numbering_as_primary() {
    for mut world in worlds(&[3]) {
        world.crash(0, false);
        purge(&mut world);
        end(&mut world, End::Kill);
        world.nodes[0].disk.put(&file("install.begun"), &[]);
        assert!(start(&mut world), "{}", world.picture());
        let last = send_only_message(&mut world);
        for _ in 0..3 {
            if let Some(primary) = world.primary().filter(|it| *it != 0) {
                world.crash(primary, false);
                assert!(world.run_until(3_000, |world| world.primary().is_some()));
                world.boot(primary);
                catch_up(&mut world);
            }
        }
        assert_eq!(world.primary(), Some(0));
        purge(&mut world);
        assert!(last >= 2 && send_only_message(&mut world) > last);
    }
}

/// Crashes all nodes once their disks have made up to `steps` steps of a purge. Returns whether any
/// disk has made that many.
fn crash_after(image: &mut Image, steps: u64, how: End) -> bool {
    let world = image.harmed(FLOOR, Harm::Delete, 0);
    assert!(start(world));
    let lasts = Vec::from_iter(world.nodes.iter().map(|it| it.disk.steps_done() + steps));
    for (node, last) in world.nodes.iter_mut().zip(&lasts) {
        node.disk.halt_after(*last);
    }
    order_purge(world);
    world.tick(30);
    let mut nodes = world.nodes.iter().zip(&lasts);
    let has_more = nodes.any(|(node, last)| node.disk.steps_done() >= *last);
    println!("{how:?} after {steps} steps");
    let fate = if how == End::Kill {
        Fate::Keep
    } else {
        Fate::Lose
    };
    for node in &mut world.nodes {
        node.disk.crash(&mut |_| fate.clone());
    }
    end(world, how);
    assert_eq!(missing(world), []);
    assert!(
        restored(world)
            .offsets
            .keys()
            .eq([&ConsumerKey::PURGE_START])
    );
    assert!(start(world), "{}", world.picture());
    assert_eq!(alarms(world), []);
    assert!(!has_quarantine(world));
    // After a crash, the offsets of a `replicated` partition may jump.
    let first = send_only_message(world);
    purge(world);
    assert!(first >= 2);
    assert_eq!(send_only_message(world), first + 1);
    has_more
}

fn crash_at_each_step(count: usize) {
    for world in worlds(&[count]) {
        let mut image = Image::of(world, End::Stop);
        for how in [End::Kill, End::PowerCut] {
            let steps = (0..).take_while(|steps| crash_after(&mut image, *steps, how));
            assert!(steps.count() > 10);
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_keeps_the_numbering_after_a_crash_at_any_step() {
    crash_at_each_step(1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_cluster_keeps_the_numbering_after_a_crash_at_any_step() {
    crash_at_each_step(3);
}
