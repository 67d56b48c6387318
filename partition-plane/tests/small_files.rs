//! Tests that a damaged or missing file in a partition's folder either loses no data or is
//! reported. A crash alone is never reported as damage.

pub(crate) mod cases;

use std::ops::ControlFlow;

use biplane_journal::{DiskOp, Fate};
use biplane_partition_plane::offline::{Contents, StoppedNode, restored_files};
use biplane_partition_plane::{CHECKPOINTS_FILE, DurabilityPolicy, Input, LossCause};

use self::cases::*;
use crate::forks::contains;
use crate::held::{KEY, SEGMENT, text};
use crate::support::steps::{execute, file, identity, plane};
use crate::support::world::World;
use crate::support::*;

fn sizes_and_policies() -> impl Iterator<Item = (usize, DurabilityPolicy)> {
    [1, 3]
        .into_iter()
        .flat_map(|it| POLICIES.map(|policy| (it, policy)))
}

#[test]
fn a_damaged_purge_record_costs_nothing_and_hides_no_later_purge() {
    for (count, policy) in sizes_and_policies() {
        let mut image = Image::of(purged(count, policy), End::Kill);
        for (name, what) in [
            (GENERATION, Harm::Delete),
            (GENERATION, Harm::FlipFirst(1)),
            (GENERATION, Harm::FlipFirst(4)),
            (FLOOR, Harm::Delete),
            (FLOOR, Harm::FlipMiddle),
        ] {
            let world = image.harmed(name, what, count);
            assert_costs_nothing(world);
            assert_next_purge_works(world);
        }
    }
}

#[test]
fn the_finished_purge_of_an_older_release_takes_no_later_message() {
    for (count, policy) in sizes_and_policies() {
        let how = if count == 1 { End::Stop } else { End::Kill };
        let mut image = Image::of(purged(count, policy), how).of_older_release();
        assert_costs_nothing(image.harmed(GENERATION, Harm::Delete, count));
    }
    // Nothing tells a killed single node whether that release had finished.
    let mut image = Image::of(purged(1, POLICIES[0]), End::Kill).of_older_release();
    let world = image.harmed(GENERATION, Harm::Delete, 1);
    assert_eq!(missing(world)[0].file, GENERATION);
    assert!(start(world) && reports(world, GENERATION));
    let fenced = folder().with_suffix(".fenced.1").unwrap();
    assert!(serves(world, 0, &[]) && contains(&world.nodes[0].disk, &fenced, &text(3)));
    // One start of this build adds the proof.
    let world = image.harmed(GENERATION, Harm::Delete, 0);
    assert_costs_nothing(world);
    end(world, End::Kill);
    harm(&mut world.nodes[0].disk, GENERATION, Harm::Delete);
    assert_costs_nothing(world);
}

#[test]
fn a_restored_folder_keeps_its_messages_whatever_its_generation_says() {
    let mut image = Image::of(purged(1, POLICIES[1]), End::Stop);
    let (world, disk) = (&image.world, &mut image.disks[0]);
    for name in names(disk, &folder())
        .iter()
        .filter(|name| *name != SEGMENT)
    {
        harm(disk, name, Harm::Delete);
    }
    for (name, bytes) in restored_files(
        identity(world, 0),
        &world.spec.log(),
        &Contents::new(4, [(KEY, 3)]),
    ) {
        disk.put(&file(&name), &bytes);
    }
    for what in HARMS {
        assert_costs_nothing(image.harmed(GENERATION, what, 1));
    }
    // Older releases restore no floor.
    harm(&mut image.disks[0], FLOOR, Harm::Delete);
    for what in HARMS {
        let world = image.harmed(GENERATION, what, 1);
        assert!(start(world) && serves(world, 4, &[(KEY, 3)]));
        assert_eq!(reports(world, GENERATION), what != Harm::FlipFirst(4));
        assert_next_purge_works(world);
    }
}

#[test]
fn a_state_transfer_records_its_purge_as_finished() {
    for policy in POLICIES {
        let mut world = with_old_data(3, policy);
        world.crash(0, false);
        order_purge(&mut world);
        (0..4).for_each(|number| assert_eq!(world.send(&[text(number)]), number));
        store(&mut world, KEY, 3);
        // After a restart the others cannot repair the ops of a log in memory.
        (1..3).for_each(|node| world.step(node, Input::FlushAll));
        world.tick(30);
        (1..3).for_each(|node| world.crash(node, false));
        world.nodes[0].disk.put(&file("install.begun"), &[]);
        assert!(start(&mut world), "{}", world.picture());
        assert!(
            world
                .written
                .contains_key(&file(&format!("{SEGMENT}.staging")))
        );
        world.tick(SYNC_TICKS);
        end(&mut world, End::Stop);
        harm(&mut world.nodes[0].disk, GENERATION, Harm::Delete);
        assert_eq!(missing(&world), []);
        let stopped = StoppedNode::open(identity(&world, 0), &world.nodes[0].disk);
        let contents = stopped.read(&world.spec.log(), &mut |_, _| ControlFlow::Continue(()));
        assert_eq!(contents.unwrap().offsets[&KEY], 3);
    }
}

