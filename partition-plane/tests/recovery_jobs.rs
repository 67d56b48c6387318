//! Opening groups through recovery jobs, with other inputs arriving before the result.

use biplane_journal::{DiskPath, MemoryDisk};
use biplane_partition_plane::{
    ConsumerKey, Input, Limits, PartitionPlane, RECOVERY_JOB_GROUPS_MAX, REGISTRY_FILE,
    RecoveryResult, Strategy, TopicOptions, status,
};
use biplane_vsr::Unready;
use biplane_wire::GroupId;

use crate::support::host::Spec;
use crate::support::world::World;
use crate::support::{
    Answer, Single, WALL, config, group, host, messages, poll_query, send_request, spec,
    start_alone, store_request,
};

const KEY: ConsumerKey = ConsumerKey::Group(4);

fn new() -> Spec {
    spec(TopicOptions::default())
}

fn known() -> Spec {
    Spec {
        is_new: false,
        ..new()
    }
}

/// A restarted node whose partition has one message and one consumer offset, and waits for a job.
fn restarted() -> Single {
    let mut node = Single::new(Limits::tiny());
    node.open(new());
    node.send(1, 1, &[b"old".to_vec()]);
    assert_eq!(node.submit(store_request(1, 2, KEY, 0)).status(), 0);
    node.step(Input::FlushAll);
    node.settle();
    node.crash(Limits::tiny());
    begin(&mut node, known());
    node
}

fn begin(node: &mut Single, spec: Spec) {
    let mut out = Vec::new();
    host::give(&mut node.plane, spec, 0, &mut out);
    node.take(out);
}

fn read(node: &mut Single) -> RecoveryResult {
    node.plane.take_recovery_job().unwrap().run(&node.disk)
}

fn finish(node: &mut Single, result: RecoveryResult) {
    let mut out = Vec::new();
    node.plane.finish_recovery(result, &mut out);
    node.take(out);
    node.tick(5);
}

fn recover(node: &mut Single) {
    let result = read(node);
    finish(node, result);
}

fn payloads(node: &mut Single) -> Vec<Vec<u8>> {
    let found = messages(&node.poll(poll_query(Strategy::First, 10)));
    found.into_iter().map(|(_, payload)| payload).collect()
}

fn poll_early(node: &mut Single) {
    let query = poll_query(Strategy::First, 10);
    node.step(Input::Poll {
        token: 900,
        group: group(),
        query,
    });
}

fn send_early(node: &mut Single) {
    let request = send_request(2, 1, &[b"new".to_vec()]);
    node.step(Input::Submit {
        token: 901,
        group: group(),
        request,
    });
}

#[test]
fn a_waiting_group_is_opening_and_its_clients_wait() {
    let mut node = restarted();
    poll_early(&mut node);
    send_early(&mut node);
    node.step(Input::TopologyConfirmed);
    begin(&mut node, known());
    assert!(node.answers.is_empty() && !node.plane.is_settled());
    assert!(node.plane.opened_groups().eq([group()]));
    assert!(node.plane.unready().eq([(group(), Unready::Opening)]));
    assert_eq!(node.disk.in_flight(), 0);
    recover(&mut node);
    assert!(node.plane.take_recovery_job().is_none(), "read once");
    assert!(matches!(&node.answers[0], (900, Answer::Poll(reply)) if reply.count == 1));
    assert_eq!(node.answers[1].1.base_offset(), Some(1));
    assert!(node.plane.is_settled());
    begin(&mut node, known());
    assert!(node.plane.take_recovery_job().is_none(), "only updated");
}

#[test]
fn a_purge_takes_what_was_there_and_not_what_was_sent_after_it() {
    let mut node = restarted();
    let result = read(&mut node);
    node.update(Spec {
        purge_generation: 1,
        ..known()
    });
    send_early(&mut node);
    finish(&mut node, result);
    if node.answers[0].1.status() != 0 {
        node.send(2, 1, &[b"new".to_vec()]);
    }
    assert_eq!(node.plane.status(group()).unwrap().purge_generation, 1);
    assert_eq!(payloads(&mut node), [b"new"]);
}

#[test]
fn a_closed_group_is_removed_only_after_its_job() {
    let mut node = restarted();
    let job = node.plane.take_recovery_job().unwrap();
    poll_early(&mut node);
    node.step(Input::CloseGroup { group: group() });
    assert_eq!(node.answers[0].1.status(), status::NOT_ACCEPTED);
    assert_eq!(node.plane.opened_groups().count(), 0);
    assert_eq!(node.plane.unready().count(), 0);
    node.tick(5);
    assert!(node.file("00000000000000000000.log").is_some());
    let result = job.run(&node.disk);
    finish(&mut node, result);
    assert!(node.file("00000000000000000000.log").is_none());
    assert_eq!(node.plane.groups().count(), 0);
    // A registry entry without a folder would make the next open refuse the partition.
    node.open(known());
    assert!(node.fenced.is_empty());
}

#[test]
fn a_newer_incarnation_never_sees_what_the_job_read() {
    for is_closed_first in [false, true] {
        let mut node = restarted();
        let result = read(&mut node);
        if is_closed_first {
            node.step(Input::CloseGroup { group: group() });
        }
        begin(
            &mut node,
            Spec {
                created_revision: 9,
                ..new()
            },
        );
        assert!(node.plane.take_recovery_job().is_none());
        send_early(&mut node);
        finish(&mut node, result);
        assert_eq!(payloads(&mut node), [b"new"]);
    }
}

