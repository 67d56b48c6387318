//! Maintains `tail.manifest`, which lists the files of the tail log and their synced lengths, so
//! that a restart notices a missing or truncated file.
//!
//! The manifest may lag the log, but must never be ahead of it, or a crash would appear as damage.
//! So an entry is written after the sync that it reports, and a file is removed or rewritten only
//! after its entries are durably gone.

use biplane_journal::{Chunk, DiskCompletion, DiskOp};

use super::file::{MAINTENANCE, TailContext};
use crate::format::tail_log::manifest::{self, Lengths};
use crate::format::tail_log::{self, Name};
use crate::format::{paths, removal};

/// The disk request in flight.
#[derive(Debug)]
enum Task {
    Append,
    Sync,
    Replace(Lengths),
    Remove,
    SyncRemoval,
}

#[derive(Debug, Default)]
pub(super) struct Manifest {
    /// The highest lengths that a restart could read from the manifest.
    listed: Lengths,
    /// The unused byte range of the manifest, into which entries are appended.
    free: std::ops::Range<u64>,
    task: Option<(u64, Task)>,
    /// Whether the manifest has to be checked or removed before the tail log counts as idle.
    is_behind: bool,
    is_unsynced: bool,
    /// The earliest tick for the next sync.
    sync_at: u64,
    /// Whether the manifest must be removed: it is unreadable, has nothing to list, or a write has
    /// failed. A removal needs no disk space.
    must_remove: bool,
    /// The earliest tick for the next write after a failure.
    write_at: u64,
    /// The earliest tick for the next removal after a failed one.
    remove_at: Option<u64>,
}

impl Manifest {
    /// Takes over the manifest that a restart has read. `found` is `None` if there is no file.
    pub(super) fn new(found: Option<Lengths>) -> Self {
        Self {
            is_behind: found.is_some(),
            must_remove: found.as_ref().is_some_and(Lengths::is_empty),
            listed: found.unwrap_or_default(),
            ..Self::default()
        }
    }

    pub(super) fn listed(&self, name: Name) -> Option<u64> {
        self.listed.get(&name).copied()
    }

    /// Whether the disk refuses to remove the manifest, so that no listed file can be removed
    /// either.
    pub(super) fn is_stuck(&self) -> bool {
        self.remove_at.is_some()
    }

    pub(super) fn is_quiescent(&self) -> bool {
        self.task.is_none() && (!self.is_behind || self.is_stuck())
    }

    /// Takes the next step towards a manifest that lists `wanted`.
    pub(super) fn advance(&mut self, wanted: Lengths, cx: &mut TailContext<'_>) {
        if self.task.is_some() {
            return;
        }
        // An append can only raise a length. Lowering or dropping one needs a new file.
        let is_too_much = |(name, len): (&Name, &u64)| wanted.get(name) < Some(len);
        let must_shrink = self.listed.iter().any(is_too_much);
        self.must_remove |= must_shrink && wanted.is_empty();
        self.is_behind = self.must_remove;
        if self.must_remove {
            self.remove(cx);
        } else if must_shrink {
            self.replace(wanted, cx);
        } else if self.is_unsynced && cx.now >= self.sync_at {
            // Written entries survive a killed process, so only a power cut needs this sync. It
            // runs at most twice in each sync delay, which costs less than one device write a
            // second.
            self.sync_at = cx.now + cx.options.sync_delay_ticks / 2;
            self.is_unsynced = false;
            let path = manifest::path();
            self.start(Task::Sync, DiskOp::Sync { path }, cx);
        } else if wanted != self.listed && cx.now >= self.write_at {
            self.append(wanted, cx);
        }
    }

    fn start(&mut self, task: Task, op: DiskOp, cx: &mut TailContext<'_>) {
        self.task = Some((cx.submit(MAINTENANCE, op), task));
    }

    fn append(&mut self, wanted: Lengths, cx: &mut TailContext<'_>) {
        let is_new = |(name, len): &(&Name, &u64)| self.listed.get(name) != Some(len);
        let entries = manifest::encode(wanted.iter().filter(is_new));
        let position = self.free.start;
        self.free.start += entries.len() as u64;
        if self.free.start > self.free.end {
            return self.replace(wanted, cx);
        }
        self.listed = wanted;
        self.is_unsynced = true;
        let write = paths::write(
            manifest::path(),
            position,
            vec![Chunk::from(entries)],
            false,
        );
        self.start(Task::Append, write, cx);
    }

    fn replace(&mut self, wanted: Lengths, cx: &mut TailContext<'_>) {
        // Until the request completes, a crash may leave either the old or the new manifest.
        for (name, len) in &wanted {
            let listed = self.listed.entry(*name).or_default();
            *listed = (*len).max(*listed);
        }
        let mut content = manifest::encode(&wanted);
        let len = manifest::file_len(content.len());
        self.free = content.len() as u64..len as u64;
        content.resize(len, 0);
        self.is_unsynced = false;
        let replace = paths::replace(manifest::path(), content);
        self.start(Task::Replace(wanted), replace, cx);
    }

    fn remove(&mut self, cx: &mut TailContext<'_>) {
        if self.remove_at.is_none_or(|tick| cx.now >= tick) {
            self.free = 0..0;
            self.is_unsynced = false;
            // An interrupted replacement may have left this temporary file.
            let draft = manifest::path().with_suffix(".tmp");
            cx.submit(
                MAINTENANCE,
                removal::discard(draft.expect("letters and a dot")),
            );
            self.start(Task::Remove, removal::discard(manifest::path()), cx);
        }
    }

    /// Handles a disk completion, and ignores it unless it belongs to the manifest.
    pub(super) fn complete(&mut self, done: &DiskCompletion, cx: &mut TailContext<'_>) {
        let Some((_, task)) = self.task.take_if(|(token, _)| *token == done.token) else {
            return;
        };
        if let Err(error) = &done.result {
            if !self.is_stuck() {
                tracing::warn!(%error, "a request for the manifest of the tail log failed");
            }
            self.write_at = cx.now + cx.options.sync_delay_ticks.max(1);
            self.remove_at = self.must_remove.then_some(self.write_at);
            self.must_remove = true;
            return;
        }
        match task {
            Task::Append | Task::Sync => {}
            Task::Replace(listed) => self.listed = listed,
            Task::Remove => self.start(Task::SyncRemoval, paths::sync_dir(tail_log::folder()), cx),
            Task::SyncRemoval => {
                self.listed.clear();
                self.must_remove = false;
                self.remove_at = None;
            }
        }
    }
}
