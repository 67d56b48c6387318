//! The shared commits of a single node, with a crash at every system call of a script, and at every
//! disk request of the start that follows.
//!
//! With only `persisted` topics, no crash may take an acknowledged write, bring back a removed one,
//! or cause a report of a loss.

mod folders;
mod node;

use biplane_partition_plane::CommitReplay;
use biplane_simulator::disk::{CrashMode, Stall};
use biplane_vsr::mutation::{self, Bug, COMPILED_IN};

use self::node::{Node, Step};
use super::{commands, expect_none};

/// How the node goes down. With `Stall::Queue` the other disk queues get ahead of the stalled one.
const WAYS: [(CrashMode, Stall); 6] = [
    (CrashMode::LoseAll, Stall::Queue),
    (CrashMode::Torn, Stall::Disk),
    (CrashMode::Subset, Stall::Queue),
    (CrashMode::KeepAll, Stall::Disk),
    (CrashMode::Torn, Stall::Queue),
    (CrashMode::Prefix, Stall::Disk),
];
/// One crash in this many is also judged by `verify` and `restore`, which are real processes.
const COMMANDS_STRIDE: usize = 5;

/// Everything that meets a shared commit: rolls, removed segments, the end of an epoch by its size
/// and by its age, a purge, a topic that is created again, and a stop.
fn script() -> Vec<Step> {
    use Step::*;
    let work = |rounds| [Send(0), Send(1), Store(0), SendAndStore(0, 1)].repeat(rounds);
    let mut steps = work(8);
    steps.push(DeleteSegment(0));
    steps.extend(work(2));
    steps.push(Purge(1));
    steps.extend(work(4));
    steps.extend([Delete(1), Create(1)]);
    steps.extend(work(4));
    steps.push(Wait(3_000));
    steps.extend(work(2));
    steps.push(Stop);
    steps
}

/// Returns the system calls of an undisturbed run.
fn count_calls(seed: u64) -> u64 {
    let mut node = Node::with_topics(seed);
    let before = node.play().disk_calls(0);
    let mut shared_steps = 0;
    for step in script() {
        assert!(node.perform(step), "{step:?} fails");
        shared_steps += usize::from(has_pending_commits(&mut node));
    }
    assert!(2 * shared_steps > script().len(), "commits are not shared");
    let left = CommitReplay::read(node.play().disk(0), false).expect("a sound disk");
    assert!(left.is_none(), "a stop leaves the redo files");
    node.play().disk_calls(0) - before
}

fn has_pending_commits(node: &mut Node) -> bool {
    let replay = CommitReplay::read(node.play().disk(0), false).expect("a sound disk");
    replay.is_some_and(|it| !it.folders.is_empty())
}

/// Runs the script until the disk stalls after `calls`, and crashes the node there.
fn crash_after(way: usize, calls: u64, bug: Option<Bug>) -> Node {
    let (mode, stall) = WAYS[way];
    let mut node = Node::with_topics(1 + way as u64);
    // A new play switches all bugs off.
    mutation::activate(bug);
    node.play().stall_disk_after(0, calls, stall);
    for step in script() {
        // Beside a stalled queue the script goes on as far as it gets.
        if !node.perform(step) {
            break;
        }
    }
    node.play().crash(0, mode);
    node
}

/// Crashes at every `stride`th call in each way, and returns the problems.
fn crash_in_script(stride: usize) -> Vec<String> {
    let mut problems = Vec::new();
    for (way, how) in WAYS.into_iter().enumerate() {
        let calls = count_calls(1 + way as u64);
        println!("seed {}, {how:?}: {calls} calls", 1 + way);
        let first = (way * stride / WAYS.len()) as u64;
        for (index, call) in (first..calls).step_by(stride).enumerate() {
            let mut node = crash_after(way, call, None);
            let mut result = Ok(());
            if index % COMMANDS_STRIDE == 0 {
                let restored = commands::restore_intact(&node.play().folder(0));
                result = restored.and_then(|restored| node.compare(&restored));
            }
            let result = result.and_then(|()| node.start_and_check());
            let name = |problem| format!("{how:?} after {call} calls: {problem}");
            problems.extend(result.err().map(name));
        }
    }
    problems
}

/// Takes every `stride`th crash that leaves commits to replay, and cuts the power at every disk
/// request of the next start.
fn crash_in_replay(stride: usize) -> Vec<String> {
    let mut problems = Vec::new();
    let mut cuts = 0;
    for (way, (mode, _)) in WAYS.into_iter().enumerate() {
        let calls = count_calls(1 + way as u64);
        for call in ((stride / 2) as u64..calls).step_by(stride) {
            let mut crashed = crash_after(way, call, None);
            if !has_pending_commits(&mut crashed) {
                continue;
            }
            let folder = crashed.play().folder(0);
            for requests in 0.. {
                let mut node = crashed.on_folder(&folder);
                node.play().start_until(0, requests, mode);
                if node.play().is_running(0) {
                    break;
                }
                cuts += 1;
                let name =
                    |it| format!("{mode:?} after {call} calls and {requests} requests: {it}");
                problems.extend(node.start_and_check().err().map(name));
            }
        }
    }
    println!("{cuts} starts were cut short");
    assert!(cuts > 0, "no start had commits to replay");
    problems
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn some_crashes_of_a_single_node_take_no_shared_commit() {
    expect_none(&crash_in_script(29));
    expect_none(&crash_in_replay(331));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_torn_index_of_a_segment_that_was_being_sealed_is_no_damage() {
    for call in 720..740 {
        let mut node = crash_after(4, call, None);
        let restored = commands::restore_intact(&node.play().folder(0));
        assert_eq!(restored.and_then(|it| node.compare(&it)), Ok(()), "{call}");
        assert_eq!(node.start_and_check(), Ok(()), "{call}");
    }
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn no_crash_of_a_single_node_takes_a_shared_commit() {
    expect_none(&crash_in_script(1));
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn no_crash_during_the_replay_takes_a_shared_commit() {
    expect_none(&crash_in_replay(41));
}

/// Crashes at every third of the script's `calls`, until a check fails.
fn assert_caught(bug: Bug, calls: u64) {
    let mut crashes = (0..calls).step_by(3);
    let found = crashes.find_map(|call| crash_after(0, call, Some(bug)).start_and_check().err());
    mutation::activate(None);
    println!("{bug:?}: {}", found.expect("the bug survives"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_wrong_order_of_the_writes_or_of_their_replay_is_found() {
    if COMPILED_IN {
        let calls = count_calls(1);
        assert_caught(Bug::EpochRetiredBeforeSync, calls);
        assert_caught(Bug::CommitsReplayedInReverse, calls);
    }
}
