//! Tests deferred ops that only the prepare log has: how long their flush waits, and what ends the
//! wait.

use biplane_journal::{DiskErrorKind, DiskOp, DiskPath, DiskVerb, Fate, Fault, MemoryDisk};
use biplane_partition_plane::{
    Arrears, ConsumerKey, DurabilityPolicy, Input, Kept, Limits, LossCause, PartitionPlane,
    RecoveryOptions, Strategy, TopicOptions,
};

use crate::forks::contains;
use crate::support::steps::{file, plane, restart_all};
use crate::support::world::World;
use crate::support::*;
use crate::tail::add_siblings;

pub(crate) const KEY: ConsumerKey = ConsumerKey::Consumer(1);
const PARENT: &str = "streams/1/topics/2/partitions";
pub(crate) const SEGMENT: &str = "00000000000000000000.log";
const OFFSET: &str = "offsets/consumers/1";
/// Backups have applied an op by then, and would have written it.
pub(crate) const SETTLE_TICKS: u64 = 30;

pub(crate) fn flushed(world: &World) -> [u64; 3] {
    [0, 1, 2].map(|node| world.status(node).unwrap().flushed_next)
}

pub(crate) fn text(number: u64) -> Vec<u8> {
    format!("message {number:03}").into_bytes()
}

/// Three replicas whose deferrals outlast a test, unless it adjusts that. The first offset of a
/// consumer is never deferred, so their files have that and one message.
fn start(limits: Limits, mut topic: TopicOptions, adjust: fn(&mut RecoveryOptions)) -> World {
    topic.durability = DurabilityPolicy::Persisted;
    start_as(limits, topic, adjust)
}

pub(crate) fn start_as(
    limits: Limits,
    topic: TopicOptions,
    adjust: fn(&mut RecoveryOptions),
) -> World {
    let mut world = World::new(3, limits, spec(topic), 1);
    for node in 0..3 {
        world.crash(node, false);
        world.nodes[node].options.hold_ticks = 100_000;
        world.nodes[node].options.tail_log_partitions_min = 0;
        adjust(&mut world.nodes[node].options);
    }
    (0..3).for_each(|node| world.boot(node));
    world.tick(100);
    fill(&mut world, 0..1);
    (0..3).for_each(|node| assert_written(&world, node, 1));
    world
}

/// Sends these messages, and stores the offset of the last.
pub(crate) fn fill(world: &mut World, numbers: std::ops::Range<u64>) {
    for number in numbers.clone() {
        assert_eq!(world.send(&[text(number)]), number);
    }
    let request = store_request(0x77, numbers.end, KEY, numbers.end - 1);
    let token = world.submit(world.primary().unwrap(), request);
    world.tick(SETTLE_TICKS);
    assert_eq!(world.answers[&token].status(), 0);
}

/// All replicas have five messages, and hold four of them and an offset.
fn holding() -> World {
    let mut world = start(Limits::tiny(), TopicOptions::default(), |_| {});
    fill(&mut world, 1..5);
    assert_eq!(flushed(&world), [1; 3]);
    world
}

pub(crate) fn assert_serves(world: &mut World, count: u64) {
    let is_back = |world: &World| {
        (0..3).map(|node| plane(world, node)).all(|plane| {
            plane.unready().next().is_none() && plane.stored_offset(group(), KEY) == Some(count - 1)
        })
    };
    assert!(world.run_until(2_000, is_back), "{}", world.picture());
    let expected = Vec::from_iter((0..count).map(|number| (number, text(number))));
    for node in 0..3 {
        assert_eq!(world.all_messages(node), expected, "node {node}");
    }
    assert_eq!(world.fenced, []);
}

#[track_caller]
pub(crate) fn assert_written(world: &World, node: usize, count: u64) {
    assert_eq!(flushed(world)[node], count);
    let offset = world.nodes[node].disk.get(&file(OFFSET)).unwrap();
    assert_eq!(offset[..8], (count - 1).to_le_bytes());
    assert_eq!(plane(world, node).held_disk_bytes(), 0);
}

#[test]
fn files_wait_without_debt_or_writes_until_the_hold_is_due() {
    let mut world = start(Limits::tiny(), TopicOptions::default(), |options| {
        options.hold_ticks = 1_000
    });
    fill(&mut world, 1..5);
    world.tick(300);
    world.written.clear();
    world.tick(500);
    assert!(world.written.is_empty(), "{:?}", world.written);
    assert_serves(&mut world, 5);
    for node in 0..3 {
        assert_eq!(world.nodes[node].disk.get(&file(OFFSET)).unwrap()[0], 0);
        let plane = plane(&world, node);
        let memory = plane.memory_use(group()).unwrap();
        assert!(memory.held > 4 * 512 && memory.unflushed == 0, "{memory:?}");
        assert_eq!(plane.held_disk_bytes(), memory.held as u64 + 3 * 4096);
        assert_eq!(plane.arrears(), Arrears::default());
    }
    world.tick(200);
    (0..3).for_each(|node| assert_written(&world, node, 5));
}

