//! Damage to the tail log, or to the checkpoint that it continues: what is reported and what is
//! quarantined. A crash alone is neither.

use biplane_journal::MemoryDisk;
use biplane_journal::{DiskPath, DiskVerb, Fate};
use biplane_partition_plane::offline::{Lack, StoppedNode, uses_tail_log};
use biplane_partition_plane::recovery::NodeIdentity;
use biplane_partition_plane::{Input, LossCause};
use biplane_wire::ReplicaId;

use crate::held::{SETTLE_TICKS, assert_serves, fill, text};
use crate::support::steps::{delete, file, plane, restart_all};
use crate::support::world::World;
use crate::support::*;
use crate::tail::{ROUND_TICKS, add_siblings, holding, log_files, start};

const SYNC_DELAY_TICKS: u64 = 500;

fn manifest() -> DiskPath {
    DiskPath::new("streams/tail.manifest").unwrap()
}

/// What `verify` says of the log on this disk.
fn damage(disk: &MemoryDisk) -> Vec<String> {
    let identity = NodeIdentity {
        cluster: CLUSTER,
        replica: ReplicaId(0),
        replica_count: 3,
    };
    let stopped = StoppedNode::open(identity, disk);
    stopped.tail_damage().map(str::to_owned).collect()
}

/// The files that a node has named in its losses.
fn lost_files(world: &mut World, node: usize) -> Vec<String> {
    let losses = world.call(node, |plane, _| plane.take_losses()).into_iter();
    let of_files = losses.filter(|loss| loss.cause == LossCause::FileDamaged);
    of_files.flat_map(|loss| loss.file).collect()
}

fn is_quarantined(world: &World, node: usize, number: u64) -> bool {
    let mut fenced = log_files(world, node);
    fenced.retain(|path| path.name().ends_with(".fenced"));
    let mut files = fenced.iter().flat_map(|it| world.nodes[node].disk.get(it));
    let payload = text(number);
    files.any(|bytes| bytes.windows(payload.len()).any(|it| it == payload))
}

fn stop(world: &mut World, node: usize) {
    world.nodes[node].conditions.is_closed = true;
    world.tick(1);
    world.step(node, Input::FlushAll);
    assert!(world.run_until(100, |world| plane(world, node).is_flushed()));
    world.crash(node, true);
    world.nodes[node].conditions.is_closed = false;
    world.nodes[node].options.stopped_cleanly = true;
}

#[test]
fn every_cut_and_every_changed_byte_of_an_idle_log_is_reported() {
    let mut world = holding();
    fill(&mut world, 5..7);
    world.tick(2 * SYNC_DELAY_TICKS);
    for (node, loses_power) in [(0, false), (1, true)] {
        world.crash(node, loses_power);
        let path = log_files(&world, node).remove(0);
        let disk = &mut world.nodes[node].disk;
        let bytes = disk.get(&path).unwrap();
        assert_eq!(damage(disk), [""; 0]);
        let is_reported = |disk: &MemoryDisk| {
            let texts = damage(disk);
            texts.len() == 1 && texts[0].starts_with(path.as_str())
        };
        // No batch is shorter than that step.
        for position in (0..bytes.len()).step_by(31).chain([bytes.len() - 1]) {
            disk.put(&path, &bytes[..position]);
            assert!(is_reported(disk), "cut at {position}");
            disk.put(&path, &bytes);
            disk.flip(&path, position as u64, 1);
            assert!(is_reported(disk), "flipped at {position}");
        }
        delete(disk, &path);
        assert!(is_reported(disk));
        world.boot(node);
        assert_eq!(lost_files(&mut world, node), [path.as_str()]);
    }
    assert_serves(&mut world, 7);
    world.tick(ROUND_TICKS);
    restart_all(&mut world, true);
    (0..3).for_each(|node| assert_eq!(lost_files(&mut world, node), [""; 0]));
}

