//! Appends to, syncs and replaces a partition's `checkpoints` file, from which a replica without a
//! prepare log learns at a restart which op its segments have reached. A *full* entry has the whole
//! checkpoint, and any other only the changes since the previous entry.
//!
//! On a busy disk, even the sync of one block takes longer than a flush may wait. So a sync round
//! uses a background queue, where it also writes the replacement of a long file under a temporary
//! name (the *draft*). Flushes pause only while the draft receives the newest entries and is
//! renamed, which needs no sync.

use std::collections::VecDeque;

use biplane_journal::{Chunk, DiskCompletion, DiskOp, DiskPath, QueueId};

use crate::format::{paths, removal};
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::disk::queues;

/// The name of the draft. A restart removes a leftover one.
const DRAFT_FILE: &str = "checkpoints.tmp";

/// Whether entries can be appended to the file.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileState {
    #[default]
    Intact,
    /// The file does not exist, because an older release wrote the partition's folder.
    Absent,
    /// A write has failed or the entries are outdated, so the file must be replaced.
    Broken,
    /// The file is being replaced. New entries wait, and so do flushes.
    Replacing,
}

/// What a sync round waits for.
#[derive(Debug, Default)]
enum SyncStage {
    #[default]
    Idle,
    /// The appends in flight, which must complete before the sync.
    Appending,
    /// The write of the draft, which begins with this entry.
    Drafting(Vec<u8>),
    /// The write of the newest entries, which brings the draft to this length.
    Completing(u64),
    /// The remaining requests of a draft that has failed.
    DroppingDraft,
    /// The rename of a draft of this length.
    Renaming(u64),
    /// The final syncs.
    Syncing,
}

/// The state of the file. The methods that begin a sync return the tokens that the sync round waits
/// for. The round then calls [`Self::continue_sync`] until that returns none.
#[derive(Debug, Default)]
pub(super) struct File {
    state: FileState,
    len: u64,
    is_unsynced: bool,
    stage: SyncStage,
    /// The tokens of the requests in flight.
    requests: Vec<u64>,
    /// The tokens of the appends in flight, each with the tick at which it began.
    appends: VecDeque<(u64, u64)>,
}

impl File {
    pub(super) fn new(state: FileState, len: u64, is_unsynced: bool) -> Self {
        Self {
            state,
            len,
            is_unsynced,
            ..Self::default()
        }
    }

