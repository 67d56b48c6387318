//! A partition whose folder cannot be renamed is removed in place, and no crash brings its messages
//! back or leaves them on the disk.

use biplane_journal::{DiskErrorKind, DiskPath, DiskVerb, DiskView as _, Fate, Fault, MemoryDisk};
use biplane_partition_plane::{ConsumerKey, History, Input, Limits, Log, Strategy};

use crate::support::steps::segments_of;

use crate::support::*;

const PARENT: &str = "streams/1/topics/2/partitions";
const EXDEV: DiskErrorKind = DiskErrorKind::Io(Some(18));
const EBUSY: DiskErrorKind = DiskErrorKind::Io(Some(16));
const DELETED_REVISION: u64 = 7;
const NEXT_REVISION: u64 = 9;
/// Enough for a sync round.
const ROUND_TICKS: u64 = 800;

fn path(name: &str) -> DiskPath {
    DiskPath::new(&format!("{PARENT}/{name}")).unwrap()
}

fn log(revision: u64) -> Log {
    let options = segments_of(1_000);
    let mut log = Log::new(group(), revision, options);
    log.created_at = Some(WALL + revision);
    log.has_same_disk = true;
    log
}

/// Starts a node on which every rename of the partition's folder fails with `error`.
fn start(mut disk: MemoryDisk, error: DiskErrorKind) -> Single {
    for _ in 0..100 {
        disk.fail(Fault {
            verb: DiskVerb::Rename,
            path: Some(path("3")),
            kind: error,
            after: 0,
        });
    }
    let mut node = Single::with_disk(Limits::tiny(), disk);
    node.plane.set_history(History::with_id(Some(1)));
    node
}

fn recover(node: &mut Single) {
    let mut out = Vec::new();
    node.plane.recover(&node.disk, &mut out);
    node.take(out);
    node.tick(2);
}

fn create(node: &mut Single, revision: u64) {
    let mut out = Vec::new();
    node.plane.create(log(revision), &mut out);
    node.take(out);
    recover(node);
}

/// Returns a node with several synced segments and a consumer offset.
fn filled(error: DiskErrorKind) -> Single {
    let mut node = start(MemoryDisk::new(), error);
    create(&mut node, DELETED_REVISION);
    for request in 1..=8 {
        assert_eq!(node.send(1, request, &[vec![7; 100]]).status(), 0);
    }
    let store = store_request(1, 9, ConsumerKey::Consumer(1), 4);
    assert_eq!(node.submit(store).status(), 0);
    node.tick(ROUND_TICKS);
    node
}

/// Starts a node whose metadata has the next partition, or none.
fn restart(disk: MemoryDisk, has_successor: bool) -> Single {
    let mut node = start(disk, EXDEV);
    if has_successor {
        node.plane.rejoin(log(NEXT_REVISION), &mut Vec::new());
    }
    node.plane.sweep(NEXT_REVISION, |_| true);
    recover(&mut node);
    node
}

#[track_caller]
fn assert_begins_empty(node: &mut Single) {
    assert_eq!(node.stored(ConsumerKey::Consumer(1)), None);
    assert_eq!(node.send(2, 1, &[b"new".to_vec()]).status(), 0);
    let polled = messages(&node.poll(poll_query(Strategy::First, 100)));
    assert_eq!(polled, [(0, b"new".to_vec())]);
    let entries = node.disk.list(&DiskPath::new(PARENT).unwrap()).unwrap();
    let names: Vec<_> = entries.into_iter().map(|entry| entry.name).collect();
    assert_eq!(names, ["3"]);
    assert_eq!(node.file("00000000000000000003.log"), None);
}

#[test]
fn the_next_partition_takes_sends_whatever_fails_the_rename() {
    for error in [
        EXDEV,
        EBUSY,
        DiskErrorKind::NoSpace,
        DiskErrorKind::Permission,
    ] {
        let mut node = filled(error);
        create(&mut node, NEXT_REVISION);
        assert_begins_empty(&mut node);
    }
}

#[test]
fn a_crash_at_any_step_leaves_nothing_of_the_partition() {
    let mut random = Random::new(seed("fixed_folders", 1));
    for has_successor in [true, false] {
        for steps in 0.. {
            let mut node = filled(EXDEV);
            node.disk.halt_after(node.disk.steps_done() + steps);
            node.step(Input::CloseGroup { group: group() });
            node.tick(2);
            // The crash with no step made is also what a release leaves that only retries.
            for percent_kept in [0, 100].into_iter().chain([50, 80].repeat(15)) {
                let mut disk = node.disk.clone();
                disk.crash(&mut |_| {
                    if random.chance(percent_kept) {
                        Fate::Keep
                    } else {
                        Fate::Lose
                    }
                });
                let mut restarted = restart(disk, has_successor);
                if !has_successor {
                    assert_eq!(restarted.disk.list(&path("3")).unwrap(), []);
                    create(&mut restarted, NEXT_REVISION);
                }
                assert_begins_empty(&mut restarted);
            }
            if node.disk.in_flight() == 0 {
                assert!(steps > 5, "the removal has taken only {steps} steps");
                break;
            }
        }
    }
}

#[test]
fn an_obsolete_marker_removes_no_living_partition() {
    let mut disk = filled(EXDEV).disk;
    disk.crash_keeping_all();
    disk.put(&path("3.deleted.0/anything"), &[]);
    let mut node = start(disk, EXDEV);
    node.plane.rejoin(log(DELETED_REVISION), &mut Vec::new());
    recover(&mut node);
    assert_eq!(node.poll(poll_query(Strategy::Offset(7), 100)).count, 1);
    assert_eq!(node.disk.list(&path("3.deleted.0")).unwrap(), []);
}
