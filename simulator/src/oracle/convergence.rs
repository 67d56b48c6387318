//! O14: after healing, replicas are equal.
//!
//! All nodes run, each group is open everywhere in the same incarnation, applied exactly the
//! canonical log, and has the same digest of its state and of its sessions. Every node says that it
//! is ready.

use std::collections::BTreeSet;

use biplane_vsr::TransferStage;
use biplane_wire::{GroupId, Op};

use super::{GroupKey, Look, Oracles, Violation};
use crate::machine::commit_min;

/// Why a group has not converged yet, or `None` when it has.
#[must_use]
pub(crate) fn waiting_for(looks: &[Look<'_>], oracles: &Oracles) -> Option<String> {
    let mut groups: BTreeSet<GroupId> = BTreeSet::new();
    for look in looks {
        let Some(machine) = look.machine else {
            return Some(format!("n{} is not running", look.node));
        };
        groups.extend(machine.groups());
    }
    let waits = |group| group_waits(looks, oracles, group);
    let unready = |look: &Look<'_>| {
        let (group, reason) = look.machine?.unready()?;
        let name = super::show_group(group);
        Some(format!("n{} {name} is not ready: {reason}", look.node))
    };
    let waiting = groups.into_iter().find_map(waits).map(|wait| wait.text);
    waiting.or_else(|| looks.iter().find_map(unready))
}

/// A group whose replicas have nothing to do and are not the same: waiting will not help.
#[must_use]
pub(crate) fn diverged(looks: &[Look<'_>], oracles: &Oracles) -> Option<Violation> {
    let machines = looks.iter().filter_map(|look| look.machine);
    let groups: BTreeSet<GroupId> = machines.flat_map(|machine| machine.groups()).collect();
    groups.into_iter().find_map(|group| {
        let wait = group_waits(looks, oracles, group)?;
        let violation = Violation::new("O14 convergence", group, wait.text);
        wait.differs.then_some(violation)
    })
}

/// Why a group has not converged.
struct Wait {
    text: String,
    /// Whether its replicas are idle and differ.
    differs: bool,
}

impl Wait {
    fn busy(text: String) -> Option<Self> {
        let differs = false;
        Some(Self { text, differs })
    }
}

fn group_waits(looks: &[Look<'_>], oracles: &Oracles, group: GroupId) -> Option<Wait> {
    let name = super::show_group(group);
    let mut primaries = 0;
    let mut digests = BTreeSet::new();
    for look in looks {
        let node = look.node;
        let machine = look.machine?;
        let (Some(facts), Some(replica)) = (machine.facts(group), machine.replica(group)) else {
            return Wait::busy(format!("n{node} has not opened {name}"));
        };
        let key = GroupKey::of_log(group, facts.incarnation, looks.len(), look.boot);
        let last = oracles
            .committed
            .canon(key)
            .map(super::committed::Canon::last);
        let status = replica.status();
        let applied = commit_min(machine, group);
        let differs = applied != last.unwrap_or_default();
        if differs || status.commit_max != status.commit_min {
            return Wait::busy(format!("n{node} {name} is at {status:?} of {last:?}"));
        }
        if status.op_head != status.commit_max || status.requests_queued > 0 {
            return Wait::busy(format!("n{node} {name} has work in flight: {status:?}"));
        }
        if status.transfer_stage != TransferStage::Idle || replica.is_partial() {
            return Wait::busy(format!(
                "n{node} {name} takes state from another: {status:?}"
            ));
        }
        primaries += u32::from(replica.is_caught_up_primary());
        let sessions = machine.sessions(group);
        digests.insert((key.incarnation, applied, machine.digest(group), sessions));
    }
    if primaries != 1 {
        return Wait::busy(format!("{name} has {primaries} primaries"));
    }
    if digests.len() != 1 {
        let text = format!("{name} differs between nodes: {digests:?}");
        let differs = true;
        return Some(Wait { text, differs });
    }
    None
}

/// Checks at the end what must hold on every node.
///
/// # Errors
///
/// The first claim that does not.
pub(crate) fn check(looks: &[Look<'_>], oracles: &mut Oracles) -> Result<(), Violation> {
    if let Some(text) = waiting_for(looks, oracles) {
        return Err(Violation {
            oracle: "O14 convergence",
            group: None,
            text,
        });
    }
    for look in looks {
        for (GroupKey { group, incarnation }, _) in look.groups() {
            let key = GroupKey::of_log(group, incarnation, looks.len(), look.boot);
            let applied = look.replica(group).map_or(Op::ZERO, |it| it.commit_min());
            oracles.converged += 1;
            oracles.acknowledged.covered(look.node, key, applied)?;
            held_entries_are_canonical(*look, key, oracles)?;
        }
    }
    Ok(())
}

fn held_entries_are_canonical(
    look: Look<'_>,
    key: GroupKey,
    oracles: &mut Oracles,
) -> Result<(), Violation> {
    let Some(replica) = look.replica(key.group) else {
        return Ok(());
    };
    let Some(canon) = oracles.committed.canon(key) else {
        return Ok(());
    };
    for message in replica.log().iter() {
        let header: &biplane_wire::PrepareHeader = message.header();
        let canonical = canon.identity(header.op());
        if header.op() <= replica.commit_min() && canonical != Some(header.frame.checksum()) {
            let text = format!(
                "n{} holds {} below its commit point; canonical is {canonical:?}",
                look.node,
                super::committed::describe(header)
            );
            return Err(Violation::new("O14 convergence", key.group, text));
        }
        oracles.converged += 1;
    }
    Ok(())
}