#[test]
fn the_manifest_has_a_record_within_the_sync_delay_also_after_a_power_cut() {
    let mut world = holding();
    fill(&mut world, 5..6);
    world.tick(SYNC_DELAY_TICKS - SETTLE_TICKS);
    world.crash(0, true);
    let path = log_files(&world, 0).remove(0);
    let disk = &mut world.nodes[0].disk;
    let (bytes, newest) = (disk.get(&path).unwrap(), text(5));
    let position = bytes.windows(newest.len()).position(|it| it == newest);
    disk.flip(&path, position.unwrap() as u64, 1);
    assert_eq!(damage(disk).len(), 1);
}

/// A partition that cannot flush makes the log rewrite a file, and later remove it.
#[test]
fn no_crash_looks_like_damage_while_files_are_synced_rewritten_and_removed() {
    let mut world = start(|options| (options.hold_ticks, options.sync_delay_ticks) = (60, 20));
    let sibling = add_siblings(&mut world, 4..5)[0];
    world.submit_to(0, sibling, send_request_to(sibling, 0x56, &[text(77)]));
    world.refused = |op| op.path().as_str().ends_with("/4/00000000000000000000.log");
    world.hold(0, |op| op.path().name().contains("tail"));
    let mut has_manifest = Vec::new();
    for tick in 0..330 {
        if tick < 100 && tick % 10 == 0 {
            world.submit(0, send_request(0x57, tick + 1, &[text(tick)]));
        } else if tick == 200 {
            world.refused = |_| false;
        }
        world.tick(1);
        world.release_first(0);
        let disk = &world.nodes[0].disk;
        has_manifest.push(disk.get(&manifest()).is_some());
        // Each unsynced change is lost alone, and then kept alone.
        for chosen in 0..disk.unsynced().len() {
            for fates in [[Fate::Keep, Fate::Lose], [Fate::Lose, Fate::Keep]] {
                let (mut crashed, mut index) = (disk.clone(), 0);
                crashed.crash(&mut |_| {
                    index += 1;
                    fates[usize::from(index - 1 == chosen)].clone()
                });
                assert_eq!(damage(&crashed), [""; 0], "tick {tick}");
            }
        }
        assert_eq!(damage(disk), [""; 0], "tick {tick}");
    }
    assert!(has_manifest.contains(&true) && has_manifest.last() == Some(&false));
    assert_eq!(log_files(&world, 0), []);
}

#[test]
fn a_damaged_missing_or_unwritable_manifest_costs_nothing() {
    let mut world = holding();
    (0..3).for_each(|node| world.crash(node, false));
    delete(&mut world.nodes[0].disk, &manifest());
    world.nodes[1].disk.put(&manifest(), &[]);
    assert!(world.nodes[2].disk.flip(&manifest(), 17, 1));
    world.refused = |op| *op.path() == manifest() && op.verb() != DiskVerb::Remove;
    (0..3).for_each(|node| world.boot(node));
    assert_serves(&mut world, 5);
    world.tick(ROUND_TICKS);
    for node in 0..3 {
        assert_eq!(lost_files(&mut world, node), [""; 0]);
        assert_eq!(log_files(&world, node), []);
        assert_eq!(world.nodes[node].disk.get(&manifest()), None);
    }
}

#[test]
fn without_the_feature_nothing_is_recorded() {
    let mut world = start(|_| {});
    for node in 0..3 {
        stop(&mut world, node);
        world.nodes[node].conditions.features.file_records = false;
    }
    (0..3).for_each(|node| world.boot(node));
    assert_serves(&mut world, 1);
    fill(&mut world, 1..5);
    world.tick(ROUND_TICKS);
    let disk = &world.nodes[0].disk;
    assert_eq!(log_files(&world, 0).len(), 1);
    assert_eq!(disk.get(&manifest()), None);
    assert!(!uses_tail_log(group(), world.spec.created_revision, disk));
}