    pub(super) fn is(&self, state: FileState) -> bool {
        self.state == state
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn is_unsynced(&self) -> bool {
        self.is_unsynced
    }

    pub(super) fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns the tick at which the oldest append in flight began.
    pub(super) fn writing_since(&self) -> Option<u64> {
        self.appends.front().map(|(_, tick)| *tick)
    }

    /// Marks the file for replacement, because its entries do not describe the group's state.
    pub(super) fn mark_broken(&mut self) {
        self.state = FileState::Broken;
    }

    /// Returns the disk operation that atomically replaces the file's content with `entry`. The
    /// caller submits it.
    pub(super) fn restart_with(&mut self, entry: Vec<u8>, part: &Partition) -> DiskOp {
        self.state = FileState::Intact;
        self.len = entry.len() as u64;
        self.is_unsynced = false;
        paths::replace(part.paths.checkpoints(), entry)
    }

    pub(super) fn append(&mut self, entry: Chunk, part: &Partition, cx: &mut Context) {
        let offset = self.len;
        self.len += entry.len() as u64;
        self.is_unsynced = true;
        let write = paths::write(part.paths.checkpoints(), offset, vec![entry], false);
        let token = cx.submit(part.queues.files(), write);
        self.requests.push(token);
        self.appends.push_back((token, cx.now));
    }

    /// Begins to make all appended entries durable.
    pub(super) fn sync(&mut self, part: &Partition, cx: &mut Context) -> Vec<u64> {
        let Some((last, _)) = self.appends.back() else {
            return self.sync_written(None, part, cx);
        };
        self.stage = SyncStage::Appending;
        vec![*last]
    }

    /// Begins to make the entries durable in a draft that starts with the full entry `base`.
    pub(super) fn draft(&mut self, base: Vec<u8>, part: &Partition, cx: &mut Context) -> Vec<u64> {
        let writes = [
            // Delete an earlier draft first: its remaining entries would look valid after the new
            // ones.
            removal::discard(draft_path(part)),
            paths::write(draft_path(part), 0, vec![Chunk::from(base.clone())], true),
        ];
        self.submit(
            SyncStage::Drafting(base),
            part.queues.background(),
            writes,
            cx,
        )
    }

    /// Begins to replace a broken file. Flushes wait meanwhile, because they would have no entry.
    pub(super) fn replace(
        &mut self,
        entries: Vec<u8>,
        part: &Partition,
        cx: &mut Context,
    ) -> Vec<u64> {
        if std::mem::take(&mut self.is_unsynced) {
            // A full disk refuses the new file, and the old entries must be durable even then.
            cx.submit(
                part.queues.files(),
                DiskOp::Sync {
                    path: part.paths.checkpoints(),
                },
            );
        }
        self.state = FileState::Replacing;
        self.len = entries.len() as u64;
        let replace = paths::replace(part.paths.checkpoints(), entries);
        self.submit(SyncStage::Syncing, part.queues.files(), [replace], cx)
    }

    /// Starts the next step of a sync. `beyond` returns the entries that lead from a draft's first
    /// entry to the current state.
    pub(super) fn continue_sync(
        &mut self,
        beyond: impl FnOnce(&[u8]) -> Vec<Chunk>,
        part: &Partition,
        cx: &mut Context,
    ) -> Vec<u64> {
        let stage = std::mem::take(&mut self.stage);
        match self.state {
            FileState::Broken | FileState::Absent => return Vec::new(),
            FileState::Intact | FileState::Replacing => self.state = FileState::Intact,
        }
        match stage {
            SyncStage::Idle | SyncStage::Syncing => Vec::new(),
            SyncStage::Appending => self.sync_written(None, part, cx),
            SyncStage::Drafting(base) => {
                self.complete_draft(base.len() as u64, beyond(&base), part, cx)
            }
            SyncStage::DroppingDraft => self.sync(part, cx),
            SyncStage::Completing(len) => self.rename_draft(len, part, cx),
            SyncStage::Renaming(len) => {
                self.len = len;
                self.sync_written(Some(part.paths.sync_dir()), part, cx)
            }
        }
    }

    /// Adds the newest entries to the draft, so that killing the process after the rename loses no
    /// more than before it.
    fn complete_draft(
        &mut self,
        offset: u64,
        entries: Vec<Chunk>,
        part: &Partition,
        cx: &mut Context,
    ) -> Vec<u64> {
        if entries.is_empty() {
            return self.rename_draft(offset, part, cx);
        }
        self.state = FileState::Replacing;
        self.is_unsynced = true;
        let stage = SyncStage::Completing(offset + Chunk::total(&entries));
        let write = paths::write(draft_path(part), offset, entries, false);
        self.submit(stage, part.queues.files(), [write], cx)
    }

    fn rename_draft(&mut self, len: u64, part: &Partition, cx: &mut Context) -> Vec<u64> {
        // Block appends: if the rename failed, one would land in the middle of the old file.
        self.state = FileState::Replacing;
        let rename = removal::rename_temporary(draft_path(part), part.paths.checkpoints());
        self.submit(SyncStage::Renaming(len), part.queues.files(), [rename], cx)
    }

    /// Syncs the entries that are already written, in the background queue.
    fn sync_written(
        &mut self,
        // The sync of the folder, which makes a rename durable.
        sync_of_name: Option<DiskOp>,
        part: &Partition,
        cx: &mut Context,
    ) -> Vec<u64> {
        let sync_of_entries = self.is_unsynced.then(|| DiskOp::Sync {
            path: part.paths.checkpoints(),
        });
        // The sync runs in another queue, and may overtake the appends in flight.
        self.is_unsynced = !self.appends.is_empty();
        let syncs = sync_of_entries.into_iter().chain(sync_of_name);
        self.submit(SyncStage::Syncing, part.queues.background(), syncs, cx)
    }

    fn submit(
        &mut self,
        stage: SyncStage,
        queue: QueueId,
        ops: impl IntoIterator<Item = DiskOp>,
        cx: &mut Context,
    ) -> Vec<u64> {
        let tokens: Vec<u64> = ops.into_iter().map(|op| cx.submit(queue, op)).collect();
        self.requests.extend(&tokens);
        self.stage = stage;
        tokens
    }

    /// Handles a disk completion, and ignores it unless it belongs to this file.
    pub(super) fn complete(&mut self, done: &DiskCompletion, part: &Partition) {
        if !queues::take_token(&mut self.requests, done.token) {
            return;
        }
        let is_append = self.appends.iter().any(|(token, _)| *token == done.token);
        self.appends.retain(|(token, _)| *token != done.token);
        let Err(error) = &done.result else {
            return;
        };
        tracing::debug!(group = %part.id(), %error, "a checkpoint was not written");
        match self.stage {
            // Only the draft has failed. The old file stays in use until the next round.
            SyncStage::Drafting(_) | SyncStage::Completing(_) | SyncStage::DroppingDraft
                if !is_append =>
            {
                self.stage = SyncStage::DroppingDraft;
            }
            _ => self.state = FileState::Broken,
        }
    }
}

fn draft_path(part: &Partition) -> DiskPath {
    part.paths.file(DRAFT_FILE)
}
