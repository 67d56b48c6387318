//! What a node has cost its machine, for scripts that bound it.

use super::World;

/// Bytes of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// Read from files in all its runs, from the page cache too.
    pub read: u64,
    /// Written to files in all its runs.
    pub written: u64,
    /// What its partitions hold in memory now, by their own account.
    pub memory: u64,
}

impl World {
    pub(crate) fn usage(&mut self, node: u8) -> Usage {
        let this = &mut self.nodes[usize::from(node)];
        let (read, written) = this.disk.traffic();
        let memory = this.planes().map_or(0, |planes| planes.memory() as u64);
        Usage {
            read,
            written,
            memory,
        }
    }
}
