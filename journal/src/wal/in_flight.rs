//! The work that a log has in flight at the disk.

use super::WalOutput;
use super::file::Stored;
use crate::disk::Chunk;
use crate::path::DiskPath;

/// The requests of one piece of work: the witness may need one before and one after its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Before,
    Main,
    After,
    /// The main request and the one after it are in flight together.
    Pair,
}

/// The work in flight, with all that a retry needs.
#[derive(Clone, Debug)]
pub(super) enum InFlight {
    CreateDirs,
    CreateFile,
    Quarantine {
        path: DiskPath,
        bytes: Chunk,
    },
    Sync,
    Witness,
    Append {
        written: Vec<(u64, Stored)>,
        /// What these appends count in the log's pending bytes.
        len: u64,
    },
    Cut {
        len: u64,
        then: Option<WalOutput>,
    },
    Rewrite {
        written: Vec<(u64, Stored)>,
        then: AfterRewrite,
    },
}

/// What the completion of a rewrite means.
#[derive(Clone, Debug)]
pub(super) enum AfterRewrite {
    /// The rewrite only removed damage or garbage, so there is nothing to report.
    Nothing,
    /// The rewrite has replaced all references by their prepares.
    Inlined,
    /// Report this to the owner.
    Report(WalOutput),
    /// This append, of a record of `len` bytes, has replaced an earlier record of its op.
    Replaced { op: u64, append_id: u64, len: u64 },
}
