//! `biplane freeze` among faults: no send that begins after a freeze is complete is confirmed, and
//! every confirmed one outlasts a power cut at all nodes.

use biplane_simulator::disk::CrashMode;
use biplane_simulator::machine::{Answer, PollFrom};
use biplane_simulator::planes::Mishap;
use biplane_wire::response::SendConfirmations;
use biplane_wire::{Codec as _, GroupId};

use super::agreement::TIMEOUT;
use crate::stage::{Stage, WAIT_TIMEOUT, partition, perform_seeds};

/// Milliseconds between two sends to a node.
const PACE: u64 = 10;

/// What befalls the partition's primary, or the metadata primary, around the order.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Isolated,
    /// It sends its prepares, and hears neither acknowledgements nor reports.
    Deaf,
    Paused,
    Crashed,
}

struct Sent {
    token: u64,
    id: u128,
    is_late: bool,
}

/// Sends to every node that has a session, and waits for no answer.
#[derive(Default)]
struct Producer {
    sent: Vec<Sent>,
    is_late: bool,
}

impl Producer {
    fn run(&mut self, stage: &mut Stage, milliseconds: u64) {
        for _ in 0..milliseconds.div_ceil(PACE) {
            for node in stage.logins.keys().copied().collect::<Vec<_>>() {
                let (id, call) = stage.send_to(node);
                let (token, is_late) = (stage.play.call(node, call), self.is_late);
                self.sent.push(Sent { token, id, is_late });
            }
            stage.play.run(PACE);
        }
    }

    /// Records the sends that were acknowledged.
    fn finish(self, stage: &mut Stage) {
        for Sent { token, id, is_late } in self.sent {
            match stage.play.answer(token).cloned() {
                Some(Answer::Replied { code: 0, message }) => {
                    stage.expect(!is_late, "no confirmation behind a complete freeze");
                    let confirmed = SendConfirmations::decode(message.body()).expect("an offset");
                    stage.acknowledged.push((confirmed.0[0].base_offset, id));
                }
                Some(Answer::Transient { maybe: false, .. }) => {}
                _ => stage.uncertain.push(id),
            }
        }
        stage.acknowledged.sort_unstable();
    }
}

/// The ids that the running nodes give.
fn freezes(stage: &Stage) -> Vec<String> {
    let machines = (0..stage.replicas).filter_map(|node| stage.play.machine(node));
    machines
        .filter_map(|node| node.completed_freeze())
        .collect()
}

fn order(stage: &mut Stage, mishap: Mishap) {
    if let Some(node) = stage.leader(GroupId::METADATA) {
        stage.play.suffer(node, mishap, 0);
    }
}

fn log_in_everywhere(stage: &mut Stage) {
    stage.settle();
    for node in 0..stage.replicas {
        let has_session = (0..100).any(|_| stage.login(node).is_some());
        stage.expect(has_session, "a login");
    }
}

fn inflict(stage: &mut Stage, fault: Fault, node: u8) {
    match fault {
        Fault::Isolated => stage.play.isolate(node),
        Fault::Deaf => (0..stage.replicas)
            .filter(|peer| *peer != node)
            .for_each(|peer| stage.play.cut(peer, node)),
        Fault::Paused => stage.play.pause(node),
        Fault::Crashed => {
            stage.play.crash(node, CrashMode::Subset);
            stage.logins.remove(&node);
        }
    }
}

fn end_fault(stage: &mut Stage, fault: Fault, node: u8) {
    match fault {
        Fault::Isolated | Fault::Deaf => stage.play.heal_network(),
        Fault::Paused => stage.play.resume(node),
        Fault::Crashed => stage.play.start(node),
    }
}

fn cut_all_power(stage: &mut Stage) {
    (0..stage.replicas).for_each(|node| stage.play.crash(node, CrashMode::LoseAll));
    stage.logins.clear();
    stage.play.heal_network();
    (0..stage.replicas).for_each(|node| stage.play.start(node));
}

/// Repeats the order as the command does, under load, until a node knows the freeze's id.
fn freeze(stage: &mut Stage, producer: &mut Producer) -> String {
    for _ in 0..WAIT_TIMEOUT / PACE {
        if let Some(id) = freezes(stage).pop() {
            producer.is_late = true;
            return id;
        }
        order(stage, Mishap::Freeze);
        producer.run(stage, PACE);
    }
    panic!("{}\nthe freeze is never complete", stage.play.describe());
}

fn thaw(stage: &mut Stage) {
    for _ in 0..WAIT_TIMEOUT / 100 {
        order(stage, Mishap::Thaw);
        stage.play.run(100);
        if freezes(stage).is_empty() {
            return stage.expect_acknowledged();
        }
    }
    panic!("{}\nthe freeze is never undone", stage.play.describe());
}

fn freeze_among_faults(stage: &mut Stage) {
    let primaries = ["gathered", "spread"][stage.seed as usize % 2];
    stage.create_topic_with(&[("primaries", primaries)]);
    stage.write(3);
    let mut earlier = None;
    let faults = [Fault::Isolated, Fault::Deaf, Fault::Paused, Fault::Crashed];
    for (round, fault) in (stage.seed..).zip(faults) {
        log_in_everywhere(stage);
        let group = [partition(), GroupId::METADATA][round as usize / 2 % 2];
        let victim = stage.leader(group).expect("a primary");
        let mut producer = Producer::default();
        producer.run(stage, 50);
        if round % 3 > 0 {
            order(stage, Mishap::Freeze);
            producer.run(stage, round % 5 * PACE + 1);
        }
        inflict(stage, fault, victim);
        let id = freeze(stage, &mut producer);
        stage.expect(earlier.replace(id.clone()) != Some(id), "a new id");
        if round % 2 == 0 {
            producer.run(stage, TIMEOUT / 4);
            end_fault(stage, fault, victim);
            producer.run(stage, TIMEOUT);
        } else if matches!(fault, Fault::Paused | Fault::Crashed) {
            end_fault(stage, fault, victim);
        }
        cut_all_power(stage);
        log_in_everywhere(stage);
        producer.run(stage, 20);
        for node in 0..stage.replicas {
            let polled = stage.poll(node, PollFrom::Next, 1);
            stage.expect(polled.is_none(), "every node refuses polls");
        }
        producer.finish(stage);
        thaw(stage);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_complete_freeze_holds_through_partitions_and_power_cuts() {
    perform_seeds(&[1, 2], 3, &[], freeze_among_faults);
    perform_seeds(&[3], 5, &[], freeze_among_faults);
}

#[test]
fn the_refusal_of_a_repeat_waits_for_the_thaw() {
    perform_seeds(&[1], 3, &[], |stage| {
        stage.create_topic("persisted");
        log_in_everywhere(stage);
        let mut producer = Producer::default();
        freeze(stage, &mut producer);
        stage.play.run(100);
        producer.finish(stage);
        let (_, send) = stage.send_to(0);
        let first = stage.play.call(0, send.clone());
        assert!(matches!(stage.wait(first), Some(Answer::Transient { .. })));
        let repeat = stage.play.call(0, send);
        stage.play.run(200);
        assert!(stage.play.answer(repeat).is_none());
        thaw(stage);
        assert!(matches!(stage.wait(repeat), Some(Answer::Transient { .. })));
    });
}
