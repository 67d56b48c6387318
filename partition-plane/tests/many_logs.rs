//! Tests small sends that are spread over many partitions: what they write, and what a crash loses.

use biplane_partition_plane::{
    CHECKPOINTS_FILE, Coordination, DiskPace, DiskRule, Limits, RecoveryOptions, TopicOptions,
};
use biplane_vsr::Timers;
use biplane_wire::GroupId;

use crate::support::host::Spec;
use crate::support::world::World;
use crate::support::{send_request_to, spec};

/// The documented bounds on what a kill and a power cut take.
const KILL_TICKS: u64 = 25;
const POWER_TICKS: u64 = 525;

/// A send that was acknowledged.
struct Sent {
    group: GroupId,
    offset: u64,
    tick: u64,
}

fn started(nodes: usize, partitions: u32) -> World {
    let mut world = World::new(nodes, Limits::default(), spec(TopicOptions::default()), 1);
    world.checks_invariants = false;
    let sibling = |partition| Spec {
        group: GroupId::partition(1, 5, partition).unwrap(),
        ..spec(TopicOptions::default())
    };
    world.add_siblings((0..partitions).map(sibling).collect());
    world
}

/// Each partition gets one send in each `period`.
fn send_in_turn(world: &mut World, period: u64, ticks: u64) -> Vec<Sent> {
    let groups: Vec<GroupId> = world.siblings.iter().map(|spec| spec.group).collect();
    let mut sent = Vec::new();
    for tick in 0..ticks {
        let due = groups.iter().skip((tick % period) as usize);
        for &group in due.step_by(period as usize) {
            let request = send_request_to(group, u128::from(tick) + 1, &[vec![7; 100]]);
            let token = world.submit_to(0, group, request);
            world.settle();
            let answer = world.answers.remove(&token).expect("an answer at once");
            let offset = answer.base_offset().unwrap();
            sent.push(Sent {
                group,
                offset,
                tick,
            });
        }
        world.tick(1);
    }
    sent
}

fn written(world: &World, suffix: &str) -> u64 {
    let files = world.written.iter();
    let named = files.filter(|(path, _)| path.name().ends_with(suffix));
    named.map(|(_, bytes)| bytes).sum()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn busy_partitions_index_few_flushes_and_shorten_their_checkpoints_once_they_are_idle() {
    let mut world = started(3, 32);
    let sends = send_in_turn(&mut world, 10, 600).len() as u64;
    assert!(written(&world, ".index") / 24 < 3 * sends / 2);
    // The last rounds to begin find no crowd any more.
    let files = world.written.keys();
    assert!(
        files
            .filter(|path| path.name() == "checkpoints.tmp")
            .count()
            < 16
    );
    world.tick(600);
    let files = world.written.keys();
    for path in files.filter(|path| path.name() == CHECKPOINTS_FILE) {
        assert!(world.nodes[0].disk.get(path).unwrap().len() < 5_000);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_kill_or_a_power_cut_takes_no_more_than_its_bound_from_any_of_a_thousand_partitions() {
    const TICKS: u64 = 640;
    for nodes in [1, 3] {
        let mut world = started(nodes, 1_000);
        let sent = send_in_turn(&mut world, 100, TICKS);
        let disks: Vec<_> = world.nodes.iter().map(|node| node.disk.clone()).collect();
        (0..nodes).for_each(|node| world.crash(node, false));
        for (loses_power, bound) in [(false, KILL_TICKS), (true, POWER_TICKS)] {
            // Each node starts alone, so no peer makes up for what it has lost.
            for (node, disk) in disks.iter().enumerate() {
                world.nodes[node].disk = disk.clone();
                world.crash(node, loses_power);
                world.boot(node);
                world.settle();
                let plane = world.nodes[node].plane.take().unwrap();
                let is_lost =
                    |send: &&Sent| plane.stats(send.group).unwrap().messages_count <= send.offset;
                let first = sent.iter().find(is_lost).map(|send| send.tick);
                assert!(first.is_some() || !loses_power, "the cut takes something");
                assert!(first.is_none_or(|tick| TICKS - tick <= bound), "{first:?}");
            }
        }
        assert_eq!(world.fenced, []);
    }
}

#[test]
fn a_burst_to_more_partitions_than_may_wait_for_a_sync_starts_their_rounds_at_once() {
    const PARTITIONS: u32 = 600;
    let mut world = started(1, PARTITIONS);
    world.drop_barriers();
    let options = RecoveryOptions::default();
    let mut rule = DiskRule::new(&Limits::default(), &Timers::default(), &options);
    // At this rate 512 groups may wait.
    rule.set_sync_rate(50);
    assert_eq!(send_in_turn(&mut world, 1, 1).len(), PARTITIONS as usize);

    let mut ticks_behind = 0;
    for _ in 0..50 {
        let pace = rule.on_tick(world.call(0, |plane, _| plane.arrears()), false);
        ticks_behind += u32::from(pace != DiskPace::KeepsUp);
        let conditions = &mut world.nodes[0].conditions;
        conditions.disk_grant = rule.grant();
        if let Coordination::ByHost { disk_pace, .. } = &mut conditions.coordination {
            *disk_pace = pace;
        }
        world.tick(1);
    }
    assert_eq!(ticks_behind, 1, "the disk needs no time for the syncs");
}
