//! Retention considers all partitions of a topic, also across shards and restarts.

use std::ops::RangeInclusive;

use biplane_simulator::disk::CrashMode;
use biplane_wire::request::PartitionsRequest;
use biplane_wire::{Codec as _, GroupId, Operation};

use super::beliefs::{SMALL_SEGMENTS, set_option};
use super::groups::{Member, add_group};
use super::space::write_to;
use super::{FIRST, Stage, WAIT_TIMEOUT, perform_seeds};

const SETTINGS: &[&str] = &["tiny=true", "shards=2"];
/// Longer than several passes of retention with tiny limits, in milliseconds.
const PASSES: u64 = 4_000;

fn add_partitions(stage: &mut Stage, count: u32) {
    let (stream, topic) = (FIRST, FIRST);
    let more = PartitionsRequest {
        stream,
        topic,
        count,
    };
    stage.request(Operation::CreatePartitions, &more.encode());
}

/// Returns how many messages that can have added: exactly `count`, unless a send has failed.
fn write_many(stage: &mut Stage, partition: u32, count: u64) -> RangeInclusive<u64> {
    let failed: u64 = (0..count).map(|_| write_to(stage, partition)).sum();
    count..=count + failed
}

/// The messages that each node has of a partition.
fn counts(stage: &mut Stage, partition: u32) -> Vec<u64> {
    let group = GroupId::partition(0, 0, partition).expect("small ids");
    let nodes = 0..stage.replicas;
    nodes
        .map(|node| stage.play.retained_messages(node, group))
        .collect()
}

#[track_caller]
fn expect_counts(stage: &mut Stage, partition: u32, accepts: impl Fn(u64) -> bool) {
    stage.play.run(PASSES);
    let holds = (0..WAIT_TIMEOUT / 100).any(|_| {
        stage.play.run(100);
        counts(stage, partition).into_iter().all(&accepts)
    });
    let found = counts(stage, partition);
    stage.expect(holds, &format!("not {found:?} in partition {partition}"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_topic_is_trimmed_only_above_its_limit_and_only_in_its_largest_partitions() {
    for replicas in [1, 3] {
        perform_seeds(&[1, 2], replicas, SETTINGS, |stage| {
            // With tiny limits that is a little over 48 messages.
            stage.create_topic_with(&[SMALL_SEGMENTS, ("max_topic_size", "8388608")]);
            let first = write_many(stage, 0, 36);
            add_partitions(stage, 7);
            expect_counts(stage, 0, |count| first.contains(&count));
            let kept = counts(stage, 0)[0];
            let second = write_many(stage, 1, 10);
            expect_counts(stage, 0, |count| count == kept);

            write_many(stage, 0, 60);
            expect_counts(stage, 0, |count| (38..=48).contains(&count));
            expect_counts(stage, 1, |count| second.contains(&count));

            write_many(stage, 1, 60);
            for partition in [0, 1] {
                expect_counts(stage, partition, |count| (24..=34).contains(&count));
            }
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_group_with_an_offset_in_one_partition_holds_all_others() {
    for replicas in [1, 3] {
        perform_seeds(&[1, 2], replicas, SETTINGS, |stage| {
            stage.create_topic_with(&[SMALL_SEGMENTS, ("message_expiry", "1s")]);
            add_group(stage);
            add_partitions(stage, 1);
            // A group that has never stored an offset holds nothing.
            write_many(stage, 1, 10);
            expect_counts(stage, 1, |count| count == 0);

            let member = Member::log_in(stage);
            member.change(stage, Operation::JoinConsumerGroup);
            stage.write(1);
            member.store(stage, 0);
            add_partitions(stage, 1);
            for partition in [1, 2] {
                write_many(stage, partition, 20);
            }
            expect_counts(stage, 1, |count| count == 20);
            for node in 0..replicas {
                stage.play.crash(node, CrashMode::LoseAll);
                stage.logins.remove(&node);
                stage.play.start(node);
                stage.settle();
            }
            for partition in [1, 2] {
                expect_counts(stage, partition, |count| count == 20);
            }

            set_option(stage, "retention_mode", "strict");
            for partition in [1, 2] {
                expect_counts(stage, partition, |count| count == 0);
            }
        });
    }
}
