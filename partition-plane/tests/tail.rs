//! Tests ops that only the tail log has: which partitions use the log, what survives a crash with
//! it, and when its files are removed.

use biplane_journal::{DiskErrorKind, DiskOp, DiskPath, DiskVerb, DiskView, Fate, Fault};
use biplane_partition_plane::offline::StoppedNode;
use biplane_partition_plane::{Input, Kept, Limits, RecoveryOptions, SyncProgress, TopicOptions};
use biplane_wire::GroupId;

use crate::forks::contains;
use crate::held::{
    KEY, SETTLE_TICKS, assert_serves, assert_written, fill, flushed, start_as, text,
};
use crate::support::host::Spec;
use crate::support::steps::{plane, restart_all};
use crate::support::world::World;
use crate::support::*;

/// A sync round has closed by then.
pub(crate) const ROUND_TICKS: u64 = 300;

fn streams() -> DiskPath {
    DiskPath::new("streams").unwrap()
}

fn is_of_log(op: &DiskOp) -> bool {
    op.path().name().ends_with(".tail")
}

pub(crate) fn log_files(world: &World, node: usize) -> Vec<DiskPath> {
    let entries = world.nodes[node].disk.list(&streams()).unwrap().into_iter();
    let files = entries.filter(|entry| entry.name.contains(".tail"));
    files
        .flat_map(|entry| streams().join(&entry.name))
        .collect()
}

fn log_has(world: &World, node: usize, payload: &[u8]) -> bool {
    let mut files = log_files(world, node)
        .into_iter()
        .flat_map(|path| world.nodes[node].disk.get(&path));
    files.any(|bytes| bytes.windows(payload.len()).any(|window| window == payload))
}

pub(crate) fn start(adjust: fn(&mut RecoveryOptions)) -> World {
    let mut world = start_as(Limits::default(), TopicOptions::default(), adjust);
    world.tick(ROUND_TICKS);
    world
}

/// All replicas have five messages. Four of them and an offset are only in the log, and synced.
pub(crate) fn holding() -> World {
    let mut world = start(|_| {});
    fill(&mut world, 1..5);
    world.tick(150);
    assert_eq!(flushed(&world), [1; 3]);
    world
}

/// Further partitions with one message each.
pub(crate) fn add_siblings(world: &mut World, ids: std::ops::Range<u32>) -> Vec<GroupId> {
    let groups = Vec::from_iter(ids.map(|id| GroupId::partition(1, 2, id).unwrap()));
    let sibling = |group: &GroupId| Spec {
        group: *group,
        ..spec(world.spec.options.clone())
    };
    world.add_siblings(groups.iter().map(sibling).collect());
    world.tick(SETTLE_TICKS);
    for group in &groups {
        world.submit_to(0, *group, send_request_to(*group, 0x55, &[text(0)]));
    }
    world.tick(SETTLE_TICKS);
    groups
}

#[test]
fn only_the_log_is_written_until_the_hold_is_due_and_then_it_goes() {
    let mut world = start(|options| options.hold_ticks = 1_000);
    world.written.clear();
    fill(&mut world, 1..5);
    world.tick(800);
    assert!(
        world
            .written
            .keys()
            .all(|path| path.name().contains("tail"))
    );
    assert_serves(&mut world, 5);
    assert_eq!(plane(&world, 0).arrears().unsynced_ticks, 0);
    world.tick(200 + ROUND_TICKS);
    for node in 0..3 {
        assert_written(&world, node, 5);
        assert_eq!(log_files(&world, node), []);
    }
}

#[test]
fn the_log_needs_a_host_that_opts_in_and_the_feature() {
    let lone = start(|options| options.hold_ticks = RecoveryOptions::default().hold_ticks);
    let mut held_back = start(|_| {});
    for node in &mut held_back.nodes {
        node.conditions.features.tail_log = false;
    }
    for mut world in [lone, held_back] {
        world.tick(1);
        fill(&mut world, 1..5);
        (0..3).for_each(|node| assert_written(&world, node, 5));
        assert!(
            !world
                .written
                .keys()
                .any(|path| path.name().ends_with(".tail"))
        );
    }
}

#[test]
fn sixteen_quiet_partitions_share_the_log_and_fifteen_do_not() {
    let mut world = start(|options| {
        options.tail_log_partitions_min = RecoveryOptions::default().tail_log_partitions_min;
        options.sync_delay_ticks = 10_000;
    });
    add_siblings(&mut world, 10..24);
    fill(&mut world, 1..2);
    add_siblings(&mut world, 24..25);
    fill(&mut world, 2..3);
    assert_eq!(flushed(&world), [2; 3]);
}

