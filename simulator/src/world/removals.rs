//! Finds the disk requests by which messages go, for [O31](crate::oracle::removals).

use biplane_journal::{DiskOp, DiskPath, DiskView as _};
use biplane_vsr::TransferStage;
use biplane_wire::GroupId;

use super::World;
use crate::options::{Options, Variation};
use crate::oracle::removals::Scale;
use crate::oracle::{Violation, durable};
use crate::planes::TINY_SCALE;
use crate::time::SECOND;

const PREPARE_LOG: &str = "prepares.wal";

pub(super) fn scale(options: &Options, variation: &Variation) -> Scale {
    let are_clocks_right = options.clock_severity == 0 && !variation.has_node_faults;
    Scale {
        size_divisor: if options.tiny_limits { TINY_SCALE } else { 1 },
        clock_slack: if are_clocks_right {
            SECOND
        } else {
            2 * 86_400 * SECOND
        },
    }
}

/// The partition whose folder this is.
pub(super) fn group_of(folder: &DiskPath) -> Option<GroupId> {
    let parts: Vec<&str> = folder.as_str().split('/').collect();
    let ["streams", stream, "topics", topic, "partitions", partition] = parts[..] else {
        return None;
    };
    GroupId::partition(
        stream.parse().ok()?,
        topic.parse().ok()?,
        partition.parse().ok()?,
    )
}

fn is_segment(path: &DiskPath) -> bool {
    path.name().ends_with(".log")
}

impl World {
    pub(super) fn judge_removal(&mut self, node: u8, op: &DiskOp) -> Result<(), Violation> {
        let kept = match op {
            DiskOp::Truncate { len, .. } => *len as usize,
            DiskOp::Remove { .. } | DiskOp::RemoveTree { .. } | DiskOp::Rename { .. } => 0,
            _ => return Ok(()),
        };
        let path = op.path();
        if path.name().ends_with(".tail") {
            self.counters.add("tail files removed", 1);
        }
        if let Some(group) = group_of(path) {
            let is_quarantine =
                matches!(op, DiskOp::Rename { to, .. } if to.name().contains(".fenced."));
            if is_quarantine && self.is_decayed() {
                return Ok(());
            }
            let entries = self.nodes[usize::from(node)]
                .disk
                .list(path)
                .unwrap_or_default();
            let files = entries.iter().flat_map(|entry| path.join(&entry.name));
            let mut with_messages = files.filter_map(|file| {
                if is_segment(&file) {
                    Some(file)
                } else {
                    file.join(PREPARE_LOG).ok()
                }
            });
            return with_messages.try_for_each(|file| self.judge_segment(node, group, &file, 0));
        }
        let folder = path.parent().filter(|_| is_segment(path));
        let Some(group) = folder.as_ref().and_then(group_of) else {
            return Ok(());
        };
        // O22 judges the tail that a start cuts, and the state that an install leaves.
        match self
            .replica(node, group)
            .map(|replica| replica.transfer_stage())
        {
            None | Some(TransferStage::Installing) => Ok(()),
            Some(_) => self.judge_segment(node, group, path, kept),
        }
    }

    fn judge_segment(
        &mut self,
        node: u8,
        group: GroupId,
        path: &DiskPath,
        kept: usize,
    ) -> Result<(), Violation> {
        let disk = &self.nodes[usize::from(node)].disk;
        let content = disk.content(path).map(|bytes| {
            if is_segment(path) {
                bytes
            } else {
                durable::logged_batches(disk, path, &bytes)
            }
        });
        let Some(bytes) = content.filter(|bytes| !self.mixups.is_planted(bytes)) else {
            return Ok(());
        };
        self.counters.add("removals judged", 1);
        let going = bytes.get(kept..).unwrap_or_default();
        let judged = self
            .removals
            .judge(group, going, &self.oracles.messages, self.queue.now());
        judged.map_err(|violation| Violation {
            text: format!("n{node} {path}: {}", violation.text),
            ..violation
        })
    }
}
