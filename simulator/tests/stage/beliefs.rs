//! No node deletes or gives up messages because of what it alone sees. Each script passes, and
//! fails with the deliberate bug that lets a node act on its own belief.

use biplane_simulator::disk::{CrashMode, FolderSlip};
use biplane_simulator::planes::Mishap;
use biplane_vsr::mutation::{self, Bug, COMPILED_IN};
use biplane_wire::request::{DeleteSegments, StreamRequest, TopicRequest};
use biplane_wire::{Codec as _, GroupId, Operation, TlvKind};

use super::{FIRST, Stage, WAIT_TIMEOUT, partition, perform_seeds};
use crate::requests;

pub(super) const TINY: &[&str] = &["tiny=true"];
/// With tiny limits it holds seven messages.
pub(super) const SMALL_SEGMENTS: (&str, &str) = ("segment_size", "1048576");

/// `by` is a part of the failure with the bug.
fn assert_caught(bug: Bug, by: &str, script: fn(&mut Stage)) {
    assert_caught_with(bug, by, TINY, script);
}

pub(super) fn assert_caught_with(bug: Bug, by: &str, settings: &[&str], script: fn(&mut Stage)) {
    perform_seeds(&[1, 2], 3, settings, script);
    if COMPILED_IN {
        let outcome = std::panic::catch_unwind(|| {
            // A race may need several seeds; the first that fails ends the run.
            perform_seeds(&[1, 2, 3, 4, 5, 6, 7, 8], 3, settings, |stage| {
                mutation::activate(Some(bug));
                script(stage);
            });
        });
        let failure = outcome.expect_err("the script passes with the bug");
        let failure = failure.downcast_ref::<String>().expect("a message");
        assert!(failure.contains(by), "{failure}");
    }
}

fn delete_stream(stage: &mut Stage) {
    stage.request(
        Operation::DeleteStream,
        &StreamRequest { stream: FIRST }.encode(),
    );
    stage.acknowledged.clear();
}

fn set_expiry(stage: &mut Stage, seconds: u64) {
    set_option(stage, "message_expiry", &format!("{seconds}s"));
}