#[test]
fn a_busy_partition_writes_its_own_files_until_it_is_quiet_again() {
    let mut world = holding();
    for _ in 0..8 {
        world.send(&[vec![1; 6 << 10]]);
    }
    world.tick(100);
    world.send(&[text(13)]);
    world.tick(SETTLE_TICKS);
    assert_eq!(flushed(&world), [13; 3]);
    restart_all(&mut world, false);
    world.tick(ROUND_TICKS);
    (0..3).for_each(|node| assert_eq!(world.all_messages(node).len(), 14));
}

#[test]
fn every_start_reads_the_log_whatever_its_options() {
    let mut world = holding();
    for node in &mut world.nodes {
        node.options.hold_ticks = 0;
    }
    restart_all(&mut world, true);
    assert_serves(&mut world, 5);
    world.tick(ROUND_TICKS);
    assert_eq!(log_files(&world, 0), []);
}

#[test]
fn a_crash_at_any_step_of_a_stop_takes_nothing() {
    for steps in 0..14 {
        for fate in [Fate::Keep, Fate::Lose] {
            let mut world = holding();
            for node in 0..3 {
                world.step(node, Input::FlushAll);
                for _ in 0..steps {
                    match biplane_journal::Disk::poll(&mut world.nodes[node].disk) {
                        Some(done) => world.step(node, Input::Disk(done)),
                        None => world.tick_node(node),
                    }
                }
                world.nodes[node].disk.crash(&mut |_| fate.clone());
            }
            restart_all(&mut world, true);
            assert_serves(&mut world, 5);
        }
    }
}

#[test]
fn a_record_ages_until_it_is_written_and_synced() {
    let mut world = holding();
    world.hold(1, is_of_log);
    world.hold(2, |op| is_of_log(op) && op.verb() == DiskVerb::Sync);
    world.send(&[text(5)]);
    world.tick(200);
    let is_late = |world: &World, node| {
        let arrears = plane(world, node).arrears();
        [arrears.unwritten_ticks, arrears.unsynced_ticks].map(|age| age > 190)
    };
    let late = [0, 1, 2].map(|node| is_late(&world, node));
    assert_eq!(late, [[false, false], [true, true], [false, true]]);
    (1..3).for_each(|node| world.release(node));
    world.tick(3);
    assert!((0..3).all(|node| is_late(&world, node) == [false; 2]));
}

#[test]
fn the_late_flush_has_no_age_but_an_op_behind_it_has() {
    let mut world = holding();
    world.stalled.push(2);
    world.call(2, |plane, out| plane.release(group(), Kept::Logged, out));
    world.tick(100);
    assert_eq!(plane(&world, 2).arrears().unsynced_ticks, 0);
    world.submit(world.primary().unwrap(), store_request(0x77, 9, KEY, 2));
    world.tick(SETTLE_TICKS);
    assert!(plane(&world, 2).arrears().unwritten_ticks >= 20);
}

#[test]
fn partitions_write_what_they_hold_when_the_log_fails() {
    let failures: [fn(&DiskOp) -> bool; 2] = [
        |op| is_of_log(op) && op.verb() != DiskVerb::Remove,
        |op| is_of_log(op) && op.verb() == DiskVerb::Sync,
    ];
    for failure in failures {
        let mut world = holding();
        world.refused = failure;
        fill(&mut world, 5..7);
        world.tick(ROUND_TICKS);
        for node in 0..3 {
            assert_written(&world, node, 7);
            assert_eq!(plane(&world, node).arrears().unsynced_ticks, 0);
            assert_eq!(log_files(&world, node), []);
        }
        restart_all(&mut world, true);
        assert_serves(&mut world, 7);
    }
}

#[test]
fn a_backup_is_satisfied_by_a_sync_of_the_log() {
    let mut world = holding();
    fill(&mut world, 5..6);
    let status = world.status(0).unwrap();
    let place = (world.spec.created_revision, 0);
    let goal = (status.view, status.commit_min, 6);
    for expected in [SyncProgress::Pending, SyncProgress::Synced] {
        let progress = world.call(0, |plane, out| {
            plane.sync_through(group(), place, goal, out)
        });
        assert_eq!(progress, Some(expected));
        world.tick(1);
    }
    assert_eq!(flushed(&world), [1; 3]);
    restart_all(&mut world, true);
    assert_serves(&mut world, 6);
}

