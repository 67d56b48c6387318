//! The one piece of work that a log has at the disk.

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
    /// Its own and the one after it, at once.
    Pair,
}

/// What was asked of the disk, and all it takes to ask for the same again.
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
        len: u64,
    },
    Cut {
        len: u64,
        then: Option<WalOutput>,
    },
    Rewrite {
        written: Vec<(u64, Stored)>,
        len: u64,
        then: AfterRewrite,
    },
}

/// What the completion of a rewrite means.
#[derive(Clone, Debug)]
pub(super) enum AfterRewrite {
    /// The file is in order.
    Nothing,
    /// Report this to the owner.
    Report(WalOutput),
    /// This append, of a record of `len` bytes, has replaced an earlier record of its op.
    Replaced { op: u64, append_id: u64, len: u64 },
}
