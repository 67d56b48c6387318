//! Runs the script with one broken access, and judges what the cluster does and says.

use std::fmt;

use biplane_journal::{DiskError, DiskErrorKind};
use biplane_simulator::disk::{BrokenAccess, CrashMode};
use serde_json::Value;

use super::Case;
use super::script::{Cluster, SYNCED, Step, VICTIM, folder, steps};
use crate::damage::log::Log;

/// Milliseconds within which a node must report an operation that it keeps retrying.
const REPORT_TIMEOUT: u64 = 8_000;
/// Milliseconds without a failure after which the node has stopped retrying.
const QUIET: u64 = 2_500;
/// Milliseconds within which the nodes are ready once the disk works.
const READY_TIMEOUT: u64 = 15_000;

/// What a node does about a broken access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// This run of the script has not made the access often enough.
    NotReached,
    /// The node does without the access, and everything works.
    Avoided,
    /// The node runs, and its status and its log name the error.
    Reported,
    /// The device cannot read the file, and the node reports it as damaged.
    Damaged,
    /// The node halts or does not start, and names the path and the error.
    Stopped,
}

pub(super) struct Trial<'a> {
    case: &'a Case,
    cluster: Cluster,
    log: Log,
    /// The failures of the access that have been judged.
    judged: u64,
}

impl Trial<'_> {
    pub(super) fn run(case: &Case, prints_log: bool) -> Result<Outcome, String> {
        let (log, _guard) = Log::capture();
        let mut trial = Trial {
            case,
            cluster: Cluster::with(case.seed, case.nodes, case.batches),
            log,
            judged: 0,
        };
        let mut result = trial.perform_script();
        let play = &mut trial.cluster.client.play;
        if let Some(panic) = play.take_failure() {
            result = Err(format!("{panic:?}"));
        }
        if prints_log {
            println!("{}{:?}", trial.log.text(), play.fatal_errors());
            println!("{:?}\n{}", play.status(VICTIM), play.describe());
        }
        let outcome = result?;
        match play.violation() {
            None => Ok(outcome),
            Some(verdict) => Err(format!("{outcome:?}, but {verdict:?}")),
        }
    }

    fn perform_script(&mut self) -> Result<Outcome, String> {
        let case = self.case;
        let broken = BrokenAccess::new(case.access.clone(), case.error, case.successes);
        let play = &mut self.cluster.client.play;
        play.break_disk_access(VICTIM, Some(broken));
        play.run(500);
        let mut outcome = Outcome::NotReached;
        let mut is_successor_spared = false;
        for (index, step) in steps(case.nodes).into_iter().enumerate() {
            // The partition that takes the place of a deleted one is another partition. So it must
            // work, unless it makes the broken access itself.
            let creates_owner = case.owner().is_some_and(|it| step == Step::Create(it));
            is_successor_spared |= creates_owner && case.last_step < index;
            let result = self.cluster.perform(step);
            let is_pause = matches!(
                step,
                Step::Wait {
                    milliseconds: 500..
                } | Step::Read
            );
            if result.is_ok() && !(is_pause && self.broken().failures > self.judged) {
                continue;
            }
            let at_step = |problem| format!("at step {index}, {step:?}: {problem}");
            outcome = self.observe().map_err(at_step)?;
            if outcome >= Outcome::Reported {
                self.check_other_partitions(is_successor_spared)
                    .map_err(at_step)?;
                break;
            }
            if result.is_err() {
                let repeated = self.cluster.perform(step);
                repeated.map_err(|problem| at_step(format!("{problem}, and no error is named")))?;
            }
        }
        self.repair_and_check()
            .map_err(|problem| format!("{outcome:?}, but after the repair {problem}"))?;
        Ok(outcome)
    }

    fn broken(&self) -> BrokenAccess {
        let play = &self.cluster.client.play;
        play.broken_disk_access(VICTIM).expect("it is broken")
    }

    /// Waits until the node names the error, or stops retrying.
    fn observe(&mut self) -> Result<Outcome, String> {
        let Some(error) = self.broken().latest else {
            return Ok(Outcome::NotReached);
        };
        let is_damage = self.broken().is_damage();
        let mut quiet = 0;
        for _ in 0..REPORT_TIMEOUT / 100 {
            let play = &mut self.cluster.client.play;
            if let Some(fatal) = play.fatal_errors().first() {
                let said = format!("{}\n{}", self.log.text(), play.fatal_errors().join("\n"));
                let is_named = |line: &str| {
                    names_cause(line, &error) || is_damage && names_damage(line, &error)
                };
                if !said.lines().any(is_named) {
                    return Err(format!("the node stops without naming the error: {fatal}"));
                }
                return Ok(Outcome::Stopped);
            }
            let status = play.status(VICTIM).unwrap_or_else(|| "null".to_owned());
            if any_text(&serde_json::from_str(&status).expect("JSON"), &error)
                && self.log.text().lines().any(|line| names(line, &error))
            {
                return Ok(Outcome::Reported);
            }
            // In a cluster the damage must end, by a repair or by a warning that names the read.
            let is_unrepaired = status.contains("damage_unrepaired");
            if is_damage && is_unrepaired && names_damage(&status, &error) {
                return Ok(Outcome::Damaged);
            }
            play.run(100);
            let failures = self.broken().failures;
            quiet = if failures > self.judged {
                0
            } else {
                quiet + 100
            };
            self.judged = failures;
            if quiet >= QUIET {
                return Ok(Outcome::Avoided);
            }
        }
        Err(format!("{} failures are retried in silence", self.judged))
    }

    /// Each partition of a cluster takes sends, also once the unsynced data is overdue. A single
    /// node may stop the partition that the path belongs to, or all if it belongs to none.
    fn check_other_partitions(&mut self, is_successor_spared: bool) -> Result<(), String> {
        let owner = self.case.owner();
        if owner.is_none() && self.case.nodes == 1 {
            return Ok(());
        }
        self.cluster.client.play.run(SYNCED + 1_000);
        for topic in self.cluster.topics.clone() {
            let mut send = || self.cluster.perform(Step::Send(topic));
            if Some(topic) != owner || is_successor_spared || self.case.nodes > 1 {
                send()
                    .or_else(|_| send())
                    .map_err(|_| format!("the error is named, but topic {topic} takes no sends"))?;
            }
        }
        Ok(())
    }

    /// Follows the manual: removes the cause, and starts the node again if it needs that.
    /// Everything must then work, and survive a power cut, which shows a failed sync that has
    /// counted as done.
    fn repair_and_check(&mut self) -> Result<(), String> {
        let nodes = 0..self.case.nodes;
        let play = &mut self.cluster.client.play;
        play.break_disk_access(VICTIM, None);
        let status = play.status(VICTIM).unwrap_or_default();
        if status.contains("unusable") || status.contains("damage_unrepaired") {
            play.crash(VICTIM, CrashMode::KeepAll);
        }
        play.start(VICTIM);
        self.settle()?;
        for topic in self.cluster.topics.clone() {
            let mut send = || self.cluster.perform(Step::Send(topic));
            send().or_else(|_| send())?;
        }
        let play = &mut self.cluster.client.play;
        play.run(SYNCED);
        let status = play.status(VICTIM).unwrap_or_default();
        if status.contains("disk_operation_fails") {
            return Err(format!("the warning stays: {status}"));
        }
        for node in nodes.clone() {
            play.crash(node, CrashMode::LoseAll);
        }
        nodes.clone().for_each(|node| play.start(node));
        self.settle()?;
        nodes
            .into_iter()
            .try_for_each(|node| self.cluster.check_messages(node))
    }

    fn settle(&mut self) -> Result<(), String> {
        let client = &mut self.cluster.client;
        client.forget_logins();
        if client.settle(READY_TIMEOUT) && client.play.is_running(VICTIM) {
            return Ok(());
        }
        let reason = client.play.machine(VICTIM).map(|it| it.unready());
        Err(format!("the nodes stay unready: {reason:?}"))
    }
}

