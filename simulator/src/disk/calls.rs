//! The system calls of which a disk request consists on Linux. A crash can fall between any two.

use biplane_journal::{Chunk, DiskErrorKind, DiskOp, DiskPath, DiskRequest, QueueId};

use super::{FileContent, VirtualDisk, compression, gather, is_journal, unreadable};

/// A fatal signal ends a write between two pages.
const PAGE_BYTES: u64 = 4096;

/// One system call that changes the disk.
pub(super) enum Call<'a> {
    /// Creates an empty file, also in place of an existing one.
    Create(DiskPath),
    Write(DiskPath, u64, &'a [Chunk]),
    SetLen(DiskPath, u64),
    Sync(DiskPath),
    Rename(DiskPath, DiskPath),
    Unlink(DiskPath),
    MakeDir(DiskPath),
    RemoveDir(DiskPath),
    SyncDir(DiskPath),
}

/// What stops when a disk reaches a chosen system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stall {
    /// The queue of that call. The others go on, as they do beside a slow removal.
    Queue,
    /// All queues.
    Disk,
}

/// Counts the system calls of a disk, and stalls it at one of them until the next crash.
#[derive(Debug, Default)]
pub(super) struct Breakpoint {
    calls_made: u64,
    /// The number of calls after which the disk stalls.
    planned: Option<(u64, Stall)>,
    reached: Option<(QueueId, Stall)>,
    /// The folders that the stalled request was creating.
    unsynced_folders: Vec<DiskPath>,
}

impl Breakpoint {
    pub(super) fn blocks(&self, queue: QueueId) -> bool {
        self.reached
            .is_some_and(|(stalled, stall)| stall == Stall::Disk || stalled == queue)
    }

    /// Whether the breakpoint has stalled the running request of `queue`, which then makes no more
    /// calls.
    pub(super) fn has_cut(&self, queue: QueueId) -> bool {
        self.reached.is_some_and(|(stalled, _)| stalled == queue)
    }

    pub(super) fn clear(&mut self) {
        self.planned = None;
        self.reached = None;
        self.unsynced_folders.clear();
    }
}

impl VirtualDisk {
    /// The system calls that have changed this disk so far.
    pub(crate) fn calls_made(&self) -> u64 {
        self.breakpoint.calls_made
    }

    /// Lets `calls` more system calls through, and stalls before the next one.
    pub(crate) fn stall_after(&mut self, calls: u64, stall: Stall) {
        self.breakpoint.planned = Some((self.calls_made() + calls, stall));
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.breakpoint.reached.is_some()
    }

    /// Makes the calls of `request` up to the breakpoint, if that lies within it; says whether.
    pub(super) fn stalls_in(&mut self, request: &DiskRequest) -> bool {
        let Some((last, stall)) = self.breakpoint.planned else {
            return false;
        };
        let calls = self.calls_of(&request.op);
        let allowed = last.saturating_sub(self.calls_made()) as usize;
        if calls.len() <= allowed {
            return false;
        }
        if let DiskOp::CreateDirs { path } = &request.op {
            self.breakpoint.unsynced_folders = self.missing_folders(path);
        }
        self.make_first_calls(&calls, allowed);
        self.breakpoint.planned = None;
        self.breakpoint.reached = Some((request.queue, stall));
        true
    }

    /// Does a drawn part of an operation that was running when its process ended.
    pub(super) fn interrupt(&mut self, op: &DiskOp) {
        let calls = self.calls_of(op);
        let count = self.prng.index(calls.len() + 1);
        self.make_first_calls(&calls, count);
    }