#[test]
fn no_job_reads_a_folder_that_is_being_removed() {
    let mut node = restarted();
    recover(&mut node);
    node.step(Input::CloseGroup { group: group() });
    begin(
        &mut node,
        Spec {
            created_revision: 9,
            ..new()
        },
    );
    assert!(node.plane.take_recovery_job().is_none());
    node.tick(5);
    assert!(payloads(&mut node).is_empty() && node.plane.status(group()).is_some());
}

#[test]
fn an_update_reaches_an_incarnation_that_waits_for_the_old_folder_to_go() {
    for is_opened_again in [false, true] {
        let mut node = restarted();
        recover(&mut node);
        node.step(Input::CloseGroup { group: group() });
        let mut next = Spec {
            created_revision: 9,
            ..new()
        };
        begin(&mut node, next.clone());
        send_early(&mut node);
        (next.is_new, next.purge_generation) = (false, 3);
        if is_opened_again {
            begin(&mut node, next)
        } else {
            node.update(next)
        }
        node.tick(5);
        assert_eq!(node.plane.status(group()).unwrap().purge_generation, 3);
        assert_eq!(payloads(&mut node), [b"new"], "what waited was not refused");
    }
}

#[test]
fn an_offset_is_forgotten_and_a_flush_is_forced_once_the_group_runs() {
    let mut node = restarted();
    node.step(Input::ForgetOffset {
        group: group(),
        key: KEY,
    });
    send_early(&mut node);
    node.step(Input::FlushAll);
    recover(&mut node);
    assert_eq!(node.stored(KEY), None);
    assert_eq!(node.plane.status(group()).unwrap().flushed_next, 2);
    assert!(node.plane.is_flushed());
}

#[test]
fn the_result_of_an_earlier_process_is_discarded() {
    let mut node = restarted();
    let result = read(&mut node);
    node.plane = start_alone(Limits::tiny(), 3, 1);
    begin(&mut node, known());
    finish(&mut node, result);
    assert!(!node.plane.is_settled());
    recover(&mut node);
    assert_eq!(payloads(&mut node), [b"old"]);
}

#[test]
fn jobs_are_bounded_run_on_other_threads_and_finish_in_any_order() {
    let mut node = Single::new(Limits::tiny());
    for partition in (0..).take(RECOVERY_JOB_GROUPS_MAX + 1) {
        let group = GroupId::partition(1, 2, partition).unwrap();
        begin(&mut node, Spec { group, ..new() });
    }
    assert_eq!(node.plane.unready().count(), 0, "a new topic");
    let first = node.plane.take_recovery_job().unwrap();
    let first = std::thread::spawn(move || first.run(&MemoryDisk::new()));
    recover(&mut node);
    assert_eq!(node.plane.groups().count(), 1);
    finish(&mut node, first.join().unwrap());
    assert_eq!(node.plane.groups().count(), RECOVERY_JOB_GROUPS_MAX + 1);
    assert!(
        node.disk
            .get(&DiskPath::new(REGISTRY_FILE).unwrap())
            .is_some()
    );
}

/// A second partition, which node 0 leads and node 2 has only begun to open.
fn sibling_of_three(world: &mut World) -> GroupId {
    let group = GroupId::partition(1, 2, 4).unwrap();
    for at in 0..3 {
        world.call(at, |plane, out| {
            plane.create(Spec { group, ..new() }.log(), out)
        });
    }
    recover_at(world, 0);
    recover_at(world, 1);
    group
}

fn recover_at(world: &mut World, at: usize) {
    let job = world.call(at, |plane, _| plane.take_recovery_job().unwrap());
    let result = job.run(&world.nodes[at].disk);
    world.call(at, |plane, out| plane.finish_recovery(result, out));
    world.settle();
}

#[test]
fn frames_of_a_view_change_wait_for_the_group() {
    let mut world = World::new(3, Limits::tiny(), new(), 1);
    let sibling = sibling_of_three(&mut world);
    let job = world.call(2, |plane, _| plane.take_recovery_job().unwrap());
    world.crash(0, false);
    let view = |world: &World, at: usize| {
        let plane = world.nodes[at].plane.as_ref().unwrap();
        plane.status(sibling).unwrap().view
    };
    assert!(world.run_until(400, |world| view(world, 1).0 > 0));
    let result = job.run(&world.nodes[2].disk);
    world.call(2, |plane, out| plane.finish_recovery(result, out));
    world.settle();
    assert!(view(&world, 2).0 > 0, "without another tick");
}

#[test]
fn a_group_that_opens_while_the_node_stops_does_not_keep_the_lead() {
    let mut world = World::new(3, Limits::tiny(), new(), 1);
    let group = GroupId::partition(1, 2, 4).unwrap();
    for at in 0..3 {
        world.call(at, |plane, out| {
            plane.create(Spec { group, ..new() }.log(), out)
        });
    }
    world.call(0, |plane, out| plane.begin_stop(out));
    (0..3).rev().for_each(|at| recover_at(&mut world, at));
    assert!(world.run_until(400, |world| world.leads(1, group) || world.leads(2, group)));
}

#[test]
fn the_refilled_revision_counts_as_of_the_begin() {
    for is_before in [false, true] {
        let mut node = Single::new(Limits::tiny());
        node.plane = PartitionPlane::start(config(1, 3, Limits::tiny(), 1), WALL);
        let mut out = Vec::new();
        host::give(
            &mut node.plane,
            known(),
            if is_before { 7 } else { 0 },
            &mut out,
        );
        host::give(&mut node.plane, known(), 7, &mut out);
        node.take(out);
        recover(&mut node);
        assert_eq!(node.plane.replica(group()).unwrap().is_amnesic(), is_before);
    }
}
