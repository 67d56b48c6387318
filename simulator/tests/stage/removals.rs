//! A crash of all nodes at every system call of every removal, and of the re-creation behind it.
//!
//! Each case runs once undisturbed, which counts the calls that change a disk. It then runs again
//! for each of those calls: the disks stall there, all nodes crash, and they start again.

mod client;
mod expected;

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use biplane_simulator::disk::{CrashMode, Stall};
use biplane_simulator::play::Play;

use self::client::{Request, SURVIVOR, VICTIMS};
use self::expected::Expected;
use super::{Stage, WAIT_TIMEOUT, perform_seeds};
use crate::sample::test_seed;

const SETTINGS: &[&str] = &["tiny=true", "diskslow=0", "heldfor=12000"];
/// Milliseconds after which the guarantees say that a power cut takes nothing.
const SYNCED: u64 = 7_500;
/// Milliseconds after the last answer in which the nodes finish a removal.
const AFTERMATH: u64 = 1_200;
/// Milliseconds for which the rest of a node goes on beside a stalled disk queue.
const STALLED: u64 = 30;

/// How the nodes go down. Each way has its own seed, and so its own order of directory entries.
const WAYS: [(CrashMode, Stall); 6] = [
    (CrashMode::KeepAll, Stall::Queue),
    (CrashMode::Subset, Stall::Queue),
    (CrashMode::KeepAll, Stall::Disk),
    (CrashMode::LoseAll, Stall::Queue),
    (CrashMode::Torn, Stall::Disk),
    (CrashMode::Prefix, Stall::Disk),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Removal {
    Stream,
    Topic,
    Partition,
    Group,
    Offset,
    Purge,
    Expiry,
    Segments,
}

impl Removal {
    /// The removal, and then what takes the place of the removed.
    fn requests(self) -> Vec<Request> {
        use Request::*;
        let send = Send(VICTIMS[1]);
        match self {
            Self::Stream => vec![DeleteStream, CreateStream(0), CreateTopic(0), send],
            Self::Topic => vec![DeleteTopic, CreateTopic(0), send],
            Self::Partition => vec![DeletePartition, CreatePartition, send],
            Self::Group => vec![DeleteGroup, CreateGroup(0)],
            Self::Offset => vec![DeleteOffset, StoreOffset(VICTIMS[1], 1, 0)],
            Self::Purge => vec![Purge, send],
            Self::Expiry => vec![Expire],
            Self::Segments => vec![DeleteSegment, send],
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Case {
    removal: Removal,
    replicas: u8,
    durability: &'static str,
    /// An index of [`WAYS`].
    way: usize,
}

impl Case {
    fn perform(self, script: impl Fn(&mut Stage, &mut Expected)) {
        perform_seeds(&[1 + self.way as u64], self.replicas, SETTINGS, |stage| {
            let mut expected = Expected::new(self.durability);
            fill(stage, &mut expected);
            script(stage, &mut expected);
            expected.check(stage);
        });
    }

    /// The system calls of an undisturbed run, on the node that makes the most.
    fn count_calls(self) -> u64 {
        let most = Cell::new(0);
        self.perform(|stage, expected| {
            let calls =
                |play: &Play| Vec::from_iter((0..self.replicas).map(|n| play.disk_calls(n)));
            let before = calls(&stage.play);
            for request in self.removal.requests() {
                expected.carry_out(stage, request);
            }
            stage.play.run(AFTERMATH);
            let made = calls(&stage.play).into_iter().zip(before);
            most.set(made.map(|(after, before)| after - before).max().unwrap());
        });
        assert!(most.get() > 0, "{self:?} changes no disk");
        most.get()
    }

    fn crash_after(self, calls: u64) {
        let ((mode, stall), nodes) = (WAYS[self.way], 0..self.replicas);
        self.perform(|stage, expected| {
            for node in nodes.clone() {
                stage.play.stall_disk_after(node, calls, stall);
            }
            let mut requests = self.removal.requests().into_iter();
            let unanswered = requests.find_map(|request| expected.attempt(stage, request).err());
            let is_stalled = |play: &Play| nodes.clone().any(|node| play.is_disk_stalled(node));
            stage.play.run_while_not(AFTERMATH, is_stalled);
            stage.play.run(STALLED);

            nodes.clone().for_each(|node| stage.play.crash(node, mode));
            expected.has_torn_writes = mode == CrashMode::Torn;
            nodes.clone().for_each(|node| stage.play.start(node));
            stage.logins.clear();
            stage.settle();
            let repeated = expected.learn_outcomes(stage, unanswered);
            expected.check(stage);
            for request in repeated.into_iter().chain(requests) {
                expected.carry_out(stage, request);
            }

            // A crash of all nodes may take the newest ops of a `replicated` topic, and says so.
            let may_warn = self.durability == "replicated";
            // If their write is garbled, the node also reports the bytes that it has quarantined.
            let has_cut = |node: &u8| {
                let files = stage.play.files(*node);
                let is_cut = |name: &str| name.contains(".fenced.") && name.contains(".log.");
                may_warn && expected.has_torn_writes && files.iter().any(|(name, _)| is_cut(name))
            };
            let cuts = nodes.clone().filter(has_cut).count() as u64;
            let is_quiet = stage.play.counted("partitions fenced") <= cuts
                && (may_warn || stage.play.counted("losses reported") == 0);
            stage.expect(is_quiet, "no false alarm");
        });
    }
}

/// Gives each partition two segments, two consumer offsets and a group's offset, all synced.
fn fill(stage: &mut Stage, expected: &mut Expected) {
    use Request::*;
    let mut requests = Vec::new();
    for stream in [0, 1] {
        requests.extend([CreateStream(stream), CreateTopic(stream)]);
    }
    requests.extend([CreateGroup(0), JoinGroup]);
    for partition in VICTIMS.into_iter().chain([SURVIVOR]) {
        requests.extend([Send(partition); 10]);
        requests.extend([StoreOffset(partition, 1, 9), StoreOffset(partition, 2, 9)]);
    }
    requests.extend(VICTIMS.map(|partition| StoreGroupOffset(partition, 9)));
    for request in requests {
        expected.carry_out(stage, request);
    }
    stage.play.run(SYNCED);
    expected.note_synced();
}

/// `choose` picks the calls at which a case crashes, out of so many. `BIPLANE_REMOVAL_CASE=TEXT`
/// runs only the cases with that text in their line of output.
fn crash_all_cases(removals: &[Removal], choose: impl Fn(Case, u64) -> Vec<u64>) {
    let (mut crashes, mut failures) = (0, Vec::new());
    let filter = std::env::var("BIPLANE_REMOVAL_CASE").unwrap_or_default();
    for &removal in removals {
        for (replicas, durability) in [1, 3]
            .into_iter()
            .flat_map(|count| [(count, "replicated"), (count, "persisted")])
        {
            let first = Case {
                removal,
                replicas,
                durability,
                way: 0,
            };
            let count = first.count_calls();
            for case in (0..WAYS.len()).map(|way| Case { way, ..first }) {
                if !format!("{case:?}").contains(&filter) {
                    continue;
                }
                for calls in choose(case, count) {
                    crashes += 1;
                    let run = AssertUnwindSafe(|| case.crash_after(calls));
                    if let Err(panic) = catch_unwind(run) {
                        let text = panic.downcast_ref::<String>();
                        let reason = text.and_then(|text| text.lines().last()).unwrap_or("");
                        failures.push(format!("{case:?} after {calls} calls: {reason}"));
                    }
                }
                println!(
                    "{case:?}: {count} calls; {} failures so far",
                    failures.len()
                );
            }
        }
    }
    println!("{removals:?}: {crashes} crashes");
    let (count, list) = (failures.len(), failures.join("\n"));
    assert!(count == 0, "{count} of {crashes} crashes fail:\n{list}");
}

const DELETIONS: [Removal; 3] = [Removal::Stream, Removal::Topic, Removal::Partition];
const OTHERS: [Removal; 5] = [
    Removal::Group,
    Removal::Offset,
    Removal::Purge,
    Removal::Expiry,
    Removal::Segments,
];

/// One call for a quarter of the ways, which differs from case to case. The calls of all ways
/// spread over the run.
fn some_calls(case: Case, calls: u64) -> Vec<u64> {
    let way = case.way as u64;
    let turn = test_seed() + way + case.removal as u64 + u64::from(case.replicas);
    let call = calls * (way + 1) / (WAYS.len() as u64 + 2);
    Vec::from_iter(turn.is_multiple_of(4).then_some(call))
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_crash_at_some_steps_of_each_removal_leaves_exactly_what_was_not_removed() {
    crash_all_cases(&[&DELETIONS[..], &OTHERS].concat(), some_calls);
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn a_crash_at_every_step_of_deleting_partitions() {
    crash_all_cases(&DELETIONS, |_, calls| (0..=calls).collect());
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn a_crash_at_every_step_of_removing_messages_and_offsets() {
    crash_all_cases(&OTHERS, |_, calls| (0..=calls).collect());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_deletion_frees_full_disks_also_across_a_crash() {
    for (replicas, durability) in [(1, "replicated"), (3, "replicated"), (3, "persisted")] {
        for (way, calls) in [(0, 8), (1, 16), (3, 24)] {
            let case = Case {
                removal: Removal::Topic,
                replicas,
                durability,
                way,
            };
            let ((mode, stall), nodes) = (WAYS[way], 0..replicas);
            case.perform(|stage, expected| {
                for node in nodes.clone() {
                    stage.play.fill_disk(node, true);
                }
                // The first write finds the disk full, and makes the node release its reserve.
                stage.begin_login(0);
                stage.play.run(1_000);
                for node in nodes.clone() {
                    stage.play.stall_disk_after(node, calls, stall);
                }
                let unanswered = expected.attempt(stage, Request::DeleteTopic).err();
                stage.play.run(STALLED);
                nodes.clone().for_each(|node| stage.play.crash(node, mode));
                nodes.clone().for_each(|node| stage.play.start(node));
                stage.logins.clear();
                stage.play.run(3_000);
                if let Some(request) = expected.learn_outcomes(stage, unanswered) {
                    expected.carry_out(stage, request);
                }
                let is_freed = (0..WAIT_TIMEOUT / 100).any(|_| {
                    stage.play.run(100);
                    let mut files = nodes.clone().flat_map(|node| stage.play.files(node));
                    !files.any(|(name, _)| name.starts_with("streams/0/"))
                });
                stage.expect(is_freed, "the folders go while the disks are full");
                for node in nodes.clone() {
                    stage.play.fill_disk(node, false);
                }
                stage.logins.clear();
                stage.settle();
            });
        }
    }
}