/// Starts a single node from `image`, begins an action, and crashes after each step of its disk.
fn crash_at_each_step(image: &mut Image, begin: fn(&mut World), check: fn(&mut World)) {
    for steps in 0.. {
        let mut has_more = false;
        for how in [End::Kill, End::PowerCut] {
            let world = image.harmed(FLOOR, Harm::Delete, 0);
            assert!(start(world));
            let disk = &mut world.nodes[0].disk;
            let last = disk.steps_done() + steps;
            disk.halt_after(last);
            begin(world);
            world.run_until(SYNC_TICKS, |world| world.nodes[0].disk.steps_done() >= last);
            has_more = world.nodes[0].disk.steps_done() >= last;
            println!("{how:?} after {steps} steps");
            let fate = if how == End::Kill {
                Fate::Keep
            } else {
                Fate::Lose
            };
            world.nodes[0].disk.crash(&mut |_| fate.clone());
            end(world, how);
            assert_eq!(missing(world), []);
            assert!(start(world));
            assert_eq!(alarms(world), []);
            assert!(!has_quarantine(world));
            check(world);
        }
        if !has_more {
            return assert!(steps > 3);
        }
    }
}

#[test]
fn a_purge_that_a_crash_interrupts_at_any_step_is_finished() {
    for policy in POLICIES {
        let mut image = Image::of(purged(1, policy), End::Stop);
        crash_at_each_step(&mut image, order_purge, |world| {
            assert!(serves(world, 0, &[]))
        });
    }
}

#[test]
fn a_crash_while_an_offset_is_deleted_and_created_raises_no_alarm() {
    let begin = |world: &mut World| {
        world.submit(0, delete_request(0x78, 1, KEY));
        world.submit(0, store_request(0x79, 1, OTHER_KEY, 2));
    };
    let check = |world: &mut World| {
        world.tick(SYNC_TICKS);
        let files = names(&world.nodes[0].disk, &file("offsets"));
        assert_eq!(
            files.len(),
            plane(world, 0).stored_offsets(group()).len(),
            "{files:?}"
        );
    };
    for policy in POLICIES {
        crash_at_each_step(&mut Image::of(purged(1, policy), End::Stop), begin, check);
    }
}

#[test]
fn a_missing_offset_file_is_noticed_after_a_crash() {
    for (count, policy) in [(1, POLICIES[0]), (1, POLICIES[1]), (3, POLICIES[1])] {
        let mut world = purged(count, policy);
        store(&mut world, OTHER_KEY, 2);
        world.tick(SYNC_TICKS);
        let mut image = Image::of(world, End::PowerCut);
        let world = image.harmed("offsets/consumers/2", Harm::Delete, count);
        assert_eq!(missing(world)[0].file, "offsets/consumers/2");
        assert!(start(world));
        if count == 1 {
            assert_eq!(alarms(world)[0].cause, LossCause::ConsumerOffsetLost);
        } else {
            assert!(serves(world, 4, &[(KEY, 3), (OTHER_KEY, 2)]));
        }
    }
}

#[test]
fn a_single_node_without_its_superblock_reuses_no_offset_after_a_power_cut() {
    let mut world = new_world(1, POLICIES[0]);
    end(&mut world, End::Stop);
    world.nodes[0].options.offset_lease = 1_000;
    start(&mut world);
    world.send(&[text(0)]);
    world.tick(SYNC_TICKS);
    assert_eq!(world.send(&[text(1)]), 1);
    end(&mut world, End::PowerCut);
    for name in ["superblock.a", "superblock.b"] {
        harm(&mut world.nodes[0].disk, name, Harm::Delete);
    }
    assert!(start(&mut world) && world.send(&[text(2)]) > 1);
}

#[test]
fn without_file_records_a_deletion_leaves_nothing_that_an_older_release_could_misread() {
    let mut world = new_world(1, POLICIES[1]);
    end(&mut world, End::Stop);
    world.nodes[0].conditions.features.file_records = false;
    start(&mut world);
    world.send(&[text(0)]);
    store(&mut world, KEY, 0);
    world.tick(SYNC_TICKS);
    // As that release deletes an offset, and is killed before it writes the table.
    end(&mut world, End::Kill);
    harm(&mut world.nodes[0].disk, OFFSET, Harm::Delete);
    assert_eq!(missing(&world), []);
    assert!(start(&mut world));
    assert_eq!(alarms(&mut world), []);
}