#[test]
fn a_host_that_does_not_opt_in_holds_nothing() {
    let mut world = start(Limits::tiny(), TopicOptions::default(), |options| {
        options.hold_ticks = RecoveryOptions::default().hold_ticks;
    });
    fill(&mut world, 1..5);
    (0..3).for_each(|node| assert_written(&world, node, 5));
}

#[test]
fn kills_and_power_cuts_of_all_nodes_take_none_of_many_held_ops() {
    let limits = Limits {
        wal_bytes_max: 4 << 20,
        unflushed_bytes_max: 4 << 20,
        resident_bytes_max: 4 << 20,
        ..Limits::tiny()
    };
    let mut world = start(limits, TopicOptions::default(), |_| {});
    fill(&mut world, 1..140);
    assert_eq!(flushed(&world), [1; 3]);
    for (count, loses_power) in [(140, true), (141, false), (142, true)] {
        restart_all(&mut world, loses_power);
        assert_serves(&mut world, count);
        fill(&mut world, count..count + 1);
    }
}

#[test]
fn a_crash_at_any_step_of_the_late_flush_takes_nothing() {
    for steps in 0..6 {
        for fate in [Fate::Keep, Fate::Lose] {
            let mut world = holding();
            for node in 0..3 {
                world.step(node, Input::FlushAll);
                for _ in 0..steps {
                    world.nodes[node].disk.step();
                }
                world.nodes[node].disk.crash(&mut |_| fate.clone());
            }
            restart_all(&mut world, true);
            assert_serves(&mut world, 5);
        }
    }
}

#[test]
fn a_node_that_restarts_alone_serves_what_it_held() {
    let mut world = holding();
    (0..3).for_each(|node| world.crash(node, true));
    world.boot(2);
    world.tick(1);
    assert_eq!(world.all_messages(2).len(), 5);
}

#[test]
fn a_killed_node_quarantines_held_messages_that_the_group_has_lost() {
    for (lost, new) in [(1, 0), (1, 1), (8, 4), (1, 60)] {
        println!("{lost} lost, {new} new");
        let mut world = holding();
        let copies = [0, 1].map(|node| world.nodes[node].disk.clone());
        for number in 0..lost {
            world.send(&[text(100 + number)]);
        }
        world.tick(SETTLE_TICKS);
        (0..3).for_each(|node| world.crash(node, false));
        for (node, copy) in copies.into_iter().enumerate() {
            world.nodes[node].disk = copy;
            world.boot(node);
        }
        world.tick(300);
        for number in 0..new {
            world.send(&[text(200 + number)]);
        }
        world.boot(2);
        world.tick(500);
        let losses = world.call(2, |plane, _| plane.take_losses());
        assert!(losses.iter().any(|loss| loss.cause == LossCause::Diverged));
        let parent = DiskPath::new(PARENT).unwrap();
        assert!(contains(&world.nodes[2].disk, &parent, &text(99 + lost)));
        assert_eq!(world.all_messages(2), world.all_messages(0));
    }
}

#[test]
fn a_stop_a_freeze_and_a_lack_of_memory_or_space_write_the_files() {
    let causes: [fn(&mut World); 5] = [
        |world| world.step(1, Input::FlushAll),
        |world| world.call(1, PartitionPlane::sync_all),
        |world| world.call(1, |plane, out| plane.release(group(), Kept::Logged, out)),
        |world| world.nodes[1].conditions.disk_room = 100 << 20,
        |world| world.nodes[1].conditions.lacks_inodes = true,
    ];
    for cause in causes {
        let mut world = holding();
        cause(&mut world);
        world.tick(2);
        assert_written(&world, 1, 5);
        assert_eq!(flushed(&world), [1, 5, 1]);
    }
}

#[test]
fn a_closed_node_and_one_without_space_hold_no_later_op() {
    let mut world = holding();
    let [closed, tight] = [1, 2].map(|step| (world.primary().unwrap() + step) % 3);
    world.nodes[closed].conditions.is_closed = true;
    world.nodes[tight].conditions.disk_room = 100 << 20;
    world.tick(2);
    fill(&mut world, 5..7);
    assert_written(&world, closed, 7);
    assert_written(&world, tight, 7);
}

#[test]
fn the_threshold_of_the_topic_holds() {
    let topic = TopicOptions {
        messages_required_to_save: 2,
        ..TopicOptions::default()
    };
    let mut world = start(Limits::tiny(), topic, |_| {});
    fill(&mut world, 1..2);
    assert_eq!(flushed(&world), [1; 3]);
    fill(&mut world, 2..3);
    assert_eq!(flushed(&world), [3; 3]);
}