    /// Makes `count` calls, and a drawn part of the next one if that is a write.
    fn make_first_calls(&mut self, calls: &[Call<'_>], count: usize) {
        // An error ends the operation, and its process does not learn of it.
        if self.make_calls(&calls[..count]).is_ok()
            && let Some(Call::Write(path, offset, data)) = calls.get(count)
        {
            let mut bytes = gather(data);
            let pages = (offset + bytes.len() as u64).saturating_sub(1) / PAGE_BYTES;
            let end = self
                .prng
                .between(offset / PAGE_BYTES, pages.max(offset / PAGE_BYTES));
            bytes.truncate((end * PAGE_BYTES).saturating_sub(*offset) as usize);
            if let (Ok(file), false) = (self.tree.file_mut(path), bytes.is_empty()) {
                file.write(*offset, bytes);
            }
        }
    }

    /// The calls that the server's executor would make for `op` now.
    pub(super) fn calls_of<'a>(&mut self, op: &'a DiskOp) -> Vec<Call<'a>> {
        let path = || op.path().clone();
        let parent = |path: &DiskPath| path.parent().unwrap_or_else(DiskPath::root);
        match op {
            DiskOp::Write {
                offset, data, sync, ..
            } => {
                let is_absent = self.tree.file(op.path()).is_err();
                let create = is_absent.then(|| Call::Create(path()));
                let write = Call::Write(path(), *offset, data);
                let sync = sync.then(|| Call::Sync(path()));
                create.into_iter().chain([write]).chain(sync).collect()
            }
            DiskOp::Sync { .. } => vec![Call::Sync(path())],
            DiskOp::Truncate { len, .. } => vec![Call::SetLen(path(), *len), Call::Sync(path())],
            DiskOp::Read { .. } => Vec::new(),
            DiskOp::Replace { path, data } => vec![
                Call::Create(temporary(path)),
                Call::Write(temporary(path), 0, data),
                Call::Sync(temporary(path)),
                Call::Rename(temporary(path), path.clone()),
                Call::SyncDir(parent(path)),
            ],
            DiskOp::Rename { to, .. } => vec![Call::Rename(path(), to.clone())],
            DiskOp::Remove { .. } => vec![Call::Unlink(path())],
            DiskOp::RemoveTree { .. } => {
                let mut calls = Vec::new();
                self.add_removals(path(), &mut calls);
                calls
            }
            DiskOp::CreateDirs { .. } => {
                // The server syncs only the names that it makes here, or in an unfinished request.
                let missing = self.missing_folders(&path());
                let unfinished = self.breakpoint.unsynced_folders.iter();
                let unfinished =
                    unfinished.filter(|dir| path().is_within(dir) && !missing.contains(dir));
                let made = missing.iter().rev().cloned().map(Call::MakeDir);
                let synced = missing.iter().chain(unfinished);
                let synced = synced.map(parent).map(Call::SyncDir);
                made.chain(synced).collect()
            }
            DiskOp::SyncDir { .. } => vec![Call::SyncDir(path())],
        }
    }

    /// Returns `path` and those of its ancestors that do not exist, the deepest first.
    fn missing_folders(&self, path: &DiskPath) -> Vec<DiskPath> {
        let ancestors = std::iter::successors(Some(path.clone()), DiskPath::parent);
        Vec::from_iter(ancestors.take_while(|dir| !self.tree.is_directory(dir)))
    }

    /// A directory lists its entries in the order of a salted hash, so any order can occur.
    fn add_removals(&mut self, dir: DiskPath, calls: &mut Vec<Call<'_>>) {
        let mut entries = self.tree.list(&dir).unwrap_or_default();
        self.prng.shuffle(&mut entries);
        for entry in entries {
            let path = dir.join(&entry.name).expect("it is on the disk");
            if entry.is_dir {
                self.add_removals(path, calls);
            } else {
                calls.push(Call::Unlink(path));
            }
        }
        calls.push(Call::RemoveDir(dir));
    }

    /// Makes calls until one fails.
    pub(super) fn make_calls(&mut self, calls: &[Call<'_>]) -> Result<(), DiskErrorKind> {
        calls.iter().try_for_each(|call| self.make_call(call))
    }

    fn make_call(&mut self, call: &Call<'_>) -> Result<(), DiskErrorKind> {
        self.breakpoint.calls_made += 1;
        match call {
            Call::Create(path) => self.tree.create_file(path, FileContent::default())?,
            Call::Write(path, offset, data) => {
                let file = self.tree.file_mut(path)?;
                let len = Chunk::total(data);
                if len > 0 {
                    compression::clear_frames(file, &(*offset..offset + len));
                    unreadable::admit(path, *offset..offset + len, file)?;
                }
                file.remember(self.remembers && is_journal(path.as_str()));
                file.write(*offset, gather(data));
            }
            Call::SetLen(path, len) => {
                let file = self.tree.file_mut(path)?;
                unreadable::admit(path, *len..*len, file)?;
                file.set_len(*len);
            }
            Call::Sync(path) => self.tree.file_mut(path)?.sync(),
            Call::Rename(from, to) => self.tree.rename(from, to)?,
            Call::Unlink(path) => self.tree.remove(path, false)?,
            Call::MakeDir(path) => self.tree.create_dir(path)?,
            Call::RemoveDir(path) => {
                // Listing fails for a file, as the real removal does.
                self.tree.list(path)?;
                self.tree.remove(path, true)?;
            }
            Call::SyncDir(_) if self.forgets_names => {}
            Call::SyncDir(path) => self.tree.sync_dir(path)?,
        }
        Ok(())
    }

    /// A replacement whose write fails has created its temporary file, and leaves it.
    pub(super) fn leave_temporary(&mut self, op: &DiskOp) {
        if let DiskOp::Replace { path, .. } = op {
            // Without its directory there is no such file.
            let _ = self.make_call(&Call::Create(temporary(path)));
        }
    }
}

fn temporary(path: &DiskPath) -> DiskPath {
    path.with_suffix(".tmp").expect("far below the limit")
}
