//! Backups, evictions and other requests over HTTP, while the faults go on.

use super::World;
use super::nodes::Node;
use crate::machine::Machine;
use crate::oracle::GroupKey;
use crate::oracle::messages::Reading;
use crate::planes::{PlanesNode, Tool};

impl Node {
    /// The server's core, if that runs here.
    pub(crate) fn planes(&mut self) -> Option<&mut PlanesNode> {
        self.machine.as_mut()?.as_any()?.downcast_mut()
    }
}

impl World {
    /// Asks a drawn node for something.
    pub(super) fn use_tool(&mut self) -> Option<()> {
        let prng = self.tool_prng.as_mut()?;
        let node = prng.index(self.nodes.len());
        let planes = self.nodes[node].planes()?;
        let tool = match prng.below(40) {
            0 => Tool::Evict(self.v12.draw_evictee().or(prng.pick(&self.clients)?.id())?),
            1..4 => Tool::Identify {
                has_password: prng.chance(500_000),
            },
            4..7 => Tool::CheckHealth,
            7..10 => Tool::Survey,
            _ => {
                let group = *prng.pick(&planes.groups())?;
                let from = prng.below(planes.next_offset(group)? + 1);
                Tool::Read { group, from }
            }
        };
        planes.ask(tool);
        Some(())
    }

    /// Counts the marks of a node's last step, and judges what it has handed to a backup.
    pub(super) fn judge_tools(&mut self, node: u8) {
        let Some(planes) = self.nodes[usize::from(node)].planes() else {
            return;
        };
        let (marks, backups) = (planes.take_marks(), planes.take_backups());
        for mark in marks {
            self.counters.add(mark, 1);
        }
        for backup in backups {
            let key = GroupKey {
                group: backup.group,
                incarnation: backup.incarnation,
            };
            let reading = Reading {
                purges: backup.purges,
                has_lost_ops: self.has_lost_ops(node, key.group),
            };
            let has_batches = !backup.batches.is_empty();
            self.counters.add("reads of a backup", has_batches.into());
            let messages = &mut self.oracles.messages;
            let judged = messages.exported(node, key, &backup.batches, reading);
            self.judge(judged);
        }
    }
}