pub(super) fn set_option(stage: &mut Stage, key: &str, value: &str) {
    let body = requests::update_topic(key, TlvKind::STRING, value.as_bytes());
    stage.request(Operation::UpdateTopic, &body);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_deleted_topic_does_not_take_over_its_successor() {
    assert_caught(Bug::IncarnationByView, "Violation", |stage| {
        stage.create_topic("replicated");
        delete_stream(stage);
        stage.create_topic("replicated");
        stage.write(20);
        for _ in 0..5 {
            let primary = stage.play.primary(partition());
            stage.play.crash(primary, CrashMode::KeepAll);
            stage.write(1);
            stage.play.start(primary);
            stage.settle();
        }
        stage.play.isolate(2);
        stage.play.run(2_000);
        delete_stream(stage);
        // Until a snapshot has replaced the topics' part of the log.
        for _ in 0..300 {
            stage.begin_login(0);
            stage.play.run(10);
        }
        (0..2).for_each(|node| stage.stop(node));
        (0..2).for_each(|node| stage.play.start(node));
        stage.create_topic("replicated");
        stage.write(5);
        stage.play.suffer(2, Mishap::HungDisk, 200);
        stage.play.heal_network();
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn healed_damage_does_not_count_for_a_later_topic() {
    assert_caught(Bug::RepairedDamageCounts, "O32", |stage| {
        stage.create_topic("replicated");
        stage.write(1);
        stage.settle();
        assert!(stage.play.damage_shared_file(2, "partitions.known"));
        stage.play.start(2);
        stage.settle();
        stage.play.run(500);
        stage.play.isolate(2);
        stage.play.run(2_000);
        delete_stream(stage);
        stage.create_topic("replicated");
        stage.write(1);
        // Until a snapshot has replaced the topic's part of the log.
        for _ in 0..300 {
            stage.begin_login(0);
            stage.play.run(10);
        }
        stage.play.heal_network();
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_order_to_lead_after_a_crash_of_all_nodes_reuses_no_offset() {
    assert_caught(Bug::JumpIsOmitted, "O6", |stage| {
        stage.create_topic("replicated");
        stage.write(5);
        for node in 0..3 {
            stage.play.crash(node, CrashMode::LoseAll);
            stage.play.order_force_lead(node);
        }
        (0..3).for_each(|node| stage.play.start(node));
        stage.write(1);
        stage.settle();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_deletion_of_segments_behind_a_purge_spares_later_messages() {
    assert_caught(Bug::DeletionPassesPurge, "O31", |stage| {
        stage.create_topic_with(&[SMALL_SEGMENTS]);
        stage.write(30);
        let primary = stage.play.primary(GroupId::METADATA);
        let purge = TopicRequest {
            stream: FIRST,
            topic: FIRST,
        };
        let deletion = DeleteSegments {
            stream: FIRST,
            topic: FIRST,
            partition: 0,
            count: 3,
        };
        let purge = stage.call(primary, Operation::PurgeTopic, purge.encode());
        stage.logins.clear();
        let deletion = stage.call(primary, Operation::DeleteSegments, deletion.encode());
        for token in [purge, deletion].map(|call| stage.play.call(primary, call.unwrap())) {
            stage.wait(token);
        }
        stage.acknowledged.clear();
        stage.write(30);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_send_that_follows_an_answered_purge_stays() {
    assert_caught(Bug::PurgeAnsweredEarly, "serves", |stage| {
        // The partition returns to node 0, and the metadata group stays with another node.
        stage.create_topic_with(&[("primaries", "spread")]);
        stage.stop(0);
        stage.play.start(0);
        stage.play.run_while_not(WAIT_TIMEOUT, |play| {
            play.replica(0, partition())
                .is_some_and(|replica| replica.is_primary())
        });
        stage.write(3);
        stage.play.suffer(0, Mishap::HungDisk, 300);
        stage.purge();
        stage.write(1);
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_that_is_cut_off_does_not_go_by_an_expiry_that_was_raised() {
    assert_caught(Bug::RetentionUnconfirmed, "O31", |stage| {
        stage.create_topic_with(&[SMALL_SEGMENTS]);
        set_expiry(stage, 6);
        stage.write(30);
        stage.settle();
        stage.play.isolate(2);
        set_expiry(stage, 1_000_000);
        stage.play.run(7_000);
        stage.play.heal_network();
        stage.expect_acknowledged();
    });
}

fn restart_with_folder_mistake(stage: &mut Stage, slip: FolderSlip) {
    stage.create_topic("persisted");
    stage.write(10);
    stage.play.restart_all_with(Some(slip));
    stage.play.run(4_000);
    stage.expect(
        stage.leader(partition()).is_none(),
        "the partition stays closed",
    );
    stage.play.restart_all_with(None);
    stage.write(1);
    stage.expect_acknowledged();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_wrong_owner_on_all_nodes_loses_nothing() {
    assert_caught(Bug::UnavailableIsDamaged, "O31", |stage| {
        restart_with_folder_mistake(stage, FolderSlip::WrongOwner)
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_disk_that_is_mounted_on_no_node_loses_nothing() {
    assert_caught(Bug::MissingStartsEmpty, "Violation", |stage| {
        restart_with_folder_mistake(stage, FolderSlip::NotMounted)
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_behind_one_broken_link_is_not_given_up() {
    assert_caught(Bug::UnlinkedIsAbsent, "O21", |stage| {
        stage.create_topic("replicated");
        stage.write(1);
        stage.play.cut(1, 2);
        stage.play.cut(2, 1);
        stage.play.open_half(1, 2, 1);
        stage.play.run(8_000);
        stage.play.cut(0, 1);
        stage.write(1);
        stage.play.crash(0, CrashMode::LoseAll);
        stage.play.heal_network();
        stage.play.cut(1, 2);
        stage.play.cut(2, 1);
        stage.play.start(0);
        stage.write(1);
        stage.play.heal_network();
        stage.expect_acknowledged();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_replica_drops_what_has_expired_although_it_was_down_or_its_disk_is_full() {
    for durability in ["replicated", "persisted"] {
        perform_seeds(&[1, 2], 3, TINY, |stage| {
            stage.create_topic(durability);
            set_expiry(stage, 1);
            stage.write(3);
            stage.stop(2);
            stage.play.run(3_000);
            stage.play.start(2);
            stage.acknowledged.clear();
            stage.expect_acknowledged();

            set_expiry(stage, 7);
            stage.write(3);
            stage.play.run(6_000);
            let before = stage.play.counted("segments removed");
            (0..3).for_each(|node| stage.play.fill_disk(node, true));
            stage.play.run(5_000);
            let removed = stage.play.counted("segments removed") - before;
            stage.expect(removed >= 3, "full disks are freed");
            (0..3).for_each(|node| stage.play.fill_disk(node, false));
            stage.acknowledged.clear();
            stage.write(1);
            stage.expect_acknowledged();
            stage.expect(stage.acknowledged[0].0 == 6, "offsets go on");
        });
    }
}
