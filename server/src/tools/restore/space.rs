//! How much of its disk a restore may fill. A standby often shares it with a node that serves.

use std::path::PathBuf;

use super::{Node, RestoreError};
use crate::driver::storage::file_disk::space::{Headroom, room_for_jobs};
use crate::tools::words;

/// What a directory and the ends of two files take beyond the messages in them.
pub(super) const PARTITION_OVERHEAD: u64 = 12 << 10;
/// A copy measures the disk again after this many bytes, since other processes write to it too.
const MEASURE_EVERY: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Limit {
    None,
    WholeDisk,
    BesideNode,
}

pub(super) struct Budget {
    root: PathBuf,
    /// `partition.min_free_space`.
    min_free: Option<u64>,
    /// `partition.compress`, with which a node stops sends earlier.
    compresses: bool,
    limit: Limit,
    unmeasured: u64,
}

impl Budget {
    /// A budget under which a round never deletes to make space, and fails only when a write does.
    pub(super) fn unlimited(node: &Node) -> Self {
        Self::new(node, Limit::None)
    }

    /// A budget of the whole disk, for the finish of a standby, which applications wait for.
    pub(super) fn whole_disk(node: &Node) -> Self {
        Self::new(node, Limit::WholeDisk)
    }

    /// A budget that leaves space to a running node, for a follower or a trial restore.
    pub(super) fn beside_node(node: &Node) -> Self {
        Self::new(node, Limit::BesideNode)
    }

    fn new(node: &Node, limit: Limit) -> Self {
        let min_free = node.config.partition.min_free_space.map(|size| size.0);
        Self {
            root: node.data.clone(),
            min_free,
            compresses: node.config.partition.compress,
            limit: if min_free == Some(0) {
                Limit::None
            } else {
                limit
            },
            unmeasured: 0,
        }
    }

    /// Whether `needed` bytes fit once `freed` bytes are deleted.
    pub(super) fn check(&self, needed: u64, freed: u64) -> Result<(), RestoreError> {
        let Some(disk) = Headroom::of(&self.root, self.min_free) else {
            return Ok(());
        };
        let free = disk.free;
        let spared = match self.limit {
            Limit::None => return Ok(()),
            Limit::WholeDisk => 0,
            Limit::BesideNode if self.compresses => {
                disk.for_node.saturating_add(room_for_jobs(disk.total))
            }
            Limit::BesideNode => disk.for_node,
        };
        if needed <= free.saturating_add(freed).saturating_sub(spared) {
            return Ok(());
        }
        let [needed, free, spared] = [needed, free, spared].map(words::bytes);
        let amounts = format!(
            "it needs another {needed}, and the disk has {free} of free space, of which {spared} \
             stay free for a node (partition.min_free_space and a margin)"
        );
        Err(RestoreError::NoSpace(self.root.clone(), amounts))
    }

    /// Accounts for `bytes`. Call it before they are written.
    pub(super) fn spend(&mut self, bytes: u64) -> Result<(), RestoreError> {
        self.unmeasured += bytes;
        if self.unmeasured < MEASURE_EVERY {
            return Ok(());
        }
        self.unmeasured = 0;
        self.check(bytes, 0)
    }
}
