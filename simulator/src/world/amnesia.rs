//! O32: a replica is amnesic only for a partition that existed before its node had healed.

use std::collections::{BTreeMap, BTreeSet};

use biplane_vsr::Replica;
use biplane_wire::GroupId;

use super::World;
use crate::machine::commit_min;
use crate::oracle::{GroupKey, Violation};

/// For each node that no fault has harmed since it healed, the groups that existed then.
#[derive(Debug, Default)]
pub(super) struct Healed(BTreeMap<u8, BTreeSet<GroupKey>>);

impl Healed {
    /// A fault takes or damages files of a node.
    pub(super) fn harm(&mut self, node: u8) {
        self.0.remove(&node);
    }

    /// A replica cannot continue the log of an interrupted conversion, and so gives it up.
    pub(super) fn give_up(&mut self, node: u8, key: GroupKey) {
        if let Some(existed) = self.0.get_mut(&node) {
            existed.insert(key);
        }
    }
}

impl World {
    pub(super) fn note_healed_nodes(&mut self) {
        let faults = self.options.faults;
        // These faults damage files at any time, so no node counts as healed.
        if faults
            .decay
            .or(faults.misdirect)
            .or(faults.lost_write)
            .is_some()
        {
            return;
        }
        for node in 0..self.options.replicas {
            if !self.healed.0.contains_key(&node) && self.has_healed(node) {
                let groups = self.groups(node).into_iter();
                let keys = groups
                    .filter_map(|group| self.key_on(node, group))
                    .collect();
                self.healed.0.insert(node, keys);
            }
        }
    }

    /// Whether a node reports that it is ready, knows all partitions, and has no damaged file.
    fn has_healed(&self, node: u8) -> bool {
        let last = self.oracles.committed.last(GroupKey::METADATA);
        self.machine(node).is_some_and(|machine| {
            machine.metadata().is_some()
                && machine.is_ready()
                && commit_min(machine, GroupId::METADATA) >= last
                && self.nodes[usize::from(node)]
                    .disk
                    .damaged_files()
                    .is_empty()
        })
    }

    pub(super) fn judge_amnesia(&self, node: u8, key: GroupKey) -> Result<(), Violation> {
        let is_later = |existed: &BTreeSet<GroupKey>| !existed.contains(&key);
        if self
            .replica(node, key.group)
            .is_some_and(Replica::is_amnesic)
            && self.healed.0.get(&node).is_some_and(is_later)
        {
            let text = format!("n{node} is amnesic for a partition created after it had healed");
            return Err(Violation::new("O32 amnesia", key.group, text));
        }
        Ok(())
    }
}
