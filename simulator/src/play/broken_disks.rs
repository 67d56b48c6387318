//! Lets a script break one operation of a disk, and see what the node tells its operator.

use std::collections::BTreeMap;

use super::Play;
use crate::Verdict;
use crate::disk::{Access, BrokenAccess};
use crate::time::MILLISECOND;

impl Play {
    /// How often the disk of a node has had each access since the last call. The first call starts
    /// the counting.
    pub fn take_disk_accesses(&mut self, node: u8) -> BTreeMap<Access, u64> {
        let disk = &mut self.world.nodes[usize::from(node)].disk;
        disk.accesses.take_counts()
    }

    /// Breaks an access to the disk of a node, or with `None` repairs it.
    pub fn break_disk_access(&mut self, node: u8, broken: Option<BrokenAccess>) {
        self.world.break_disk_access(node, broken);
    }

    /// The broken access of a node, with its failures so far.
    #[must_use]
    pub fn broken_disk_access(&self, node: u8) -> Option<BrokenAccess> {
        self.world.nodes[usize::from(node)].disk.accesses.broken()
    }

    /// The report of a running node that `biplane status` shows, as JSON.
    pub fn status(&mut self, node: u8) -> Option<String> {
        self.world.nodes[usize::from(node)].planes()?.status()
    }

    /// The reasons for which nodes have halted, or have not started on a broken disk.
    #[must_use]
    pub fn fatal_errors(&self) -> &[String] {
        &self.world.script.fatal_errors
    }

    /// The first violation that an oracle has found so far.
    #[must_use]
    pub fn violation(&self) -> Option<&Verdict> {
        self.world.script.violation.as_ref()
    }

    /// The milliseconds since the play began.
    #[must_use]
    pub fn elapsed(&self) -> u64 {
        self.now / MILLISECOND
    }
}