#[test]
fn logs_that_are_damaged_on_all_nodes_are_reported_and_quarantined() {
    // Each file takes records for 100 ticks, so later messages are in a file without damage.
    let mut world = start(|options| (options.hold_ticks, options.sync_delay_ticks) = (400, 40));
    fill(&mut world, 1..5);
    world.tick(100);
    fill(&mut world, 5..7);
    world.tick(20);
    let mut damaged = Vec::new();
    for node in 0..3 {
        world.crash(node, false);
        let [path, _] = &log_files(&world, node)[..] else {
            panic!("{:?}", log_files(&world, node));
        };
        let (disk, payload) = (&mut world.nodes[node].disk, text(node as u64 + 1));
        let bytes = disk.get(path).unwrap();
        let position = bytes.windows(payload.len()).position(|it| it == payload);
        disk.flip(path, position.unwrap() as u64, 1);
        damaged.push((path.clone(), disk.get(path)));
    }
    (0..3).for_each(|node| world.boot(node));
    world.tick(ROUND_TICKS);
    for (node, (path, bytes)) in damaged.into_iter().enumerate() {
        assert_eq!(lost_files(&mut world, node), [path.as_str()]);
        let fenced = path.with_suffix(".fenced").unwrap();
        assert_eq!(world.nodes[node].disk.get(&fenced), bytes);
        assert!(is_quarantined(&world, node, 6));
        assert_eq!(damage(&world.nodes[node].disk), [""; 0]);
    }
}

#[test]
fn a_torn_end_is_neither_reported_nor_quarantined() {
    let mut world = holding();
    fill(&mut world, 5..9);
    world.nodes[0].disk.crash(&mut |change| Fate::Torn {
        keep: change.sectors / 2..change.sectors,
    });
    restart_all(&mut world, false);
    assert_serves(&mut world, 9);
    world.tick(ROUND_TICKS);
    assert_eq!(lost_files(&mut world, 0), [""; 0]);
    assert_eq!(log_files(&world, 0), []);
}

#[test]
fn records_without_their_checkpoint_are_quarantined_unless_a_purge_voids_them() {
    for is_purged in [false, true] {
        let mut world = holding();
        (0..3).for_each(|node| world.crash(node, false));
        delete(&mut world.nodes[0].disk, &file("checkpoints"));
        assert!(world.nodes[1].disk.flip(&file("checkpoints"), 30, 1));
        world.spec.purge_generation = is_purged.into();
        (0..3).for_each(|node| world.boot(node));
        world.tick(3 * ROUND_TICKS);
        for node in 0..3 {
            let is_kept = node < 2 && !is_purged;
            assert_eq!(log_files(&world, node).len(), usize::from(is_kept));
            assert!((1..5).all(|number| is_quarantined(&world, node, number) == is_kept));
        }
    }
}

#[test]
fn records_from_before_a_purge_are_not_quarantined_when_the_checkpoint_is_lost() {
    let mut world = holding();
    world.refused = |op| op.path().name().ends_with(".tail") && op.verb() == DiskVerb::Remove;
    world.spec.purge_generation = 1;
    (0..3).for_each(|node| world.update(node, world.spec.clone()));
    world.tick(ROUND_TICKS);
    world.crash(0, false);
    assert_eq!(log_files(&world, 0).len(), 1);
    delete(&mut world.nodes[0].disk, &file("checkpoints"));
    world.refused = |_| false;
    world.boot(0);
    world.tick(3 * ROUND_TICKS);
    assert_eq!(log_files(&world, 0), []);
}

#[test]
fn a_folder_from_a_killed_node_shows_that_it_needs_its_log() {
    let mut world = holding();
    let (identity, spec) = (plane(&world, 0).identity(), world.spec.clone());
    let lack = |disk: &MemoryDisk| StoppedNode::open(identity, disk).lack(&spec.log(), true);
    // The second round defers ops behind the checkpoint of a stop, and writes no segment.
    for count in [5, 7] {
        let mut copy = world.nodes[0].disk.clone();
        for path in log_files(&world, 0).iter().chain([&manifest()]) {
            delete(&mut copy, path);
        }
        assert_eq!(lack(&copy), Some(Lack::TailLog));
        (0..3).for_each(|node| stop(&mut world, node));
        assert_eq!(lack(&world.nodes[0].disk), None);
        assert_eq!(world.nodes[0].disk.get(&manifest()), None);
        if count == 7 {
            world.nodes[0].disk = copy;
        }
        (0..3).for_each(|node| world.boot(node));
        assert_serves(&mut world, count);
        assert_eq!(lost_files(&mut world, 0).len(), usize::from(count == 7));
        fill(&mut world, count..count + 2);
        world.tick(150);
    }
}
