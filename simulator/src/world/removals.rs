//! Finds the disk requests by which messages go, for [O31](crate::oracle::removals), and the
//! messages that strict retention has yet to remove.

use biplane_journal::{Chunk, DiskOp, DiskPath, DiskView as _};
use biplane_vsr::TransferStage;
use biplane_wire::GroupId;

use super::World;
use crate::options::Options;
use crate::oracle::removals::{Scale, checksums, first_unread};
use crate::oracle::{Violation, durable, show_group};
use crate::planes::TINY_SCALE;
use crate::time::{Nanos, SECOND};

const PREPARE_LOG: &str = "prepares.wal";
/// The longest expiry for which the end of a run waits.
const AWAITED_EXPIRY: Nanos = 10 * SECOND;

pub(super) fn scale(options: &Options) -> Scale {
    let are_clocks_right = options.clock_severity == 0 && !options.variation.has_node_faults;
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
        if let DiskOp::Write { data, .. } = op
            && let [Chunk::BodyRange(_, range)] = &data[..]
            && range.start > 0
        {
            self.counters.add("batches placed", 1);
        }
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

    /// Whether a node with a full disk gives back a segment that no flush has completed, as its
    /// empty index shows, and still has all its messages in memory.
    fn undoes_failed_flush(&self, node: u8, group: GroupId, path: &DiskPath, going: &[u8]) -> bool {
        let disk = &self.nodes[usize::from(node)].disk;
        let index = DiskPath::new(&path.as_str().replace(".log", ".index")).ok();
        let index = index.and_then(|it| disk.content(&it));
        let is_in_memory = |checksum| {
            let prepares = self.replica(node, group).into_iter();
            let mut prepares = prepares.flat_map(|replica| replica.log().iter());
            prepares.any(|it| checksums(it.body()).any(|it| it == checksum))
        };
        disk.is_full()
            && is_segment(path)
            && index.is_none_or(|it| it.is_empty())
            && checksums(going).all(is_in_memory)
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
        if self.undoes_failed_flush(node, group, path, going) {
            return Ok(());
        }
        // A node may lack an offset that the log has stored, as after damage.
        let offsets = self.machine(node).map(|it| it.consumer_offsets(group));
        let read_here = first_unread(offsets.unwrap_or_default());
        let (messages, now) = (&self.oracles.messages, self.queue.now());
        let judged = self.removals.judge(group, going, read_here, messages, now);
        let was_unread = judged.map_err(|violation| Violation {
            text: format!("n{node} {path}: {}", violation.text),
            ..violation
        })?;
        self.counters
            .add("unread segments removed", was_unread.into());
        Ok(())
    }

    /// Names a partition with strict retention whose primary still has messages that are about to
    /// expire. No consumer may keep them once all nodes are healed.
    pub(super) fn awaited_expiry(&mut self) -> Option<String> {
        // With other limits, a minute passes between two passes of retention.
        if self.core.contains(&false) || !self.options.tiny_limits || self.script.is_running {
            return None;
        }
        for group in Vec::from_iter(self.removals.strictly_expiring(AWAITED_EXPIRY)) {
            for node in 0..self.options.replicas {
                if self.replica(node, group).is_some_and(|it| it.is_primary())
                    && let Some(planes) = self.nodes[usize::from(node)].planes()
                    && let count @ 1.. = planes.retained_messages(group)
                {
                    let group = show_group(group);
                    return Some(format!(
                        "n{node} keeps {count} messages of the strict {group}"
                    ));
                }
            }
        }
        None
    }
}
