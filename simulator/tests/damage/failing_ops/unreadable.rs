//! The last sector of each kind of file becomes unreadable on one node of three. A write of a part
//! of that sector then fails, and so does every append. The node must get around that without an
//! operator. It may exit once, since a service manager starts it again.

use std::collections::BTreeSet;

use super::script::{Cluster, SYNCED, Step, VICTIM};
use super::{SEED, without_numbers};
use crate::damage::expect_none;
use crate::damage::log::Log;

/// Milliseconds within which the nodes are ready.
const READY_TIMEOUT: u64 = 15_000;

fn perform(cluster: &mut Cluster, steps: &[Step]) -> Result<(), String> {
    // A request fails if the victim exits meanwhile, until another node has taken over.
    steps.iter().try_for_each(|step| {
        let attempts = (0..4).map(|_| cluster.perform(*step));
        let has_failed = attempts.take_while(Result::is_err).count() == 4;
        if has_failed {
            return Err(format!("{step:?} fails"));
        }
        Ok(())
    })
}

fn writes(consumer: u32) -> Vec<Step> {
    let store = |topic| Step::StoreOffset { topic, consumer };
    vec![Step::Send(0), Step::Send(1), store(0), store(1)]
}

/// Returns a cluster whose writes have all reached their files. The restart empties the redo files.
fn filled() -> Result<Cluster, String> {
    let mut cluster = Cluster::new(SEED, 3);
    cluster.client.play.run(500);
    let create = [Step::CreateStream, Step::Create(0), Step::Create(1)];
    let milliseconds = SYNCED;
    let restart = [Step::Kill, Step::Start, Step::Wait { milliseconds }];
    perform(&mut cluster, &[&create[..], &writes(1), &restart].concat())?;
    Ok(cluster)
}

/// Returns whether the simulator has allowed the damage.
fn run(path: &str, len: u64) -> Result<bool, String> {
    let mut cluster = filled()?;
    if !cluster.client.play.break_sector(VICTIM, path, len - 1) {
        return Ok(false);
    }
    // The new topic adds rows to the shared files. After the kill, the node replays its redo files.
    let mut steps = [writes(1), vec![Step::Create(2), Step::Send(2)]].concat();
    steps.extend([Step::Kill, Step::Start]);
    steps.extend(writes(2));
    steps.push(Step::Wait {
        milliseconds: SYNCED,
    });
    perform(&mut cluster, &steps)?;
    let client = &mut cluster.client;
    let is_ready = client.settle(READY_TIMEOUT) && client.play.is_running(VICTIM);
    let status = client.play.status(VICTIM).unwrap_or_default();
    let exits = client.play.fatal_errors();
    if !is_ready || status.contains("disk_operation_fails") || exits.len() > 1 {
        return Err(format!("the node does not recover: {exits:?} {status}"));
    }
    cluster.check_messages(VICTIM)?;
    let play = &mut cluster.client.play;
    match play.take_failure().or_else(|| play.violation().cloned()) {
        Some(verdict) => Err(format!("{verdict:?}")),
        None => Ok(true),
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_gets_around_an_unreadable_last_sector_of_any_file() {
    let (log, _guard) = Log::capture();
    let mut files = filled().expect("no fault yet").client.play.files(VICTIM);
    let mut kinds = BTreeSet::new();
    files.retain(|(path, len)| *len > 0 && kinds.insert(without_numbers(path)));
    let mut damaged = Vec::new();
    let mut problems = Vec::new();
    for (path, len) in files {
        let result = run(&path, len);
        println!("seed {SEED}, {path}: {result:?}");
        match result {
            Ok(is_damaged) => damaged.extend(is_damaged.then_some(path)),
            Err(problem) => problems.push(format!("{path}: {problem}")),
        }
    }
    expect_none(&problems);
    assert!(damaged.iter().any(|it| it.ends_with("journal.wal")));
    let log = log.text();
    for name in ["prepares.wal", "prepares.witness"] {
        let is_cleared = |line: &str| line.contains("replaced unreadable") && line.contains(name);
        assert!(log.lines().any(is_cleared), "no write has hit {name}");
    }
}
