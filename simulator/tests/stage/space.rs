//! Deferred writes on disks that are full or slow to sync.

use biplane_simulator::disk::CrashMode;
use biplane_simulator::machine::{Answer, Call, PollFrom};
use biplane_wire::request::PartitionsRequest;
use biplane_wire::{Codec as _, GroupId, Operation, Partitioning};

use super::tail::{bytes_of, hold, restart_all};
use super::{FIRST, Stage, WAIT_TIMEOUT, partition, perform_seeds};

/// Holds that outlast a script.
const LONG: &[&str] = &["heldfor=12000"];

fn fill_all(stage: &mut Stage, is_full: bool) {
    (0..3).for_each(|node| stage.play.fill_disk(node, is_full));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_offset_behind_held_messages_is_written_in_time_on_full_disks() {
    for is_replayed in [false, true] {
        perform_seeds(&[1], 3, LONG, |stage| {
            hold(stage, 10);
            stage.play.run(1_500);
            fill_all(stage, true);
            if is_replayed {
                restart_all(stage, CrashMode::KeepAll);
            }
            stage.store(4);
            stage.play.run(250);
            restart_all(stage, CrashMode::KeepAll);
            fill_all(stage, false);
            stage.expect_acknowledged();
            let primary = stage.play.primary(partition());
            let next = stage.poll(primary, PollFrom::Next, 1);
            let is_kept = next.as_deref() == Some(&stage.acknowledged[5..6]);
            stage.expect(is_kept, "the consumer goes on behind offset 4");
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_persisted_topic_is_purged_after_a_kill_on_full_disks() {
    perform_seeds(&[1], 3, LONG, |stage| {
        stage.create_topic_with(&[("durability", "persisted")]);
        stage.write(1);
        stage.stop(0);
        stage.play.start(0);
        stage.write(5);
        fill_all(stage, true);
        restart_all(stage, CrashMode::KeepAll);
        stage.purge();
        let is_empty = |stage: &mut Stage| (0..3).all(|node| bytes_of(stage, node, ".log") == 0);
        let is_freed = (0..50).any(|_| {
            stage.play.run(100);
            is_empty(stage)
        });
        stage.expect(is_freed, "the segments are gone");
        fill_all(stage, false);
        stage.write(1);
        stage.expect_acknowledged();
    });
}

/// Sends one message to a partition of the topic.
/// Returns how many sends failed first, each of which may have been committed too.
pub(super) fn write_to(stage: &mut Stage, id: u32) -> u64 {
    let mut failed = 0;
    let wanted = GroupId::partition(0, 0, id).expect("small ids");
    for _ in 0..WAIT_TIMEOUT / 10 {
        let (_, body) = stage.message_by(Partitioning::PartitionId(id));
        if let Some(node) = stage.leader(wanted)
            && let Some(mut call) = stage.call(node, Operation::SendMessages, body)
        {
            if let Call::Request { group, .. } = &mut call {
                *group = wanted;
            }
            let token = stage.play.call(node, call);
            if matches!(stage.wait(token), Some(Answer::Replied { code: 0, .. })) {
                return failed;
            }
            failed += 1;
        }
        stage.play.run(10);
    }
    stage.expect(false, "a send succeeds");
    failed
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_more_partitions_hold_ops_than_a_stop_can_sync_in_time() {
    const PARTITIONS: u32 = 28;
    /// The drain timeout of a simulated node, in milliseconds.
    const TIMEOUT: u64 = 6_000;
    // About 40 syncs a second, which in half of that time serve about 24 partitions.
    let settings = ["heldfor=12000", "shards=1", "synctime=50", "syncfs=false"];
    perform_seeds(&[1], 3, &settings, |stage| {
        stage.create_topic("replicated");
        let more = PartitionsRequest {
            stream: FIRST,
            topic: FIRST,
            count: PARTITIONS - 1,
        };
        stage.request(Operation::CreatePartitions, &more.encode());
        for id in 0..PARTITIONS {
            write_to(stage, id);
        }
        stage.play.run(3_000);
        for id in 0..PARTITIONS {
            write_to(stage, id);
        }
        stage.play.run(1_000);
        let mut segments = stage.play.files(2);
        segments.retain(|(name, _)| name.ends_with(".log"));
        let longest = segments.iter().map(|(_, len)| *len).max();
        let is_short = |(_, len): &&(String, u64)| Some(*len) < longest;
        let holding = segments.iter().filter(is_short).count();
        let what = format!("some partitions but not all hold ops, not {holding}");
        stage.expect((16..PARTITIONS as usize).contains(&holding), &what);
        stage.play.stop(2);
        let has_ended = stage
            .play
            .run_while_not(TIMEOUT, |play| !play.is_running(2));
        let is_clean = has_ended && stage.play.counted("stops that failed") == 0;
        stage.expect(is_clean, "a clean stop within the timeout");
        let left = bytes_of(stage, 2, ".tail");
        stage.expect(left == 0, "the folders of the partitions are complete");
        stage.play.start(2);
        stage.settle();
    });
}