#[test]
fn held_ops_outlive_their_checkpoints() {
    let mut image = Image::of(purged(3, POLICIES[0]), End::PowerCut);
    for what in [Harm::Delete, Harm::Empty, Harm::Halve, Harm::FlipMiddle] {
        for nodes in [1, 3] {
            let world = image.harmed(CHECKPOINTS_FILE, what, nodes);
            world.checks_invariants = true;
            let damage = missing(world).remove(0);
            assert_eq!(
                (&*damage.file, damage.offsets),
                (CHECKPOINTS_FILE, Some(4..u64::MAX))
            );
            assert!(restores_all(world));
            assert!(start(world) && reports(world, CHECKPOINTS_FILE));
            assert!(serves(world, 4, &[(KEY, 3)]), "{}", world.picture());
            world.tick(SYNC_TICKS);
            end(world, End::PowerCut);
            assert_eq!(missing(world), []);
        }
    }
}

#[test]
fn checkpoints_that_lack_whole_entries_take_no_offset_back() {
    for how in ENDS {
        let mut world = purged(3, POLICIES[0]);
        store(&mut world, OTHER_KEY, 1);
        world.tick(SYNC_TICKS);
        let earlier = Vec::from_iter(
            world
                .nodes
                .iter()
                .map(|it| it.disk.get(&file(CHECKPOINTS_FILE))),
        );
        // Only the values change from here on, so no round has to write the table or the end.
        world
            .nodes
            .iter_mut()
            .for_each(|it| it.conditions.features.tail_log = false);
        world.tick(1);
        store(&mut world, OTHER_KEY, 2);
        world.tick(2 * SYNC_TICKS);
        end(&mut world, how);
        for (node, bytes) in world.nodes.iter_mut().zip(earlier) {
            node.disk.put(&file(CHECKPOINTS_FILE), &bytes.unwrap());
        }
        assert_eq!(missing(&world).is_empty(), how == End::Stop);
        assert!(start(&mut world));
        assert!(serves(&mut world, 4, &[(KEY, 3), (OTHER_KEY, 2)]));
    }
}

#[test]
fn a_torn_last_checkpoint_is_no_damage() {
    let mut image = Image::of(purged(3, POLICIES[0]), End::PowerCut);
    let path = file(CHECKPOINTS_FILE);
    let whole = image.disks[0].get(&path).unwrap();
    for torn in [
        &whole[..100],
        &[0; 400],
        &[&whole[..100], &[7; 400]].concat(),
    ] {
        image.disks[0].put(&path, &[&whole, torn].concat());
        assert_costs_nothing(image.harmed(FLOOR, Harm::Delete, 0));
    }
}

/// Whether the nodes lack data of [`purged`], and yet are ready and report nothing.
fn is_silently_short(world: &mut World) -> bool {
    // Only a read finds damage in synced messages, and then the repair begins.
    let nodes = 0..world.nodes.len();
    nodes
        .clone()
        .for_each(|node| drop(world.all_messages(node)));
    world.tick(100);
    nodes
        .clone()
        .all(|node| plane(world, node).unready().next().is_none())
        && !serves(world, 4, &[(KEY, 3)])
        && alarms(world).is_empty()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_file_of_the_folder_loses_data_silently() {
    let mut silent = Vec::new();
    for (count, policy) in sizes_and_policies() {
        for how in ENDS {
            let mut world = purged(count, policy);
            if count == 1 {
                // A single node leaves this write to the kernel. The guarantees name that window.
                let path = file("segments.end");
                execute(&mut world.nodes[0].disk, DiskOp::Sync { path });
            }
            let mut image = Image::of(world, how);
            assert_costs_nothing(image.harmed(FLOOR, Harm::Delete, 0));
            let names = names(&image.disks[0], &folder());
            let cases = names.iter().flat_map(|name| HARMS.map(|what| (name, what)));
            for (name, what) in cases {
                for nodes in (1..=count).step_by(2) {
                    let case = format!("{name} {what:?} {nodes}/{count} {policy:?} {how:?}");
                    let world = image.harmed(name, what, nodes);
                    if missing(world).is_empty() && !restores_all(world) {
                        silent.push(format!("restore: {case}"));
                    }
                    if start(world) && is_silently_short(world) {
                        silent.push(format!("start: {case}"));
                    }
                }
            }
        }
    }
    assert!(silent.is_empty(), "{silent:#?}");
}
