//! Which files of the last generation a run reads, to find damage while the cluster can mend it.

use std::collections::BTreeMap;

use super::BackupArgs;
use crate::tools::archive::Part;
use crate::tools::archive::chunk::Chunk;

/// Every file is read once in so many runs. A power of two, so that each shorter cycle includes
/// the turns of this one, and the promise holds while a backup grows or shrinks.
const CYCLE_MAX: u64 = 32;
/// A share of no more files and bytes than these is not worth dividing.
const SHARE_FILES: u64 = 16;
const SHARE_BYTES: u64 = 1 << 20;

/// The files whose turn it is.
pub(super) struct Share {
    cycle: u64,
    run: u64,
}

impl Share {
    /// For the run with this number.
    pub(super) fn new(args: &BackupArgs, run: u64, parts: &BTreeMap<u64, Part>) -> Self {
        let chunks = parts.values().flat_map(|part| &part.chunks);
        let files = chunks.clone().count() as u64;
        let bytes: u64 = chunks.map(|chunk| chunk.bytes).sum();
        let shares = files.div_ceil(SHARE_FILES).max(bytes.div_ceil(SHARE_BYTES));
        let cycle = match args.check_all {
            true => 1,
            false => shares.min(CYCLE_MAX).next_power_of_two(),
        };
        Self { cycle, run }
    }

    pub(super) fn includes(&self, chunk: &Chunk) -> bool {
        u64::from(chunk.lot()) % self.cycle == self.run % self.cycle
    }
}
