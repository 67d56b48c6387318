//! Every kind of disk operation fails for good on one path of every kind.
//!
//! No operation and no file is named here: the cases are the accesses of an undisturbed run of a
//! script that uses everything. In each case the node must do without the access, or name the
//! operation, the path and the system's error. The other partitions must keep working. Once the
//! cause is removed everything must work, and no acknowledged message may be missing.
//!
//! `BIPLANE_DISK_CASE=TEXT` runs only the cases with that text in their name, or with one of
//! `A|B`. `BIPLANE_DISK_LOG=1` prints their logs.

mod fixed_folder;
mod retention;
mod script;
mod trial;
mod unreadable;

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{DiskErrorKind, DiskPath, DiskVerb};
use biplane_simulator::disk::Access;

use self::script::{BYSTANDER, Cluster, VICTIM, folder, steps};
use self::trial::{Outcome, Trial};
use super::expect_none;
use super::log::Log;
use super::scene::Batches;

const SEED: u64 = 1;
/// `EIO`, as from a bad device.
const DEVICE_ERROR: DiskErrorKind = DiskErrorKind::Io(Some(5));
/// `EBUSY`, as at a mount point.
const BUSY: DiskErrorKind = DiskErrorKind::Io(Some(16));

#[derive(Clone, Debug)]
struct Case {
    seed: u64,
    nodes: u8,
    batches: Batches,
    access: Access,
    error: DiskErrorKind,
    /// How often the access succeeds before it fails.
    successes: u64,
    /// The last step of the undisturbed run that makes the access.
    last_step: usize,
}

/// How an undisturbed run uses an access.
#[derive(Clone, Copy, Default)]
struct Usage {
    count: u64,
    last_step: usize,
}

fn record_accesses(nodes: u8, batches: Batches) -> BTreeMap<Access, Usage> {
    let (log, _guard) = Log::capture();
    let mut cluster = Cluster::with(SEED, nodes, batches);
    cluster.client.play.take_disk_accesses(VICTIM);
    cluster.client.play.run(500);
    let mut accesses = BTreeMap::<Access, Usage>::new();
    for (index, step) in steps(nodes).into_iter().enumerate() {
        if let Err(problem) = cluster.perform(step) {
            panic!(
                "{}\nstep {index}: {problem}",
                cluster.client.play.describe()
            );
        }
        for (access, count) in cluster.client.play.take_disk_accesses(VICTIM) {
            let usage = accesses.entry(access).or_default();
            usage.count += count;
            usage.last_step = index;
        }
    }
    let log = log.text();
    assert!(
        !log.contains("disk_operation_fails"),
        "a false alarm: {log}"
    );
    accesses
}

/// Takes one path of each kind. It fails from the start as a wrong mount or owner would make it, or
/// halfway as a device would. Three nodes cost more, and take these two ways in turns.
fn cases(nodes: u8, batches: Batches) -> Vec<Case> {
    let mut kinds = BTreeSet::new();
    let mut cases = Vec::new();
    for (access, usage) in record_accesses(nodes, batches) {
        let case = |error, successes| Case {
            seed: SEED,
            nodes,
            batches,
            access: access.clone(),
            error,
            successes,
            last_step: usage.last_step,
        };
        let from_start = case([BUSY, DiskErrorKind::Permission][kinds.len() % 2], 0);
        // Paths that differ only in numbers are alike, unless their topics differ in durability.
        let shape = without_numbers(access.1.as_str());
        let owner = from_start.owner();
        if owner != Some(BYSTANDER) && kinds.insert((access.0, shape, owner)) {
            let halfway = case(DEVICE_ERROR, usage.count / 2);
            match (nodes, kinds.len() % 3) {
                (1, _) => cases.extend([from_start, halfway]),
                (_, 0) => cases.push(from_start),
                _ => cases.push(halfway),
            }
        }
    }
    cases
}

fn without_numbers(path: &str) -> String {
    let is_number = |part: &&str| {
        part.chars().all(|it| it.is_ascii_hexdigit())
            && part.contains(|it: char| it.is_ascii_digit())
    };
    let parts = path.split(['/', '.', '-']);
    parts.filter(|part| !is_number(part)).collect()
}

/// Runs every `stride`th case.
fn check(nodes: u8, batches: Batches, stride: usize) {
    let filter = std::env::var("BIPLANE_DISK_CASE").unwrap_or_default();
    let prints_log = std::env::var_os("BIPLANE_DISK_LOG").is_some();
    let mut outcomes = BTreeMap::<Outcome, usize>::new();
    let mut problems = Vec::new();
    let mut cases = cases(nodes, batches);
    // Placed batches change only what the files of their own partition mean.
    cases.retain(|case| batches == Batches::Logged || case.owner() == Some(1));
    println!("seed {SEED}, {nodes} nodes: {} cases", cases.len());
    for case in cases.iter().step_by(stride) {
        let name = case.to_string();
        if !filter.split('|').any(|text| name.contains(text)) {
            continue;
        }
        let result = Trial::run(case, prints_log);
        println!("{case}: {result:?}");
        match result {
            Ok(outcome) => *outcomes.entry(outcome).or_default() += 1,
            Err(problem) => problems.push(format!("{case}: {problem}")),
        }
    }
    println!("{nodes} nodes: {outcomes:?}");
    expect_none(&problems);
    let is_reached = outcomes.contains_key(&Outcome::Reported);
    assert!(is_reached || !filter.is_empty(), "no error was reported");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn some_disk_operations_that_always_fail_are_avoided_or_named() {
    check(1, Batches::Logged, 13);
    check(3, Batches::Logged, 23);
}

/// A start must not quarantine the messages because it cannot list the consumer offsets. And a
/// primary that cannot get its first files must not keep the partition from its peers.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_failing_listing_or_first_write_costs_a_cluster_nothing() {
    let offsets = |topic, name| format!("{}/offsets/{name}", folder(topic));
    let dormant = || "streams/dormant.superblocks".to_owned();
    let prints_log = std::env::var_os("BIPLANE_DISK_LOG").is_some();
    for (verb, path, successes) in [
        (DiskVerb::List, offsets(0, "groups"), 1),
        (DiskVerb::List, offsets(1, "consumers"), 1),
        (DiskVerb::CreateDirs, offsets(0, "consumers"), 0),
        (DiskVerb::Write, dormant(), 2),
        (DiskVerb::Sync, dormant(), 2),
    ] {
        let case = Case {
            seed: SEED,
            nodes: 3,
            batches: Batches::Logged,
            access: (verb, DiskPath::new(&path).expect("a legal path")),
            error: DEVICE_ERROR,
            successes,
            last_step: usize::MAX,
        };
        let result = Trial::run(&case, prints_log);
        let is_handled = matches!(result, Ok(Outcome::Avoided | Outcome::Reported));
        assert!(is_handled, "{case}: {result:?}");
    }
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn every_failing_disk_operation_of_a_single_node() {
    check(1, Batches::Logged, 1);
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn every_failing_disk_operation_of_one_node_of_three() {
    check(3, Batches::Logged, 1);
    check(3, Batches::Placed, 1);
}