/// Whether `text` has the operation, the path and the system's error.
fn names(text: &str, error: &DiskError) -> bool {
    names_cause(text, error) && text.contains(&format!("{:?}", error.verb))
}

fn names_damage(text: &str, error: &DiskError) -> bool {
    text.contains("damage") && text.contains(error.path.name())
}

/// Whether `text` has the path and the system's error.
fn names_cause(text: &str, error: &DiskError) -> bool {
    let has_cause = match error.kind {
        DiskErrorKind::Io(Some(code)) => {
            text.contains(&format!("os error {code}")) || text.contains(&format!("Some({code})"))
        }
        kind => text.contains(&kind.to_string()) || text.contains(&format!("{kind:?}")),
    };
    has_cause && text.contains(error.path.as_str())
}

/// Whether any one text of a status names `error`.
fn any_text(status: &Value, error: &DiskError) -> bool {
    match status {
        Value::String(text) => names(text, error),
        Value::Array(items) => items.iter().any(|it| any_text(it, error)),
        Value::Object(fields) => fields.values().any(|it| any_text(it, error)),
        _ => false,
    }
}

impl Case {
    /// The topic whose partition the path belongs to.
    pub(super) fn owner(&self) -> Option<u32> {
        (0..3).find(|topic| self.access.1.as_str().starts_with(&folder(*topic)))
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, path) = &self.access;
        write!(
            f,
            "{} nodes, {:?}, {verb:?} /{path}, {:?} after {}",
            self.nodes, self.batches, self.error, self.successes
        )
    }
}