#[test]
fn a_large_batch_takes_the_held_ones_with_it() {
    let mut world = start(Limits::default(), TopicOptions::default(), |_| {});
    fill(&mut world, 1..2);
    world.send(&[vec![1; 16 << 10]]);
    world.tick(SETTLE_TICKS);
    assert_eq!(flushed(&world), [3; 3]);
}

#[test]
fn the_offset_files_of_many_consumers_count_as_holders() {
    let mut world = start(Limits::default(), TopicOptions::default(), |options| {
        options.deferring_partitions_max = 3
    });
    let primary = world.primary().unwrap();
    let mut number = 0;
    let mut store = |world: &mut World, consumer| {
        number += 1;
        world.submit(
            primary,
            store_request(0x88, number, ConsumerKey::Consumer(consumer), 0),
        );
        world.tick(3);
        plane(world, primary).is_flushed()
    };
    assert!((10..15).all(|consumer| store(&mut world, consumer)));
    let written = [10, 11, 12, 13, 13, 14].map(|consumer| store(&mut world, consumer));
    assert_eq!(written, [false, false, false, false, false, true]);
}

#[test]
fn held_offsets_do_not_fill_the_prepare_log() {
    let mut world = holding();
    for number in 6..500 {
        let token = world.submit(
            world.primary().unwrap(),
            store_request(0x77, number, KEY, 4),
        );
        world.settle();
        world.tick(1);
        let status = world.answers.get(&token).map(Answer::status);
        assert_eq!(status, Some(0), "store {number}: {}", world.picture());
    }
    restart_all(&mut world, true);
    assert_serves(&mut world, 5);
}

#[test]
fn only_so_many_partitions_hold_and_their_cohorts_take_turns() {
    let mut world = start(Limits::tiny(), TopicOptions::default(), |options| {
        options.hold_ticks = 320;
        options.deferring_partitions_max = 3;
    });
    let groups = add_siblings(&mut world, 4..9);
    let mut waiting = Vec::new();
    for _ in 0..320 {
        let states = groups.iter().filter_map(|id| plane(&world, 0).status(*id));
        waiting.push(states.filter(|status| status.flushed_next == 0).count());
        world.tick(1);
    }
    waiting.dedup();
    assert_eq!(waiting, [3, 2, 1, 0]);
}

#[test]
fn a_host_with_a_slow_disk_lowers_the_number_of_holders() {
    let mut world = start(Limits::tiny(), TopicOptions::default(), |_| {});
    world.nodes[0].conditions.deferring_partitions_max = 2;
    let groups = add_siblings(&mut world, 4..9);
    let holders = [0, 1].map(|node| {
        let states = groups
            .iter()
            .filter_map(|id| plane(&world, node).status(*id));
        states.filter(|status| status.flushed_next == 0).count()
    });
    assert_eq!(holders, [2, 5]);
}

#[test]
fn slow_syncs_limit_files_and_not_bytes() {
    let mut world = start(Limits::default(), TopicOptions::default(), |_| {});
    let mut number = 0;
    let mut store = |world: &mut World, consumer| {
        number += 1;
        let request = store_request(0x88, number, ConsumerKey::Consumer(consumer), 0);
        world.submit(world.primary().unwrap(), request);
        world.tick(SETTLE_TICKS);
        flushed(world)
    };
    (10..13).for_each(|consumer| _ = store(&mut world, consumer));
    world.nodes[0].conditions.deferring_partitions_max = 1;
    world.tick(1);
    for _ in 0..8 {
        world.send(&[vec![1; 8 << 10]]);
    }
    let after_each_store = [10, 11, 12].map(|consumer| store(&mut world, consumer));
    assert_eq!(after_each_store, [[1, 1, 1], [1, 1, 1], [9, 1, 1]]);
}

#[test]
fn nothing_held_returns_after_a_purge_and_a_power_cut() {
    for ticks in [0, 1, 2, 3, SETTLE_TICKS] {
        let mut world = holding();
        world.spec.purge_generation = 1;
        (0..3).for_each(|node| world.update(node, world.spec.clone()));
        world.tick(ticks);
        restart_all(&mut world, true);
        let offset = world.send(&[text(9)]);
        world.tick(200);
        for node in 0..3 {
            assert_eq!(world.all_messages(node), [(offset, text(9))]);
            assert_eq!(plane(&world, node).stored_offset(group(), KEY), None);
        }
    }
}

#[test]
fn held_messages_expire_on_time() {
    let topic = TopicOptions {
        message_expiry: 2_000_000,
        ..TopicOptions::default()
    };
    let mut world = start(Limits::tiny(), topic, |_| {});
    fill(&mut world, 1..5);
    world.tick(150);
    assert_eq!(flushed(&world), [1; 3], "no pass has needed the segments");
    world.tick(150);
    (0..3).for_each(|node| assert_eq!(world.all_messages(node), []));
    restart_all(&mut world, true);
    world.tick(200);
    (0..3).for_each(|node| assert_eq!(world.all_messages(node), []));
}