#[test]
fn a_damaged_log_is_reported_and_the_peers_make_up_for_it_and_for_a_missing_one() {
    let mut world = holding();
    let identity = plane(&world, 0).identity();
    (0..3).for_each(|node| world.crash(node, false));
    let survey = |world: &World| {
        let stopped = StoppedNode::open(identity, &world.nodes[0].disk);
        let contents = stopped.read(&world.spec.log(), &mut |_, _| {
            std::ops::ControlFlow::Continue(())
        });
        let contents = contents.unwrap();
        (
            stopped.tail_damage().count(),
            contents.end,
            contents.offsets[&KEY],
        )
    };
    assert_eq!(survey(&world), (0, 5, 4));
    let [damaged, missing] = [0, 1].map(|node| log_files(&world, node).remove(0));
    assert!(world.nodes[0].disk.flip(&damaged, 100, 1));
    assert_eq!(survey(&world), (1, 1, 0));
    world.nodes[1].disk.put(&missing, &[]);
    (0..3).for_each(|node| world.boot(node));
    assert_serves(&mut world, 5);
}

#[test]
fn nothing_old_returns_after_a_purge_or_in_a_recreated_partition() {
    for ticks in [0, 1, 2, 3, SETTLE_TICKS] {
        let mut world = holding();
        world.spec.purge_generation = 1;
        (0..3).for_each(|node| world.update(node, world.spec.clone()));
        world.tick(ticks);
        restart_all(&mut world, true);
        let offset = world.send(&[text(9)]);
        world.tick(2 * ROUND_TICKS);
        for node in 0..3 {
            assert_eq!(world.all_messages(node), [(offset, text(9))]);
            assert_eq!(plane(&world, node).stored_offset(group(), KEY), None);
            assert!(!log_has(&world, node, &text(3)));
        }
    }
    let mut world = holding();
    world.spec.created_revision += 1;
    world.spec.is_new = true;
    restart_all(&mut world, false);
    let revision = world.spec.created_revision;
    world.call(0, |plane, _| plane.sweep(revision, |_| true));
    world.tick(SETTLE_TICKS);
    assert_eq!(world.all_messages(0), []);
    assert_eq!(log_files(&world, 0), []);
}

#[test]
fn deleted_messages_leave_a_file_that_a_failing_partition_keeps() {
    let mut world = start(|options| options.hold_ticks = 400);
    let sibling = add_siblings(&mut world, 4..5)[0];
    world.submit_to(0, sibling, send_request_to(sibling, 0x56, &[text(77)]));
    fill(&mut world, 1..5);
    world.refused = |op| op.path().name().ends_with(".log") && op.verb() == DiskVerb::Write;
    world.siblings.clear();
    (0..3).for_each(|node| world.step(node, Input::CloseGroup { group: sibling }));
    let has_deleted = |world: &World| log_has(world, 0, &text(77));
    world.tick(SETTLE_TICKS);
    assert!(has_deleted(&world));
    // The first rewrite fails.
    let path = log_files(&world, 0).pop();
    world.nodes[0].disk.fail(Fault {
        verb: DiskVerb::Replace,
        path,
        kind: DiskErrorKind::Io(None),
        after: 0,
    });
    world.tick(700);
    assert!(!has_deleted(&world));
    assert_eq!(flushed(&world), [1; 3]);
    world.refused = |_| false;
    restart_all(&mut world, true);
    assert_serves(&mut world, 5);
}

#[test]
fn a_folder_that_is_set_aside_takes_its_records_with_it() {
    let mut world = holding();
    world.crash(0, false);
    world.spec.group = GroupId::partition(1, 2, 9).unwrap();
    world.boot(0);
    world.call(0, |plane, _| plane.sweep(0, |_| true));
    world.tick(SETTLE_TICKS);
    assert_eq!(log_files(&world, 0), []);
    let fenced = DiskPath::new("streams/1/topics/2/partitions/3.fenced.1").unwrap();
    assert!(contains(&world.nodes[0].disk, &fenced, &text(4)));
}

#[test]
fn the_checkpoint_of_replayed_ops_keeps_their_view() {
    let mut world = holding();
    let first = world.primary().unwrap();
    world.crash(first, false);
    world.tick(ROUND_TICKS);
    fill(&mut world, 5..7);
    let next = world.primary().unwrap();
    let status = world.status(next).unwrap();
    assert_eq!(status.flushed_next, 1);
    for _ in 0..2 {
        (0..3).for_each(|node| world.crash(node, false));
        world.boot(next);
        world.tick(ROUND_TICKS);
        assert_eq!(log_files(&world, next), []);
        let replica = plane(&world, next).replica(group()).unwrap();
        assert_eq!(replica.commit_min(), status.commit_min);
        assert_eq!(replica.suspend().view, status.view);
    }
}
