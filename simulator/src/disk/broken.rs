//! One kind of operation that fails on one path until an operator removes the cause, as a rename
//! of a mount point does, or a write to an immutable file.

use std::cell::RefCell;
use std::collections::BTreeMap;

use biplane_journal::{DiskError, DiskErrorKind, DiskOp, DiskPath, DiskVerb};

use super::{VirtualDisk, fail_sync, failure, gather};

/// A kind of operation on a path. A write that waits for stable storage is also a `Sync`.
pub type Access = (DiskVerb, DiskPath);

/// An access that fails every time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BrokenAccess {
    /// What fails.
    pub access: Access,
    /// How it fails.
    pub error: DiskErrorKind,
    /// How many more times it succeeds first.
    pub successes_left: u64,
    /// How often it has failed.
    pub failures: u64,
    /// The latest error, as the node got it.
    pub latest: Option<DiskError>,
}

impl BrokenAccess {
    /// An access that succeeds `successes` times, and then never again.
    #[must_use]
    pub fn new(access: Access, error: DiskErrorKind, successes: u64) -> Self {
        Self {
            access,
            error,
            successes_left: successes,
            failures: 0,
            latest: None,
        }
    }

    /// Whether it is a read that fails with `EIO`, which is how a device reports bad blocks.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        self.access.0 == DiskVerb::Read && self.error == DiskErrorKind::Io(Some(5))
    }
}

/// The cells are for blocking reads, which share the disk.
#[derive(Debug, Default)]
pub(crate) struct Accesses {
    /// How often each access was made, if a script has asked for that.
    counts: Option<RefCell<BTreeMap<Access, u64>>>,
    broken: Option<RefCell<BrokenAccess>>,
}

impl Accesses {
    /// Returns the counts since the last call. The first call starts the counting.
    pub(crate) fn take_counts(&mut self) -> BTreeMap<Access, u64> {
        self.counts.get_or_insert_default().take()
    }

    pub(crate) fn set_broken(&mut self, broken: Option<BrokenAccess>) {
        self.broken = broken.map(RefCell::new);
    }

    pub(crate) fn broken(&self) -> Option<BrokenAccess> {
        self.broken.as_ref().map(|it| it.borrow().clone())
    }

    pub(crate) fn failures(&self) -> u64 {
        self.broken.as_ref().map_or(0, |it| it.borrow().failures)
    }

    /// Counts the access `verb`, which is part of an operation of the kind `whole`, and fails it if
    /// it is broken.
    pub(super) fn make(
        &self,
        verb: DiskVerb,
        whole: DiskVerb,
        path: &DiskPath,
    ) -> Result<(), DiskErrorKind> {
        if let Some(counts) = &self.counts {
            *counts.borrow_mut().entry((verb, path.clone())).or_default() += 1;
        }
        let Some(mut broken) = self.broken.as_ref().map(RefCell::borrow_mut) else {
            return Ok(());
        };
        if broken.access.0 != verb || broken.access.1 != *path {
            return Ok(());
        }
        if broken.successes_left > 0 {
            broken.successes_left -= 1;
            return Ok(());
        }
        broken.failures += 1;
        broken.latest = Some(failure(whole, path, broken.error));
        Err(broken.error)
    }
}

impl VirtualDisk {
    /// Whether the next read of `path` fails as a bad sector does.
    pub(crate) fn has_unreadable_file(&self, path: &DiskPath) -> bool {
        let broken = self.accesses.broken();
        broken.is_some_and(|it| it.is_damage() && it.access.1 == *path && it.successes_left == 0)
    }

    /// Fails `op` if it is broken. A failed sync drops the unsynced writes, as on Linux.
    pub(super) fn fail_if_broken(&mut self, op: &DiskOp) -> Result<(), DiskErrorKind> {
        let (verb, path) = (op.verb(), op.path());
        let mut result = self.accesses.make(verb, verb, path);
        let mut has_sync_failed = result.is_err() && verb == DiskVerb::Sync;
        if let DiskOp::Write {
            offset,
            data,
            sync: true,
            ..
        } = op
            && result.is_ok()
        {
            result = self.accesses.make(DiskVerb::Sync, verb, path);
            has_sync_failed = result.is_err();
            if has_sync_failed {
                self.tree.open_or_create(path)?.write(*offset, gather(data));
            }
        }
        if has_sync_failed {
            fail_sync(self.tree.file_mut(path)?, path);
        }
        result
    }
}