#[test]
fn a_full_disk_is_freed_of_an_expired_segment_that_held_messages_continue() {
    for durability in [DurabilityPolicy::Persisted, DurabilityPolicy::Replicated] {
        let topic = TopicOptions {
            message_expiry: 8_000_000,
            durability,
            ..TopicOptions::default()
        };
        let mut world = start_as(Limits::tiny(), topic, |_| {});
        fill(&mut world, 1..5);
        assert_eq!(flushed(&world), [1; 3]);
        for node in &mut world.nodes {
            node.conditions.is_disk_full = true;
        }
        world.refused =
            |op| matches!(op, DiskOp::Write { path, .. } if path.name().ends_with(".log"));
        world.tick(700);
        let has_segment =
            |world: &World, node: usize| world.nodes[node].disk.get(&file(SEGMENT)).is_some();
        assert!((0..3).all(|node| has_segment(&world, node)));
        world.tick(500);
        assert!(
            (0..3).all(|node| !has_segment(&world, node)),
            "{}",
            world.picture()
        );
        world.crash(2, true);
        world.refused = |_| false;
        for node in &mut world.nodes {
            node.conditions.is_disk_full = false;
        }
        world.boot(2);
        world.tick(500);
        assert_eq!(world.send(&[text(5)]), 5);
        world.tick(SETTLE_TICKS);
        (0..3).for_each(|node| assert_eq!(world.all_messages(node), [(5, text(5))]));
    }
}

#[test]
fn held_messages_count_for_the_size_limit() {
    let topic = TopicOptions {
        segment_size: 1_500,
        max_topic_size: 900,
        ..TopicOptions::default()
    };
    let mut world = start(Limits::tiny(), topic, |_| {});
    fill(&mut world, 1..5);
    fill(&mut world, 5..7);
    world.tick(100);
    assert_eq!(flushed(&world), [5; 3]);
    fill(&mut world, 7..8);
    world.tick(100);
    (0..3).for_each(|node| assert_eq!(world.all_messages(node).len(), 3));
}

#[test]
fn a_wiped_node_gets_the_held_ops_by_a_transfer() {
    let mut world = holding();
    fill(&mut world, 5..35);
    fill(&mut world, 35..37);
    let primary = world.primary().unwrap();
    assert!(flushed(&world)[primary] < 37);
    let wiped = (primary + 1) % 3;
    world.crash(wiped, true);
    world.nodes[wiped].disk = MemoryDisk::new();
    world.nodes[wiped].refilled_revision = u64::MAX;
    world.boot(wiped);
    assert_serves(&mut world, 37);
    world.tick(1);
    assert_written(&world, primary, 37);
}

#[test]
fn damage_heals_from_messages_that_the_peers_hold() {
    let mut world = holding();
    fill(&mut world, 5..15);
    world.call(2, PartitionPlane::sync_all);
    world.tick(SETTLE_TICKS);
    assert_eq!(flushed(&world), [1, 1, 15]);
    assert!(world.nodes[2].disk.flip(&file(SEGMENT), 315 + 310, 0xff));
    assert_ne!(world.poll(2, poll_query(Strategy::Offset(1), 1)).status, 0);
    world.tick(5);
    assert_eq!(
        world.all_messages(2).len(),
        15,
        "the first request was enough"
    );
}

#[test]
fn a_late_flush_has_no_age_and_is_repeated_after_a_failure() {
    let mut world = holding();
    world.nodes[1].disk.fail(Fault {
        verb: DiskVerb::Write,
        path: Some(file(SEGMENT)),
        kind: DiskErrorKind::NoSpace,
        after: 0,
    });
    world.hold(1, |op| op.path().name() == SEGMENT);
    world.call(1, |plane, out| plane.release(group(), Kept::Logged, out));
    world.tick(100);
    assert_eq!(plane(&world, 1).arrears(), Arrears::default());
    world.release(1);
    world.tick(SETTLE_TICKS);
    assert_written(&world, 1, 5);
}

#[test]
fn a_message_that_the_log_does_not_sync_ages_and_goes_to_the_segment() {
    let mut world = holding();
    let last = (world.primary().unwrap() + 2) % 3;
    world.hold(last, |op: &DiskOp| op.path().as_str().contains("prepares"));
    fill(&mut world, 5..6);
    world.tick(50);
    assert!(plane(&world, last).arrears().unsynced_ticks >= 50);
    world.tick(100);
    assert_written(&world, last, 6);
    assert_eq!(plane(&world, last).arrears(), Arrears::default());
}
